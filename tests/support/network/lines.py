"""TCP proxies between a client and its nodes, which a test can cut, stall or mute."""

import asyncio
import contextlib
import threading
from collections.abc import AsyncIterator
from enum import StrEnum

CHUNK_BYTES = 64 * 1024
STARTED_S_MAX = 10.0


class State(StrEnum):
    """How a proxy treats the traffic that it carries."""

    OPEN = "open"
    DEAD = "dead"
    """New connections are refused and existing ones reset, as at a killed node."""
    SHUT = "shut"
    """Existing connections are reset, and new ones as soon as they are accepted."""
    DROPPING = "dropping"
    """What is sent is lost, but hang-ups arrive; its connections are reset when this ends."""
    SILENT = "silent"
    """All traffic, even a disconnect, is held until the state changes, as in a partition."""
    MUTE = "mute"
    """Requests and disconnects arrive, but responses are held back."""


class Line:
    """A TCP proxy to one local port, created by :func:`line_to` or :class:`Lines`."""

    def __init__(self, target: int) -> None:
        self.port = 0
        self.state = State.OPEN
        self.connections = 0
        """How many connections were accepted."""
        self._target = target
        self._changed = asyncio.Event()
        self._server: asyncio.Server | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    @property
    def is_used(self) -> bool:
        """Whether a connection is open."""
        return bool(self._tasks)

    async def open(self) -> None:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", self.port)
        self.port = self._server.sockets[0].getsockname()[1]

    async def set(self, state: State) -> None:
        was, self.state = self.state, state
        if state is State.DEAD and self._server is not None:
            await self.close()
        elif state is not was and (state is State.SHUT or was is State.DROPPING):
            await self._reset()
        if was is State.DEAD and state is not State.DEAD:
            await self.open()
        self._changed.set()
        self._changed = asyncio.Event()

    async def close(self) -> None:
        if self._server is not None:
            self._server.close()
            self._server = None
        await self._reset()

    async def _reset(self) -> None:
        tasks = list(self._tasks)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.connections += 1
        if self.state is State.SHUT or self._server is None:  # or accepted just before its end
            writer.transport.abort()
            return
        task = asyncio.current_task()
        assert task is not None
        self._tasks.add(task)
        ends = [writer]
        try:
            await self._passable(is_answer=False)
            up_reader, up_writer = await asyncio.open_connection("127.0.0.1", self._target)
            ends.append(up_writer)
            there = asyncio.ensure_future(self._pass(reader, up_writer, is_answer=False))
            back = asyncio.ensure_future(self._pass(up_reader, writer, is_answer=True))
            try:
                await asyncio.wait({there, back}, return_when=asyncio.FIRST_COMPLETED)
            finally:
                there.cancel()
                back.cancel()
                await asyncio.gather(there, back, return_exceptions=True)
        except (OSError, asyncio.CancelledError):
            # The node is down or the proxy is cut, so the client is disconnected.
            return
        finally:
            for end in ends:
                end.transport.abort()
            self._tasks.discard(task)

    async def _pass(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *, is_answer: bool
    ) -> None:
        with contextlib.suppress(OSError):
            while True:
                piece = await reader.read(CHUNK_BYTES)
                await self._passable(is_answer=is_answer)
                if not piece:
                    return
                if self.state is not State.DROPPING:
                    writer.write(piece)
                    await writer.drain()

    async def _passable(self, *, is_answer: bool) -> None:
        while self.state is State.SILENT or (is_answer and self.state is State.MUTE):
            await self._changed.wait()


@contextlib.asynccontextmanager
async def line_to(port: int) -> AsyncIterator[Line]:
    """Run a proxy to ``port`` on the running event loop."""
    line = Line(port)
    await line.open()
    try:
        yield line
    finally:
        await line.close()


class Lines:
    """Proxies to several nodes, run on their own thread; all methods are thread-safe."""

    def __init__(self, targets: dict[str, int]) -> None:
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="lines", daemon=True)
        self._thread.start()
        self._lines = {name: self._make(port) for name, port in targets.items()}

    def _make(self, port: int) -> Line:
        async def make() -> Line:
            line = Line(port)
            await line.open()
            return line

        return asyncio.run_coroutine_threadsafe(make(), self._loop).result(STARTED_S_MAX)

    def __getitem__(self, name: str) -> Line:
        return self._lines[name]

    @property
    def urls(self) -> list[str]:
        return [line.url for line in self._lines.values()]

    def set(self, state: State, *names: str) -> None:
        """Set the state of the named proxies, or of all if none is named."""
        for name in names or tuple(self._lines):
            changing = self._lines[name].set(state)
            asyncio.run_coroutine_threadsafe(changing, self._loop).result(STARTED_S_MAX)

    def close(self) -> None:
        for line in self._lines.values():
            asyncio.run_coroutine_threadsafe(line.close(), self._loop).result(STARTED_S_MAX)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(STARTED_S_MAX)
        self._loop.close()
