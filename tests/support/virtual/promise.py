"""Random runs in which holders must keep their locks: ``python -m tests.support.virtual.promise``.

One node after another limps or crashes, while a majority stays healthy and connected. Of five
nodes, a second may crash meanwhile. Each seed gives one run.
"""

import argparse
import math
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

from tests.support.promised_timeouts import COMMAND_TIMEOUT_S, TIMEOUT_S
from tests.support.sim.faults.limping import draw_by_magnitude
from tests.support.virtual.holders import Contenders, Holders, Writers
from tests.support.virtual.limping import LimpingCluster

LAG_CHECK: Final = "keeps_up"
"""The check of readiness that fails at a lagging node."""
RECOVERY_S: Final = 10.0
"""How soon after a repair or a restart a node must be ready."""

FAULT_S: Final = (8.0, 20.0)
QUIET_S: Final = (0.0, 6.0)
SYNC_S: Final = (0.05, 5.0)
LINK_SHARE: Final = (0.01, 0.9)
"""The speed of a slow link, as a share of the traffic that it carried before."""
DELAY_S: Final = (0.1, 3.0)
LOSS_SHARE: Final = (0.02, 0.5)


@dataclass(slots=True)
class Episode:
    """One fault of one node, between two true times."""

    node: str
    description: str
    began: float
    ended: float = math.inf
    affected_peers: tuple[str, ...] = ()
    """The nodes that may lag because their own link to the faulty leader is worse than others."""


class PromiseRun:
    """One run with its faults and checkers."""

    def __init__(
        self,
        cluster: LimpingCluster,
        timeout_s: float = TIMEOUT_S,
        command_timeout_s: float = COMMAND_TIMEOUT_S,
    ) -> None:
        self.episodes: list[Episode] = []
        self._cluster = cluster
        self._rng = cluster.scheduler.random("faults")
        self._late_recoveries: list[str] = []
        self.holders = Holders(cluster, timeout_s=timeout_s, command_timeout_s=command_timeout_s)
        writers = self._rng.choice((0, 2, 6))
        Writers(cluster, writers)
        self._contenders = Contenders(cluster, 3 if writers else 0)

    def inject_faults(self, count: int) -> None:
        """Inject faults one after another, each once the cluster has recovered from the last."""
        cluster, rng = self._cluster, self._rng
        for _ in range(count):
            cluster.wait(rng.uniform(*QUIET_S))
            episodes = [self._crash_node() if rng.random() < 0.15 else self._make_node_limp()]
            if len(cluster.nodes) >= 5 and rng.random() < 0.4:
                cluster.wait(rng.uniform(*QUIET_S))
                episodes.append(self._crash_node(spared=episodes[0].node))
            self.episodes += episodes
            cluster.wait(rng.uniform(*FAULT_S))
            for episode in episodes:
                self._end_episode(episode)
            self._await_recovery()

    def _choose_victim(self, spared: str = "") -> tuple[str, str]:
        """Return a node and its role; half of the time, that is the leader."""
        leader = self._cluster.leader
        if leader not in (None, spared) and self._rng.random() < 0.5:
            return str(leader), "leader"
        followers = [name for name in self._cluster.followers if name != spared]
        return self._rng.choice(followers), "follower"

    def _crash_node(self, spared: str = "") -> Episode:
        node, role = self._choose_victim(spared)
        self._cluster.crash(node)
        return Episode(node, f"{role} crashes", self._cluster.now)

    def _make_node_limp(self) -> Episode:
        cluster, rng = self._cluster, self._rng
        node, role = self._choose_victim()
        if rng.random() < 0.3:
            peers = tuple(peer for peer in cluster.nodes if peer != node)
            links = ", ".join(f"{peer} {self._impair_link(node, peer)}" for peer in peers)
            affected = peers if role == "leader" else ()
            return Episode(node, f"{role} links: {links}", cluster.now, affected_peers=affected)
        if rng.random() < 0.4:
            sync_s = draw_by_magnitude(rng, *SYNC_S)
            cluster.slow_disk(node, sync_s)
            return Episode(node, f"{role} syncs in {sync_s:.2f} s", cluster.now)
        direction = rng.choice(("in", "out"))
        share, with_clients = draw_by_magnitude(rng, *LINK_SHARE), rng.random() < 0.5
        bytes_per_s = share * cluster.bytes_per_s(node, direction)
        cluster.slow_link(node, direction, bytes_per_s, with_clients=with_clients)
        link = f"{direction} {bytes_per_s:.0f} bytes/s ({share:.0%})"
        return Episode(node, f"{role} link {link}{' with clients' * with_clients}", cluster.now)

    def _impair_link(self, node: str, peer: str) -> str:
        """Make a link late, lossy or silent: TCP shares a congested uplink that unevenly."""
        match self._rng.choice(("late", "lossy", "silent")):
            case "late":
                delay_s = draw_by_magnitude(self._rng, *DELAY_S)
                self._cluster.delay_link(node, peer, delay_s)
                return f"{delay_s:.2f} s late"
            case "lossy":
                share = draw_by_magnitude(self._rng, *LOSS_SHARE)
                self._cluster.lose_packets(node, peer, share)
                return f"loses {share:.0%}"
            case _:
                self._cluster.silence_link(node, peer)
                return "silent"

    def _end_episode(self, episode: Episode) -> None:
        self._cluster.repair(episode.node)
        if not self._cluster.nodes[episode.node].machine.is_up:
            self._cluster.restart(episode.node)
        # A sync that has begun is not shortened by the repair.
        episode.ended = self._cluster.nodes[episode.node].machine.now

    def _await_recovery(self) -> None:
        cluster = self._cluster
        cluster.wait(max(episode.ended for episode in self.episodes) - cluster.now + 1)
        if not cluster.wait(RECOVERY_S - 1, lambda: cluster.is_healthy):
            self._late_recoveries.append(f"not recovered in time: {cluster.timeline[-1]}")

    # Checkers

    def violations(self) -> list[str]:
        """Return what all checkers find."""
        return [
            *(f"lost: {loss}" for loss in self.holders.losses),
            *unready_majorities(self._cluster),
            *self._false_alarms(),
            *self._overlaps(),
            *self._late_recoveries,
        ]

    def _false_alarms(self) -> Iterator[str]:
        for status in self._cluster.timeline:
            excused = {
                node
                for episode in self.episodes
                for node in (episode.node, *episode.affected_peers)
                if episode.began <= status.at <= episode.ended + RECOVERY_S
            }
            if healthy := sorted(status.failing(LAG_CHECK) - excused):
                yield f"healthy, but unready for lag: {healthy} in {status}"

    def _overlaps(self) -> Iterator[str]:
        for earlier, later in pairwise(sorted(self._contenders.holds)):
            if earlier[2] > later[1]:
                yield f"holds overlap, or their fencing tokens fall: {earlier} and {later}"


def unready_majorities(cluster: LimpingCluster) -> Iterator[str]:
    """Yield each moment at which the nodes that don't report lag were no majority."""
    for status in cluster.timeline:
        if 2 * len(status.failing(LAG_CHECK)) >= len(cluster.nodes):
            yield f"lag leaves no ready majority: {status}"


def main() -> int:
    """Run the seeds given on the command line, and return how many failed."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="the (first) seed")
    parser.add_argument("--count", type=int, default=1, help="how many seeds, from the first on")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--faults", type=int, default=4, help="how many faults a run has")
    parser.add_argument("--timeout", type=float, default=TIMEOUT_S, help="of the locks (seconds)")
    parser.add_argument(
        "--command-timeout", type=float, default=COMMAND_TIMEOUT_S, help="the same for commands"
    )
    arguments = parser.parse_args()
    broken = 0
    for seed in range(arguments.seed, arguments.seed + arguments.count):
        with LimpingCluster(arguments.nodes, seed=seed) as cluster:
            run = PromiseRun(cluster, arguments.timeout, arguments.command_timeout)
            run.inject_faults(arguments.faults)
        violations = run.violations()
        broken += bool(violations)
        margins = f"{run.holders.margin_s:.1f} s, for commands {run.holders.command_margin_s:.1f} s"
        verdict = "BROKEN" if violations else f"{margins} to spare"
        print(f"--nodes {arguments.nodes} --seed {seed}: {verdict}", flush=True)
        if arguments.count == 1:
            print(*cluster.timeline, sep="\n")
        if violations or arguments.count == 1:
            print(*run.episodes, *violations[:5], sep="\n")
    print(f"{arguments.count} runs, {broken} broke the promise")
    return broken


if __name__ == "__main__":
    sys.exit(min(main(), 1))
