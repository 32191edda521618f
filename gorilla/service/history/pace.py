"""The pace of the history writer against that of the events, and warnings when it falls behind."""

import logging
from typing import Final

from gorilla.service.history.records import Gap
from gorilla.service.ports import Clock

TELL_EVERY_S: Final = 60.0
"""Least time between two warnings of lost events; there may be a gap every second."""

log = logging.getLogger("gorilla.service.history_pace")


class Pace:
    """Counts of events and of writes by this node, since the history was last up to date."""

    def __init__(self, clock: Clock) -> None:
        """Measure rates with ``clock``."""
        self._clock = clock
        self._since: tuple[float, int, int] | None = None
        """Start of the comparison: the time in seconds, the last event, and the events written."""
        self._hindrance: str | None = None
        self._lost = 0
        self._told_s: float | None = None

    def caught_up(self, last_number: int, written: int) -> None:
        """Record that the history is up to date, but for a few events that wait for a batch.

        Args:
            last_number: The last event on this node.
            written: Events that this node has written in all.

        """
        if self._lost:
            log.info("the history is up to date again; it lacks %d events", self._lost)
        self._since = self._clock.monotonic(), last_number, written
        self._hindrance, self._lost, self._told_s = None, 0, None

    def hindered(self, why: str) -> None:
        """Record why nothing can be written at the moment."""
        self._hindrance = why

    def left_to_others(self) -> None:
        """Record that other nodes write; this node can't tell their pace."""
        self._since = self._hindrance = None

    def lost(self, gap: Gap, last_number: int, written: int) -> None:
        """Count events dropped before they were written, and now and then log the cause."""
        self._lost += gap.last_number + 1 - gap.first_number
        now_s, since = self._clock.monotonic(), self._since
        hindrance, self._hindrance = self._hindrance, None
        if hindrance is not None or since is None:
            # The cause may be another from now on, so the comparison begins anew.
            self._since = now_s, last_number, written
        elif self._told_s is not None and now_s - self._told_s < TELL_EVERY_S:
            return
        self._told_s = now_s
        missing = f"the history lacks the events {gap.first_number} to {gap.last_number}"
        if hindrance is not None:
            log.warning("%s: it could not be written for too long: %s", missing, hindrance)
        elif since is None:
            log.warning("%s: no node kept them any longer when this one started to write", missing)
        else:
            seconds = max(0.001, now_s - since[0])
            log.warning(
                "%s: the database can't keep up (locks keep working). %.0f events a second happen, "
                "but only %.0f are written: give the database more processor time, a faster disk "
                "or a shorter network path (docs/operations/history.md)",
                missing,
                (last_number - since[1]) / seconds,
                (written - since[2]) / seconds,
            )
