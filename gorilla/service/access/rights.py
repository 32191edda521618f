"""Authorisation: what the sender of a request may do, and to which locks.

An :class:`Identity` has :class:`Permissions`. Each request gets a :class:`Caller`, whose
``require…`` methods refuse an unauthorised request, or in warn mode only record it.
"""

from collections.abc import Callable, Container, Coroutine, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

import msgspec

from gorilla.domain.access import AccessGrant, Right
from gorilla.domain.holders import (
    HOLDER_PART_SEPARATOR,
    identity_of,
    instance_of,
    make_holder,
    matches_holder,
    owner_of,
    with_instance,
)
from gorilla.domain.limits import OWNER_CHARS_MAX
from gorilla.domain.outcomes import Lease
from gorilla.domain.state.policies import matches_owner_patterns
from gorilla.domain.state.working_state import UsageKind
from gorilla.domain.table import LockTable
from gorilla.service.access.quotas import IsRepeatedRequest, Quotas
from gorilla.service.errors import AccessError
from gorilla.wire.names import to_nfc, unicode_spellings

if TYPE_CHECKING:
    import asyncio

ALL_RIGHTS: Final = Right.LOOK | Right.LOCK | Right.BREAK | Right.OPERATE

T = TypeVar("T")

LockVisibilityCheck = Callable[[str], bool]
"""A predicate: whether a caller may see the lock with this name."""


class UnauthenticatedError(AccessError):
    """The request has no valid credential."""

    def __init__(self, message: str, identity: str = "") -> None:
        """Create the error; ``identity`` names the owner of a genuine but expired credential."""
        super().__init__(message)
        self.identity = identity


class TokenNoLongerValidError(UnauthenticatedError):
    """The token is genuine, but has expired or was replaced.

    Attributes:
        expired_identity: The identity that the token authenticated while it was valid.

    """

    def __init__(self, message: str, expired_identity: "Identity") -> None:
        super().__init__(message, expired_identity.name)
        expired_identity.invalidate()
        self.expired_identity = expired_identity


class ForbiddenError(AccessError):
    """The caller lacks a right. The message names the right and says how to get it."""

    def __init__(
        self,
        identity: str,
        right: Right,
        lock: str | None = None,
        owner: str | None = None,
        owners: Sequence[str] = (),
        *,
        where: str = "",
    ) -> None:
        """Describe the missing right.

        Args:
            owner: The owner name that the caller used.
            owners: The owner names that the caller is allowed to use.
            where: A description to show in place of a lock name that must not be revealed.

        """
        self.right = str(right.name).lower()
        self.lock = lock
        self.owner = owner
        who = repr(identity) if identity else "A request without a token"
        where = where or ("any lock" if lock is None else repr(lock) if lock else "all locks")
        if owners:
            allowed = " or ".join(map(repr, owners))
            super().__init__(
                f"{who} has the right {self.right!r} for {where} only as owner {allowed}, not as"
                f" {owner!r}."
            )
            return
        super().__init__(
            f"{who} does not have the right {self.right!r} for {where}. `gorilla token whoami`"
            " shows its rights; an operator can create a token with more (`gorilla token create`)."
        )


class _PrefixRule(msgspec.Struct, frozen=True):
    prefixes: tuple[str, ...]
    owners: tuple[str, ...]


class Permissions:
    """The union of several grants. Every right implies ``look`` (read access) on the same locks."""

    __slots__ = ("_rules", "grants", "may_see")

    def __init__(self, grants: Iterable[AccessGrant]) -> None:
        self.grants = tuple(grants)
        self._rules = {
            right: tuple(
                _PrefixRule(tuple(map(to_nfc, grant.prefixes)), grant.owners)
                for grant in self.grants
                if grant.rights & right or (right is Right.LOOK and grant.rights)
            )
            for right in Right
        }
        self.may_see: LockVisibilityCheck | None = None
        """Predicate for the locks that are visible with these permissions; None if all are."""
        if not self.may(Right.LOOK, ""):
            self.may_see = partial(self.may, Right.LOOK)

    def has(self, right: Right) -> bool:
        """Return whether ``right`` is granted for at least one lock."""
        return bool(self._rules[right])

    def may(self, right: Right, lock: str, owner: str | None = None) -> bool:
        """Return whether ``right`` is granted for ``lock``, and for ``owner`` if one is given.

        ``lock`` may also be a prefix; the right must then cover all locks under it.
        """
        if not lock.isascii():
            lock = to_nfc(lock)
        for rule in self._rules[right]:
            if lock.startswith(rule.prefixes) and (
                owner is None or matches_owner_patterns(rule.owners, owner)
            ):
                return True
        return False

    def allows_owner(self, right: Right, owner: str) -> bool:
        """Return whether ``right`` is granted for at least one lock under the name ``owner``."""
        return any(matches_owner_patterns(rule.owners, owner) for rule in self._rules[right])

    def allowed_owners(self, right: Right, lock: str | None) -> tuple[str, ...]:
        """Return the owner patterns allowed for ``right`` on ``lock``, or on any lock if None."""
        rules = self._rules[right]
        if lock is not None:
            rules = tuple(rule for rule in rules if to_nfc(lock).startswith(rule.prefixes))
        return tuple(dict.fromkeys(owner for rule in rules for owner in rule.owners))

    def granted_prefixes(self, right: Right) -> tuple[str, ...]:
        """Return the sorted prefixes for which ``right`` is granted; none contains another."""
        found: list[str] = []
        for prefix in sorted({each for rule in self._rules[right] for each in rule.prefixes}):
            if not found or not prefix.startswith(found[-1]):
                found.append(prefix)
        return tuple(found)

    def includes_grants(self, grants: Iterable[AccessGrant]) -> bool:
        """Return whether these permissions include ``grants``, and so may delegate them.

        Each prefix must be allowed by one grant, for all of the owners.
        """
        return self.find_missing_right(grants) is None

    def can_manage_token(self, grants: Sequence[AccessGrant]) -> bool:
        """Return whether these permissions allow seeing and revoking a token with ``grants``.

        That requires either ``operate`` for the token's locks, or all of the token's own rights.
        """
        return self.includes_grants(to_operate_grants(grants)) or self.includes_grants(grants)

    def find_missing_right(
        self, grants: Iterable[AccessGrant]
    ) -> tuple[Right, str, tuple[str, ...]] | None:
        """Return the first right in ``grants`` that is missing, with prefix and owners, or None."""
        for grant in grants:
            for right in reversed(Right):
                if not grant.rights & right:
                    continue
                rules = self._rules[right]
                allowed = tuple(
                    x for one in rules if _covers_owners(one, grant) for x in one.prefixes
                )
                for prefix in grant.prefixes:
                    if not to_nfc(prefix).startswith(allowed):
                        return right, prefix, grant.owners
        return None


class Identity:
    """An authenticated identity, which is valid for as long as its credential is.

    Attributes:
        name: The identity's name, or an empty string for a request without a credential.
        permissions: The identity's rights.
        ends_wall_ms: The wall time at which the credential expires, or 0 if it never expires.
        is_invalidated: Whether the credential has expired or was revoked, so no new work may start.
        token_digest: The digest of the caller's secret, if that is a token in the replicated state.
        is_withdrawn: Returns whether the issuer has withdrawn the key that signed the credential;
            None if the credential has no issuer.

    """

    __slots__ = (
        "_on_end",
        "ends_wall_ms",
        "is_invalidated",
        "is_withdrawn",
        "name",
        "permissions",
        "token_digest",
    )

    def __init__(
        self,
        name: str,
        permissions: Permissions,
        ends_wall_ms: int = 0,
        *,
        token_digest: bytes = b"",
        is_withdrawn: Callable[[], bool] | None = None,
    ) -> None:
        self.name = name
        self.permissions = permissions
        self.ends_wall_ms = ends_wall_ms
        self.token_digest = token_digest
        self.is_withdrawn = is_withdrawn
        self.is_invalidated = False
        self._on_end: dict[int, Callable[[], None]] = {}

    @property
    def is_idle(self) -> bool:
        """Whether no long-running request, such as a wait or a stream, uses this identity."""
        return not self._on_end

    def on_invalidated(self, callback: Callable[[], None]) -> Callable[[], None]:
        """Call ``callback`` when the credential becomes invalid; return a function to undo this."""
        if self.is_invalidated:
            callback()
            return _noop
        number = id(callback)
        self._on_end[number] = callback

        def cancel() -> None:
            self._on_end.pop(number, None)

        return cancel

    def invalidate(self) -> None:
        """Invalidate this identity, and abort its requests in flight."""
        self.is_invalidated = True
        callbacks, self._on_end = list(self._on_end.values()), {}
        for end in callbacks:
            end()


class Caller:
    """The sender of one request, with the checks of its permissions and quotas."""

    __slots__ = ("_is_enforced", "_operation", "_quotas", "_record", "_refused", "identity")

    def __init__(
        self,
        identity: Identity,
        operation: str,
        record: Callable[[str, str, AccessError], None],
        *,
        is_enforced: bool,
        quotas: Quotas | None = None,
    ) -> None:
        """Wrap ``identity`` for one request.

        Args:
            operation: The name of the API call.
            record: Called with the operation, the identity's name and the error of every refusal.
            is_enforced: Whether refusals are enforced; otherwise they are only recorded.
            quotas: The per-identity quotas; None if there are none.

        """
        self.identity = identity
        self._operation = operation
        self._record = record
        self._refused: set[str] | None = None
        self._is_enforced = is_enforced
        self._quotas = quotas

    def for_operation(self, operation: str) -> "Caller":
        """Return the caller of one operation of a batch, whose refusals name that operation."""
        is_enforced, quotas = self._is_enforced, self._quotas
        return Caller(
            self.identity, operation, self._record, is_enforced=is_enforced, quotas=quotas
        )

    @property
    def holder_identity(self) -> str:
        """The identity name recorded with the caller's locks; empty unless access is enforced."""
        return self.identity.name if self._is_enforced else ""

    @property
    def visible_prefixes(self) -> tuple[str, ...] | None:
        """The prefixes of the locks that the caller may see; None if it may see all."""
        if not self._is_enforced:
            return None
        prefixes = self.identity.permissions.granted_prefixes(Right.LOOK)
        if prefixes == ("",):
            return None
        return tuple(sorted({each for prefix in prefixes for each in unicode_spellings(prefix)}))

    @property
    def may_see(self) -> LockVisibilityCheck | None:
        """Predicate for the locks that the caller may see; None if it may see all."""
        return self.identity.permissions.may_see if self._is_enforced else None

    @property
    def is_invalidated(self) -> bool:
        """Whether access is enforced and the credential became invalid during the request."""
        return self.identity.is_invalidated and self._is_enforced

    def on_invalidated(self, callback: Callable[[], None]) -> Callable[[], None]:
        """Call ``callback`` when the credential becomes invalid; return a function to undo this."""
        return self.identity.on_invalidated(callback) if self._is_enforced else _noop

    def resolve_on_invalidation(self, future: "asyncio.Future[None]") -> "asyncio.Future[None]":
        """Return ``future``, set up to resolve when the credential becomes invalid."""
        if self._is_enforced:

            def end() -> None:
                if not future.done():
                    future.set_result(None)

            cancel = self.identity.on_invalidated(end)
            future.add_done_callback(lambda _: cancel())
        return future

    def format_actor(self, by: str) -> str:
        """Return the actor's name to record: ``by``, followed by the authenticated identity.

        Clients read the result as an owner, so ``by`` is truncated to fit an owner's maximum
        length. The identity is never truncated.
        """
        identity = self.holder_identity
        if not identity or by == identity:
            return by
        room = OWNER_CHARS_MAX - len(f" ({identity})")
        if not by or room < 1:
            return identity
        return f"{by if len(by) <= room else by[: room - 1] + '…'} ({identity})"

    def may(self, right: Right, lock: str) -> bool:
        """Return whether the caller has ``right``, or access is not enforced; record nothing."""
        return not self._is_enforced or self.identity.permissions.may(right, lock)

    def require(self, right: Right, lock: str | None = None, owner: str | None = None) -> None:
        """Check that the caller has a right.

        Args:
            lock: The lock, or a prefix for all locks under it. If None, the right to any one lock
                is enough.
            owner: The owner name that the caller uses, if any.

        Raises:
            ForbiddenError: The caller lacks the right.

        """
        permissions = self.identity.permissions
        if lock is not None:
            is_allowed = permissions.may(right, lock, owner)
        elif owner is not None:
            is_allowed = permissions.allows_owner(right, owner)
        else:
            is_allowed = permissions.has(right)
        if not is_allowed:
            owners = permissions.allowed_owners(right, lock) if owner is not None else ()
            self._refuse(ForbiddenError(self.identity.name, right, lock, owner, owners))

    def require_each(self, right: Right, locks: Iterable[str]) -> None:
        """Check that the caller has ``right`` for each of ``locks``, which are stored names.

        Raises:
            ForbiddenError: The caller lacks the right for at least one of the locks.

        """
        permissions = self.identity.permissions
        prefixes = permissions.granted_prefixes(right)
        # A session may have thousands of locks, and almost every name passes the quick test.
        for lock in locks:
            if not (lock.startswith(prefixes) or permissions.may(right, lock)):
                self._refuse_hiding_lock_name(
                    ForbiddenError(self.identity.name, right, lock), right
                )
                return

    def require_session_access(self, holder: str, locks: Sequence[str]) -> None:
        """Check that the caller may extend, read and close a session whose id it knows.

        An identity's name can be reissued with other rights, so even the session's own identity
        needs the rights to the session's locks. Another identity gets access only through those
        rights.

        Raises:
            ForbiddenError: The caller may not use the session.

        """
        self.require_each(Right.LOCK, locks)
        name = self.identity.name
        if not locks and identity_of(holder) not in {"", name}:
            self._refuse(ForbiddenError(name, Right.LOCK, where="the session of another identity"))

    async def require_quota(
        self, kind: UsageKind, extra_usage: int, is_repeat: IsRepeatedRequest
    ) -> None:
        """Check that the caller's current usage plus ``extra_usage`` fits its quota.

        Raises:
            QuotaExceededError: The quota would be exceeded.

        """
        if self._quotas is not None:
            await self._quotas.require_quota(kind, self.identity.name, extra_usage, is_repeat)

    def run_within_quota(
        self,
        kind: UsageKind,
        extra_usage: Callable[[], int],
        request: Coroutine[Any, Any, T],
        is_repeat: IsRepeatedRequest,
    ) -> Coroutine[Any, Any, T]:
        """Wrap ``request`` so that it raises ``QuotaExceededError`` beyond the quota.

        Args:
            kind: The kind of usage that the request adds to.
            extra_usage: Returns how much the request would add.
            request: A coroutine, which is not started if the quota would be exceeded.

        """
        if self._quotas is None:
            return request
        return self._quotas.run_within_quota(
            kind, self.identity.name, extra_usage, request, is_repeat
        )

    def reserve_job(
        self, lock: str, jobs: Container[str], is_repeat: IsRepeatedRequest
    ) -> AbstractAsyncContextManager[None]:
        """Return the context for a start of ``lock``, which needs quota if not in ``jobs``."""
        if self._quotas is None or not self._quotas.has_job_limit or lock in jobs:
            return nullcontext()
        return self._quotas.reserve_job(self.identity.name, lock, jobs, is_repeat)

    def require_grants(self, grants: tuple[AccessGrant, ...], *, are_stored: bool = False) -> None:
        """Check that the caller has every right in ``grants``, and so may delegate them.

        Args:
            are_stored: Whether the grants come from the state or the settings, not from the caller.

        Raises:
            ForbiddenError: The grants exceed the caller's own rights.

        """
        permissions = self.identity.permissions
        missing = permissions.find_missing_right(grants)
        if missing is not None:
            right, prefix, given = missing
            owners = permissions.allowed_owners(right, prefix)
            owner = next(
                (one for one in given or ("*",) if not matches_owner_patterns(owners, one)), None
            )
            error = ForbiddenError(
                self.identity.name, right, prefix, owner, owners if owner else ()
            )
            if are_stored:
                self._refuse_hiding_lock_name(error, right)
            else:
                self._refuse(error)

    def check_valid(self) -> None:
        """Check that the credential is still valid, after a slow operation.

        Raises:
            UnauthenticatedError: The credential has expired or been revoked in the meantime.

        """
        if self.is_invalidated:
            self.refuse_ended_credential()

    def refuse_ended_credential(self) -> None:
        """Refuse a request whose credential has ended since the request was authenticated."""
        self._refuse(UnauthenticatedError("The token was revoked, or has expired."))

    def _refuse_hiding_lock_name(self, error: ForbiddenError, right: Right) -> None:
        """Refuse the request, without naming a lock that the caller may not see."""
        may_see = self.may_see
        if may_see is None or not error.lock or may_see(error.lock):
            self._refuse(error)
            return
        self._record(self._operation, self.identity.name, error)
        raise ForbiddenError(self.identity.name, right, where="locks that it may not see")

    def _refuse(self, error: AccessError) -> None:
        if self._is_enforced:
            self._record(self._operation, self.identity.name, error)
            raise error
        # The request continues and may fail the same check again; record each failure once.
        self._refused = self._refused or set()
        lacks = f"{error.right} {error.lock}"
        if lacks not in self._refused:
            self._refused.add(lacks)
            self._record(self._operation, self.identity.name, error)


ALL_PERMISSIONS: Final = Permissions([AccessGrant(ALL_RIGHTS, ("",))])
NO_PERMISSIONS: Final = Permissions([])

ANONYMOUS_IDENTITY: Final = Identity("", NO_PERMISSIONS)
"""The identity of a request without a credential."""

UNRESTRICTED_CALLER: Final = Caller(
    Identity("", ALL_PERMISSIONS), "", lambda *_refusal: None, is_enforced=False
)
"""The caller of every request while the access mode is ``open``."""


def resolve_holder_name(
    table: LockTable, owner: str, identity: str, locks: Iterable[str], session: str = ""
) -> str:
    """Return the holder name under which a caller acquires ``locks``.

    While access control is being turned on or off, some holders have an identity and others do not.
    If either the caller or an existing holder has none, they are matched by owner alone, so that a
    job that retries is not blocked by its own lock.

    Args:
        owner: The owner that the caller names, with the request's instance if it has one.
        identity: The caller's identity; empty while access is not enforced.
        session: The secret of the caller's session, if it has one.

    """
    owner, instance = (
        (owner_of(owner), instance_of(owner)) if HOLDER_PART_SEPARATOR in owner else (owner, "")
    )
    if session:
        known = table.session(session)
        if known is not None and matches_holder(known.holder, owner, identity):
            return with_instance(known.holder, instance)
    holder = make_holder(owner, identity, instance)
    for lock in locks:
        leases = table.holders(lock)
        if leases and (existing := _find_own_holder(leases, owner, identity, instance)) is not None:
            return existing
        if identity and lock in table.waiters.queues:
            anonymous = make_holder(owner, "", instance)
            if table.waiters.first_for_holder(lock, anonymous) is not None:
                return anonymous
    return holder


def _find_own_holder(
    leases: Sequence[Lease], owner: str, identity: str, instance: str
) -> str | None:
    """Return the caller's holder name among ``leases``, preferring an exact match, or None."""
    exact = make_holder(owner, identity, instance)
    if any(lease.holder == exact for lease in leases):
        return exact
    for lease in leases:
        if matches_holder(lease.holder, owner, identity) and instance_of(lease.holder) == instance:
            return lease.holder
    return None


def intersect_prefixes(
    prefixes: Iterable[str], visible_prefixes: Sequence[str] | None
) -> list[str]:
    """Return the intersection of two sets of prefixes, as a list of prefixes.

    If ``visible_prefixes`` is None, ``prefixes`` is returned unchanged; otherwise the result is
    sorted.
    """
    if visible_prefixes is None:
        return list(prefixes)
    found: list[str] = []
    for prefix in prefixes:
        if prefix.startswith(tuple(visible_prefixes)):
            found.append(prefix)
        else:
            found += [each for each in visible_prefixes if each.startswith(prefix)]
    return sorted(set(found))


def to_operate_grants(grants: Iterable[AccessGrant]) -> tuple[AccessGrant, ...]:
    """Return a copy of ``grants`` in which each grant has only the ``operate`` right."""
    return tuple(AccessGrant(Right.OPERATE, one.prefixes, one.owners) for one in grants)


def _covers_owners(rule: _PrefixRule, grant: AccessGrant) -> bool:
    """Return whether a rule allows all owners of a grant."""
    if not rule.owners:
        return True
    # A wildcard pattern covers every pattern that begins with its fixed part.
    beginnings = tuple([owner[:-1] for owner in rule.owners if owner[-1:] == "*"])
    others = set(grant.owners).difference(rule.owners)
    return bool(grant.owners) and all(owner.startswith(beginnings) for owner in others)


def _noop() -> None:
    pass
