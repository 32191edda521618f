"""The I/O interface of the client's logic: a clock, sleeps, and requests to one node.

All logic is written as coroutines over :class:`Io`. The blocking client's implementation never
suspends, so such a coroutine runs to completion in one step (:func:`run_now`).
"""

from collections.abc import Callable, Coroutine, Mapping
from typing import Any, Final, Protocol, TypeVar

import msgspec

from gorilla import keep_old_names
from gorilla.client.calls import Call
from gorilla.client.errors import Silence

T = TypeVar("T")

RESPONSE_BODY_BYTES_MAX: Final = 16 * 1024 * 1024
"""Maximum size of a response body."""

CONNECT_TIMEOUT_S: Final = 3.0
"""Connect timeout, including TLS (seconds); after it, the next endpoint is tried."""


class HttpResponse(msgspec.Struct, frozen=True):
    """A complete HTTP response."""

    status: int
    headers: Mapping[str, str]
    """The headers, keyed by lower-case name."""
    body: bytes


class AttemptFailed(Exception):  # noqa: N818 - it is a fact, and never leaves the client
    """An attempt got no response; the message gives the cause."""

    def __init__(self, why: str | Silence) -> None:
        super().__init__(why)
        self.silence = why if isinstance(why, Silence) else None


class NotSent(AttemptFailed):
    """No byte of the request left this machine, so the request can never take effect."""


class ResponseLost(AttemptFailed):
    """No response arrived, but the request may have taken effect, or may still do so."""


class WrongEventLoop(RuntimeError):  # noqa: N818 - it says where
    """A client was used in an event loop other than its own; no request was sent."""


class Stream(Protocol):
    """The body of a streaming response."""

    async def read(self, timeout_s: float) -> bytes:
        """Return the next bytes; empty at the end of the stream.

        Raises:
            ResponseLost: The connection broke, or nothing arrived for ``timeout_s``.

        """

    async def close(self) -> None:
        """Close the connection; safe to call repeatedly."""


class Wakeup(Protocol):
    """A one-shot event that one thread or task waits for."""

    def set(self) -> None: ...

    async def wait(self, timeout_s: float) -> None:
        """Wait until the event is set, for at most ``timeout_s`` seconds."""


class Io(Protocol):
    """The I/O that the client's logic needs: a clock, sleeps, and single HTTP attempts."""

    def now_s(self) -> float:
        """Return the current time on the client's own clock (seconds)."""

    async def pause(self, seconds: float) -> None:
        """Sleep for ``seconds``.

        Raises:
            ClosedError: The client was closed meanwhile.

        """

    def wakeup(self) -> Wakeup: ...

    async def send(self, endpoint: str, call: Call[Any], timeout_s: float) -> HttpResponse:
        """Send a request to one node, once: without redirects and retries.

        Args:
            endpoint: URL of the node.
            call: The call to send.
            timeout_s: When to give up (seconds from now).

        Raises:
            NotSent: The node did not get the request.
            ResponseLost: The node may have received the request.
            ForkedError: This process was forked from the one that made the client.
            ClosedError: The client was closed.

        """

    async def open(self, endpoint: str, call: Call[Any], timeout_s: float) -> "OpenedStream":
        """Like :meth:`send`, but open the response as a stream.

        A response with a status other than 200 is read completely, and has no stream.
        """

    def find_batch_end(self, _call: Call[Any], /) -> Wakeup | None:
        """Return an event for the end of the batch in flight that has this call, if there is one.

        An interrupted call does not close the connection of its batch, so the node goes on with it.
        """
        return None

    def can_token_change(self) -> bool:
        """Return whether the access token comes from a source that may have a new token later."""
        return False

    async def run_blocking(self, work: Callable[[], T]) -> T:
        """Run a function that may block for some seconds, without stalling an event loop."""
        return work()


class OpenedStream(msgspec.Struct, frozen=True):
    """The response to a request for a stream, with the stream if it was opened."""

    response: HttpResponse
    stream: Stream | None


def run_now(coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never suspends to completion, and return its result."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        value: T = stop.value
        return value
    coroutine.close()
    raise AssertionError("a coroutine of the blocking client must not suspend")


keep_old_names(__name__)
