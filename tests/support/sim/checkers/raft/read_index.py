"""The index of a read covers every entry that any node had applied when the read was requested.

This is stricter than linearizability, which notices a low index only if a client has already
received the outcome of the missed entry, and the read is of the same lock.
"""

from collections.abc import Iterator

from tests.support.sim.record.history import History


def check(history: History) -> Iterator[str]:
    """Yield every read whose index misses an applied entry."""
    for read in history.reads:
        if read.index < read.applied_before:
            yield (
                f"{read.node} reads at index {read.index} at {read.at:.3f},"
                f" although {read.applied_before} was applied before the request"
            )
