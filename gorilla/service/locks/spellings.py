"""Finds locks whose names differ only in percent-encoding, as when a client encodes a name twice.

Such names stay separate locks, and are only reported (docs/adr/0021-names-that-look-alike.md).
"""

import re
from collections import deque
from collections.abc import Iterable, Iterator
from typing import Final
from urllib.parse import quote, quote_plus, unquote, unquote_plus

from gorilla.domain.events import Acquired
from gorilla.service.access.rights import LockVisibilityCheck
from gorilla.service.locks.concerns import SWEEP_PAUSE_PER_STEP_S, SWEEP_PAUSE_S
from gorilla.service.pacing import LEASES_PER_STEP, ScanScheduler
from gorilla.service.replication.replica import LockReplica
from gorilla.service.time import EventLoop
from gorilla.wire.names import to_nfc

RECENT_USE_HOURS: Final = 24
"""How long a free lock counts as in use after its last grant. This covers a daily job, and ends the
warning once the client is corrected."""

ENCODINGS_MAX: Final = 3
"""Maximum number of times that a name is decoded."""

NAMES_WITH_SPELLINGS_MAX: Final = 1_000
SPELLINGS_PER_NAME_MAX: Final = 8

ENCODED_NAMES_COMPARED_MAX: Final = 10_000
"""Maximum number of encoded names that one sweep compares with each other. Every encoded name is
compared with its decoded forms."""

_NAMES_PER_STEP: Final = 4 * LEASES_PER_STEP
_ENCODED_NAME_CHARS_PER_COST_UNIT: Final = 4
_HOUR_S: Final = 3_600
_ESCAPE_PATTERN: Final = re.compile(r"%[0-9A-F]{2}")


def _decode_repeatedly(name: str) -> list[str]:
    """Return ``name`` and its decoded forms; the last is the same for all spellings of a name."""
    forms = [name]
    for _ in range(ENCODINGS_MAX):
        if "%" in name:
            name = to_nfc(unquote(name, errors="surrogateescape"))
            forms += [to_nfc(unquote_plus(forms[-1], errors="surrogateescape")), name]
    # Encoders for HTML forms write a space as +.
    return [*forms, name.replace("+", " ")]


def _guess_encodings(name: str) -> list[str]:
    """Return what common encoders make of ``name``."""
    forms = [name.replace("/", "%2F"), quote(name), quote(name, safe=""), quote_plus(name)]
    return forms + [_ESCAPE_PATTERN.sub(lambda found: found[0].lower(), form) for form in forms]


class SpellingMonitor:
    """Periodically finds the names that are in use in several spellings; queries recheck them."""

    def __init__(self, replica: LockReplica, loop: EventLoop) -> None:
        self._replica = replica
        self._loop = loop
        self._steps = ScanScheduler(loop)
        self._found: dict[str, list[str]] = {}
        """The spellings that the last sweep found, by their fully decoded name."""
        self._sweep_at_s = 0.0
        self._swept_counter = 0
        self._hourly_counters = deque([0], maxlen=RECENT_USE_HOURS + 1)
        """Samples of the fencing counter. The table has no time of a free lock's last grant, but a
        fencing token above the first sample is recent."""
        self._sample_at_s: float | None = None

    def find_other_spellings(self, lock: str, may_see: LockVisibilityCheck | None) -> list[str]:
        """Return the visible spellings of ``lock`` that are in use, except ``lock`` itself.

        The usual spellings are found immediately, and all others after the next sweep.
        """
        forms = _decode_repeatedly(lock)
        candidates = {*forms, *_guess_encodings(lock), *self._found.get(forms[-1], ())}
        return self._select_in_use(candidates - {lock}, may_see)

    def iter_spellings(self, may_see: LockVisibilityCheck | None) -> Iterator[list[str]]:
        """Yield the visible spellings of each name that is in use in more than one."""
        for found in self._found.values():
            if len(spellings := self._select_in_use(found, may_see)) > 1:
                yield spellings

    async def sweep_if_due(self) -> None:
        """Examine all names in steps, unless the last sweep is recent or nothing was granted."""
        self._sample_fencing_counter()
        counter = self._replica.table.fencing_counter
        if counter == self._swept_counter or self._loop.time() < self._sweep_at_s:
            return
        found: dict[str, list[str]] = {}
        steps = await self._steps.run_iterator(self._examine_names(found))
        self._found, self._swept_counter = found, counter
        self._sweep_at_s = self._loop.time() + max(SWEEP_PAUSE_S, steps * SWEEP_PAUSE_PER_STEP_S)

    def _sample_fencing_counter(self) -> None:
        table, now_s = self._replica.table, self._loop.time()
        if self._sample_at_s is None:
            # After a start, only the table's last events show which grants are recent.
            since_ms = self._replica.now_ms() - RECENT_USE_HOURS * _HOUR_S * 1_000
            recent = (
                event.fencing_token - 1
                for event in table.recent_events
                if isinstance(event, Acquired) and event.now_ms >= since_ms
            )
            self._hourly_counters[0] = next(recent, table.fencing_counter)
        elif now_s >= self._sample_at_s:
            self._hourly_counters.append(table.fencing_counter)
        else:
            return
        self._sample_at_s = now_s + _HOUR_S

    def _examine_names(self, found: dict[str, list[str]]) -> Iterator[int]:
        """Fill ``found`` with the names that are in use in several spellings; yield the costs."""
        first_spellings: dict[str, str] = {}
        for names in self._iter_name_chunks():
            yield len(names) * LEASES_PER_STEP // _NAMES_PER_STEP
            for name in [name for name in names if "%" in name or "+" in name]:
                yield 1 + len(name) // _ENCODED_NAME_CHARS_PER_COST_UNIT
                if not self._is_in_use(name):
                    continue
                *forms, decoded = _decode_repeatedly(name)
                if len(first_spellings) < ENCODED_NAMES_COMPARED_MAX:
                    first_spellings.setdefault(decoded, name)
                known = found.get(decoded) or [first_spellings.get(decoded, name)]
                spellings = self._select_in_use({*forms, decoded, *known}, None)
                if len(spellings) > 1:
                    found[decoded] = spellings
                if len(found) == NAMES_WITH_SPELLINGS_MAX:
                    return

    def _iter_name_chunks(self) -> Iterator[list[str]]:
        """Yield the names of the held locks, and then those of jobs and recently freed locks.

        In this order, a lock that is released during the sweep is not missed.
        """
        after = ""
        while names := self._replica.table.held_lock_names("", after, _NAMES_PER_STEP):
            yield names
            after = names[-1]
        table = self._replica.table
        names = [*table.results.runs.items, *table.recently_freed_locks()]
        for start in range(0, len(names), _NAMES_PER_STEP):
            yield names[start : start + _NAMES_PER_STEP]

    def _select_in_use(
        self, names: Iterable[str], may_see: LockVisibilityCheck | None
    ) -> list[str]:
        """Return the visible names that are in use, the shortest (least encoded) first."""
        visible = filter(may_see, filter(self._is_in_use, names))
        return sorted(visible, key=lambda name: (len(name), name))[:SPELLINGS_PER_NAME_MAX]

    def _is_in_use(self, name: str) -> bool:
        """Return whether a lock is held, has a job's recorded runs, or was granted recently."""
        table = self._replica.table
        is_recent = (table.largest_fencing_token(name) or 0) > self._hourly_counters[0]
        return is_recent or bool(table.holders(name)) or name in table.results.runs.items
