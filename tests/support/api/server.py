"""The real API on a real socket, over the real service on an in-memory consensus."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from typing import Any

import aiohttp
import msgspec
from prometheus_client import CollectorRegistry
from yarl import URL

from gorilla.api.app import Api
from gorilla.api.dependencies import ApiDependencies, SnapshotOperations
from gorilla.api.events.feed import EventFeed
from gorilla.api.http.connection import ConnectionRegistry
from gorilla.api.http.limits import HttpLimits
from gorilla.api.http.server import HttpServer
from gorilla.api.http.tls import ServerTlsConfig
from gorilla.dashboard import dashboard_page
from gorilla.service.membership import MembershipService
from gorilla.service.ports import MembershipPort
from gorilla.service.snapshots.archive import StoredSnapshot
from tests.support.api import documented
from tests.support.service.membership import MemoryMembership
from tests.support.service.node import Node

documented.share_api_document()

NODE_NAME = "gorilla-1"


class ApiResponse(msgspec.Struct):
    """A completely read HTTP response."""

    status: int
    headers: dict[str, str]
    content: bytes

    @property
    def json(self) -> Any:
        return msgspec.json.decode(self.content)


async def ask(
    session: aiohttp.ClientSession, base_url: str, method: str, path: str, **options: Any
) -> ApiResponse:
    """Send a request whose path is already percent-encoded, and read its response."""
    url = URL(base_url + path, encoded=True)
    async with session.request(method, url, **options) as answer:
        headers = {name.lower(): value for name, value in answer.headers.items()}
        return ApiResponse(answer.status, headers, await answer.read())


class RawResponse(msgspec.Struct):
    """A response read from a raw socket, and whether the connection was closed after it."""

    status: int
    headers: dict[str, str]
    content: bytes
    closed: bool

    @property
    def json(self) -> Any:
        return msgspec.json.decode(self.content)


async def read_raw(reader: asyncio.StreamReader, timeout_s: float = 5.0) -> RawResponse:
    """Read one response, and whether the connection was closed right after it."""
    async with asyncio.timeout(timeout_s):
        head = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1")
        status_line, *lines = head.split("\r\n")
        headers = {name.lower(): value for name, value in (ln.split(": ", 1) for ln in lines if ln)}
        content = await reader.readexactly(int(headers.get("content-length", "0")))
        return RawResponse(
            int(status_line.split(" ")[1]),
            headers,
            content,
            headers.get("connection") == "close" and await reader.read(1) == b"",
        )


@contextlib.asynccontextmanager
async def raw_connection(
    port: int,
) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    """Open a TCP connection, and close it at the end of the block."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    try:
        yield reader, writer
    finally:
        writer.close()
        with contextlib.suppress(ConnectionError):
            await writer.wait_closed()


async def send_raw(port: int, request: bytes, timeout_s: float = 5.0) -> RawResponse:
    """Send raw bytes, and read one response."""
    async with raw_connection(port) as (reader, writer):
        writer.write(request)
        return await read_raw(reader, timeout_s)


class MemorySnapshots:
    """Snapshots in memory; ``failure`` is raised instead when it is set."""

    def __init__(self) -> None:
        self.stored: list[StoredSnapshot] = []
        self.failure: Exception | None = None

    async def list(self, limit: int) -> list[StoredSnapshot]:
        self._check()
        return self.stored[::-1][:limit]

    async def take(self) -> StoredSnapshot:
        self._check()
        snapshot = StoredSnapshot(
            id=len(self.stored) + 1,
            cluster_id="cluster",
            node=NODE_NAME,
            taken_at=datetime(2025, 5, 4, 10, 11, 12, 999_000, tzinfo=UTC),
            term=1,
            applied_index=7,
            cluster_now_ms=1,
            lock_count=2,
            fencing_counter=41,
            chain="ab",
            format_version=1,
            digest="cd",
            size_bytes=123,
        )
        self.stored.append(snapshot)
        return snapshot

    def _check(self) -> None:
        if self.failure is not None:
            raise self.failure


class RunningApi:
    """A listening API, with its node, its server and a client session."""

    def __init__(self, node: Node, api: Api, server: HttpServer) -> None:
        self.node = node
        self.api = api
        self.server = server
        self.port = server.port
        self.base_url = f"http://127.0.0.1:{server.port}"
        self.session = aiohttp.ClientSession()

    @property
    def connections(self) -> ConnectionRegistry:
        return self.server._connections

    async def ask(self, method: str, path: str, **options: Any) -> ApiResponse:
        return await ask(self.session, self.base_url, method, path, **options)


def dependencies(
    node: Node, snapshots: SnapshotOperations | None = None, **changes: Any
) -> ApiDependencies:
    fields: dict[str, Any] = {
        "node": NODE_NAME,
        "version": "1.2.3",
        "locks": node.locks,
        "overviews": node.overviews,
        "commands": node.commands,
        "sessions": node.sessions,
        "reads": node.reads,
        "cluster": node.cluster,
        "registry": CollectorRegistry(),
        "dashboard": dashboard_page(),
        "snapshots": snapshots,
        "feed": EventFeed(node.events, changes.get("limits", HttpLimits())),
    }
    return ApiDependencies(**{**fields, **changes})


@contextlib.asynccontextmanager
async def running_api(
    node: Node | None = None,
    *,
    snapshots: SnapshotOperations | None = None,
    tls: ServerTlsConfig | None = None,
    **changes: Any,
) -> AsyncIterator[RunningApi]:
    """Serve the API of a node (by default a new leader) on a free port."""
    node = node or Node()
    api = Api(dependencies(node, snapshots, **changes))
    server = api.create_server()
    await server.listen("127.0.0.1", 0, tls)
    running = RunningApi(node, api, server)
    try:
        yield running
    finally:
        await running.session.close()
        await server.close(1.0)


@contextlib.asynccontextmanager
async def membership_api(
    membership: MembershipPort | None = None, **changes: Any
) -> AsyncIterator[RunningApi]:
    """Serve an API that supports membership changes, by default with three members."""
    service = MembershipService(membership or MemoryMembership(), asyncio.get_running_loop())
    async with running_api(membership=service, **changes) as api:
        yield api
