"""A leader vouches only for an entry that it has synced.

A follower commits a vouched entry after its own sync, so the leader's copy must be durable by then.
"""

from collections.abc import Iterator

from tests.support.sim.record.history import History


def check(history: History) -> Iterator[str]:
    """Yield every entry that was vouched for before the leader's sync."""
    for vouched in history.vouched:
        if vouched.synced_index < vouched.index:
            yield (
                f"{vouched.leader} vouches for {vouched.index} at {vouched.at:.3f},"
                f" and has synced only up to {vouched.synced_index}"
            )
