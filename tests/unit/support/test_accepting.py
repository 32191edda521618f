"""A server that is closed as a connection comes leaves nothing behind, at whichever moment."""

import asyncio
import gc
import socket

from tests.support.consensus.peers import on_both_loops

TURNS = 6
"""Of the loop, within which a connection is accepted and has its transport."""


@on_both_loops
async def test_a_server_closed_as_a_connection_comes_ends_it():
    for turns in range(TURNS):
        server = await asyncio.start_server(lambda _reader, writer: writer.close(), "127.0.0.1", 0)
        with socket.create_connection(server.sockets[0].getsockname()) as caller:
            for _ in range(turns):
                await asyncio.sleep(0)
            server.close()
            caller.setblocking(False)
            assert await heard(caller) == b""
        gc.collect()


async def heard(caller: socket.socket) -> bytes:
    try:
        return await asyncio.wait_for(asyncio.get_running_loop().sock_recv(caller, 1), 5)
    except ConnectionResetError:
        return b""
