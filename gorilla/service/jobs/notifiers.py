"""Finds the prefixes that a notifier watches, from the names and times of its checkpoints."""

from bisect import bisect_right
from collections.abc import Iterator
from typing import Final

from gorilla.domain.table import TableReader

NOTIFIER_LOCK_MARK: Final = ".notify/"
"""Follows the watched prefix in the name of a notifier's lock."""

NOTIFIER_SILENCE_MS_MAX: Final = 75 * 60_000
"""A notifier that runs every hour still counts."""

_CHECKPOINTS_PER_COST: Final = 10


class WatchedPrefixes:
    def __init__(self) -> None:
        self._prefixes: list[str] = []
        """Sorted, and none begins with another."""

    def find(self, table: TableReader, now_ms: int) -> Iterator[int]:
        """Collect the prefixes whose notifiers have saved a checkpoint lately; yield the costs."""
        checkpoints, found = list(table.results.checkpoints.items.values()), set()
        for start in range(0, len(checkpoints), _CHECKPOINTS_PER_COST):
            for checkpoint in checkpoints[start : start + _CHECKPOINTS_PER_COST]:
                prefix, mark, _ = checkpoint.lock.rpartition(NOTIFIER_LOCK_MARK)
                if mark and checkpoint.wall_ms > now_ms - NOTIFIER_SILENCE_MS_MAX:
                    found.add(prefix)
            yield 1
        for prefix in sorted(found):
            if not self.covers(prefix):
                self._prefixes.append(prefix)
            yield 1

    def cover_all(self) -> None:
        self._prefixes = [""]

    def covers(self, lock: str) -> bool:
        place = bisect_right(self._prefixes, lock)
        return place > 0 and lock.startswith(self._prefixes[place - 1])
