"""Incidents: elections, members that were lost and came back, and waits refused as deadlocks.

Incidents are audit records and are stored with the audit trail. Their fields are:

=============  ============================  ====================  ==============================
kind           ``target``                    ``by``                from ``first_ms`` to ``last_ms``
=============  ============================  ====================  ==============================
election       who leads                     who led before        nobody led
member_lost    the member                                          how often: ``count``
member_back    the member                                          how often: ``count``
deadlock       the lock; its holder is in    who wanted to wait    how often: ``count``
               ``reason``
=============  ============================  ====================  ==============================

Every node remembers the incidents that it saw. The leader stores cluster incidents, and the node
that refused a wait stores that deadlock, so each incident is stored once.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterator
from typing import Final

import msgspec

from gorilla.service.audit.records import AuditKind, AuditRecord, new_record_id, sanitise_text
from gorilla.service.ports import Clock, Consensus

INCIDENTS_PER_KIND_MAX: Final = 500
"""Maximum number of incidents of one kind retained in memory."""

MERGE_WINDOW_MS: Final = 10 * 60_000
"""Window within which repeats of an incident are counted in a single record."""

RECORDS_PER_HOUR_MAX: Final = 500
"""Maximum number of new records of one kind per hour; further ones are dropped as redundant."""

_HOUR_MS: Final = 3_600_000

_IncidentKey = tuple[str, str, str]


class IncidentLog:
    """The most recent incidents that this node has observed, retained in memory."""

    def __init__(self, node: str, clock: Clock, store: Callable[[AuditRecord], object]) -> None:
        """Start empty; ``store`` writes a new or updated record to the database."""
        self._node = node
        self._clock = clock
        self._records: dict[AuditKind, dict[_IncidentKey, AuditRecord]] = {}
        self._hour = 0
        self._created_this_hour: Counter[AuditKind] = Counter()
        self.store = store

    def __iter__(self) -> Iterator[AuditRecord]:
        for kept in self._records.values():
            yield from kept.values()

    def record_deadlock(self, lock: str, owner: str, holder: str) -> None:
        """Record that a wait by ``owner`` was refused as a deadlock with ``holder``."""
        record = self.add(AuditKind.DEADLOCK, lock, by=owner, reason=holder)
        if record is not None:
            self.store(record)

    def add(
        self,
        kind: AuditKind,
        target: str,
        *,
        by: str = "",
        reason: str = "",
        since_ms: int | None = None,
    ) -> AuditRecord | None:
        """Record an incident and return its record; None if the hourly limit is reached.

        Args:
            kind: One of ``INCIDENT_KINDS``; the module docstring explains the next three arguments.
            since_ms: When the incident began, if before now; it then gets a record of its own.

        """
        now_ms = self._clock.wall_ms()
        kept = self._records.setdefault(kind, {})
        key = (target, by, reason) if since_ms is None else (target, by, str(since_ms))
        known = kept.pop(key, None)
        if known is not None and 0 <= now_ms - known.first_ms < MERGE_WINDOW_MS:
            record = msgspec.structs.replace(known, count=known.count + 1, last_ms=now_ms)
        elif not self._count_against_hourly_limit(kind, now_ms):
            return None
        else:
            record = AuditRecord(
                id=new_record_id(),
                node=self._node,
                kind=kind,
                target=sanitise_text(target),
                by=sanitise_text(by),
                reason=sanitise_text(reason),
                first_ms=now_ms if since_ms is None else min(since_ms, now_ms),
                last_ms=now_ms,
            )
        kept[key] = record
        if len(kept) > INCIDENTS_PER_KIND_MAX:
            del kept[next(iter(kept))]
        return record

    def _count_against_hourly_limit(self, kind: AuditKind, now_ms: int) -> bool:
        hour = now_ms // _HOUR_MS
        if hour != self._hour:
            self._hour = hour
            self._created_this_hour.clear()
        self._created_this_hour[kind] += 1
        return self._created_this_hour[kind] <= RECORDS_PER_HOUR_MAX


class IncidentDetector:
    """Records elections and lost members, as this node sees them."""

    def __init__(self, consensus: Consensus, incidents: IncidentLog, clock: Clock) -> None:
        self._consensus = consensus
        self._incidents = incidents
        self._clock = clock
        self._leader = ""
        self._term = -1
        self._leaderless_ms: int | None = clock.wall_ms()
        """The wall time since which there has been no leader, or None while there is a leader."""
        self._linked: set[str] = set()
        self._lost: set[str] = set()
        self._unstored: deque[AuditRecord] = deque(maxlen=INCIDENTS_PER_KIND_MAX)
        """Incidents seen while there was no leader; the next leader stores them."""

    def check_for_changes(self) -> None:
        """Record new incidents; call this when the leader, the term or a connection changes."""
        view = self._consensus.view()
        self._track_members({one.member.name: one.connected for one in view.progress})
        if view.leader is None:
            if self._leaderless_ms is None:
                self._leaderless_ms = self._clock.wall_ms()
            return
        self._track_leader(view.leader.name, view.term)
        if view.leader.name in self._lost:
            return  # a disconnected leader can't store the record of its own loss
        if view.leader == view.me:
            for record in self._unstored:
                self._incidents.store(record)
        self._unstored.clear()

    def _track_leader(self, leader: str, term: int) -> None:
        if self._leaderless_ms is None and (leader, term) == (self._leader, self._term):
            return
        since_ms = self._clock.wall_ms() if self._leaderless_ms is None else self._leaderless_ms
        self._record_incident(AuditKind.ELECTION, leader, by=self._leader, since_ms=since_ms)
        self._leader, self._term, self._leaderless_ms = leader, term, None

    def _track_members(self, members: dict[str, bool]) -> None:
        linked = {name for name, is_linked in members.items() if is_linked}
        for name in sorted((self._linked - linked) & members.keys()):
            self._record_incident(AuditKind.MEMBER_LOST, name)
        for name in sorted(self._lost & linked):
            self._record_incident(AuditKind.MEMBER_BACK, name)
        # A member that was removed is not lost.
        self._lost = ((self._lost | self._linked) - linked) & members.keys()
        self._linked = linked

    def _record_incident(
        self, kind: AuditKind, target: str, *, by: str = "", since_ms: int | None = None
    ) -> None:
        record = self._incidents.add(kind, target, by=by, since_ms=since_ms)
        if record is not None:
            self._unstored.append(record)
