"""Messages between ``gorilla run`` (the wrapper) and its guard process, sent as JSON lines."""

import contextlib
import socket
import threading
from typing import Final, Generic, TypeVar

import msgspec

from gorilla.cli.run.plan import TerminationReason, TerminationTiming
from gorilla.cli.run.processes import ProcessInfo
from gorilla.client.core.clock import CrossProcessTime

LINE_BYTES_MAX: Final = 256 * 1024
"""Size of the receive buffer, which is larger than any message."""


class Message(msgspec.Struct, frozen=True, tag=True):
    """Base class of all messages."""


class Start(Message, frozen=True):
    """To the guard: start the command."""

    deadline: CrossProcessTime
    timing: TerminationTiming
    added: dict[str, str]
    """Variables that are added to the guard's environment."""
    waits_for_all: bool = False
    """Whether the run lasts until all the command's descendants have exited."""
    max_runtime_s: float | None = None
    """The longest runtime of the command, or None for no limit."""
    signals_command_only: bool = False
    """Whether forwarded signals spare the command's descendants while the command runs."""
    is_election: bool = False
    """Whether the command is a leader's, whose descendants must not outlive its failure."""


class Extend(Message, frozen=True):
    """To the guard: the lock is certainly held until ``deadline``."""

    deadline: CrossProcessTime


class End(Message, frozen=True):
    """To the guard: terminate the command."""

    why: TerminationReason
    at_once: bool = False
    """Whether to kill the command without SIGTERM first."""


class Forward(Message, frozen=True):
    """To the guard: forward a signal to the command or, after its exit, to its descendants."""

    number: int
    to_group: bool
    has_group: bool = False
    """Whether the terminal has already sent the signal to the whole process group."""
    is_stop_request: bool = False
    """Whether the signal asks the run to stop, which the SIGHUP of a reload does not."""


class Started(Message, frozen=True):
    """From the guard: the command runs."""

    pid: int


class NotStarted(Message, frozen=True):
    """From the guard: the command can't be executed; ``number`` is the errno."""

    number: int
    is_log: bool = False
    """Whether the error is that of opening the log."""


class EndingNotice(Message, frozen=True):
    """From the guard: the command and its descendants are being terminated."""

    why: TerminationReason


class LeftoversNotice(Message, frozen=True):
    """From the guard: after a signal, the lock stays held until these processes exit."""

    who: tuple[ProcessInfo, ...]
    code: int | None
    """The exit code of the command, or None if it is still running."""


class Stuck(Message, frozen=True):
    """From the guard: these processes survived SIGKILL, or we are not permitted to kill them."""

    who: tuple[ProcessInfo, ...]


class Ended(Message, frozen=True):
    """From the guard: the command has exited. If ``why`` is given, no descendant is left."""

    code: int | None
    """The exit code of the command, or None if it was never started."""
    why: TerminationReason | None = None
    rest: tuple[ProcessInfo, ...] = ()
    """The processes that the command left running."""
    is_killed: bool = False
    """Whether a signal killed the command itself."""


ToGuard = Start | Extend | End | Forward
FromGuard = Started | NotStarted | LeftoversNotice | EndingNotice | Stuck | Ended
_ReceivedMessageT = TypeVar("_ReceivedMessageT", ToGuard, FromGuard)


class GuardConnection(Generic[_ReceivedMessageT]):
    """One end of the connection between wrapper and guard, which sends and receives messages."""

    def __init__(self, end: socket.socket, kind: object) -> None:
        """Use one end of a pair of stream sockets; ``kind`` is the type of received messages."""
        end.setblocking(False)  # noqa: FBT003 - its only argument
        self._end = end
        self._decoder: msgspec.json.Decoder[_ReceivedMessageT] = msgspec.json.Decoder(kind)
        self._rest = b""
        self._sending = threading.Lock()

    def fileno(self) -> int:
        """Return a descriptor that is readable if there is a message or the other end is closed."""
        return self._end.fileno()

    def send(self, message: Message) -> bool:
        """Send a message without blocking; return False if the other end is closed or full."""
        line = msgspec.json.encode(message) + b"\n"
        with self._sending:
            try:
                return self._end.send(line, socket.MSG_DONTWAIT) == len(line)
            except OSError:
                return False

    def receive(self) -> list[_ReceivedMessageT] | None:
        """Return the new messages, or None if the other end is closed and no message is left."""
        try:
            data = self._end.recv(LINE_BYTES_MAX)
        except BlockingIOError:
            return []
        except OSError:
            return None
        if not data:
            return None
        *lines, self._rest = (self._rest + data).split(b"\n")
        return [self._decoder.decode(line) for line in lines]

    def close(self) -> None:
        """Close the connection, so that the other end reads end-of-file."""
        with contextlib.suppress(OSError):
            self._end.close()
