"""The latest holds that ended badly, from the events that this node has seen.

The history knows more of them, but has to go through all holds to find the rare ones.
"""

from collections import deque
from itertools import islice
from typing import Final

from gorilla.domain.events import Expired, Finished, Forced
from gorilla.service.ports import EventSource

Mishap = Forced | Expired | Finished

KEPT_MAX: Final = 200
"""Of each kind, so that a flood of one does not push out the others."""


class Mishaps:
    """Holds that were forced, expired or failed. It must follow before the events are dropped.

    Attributes:
        since_wall_ms: Before this time, it may have missed some; None: it has missed none.

    """

    def __init__(self, events: EventSource) -> None:
        self.since_wall_ms: int | None = None
        self._events = events
        self._number = 0
        self._kept: dict[type, deque[Mishap]] = {
            kind: deque(maxlen=KEPT_MAX) for kind in (Forced, Expired, Finished)
        }

    def follow(self) -> None:
        """Take in the events since the last call."""
        events = self._events.after(self._number, self._events.last_number - self._number)
        if not events:
            return
        if events[0].number > self._number + 1:
            self.since_wall_ms = events[0].wall_ms
        self._number = events[-1].number
        kept = self._kept
        for event in [event for event in events if type(event) in kept]:
            assert isinstance(event, Mishap)
            if isinstance(event, Finished) and event.succeeded:
                continue
            of_kind = kept[type(event)]
            if len(of_kind) == KEPT_MAX:
                self.since_wall_ms = max(self.since_wall_ms or 0, of_kind[0].wall_ms)
            of_kind.append(event)

    def latest(self, scope: tuple[str, ...], limit: int) -> list[Mishap]:
        """Return up to ``limit`` of each kind for locks with some prefixes, the latest first."""
        self.follow()
        found: list[Mishap] = []
        for kept in self._kept.values():
            found += islice((one for one in reversed(kept) if one.lock.startswith(scope)), limit)
        return sorted(found, key=lambda one: -one.number)
