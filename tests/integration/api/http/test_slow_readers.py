"""Answers that nobody reads: they take little of a node's memory, whoever asked for them."""

import asyncio
import socket

import pytest

from tests.support.api.secured import Secured
from tests.support.api.server import running_api, until

ASKED = b"GET /openapi.json HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"
KEPT_BYTES_MAX = 128 * 1024


def reluctant(port: int) -> socket.socket:
    """Connect with room for next to nothing."""
    connected = socket.socket()
    connected.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 2_048)
    connected.connect(("127.0.0.1", port))
    connected.setblocking(False)
    return connected


@pytest.mark.parametrize("has_tls", [False, True])
async def test_an_answer_is_sent_as_fast_as_it_is_read(tmp_path, has_tls):
    secured = Secured(tmp_path)
    async with running_api(tls=secured.tls if has_tls else None) as api:
        for listening in api.server._listener._sockets:
            listening.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 8_192)
        whole = await api.ask("GET", "/openapi.json")
        assert len(whole.content) > 2 * KEPT_BYTES_MAX
        await api.session.close()
        await until(lambda: not api.connections.open)

        options = {"ssl": secured.client(), "server_hostname": "localhost"} if has_tls else {}
        reader, writer = await asyncio.open_connection(
            sock=reluctant(api.port), limit=4_096, **options
        )
        writer.write(ASKED)
        await until(lambda: any(one.is_full for one in api.connections.open))
        [connection] = api.connections.open
        assert connection.transport.get_write_buffer_size() <= KEPT_BYTES_MAX

        answer = await reader.read(-1)
        writer.close()

    assert answer.endswith(b"\r\n\r\n" + whole.content)
