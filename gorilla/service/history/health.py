"""The health of the history writer: its status, its alarm, and the times between attempts."""

import logging
from collections.abc import Callable
from datetime import datetime
from typing import Final

import msgspec

from gorilla.service.alarm import Alarm, AlarmKind
from gorilla.service.ports import Clock

RETRY_S_MIN: Final = 0.5
RETRY_S_MAX: Final = 30.0

log = logging.getLogger("gorilla.service.history_health")


class HistoryHealth(msgspec.Struct, frozen=True, kw_only=True):
    """The status of this node's writer. The alarm is up while ``failing_since`` is not None."""

    configured: bool
    last_number: int | None = None
    """The last event in the history, as far as this node knows; None: unknown."""
    behind: int | None = None
    """Events that are not in it yet; None: unknown."""
    failing_since: datetime | None = None
    last_error: str | None = None
    written_total: int = 0
    """Events that this node wrote."""
    failed_total: int = 0
    gaps_total: int = 0
    """Gaps that this node recorded."""


def history_alarm(clock: Clock, jitter: Callable[[], float]) -> Alarm:
    """Return the alarm of a writer."""
    kind = AlarmKind(
        log=log,
        begins="this node can't write the history (locks keep working)",
        ends="this node can write the history again,",
        retry_s_min=RETRY_S_MIN,
        retry_s_max=RETRY_S_MAX,
    )
    return Alarm(kind, clock, jitter)
