"""Describes the hold-off, the period after a restore in which no locks are granted."""

from typing import Final

from gorilla.service.replication.replica import LockReplica
from gorilla.text.quantities import format_duration
from gorilla.wire.hold_off import HoldOffBody
from gorilla.wire.times import format_timestamp, ms_to_seconds

_HOLD_OFF_MESSAGE: Final = (
    "After a restore, no lock is granted until {end}, because lost locks may still be in use. An "
    "operator can end this hold-off early: gorilla cluster end-hold-off."
)
_AFTER_HOLD_OFF_MESSAGE: Final = (
    "The hold-off after a restore is over, but this lock is not granted until {end}: a lockDelay "
    "follows the hold-off, and the owner of a restored lease must use its token."
)


def describe_hold_off(
    replica: LockReplica, lock: str = "", refused_ms: int = 0
) -> HoldOffBody | None:
    """Describe the active hold-off, or the delay that a restore still imposes on a request.

    Args:
        replica: The replica whose state is read.
        lock: The lock whose ``lockDelay`` follows the hold-off.
        refused_ms: The delay stated in the refusal, if any.

    """
    table = replica.table
    left_ms = table.hold_until_ms - max(table.now_ms, replica.now_ms())
    words = _HOLD_OFF_MESSAGE
    if left_ms <= 0:
        delay_ms = table.policy_of(lock).lock_delay_ms if lock and table.hold_until_ms else 0
        left_ms, words = max(left_ms + delay_ms, refused_ms), _AFTER_HOLD_OFF_MESSAGE
    if left_ms <= 0:
        return None
    ends_ms = replica.wall_ms() + left_ms
    end = f"{format_timestamp(ends_ms)} UTC (in {format_duration(left_ms / 1_000)})"
    return HoldOffBody(
        ends_at=format_timestamp(ends_ms),
        ends_at_ms=ends_ms,
        remaining=ms_to_seconds(left_ms),
        sentence=words.format(end=end),
    )
