"""The driver of ``Client`` and, with the argument ``async``, of ``AsyncClient``."""

import asyncio
import contextlib
import json
import math
import os
import queue
import signal
import sys
import threading
import time
from datetime import datetime

from gorilla import client as gorilla

SAMPLE_S = 1
OPTIONS = ("timeout", "wait", "mode", "limit", "owner", "max_lifetime")
CALENDAR_OPTIONS = ("schedule", "once_per", "time_zone", "skip_overdue", "attempts")
NOT_JSON = {"nan": math.nan, "infinity": {"best": [math.inf]}, "set": {1, 2}, "bytes": b"\xff"}


class WorkError(Exception):
    pass


class Program:
    """The code that the drivers of both clients share: everything that does not block."""

    def __init__(self, command, sharing):
        self.name = command["program"]
        self.client = sharing and sharing.client
        self.settings = {"token": command["token"], "wait_slice_s": command["slice"]}
        self.endpoint = command["endpoint"]
        self.report("opened", pid=os.getpid())

    def report(self, event, at=None, **fields):
        line = {"program": self.name, "event": event, "at": at or time.monotonic(), **fields}
        os.write(1, json.dumps(line).encode() + b"\n")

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

    def lock(self, scope, command):
        os.environ.update(command.get("environment", {}))
        if "share_session" in command:
            self.report("session", id=scope.id)
        options = {name: command[name] for name in OPTIONS + CALENDAR_OPTIONS if name in command}
        if "started_at" in command:
            options["started_at"] = datetime.fromisoformat(command["started_at"])
        if "label" in command:
            options["once_for"] = command["label"]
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
        if command["fail"]:
            raise WorkError


def value_of(command):
    return NOT_JSON[command["not_json"]] if "not_json" in command else command["value"]


class Blocking(Program):
    def __init__(self, command, sharing):
        super().__init__(command, sharing)
        self.commands = queue.SimpleQueue()

    def interrupt(self):
        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)

    def run(self):
        with self.reporting("closed"), contextlib.ExitStack() as stack:
            if self.client is None:
                self.client = stack.enter_context(gorilla.Client(self.endpoint, **self.settings))
            client = self.client
            while (command := self.commands.get())["do"] != "close":
                if command["do"] == "hold":
                    with self.reporting("ended"):
                        scope = client
                        if "session" in command:
                            session = client.session(command["session"], owner=command.get("owner"))
                            scope = stack.enter_context(session)
                        with self.lock(scope, command) as held:
                            self.start(held)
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
        super().__init__(command, sharing)
        self.commands = asyncio.Queue()
        self.task = asyncio.create_task(self.run())

    def interrupt(self):
        self.task.cancel()

    async def run(self):
        with self.reporting("closed"):
            async with contextlib.AsyncExitStack() as stack:
                if self.client is None:
                    self.client = gorilla.AsyncClient(self.endpoint, **self.settings)
                    await stack.enter_async_context(self.client)
                while (command := await self.commands.get())["do"] != "close":
                    if command["do"] == "hold":
                        with self.reporting("ended"):
                            await self.hold(self.client, stack, command)

    async def hold(self, client, stack, command):
        scope = client
        if "session" in command:
            session = client.session(command["session"], owner=command.get("owner"))
            scope = await stack.enter_async_context(session)
        async with self.lock(scope, command) as held:
            self.start(held)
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
                case "stop":
                    await self.stop(held)
                case "end":
                    return self.finish(held, command)


def read_commands(dispatch):
    for line in sys.stdin:
        dispatch(json.loads(line))
    os._exit(0)


def dispatcher(open_program):
    programs = {}

    def dispatch(command):
        if command["do"] == "open":
            programs[command["program"]] = open_program(command, programs.get(command["shares"]))
        elif command["do"] == "interrupt":
            programs[command["program"]].interrupt()
        else:
            programs[command["program"]].commands.put_nowait(command)

    return dispatch


def serve_blocking():
    for_main_thread = queue.SimpleQueue()

    def open_program(command, sharing):
        program = Blocking(command, sharing)
        if command["alone"]:  # only the main thread can be interrupted
            for_main_thread.put(program)
        else:
            threading.Thread(target=program.run, daemon=True).start()
        return program

    signal.signal(signal.SIGINT, signal.default_int_handler)
    threading.Thread(target=read_commands, args=[dispatcher(open_program)]).start()
    for_main_thread.get().run()


async def serve_asynchronous():
    loop, dispatch = asyncio.get_running_loop(), dispatcher(Asynchronous)
    await asyncio.to_thread(read_commands, lambda one: loop.call_soon_threadsafe(dispatch, one))


if __name__ == "__main__":
    if sys.argv[1:] == ["async"]:
        asyncio.run(serve_asynchronous())
    else:
        serve_blocking()
