"""The doctor's checks of each node's machine: clocks, disk and other resources. No I/O."""

from collections.abc import Iterator
from typing import Final, NamedTuple

from gorilla.cli.cluster.evidence import Address, Evidence, Look
from gorilla.diagnosis.findings import Check, Finding, bad, ok, warning
from gorilla.diagnosis.node import check_machine

RATE_ERROR_MAX: Final = 0.001
"""Largest allowed difference between the rates of two clocks. The cluster keeps leases longer than
promised by this share."""

RATE_KNOWN_TO: Final = 0.003
"""If the rate is known less precisely than this, the finding states the precision."""

UPTIME_STEP_S: Final = 0.001
"""Resolution of uptimes (seconds)."""

DATE_STEP_S: Final = 2.0
"""Uncertainty of a ``Date`` (seconds): it has whole seconds, and a node updates it about once a
second."""

WALL_OFFSET_S_MAX: Final = 2.0


class Span(NamedTuple):
    """A range that certainly contains a value."""

    low: float
    high: float


def check_machines(evidence: Evidence) -> Iterator[Finding]:
    """Yield all findings about the machines of the members that answered."""
    for address in evidence.nodes:
        yield from _clock(address)
        yield from _wall_clock(address)
        yield from check_machine(address.report)


def rate_of(first: Look, last: Look) -> Span | None:
    """Return the rate of a node's clock relative to ours; None if the node was restarted meanwhile.

    It is a range, because the node read its clock at an unknown time between question and answer.
    """
    gone_s = last.view.uptime - first.view.uptime
    shortest_s, longest_s = last.asked_s - first.answered_s, last.answered_s - first.asked_s
    if gone_s < 0 or shortest_s <= 0:
        return None
    return Span((gone_s - UPTIME_STEP_S) / longest_s, (gone_s + UPTIME_STEP_S) / shortest_s)


def wall_offset_of(looks: tuple[Look, ...]) -> Span | None:
    """Return how far a node's wall clock is ahead of this machine's (seconds)."""
    low, high = -float("inf"), float("inf")
    for look in looks:
        if look.date_s is not None:
            low = max(low, look.date_s - look.answered_at_s)
            high = min(high, look.date_s + DATE_STEP_S - look.asked_at_s)
    return None if low == -float("inf") else Span(low, high)


def _clock(address: Address) -> Iterator[Finding]:
    if len(address.looks) < 2:  # noqa: PLR2004 - a rate is between two points
        return
    first, last = address.looks[0], address.looks[-1]
    if last.view.uptime < first.view.uptime:
        yield warning(
            Check.CLOCK,
            address.label,
            "It was restarted during this check.",
            "If nobody did that on purpose, check its log.",
        )
        return
    rate = rate_of(first, last)
    if rate is None:
        return
    if rate.low > 1 + RATE_ERROR_MAX or rate.high < 1 - RATE_ERROR_MAX:
        nearest = rate.low if rate.low > 1 else rate.high
        yield bad(
            Check.CLOCK,
            address.label,
            f"Its clock runs at {nearest:.4f} times this machine's: more than a thousandth off.",
            "A lease may end early by the other's clock: repair whichever clock is wrong.",
        )
        return
    off = max(abs(rate.low - 1), abs(rate.high - 1))
    exact = "" if off <= RATE_KNOWN_TO else f", measured to within {off:.1%}"
    yield ok(Check.CLOCK, address.label, f"Its clock runs as fast as this machine's{exact}.")


def _wall_clock(address: Address) -> Iterator[Finding]:
    offset = wall_offset_of(address.looks)
    if offset is None or (offset.low <= WALL_OFFSET_S_MAX and offset.high >= -WALL_OFFSET_S_MAX):
        return
    ahead = offset.low > 0
    seconds = offset.low if ahead else -offset.high
    yield warning(
        Check.CLOCK,
        address.label,
        f"Its wall clock is {seconds:.0f} s {'ahead of' if ahead else 'behind'} this machine's.",
        "Tokens and certificates expire by it: synchronise both with a time server.",
    )
