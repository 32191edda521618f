"""Access control of requests: the right that each call needs, and the check before its handler.

A call about one lock is checked here as a whole. For the others, the check here is that the caller
has the right at all; the handler checks the rest, and shows only what the caller may see.
"""

import logging
from collections.abc import Callable, Mapping
from enum import StrEnum
from functools import partial
from types import MappingProxyType
from typing import TYPE_CHECKING, Final

import msgspec

from gorilla.api.access.slowdown import Slowdown
from gorilla.api.requests import Call
from gorilla.api.router import NO_LOCK_TOKEN, Route
from gorilla.domain.access import AccessGrant, Right
from gorilla.domain.limits import TOKEN_GRACE_MS
from gorilla.service.access.authentication import (
    AccessControl,
    AccessMode,
    ConfiguredRule,
    Proof,
    RuleKind,
)
from gorilla.service.access.rights import (
    ANYBODY,
    NOBODY,
    NOTHING,
    Caller,
    ForbiddenError,
    Identity,
    UnauthenticatedError,
)
from gorilla.service.errors import AccessError, NotServedError
from gorilla.tls.names import ClientCertificate, read_client

if TYPE_CHECKING:
    import asyncio

    from gorilla.api.http.request import Request

log = logging.getLogger(__name__)

_BEARER: Final = "bearer"


class Scope(StrEnum):
    """The locks for which a call needs its right."""

    LOCK = "lock"
    """The lock in the path."""
    SOME = "some"
    """Any lock: the handler decides further."""
    ALL = "all"
    """All locks."""


class Need(msgspec.Struct, frozen=True):
    """The right that a call needs."""

    right: Right
    scope: Scope
    hint: str = ""
    """Comes first in a refusal: the caller may have meant another call."""


_LOOK_AT_LOCK: Final = Need(Right.LOOK, Scope.LOCK)
_LOOK: Final = Need(Right.LOOK, Scope.SOME)
_LOCK: Final = Need(Right.LOCK, Scope.LOCK)
_LOCKS: Final = Need(Right.LOCK, Scope.SOME)
_BREAK: Final = Need(Right.BREAK, Scope.LOCK)
_OPERATE: Final = Need(Right.OPERATE, Scope.ALL)

NEEDS: Final[Mapping[str, Need | None]] = MappingProxyType(
    {
        "acquireLock": _LOCK,
        "extendLock": _LOCK,
        "releaseLock": _LOCK,
        "getLock": _LOCK,
        "acquireLocks": _LOCKS,
        "extendGroup": _LOCKS,
        "releaseGroup": _LOCKS,
        "openSession": _LOCKS,
        "keepSession": _LOCKS,
        "showSession": _LOCKS,
        "endSession": _LOCKS,
        "runBatch": _LOOK,  # and each operation what it needs by itself
        "showLock": _LOOK_AT_LOCK,
        "explainLock": _LOOK_AT_LOCK,
        "checkFencingToken": _LOOK_AT_LOCK,
        "listLocks": _LOOK,
        "getOverview": _LOOK,
        "searchLocks": _LOOK,
        "watchEvents": _LOOK,
        "listHistory": _LOOK,
        "listIncidents": _LOOK,
        "listPolicies": _LOOK,
        "listSessions": _OPERATE,
        "getCluster": _LOOK,
        "listFindings": _LOOK,
        "forceRelease": Need(Right.BREAK, Scope.LOCK, NO_LOCK_TOKEN),
        "requestRelease": _BREAK,
        "liftGap": _BREAK,
        "setPolicy": Need(Right.OPERATE, Scope.SOME),
        "dropPolicy": Need(Right.OPERATE, Scope.SOME),
        "listSnapshots": _OPERATE,
        "takeSnapshot": _OPERATE,
        "addMember": _OPERATE,
        "removeMember": _OPERATE,
        "moveMember": _OPERATE,
        "transferLeadership": _OPERATE,
        "drainMember": _OPERATE,
        "undrainMember": _OPERATE,
        # These always ask for a proof, in every mode.
        "getCaller": None,
        "listTokens": None,
        "createToken": None,
        "showToken": None,
        "rotateToken": None,
        "revokeToken": None,
        "listAudit": None,
        # For machines and browsers. None of them shows a lock.
        "getHealth": None,
        "getReadiness": None,
        "getMetrics": None,
        "getApiDocument": None,
        "getDocsPage": None,
        "getDashboard": None,
    }
)
"""The need of each call by its operation id; None: it has none."""


_ALWAYS_SERVED: Final = frozenset(
    {"extendLock", "releaseLock", "extendGroup", "releaseGroup", "keepSession", "endSession"}
)
"""Calls that no limit refuses: a holder must always be able to keep and to release its lock."""

_NOT_COUNTED: Final = _ALWAYS_SERVED | {"runBatch"}
"""Requests that don't count: clients also send extensions in batches, whose operations count."""

_IN_GRACE: Final = _NOT_COUNTED | {"getLock", "showSession"}
"""Calls that a token may still make in its grace period: each needs the secret of a hold."""

_MAKE_HOLDERS: Final = frozenset({"acquireLock", "acquireLocks", "openSession"})
"""Calls that write the caller's identity into the state."""

_LASTING: Final = frozenset({
    "forceRelease", "requestRelease", "liftGap", "setPolicy", "dropPolicy",
    "addMember", "removeMember", "moveMember", "transferLeadership", "drainMember", "undrainMember",
    "createToken", "rotateToken", "revokeToken",
})  # fmt: skip
"""Calls that can't be taken back if a node learns too late that their token was revoked."""


class AccessCheck:
    """The check of callers.

    Attributes:
        is_on: Whether requests are checked at all.

    """

    def __init__(self, control: AccessControl | None) -> None:
        """Check as ``control`` says; without it nothing is checked."""
        self._control = control
        self._slowdown = Slowdown()
        self.is_on = control is not None and control.mode is not AccessMode.OPEN

    async def admit(self, request: "Request", route: Route, call: Call) -> None:
        """Find the caller of ``call``, and check the right that its route needs.

        Raises:
            AccessError: The caller may not do it.
            NotServedError: This can't be decided now.

        """
        assert self._control is not None
        need = NEEDS[route.operation_id]
        if need is None:
            return
        is_bound = self._control.mode is AccessMode.ENFORCE
        identity, why = await self._identified(request, route, call, is_bound=is_bound)
        quotas = self._control.quotas
        if is_bound and route.operation_id not in _NOT_COUNTED:
            quotas.require_turn(identity.name)
        record = partial(self._record, call, route.operation_id, is_bound, why=why)
        limits = quotas if is_bound and quotas.has_bounds else None
        call.caller = Caller(identity, record, is_bound=is_bound, quotas=limits)
        check(need, call)
        if is_bound and route.operation_id in _MAKE_HOLDERS:
            self._control.require_identities()

    async def _identified(
        self, request: "Request", route: Route, call: Call, *, is_bound: bool
    ) -> tuple[Identity, str]:
        """Return the identity that a request proves, and why it is nobody if that is allowed."""
        assert self._control is not None
        proof = proof_of(request.headers) or certificate_of(request.transport, request.headers.get)
        try:
            if is_bound and route.operation_id in _LASTING:
                return await self._control.identify_confirmed(proof), ""
            return await self._control.identify(proof), ""
        except UnauthenticatedError as error:
            if route.operation_id in _IN_GRACE and (ended := self._control.in_grace(error)):
                return ended, ""
            if not is_bound:
                # The record then says which right it needs, too.
                return Identity(error.identity, NOTHING), str(error)
            self._record(call, route.operation_id, is_bound, error.identity, error)
            if proof is not None:
                await self._slowdown.wait(call.address())
            raise
        except NotServedError:
            if is_bound:
                raise
            return NOBODY, ""  # an issuer that is down refuses nobody yet

    def check_answered(self, route: Route, call: Call) -> None:
        """Check the caller of a read again: to answer it, this node may have had to catch up.

        Raises:
            UnauthenticatedError: Its token has ended.

        """
        if not route.writes and route.operation_id not in _IN_GRACE:
            call.caller.check_valid()

    def check_operation(self, route: Route, call: Call) -> None:
        """Check an operation of a batch like a request; its caller is that of the batch."""
        need = NEEDS[route.operation_id]
        if not self.is_on or need is None:
            return
        assert self._control is not None
        if route.operation_id not in _IN_GRACE:
            call.caller.check_valid()
        identity = call.caller.holder_identity
        if identity and route.operation_id not in _ALWAYS_SERVED:
            self._control.quotas.require_turn(identity)
        check(need, call)
        if identity and route.operation_id in _MAKE_HOLDERS:
            self._control.require_identities()

    async def who(self, call: Call) -> tuple[AccessMode, Identity]:
        """Return the mode, and the identity of a caller with what it may do in this mode.

        Raises:
            UnauthenticatedError: It proves none, and needs one.
            NotServedError: This can't be decided now.

        """
        assert self._control is not None
        mode, proof = self._control.mode, _proof_of_call(call)
        if proof is None and mode is not AccessMode.ENFORCE:
            return mode, ANYBODY.identity
        return mode, (await self.prove(call, "getCaller")).identity

    async def prove(self, call: Call, operation: str) -> Caller:
        """Return the caller of a request that needs a proof in every mode; ``call`` has it, too.

        Args:
            call: The call.
            operation: Its operation id, for the record of refusals.

        Raises:
            UnauthenticatedError: It has none.
            NotServedError: This can't be decided now.

        """
        assert self._control is not None
        record = partial(self._record, call, operation, True)  # noqa: FBT003  bound by position
        proof = _proof_of_call(call)
        control = self._control
        identify = control.identify_confirmed if operation in _LASTING else control.identify
        try:
            identity = await identify(proof)
        except UnauthenticatedError as error:
            record(error.identity, error)
            if proof is not None:
                await self._slowdown.wait(call.address())
            raise
        call.caller = Caller(identity, record, is_bound=True)
        return call.caller

    def end_of(self, call: Call, identity: Identity) -> tuple[int, int]:
        """Return the time left of a proof that ends, and the length of its grace period."""
        assert self._control is not None
        is_token = isinstance(_proof_of_call(call), str)
        return max(0, self._control.left_ms(identity)), TOKEN_GRACE_MS if is_token else 0

    def configured_grants(self, name: str) -> tuple[AccessGrant, ...]:
        """Return the grants of the token of this name in the settings; none if there is none."""
        assert self._control is not None
        rules = self._control.configured_rules
        return tuple(one.grant for one in rules if one.kind is RuleKind.TOKEN and one.name == name)

    @property
    def configured_rules(self) -> tuple[ConfiguredRule, ...]:
        """The rules in the settings that give rights."""
        assert self._control is not None
        return self._control.configured_rules

    def _record(
        self,
        call: Call,
        operation: str,
        is_enforced: bool,  # noqa: FBT001  bound by position
        identity: str,
        error: AccessError,
        *,
        why: str = "",
    ) -> None:
        assert self._control is not None
        self._control.refusals.add(
            error,
            why=why or str(error),
            identity=identity,
            address=call.address(),
            operation=operation,
            request_id=call.request_id,
            is_enforced=is_enforced,
        )


def check(need: Need, call: Call) -> None:
    """Check what a call needs, as far as its path tells.

    Raises:
        ForbiddenError: The caller lacks the right.

    """
    lock: str | None = None
    if need.scope is Scope.LOCK:
        lock = call.named_lock()
        if lock is None:
            return  # the handler refuses the request
    elif need.scope is Scope.ALL:
        lock = ""
    try:
        call.caller.require(need.right, lock)
    except ForbiddenError as error:
        error.args = (f"{need.hint} {error}".lstrip(),)
        raise


def _proof_of_call(call: Call) -> Proof | None:
    def header(name: str) -> str | None:
        return call.header(name, str, None)

    return call.header("Authorization", bearer_of, None) or certificate_of(call.transport(), header)


def proof_of(headers: Mapping[str, str]) -> str | None:
    """Return the bearer token of a request, or None."""
    given = headers.get("Authorization")
    return None if given is None else bearer_of(given)


def certificate_of(
    transport: "asyncio.Transport | None", header: Callable[[str], str | None]
) -> ClientCertificate | None:
    """Return the client certificate that a request proves, or None.

    A browser shows its certificate whatever page sends the request. So it doesn't count for pages
    that don't come from this node; browsers name them in the header Origin.
    """
    if transport is None or not transport.get_extra_info("peercert"):
        return None
    origin = header("Origin")
    if origin is not None and origin != f"https://{header('Host')}":
        return None
    return read_client(transport.get_extra_info("ssl_object").getpeercert(binary_form=True))


def bearer_of(given: str) -> str | None:
    """Return the token of an Authorization header; None if it has another scheme."""
    scheme, _, token = given.partition(" ")
    return token.strip() if scheme.lower() == _BEARER and token else None
