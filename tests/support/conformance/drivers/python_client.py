"""The driver of ``Client`` and, with the argument ``async``, of ``AsyncClient``."""

import asyncio
import contextlib
import json
import math
import os
import queue
import selectors
import signal
import sys
import threading
import time
from datetime import datetime
from functools import partial

import cloning
import surroundings

from gorilla import client as gorilla

SAMPLE_S = 1
OPTIONS = ("timeout", "wait", "mode", "limit", "owner", "reuse", "reason", "max_lifetime")
CALENDAR_OPTIONS = ("schedule", "once_per", "time_zone", "skip_overdue", "attempts")
NOT_JSON = {"nan": math.nan, "infinity": {"best": [math.inf]}, "set": {1, 2}, "bytes": b"\xff"}


class WorkError(Exception):
    pass


def report(program, event, at=None, **fields):
    line = {"program": program, "event": event, "at": at or time.monotonic(), **fields}
    os.write(1, json.dumps(line).encode() + b"\n")


class Program:
    """The code that the drivers of both clients share: everything that does not block."""

    def __init__(self, command, sharing, make_client):
        self.name = command["program"]
        self.owns_client = sharing is None
        settings = {"token": command["token"], "wait_slice_s": command["slice"]}
        self.client = sharing.client if sharing else make_client(command["endpoint"], **settings)
        self.sessions = {}
        self.is_interruptible = self.has_finished = False
        self.report("opened", pid=os.getpid())

    def report(self, event, at=None, **fields):
        report(self.name, event, at, **fields)

    def sample(self, held, event="sample", **fields):
        at = time.monotonic()
        try:
            remaining = held.remaining()
        except gorilla.LockLost:
            remaining = 0
        self.report(event, at, remaining=remaining, **fields)

    def start(self, held):
        # The holds of an earlier release, in another tree, lack the last three.
        due_at = getattr(held, "due_at", None)
        self.sample(
            held,
            "started",
            checkpoint=held.checkpoint,
            due_at=due_at and due_at.timestamp(),
            label=getattr(held, "label", None),
            checkpoint_is_current=getattr(held, "checkpoint_is_current", False),
        )

    @contextlib.contextmanager
    def reporting(self, event):
        try:
            yield
        except (Exception, KeyboardInterrupt, SystemExit, asyncio.CancelledError) as error:
            self.report(event, error=type(error).__name__, message=str(error)[:1000])
        else:
            self.report(event, error=None)

    @contextlib.contextmanager
    def holding(self):
        """Report the end of a hold, which can be interrupted once."""
        with self.reporting("ended"):
            try:
                self.is_interruptible = True
                yield
            finally:
                self.is_interruptible = False

    @contextlib.contextmanager
    def working(self, held):
        """Report the start of the work, and its end if an interruption causes that."""
        self.has_finished = False
        try:
            self.start(held)
            yield
        finally:
            if not self.has_finished:
                self.report("finished", failed=True)

    def needs_new_session(self, command):
        is_kept = command.get("keep_session") and command.get("owner") in self.sessions
        return "session" in command and not is_kept

    def clone(self, command):
        """Copy the process. In the copy, only this program goes on, under a new name."""
        if commands := cloning.fork(command["pipe"]):
            self.name = command["copy"]
            self.listen_in_copy(commands)
            self.report("opened", pid=None)

    def lock(self, command):
        scope = self.sessions[command.get("owner")] if "session" in command else self.client
        os.environ.update(command.get("environment", {}))
        if "share_session" in command:
            self.report("session", id=scope.id)
        options = {name: command[name] for name in OPTIONS + CALENDAR_OPTIONS if name in command}
        if "started_at" in command:
            options["started_at"] = datetime.fromisoformat(command["started_at"])
        if "label" in command:
            options["once_for"] = command["label"]
        if "session_of" in command:
            options["on_lost"] = lambda _: self.report("told")
        if "session" not in command:
            options.setdefault("timeout", 30)
        if command["take"] == "one":
            return scope.lock(command["resources"][0], **options)
        make = scope.locks if command["take"] == "all" else scope.lock_any
        return make(command["resources"], **options)

    def finish(self, held, command):
        time.sleep(command["block"])
        self.sample(held)
        self.report("finished", failed=command["fail"])
        self.has_finished = True
        if command["fail"]:
            raise WorkError


def value_of(command):
    return NOT_JSON[command["not_json"]] if "not_json" in command else command["value"]


class Blocking(Program):
    def __init__(self, command, sharing):
        super().__init__(command, sharing, gorilla.Client)
        self.commands = queue.SimpleQueue()
        self.has_main_thread = command["alone"]

    def interrupt(self):
        if self.has_main_thread:
            signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)

    def on_sigint(self, *_):
        if self.is_interruptible:
            self.is_interruptible = False
            raise KeyboardInterrupt

    def listen_in_copy(self, commands):
        dispatch = dispatcher(None, {self.name: self})
        threading.Thread(target=read_commands, args=[dispatch, commands]).start()

    def run(self):
        with self.reporting("closed"), contextlib.ExitStack() as stack:
            if self.owns_client:
                stack.enter_context(self.client)
            while (command := self.commands.get())["do"] != "close":
                if command["do"] == "clone":
                    self.clone(command)
                elif command["do"] == "hold":
                    with self.holding():
                        self.hold(stack, command)

    def hold(self, stack, command):
        if self.needs_new_session(command):
            session = self.client.session(command["session"], owner=command.get("owner"))
            self.sessions[command.get("owner")] = stack.enter_context(session)
        with self.lock(command) as held, self.working(held):
            self.work(held)

    def stop(self, held):
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
        try:
            signal.raise_signal(signal.SIGTERM)
        finally:
            self.report("stopping")
            self.work(held)

    def work(self, held):
        while True:
            try:
                command = self.commands.get(timeout=SAMPLE_S)
            except queue.Empty:
                command = {"do": "sample"}
            match command["do"]:
                case "sample":
                    self.sample(held)
                case "save":
                    with self.reporting("saved"):
                        held.save_checkpoint(value_of(command))
                case "release":
                    self.report("releasing")
                    with self.reporting("released"):
                        held.release(outcome="succeeded")
                case "stop":
                    self.stop(held)
                case "end":
                    return self.finish(held, command)


class Asynchronous(Program):
    def __init__(self, command, sharing):
        super().__init__(command, sharing, gorilla.AsyncClient)
        self.commands = asyncio.Queue()
        self.loop = asyncio.get_running_loop()
        self.task = asyncio.create_task(self.run())

    def interrupt(self):
        if self.is_interruptible:
            self.is_interruptible = False
            self.task.cancel()

    def listen_in_copy(self, commands):
        cloning.adopt(self.loop)
        dispatch = partial(self.loop.call_soon_threadsafe, dispatcher(None, {self.name: self}))
        threading.Thread(target=read_commands, args=[dispatch, commands]).start()

    async def run(self):
        with self.reporting("closed"):
            async with contextlib.AsyncExitStack() as stack:
                if self.owns_client:
                    await stack.enter_async_context(self.client)
                while (command := await self.commands.get())["do"] != "close":
                    if command["do"] == "clone":
                        self.clone(command)
                    elif command["do"] == "hold":
                        with self.holding():
                            await self.hold(stack, command)
                        self.task.uncancel()

    async def hold(self, stack, command):
        if self.needs_new_session(command):
            session = self.client.session(command["session"], owner=command.get("owner"))
            self.sessions[command.get("owner")] = await stack.enter_async_context(session)
        async with self.lock(command) as held:
            with self.working(held):
                await self.work(held)

    async def stop(self, held):
        self.task.cancel()
        try:
            await asyncio.Future()
        finally:
            self.report("stopping")
            # In a cancelled task of Python 3.11.2, asyncio.timeout raises CancelledError.
            await asyncio.create_task(self.work(held))

    async def work(self, held):
        while True:
            try:
                async with asyncio.timeout(SAMPLE_S):
                    command = await self.commands.get()
            except TimeoutError:
                command = {"do": "sample"}
            match command["do"]:
                case "sample":
                    self.sample(held)
                case "save":
                    with self.reporting("saved"):
                        await held.save_checkpoint(value_of(command))
                case "release":
                    self.report("releasing")
                    with self.reporting("released"):
                        await held.release(outcome="succeeded")
                case "extend":
                    await held.extend()
                case "stop":
                    await self.stop(held)
                case "end":
                    return self.finish(held, command)


def read_commands(dispatch, lines=sys.stdin):
    for line in lines:
        dispatch(json.loads(line))
    os._exit(0)


def dispatcher(open_program, programs):
    pipes = {}

    def dispatch(command):
        name = command["program"]
        if name in pipes:
            cloning.send(pipes[name], command)
        elif command["do"] == "open":
            programs[name] = open_program(command, programs.get(command["shares"]))
        elif command["do"] == "interrupt":
            programs[name].interrupt()
        elif command["do"] == "surround":
            surroundings.change(command)
            report(name, "surrounded")
        else:
            if "session_of" in command:
                programs[name].sessions = programs[command["session_of"]].sessions
            if command["do"] == "clone":
                command["pipe"] = pipes[command["copy"]] = os.pipe()
            programs[name].commands.put_nowait(command)

    def dispatch_line(line):
        for command in line.get("together", [line]):
            dispatch(command)

    return dispatch_line


def serve_blocking():
    for_main_thread = queue.SimpleQueue()

    def open_program(command, sharing):
        program = Blocking(command, sharing)
        if program.has_main_thread:  # only the main thread can be interrupted
            for_main_thread.put(program)
        else:
            threading.Thread(target=program.run, daemon=True).start()
        return program

    signal.signal(signal.SIGINT, lambda *_: None)
    threading.Thread(target=read_commands, args=[dispatcher(open_program, {})]).start()
    while program := for_main_thread.get():
        signal.signal(signal.SIGINT, program.on_sigint)
        program.run()


async def serve_asynchronous():
    loop, dispatch = asyncio.get_running_loop(), dispatcher(Asynchronous, {})
    await asyncio.to_thread(read_commands, partial(loop.call_soon_threadsafe, dispatch))


if __name__ == "__main__":
    if sys.argv[1:] == ["async"]:
        # A copy of the process would share epoll's state with the original; poll has none.
        asyncio.SelectorEventLoop(selectors.PollSelector()).run_until_complete(serve_asynchronous())
    else:
        serve_blocking()
