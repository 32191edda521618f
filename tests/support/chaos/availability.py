"""Availability checks: gaps in service, and responses from nodes without a majority."""

import itertools
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from tests.support.chaos.workload import BALANCED, UNINFORMATIVE_RESULTS, Workload
from tests.support.sim.record.history import Operation

CUT_S = 0.1
"""Time after a fault's start from which the responses of a minority are judged."""
KNOWN_S = 3.0
"""Time after which an isolated node must know it, and refuse requests definitely."""


def longest_gap(operations: Sequence[Operation], since: float, until: float) -> float:
    """Return the longest time in which no request through the balancer reached a majority."""
    answered = sorted(one.returned_at for one in _succeeded(operations))
    times = [since, *(at for at in answered if since < at < until), until]
    return max(two - one for one, two in itertools.pairwise(times))


def first_success(operations: Sequence[Operation], since: float) -> float | None:
    """Return the time from ``since`` to the first success of a request sent after it."""
    times = (one.returned_at for one in _succeeded(operations) if one.invoked_at > since)
    first = min(times, default=None)
    return None if first is None else first - since


def _succeeded(operations: Sequence[Operation]) -> Iterator[Operation]:
    for one in operations:
        if one.node == BALANCED and one.result not in UNINFORMATIVE_RESULTS:
            yield one


@dataclass(frozen=True)
class Minority:
    """The nodes that have no majority during an interval."""

    nodes: Sequence[str]
    since: float
    until: float
    is_cut_off: bool
    """Whether they neither hear nor reach the others."""

    def statuses(self, workload: Workload) -> dict[str, int]:
        """Count their responses by status, for the requests sent and answered in the interval."""
        found: dict[str, int] = {}
        for one in self._asked(workload):
            status, ended_at = workload.ended[one.number]
            if ended_at < self.until:
                found[str(status)] = found.get(str(status), 0) + 1
        return found

    def violations(self, workload: Workload) -> Iterator[str]:
        """Yield each response that would need a majority, and each dropped request."""
        for one in self._asked(workload):
            status, ended_at = workload.ended[one.number]
            if ended_at >= self.until:
                continue
            if one.result not in UNINFORMATIVE_RESULTS:
                yield f"answered without a majority: {one}"
            elif status not in {503, 504}:
                yield f"no response (status {status}) instead of 503: {one}"
            elif status == 504 and self.is_cut_off and one.invoked_at > self.since + KNOWN_S:
                yield f"504 where nothing can have been under way: {one}"

    def _asked(self, workload: Workload) -> Iterator[Operation]:
        for one in workload.operations:
            if (
                one.node in self.nodes
                and self.since + CUT_S < one.invoked_at < self.until
                and one.number in workload.ended
            ):
                yield one
