"""Watches events, and resumes at another node when a stream breaks."""

from collections import deque
from collections.abc import Sequence
from typing import Any, Final, cast

import msgspec

from gorilla import keep_old_names
from gorilla.client.calls import Call
from gorilla.client.calls.call import build_request_target, decoder
from gorilla.client.core.ports import HttpResponse, ResponseLost, Stream, WrongEventLoop
from gorilla.client.core.retry import Requester, send_with_retries
from gorilla.client.errors import GorillaError, Unavailable
from gorilla.wire.events import PositionEventBody, StreamBody

EVENT_STREAM_MEDIA_TYPE: Final = "text/event-stream"
LAST_EVENT_ID_HEADER: Final = "Last-Event-ID"

STREAM_IDLE_TIMEOUT_S: Final = 30.0
"""A stream without even a heartbeat for this many seconds counts as broken."""

EVENT_BYTES_MAX: Final = 4 * 1024 * 1024
"""Maximum size of one event."""

RECONNECT_DELAY_S_MAX: Final = 10.0

_decode: Final = decoder(cast("type[StreamBody]", StreamBody))


class EventTooLargeError(Exception):
    """An event exceeds the size limit, so the stream does not come from Gorilla."""


class ServerEvent(msgspec.Struct, frozen=True):
    """One event of a stream."""

    number: int
    """The event's number; a new stream resumes after it."""
    event: StreamBody | None
    """The decoded event; None if a newer cluster sent a type that this client does not know."""


class EventReader:
    """Incremental parser for one stream of server-sent events.

    Attributes:
        retry_s: The reconnection delay that the stream requests (seconds).

    """

    def __init__(self) -> None:
        self.retry_s = 0.0
        self._rest = bytearray()
        self._id = 0
        self._data: list[bytes] = []

    def feed(self, data: bytes) -> list[ServerEvent]:
        """Parse the next bytes, and return the events that they complete.

        Raises:
            EventTooLargeError: An event has more than :data:`EVENT_BYTES_MAX`.

        """
        self._rest += data
        *lines, rest = self._rest.split(b"\n")
        self._rest = rest
        events = [one for line in lines if (one := self._parse_line(bytes(line))) is not None]
        if len(self._rest) + sum(map(len, self._data)) > EVENT_BYTES_MAX:
            raise EventTooLargeError(f"an event has more than {EVENT_BYTES_MAX} bytes")
        return events

    def _parse_line(self, line: bytes) -> ServerEvent | None:
        line = line.removesuffix(b"\r")
        if not line:
            return self._dispatch()
        name, _, value = line.partition(b":")
        value = value.removeprefix(b" ")
        if name == b"id" and value.isdigit():
            self._id = int(value)
        elif name == b"data":
            self._data.append(value)
        elif name == b"retry" and value.isdigit():
            self.retry_s = min(int(value) / 1_000, RECONNECT_DELAY_S_MAX)
        return None

    def _dispatch(self) -> ServerEvent | None:
        data, self._data = b"\n".join(self._data), []
        if not data:
            return None
        try:
            return ServerEvent(self._id, _decode(data))
        except msgspec.MsgspecError:
            return ServerEvent(self._id, None)


class EventWatch:
    """A subscription to events that reconnects and resumes when its stream breaks."""

    def __init__(
        self,
        requester: Requester,
        prefix: str | None,
        owner: str | None,
        types: Sequence[str] | None,
        after: int | None,
        *,
        positions: bool = False,
    ) -> None:
        """Watch the events that follow event number ``after``; None starts with the next event.

        With ``positions``, position events are returned too, which only advance the event number.
        """
        self.last_id = after
        self.is_closed = False
        self._requester = requester
        self._filters = (prefix, owner, types)
        self._positions = positions
        self._pending: deque[ServerEvent] = deque()
        self._reader = EventReader()
        self._stream: Stream | None = None
        self._endpoint = ""
        self._empty_streams = 0
        self._pause_s = 0.0
        self._start_error: Exception | None = None

    async def start(self) -> None:
        """Fix the position of a watch that has none; :meth:`next_event` raises any failure."""
        try:
            await self._read_opening_position()
        except (GorillaError, WrongEventLoop, TypeError, ValueError) as error:
            self._start_error = error
        except BaseException:
            await self._disconnect()  # the block is not entered, so nothing else would
            raise

    async def _read_opening_position(self) -> None:
        now_s, settings = self._requester.now_s, self._requester.settings
        until_s = now_s() + settings.deadline_s
        while self.last_id is None and not (self._pending or self.is_closed):
            if now_s() >= until_s:
                raise Unavailable(
                    f"the event stream did not begin within {settings.deadline_s:g} s; "
                    "if there is a proxy, it must not buffer responses"
                )
            await self._receive(settings.attempt_s)
        is_position_next = self._pending and isinstance(self._pending[0].event, PositionEventBody)
        if is_position_next and not self._positions:
            self.last_id = self._pending.popleft().number

    async def next_event(self) -> StreamBody | None:
        """Return the next event, or None once the watch is closed.

        Raises:
            RequestRefused: The request was refused.
            Unavailable: No node could serve the stream in time. The next call resumes the watch.

        """
        error, self._start_error = self._start_error, None
        if error is not None and not self.is_closed:
            raise error
        while not self.is_closed:
            if self._pending:
                event = self._advance_and_filter_event(self._pending.popleft())
                if event is not None:
                    return event
            else:
                await self._receive(STREAM_IDLE_TIMEOUT_S)
        return None

    async def close(self) -> None:
        """Close the stream; safe to call repeatedly."""
        self.is_closed = True
        await self._disconnect()

    async def _receive(self, silence_s: float) -> None:
        """Connect, or read once; a stream counts as broken after ``silence_s`` without data."""
        if self._stream is None:
            await self._connect()
        else:
            await self._read(self._stream, silence_s)

    async def _disconnect(self) -> None:
        """End all I/O of the watch."""
        await self._close_stream()

    def _advance_and_filter_event(self, received: ServerEvent) -> StreamBody | None:
        """Advance ``last_id`` and return the event; None for an unwanted position event."""
        is_known, self.last_id = received.number == self.last_id, received.number
        if isinstance(received.event, PositionEventBody) and (is_known or not self._positions):
            return None
        return received.event

    async def _connect(self) -> None:
        requester = self._requester
        if self._empty_streams:
            self._pause_s = max(self._pause_s, requester.endpoints.pause_s(self._empty_streams))
        if self._pause_s:
            await requester.pause(self._pause_s)
        self._pause_s = 0.0
        self._empty_streams += 1
        call = build_watch_call(*self._filters, self.last_id)
        deadline_s, attempt_s = requester.settings.deadline_s, requester.settings.attempt_s
        result = await send_with_retries(
            requester.io, requester.endpoints, call, deadline_s, attempt_s, send=self._open
        )
        self._reader = EventReader()
        self._endpoint = result.endpoint
        if self.is_closed:
            await self._close_stream()

    async def _open(self, endpoint: str, call: Call[Any], timeout_s: float) -> HttpResponse:
        """Make one attempt to open the stream, and store the stream on success."""
        opened = await self._requester.io.open(endpoint, call, timeout_s)
        kind = opened.response.headers.get("content-type", "")
        if opened.stream is not None and not kind.startswith(EVENT_STREAM_MEDIA_TYPE):
            await opened.stream.close()
            raise ResponseLost(f"the response is not an event stream, but {kind!r}")
        self._stream = opened.stream
        return opened.response

    async def _read(self, stream: Stream, silence_s: float) -> None:
        try:
            data = await stream.read(silence_s)
            events = self._reader.feed(data)
        except (ResponseLost, EventTooLargeError):
            await self._fail_over()
            return
        self._pending.extend(events)
        if any(not isinstance(one.event, PositionEventBody) for one in events):
            self._empty_streams = 0
        if not data:
            # The node closed the stream. It sets the reconnection delay, so that clients don't all
            # return at once.
            self._pause_s = self._reader.retry_s
            await self._fail_over()

    async def _fail_over(self) -> None:
        """Close the stream, and prefer another endpoint for the next connection."""
        self._requester.endpoints.failed(self._endpoint)
        await self._close_stream()

    async def _close_stream(self) -> None:
        stream, self._stream = self._stream, None
        if stream is not None:
            await stream.close()


def build_watch_call(
    prefix: str | None = None,
    owner: str | None = None,
    types: Sequence[str] | None = None,
    after: int | None = None,
) -> Call[None]:
    """Request the event stream, starting after event number ``after``, or now if it is None."""
    kinds = types if types is None or isinstance(types, str) else ",".join(types)
    query = {"prefix": prefix, "owner": owner, "types": kinds}
    return Call(
        method="GET",
        path=build_request_target("/api/v1/events", query),
        decode=_ignore_body,
        accept=EVENT_STREAM_MEDIA_TYPE,
        headers=None if after is None else {LAST_EVENT_ID_HEADER: str(after)},
    )


def _ignore_body(_body: bytes) -> None:
    """Decode nothing: the response is read as a stream."""


keep_old_names(__name__)
