"""Fault test of ``gorilla run``: a command must be dead before a rival gets its lock.

There are three real nodes, or fewer while a fault lasts. In each round, three commands run under
their own locks: one that exits on SIGTERM, one that ignores it, and a tree of processes that ignore
it, some in their own sessions. They write the time as a heartbeat. For each lock, a rival waits
directly at the nodes. Then a fault is injected. The rival's grant must come after the last
heartbeat of every process, and after each process's exit as the kernel reports it.

The faults are in ``run_faults``, and in every sibling module whose name begins like that.
"""

import contextlib
import importlib
import os
import random
import select
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from gorilla.cli.run.processes import list_children
from gorilla.client import Client, ClosedError, Unavailable
from gorilla.wire.events import ExpiredEventBody, ReleasedEventBody
from tests.support.cli.guarded import beating, beats, is_alive
from tests.support.cluster.nodes import QUICK_ELECTIONS, Nodes
from tests.support.cluster.real_cluster import call, running_nodes
from tests.support.machine.slewing import Slewing, unslewed
from tests.support.network.lines import Lines, State
from tests.support.stress.run_faults import FAULTS, SURVIVABLE
from tests.support.tree import ROOT
from tests.support.waiting import until

KINDS = {"plain": (), "stubborn": ("stubborn",), "tree": ("stubborn", "daemon", "nest")}
PROCESSES = {"plain": 1, "stubborn": 1, "tree": 6}

for found in sorted(Path(__file__).parent.glob("run_faults_*.py")):
    importlib.import_module(f"{__package__}.{found.stem}")

RIVAL_S = 600
WAIT_S = 60
PREFIX = "safety-"


def now_s() -> float:
    """Return the time on the clock that the commands use for their heartbeats."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


class Victim:
    """One ``gorilla run`` with its command."""

    def __init__(
        self,
        directory: Path,
        urls: list[str],
        resource: str,
        kind: str,
        *,
        lease_s: float,
        program: str,
        environment: dict[str, str],
    ) -> None:
        directory.mkdir(parents=True)
        self.directory, self.resource, self.kind = directory, resource, kind
        self.died_s: dict[int, float] = {}
        self.log = directory / "stderr"
        words = ["run", resource, "--timeout", str(lease_s), "--no-wait", "--"]
        command = unslewed(beating(directory, *KINDS[kind]))
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(
                [
                    sys.executable,
                    "-m",
                    program,
                    *words,
                    *command,
                ],
                cwd=directory,
                env={
                    **{k: v for k, v in os.environ.items() if not k.startswith("GORILLA_")},
                    "GORILLA_ENDPOINTS": ",".join(urls),
                    "PYTHONPATH": str(ROOT),
                    **environment,
                },
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def begun(self) -> None:
        """Wait for a heartbeat from every process, and start recording their exits."""
        count = PROCESSES[self.kind]
        until(
            lambda: len(beats(self.directory)) == count or self.process.poll() is not None, "beats"
        )
        assert self.process.poll() is None, self.log.read_text()
        (self.guard,) = list_children(self.process.pid)
        self.pids = list(beats(self.directory))
        self._files = {os.pidfd_open(pid): pid for pid in self.pids}
        self._watching = threading.Thread(target=self._watch, daemon=True)
        self._watching.start()

    def _watch(self) -> None:
        poll = select.poll()
        for file in self._files:
            poll.register(file, select.POLLIN)
        while self._files:
            for file, _ in poll.poll():
                self.died_s[self._files.pop(file)] = now_s()
                poll.unregister(file)
                os.close(file)

    def send(self, number: signal.Signals) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.kill(self.process.pid, number)

    def over(self) -> None:
        """Wait until every process has ended, the wrapper and its guard too."""
        self.send(signal.SIGCONT)
        self._watching.join(WAIT_S)
        assert not self._files, f"{self.kind}: still there: {list(self._files.values())}"
        self.process.wait(WAIT_S)
        until(lambda: not is_alive(self.guard), "the guard has ended")


class Rival(threading.Thread):
    """Waits for a lock until it is granted, whatever fails meanwhile."""

    def __init__(self, urls: list[str], resource: str) -> None:
        super().__init__(daemon=True)
        self._urls, self._path = urls, f"/api/v1/locks/{resource}"
        self.granted_s: float | None = None
        self._not_before_s = 0.0
        self.start()
        threading.Thread(target=self._look, daemon=True).start()

    def _look(self) -> None:
        """Poll the lock, and record until when it was certainly not granted to the rival.

        The timeout in a response counts from its request, which may be long before the grant if the
        cluster had no leader meanwhile.
        """
        number = 0
        while self.granted_s is None:
            number += 1
            asked_s = now_s()
            with contextlib.suppress(OSError, ValueError, KeyError):
                reply = call(self._urls[number % len(self._urls)], "GET", self._path)
                if reply.status == 200 and all(
                    holder["owner"] != "rival" for holder in reply.body["holders"]
                ):
                    self._not_before_s = asked_s
            time.sleep(0.02)

    def run(self) -> None:
        body = {"owner": "rival", "timeout": RIVAL_S, "wait": 30}
        number = 0
        while self.granted_s is None:
            number += 1
            url = self._urls[number % len(self._urls)]
            with contextlib.suppress(OSError, ValueError):
                reply = call(url, "POST", self._path, body)
                answered_s = now_s()
                if reply.status == 200:
                    # A response that is repeated after a broken connection reports an earlier
                    # grant.
                    counted_s = answered_s - max(0.0, RIVAL_S - reply.body["timeout"])
                    self.granted_s = max(counted_s, self._not_before_s)
                    return
            time.sleep(0.02)


class HoldEndWatcher(threading.Thread):
    """Watches events to record whether each lock's first hold was released or expired."""

    def __init__(self, urls: list[str]) -> None:
        super().__init__(daemon=True)
        self._client = Client(*urls)
        self._first: dict[str, str] = {}
        self._events = self._client.events(prefix=PREFIX)
        self.start()

    def run(self) -> None:
        while True:
            try:
                event = next(self._events)
            except Unavailable:
                continue
            except (StopIteration, ClosedError):
                return
            if isinstance(event, ReleasedEventBody | ExpiredEventBody):
                how = "released" if isinstance(event, ReleasedEventBody) else "expired"
                self._first.setdefault(event.resource, how)

    def of(self, resource: str) -> str:
        until(lambda: resource in self._first, f"the end of {resource} is told")
        return self._first[resource]

    def close(self) -> None:
        self._events.close()
        self._client.close()
        self.join(WAIT_S)


class Clocks:
    """The clocks of the nodes and of ``gorilla run``, which a fault can slew."""

    def __init__(self, directory: Path) -> None:
        self.nodes = Slewing(directory, "nodes")
        self.victims = Slewing(directory, "victims")

    def slew(self, nodes_ppm: int, victims_ppm: int) -> None:
        self.nodes.slew(nodes_ppm)
        self.victims.slew(victims_ppm)


@dataclass
class Stage:
    """The nodes, connections, clocks and commands that a fault can affect."""

    nodes: Nodes
    tunnels: Lines
    rng: random.Random
    lease_s: float
    clocks: "Clocks"
    victims: list[Victim] = field(default_factory=list)

    def send(self, number: signal.Signals) -> None:
        for victim in self.victims:
            victim.send(number)


@dataclass(frozen=True)
class Margins:
    """The safety margins of one command in one round."""

    fault: str
    kind: str
    after_beat_s: float
    """From the last heartbeat of any of its processes to the rival's grant."""
    after_end_s: float
    """From the end of the last of its processes, as the kernel told it, to the rival's grant."""
    end: str
    """How the hold ended: expired, or released by a surviving wrapper."""


class SafetyRounds:
    """Runs rounds of faults on one cluster; see :func:`running_safety`."""

    def __init__(
        self,
        directory: Path,
        nodes: Nodes,
        clocks: Clocks,
        rng: random.Random,
        lease_s: float,
        program: str = "gorilla.cli",
    ) -> None:
        self.directory = directory
        self.program = program
        self.tunnels = Lines(nodes.http)
        self.stage = Stage(nodes, self.tunnels, rng, lease_s, clocks)
        self.urls = [nodes.url(name) for name in nodes.names]
        self._ends = HoldEndWatcher(self.urls)
        self._number = 0

    def close(self) -> None:
        self.stage.send(signal.SIGKILL)
        self._ends.close()
        self.tunnels.close()

    def round(self, fault: str) -> list[Margins]:
        """Run one round with the named fault, heal the fault, and return the margins."""
        self._number += 1
        stage, place = self.stage, self.directory / f"round-{self._number}"
        stage.victims = [
            Victim(
                place / kind,
                self.tunnels.urls,
                f"{PREFIX}{self._number}-{kind}",
                kind,
                lease_s=stage.lease_s,
                program=self.program,
                environment=stage.clocks.victims.environment,
            )
            for kind in KINDS
        ]
        for victim in stage.victims:
            victim.begun()
        rivals = [Rival(self.urls, victim.resource) for victim in stage.victims]
        time.sleep(stage.rng.uniform(0, stage.lease_s))
        FAULTS[fault](stage)
        if fault in SURVIVABLE:
            self._end_survivors(rivals)
        try:
            for rival in rivals:
                rival.join(WAIT_S)
        finally:
            self.tunnels.set(State.OPEN)
            stage.clocks.slew(0, 0)
        for victim in stage.victims:
            victim.over()
        return [
            self._measured(fault, victim, rival)
            for victim, rival in zip(stage.victims, rivals, strict=True)
        ]

    def _end_survivors(self, rivals: list[Rival]) -> None:
        """Let the commands whose lock survived the fault run for a while, then stop them."""
        until_s = now_s() + 2 * self.stage.lease_s
        for rival in rivals:
            rival.join(max(0.0, until_s - now_s()))
        for victim in self.stage.victims:
            if victim.process.poll() is None and len(victim.died_s) < len(victim.pids):
                if victim.kind == "plain":
                    victim.send(signal.SIGTERM)
                else:
                    victim.send(signal.SIGKILL)

    def _measured(self, fault: str, victim: Victim, rival: Rival) -> Margins:
        assert rival.granted_s is not None, f"{fault}: the rival never got {victim.resource}"
        return Margins(
            fault=fault,
            kind=victim.kind,
            after_beat_s=rival.granted_s - max(beats(victim.directory).values()),
            after_end_s=rival.granted_s - max(victim.died_s.values()),
            end=self._ends.of(victim.resource),
        )


@contextlib.contextmanager
def running_safety(
    directory: Path, rng: random.Random, lease_s: float, program: str = "gorilla.cli"
) -> Iterator[SafetyRounds]:
    """Start a cluster for the rounds, and always stop it afterwards."""
    clocks = Clocks(directory)
    with running_nodes(directory, **clocks.nodes.environment, **QUICK_ELECTIONS) as nodes:
        rounds = SafetyRounds(directory, nodes, clocks, rng, lease_s, program)
        try:
            yield rounds
        finally:
            rounds.close()


def table(measured: list[Margins]) -> str:
    """Return the smallest margins of each fault, by how the holds ended."""
    lines = [
        "| fault | hold | commands | last beat to grant | end to grant |",
        "| - | - | - | - | - |",
    ]
    for fault, end in sorted({(one.fault, one.end) for one in measured}):
        those = [one for one in measured if (one.fault, one.end) == (fault, end)]
        lines.append(
            f"| {fault} | {end} | {len(those)} | {min(one.after_beat_s for one in those):.3f} s "
            f"| {min(one.after_end_s for one in those):.3f} s |"
        )
    return "\n".join(lines)
