"""The port of the client's logic to the outside: a clock, pauses, and requests to one node.

All logic is coroutines over :class:`Io`. The blocking client has one that never suspends, so a
coroutine over it runs to its end at once (:func:`run_now`).
"""

from collections.abc import Callable, Coroutine, Mapping
from typing import Any, Final, Protocol, TypeVar

import msgspec

from gorilla.client.calls import Call
from gorilla.client.errors import Silence

T = TypeVar("T")

BODY_BYTES_MAX: Final = 16 * 1024 * 1024
"""Largest answer that is read."""

CONNECT_S_MAX: Final = 3.0
"""Longest time for a connection, TLS included (seconds); the next endpoint is tried after it."""


class HttpAnswer(msgspec.Struct, frozen=True):
    """An answer, read to its end."""

    status: int
    headers: Mapping[str, str]
    """By name, in lower case."""
    body: bytes


class AttemptFailed(Exception):  # noqa: N818 - it is a fact, and never leaves the client
    """One attempt got no answer; the message says why."""

    def __init__(self, why: str | Silence) -> None:
        super().__init__(why)
        self.silence = why if isinstance(why, Silence) else None


class NotSent(AttemptFailed):
    """No byte of the request left this machine: the node did nothing, and never will."""


class AnswerLost(AttemptFailed):
    """The request may have been received, so it may have acted, or may do so yet."""


class OtherLoop(RuntimeError):  # noqa: N818 - it says where
    """A client was used in another event loop than its own; nothing was asked."""


class Stream(Protocol):
    """An answer without an end."""

    async def read(self, timeout_s: float) -> bytes:
        """Return the next bytes; none at the end.

        Raises:
            AnswerLost: The connection broke, or nothing came for ``timeout_s``.

        """

    async def close(self) -> None:
        """Hang up; may be called again."""


class Wakeup(Protocol):
    """An event that happens once, and that one thread or task waits for."""

    def set(self) -> None: ...

    async def wait(self, timeout_s: float) -> None:
        """Return when it has happened, or after ``timeout_s`` seconds."""


class Io(Protocol):
    """The clock, the pauses and the requests of an attempt."""

    def now_s(self) -> float:
        """Return the client's own time (seconds)."""

    async def pause(self, seconds: float) -> None:
        """Let time pass.

        Raises:
            ClosedError: The client was closed meanwhile.

        """

    def wakeup(self) -> Wakeup: ...

    async def send(self, endpoint: str, call: Call[Any], timeout_s: float) -> HttpAnswer:
        """Send a request to one node, once: without redirects and retries.

        Args:
            endpoint: URL of the node.
            call: The call to send.
            timeout_s: When to give up (seconds from now).

        Raises:
            NotSent: The node did not get the request.
            AnswerLost: It may have got it.
            ForkedError: This process was forked from the one that made the client.
            ClosedError: The client was closed.

        """

    async def open(self, endpoint: str, call: Call[Any], timeout_s: float) -> "Opened":
        """Ask for a stream, as :meth:`send` asks for an answer.

        An answer other than 200 is read to its end, and has no stream.
        """

    async def aside(self, work: Callable[[], T]) -> T:
        """Return the result of a function that may block for some seconds."""
        return work()


class Opened(msgspec.Struct, frozen=True):
    """The answer to a request for a stream."""

    answer: HttpAnswer
    stream: Stream | None


def run_now(coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never suspends, and return what it returns."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        value: T = stop.value
        return value
    coroutine.close()
    raise AssertionError("a coroutine of the blocking client must not suspend")
