"""A new cluster's initial fencing counter, which exceeds every token of earlier clusters.

No cluster issues fencing tokens as fast as one per microsecond. So a counter that starts at the
current time in microseconds since 1970 never overtakes the clock, and a later restore always starts
higher, even if its database came from a dump that predates the earlier restore
(docs/adr/0008-postgresql-restores-never-answers.md).
"""

from collections.abc import Iterable
from typing import Final

from gorilla.domain.limits import FENCING_EPOCH_SIZE, FENCING_TOKEN_MAX
from gorilla.service.errors import ArchiveError

FENCING_TOKENS_PER_MS_MAX: Final = 1_000

_EARLIEST_PLAUSIBLE_WALL_MS: Final = 1_767_225_600_000
"""The beginning of 2026. A clock that shows an earlier time is wrong."""


def fencing_floor(
    known: Iterable[tuple[int, int]],
    now_ms: int,
    at_least: int = 0,
    below: int = FENCING_TOKEN_MAX,
) -> int:
    """Return a fencing counter above both the time in microseconds and all earlier tokens.

    No fixed margin is added: it would put the counter ahead of the clock, and a later restore from
    an older dump might then start lower.

    Args:
        known: Fencing counters, each with the wall time at which a cluster had it.
        now_ms: The present time, by the same clock.
        at_least: A number that the result must exceed.
        below: An upper bound; enough fencing tokens must remain below it.

    Raises:
        ArchiveError: No fencing tokens are left under ``below``.

    """
    reached = (counter + _max_tokens_issued_since(at_ms, now_ms) for counter, at_ms in known)
    highest = max(
        max(now_ms, _EARLIEST_PLAUSIBLE_WALL_MS) * FENCING_TOKENS_PER_MS_MAX, at_least, *reached
    )
    if highest + FENCING_EPOCH_SIZE >= below:
        raise ArchiveError(
            f"no fencing tokens are left above {highest}. If the clocks of this machine and of the "
            "database are right, use other resource names in the new cluster, or make the "
            "protected systems forget the tokens that they have seen; then give the cluster "
            "another database"
        )
    return highest + 1


def _max_tokens_issued_since(at_ms: int, now_ms: int) -> int:
    if at_ms <= now_ms:
        return (now_ms - at_ms) * FENCING_TOKENS_PER_MS_MAX
    # A clock was wrong, so the elapsed time is unknown. This bound still increases over time.
    return (
        FENCING_EPOCH_SIZE
        + max(0, now_ms - _EARLIEST_PLAUSIBLE_WALL_MS) * FENCING_TOKENS_PER_MS_MAX
    )
