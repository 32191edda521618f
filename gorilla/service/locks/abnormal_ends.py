"""The latest holds that ended abnormally, from the events that this node has seen.

The history goes back further, but it needs a database and one query per kind of end.
"""

from collections import deque
from collections.abc import Iterator
from itertools import chain, islice
from typing import Final

from gorilla.domain.events import (
    Expired,
    ForceReleasedEvent,
    ReleasedWithFailure,
    ReleasedWithOutcome,
)
from gorilla.service.locks.prefixes import top_level_prefix
from gorilla.service.ports import EventSource

AbnormalEnd = ForceReleasedEvent | Expired | ReleasedWithOutcome

EVENTS_PER_LIST_MAX: Final = 200
"""Maximum number of events retained per kind of abnormal end and top-level lock prefix, so that a
flood under one prefix can't evict the others."""

EVENT_LISTS_MAX: Final = 64
"""Maximum number of (kind, prefix) lists; the least recently updated list is dropped."""

_ABNORMAL_END_TYPES: Final = (ForceReleasedEvent, Expired, ReleasedWithOutcome)
_COLLECTED_TYPES: Final = (*_ABNORMAL_END_TYPES, ReleasedWithFailure)


class RecentAbnormalEnds:
    """Recent holds that were force-released, expired or failed, collected by ``catch_up``."""

    def __init__(self, events: EventSource) -> None:
        self._since_wall_ms = 0
        self._events = events
        self._number = 0
        self._events_by_key: dict[tuple[type, str], deque[AbnormalEnd]] = {}

    def catch_up(self) -> None:
        """Consume the new events; call this before the event log drops them."""
        events = self._events.after(self._number, self._events.last_number - self._number)
        if not events:
            return
        if events[0].number > self._number + 1:
            self._since_wall_ms = events[0].wall_ms
        self._number = events[-1].number
        kept = self._events_by_key
        for found in [event for event in events if type(event) in _COLLECTED_TYPES]:
            event = found.without_text() if type(found) is ReleasedWithFailure else found
            assert isinstance(event, AbnormalEnd)
            if isinstance(event, ReleasedWithOutcome) and event.succeeded:
                continue
            key = type(event), top_level_prefix(event.lock)
            kept[key] = kept.pop(key) if key in kept else deque(maxlen=EVENTS_PER_LIST_MAX)
            kept[key].append(event)
            if len(kept) > EVENT_LISTS_MAX:
                dropped = kept.pop(next(iter(kept)))
                self._since_wall_ms = max(self._since_wall_ms, dropped[-1].wall_ms)

    def latest(self, scope: tuple[str, ...], limit: int) -> list[AbnormalEnd]:
        """Return the latest ``limit`` abnormal ends per kind under ``scope``, newest first."""
        self.catch_up()
        found: list[AbnormalEnd] = []
        for kept in self._lists_in_scope(scope):
            found += islice(
                (event for event in reversed(kept) if event.lock.startswith(scope)), limit
            )
        found.sort(key=lambda event: -event.number)
        by_kind = (
            [event for event in found if type(event) is kind][:limit]
            for kind in _ABNORMAL_END_TYPES
        )
        return sorted(chain(*by_kind), key=lambda event: -event.number)

    def complete_since_wall_ms(self, scope: tuple[str, ...], now_wall_ms: int) -> int | None:
        """Return the time before which records in ``scope`` may be missing; None if complete."""
        self.catch_up()
        if self._number < self._events.last_number:
            return now_wall_ms  # events were skipped, as by a restore, and none has followed
        oldest = (
            kept[0].wall_ms
            for kept in self._lists_in_scope(scope)
            if len(kept) == EVENTS_PER_LIST_MAX
        )
        return max([self._since_wall_ms, *oldest]) or None

    def _lists_in_scope(self, scope: tuple[str, ...]) -> Iterator[deque[AbnormalEnd]]:
        """Yield the event lists that may contain a lock under the prefixes ``scope``."""
        for (_, prefix), kept in self._events_by_key.items():
            if prefix.startswith(scope) or prefix in map(top_level_prefix, scope):
                yield kept
