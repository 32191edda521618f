"""The server, which serves the API on an address."""

import asyncio
import errno
from typing import Final

from gorilla.api.app import Api
from gorilla.api.http.answers import Stamp
from gorilla.api.http.connection import HttpServer
from gorilla.api.http.listener import Listener
from gorilla.api.http.tls import Entrance, Tls

BACKLOG: Final = 4_096
"""Connections that may wait to be accepted; the system may allow fewer. Further clients can't
connect for a second or more, even if the node has time for them."""


class ListenError(Exception):
    """Listening on the address failed; the message names it, the reason and the remedy."""


class ApiServer:
    """A server that listens; made by :func:`serve`."""

    def __init__(self, server: HttpServer, listening: Listener, stamp: Stamp) -> None:
        """Take a server whose listening sockets are open, and what its answers carry."""
        self._server = server
        self._listening = listening
        self._stamp = stamp

    @property
    def port(self) -> int:
        """The port that it listens on, even if any free one was asked for."""
        return self._listening.port

    @property
    def connections(self) -> int:
        """Number of connected clients."""
        return len(self._server.connections) + len(self._listening)

    @property
    def requests(self) -> int:
        """Number of requests since the start."""
        return self._server.requests_count

    def send_away(self) -> None:
        """Serve as before, but ask each client to connect anew: another node then answers.

        Some balancers, such as a Kubernetes service, choose a node for a connection and not for a
        request.
        """
        self._stamp.end_connections()

    def stop_listening(self) -> None:
        """Stop accepting connections; existing ones go on."""
        self._listening.stop()

    async def close(self, grace_s: float) -> None:
        """Stop listening, let requests in progress finish for ``grace_s`` seconds, cut the rest."""
        self.stop_listening()
        self._server.stop_sweeping()
        self._server.held_back.answer_all()
        self._listening.close()
        self._server.pre_shutdown()
        # aiohttp waits for this time twice: for the answer, and for what comes after it.
        await self._server.shutdown(grace_s / 2)


async def serve(api: Api, host: str, port: int, tls: Tls | None = None) -> ApiServer:
    """Serve an API until :meth:`ApiServer.close`.

    Args:
        api: The API, from :func:`gorilla.api.app.build_app`.
        host: Address to bind.
        port: 0 for any free one.
        tls: The certificate for HTTPS; None: only HTTP is served.

    Raises:
        ListenError: The address is in use, or does not belong to this machine.

    """
    server = HttpServer(
        api.entry, stamp=api.stamp, ids=api.ids, limits=api.limits, shedding=api.shedding
    )
    loop = asyncio.get_running_loop()
    try:
        # Never shared: a second node on the same port must fail, not take half of the requests.
        bound = await loop.create_server(
            server, host, port, reuse_address=True, reuse_port=False, start_serving=False
        )
        entrance = None if tls is None else Entrance(server, tls)
        listening = Listener(server, bound, entrance)
        listening.start(BACKLOG)
    except OSError as error:
        raise ListenError(_reason(error, host, port)) from error
    server.start_sweeping()
    return ApiServer(server, listening, api.stamp)


def _reason(error: OSError, host: str, port: int) -> str:
    where = f"the HTTP address {host}:{port}"
    if error.errno == errno.EADDRINUSE:
        return f"{where} is in use: stop what listens there, or set another port"
    if error.errno == errno.EADDRNOTAVAIL:
        return f"{where} is not an address of this machine: set one that is, or 0.0.0.0"
    if error.errno in {errno.EACCES, errno.EPERM}:
        return f"this user may not use {where}: ports below 1024 need more privileges"
    return f"can't listen on {where}: {error.strerror or error}"
