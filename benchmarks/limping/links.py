"""A relay between the nodes that can limit the rate at which one node sends or receives."""

import asyncio
import contextlib
import math
import socket
import struct
import time
from collections.abc import AsyncIterator, Callable
from functools import partial

from benchmarks.peers.relay import open_files
from tests.support.cluster.local_cluster import free_ports

CHUNK_BYTES = 65_536
PACKET_BYTES = 500
"""How much a connection sends on a slow line before the next connection has its turn."""

NETLINK_SOCK_DIAG, SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST = 4, 20, 1
NETLINK_HEADER = struct.Struct("=IHH8x")
DIAG_RESPONSE = struct.Struct("=68xI")
"""The kernel's ``inet_diag_msg``, of which only the inode is read."""


class Line:
    """One direction of a node's link, which all of its connections share."""

    def __init__(self) -> None:
        self.bytes_per_s = math.inf
        self.delayed_bytes = 0
        self._free_at_s = 0.0

    @property
    def is_slow(self) -> bool:
        return self.bytes_per_s < math.inf

    async def carry(self, size: int) -> None:
        """Wait until ``size`` bytes have passed, behind those that came earlier."""
        if self.is_slow:
            now_s = time.monotonic()
            self._free_at_s = max(now_s, self._free_at_s) + size / self.bytes_per_s
            self.delayed_bytes += size
            await asyncio.sleep(self._free_at_s - now_s)


class Links:
    """What arrives at ``ports[n]`` goes to node n, which listens at ``targets[n]``."""

    def __init__(self, count: int) -> None:
        self.ports, self.targets = free_ports(count), free_ports(count)
        self.uplinks = [Line() for _ in range(count)]
        self.downlinks = [Line() for _ in range(count)]
        self._connections: set[asyncio.Task[None]] = set()

    @contextlib.asynccontextmanager
    async def serve(self, list_pids: Callable[[], list[int]]) -> AsyncIterator[None]:
        """Relay until the block ends; ``list_pids`` returns the nodes' process ids, in order."""
        servers = [
            await asyncio.start_server(partial(self._accept, list_pids, node), "127.0.0.1", port)
            for node, port in enumerate(self.ports)
        ]
        try:
            yield
        finally:
            for server in servers:
                server.close()
            for connection in self._connections:
                connection.cancel()
            await asyncio.gather(*self._connections, return_exceptions=True)

    def _accept(
        self,
        list_pids: Callable[[], list[int]],
        node: int,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
    ) -> None:
        # In both services, data for a node also flows on connections that this node has opened.
        dialer = find_dialer(writer.get_extra_info("peername")[1], self.ports[node], list_pids())
        if dialer is None:  # it has already closed the connection
            writer.transport.abort()
            return
        connection = asyncio.create_task(self._relay(dialer, node, reader, writer))
        self._connections.add(connection)
        connection.add_done_callback(self._connections.discard)

    async def _relay(
        self, dialer: int, node: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        with contextlib.suppress(OSError), contextlib.closing(writer):
            from_node, to_node = await asyncio.open_connection("127.0.0.1", self.targets[node])
            with contextlib.closing(to_node):
                await asyncio.gather(
                    forward(reader, to_node, self.uplinks[dialer], self.downlinks[node]),
                    forward(from_node, writer, self.uplinks[node], self.downlinks[dialer]),
                )


async def forward(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, uplink: Line, downlink: Line
) -> None:
    """Copy a stream over two lines; when it ends, end the connection at the receiver too."""
    with contextlib.suppress(OSError), contextlib.closing(writer):
        while data := await reader.read(
            PACKET_BYTES if uplink.is_slow or downlink.is_slow else CHUNK_BYTES
        ):
            await uplink.carry(len(data))
            await downlink.carry(len(data))
            writer.write(data)
            await writer.drain()


def find_dialer(local_port: int, remote_port: int, pids: list[int]) -> int | None:
    """Return the position in ``pids`` of the process that has this TCP connection, or None."""
    name = f"socket:[{find_socket_inode(local_port, remote_port)}]"
    for node, pid in enumerate(pids):
        with contextlib.suppress(FileNotFoundError):  # the process has exited
            if name in open_files(pid):
                return node
    return None


def find_socket_inode(local_port: int, remote_port: int) -> int | None:
    """Look up a TCP socket on the loopback interface, as in sock_diag(7).

    Reading /proc/net/tcp instead would stall the relay and the clients for tens of milliseconds.
    """
    host, any_state, any_cookie = socket.inet_aton("127.0.0.1"), 0xFFFFFFFF, b"\xff" * 8
    request = struct.pack("=BB2xI", socket.AF_INET, socket.IPPROTO_TCP, any_state)
    request += struct.pack("!HH16s16s4x8s", local_port, remote_port, host, host, any_cookie)
    size = NETLINK_HEADER.size + len(request)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_SOCK_DIAG) as kernel:
        kernel.send(NETLINK_HEADER.pack(size, SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST) + request)
        response = kernel.recv(CHUNK_BYTES)
    _, kind, _ = NETLINK_HEADER.unpack_from(response)
    if kind != SOCK_DIAG_BY_FAMILY:
        return None
    return DIAG_RESPONSE.unpack_from(response, NETLINK_HEADER.size)[0]
