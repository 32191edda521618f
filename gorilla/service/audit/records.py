"""The record types of the audit trail, and the interface of their store."""

import re
import secrets
from collections.abc import Sequence
from enum import StrEnum
from itertools import count
from typing import Final, Protocol

import msgspec

from gorilla.wire.names import unicode_spellings

_record_ids: Final = count(secrets.randbits(52))
"""Record ids. They start at a random value, so two nodes hardly ever use the same id, and fit in 53
bits, so every JSON parser reads them exactly."""

_TOKEN_PATTERN: Final = re.compile(r"gorilla_[A-Za-z0-9_-]{20,}")

_CONTROL_CHARACTERS: Final = re.compile(
    r"[\x00-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069\ud800-\udfff]"
)
"""Characters that break or reorder a line of text. Zero-width joiners are allowed, because
suggestions for access tokens are derived from the names in audit records."""

TEXT_CHARS_MAX: Final = 512
"""Maximum length of a text field in a record; longer text is truncated."""


class AuditKind(StrEnum):
    ACT = "act"
    """A caller performed or attempted an action that needs the ``break`` or ``operate`` right, or
    left a job."""
    REFUSED = "refused"
    """Requests were refused for lack of permission."""
    WARNED = "warned"
    """Requests without permission were served, because access is not enforced yet."""

    # Incidents. Reading them needs only the right to look at locks.
    ELECTION = "election"
    """A node became the leader."""
    MEMBER_LOST = "member_lost"
    """The connection to a member broke."""
    MEMBER_BACK = "member_back"
    """A member that was lost is connected again."""
    DEADLOCK = "deadlock"
    """A wait for a lock was refused because it would have deadlocked."""


TRAIL_KINDS: Final = (AuditKind.ACT, AuditKind.REFUSED, AuditKind.WARNED)
"""The record kinds that belong to the audit trail, as opposed to incidents."""

INCIDENT_KINDS: Final = (
    AuditKind.ELECTION,
    AuditKind.MEMBER_LOST,
    AuditKind.MEMBER_BACK,
    AuditKind.DEADLOCK,
)
"""The record kinds that are incidents."""


class AuditRecord(msgspec.Struct, frozen=True, kw_only=True):
    """An audited action, a group of identical refusals, or an incident. Times are wall times.

    The module ``incidents`` describes the fields of an incident.
    """

    id: int
    """The record's id, from :func:`new_record_id`."""
    node: str
    kind: AuditKind
    identity: str = ""
    """The caller's identity, or an empty string if the request was not authenticated."""
    address: str = ""
    """The address that the request came from, which may be that of a load balancer."""
    operation: str = ""
    """The API operation id of the request."""
    right: str = ""
    """The right that a refused caller lacked. It is empty for audited actions, and for requests
    without a valid token."""
    target: str | None = None
    """The affected lock, prefix, member or token. An empty prefix means all locks."""
    by: str = ""
    """The name that the caller gave for itself."""
    reason: str = ""
    """The caller's reason for an audited action; for refusals, the error message."""
    outcome: str = ""
    """The action's outcome: ``done`` if it succeeded, otherwise the problem code of the
    response."""
    count: int = 1
    first_ms: int
    last_ms: int

    def sort_key(self) -> tuple[int, int]:
        """Return the sort key; the newest record has the largest."""
        return self.first_ms, self.id


class AuditQuery(msgspec.Struct, frozen=True, kw_only=True):
    """A query of the audit trail. Results are sorted newest first."""

    from_ms: int | None = None
    """Match only records whose last occurrence was at or after this wall time."""
    to_ms: int | None = None
    """Match only records whose first occurrence was at or before this wall time."""
    identity: str | None = None
    """Match only records of this identity. An empty string matches unauthenticated requests."""
    kinds: tuple[AuditKind, ...] = TRAIL_KINDS
    prefix: str = ""
    """Match only deadlocks on locks with this prefix; other record kinds are unaffected."""
    seen: tuple[str, ...] | None = None
    """The lock prefixes that the caller may see, or None if it may see all locks. Deadlocks on
    other locks are left out."""
    limit: int = 100
    before: tuple[int, int] | None = None
    """Pagination cursor: match only records with a smaller sort key."""

    def matches(self, record: AuditRecord) -> bool:
        """Return whether a record matches the query."""
        return (
            record.kind in self.kinds
            and (record.kind is not AuditKind.DEADLOCK or self._matches_lock(record.target or ""))
            and (self.identity is None or record.identity == self.identity)
            and (self.from_ms is None or record.last_ms >= self.from_ms)
            and (self.to_ms is None or record.first_ms <= self.to_ms)
            and (self.before is None or record.sort_key() < self.before)
        )

    def _matches_lock(self, lock: str) -> bool:
        is_seen = self.seen is None or lock.startswith(self.seen)
        return is_seen and lock.startswith(unicode_spellings(self.prefix))


class AuditPage(msgspec.Struct, frozen=True):
    records: tuple[AuditRecord, ...]
    has_more: bool
    since_ms: int | None = None
    """The wall time since which no record is missing, or None if the records are complete since the
    cluster was formed."""


class AuditStore(Protocol):
    """The store of the audit trail. Every method is bounded in time and raises ``ArchiveError``."""

    async def add(self, cluster_id: str, records: Sequence[AuditRecord]) -> None:
        """Insert records, or update the counts of those already stored.

        The call is idempotent, so a retry after a lost commit response counts nothing twice.
        """
        ...

    async def find(self, cluster_id: str, query: AuditQuery) -> AuditPage:
        """Query the records of a cluster and of the clusters that it was restored from."""
        ...


def mask_tokens(text: str) -> str:
    """Mask the access tokens in ``text``; users sometimes enter a token instead of its name."""
    return _TOKEN_PATTERN.sub("gorilla_…", text) if "gorilla_" in text else text


def new_record_id() -> int:
    """Return a new record id, larger than all earlier ids of this process."""
    return next(_record_ids)


def sanitise_text(text: str) -> str:
    """Sanitise text from a request so that it can be stored and logged.

    Control characters are replaced, access tokens are masked, and long text is truncated.
    """
    text = mask_tokens(text)
    if len(text) > TEXT_CHARS_MAX:
        text = f"{text[: TEXT_CHARS_MAX - 1]}…"
    return _CONTROL_CHARACTERS.sub("\N{REPLACEMENT CHARACTER}", text)
