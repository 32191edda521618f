"""One simulation run: builds the cluster, injects faults, heals it, and checks the result."""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from gorilla.api.events import feed as event_feed
from gorilla.consensus.journal import segments
from gorilla.consensus.raft import library, offers
from gorilla.consensus.raft.membership import RemovedError
from gorilla.consensus.snapshots import shipping
from gorilla.domain.limits import Bounds
from gorilla.domain.versions import FIRST_LEVEL, ClusterVersionError
from gorilla.service.ports import Member
from gorilla.service.replication import proposals, replica
from tests.support.sim import checkers
from tests.support.sim.clients import mailing
from tests.support.sim.clients.inspecting import Inspector
from tests.support.sim.clients.nightly import Cron
from tests.support.sim.clients.numbering import NumberingClient
from tests.support.sim.clients.policies import PolicyOperator
from tests.support.sim.clients.queueing import QueueingClient
from tests.support.sim.clients.watching import PIECE_EVENTS, WatcherGroup
from tests.support.sim.clients.workload import Client, Request
from tests.support.sim.faults import upgrades
from tests.support.sim.faults.nemesis import Fault, Nemesis, plan
from tests.support.sim.faults.operator import Operator
from tests.support.sim.machine.network import LatencyModel, Network
from tests.support.sim.machine.scheduler import RATE_PPM_MAX, NodeClock, Scheduler
from tests.support.sim.machine.slewing import Slewing
from tests.support.sim.nodes.history_writers import Recording
from tests.support.sim.nodes.node import SimNode
from tests.support.sim.nodes.observed_table import ObservedTable
from tests.support.sim.nodes.parts import Machine, make_machines, make_member
from tests.support.sim.nodes.transit import RequestCarrier, empty_response
from tests.support.sim.patching import replaced, without_collector
from tests.support.sim.profiles import Profile
from tests.support.sim.record.history import FinalNodeState, Kind, LogSample, Result, Violation

if TYPE_CHECKING:
    from tests.support.sim.faults.lying import Forger

WALL_MS = 1_700_000_000_000
LOG_SAMPLE_INTERVAL_S = 0.5
SETTLE_STEP_S = 0.25
NEWCOMER_S_MAX = 2.5
"""The request timeout of the client that acquires every resource at the end."""
RECOVERY_S = 2.0
"""How long the nodes may take after the last fault to notice that the cluster is healthy."""
WAITS_S_MAX = 12.0
"""How long an abandoned wait may stay queued at the end: two timeouts of the table, of five seconds
each, and two seconds to spare."""
ACQUIRE_S_MAX = 10.0
"""How long, beyond the longest lease, a resource may stay impossible to acquire at the end."""


@dataclass(slots=True)
class Outcome:
    """The result of a run: its violations, counters and trace."""

    profile: str
    seed: int
    violations: list[Violation]
    trace_digest: str
    counts: dict[str, int]
    trace: list[str] = field(default_factory=list)


class World(RequestCarrier):
    """One simulation run, with its nodes, network, clients and nemesis."""

    def __init__(
        self,
        profile: Profile,
        seed: int,
        *,
        is_tracing: bool = False,
        faults: Sequence[Fault] | None = None,
    ) -> None:
        """Build the run; ``faults`` replaces the faults that the seed would draw."""
        self.profile = profile
        self.seed = seed
        super().__init__(Scheduler(seed, is_tracing=is_tracing))
        self.history.key_kept_ms = profile.key_kept_ms
        weather = LatencyModel(*profile.peer_way_s, profile.slow, profile.slow_s)
        self.network = Network(self.scheduler, weather, profile.unsent_bytes_max)
        self.forger: Forger | None = None
        """Forges the signals about the nodes' speed, while that fault lasts."""
        self.resources = [f"lock-{number}" for number in range(profile.resources)]
        self.recording = Recording(self)
        for machine in make_machines(self):
            self._add_node(machine)
        self.operators = [Operator(self), Operator(self)]
        """Two independent operators; only the cluster serialises their changes."""
        self.sizes = list(profile.sizes)
        """The target cluster sizes, the next one first."""
        self.faults = plan(profile, seed) if faults is None else faults
        self.nemesis = Nemesis(self, self.faults)
        queueing = NumberingClient if profile.is_numbered else QueueingClient
        kind = queueing if profile.calm_s else Client
        self.clients = [
            kind(self, f"owner-{number}", self.make_clock()) for number in range(profile.clients)
        ]
        self.rulers = [
            PolicyOperator(self, f"ruler-{number}", self.make_clock())
            for number in range(profile.rulers)
        ]
        self.inspectors = [
            Inspector(self, f"inspector-{number}") for number in range(profile.inspectors)
        ]
        self.audience = WatcherGroup(self)
        self.cron = Cron(self)

    def make_clock(self) -> NodeClock:
        """Return the clock of one more machine."""
        return NodeClock(
            self.scheduler,
            rate=1 + self._rng.uniform(-RATE_PPM_MAX, RATE_PPM_MAX) / 1_000_000,
            offset_s=self._rng.uniform(0, 1_000_000),
            wall_ms=WALL_MS + self._rng.randint(-10_000, 10_000),
            slewing=Slewing(self._rng.random()) if self.profile.is_slewed else None,
        )

    # The run

    def run(self) -> Outcome:
        """Run the simulation to its end, and apply the checkers."""
        size, append = self.profile.chunk_bytes, self.profile.append_bytes
        bounds = Bounds(
            events=self.profile.events_remembered,
            entry_ends=1,
            keys=self.profile.keys_max,
            key_kept_ms=self.profile.key_kept_ms,
        )
        with (
            replaced(ObservedTable, usual_bounds=bounds),
            replaced(shipping, CHUNK_BYTES=size, WINDOW_BYTES=4 * size),
            replaced(library, APPEND_BYTES_MAX=append),
            replaced(offers, ENTRY_BATCH_BYTES=append // 2),
            replaced(proposals, BATCH_BYTES_MAX=append // 2 - 50),
            replaced(replica, LockTable=ObservedTable),
            replaced(
                library.RaftCore, **({"deliver_ack": _rewind} if self.profile.resends else {})
            ),
            upgrades.patch_command_levels(is_upgraded=self.profile.is_upgraded),
            self.recording.shortened_intervals(),
            replaced(segments, time=SimpleNamespace(perf_counter=self._read_process_time)),
            replaced(event_feed, CHUNK_EVENTS_MAX=PIECE_EVENTS),
            without_collector(),
        ):
            self._run()
        without = "" if self.profile.is_searched else "linearizable"
        violations = checkers.violations(self.history, without=without)
        for violation in violations:
            self.scheduler.note("VIOLATION", violation)
        return Outcome(
            self.profile.name,
            self.seed,
            violations,
            self.scheduler.trace_digest(),
            self._counts(),
            list(self.scheduler.trace),
        )

    def _read_process_time(self) -> float:
        """Return the true time that the running process has reached, without any cost."""
        loop = asyncio.get_running_loop()
        return next(node.machine.clock.true_s for node in self.nodes.values() if node.runs(loop))

    def _run(self) -> None:
        for node in self.nodes.values():
            self.scheduler.after(self._rng.uniform(0, 0.1), node.start)
        self.scheduler.after(LOG_SAMPLE_INTERVAL_S, self._sample_logs)
        self.nemesis.begin()
        self.cron.begin()
        mailing.begin(self)
        askers = (*self.clients, *self.rulers, *self.inspectors, *self.recording.historians)
        for one in (*askers, *self.audience.watchers):
            one.begin()
        self.scheduler.run(self.profile.duration_s, self._has_failed)
        if not self._has_failed():
            self._settle()

    def _has_failed(self) -> bool:
        return bool(self.history.mishaps)

    def _settle(self) -> None:
        """Stop the faults, wait up to a timeout for recovery, and record the final state."""
        self.scheduler.note("NO MORE FAULTS")
        self.nemesis.end()
        if self.profile.calm_s:
            self._run_without_faults()
        end = self.scheduler.now + self.profile.settle_s_max
        while self.cron.running and self.scheduler.now < end and not self._has_failed():
            self.scheduler.run(self.scheduler.now + SETTLE_STEP_S, self._has_failed)
        for one in (*self.clients, *self.inspectors, *self.recording.historians):
            one.stop()
        self._converge()
        self._acquire_all()
        self.audience.catch_up()
        self._converge()
        self._end_waits()
        self.recording.finish()
        if self._has_failed():
            self.history.unavailable.clear()  # the real failure is already recorded
            return
        runs_on = sorted({one for one in self.removed() if one in self.nodes})
        self.history.leftovers += [f"{one} was removed and goes on" for one in runs_on]
        self.history.leftovers += [one.status for one in self.operators if one.is_busy]
        self.history.standings = [self._final_state(node) for node in self.nodes.values()]
        self._sample_logs()

    def _converge(self) -> None:
        end = self.scheduler.now + self.profile.settle_s_max
        while self.scheduler.now < end and not self._has_failed():
            self.scheduler.run(self.scheduler.now + SETTLE_STEP_S, self._has_failed)
            self._forget_astray()
            if self.has_converged():
                return

    def _forget_astray(self) -> None:
        for one in self.orphaned_nodes():
            self.happens("removed ones that can't be told")
            self.kill(self.nodes[one], "it knows nobody any more")
            self.retire(self.nodes[one], "astray")

    def has_converged(self) -> bool:
        """Return whether all nodes are up at the same index, with no request in flight."""
        applied = {self._final_state(node).applied for node in self.nodes.values()}
        return self._is_healthy() and len(applied) == 1 and not self._open

    def _is_healthy(self) -> bool:
        return (
            len(self.leaders()) == 1
            and all(node.is_up and not node.machine.clock.ahead_s for node in self.nodes.values())
            and not any(operator.is_busy for operator in self.operators)
            and not any(one in self.nodes for one in self.removed())
        )

    def _run_without_faults(self) -> None:
        """Run the fault-free period, once the cluster is healthy and all policies are dropped."""
        for ruler in self.rulers:
            ruler.rest()
        end = self.scheduler.now + self.profile.settle_s_max
        while self.scheduler.now < end and not self._is_healthy():
            self.scheduler.run(self.scheduler.now + SETTLE_STEP_S, self._has_failed)
        self.scheduler.run(self.scheduler.now + RECOVERY_S, self._has_failed)
        # A follower stays aside for some seconds after it has last lagged.
        end = self.scheduler.now + self.profile.settle_s_max
        while self.scheduler.now < end and not all(node.keeps_up for node in self.nodes.values()):
            self.scheduler.run(self.scheduler.now + SETTLE_STEP_S, self._has_failed)
        self._drop_policies()
        self.history.calm_from = self.scheduler.now
        self.recording.hang(self.profile.calm_s)
        self.scheduler.run(self.scheduler.now + self.profile.calm_s, self._has_failed)

    def _drop_policies(self) -> None:
        for ruler in self.rulers:
            ruler.drop_all()
        end = self.scheduler.now + self.profile.settle_s_max
        while self.scheduler.now < end and not self._has_failed():
            if all(ruler.has_dropped_all for ruler in self.rulers):
                break
            self.scheduler.run(self.scheduler.now + SETTLE_STEP_S, self._has_failed)
        for ruler in self.rulers:
            ruler.stop()
        self.history.leftovers += [
            f"{ruler.name} can't drop every policy"
            for ruler in self.rulers
            if not ruler.has_dropped_all
        ]

    def _end_waits(self) -> None:
        """Wait for the table to expire abandoned waits, and record leftover waits and policies."""
        end = self.scheduler.now + WAITS_S_MAX
        while self.scheduler.now < end and self._waiting() and not self._has_failed():
            self.scheduler.run(self.scheduler.now + SETTLE_STEP_S, self._has_failed)
        self.history.leftovers += self._waiting()
        self.history.leftovers += [
            f"{one.id}: still ruled by {policy}"
            for one in self.nodes.values()
            if one.process
            for policy in one.process.replica.table.policies
        ]

    def _waiting(self) -> list[str]:
        processes = [(one.id, one.process) for one in self.nodes.values() if one.process]
        return [
            f"{node}: {waiter.holder} still waits for {', '.join(waiter.locks)}"
            for node, process in processes
            for waiter in process.replica.table.waiters.copy_waiters()
        ]

    def _acquire_all(self) -> None:
        """Have a newcomer acquire every resource once: leases must end, releases must hold."""
        newcomer = Client(self, "newcomer", self.make_clock())
        newcomer.stop()
        newcomer.patience_s = NEWCOMER_S_MAX
        end = self.scheduler.now + self.profile.timeouts_s[1] + ACQUIRE_S_MAX
        for resource in self.resources:
            request: Request | None = None
            while self.scheduler.now < end and not self._has_failed():
                if request is None or not request.is_open:
                    if request is not None and request.operation.result is Result.GRANTED:
                        break
                    node = self._rng.choice(list(self.nodes))
                    request = newcomer.ask(Kind.ACQUIRE, resource, node, None, 60_000)
                self.scheduler.run(self.scheduler.now + 0.1, self._has_failed)
            if request is None or request.operation.result is not Result.GRANTED:
                self.history.unavailable.append(resource)

    def _final_state(self, node: SimNode) -> FinalNodeState:
        if node.process is None:
            return FinalNodeState(node.id, up=False, applied=0, digest="")
        index, digest = node.process.position()
        voters = node.process.voters()
        return FinalNodeState(node.id, up=True, applied=index, digest=digest, membership=voters)

    def _sample_logs(self) -> None:
        for node in self.nodes.values():
            if node.process is not None:
                entries = node.process.log_entries()
                self.history.logs.append(LogSample(self.scheduler.now, node.id, entries))
        self.audience.look()
        self.scheduler.after(LOG_SAMPLE_INTERVAL_S, self._sample_logs)

    def _counts(self) -> dict[str, int]:
        everybody = (*self.nodes.values(), *self.retired)
        for node in everybody:
            for kind, number in (node.machine.disk.failed | node.machine.disk.files.lost).items():
                self.happens(f"disk: {kind}", number)
        faults = {f"fault: {kind}": number for kind, number in self.nemesis.counts.items()}
        counts = faults | self.happened
        counts |= {f"network: {kind}": number for kind, number in self.network.counts.items()}
        counts["steps aside"] = sum(verdict.is_lagging for verdict in self.history.lag_verdicts)
        counts["leaderships"] = len(self.history.led)
        loaded_in = {(one.node, one.life) for one in self.history.loaded}
        counts["restarts"] = sum(max(0, node.life - 1) for node in everybody)
        counts["snapshots installed"] = len(self.history.loaded) - len(loaded_in)
        counts["membership changes"] = len({change.index for change in self.history.changes})
        counts["entries applied"] = len(self.applied)
        counts["operations"] = len(self.history.operations) + len(self.history.asks)
        for ask in self.history.asks:
            key = f"ask: {ask.kind} {ask.result}"
            counts[key] = counts.get(key, 0) + 1
        for operation in self.history.operations:
            key = f"operation: {operation.kind} {operation.result}"
            counts[key] = counts.get(key, 0) + 1
        return counts

    # Nodes

    def leaders(self) -> list[SimNode]:
        """Return the nodes that believe they are the leader."""
        return [
            node
            for node in self.nodes.values()
            if node.process is not None and node.process.is_leader()
        ]

    def sends(self, node: str, peer: str, message: dict[str, Any]) -> None:
        """Put a node's message on the network."""
        self.says(node, peer, message)
        if self.forger is not None:
            message = self.forger.forge(message)
        self.network.send(node, peer, message, self.nodes[node].machine.clock.true_s)

    def resets(self, node: str, peer: str) -> None:
        """Break the connection of a leader that resigns, once its process has got this far."""
        self.happens("links reset by a resigning leader")
        self.scheduler.at(self.nodes[node].machine.clock.true_s, self.network.reset, node, peer)

    def level_of(self, peer: str) -> int:
        """Return the feature level of the process on a node."""
        process = self.nodes[peer].process
        return FIRST_LEVEL if process is None else process.level

    def name_of(self, peer: str) -> str:
        """Return the member name of a node, by which peers dial it."""
        return self.nodes[peer].machine.member.name

    def _add_node(self, machine: Machine) -> SimNode:
        node = SimNode(self, machine)
        self.nodes[node.id] = node
        self.network.join(node)
        return node

    def make_member(self, like: Member | None) -> Member:
        """Add a node with an empty disk and return its member; it may replace ``like``."""
        number = len(self.nodes) + len(self.retired)
        member = make_member(self.seed, number, like)
        self._add_node(Machine(self, number, member, ()))
        return member

    def invite(self, member: Member, members: Sequence[Member]) -> None:
        """Let an empty node join the cluster of ``members``, unless it does already."""
        self.scheduler.after(self._rng.uniform(0.0, 0.1), self._invited, member, tuple(members))

    def _invited(self, member: Member, members: Sequence[Member]) -> None:
        node = self.nodes.get(member.id)
        if node is not None and node.machine.is_waiting:
            machine = node.machine
            machine.is_waiting, machine.joining, machine.members = False, member, members
            node.start()

    def retire(self, node: SimNode, why: str) -> None:
        """Remove a node and its disk permanently."""
        self.scheduler.note("RETIRED", node.id, why)
        del self.nodes[node.id]
        self.retired.append(node)
        self.network.leave(node.id)

    def kill(self, node: SimNode, why: str, *, is_power_loss: bool = False) -> None:
        """Kill a node's process; a power loss also drops the disk's unsynced data."""
        node.kill(why)
        node.machine.disk.crash(is_power_loss=is_power_loss)
        self.network.lost(node.id)
        for request in self._open.values():
            if request.has_arrived and request.operation.node == node.id:
                delay_s = self._rng.uniform(0, 0.3)
                answer = empty_response(request, Result.UNKNOWN)
                self.scheduler.after(delay_s, request.client.answered, request, answer)

    def died(self, node: SimNode, why: str, error: Exception | None) -> None:
        """Handle a process that stopped itself or died at a disk operation."""
        is_removed = isinstance(error, RemovedError) and node.id in self.removed()
        is_too_old = isinstance(error, ClusterVersionError) and node.machine.was_upgraded
        if not (error is None or is_removed or is_too_old or node.machine.disk.is_faulty):
            self.history.mishaps.append(f"{node.id} stopped at {self.scheduler.now:.3f}: {why}")
        is_power_loss = error is None and node.machine.disk.dies_of_power_loss
        self.happens(_name_exit(error, is_power_loss=is_power_loss))
        self.kill(node, why, is_power_loss=is_power_loss)
        if is_removed:
            self.retire(node, "removed")
        elif node.id in self.nodes:
            if is_too_old:
                node.machine.level = upgrades.NEW_LEVEL
            self.nemesis.restart_later(node)


def _name_exit(error: Exception | None, *, is_power_loss: bool) -> str:
    """Return the name of the counter for how a process ended."""
    if error is not None:
        return f"stopped itself: {type(error).__name__}"
    return "power lost at a disk operation" if is_power_loss else "killed at a disk operation"


def _rewind(core: library.RaftCore, node: Any, ack: dict[str, Any]) -> None:
    core._transport.deliver(node, ack)
