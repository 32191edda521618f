"""One round of the fault tests: run a load, inject a fault, heal it, and judge the result."""

import asyncio
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any

from tests.support.chaos.availability import Minority, first_success, longest_gap
from tests.support.chaos.environment import Environment, NoLeaderError
from tests.support.chaos.holders import Holders
from tests.support.chaos.judge import fencing_range, judge
from tests.support.chaos.machine import MachineLoad
from tests.support.chaos.nemesis import Nemesis, comes_true
from tests.support.chaos.queue_judge import figures, grants, judge_queues
from tests.support.chaos.queueing import QueueingClients
from tests.support.chaos.readiness import READY_AGAIN_S_MAX, Reaction, ReadinessWatch
from tests.support.chaos.workload import BALANCED, CALL_S_MAX, Workload
from tests.support.cluster.real_cluster import call, until_states_equal

SETTLED_S = 1.0
READY_S_MAX = 60.0
LONG_LOCKS = 6
LONG_S = 3_600
ASKED_S_MAX = 20.0


@dataclass
class Verdict:
    """What one round showed."""

    nemesis: str
    number: int
    proof: str | None = None
    faults: int = 0
    operations: int = 0
    took_s: float = 0.0
    judged_s: float = 0.0
    gap_s: float = 0.0
    gap_s_max: float | None = None
    first_s: float | None = None
    """From the fault (or its end, where it left no majority) to the first success."""
    first_s_max: float | None = None
    statuses: dict[str, int] = field(default_factory=dict)
    waited: int = 0
    """Grants that were queued for."""
    minority: dict[str, int] = field(default_factory=dict)
    """What nodes without a majority answered."""
    business: MachineLoad | None = None
    is_overloaded: bool = False
    """Whether the machine's other load was too high to judge the time bounds."""
    violations: list[str] = field(default_factory=list)
    late: list[str] = field(default_factory=list)
    """Time bounds that were exceeded on an overloaded machine, which don't count as violations."""
    undecided: list[str] = field(default_factory=list)
    """What could not be decided: a fault that did not act, a search that did not end."""
    fencing: tuple[int, int] | None = None
    queue: dict[str, int] = field(default_factory=dict)
    """The counters of the queueing clients."""
    is_promised: bool = False
    """Whether every holder had to keep its lock."""
    holders_kept: int = 0
    locks_lost: list[str] = field(default_factory=list)
    reactions: dict[str, float | None] = field(default_factory=dict)
    """The seconds until a slow node was unready, handed over, or was ready again; None: never."""
    readiness: list[str] = field(default_factory=list)
    """Each change in a node's response to ``/_ready``, to explain a violation."""

    def judge_promise(self, broken: Sequence[str] = ()) -> None:
        """Judge the lost locks, and the other ``broken`` promises, if the promise applied."""
        if not self.is_promised:
            return
        found = [f"promise: {text}" for text in (*self.locks_lost, *broken)]
        is_excused = self.business is not None and self.business.is_stall()
        (self.late if is_excused else self.violations).extend(found)

    def add_exceeded_bounds(self, texts: Iterable[str]) -> None:
        """Record them as violations, unless the machine was overloaded."""
        found = [f"bound: {text}" for text in texts]
        (self.late if self.is_overloaded else self.violations).extend(found)

    def judge_bounds(self) -> None:
        """Compare the measured times with their bounds, if the fault took effect."""
        if self.proof is None:
            return
        found = []
        if self.gap_s_max is not None and self.gap_s > self.gap_s_max:
            found.append(f"no response for {self.gap_s:.2f} s (bound {self.gap_s_max} s)")
        if self.first_s_max is not None and (self.first_s or 1e9) > self.first_s_max:
            told = "never" if self.first_s is None else f"after {self.first_s:.2f} s"
            found.append(f"first success {told} (bound {self.first_s_max:.1f} s)")
        self.add_exceeded_bounds(found)


class Round:
    """Runs one nemesis once."""

    def __init__(self, environment: Environment, nemesis: Nemesis, number: int, seed: str) -> None:
        """Create the round's clients at the balancer and at each node."""
        nodes = environment.nodes
        self.environment = environment
        self.nemesis = nemesis
        self.verdict = Verdict(nemesis.name, number)
        self._begun = 0.0
        urls = {name: nodes.url(name) for name in nodes.names}
        places = {BALANCED: environment.balancer.url} | urls
        self.holders = Holders(places[BALANCED], list(urls.values()), prefix=f"round-{number}")
        self.watch = ReadinessWatch(urls)
        self.workload = Workload(places, prefix=f"round-{number}", seed=seed, balanced=16)
        self.queuers = QueueingClients(places, prefix=f"round-{number}", seed=seed, balanced=6)

    async def run(self) -> Verdict:
        """Run the round and return its verdict; a cluster that does not recover is a violation."""
        verdict, began = self.verdict, time.monotonic()
        measured = self.environment.machine.begin()
        locks = await asyncio.to_thread(self._long_locks)
        before = self._processes()
        async with self.holders, self.queuers, self.workload, self.watch:
            await asyncio.sleep(SETTLED_S)
            since = time.monotonic()
            await self._inject_fault()
            await self._until_ready()
            await asyncio.sleep(SETTLED_S)
            if victim := self.nemesis.expected.ready_again:
                # A follower that has reconnected is ready until it knows that the majority is
                # faster, and then steps aside again. The watch must not end there.
                deadline = self.nemesis.healed_at + READY_AGAIN_S_MAX + SETTLED_S
                await comes_true(
                    lambda: self.watch.has_stayed_ready(victim, SETTLED_S),
                    within_s=deadline - time.monotonic(),
                )
            until = time.monotonic() - SETTLED_S / 2
        verdict.business = measured.measure_load()
        verdict.is_overloaded = verdict.business.is_overload(self.nemesis.foreign_max)
        self._measure(since, until)
        self._judge_holders()
        self._judge_reaction()
        self._look_at_minority()
        verdict.violations += await asyncio.to_thread(self._check_long_locks, locks)
        after = self._processes()
        restarted = [name for name in before if before[name] != after[name]]
        verdict.violations += await self.queuers.left_over(restarted)
        await self._until_equal()
        await asyncio.to_thread(self._judge)
        verdict.took_s = round(time.monotonic() - began, 1)
        return verdict

    def _processes(self) -> dict[str, int]:
        nodes = self.environment.nodes
        return {name: nodes.processes[name].pid for name in nodes.names}

    async def _inject_fault(self) -> None:
        """Inject the fault, collect the evidence of its effect, and heal it."""
        nemesis, verdict = self.nemesis, self.verdict
        try:
            await nemesis.start()
            self._begun = time.monotonic()
            await asyncio.sleep(nemesis.hold_s)
            verdict.proof = await nemesis.proof()
        except NoLeaderError as error:
            verdict.violations.append(f"bound: {error}, before or under the fault")
        except AssertionError as error:
            verdict.violations.append(f"not to be done: {error}")
        finally:
            nemesis.healed_at = time.monotonic()
            if nemesis.acted_at:
                await nemesis.heal()
        if verdict.proof is None:
            verdict.undecided.append("the fault did not act")
        verdict.faults = nemesis.faults if verdict.proof else 0

    async def _until_ready(self) -> None:
        try:
            await self.environment.nodes.until_ready(within_s=READY_S_MAX)
        except AssertionError as error:
            self.verdict.violations.append(f"not ready again: {error}")

    async def _until_equal(self) -> None:
        """Wait until the idle nodes reach the same entry, and check that their tables are equal."""
        try:
            await until_states_equal(self.environment.nodes)
        except AssertionError as error:
            self.verdict.violations.append(f"tables differ: {error}")

    def _measure(self, since: float, until: float) -> None:
        verdict, nemesis, operations = self.verdict, self.nemesis, self.workload.operations
        start = nemesis.healed_at if nemesis.counts_from_heal else since
        acted_at = nemesis.healed_at if nemesis.counts_from_heal else nemesis.acted_at
        verdict.gap_s, verdict.gap_s_max = longest_gap(operations, start, until), nemesis.gap_s_max
        verdict.first_s = first_success(operations, acted_at)
        verdict.first_s_max = nemesis.first_s_max
        verdict.judge_bounds()

    def _judge_holders(self) -> None:
        verdict, nemesis = self.verdict, self.nemesis
        verdict.is_promised = nemesis.spares_majority and not self.environment.is_mixed
        verdict.holders_kept = self.holders.kept
        verdict.locks_lost = [
            f"a lock was lost after {at - nemesis.acted_at:.1f} s, {text}"
            for at, text in self.holders.losses
        ]
        verdict.judge_promise(nemesis.broken_promises)

    def _judge_reaction(self) -> None:
        """Judge readiness and leadership; beside an older release, only that no harm was done."""
        verdict, nemesis = self.verdict, self.nemesis
        if verdict.proof is None:
            return
        reaction = Reaction(self.watch.probes, nemesis.acted_at, nemesis.healed_at)
        verdict.reactions = reaction.measure(nemesis.expected)
        verdict.readiness = reaction.list_changes()
        node_count = len(self.environment.nodes.names)
        verdict.add_exceeded_bounds(reaction.find_harm(nemesis.expected, node_count))
        if not self.environment.is_mixed:
            verdict.add_exceeded_bounds(reaction.find_delays(nemesis.expected))
            verdict.add_exceeded_bounds(nemesis.exceeded_bounds)

    def _look_at_minority(self) -> None:
        nemesis = self.nemesis
        if not nemesis.without_majority:
            return
        minority = Minority(
            nemesis.without_majority, self._begun, nemesis.healed_at, nemesis.is_cut_off
        )
        self.verdict.minority = minority.statuses(self.workload)
        self.verdict.violations += minority.violations(self.workload)
        if not self.verdict.minority and self.nemesis.hold_s > CALL_S_MAX / 2:
            self.verdict.undecided.append("nobody asked the minority")

    def _long_locks(self) -> list[dict[str, Any]]:
        """Acquire long-lived locks that the round does not touch, and that must survive it."""
        body = {"owner": "long", "timeout": LONG_S}
        url, number = self.environment.balancer.url, self.verdict.number
        replies = [
            call(url, "POST", f"/api/v1/locks/long-{number}-{at}", body) for at in range(LONG_LOCKS)
        ]
        return [reply.body for reply in replies if reply.status == 200]

    def _check_long_locks(self, locks: list[dict[str, Any]]) -> list[str]:
        nodes = self.environment.nodes
        deadline = time.monotonic() + ASKED_S_MAX
        found = [
            f"lost: {lock['resource']}, acknowledged as {lock['id']}, says {name}: {told}"
            for lock in locks
            for name in nodes.names
            if (told := self._poll_lock(name, lock, deadline)) != (200, lock["id"])
        ]
        for lock in locks:
            path = f"/api/v1/locks/{lock['resource']}/{lock['token']}"
            call(self.environment.balancer.url, "DELETE", path)
        return found

    def _poll_lock(
        self, name: str, lock: dict[str, Any], deadline: float
    ) -> tuple[int, int | None]:
        """Poll a node for a lock until it responds definitely; return the status and the id."""
        path = f"/api/v1/locks/{lock['resource']}/{lock['token']}"
        while True:
            try:
                reply = call(self.environment.nodes.url(name), "GET", path)
            except OSError:
                reply = None
            if reply is not None and reply.status not in {503, 504}:
                return reply.status, reply.body.get("id")
            if time.monotonic() > deadline:
                return (0 if reply is None else reply.status), None
            time.sleep(0.05)

    def _judge(self) -> None:
        verdict, workload = self.verdict, self.workload
        verdict.operations = len(workload.operations)
        verdict.statuses, verdict.waited = workload.statuses, workload.waited
        began = time.monotonic()
        calls = self.queuers.calls
        queued = grants(calls)
        violations, undecided = judge(workload.operations, queued)
        violations += judge_queues(calls, self.nemesis.healed_at)
        verdict.judged_s = round(time.monotonic() - began, 1)
        verdict.queue = figures(calls)
        verdict.violations += [*violations, *workload.unexpected, *self.queuers.unexpected]
        verdict.undecided += undecided
        verdict.fencing = fencing_range([*workload.operations, *queued])
