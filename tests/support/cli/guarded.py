"""A wrapper of ``gorilla run`` without a cluster, with a scripted lease.

``python -m tests.support.cli.guarded '{"timeout_s": 3, …}' program arguments …`` ends with
the code of the command, or 79. :func:`running` starts it for a test.
"""

import contextlib
import json
import os
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from typing_extensions import override

from gorilla.cli.run import kernel, processes, wrapper as wrapper_module
from gorilla.cli.run.guard import start_guard
from gorilla.cli.run.plan import TerminationTiming
from gorilla.cli.run.processes import CommandSpec, InheritedProcessState
from gorilla.cli.run.protocol import Ended, NotStarted
from gorilla.cli.run.wrapper import WrapperLoop
from gorilla.client.core.clock import now_s
from gorilla.client.errors import LockLost, LossReason
from tests.support.tree import ROOT
from tests.support.waiting import until

BEATING = Path(__file__).with_name("beating.py")
LOST, NOT_STARTED = 79, 126
SLOW_START_S = 4.0


class FakeLock:
    """A lock that is extended only for a given time, and can be lost at a given time."""

    def __init__(self, timeout_s: float, extended_for_s: float, lost_after_s: float) -> None:
        self._timeout_s = timeout_s
        self._began_s = now_s()
        self._extended_until_s = self._began_s + extended_for_s
        self._lost_s = self._began_s + lost_after_s

    @property
    def lost(self) -> LockLost | None:
        late = now_s() >= min(self.deadline_s, self._lost_s)
        return LockLost("fake", 1, LossReason.NOT_FOUND) if late else None

    @property
    def deadline_s(self) -> float:
        """The lease deadline, as if the lock were extended after each third of its timeout."""
        step_s = self._timeout_s / 3
        steps = int((min(now_s(), self._extended_until_s) - self._began_s) / step_s)
        return self._began_s + steps * step_s + self._timeout_s

    def remaining(self) -> float:
        if self.lost is not None:
            raise self.lost
        return self.deadline_s - now_s()


class SlowStart(InheritedProcessState):
    """Sleeps between fork and exec, as if the program were on a hanging file server."""

    @override
    def restore(self) -> None:
        super().restore()
        time.sleep(SLOW_START_S)


def remove_linux_features(*, has_waitid: bool) -> None:
    """Leave this process what macOS has: no /proc, subreaper, signalfd or timerfd."""
    kernel.adopt_orphans()
    if wrapper := os.fork():  # stay as init: that of a container may reap no orphans
        statuses = {}
        with contextlib.suppress(ChildProcessError):
            while True:
                statuses.update([os.wait()])
        os._exit(os.waitstatus_to_exitcode(statuses[wrapper]))
    kernel.die_with_parent()
    kernel._libc = None
    wrapper_module.IS_LINUX = processes.IS_LINUX = False
    processes._PROC_DIRECTORY = Path(os.devnull, "proc")
    if not has_waitid:
        del os.waitid


def main(orders: dict[str, Any], words: list[str]) -> int:
    if orders.get("without_signalfd"):
        kernel._libc = None
    if orders.get("without_linux"):
        remove_linux_features(has_waitid=orders.get("has_waitid", False))
    say = threading.Lock()

    def told(sentence: str) -> None:
        with say:
            print(f"told: {sentence}", file=sys.stderr, flush=True)

    timeout_s = orders.get("timeout_s", 60.0)
    timing = TerminationTiming(orders.get("kill_after_s", 0.3), orders.get("margin_s", 0.3))
    shares = orders.get("shares_group", False)
    group = os.getpgrp() if shares else 0
    inherited = (SlowStart if orders.get("starts_slowly") else InheritedProcessState).now()
    guard = start_guard(CommandSpec(tuple(words), group, inherited))
    wrapper = WrapperLoop(guard, has_terminal=shares, say=told)
    extended_s = orders.get("extended_for_s", 1e9)
    lock = wrapper.acquire(lambda: FakeLock(timeout_s, extended_s, orders.get("lost_after_s", 1e9)))
    facts = {"wrapper": os.getpid(), "guard": guard.pid, "deadline_s": lock.deadline_s}
    if "facts" in orders:
        written = Path(orders["facts"] + ".new")
        written.write_text(json.dumps(facts))
        written.rename(orders["facts"])
    ended = wrapper.run(
        lock.remaining,
        timeout_s,
        timing,
        {"ADDED": "yes"},
        waits_for_all=orders.get("waits_for_all", False),
        max_runtime_s=orders.get("max_runtime_s"),
    )
    told(f"{ended} at {now_s()} before {lock.deadline_s}")
    wrapper.close()
    if isinstance(ended, NotStarted):
        return NOT_STARTED
    assert isinstance(ended, Ended)
    return LOST if ended.why is not None or ended.code is None else ended.code


class RunningWrapper:
    """A running wrapper with its guard; its command writes to ``directory``."""

    def __init__(self, process: subprocess.Popen[str], directory: Path) -> None:
        self.process = process
        self.directory = directory

    def facts(self) -> dict[str, Any]:
        path = self.directory / "facts"
        until(path.exists, "the wrapper has its lock")
        return json.loads(path.read_text())

    def wait(self, within_s: float = 30.0) -> int:
        return self.process.wait(within_s)

    def read_stderr(self) -> str:
        return (self.directory / "stderr").read_text()


@contextlib.contextmanager
def running(
    directory: Path, *words: str, stderr_to: int | None = None, **orders: Any
) -> Iterator[RunningWrapper]:
    """Run ``words`` in ``directory`` under a guard; kill the wrapper when the block ends."""
    orders["facts"] = str(directory / "facts")
    command = [sys.executable, "-m", "tests.support.cli.guarded", json.dumps(orders), *words]
    with (directory / "stderr").open("w") as stderr, (directory / "stdout").open("w") as stdout:
        process = subprocess.Popen(
            command,
            cwd=directory,
            env={**os.environ, "PYTHONPATH": str(ROOT), "PYTHONDONTWRITEBYTECODE": "1"},
            stdin=subprocess.DEVNULL,
            stdout=stdout,
            stderr=stderr if stderr_to is None else stderr_to,
            text=True,
            start_new_session=True,
        )
    try:
        yield RunningWrapper(process, directory)
    finally:
        process.kill()
        process.wait()


def beating(directory: Path, *words: str) -> list[str]:
    """Return the command line of the heartbeat program (``beating.py``)."""
    place = directory / "beats"
    place.mkdir(exist_ok=True)
    return [sys.executable, "-S", str(BEATING), str(place), *words]


def beats(directory: Path) -> dict[int, float]:
    """Return the time of the last heartbeat of each process, by process id."""
    texts = {path: path.read_text() for path in (directory / "beats").glob("beats-*")}
    return {int(path.name[6:]): float(text) for path, text in texts.items() if text}


def is_alive(pid: int) -> bool:
    """Return whether a process runs; a zombie does not."""
    try:
        stat = Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return False
    return stat.rpartition(")")[2].split()[0] not in "ZX"


def running_with(word: object) -> list[int]:
    """Return the processes that have ``word`` among their arguments."""
    found = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError):
            if str(word).encode() in path.read_bytes().split(b"\0"):
                found.append(int(path.parent.name))
    return found


if __name__ == "__main__":
    sys.exit(main(json.loads(sys.argv[1]), sys.argv[2:]))
