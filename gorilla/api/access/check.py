"""Authenticates the caller of an API call, and checks the right that the route requires.

A call about one lock is fully checked here. For other calls, this checks only that the caller has
the right on some lock; the handler checks the rest.
"""

import ssl
from collections.abc import Callable
from functools import lru_cache, partial
from typing import Final

from gorilla.api.access.credential_gate import CredentialGate
from gorilla.api.access.slowdown import FailedAuthSlowdown
from gorilla.api.calls import ApiCall
from gorilla.api.declaration import PermissionScope, Route
from gorilla.api.router import decode_percent
from gorilla.service.access.authentication import AccessControl, AccessMode, Credential
from gorilla.service.access.rights import (
    ANONYMOUS_IDENTITY,
    NO_PERMISSIONS,
    Caller,
    ForbiddenError,
    Identity,
    UnauthenticatedError,
)
from gorilla.service.errors import AccessError, NotServedError
from gorilla.service.replication.proposals import Proposals
from gorilla.tls.files import is_client_still_trusted
from gorilla.tls.names import ClientCertificate, parse_client_certificate
from gorilla.wire.fields import FieldRuleError, ValidationErrors, validate_name_text

# Looking up an enum member costs as much as a function call.
_SCOPE_LOCK: Final = PermissionScope.LOCK
_SCOPE_ALL: Final = PermissionScope.ALL


class AccessCheck:
    """Authenticates and authorises the caller of each request.

    Attributes:
        is_on: Whether all calls are checked, not only those that always require a credential.

    """

    def __init__(self, control: AccessControl, proposals: Proposals) -> None:
        self._control = control
        self._proposals = proposals
        self._slowdown = FailedAuthSlowdown()
        self.is_on = control.mode is not AccessMode.OPEN
        self._is_enforced = control.mode is AccessMode.ENFORCE

    async def authorise_call(self, call: ApiCall) -> None:
        """Authenticate the caller of ``call``, and check the right that its route requires.

        Raises:
            AccessError: The caller is not authenticated, or lacks the right.
            NotServedError: The node can't check the credential at the moment.

        """
        permission, control = call.route.permission, self._control
        if permission.in_every_mode:
            await self._authorise_in_every_access_mode(call)
            return
        if permission.right is None:
            return
        is_enforced = self._is_enforced
        credential = _read_credential(call, call.request.headers.get)
        identity, why = await self._authenticate(call, credential, is_enforced=is_enforced)
        quotas = control.quotas
        if is_enforced and permission.rate_limited:
            quotas.require_within_rate(identity.name)
        record = partial(self._record_refusal, call, is_enforced=is_enforced, why=why)
        limits = quotas if is_enforced and quotas.has_usage_limits else None
        call.caller = Caller(
            identity, call.route.operation_id, record, is_enforced=is_enforced, quotas=limits
        )
        _require_access_right(call)
        if is_enforced and permission.stores_identity:
            control.require_identity_support()

    def authorise_batch_operation(self, call: ApiCall) -> None:
        """Authorise one operation of a batch, with the caller of the whole batch."""
        permission = call.route.permission
        if not self.is_on or permission.right is None or permission.in_every_mode:
            return
        call.caller = call.caller.for_operation(call.route.operation_id)
        if not permission.in_grace:
            call.caller.check_valid()
        identity = call.caller.holder_identity
        if identity and permission.rate_limited:
            self._control.quotas.require_within_rate(identity)
        _require_access_right(call)
        if identity and permission.stores_identity:
            self._control.require_identity_support()

    async def _authorise_in_every_access_mode(self, call: ApiCall) -> None:
        credential = read_unique_credential(call)
        if call.route.permission.right is None:
            call.errors = (
                ValidationErrors()
            )  # here a duplicate header counts as a missing credential
            if credential is None and not self._is_enforced:
                return
        identity, _ = await self._authenticate(call, credential, is_enforced=True)
        record = partial(self._record_refusal, call, is_enforced=True)
        call.caller = Caller(identity, call.route.operation_id, record, is_enforced=True)
        _require_access_right(call)

    async def _authenticate(
        self, call: ApiCall, credential: Credential | None, *, is_enforced: bool
    ) -> tuple[Identity, str]:
        """Like :meth:`_identify`, and gate the call's handler if access is enforced."""
        # Read before any wait: the connection may be gone afterwards.
        tls = _tls_connection(call) if isinstance(credential, ClientCertificate) else None
        identity, why = await self._identify(call, credential, is_enforced=is_enforced)
        if is_enforced:
            needs_read_barrier = call.buffered_body is None and _is_irreversible(call.route)
            call.gate = CredentialGate(
                self._control, self._proposals, identity, tls, needs_read_barrier
            )
        return identity, why

    async def _identify(
        self, call: ApiCall, credential: Credential | None, *, is_enforced: bool
    ) -> tuple[Identity, str]:
        """Return the caller's identity, and the error message if warn mode ignored a failure."""
        route, control = call.route, self._control
        try:
            if is_enforced and _is_irreversible(route):
                return await control.identify_linearizably(credential), ""
            return await control.identify(credential), ""
        except UnauthenticatedError as error:
            if route.permission.in_grace and (
                expired := control.find_recently_expired_identity(error)
            ):
                return expired, ""
            if not is_enforced:
                # The audit record then also names the missing right.
                return Identity(error.identity, NO_PERMISSIONS), str(error)
            self._record_refusal(call, route.operation_id, error.identity, error, is_enforced=True)
            if credential is not None:
                await self._slowdown.delay_after_failure(call.request.address())
            raise
        except NotServedError:
            if is_enforced:
                raise
            return ANONYMOUS_IDENTITY, ""  # in warn mode, an issuer outage refuses no request

    def _record_refusal(
        self,
        call: ApiCall,
        operation: str,
        identity: str,
        error: AccessError,
        *,
        is_enforced: bool,
        why: str = "",
    ) -> None:
        self._control.refusals.add(
            error,
            why=why or str(error),
            identity=identity,
            address=call.request.address(),
            operation=operation,
            request_id=call.request.request_id,
            is_enforced=is_enforced,
        )


def _is_irreversible(route: Route) -> bool:
    """Return whether an action can't be undone if the node learns of a revocation too late."""
    return route.is_audited and not route.permission.skips_revocation_check


def _require_access_right(call: ApiCall) -> None:
    """Check that the caller has the route's access right: on the named lock, any lock, or all.

    Raises:
        ForbiddenError: The caller lacks the right.

    """
    permission = call.route.permission
    if permission.right is None:
        return
    lock = "" if permission.scope is _SCOPE_ALL else None
    if permission.scope is _SCOPE_LOCK:
        try:
            lock = validate_name_text(decode_percent(call.segments[0]))
        except FieldRuleError:
            return  # the request is refused as invalid
    try:
        call.caller.require(permission.right, lock)
    except ForbiddenError as error:
        error.args = (f"{permission.hint} {error}".lstrip(),)
        raise


def read_unique_credential(call: ApiCall) -> Credential | None:
    """Return the call's credential; a duplicate header is a validation error and is ignored."""
    return _read_credential(call, lambda name: call.parse_header(name, str, None))


def _read_credential(call: ApiCall, get_header: Callable[[str], str | None]) -> Credential | None:
    given = get_header("Authorization")
    return (None if given is None else parse_bearer_token(given)) or _read_client_certificate(
        call, get_header
    )


def _read_client_certificate(
    call: ApiCall, get_header: Callable[[str], str | None]
) -> ClientCertificate | None:
    """Return the connection's verified client certificate, or None.

    A browser presents its certificate whichever page sends the request. So the certificate is
    ignored for pages from other sites, which browsers name in the Origin header.
    """
    transport = call.request.transport
    if transport is None or not transport.get_extra_info("peercert"):
        return None
    origin = get_header("Origin")
    if origin is not None and origin != f"https://{get_header('Host')}":
        return None
    tls = transport.get_extra_info("ssl_object")
    if not is_client_still_trusted(tls):
        return None
    return parse_client_certificate(tls.getpeercert(binary_form=True))


def _tls_connection(call: ApiCall) -> ssl.SSLObject | None:
    transport = call.request.transport
    return None if transport is None else transport.get_extra_info("ssl_object")


@lru_cache(maxsize=256)
def parse_bearer_token(header_value: str) -> str | None:
    """Return the bearer token of an Authorization header, or None for another scheme.

    The result is cached: a client sends the same header, of up to some kilobytes, each time.
    """
    scheme, _, token = header_value.partition(" ")
    return token.strip() if scheme.lower() == "bearer" and token else None
