"""Machines with the same crontab line: a job in steps, once a night, that saves checkpoints.

A job is a generator: it yields a pause or a call, and receives the call's result, or None if there
is no response.
"""

import json
from collections.abc import Awaitable, Callable, Generator
from dataclasses import dataclass
from itertools import count
from typing import TYPE_CHECKING, Any

from gorilla.domain.commands import SaveCheckpoint, WorkOutcome
from gorilla.domain.outcomes import AlreadyDone, CheckpointStored, Granted, NotFound, Released
from gorilla.service.errors import NotServedError, OutcomeUnknownError
from gorilla.service.locks.service import LockService
from tests.support.service.acquiring import request_lock
from tests.support.sim.record.jobs import JobRun, Save

if TYPE_CHECKING:
    from tests.support.sim.world import World

LOCK = "nightly"
NIGHT_S = 6.0
"""Long enough for a waiter's turn at a dead node to lapse; in shorter nights, jobs pile up."""
STEPS = 5
STEP_S = 0.03
TTL_S = 0.8
WAIT_S = 2.0
FATES = ("dies", "dies", "stalls", "fails", "works")
"""Outcomes drawn for the first three holders of a night; later holders work normally."""


@dataclass(slots=True)
class Call:
    do: Callable[[LockService], Awaitable[Any]]
    patience_s: float
    delay_s: float = 0.0
    """Extra network delay of the request."""
    is_open: bool = True


Script = Generator[Call | float, Any, Any]


class Cron:
    """Starts the job on every machine each night, and delivers its calls to nodes."""

    def __init__(self, world: "World") -> None:
        self._world = world
        self._rng = world.scheduler.random("cron")
        self.running = 0

    def begin(self) -> None:
        profile = self._world.profile
        for night in range(int(profile.duration_s / NIGHT_S) if profile.machines else 0):
            label, fates = f"night-{night}", self._rng.choices(FATES, k=3)
            self._world.history.jobs.labels.append(label)
            for machine in range(profile.machines):
                job = _Job(self._world, f"machine-{machine}/{label}", label, fates)
                late_s = self._rng.uniform(0, NIGHT_S if self._rng.random() < 0.2 else 0.05)
                self.start(night * NIGHT_S + late_s, job.script())

    def start(self, after_s: float, script: Script) -> None:
        self.running += 1
        self._world.scheduler.after(after_s, self._resume, script, None)

    def _resume(self, script: Script, answer: object) -> None:
        scheduler = self._world.scheduler
        try:
            wanted = script.send(answer)
        except StopIteration:
            self.running -= 1
            return
        if isinstance(wanted, float):
            scheduler.after(wanted, self._resume, script, None)
            return
        way_s = self._world.client_latency() + wanted.delay_s
        scheduler.after(way_s, self._arrive, script, wanted)
        scheduler.after(wanted.patience_s, self._answer, script, wanted, None)

    def _arrive(self, script: Script, call: Call) -> None:
        world = self._world
        node = self._rng.choice(list(world.nodes.values()))

        async def serve(locks: LockService) -> None:
            try:
                answer = await call.do(locks)
            except (NotServedError, OutcomeUnknownError):
                answer = None
            world.scheduler.after(world.client_latency(), self._answer, script, call, answer)

        def start() -> None:
            if node.process is not None:
                node.run_task(serve(node.process.locks))

        if node.is_up:
            node.post(0.0, start)
        else:
            self._answer(script, call, None)

    def _answer(self, script: Script, call: Call, answer: object) -> None:
        if call.is_open:
            call.is_open = False
            self._resume(script, answer)


class _Job:
    """The process that cron starts on one machine in one night."""

    def __init__(self, world: "World", name: str, label: str, fates: list[str]) -> None:
        self._world = world
        self._jobs = world.history.jobs
        self._name = name
        self._label = label
        self._fates = fates
        self._rng = world.scheduler.random(name)
        self._sequences = count(1)

    def script(self) -> Script:
        """Retry the acquire until the night's work is done or this process dies."""
        while True:
            outcome, saved, at = (yield Call(self._acquire, WAIT_S + 1)) or (None, None, 0.0)
            if isinstance(outcome, AlreadyDone):
                self._jobs.skipped.append((self._label, outcome.run.fencing_token))
                self._world.happens("nightly: told that it is done")
                return
            if isinstance(outcome, Granted):
                until = at + outcome.remaining_ms / 1_000
                if (yield from self._work(outcome, saved and json.loads(saved.value), until)):
                    return
            yield 0.1

    async def _acquire(self, locks: LockService) -> object:
        outcome = await request_lock(
            locks,
            lock=LOCK,
            holder=self._name,
            ttl_ms=int(TTL_S * 1_000),
            wait_ms=int(WAIT_S * 1_000),
            once_for=self._label,
        )
        saved = locks.replica.table.results.checkpoints.items.get(LOCK)
        return outcome, saved, self._world.scheduler.now

    def _work(self, granted: Granted, saved: Any, until: float) -> Script:
        """Do the steps that are left while the lock is certainly held; return whether to exit."""
        scheduler, secret = self._world.scheduler, granted.lease.secret
        found = saved and tuple(saved["version"])
        run = JobRun(self._label, granted.lease.fencing_token, scheduler.now, found)
        self._jobs.runs.append(run)
        first = saved["done"] if saved and saved["label"] == self._label else 0
        self._world.happens("nightly: resumed from a checkpoint", int(first > 0))
        fate = self._fates.pop() if self._fates else "works"
        fatal_step = -1 if fate == "works" else self._rng.randrange(STEPS)
        for step in range(first, STEPS):
            if scheduler.now + STEP_S > until:
                return False
            run.steps.append((scheduler.now, scheduler.now + STEP_S))
            yield STEP_S
            if step == fatal_step:
                yield from self._simulate_fate(fate, run, secret, step)
                return True
            if isinstance((yield from self._save(run, secret, step + 1)), NotFound):
                return False
        run.has_succeeded = True
        if self._rng.random() < 0.5:
            answer = yield from self._save(run, secret, STEPS, WorkOutcome(True, 0))
        else:
            answer = yield Call(lambda locks: locks.finish(LOCK, secret, WorkOutcome(True, 0)), 0.3)
        return isinstance(answer, CheckpointStored | Released)

    def _simulate_fate(self, fate: str, run: JobRun, secret: str, step: int) -> Script:
        self._world.happens(f"nightly: a holder {fate}")
        if fate == "fails":
            yield Call(lambda locks: locks.finish(LOCK, secret, WorkOutcome(False, 1)), 0.3)
        elif fate == "stalls":
            # It wakes up after its lease has expired, and does not check its clock.
            yield TTL_S + self._rng.uniform(0.0, 0.3)
            yield from self._save(run, secret, step + 1)

    def _save(
        self, run: JobRun, secret: str, done: int, ending: WorkOutcome | None = None
    ) -> Script:
        """Save a checkpoint; some requests are so slow that the job continues without a
        response."""
        save = Save((run.fencing, next(self._sequences)), self._world.scheduler.now)
        self._jobs.saves.append(save)
        value = json.dumps({"label": self._label, "done": done, "version": save.version}).encode()
        command = SaveCheckpoint(LOCK, secret, value, save.version[1], ending is not None, ending)
        delay_s = self._rng.uniform(0.1, 0.4) if self._rng.random() < 0.15 else 0.0
        answer = yield Call(lambda locks: locks.save_checkpoint(command), 0.08, delay_s)
        save.is_acknowledged = isinstance(answer, CheckpointStored)
        return answer
