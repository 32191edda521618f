"""Full-screen displays that are refreshed periodically until Ctrl-C."""

import queue
import re
import signal
import threading
from collections.abc import Callable, Iterator
from math import inf
from types import FrameType
from typing import Final, Generic, NamedTuple, Self, TypeVar

from gorilla.cli.terminal.output import Output
from gorilla.cli.terminal.tables import display_width
from gorilla.client.core.clock import now_s

T = TypeVar("T")

_STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)

_ALTERNATE_SCREEN: Final = "\x1b[?1049h\x1b[?25l"
_NORMAL_SCREEN: Final = "\x1b[?25h\x1b[?1049l"
_CURSOR_HOME: Final = "\x1b[H"
_ERASE_LINE: Final = "\x1b[K"
_ERASE_BELOW: Final = "\x1b[J"
_STYLE_ESCAPE: Final = re.compile(r"\x1b\[[\d;]*m")


class LiveDisplay:
    """Shows successive pages; on a terminal, each page replaces the previous one.

    Attributes:
        is_in_place: Whether pages replace each other, on the terminal's alternate screen.

    """

    def __init__(self, out: Output, *, keeps_last: bool = False) -> None:
        """With ``keeps_last``, the last page stays on the normal screen afterwards."""
        self.is_in_place = out.form == "table" and out.is_stdout_terminal
        self._out = out
        self._keeps_last = keeps_last
        self._last_page = ""

    def __enter__(self) -> Self:
        if self.is_in_place:
            self._out.write(_ALTERNATE_SCREEN)
        return self

    def __exit__(self, *_error: object) -> None:
        if self.is_in_place:
            self._out.write(_NORMAL_SCREEN + (self._last_page if self._keeps_last else ""))
            self._out.flush()

    def show(self, data: object, text: str) -> None:
        """Show the next page: ``data`` as JSON or YAML, or ``text`` for table output."""
        if self.is_in_place:
            # Erasing the screen first would make it flicker.
            lines = "".join(map(self._erase_rest_of_line, text.split("\n")))
            self._out.write(f"{_CURSOR_HOME}{lines}{_ERASE_BELOW}")
            self._out.flush()
        else:
            self._out.show_stream_item(data, f"\n{text}" if self._last_page else text)
        self._last_page = f"{text}\n"

    def _erase_rest_of_line(self, line: str) -> str:
        # After a full line the cursor is still on its last character, which would be erased.
        is_full = display_width(_STYLE_ESCAPE.sub("", line)) == self._out.width
        return f"{line}\n" if is_full else f"{line}{_ERASE_LINE}\n"


class _PollResult(NamedTuple, Generic[T]):
    value: T | None
    error: BaseException | None


class InterruptiblePoller(Generic[T]):
    """Calls a function at an interval and yields its results, until a signal arrives.

    The function runs in its own thread, so Ctrl-C takes effect at once, but never while a result is
    processed: each page is drawn completely, and the terminal is restored. A second Ctrl-C ends the
    program immediately.

    Attributes:
        ended_by: The number of the signal that stopped the iteration, or 0 if there was none.

    """

    def __init__(self, function: Callable[[], T], interval_s: float) -> None:
        self._function = function
        self._interval_s = interval_s
        # A signal handler may add an item while the queue is read, which only SimpleQueue allows.
        self._results = queue.SimpleQueue[_PollResult[T] | int]()
        self._call_requests = queue.SimpleQueue[None]()
        self._previous_handlers: dict[
            int, signal.Handlers | Callable[[int, FrameType | None], object]
        ] = {}
        self.ended_by = 0

    def __enter__(self) -> Self:
        """Install the signal handlers. Must be called in the main thread."""
        for number in _STOP_SIGNALS:
            before = signal.getsignal(number)
            if before is not signal.SIG_IGN and before is not None:
                self._previous_handlers[number] = before  # type: ignore[assignment]  # typeshed has int too
                signal.signal(number, self._handle_signal)
        threading.Thread(target=self._run, name="gorilla-repeats", daemon=True).start()
        return self

    def __exit__(self, *_error: object) -> None:
        for number, handler in self._previous_handlers.items():
            signal.signal(number, handler)

    def __iter__(self) -> Iterator[T]:
        """Yield the function's results, and re-raise its exceptions."""
        while True:
            self._call_requests.put(None)
            result = self._next_result(inf)
            if result is None:
                return
            if result.error is not None:
                raise result.error
            assert result.value is not None
            yield result.value
            self._next_result(now_s() + self._interval_s)
            if self.ended_by:
                return

    def _next_result(self, until_s: float) -> _PollResult[T] | None:
        """Return the next result, or None after a signal or at ``until_s``."""
        if self.ended_by:
            return None
        left_s = until_s - now_s()
        try:
            found = self._results.get(timeout=None if left_s == inf else max(0.0, left_s))
        except queue.Empty:
            return None
        return None if isinstance(found, int) else found

    def _handle_signal(self, signum: int, _frame: FrameType | None) -> None:
        signal.signal(signum, signal.SIG_DFL)
        self.ended_by = signum
        self._results.put(signum)

    def _run(self) -> None:
        while True:
            self._call_requests.get()
            try:
                self._results.put(_PollResult(self._function(), None))
            except BaseException as error:  # raised again by the iterator
                self._results.put(_PollResult(None, error))
