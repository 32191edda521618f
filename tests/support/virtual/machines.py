"""Simulated machines: each has a clock, and the event loop of the one process that runs on it."""

import asyncio
import contextlib
import inspect
import random
import socket
from collections import deque
from collections.abc import Callable, Coroutine
from types import SimpleNamespace
from typing import Any, TypeVar

from typing_extensions import override

from tests.support.sim.machine.loop import NodeLoop
from tests.support.sim.machine.scheduler import NodeClock, Scheduler
from tests.support.virtual.sockets import Factory, Net, Transport, pair

WALL_MS = 1_700_000_000_000

T = TypeVar("T")


class Machine:
    """A simulated machine with one process; its name is also its network address."""

    def __init__(self, scheduler: Scheduler, net: Net, name: str) -> None:
        self.name = name
        self.clock = NodeClock(scheduler, rate=1.0, offset_s=0.0, wall_ms=WALL_MS)
        self.ends: dict[Transport, None] = {}
        """The transports of the process's open connections."""
        self.is_up = True
        self.event_s = 0.0
        """How long the processor takes for each event."""
        self.loop = SocketLoop(self, net)
        self.scheduler = scheduler
        self._busy_until = 0.0
        self._held: deque[tuple[Callable[..., object], tuple[Any, ...]]] = deque()

    @property
    def now(self) -> float:
        """The true simulated time that the process has reached (seconds)."""
        return self.clock.true_s

    def post(self, delay_s: float, call: Callable[..., object], *args: Any) -> object:
        """Schedule a call in the machine's process after a delay."""
        return self.post_at(self.now + max(delay_s, 0.0), call, *args)

    def post_at(self, true_s: float, call: Callable[..., object], *args: Any) -> object:
        """Schedule a call in the machine's process at a true time."""
        return self.scheduler.at(true_s, self._enter, call, args)

    def begin(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Start a coroutine as a task in the machine's process."""
        return self.loop.create_task(work)

    def supervise(self, work: Coroutine[Any, Any, object]) -> None:
        """Start a task that nobody awaits; an exception in it fails the test."""
        self.begin(work).add_done_callback(lambda task: task.cancelled() or task.result())

    def block(self, seconds: float) -> None:
        """Block the process for some seconds; its events are queued meanwhile, in order."""
        now = self.scheduler.now
        if not self._busy_until:
            self.scheduler.after(seconds, self._unblock)
        self._busy_until = max(self._busy_until, now) + seconds

    def stall(self, seconds: float) -> None:
        """Block the running thread as a system call does: it goes on at a later time."""
        if self.loop.thread_stalled_s is not None:
            self.loop.thread_stalled_s += seconds
        else:
            self.clock.stall(seconds)
            self.block(seconds)

    def _unblock(self) -> None:
        left_s = self._busy_until - self.scheduler.now
        if left_s > 0:
            self.scheduler.after(left_s, self._unblock)
            return
        self._busy_until = 0.0
        while self._held and not self._busy_until:
            self._run(*self._held.popleft())

    def _enter(self, call: Callable[..., object], args: tuple[Any, ...]) -> None:
        if self._busy_until:
            self._held.append((call, args))
        else:
            self._run(call, args)

    def _run(self, call: Callable[..., object], args: tuple[Any, ...]) -> None:
        if not self.is_up:
            return
        before = asyncio._get_running_loop()
        asyncio._set_running_loop(self.loop)
        try:
            call(*args)
        finally:
            asyncio._set_running_loop(before)
        if self.event_s:
            self.stall(self.event_s)

    def kill(self) -> None:
        """Kill the process (kill -9); its peers see their connections close."""
        for end in list(self.ends):
            end.close()
        self.is_up = False
        self.loop.kill()


class _ConstantRandom(random.Random):
    """A generator with a constant result, so that a run does not depend on the number of draws."""

    @override
    def uniform(self, a: float, b: float) -> float:
        return a + (b - a) / 10


class SocketLoop(NodeLoop):
    """An event loop whose sockets lead to the other machines of a :class:`Net`."""

    def __init__(self, machine: Machine, net: Net) -> None:
        super().__init__(
            machine.post, machine.clock.monotonic, lambda: 1.0, _ConstantRandom(), self._failed
        )
        self._machine, self._net = machine, net
        self.timers = 0
        """How many timers were set."""
        self.is_error_expected = False
        """Whether errors go to the handler of the process; otherwise they fail the test."""
        self._handler: Any = None

    @override
    def set_exception_handler(self, handler: Any) -> None:
        self._handler = handler

    @override
    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if self.is_error_expected:
            self._handler(self, context)
        else:
            super().call_exception_handler(context)

    def _failed(self, message: str, error: BaseException | None) -> None:
        if self._machine.is_up:
            raise RuntimeError(f"{self._machine.name}: {message}") from error

    @override
    def kill(self) -> None:
        """Discard all callbacks and tasks, without letting any cleanup finish."""
        self._closed = True
        self._ready.clear()
        for task in list(self._tasks):
            task._log_destroy_pending = False  # type: ignore[attr-defined]  # its process died
            coroutine = task.get_coro()
            assert isinstance(coroutine, Coroutine)
            while inspect.getcoroutinestate(coroutine) != inspect.CORO_CLOSED:
                # Its cleanup code may await again.
                with contextlib.suppress(RuntimeError):
                    coroutine.close()
        self._tasks.clear()

    @override
    def call_at(  # type: ignore[override]  # as there
        self, when: float, callback: Callable[..., object], *args: Any, context: Any = None
    ) -> asyncio.TimerHandle:
        self.timers += 1
        return super().call_at(when, callback, *args, context=context)

    @override
    def add_signal_handler(self, sig: int, callback: Callable[..., object], *args: Any) -> None:  # type: ignore[override]  # as there
        """Do nothing: simulated machines get no signals."""

    @override
    async def getaddrinfo(self, host: Any, port: Any, **_: Any) -> Any:  # type: ignore[override]  # what is asked for is a stream
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (host, port))]

    @override
    async def create_server(  # type: ignore[override]  # no more of it is used
        self, protocol_factory: Factory, host: str, port: int, **_: Any
    ) -> Any:
        assert host == self._machine.name
        self._net.listeners[host, port] = self._machine, protocol_factory
        address = SimpleNamespace(getsockname=lambda: (host, port))
        closed = self.create_future()
        closed.set_result(None)
        return SimpleNamespace(sockets=[address], close=lambda: None, wait_closed=lambda: closed)

    @override
    async def create_connection(  # type: ignore[override]  # no more of it is used
        self, protocol_factory: Factory, host: str, port: int, **_: Any
    ) -> Any:
        net, near, connected = self._net, self._machine, self.create_future()
        far, accept = net.listeners.get((host, port), (None, None))
        if far is None or accept is None or not far.is_up:
            there_and_back_s = 2 * net.one_way_s(near.name, host)
            near.post(there_and_back_s, _refuse, connected)
            return await connected
        ours, theirs = pair(net, near, far)

        def reached() -> None:
            net.carry(far, near, made)
            theirs.open(accept())

        def made() -> None:
            if not connected.done():
                protocol = protocol_factory()
                ours.open(protocol)
                connected.set_result((ours, protocol))

        net.carry(near, far, reached)
        return await connected


def _refuse(connected: asyncio.Future[Any]) -> None:
    if not connected.done():
        connected.set_exception(ConnectionRefusedError("nobody listens there"))
