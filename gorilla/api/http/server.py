"""The public interface of a node's HTTP server: listen, drain and close."""

import asyncio
from collections.abc import Callable

from gorilla.api.http.connection import ConnectionRegistry
from gorilla.api.http.limits import HttpLimits
from gorilla.api.http.listener import SocketListener
from gorilla.api.http.metrics import RequestMetrics
from gorilla.api.http.request import Handler
from gorilla.api.http.tls import ServerTlsConfig
from gorilla.service.replication.proposals import Proposals
from gorilla.values.addresses import Address, describe_listen_error, listening_host


class ListenError(Exception):
    """The server can't listen; the message gives the address, the reason and the remedy."""


class HttpServer:
    """Passes requests to one handler, from :meth:`listen` until :meth:`close`."""

    def __init__(
        self,
        handler: Handler,
        *,
        node: str,
        limits: HttpLimits,
        metrics: RequestMetrics,
        proposals: Proposals,
        keeps_places: Callable[[], bool],
    ) -> None:
        """Create the server without opening a socket.

        Args:
            handler: Handles the requests.
            node: The node name that every response carries.
            limits: The limits for clients.
            metrics: Counts the requests that never reach the handler.
            proposals: The pending Raft proposals, whose queue determines when acquires are shed.
            keeps_places: Returns whether a waiter is expected back; acquires are then handled even
                beyond the limit of connections.

        """
        self.port = 0
        """The actual listening port, also if port 0 was requested."""
        self._connections = ConnectionRegistry(
            handler, node, limits, metrics, proposals, keeps_places
        )
        self._listener: SocketListener | None = None

    @property
    def connection_count(self) -> int:
        """Number of connected clients."""
        return self._connections.count

    @property
    def request_count(self) -> int:
        """Number of requests since the start."""
        return self._connections.requests

    async def listen(self, host: str, port: int, tls: ServerTlsConfig | None = None) -> None:
        """Start serving; ``port`` 0 picks a free port, and without ``tls`` only HTTP is served.

        Raises:
            ListenError: The address is in use, or does not belong to this machine.

        """
        try:
            # Never shared: a second node on the same port must fail, not take half of the requests.
            bound = await asyncio.get_running_loop().create_server(
                self._connections.new_protocol,
                listening_host(host),
                port,
                reuse_address=True,
                reuse_port=False,
                start_serving=False,
            )
            self._listener = SocketListener(self._connections, bound, tls)
        except OSError as error:
            where = Address(host, port)
            raise ListenError(
                f"the HTTP address {where} {describe_listen_error(where, error)}"
            ) from error
        self.port = self._listener.port
        self._connections.start_deadline_checks()

    def ask_clients_to_reconnect(self) -> None:
        """Keep serving, but ask each client to reconnect, so that it reaches another node.

        Some balancers, such as a Kubernetes service, choose a node for a connection and not for a
        request.
        """
        self._connections.headers.request_connection_close()

    def stop_listening(self) -> None:
        """Stop accepting connections; existing ones stay open."""
        if self._listener is not None:
            self._listener.stop_accepting()

    async def close(self, grace_s: float) -> None:
        """Stop listening, give requests in flight ``grace_s`` seconds, then cancel the rest."""
        self._connections.shedding.send_delayed_refusals()
        if self._listener is not None:
            self._listener.stop_accepting()
            self._listener.close()
        await self._connections.close(grace_s)
