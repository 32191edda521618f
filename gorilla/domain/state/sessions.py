"""Sessions: one keepalive extends many leases, which all end together."""

from collections import OrderedDict
from collections.abc import Iterable
from itertools import islice
from typing import Final

from gorilla.domain.outcomes import Lease, Session

ENDED_TTLS_MAX: Final = 32_768
"""How many ended sessions' ttls are retained: enough for the holds in a node's event log."""


class SessionStore:
    """The sessions by id and by number, with the leases of each."""

    def __init__(self, sessions: Iterable[Session] = ()) -> None:
        """Index ``sessions``, which must be sorted by number."""
        self._sessions: dict[str, Session] = {}
        self._ids: dict[int, str] = {}
        self._leases: dict[int, dict[int, str]] = {}
        self._ended_ttls_ms: OrderedDict[int, int] = OrderedDict()
        """Only for the history, which is written later. Not replicated, so no rule may read it."""
        for session in sessions:
            self.add(session)

    def __len__(self) -> int:
        return len(self._sessions)

    def get(self, session_id: str) -> Session | None:
        """Return the session with the secret id ``session_id``, or None."""
        return self._sessions.get(session_id)

    def by_number(self, number: int) -> Session:
        """Return the session of ``number``, which must exist."""
        return self._sessions[self._ids[number]]

    def has(self, session_number: int) -> bool:
        return session_number in self._ids

    def find_ttl_ms(self, session_number: int) -> int | None:
        """Return the ttl of a session that is open or ended recently; None if it is unknown."""
        if session_number in self._ids:
            return self.by_number(session_number).ttl_ms
        return self._ended_ttls_ms.get(session_number)

    def add(self, session: Session) -> None:
        self._sessions[session.id] = session
        self._ids[session.number] = session.id

    def replace(self, session: Session) -> None:
        """Replace the session that has the same id."""
        self._sessions[session.id] = session

    def remove(self, session: Session) -> None:
        """Remove a session, which has no leases any more."""
        del self._sessions[session.id]
        del self._ids[session.number]
        self._ended_ttls_ms[session.number] = session.ttl_ms
        if len(self._ended_ttls_ms) > ENDED_TTLS_MAX:
            self._ended_ttls_ms.popitem(last=False)

    def attach(self, lease: Lease) -> None:
        self._leases.setdefault(lease.session, {})[lease.fencing_token] = lease.lock

    def detach(self, lease: Lease) -> None:
        """Remove ``lease``, which has ended, from its session."""
        leases = self._leases[lease.session]
        del leases[lease.fencing_token]
        if not leases:
            del self._leases[lease.session]

    def lease_count(self, session_number: int) -> int:
        return len(self._leases.get(session_number, ()))

    def leases(self, session_number: int) -> list[tuple[int, str]]:
        """Return (fencing token, lock) of the leases in a session, the oldest first."""
        return sorted(self._leases.get(session_number, {}).items())

    def oldest(self, count: int) -> list[Session]:
        """Return the first ``count`` sessions in order of their numbers."""
        return list(islice(self._sessions.values(), count))

    def copy_sessions(self) -> list[Session]:
        """Return a copy of the sessions, sorted by number."""
        return list(self._sessions.values())
