"""A minimal HTTP client connection that sends one request at a time."""

import asyncio
from typing import cast

from typing_extensions import override

from tests.support.costs.requests import Requests


class HttpConnection(asyncio.Protocol):
    """One HTTP connection with at most one request in flight."""

    def __init__(self) -> None:
        self.answer: asyncio.Future[tuple[int, bytes]] | None = None
        self.buffer = b""
        self.requests = Requests()

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        if self.answer is not None and not self.answer.done():
            self.answer.set_exception(ConnectionResetError())

    @override
    def data_received(self, data: bytes) -> None:
        self.buffer += data
        end = self.buffer.find(b"\r\n\r\n") + 4
        if end < 4 or self.answer is None or self.answer.done():
            return
        at = self.buffer.find(b"Content-Length: ", 0, end)
        length = int(self.buffer[at + 16 : self.buffer.find(b"\r", at)]) if at >= 0 else 0
        if len(self.buffer) >= end + length:
            status, body = int(self.buffer[9:12]), self.buffer[end:]
            self.buffer = b""
            self.answer.set_result((status, body))

    def ask(self, request: bytes) -> "asyncio.Future[tuple[int, bytes]]":
        self.answer = asyncio.get_running_loop().create_future()
        if self.transport.is_closing():
            self.answer.set_exception(ConnectionResetError())
        else:
            self.transport.write(request)
        return self.answer
