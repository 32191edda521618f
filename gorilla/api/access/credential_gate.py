"""The rule for every route: the credential is valid when the request is carried out.

A request is authenticated when its head arrives, but its sender decides when the body follows, and
the node may wait for a leader. So the credential is checked again before the handler runs, whenever
one of the handler's commands is sent or resent, and before the result of a read is returned.
"""

import ssl
from functools import partial

import msgspec

from gorilla.api.calls import ApiCall, HandlerResult
from gorilla.api.declaration import Route
from gorilla.service.access.authentication import AccessControl
from gorilla.service.access.rights import Identity
from gorilla.service.errors import NotServedError
from gorilla.service.replication.proposals import Proposal, Proposals
from gorilla.tls.files import is_client_still_trusted


class CredentialGate(msgspec.Struct, frozen=True):
    """Runs the handlers of one request, as long as its credential is valid."""

    control: AccessControl
    proposals: Proposals
    identity: Identity
    certified_by: ssl.SSLObject | None
    """The TLS connection, if its client certificate is the credential."""
    needs_read_barrier: bool
    """Whether the node must first learn of the revocations made while the body was on its way."""

    def is_valid(self, route: Route) -> bool:
        """Return whether the credential is valid for ``route`` at this moment."""
        if self.certified_by is None:
            return self.control.is_still_valid(self.identity, has_grace=route.permission.in_grace)
        is_trusted = is_client_still_trusted(self.certified_by)
        return is_trusted and self.control.is_still_valid(self.identity, has_grace=False)

    async def run_handler(self, call: ApiCall, arguments: list[object]) -> HandlerResult:
        """Run the handler of ``call``, which is the request or an operation of its batch.

        Raises:
            UnauthenticatedError: The credential is no longer valid.

        """
        route = call.route
        if self.needs_read_barrier:
            await self.control.learn_of_revocations(self.identity)
        self._require_valid(call)
        try:
            with self.proposals.permitted_while(partial(self._may_send, route)):
                result: HandlerResult = await route.handler(call, *arguments)
        except Exception as error:
            # A command that was not sent for lack of a credential fails as not served.
            if not route.writes or isinstance(error, NotServedError):
                self._require_valid(call)
            raise
        if not route.writes:
            self._require_valid(call)
        return result

    def _may_send(self, route: Route, proposal: Proposal) -> bool:
        return self.is_valid(route) or (route.permission.undoes_grant and proposal.is_in_flight)

    def _require_valid(self, call: ApiCall) -> None:
        if not self.is_valid(call.route):
            call.caller.refuse_ended_credential()
