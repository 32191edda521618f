"""Machines with a frequent scheduled job that has few attempts, and whose starts come late.

One machine skips overdue starts, and one is a released client, which states no limit.
"""

from typing import TYPE_CHECKING

from gorilla.domain.commands import DueTime, ExplainedFailure, StartTerms, WorkOutcome
from gorilla.domain.labels import scheduled_label
from gorilla.domain.outcomes import AlreadyDone, AttemptsExhausted, Granted, Overdue
from gorilla.service.locks.service import LockService, UnstartedWork
from tests.support.service.acquiring import request_lock
from tests.support.sim.clients.nightly import Call, Script
from tests.support.sim.record.jobs import ATTEMPTS, MAILING_LOCK, ScheduledStart

if TYPE_CHECKING:
    from tests.support.sim.world import World

INTERVAL_S, INTERVAL_MS = 1.5, 1_500
FIRST_DUE_MS = 1_000_000
"""Before the wall time of every node."""
EXPRESSION = "* * * * * *"
TTL_S = 0.8
WAIT_S, KEEP_S = 1.0, 0.5
FATES = ("dies", "fails", "fails", "fails", "can't start", "works", "works")


def begin(world: "World") -> None:
    """Start the job on every machine at every due time."""
    rng, profile = world.scheduler.random("mailing"), world.profile
    for number in range(int(profile.duration_s / INTERVAL_S) if profile.mailers else 0):
        for machine in range(profile.mailers):
            late_s = rng.uniform(0, 3 * INTERVAL_S if rng.random() < 0.4 else 0.05)
            job = _Job(world, machine, number)
            world.cron.start(number * INTERVAL_S + late_s, job.script())


class _Job:
    def __init__(self, world: "World", machine: int, number: int) -> None:
        self._world, self._jobs = world, world.history.jobs
        self._name = f"mailer-{machine}/{number}"
        self._rng = world.scheduler.random(self._name)
        self._is_released, self._skips_overdue = machine == 0, machine == 1
        due_ms = FIRST_DUE_MS + number * INTERVAL_MS
        self._due = DueTime(EXPRESSION, "UTC", 0, due_ms, due_ms, due_ms - INTERVAL_MS)
        self._start = ScheduledStart(scheduled_label(str(number), EXPRESSION), due_ms)
        self._jobs.starts[self._name] = self._start

    def script(self) -> Script:
        """Wait for the lock in long polls, and use it at most once."""
        if self._is_released and not self._jobs.is_limit_stored:
            return
        while True:
            outcome = yield Call(self._acquire, WAIT_S + 1)
            if isinstance(outcome, Granted | AlreadyDone | AttemptsExhausted | Overdue):
                break
            yield 0.05
        self._jobs.is_limit_stored = True
        self._start.outcome = outcome
        self._world.happens(f"mailing: {type(outcome).__name__}")
        if isinstance(outcome, Granted):
            yield from self._work(outcome.lease.secret, self._rng.choice(FATES))

    async def _acquire(self, locks: LockService) -> object:
        if self._skips_overdue and not self._start.overdue_wall_ms:
            # The nodes' wall clocks differ by many intervals, so this follows the leader's.
            table = locks.replica.table
            wall_ms = table.now_ms + table.wall_offset_ms
            self._start.overdue_wall_ms = wall_ms + self._rng.randint(1, INTERVAL_MS)
        terms = StartTerms(False, self._start.overdue_wall_ms, ATTEMPTS)
        return await request_lock(
            locks,
            lock=MAILING_LOCK,
            holder=self._name,
            ttl_ms=int(TTL_S * 1_000),
            wait_ms=int(WAIT_S * 1_000),
            keep_ms=int(KEEP_S * 1_000),
            once_for=self._start.label,
            due=self._due,
            start_terms=None if self._is_released else terms,
        )

    def _work(self, secret: str, fate: str) -> Script:
        self._start.has_begun = fate != "can't start"
        ending = WorkOutcome(fate == "works")
        if not ending.succeeded and not self._is_released:
            ending = ExplainedFailure(False, text=f"{self._name} {fate}")
        report = ending if self._start.has_begun else UnstartedWork(ending)
        yield self._rng.uniform(0, TTL_S / 2)
        if fate != "dies":
            yield Call(lambda locks: locks.finish(MAILING_LOCK, secret, report), 0.3)
