"""Connections that serve plain requests themselves and leave all others to aiohttp.

A plain request is served only while aiohttp waits for a request, and aiohttp gets no data until it
is answered. So the two never serve at the same time, and answers keep their order.
"""

import asyncio
from typing import TYPE_CHECKING, Any, Final, cast

from aiohttp import web
from typing_extensions import override
from yarl import URL

from gorilla.api.http.answers import Answer, wait_for_reader
from gorilla.api.http.plain import BODY_S_MAX, PlainRequest

if TYPE_CHECKING:
    from aiohttp.http_parser import RawRequestMessage

LATER_BYTES_MAX: Final = 64 * 1024
"""Most data that is read from a client before it has its answer."""


class PlainServing(web.RequestHandler):
    """A connection of aiohttp with a short path for plain requests."""

    __slots__ = ("_answering", "_begun", "_is_last", "_later")

    def __init__(
        self,
        manager: web.Server,
        loop: asyncio.AbstractEventLoop,
        **options: Any,  # noqa: ANN401  as aiohttp takes them
    ) -> None:
        """Take the server, and the options of aiohttp."""
        super().__init__(manager, loop=loop, **options)
        self._answering: asyncio.Task[None] | None = None
        self._begun = b""
        """The head of a plain request whose body has not arrived."""
        self._later = b""
        """Data that arrived while a plain request was served."""
        self._is_last = False
        """Whether the connection ends with the answer."""

    @property
    def is_answering(self) -> bool:
        """Whether a plain request is being served."""
        return self._answering is not None

    @override
    def data_received(self, data: bytes) -> None:
        """Parse data; a request without any target gets one, as aiohttp fails without."""
        super().data_received(data)
        for number, (message, payload) in enumerate(self._messages):
            if getattr(message, "url", message) is None:
                whole = cast("RawRequestMessage", message)._replace(path="*", url=URL("*"))
                self._messages[number] = (whole, payload)

    def _serve(self, request: PlainRequest) -> None:
        """Start to serve a request."""
        self._answering = self._loop.create_task(self._answer(request))

    def _put_off(self, data: bytes) -> None:
        """Keep data that arrives before the answer is sent."""
        self._later += data
        if len(self._later) > LATER_BYTES_MAX and not self._buffer_paused:
            self._pause_reading_for_buffer()

    async def _answer(self, request: PlainRequest) -> None:
        assert self._manager is not None
        assert self._request_handler is not None
        self._manager.requests_count += 1
        try:
            # The handler takes both kinds of requests.
            answer = await self._request_handler(cast("web.BaseRequest", request))
            assert isinstance(answer, Answer)
            await self._send(answer)
        except ConnectionError:
            self.force_close()
        except BaseException:
            self.force_close()
            raise
        finally:
            self._answering = None
        self._go_on()

    async def _send(self, answer: Answer) -> None:
        transport = self.transport
        if transport is None or transport.is_closing():
            return
        self._is_last = self._is_last or answer.is_last
        line = "Connection: close\r\n" if self._is_last else ""
        transport.write(answer.encoded(keep_alive=line, with_body=True))
        if self.writing_paused:
            await wait_for_reader(self._drain_helper, transport, answer.reader_s_max)

    def _go_on(self) -> None:
        """Get ready for the next request, or process the part of it that has arrived."""
        if self._is_last or self.transport is None:
            self.force_close()
            return
        self._next_keepalive_close_time = self._loop.time() + self._keepalive_timeout
        if self._keepalive_handle is None:
            self._keepalive_handle = self._loop.call_at(
                self._next_keepalive_close_time, self._process_keepalive
            )
        if self._later and not self.transport.is_closing():
            data, self._later = self._later, b""
            if self._buffer_paused:
                self._resume_reading_for_buffer()
            self.data_received(data)

    def _has_one_request(self, data: bytes) -> bool:
        """Return whether ``data`` has nothing after the headers and body of one request.

        In doubt it returns False, and the next request then takes the longer path.
        """
        if len(self._messages) != 1 or data.startswith((b"\r", b"\n")):
            return False
        return data.find(b"\r\n\r\n") + 4 + self._messages[0][1].total_bytes == len(data)

    @override
    def close(self) -> None:
        """Close the connection once the request in progress is answered."""
        if self._answering is None:
            super().close()
        else:
            self._is_last = True

    @override
    async def shutdown(self, timeout: float | None = 15.0) -> None:
        """Let the request in progress finish for twice ``timeout`` seconds, then cut it."""
        answering = self._answering
        if answering is not None:
            self._is_last = True
            # Twice, as aiohttp does it.
            await asyncio.wait((answering,), timeout=None if timeout is None else 2 * timeout)
            if not answering.done():
                answering.cancel()
                super().close()
        await super().shutdown(timeout)

    @override
    def _process_keepalive(self) -> None:
        """Close an idle connection; one that serves a plain request only seems idle to aiohttp."""
        if self._answering is not None:
            self._keepalive_handle = None  # its time begins anew with the answer
            return
        if self._begun:
            self._next_keepalive_close_time = self._loop.time() + BODY_S_MAX
        super()._process_keepalive()
