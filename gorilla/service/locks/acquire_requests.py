"""The request for a lock, as it passes from a route to the command in the log."""

from collections.abc import Iterator
from typing import Final, TypeVar

import msgspec

from gorilla.domain.commands import (
    EXCLUSIVE,
    AcquireAll,
    AcquireV3,
    AcquireV6,
    DueTime,
    Provenance,
    StartTerms,
)
from gorilla.domain.versions import (
    ANY_LOCK_LEVEL,
    JOBS_LEVEL,
    START_TERMS_LEVEL,
    WORK_RESULTS_LEVEL,
)
from gorilla.service.replication.submission import IdempotencyKey

K = TypeVar("K", bound=AcquireAll | AcquireV3)

_DEFAULT_TERMS: Final = StartTerms()
_UNKNOWN_PROVENANCE: Final = Provenance()


class AcquireRequest(msgspec.Struct, kw_only=True):
    """A request for one lock, a group of locks, or any one lock of a list.

    Its names must be within ``limits``.
    """

    locks: tuple[str, ...]
    is_group: bool = False
    """Whether the locks are granted as a whole (``GrantedAll``) or not at all."""
    is_any: bool = False
    """Whether any one of the locks is granted (``Granted``)."""
    holder: str
    ttl_ms: int
    """At least 1; capped at the cluster's maximum. With a session, 0 means as long as the session
    lasts."""
    session: str = ""
    """The id of the session that the lease belongs to."""
    metadata: bytes = b"[]"
    """A JSON list, encoded."""
    slots: int = EXCLUSIVE
    """The maximum number of concurrent holders; see ``Acquire.slots``."""
    wait_ms: int = 0
    """How long to wait in the queue; capped at the cluster's maximum."""
    keep_ms: int = 0
    """How long the queue position is reserved for the owner's next request."""
    reason: str = ""
    """Shown to others who wait for the lock."""
    key: IdempotencyKey | None = None
    outer: tuple[tuple[str, int, int], ...] = ()
    """The caller's enclosing holds (see ``AcquireV3.outer``); ignored below cluster version 3."""
    once_for: str = ""
    """A label; once a run for it has succeeded, the outcome is ``AlreadyDone``."""
    period_s: int = 0
    """The period from which the label was derived; ignored below cluster version 4."""
    due: DueTime | None = None
    """The due time from which the label was derived."""
    start_terms: StartTerms | None = None
    """The terms of a scheduled start, unless they are the default."""
    provenance: Provenance | None = None
    """What a job's start says about itself; ignored below cluster version 6."""

    def required_levels(self) -> Iterator[int]:
        """Yield the cluster version of each given option that must not be left out."""
        if self.is_any:
            yield ANY_LOCK_LEVEL
        if self.once_for:
            yield WORK_RESULTS_LEVEL if self.due is None else JOBS_LEVEL
        if self.start_terms is not None and self.start_terms.may_refuse:
            yield START_TERMS_LEVEL


def build_acquire_command(
    kind: type[K], request: AcquireRequest, *, secret: str, ttl_ms: int, wait_ms: int
) -> K:
    """Return a command of ``kind``, without the options of ``request`` that it has no field for.

    ``ttl_ms`` and ``wait_ms`` replace the request's own, which the node has yet to cap.
    """
    newest = AcquireV6(
        locks=request.locks,
        holder=request.holder,
        ttl_ms=ttl_ms,
        secret=secret,
        metadata=request.metadata,
        slots=request.slots,
        wait_ms=wait_ms,
        session=request.session,
        reason=request.reason,
        is_group=request.is_group,
        outer=request.outer,
        once_for=request.once_for,
        period_s=request.period_s,
        due=request.due,
        terms=request.start_terms or _DEFAULT_TERMS,
        provenance=request.provenance or _UNKNOWN_PROVENANCE,
    )
    return kind(**{name: getattr(newest, name) for name in kind.__struct_fields__})
