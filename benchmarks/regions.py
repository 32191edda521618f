"""What clients notice of a cluster over three regions: ``make bench-regions``.

Three unmodified nodes run in one region each, on simulated machines, clocks and connections
(``tests.support.virtual``). So the figures include the distances, the syncs and the timers, but no
processor time, and are the same on every machine.

``ROUND_TRIPS="70 85 140"`` are those between the regions a and b, a and c, b and c (milliseconds).
Clients ask the node of their own region. ``TIMING="200 1500 2500 2000"`` sets
``heartbeat_interval_ms``, ``election_timeout_ms_min``, ``election_timeout_ms_max`` and
``leader_fallback_ms``.

``acquire``    from the request to the response, for a client of each region.
``handover``   from the release to the grant for a waiting client in another region.
``failover``   longest time without success for a client in a surviving region, in 20 runs.
``elections``  in ten minutes in which a hundredth of all packets is lost: there should be none.
"""

import argparse
import asyncio
import itertools
import random
import statistics
from collections.abc import Sequence

from gorilla.config.sections import ConsensusSection
from tests.support.costs.callers import ShippedCaller
from tests.support.virtual.callers import Caller, leader
from tests.support.virtual.machines import Machine
from tests.support.virtual.nodes import VirtualCluster

REGIONS = ("a", "b", "c")
NEAR_S = 0.0005
"""A round trip within a region."""
SYNC_S = 0.001
ACQUIRES = 5
ROUNDS = 20
QUEUED_S = 1.0
"""Time after which a waiting request is certainly queued."""
AFTER_S = 6.0
"""How long clients go on after a failure."""
PAUSE_S = 0.02
LOST = 0.01
"""Share of the packets that are lost."""
RETRANSMIT_S = 0.2
"""TCP retransmits after this time plus a round trip, and doubles that for each retry."""
STEADY_S = 600.0


class Distances:
    """Latencies between machines, whose names begin with the letter of their region."""

    def __init__(self, round_trips_ms: Sequence[float]) -> None:
        pairs = map(frozenset, itertools.combinations(REGIONS, 2))
        self._ms = dict(zip(pairs, round_trips_ms, strict=True))
        self._losses = random.Random(1)
        self.is_lossy = False

    def one_way_s(self, near: str, far: str) -> float:
        if near[0] == far[0]:
            return NEAR_S / 2
        round_trip_s = self._ms[frozenset((near[0], far[0]))] / 1e3
        late_s, again_s = 0.0, RETRANSMIT_S + round_trip_s
        while self.is_lossy and self._losses.random() < LOST:
            late_s += again_s
            again_s *= 2
        return round_trip_s / 2 + late_s


class Clients:
    """One client in each region."""

    def __init__(self, cluster: VirtualCluster) -> None:
        self._cluster = cluster
        self._callers = {
            region: ShippedCaller(cluster.machine(f"{region} client"), f"client in {region}")
            for region in REGIONS
        }
        for region, caller in self._callers.items():
            cluster.result(caller.machine, caller.connect(region))

    def move_leader(self, region: str) -> None:
        caller = self._callers[region]
        if leader(self._cluster) != region:
            moving = caller.ask("POST", "/api/v1/cluster/leader", {"to": region})
            status, answer = self._cluster.result(caller.machine, moving)
            assert status == 200, answer

    def acquire_ms(self, region: str) -> float:
        """Return the median latency of an acquire in a region."""
        caller = self._callers[region]

        async def work() -> float:
            times_s = []
            for _ in range(ACQUIRES):
                began_s = caller.machine.now
                _, lease = await caller.acquire("free")
                times_s.append(caller.machine.now - began_s)
                await caller.release("free", lease["token"])
            return statistics.median(times_s) * 1e3

        return self._cluster.result(caller.machine, work())

    def handover_ms(self, holder: str, waiter: str) -> float:
        """Return the time from the holder's release to the waiter's grant."""
        cluster, first, second = self._cluster, self._callers[holder], self._callers[waiter]
        _, held = cluster.result(first.machine, first.acquire("wanted"))

        async def release() -> float:
            await asyncio.sleep(QUEUED_S)
            began_s = first.machine.now
            await first.release("wanted", held["token"])
            return began_s

        async def wait() -> float:
            _, lease = await second.acquire("wanted", wait_s=30)
            had_s = second.machine.now
            await second.release("wanted", lease["token"])
            return had_s

        releasing = first.machine.begin(release())
        had_s = cluster.result(second.machine, wait())
        return (had_s - releasing.result()) * 1e3


class Survivor:
    """A client that acquires one lock after the other, and notes when it had success."""

    def __init__(self, machine: Machine, region: str) -> None:
        self._caller, self._region = ShippedCaller(machine, f"survivor in {region}"), region
        self._successes_s: list[float] = []
        machine.begin(self._work())

    async def _work(self) -> None:
        await self._caller.connect(self._region)
        for number in itertools.count():
            status, _ = await self._caller.acquire(f"{self._region}-{number}")
            if status == 200:
                self._successes_s.append(self._caller.machine.now)
            await asyncio.sleep(PAUSE_S)

    def gap_s(self, failed_s: float) -> float:
        """Return the longest time without success, from the last one before ``failed_s`` on."""
        gaps = itertools.pairwise(self._successes_s)
        return max(later - at for at, later in gaps if later > failed_s)


def failover_s(
    distances: Distances, timing: ConsensusSection, seed: int, *, is_cut_off: bool
) -> float:
    """Return the outage in the other regions when the leader's region fails (seconds).

    Args:
        distances: The latencies between the regions.
        timing: The election settings.
        seed: The seed of the run.
        is_cut_off: Whether the leader is partitioned; otherwise its process is killed.

    """
    with VirtualCluster(
        REGIONS, distances.one_way_s, seed=seed, sync_s=SYNC_S, consensus=timing
    ) as cluster:
        failing = leader(cluster)
        left = [region for region in REGIONS if region != failing]
        survivors = [Survivor(cluster.machine(f"{region} client"), region) for region in left]
        failed_s = cluster.scheduler.now + 2.0 + random.Random(seed).random()
        cluster.scheduler.run(failed_s)
        if is_cut_off:
            cluster.net.cut_off.add(failing)
        else:
            cluster.nodes[failing].machine.kill()
        cluster.scheduler.run(failed_s + AFTER_S)
        return max(one.gap_s(failed_s) for one in survivors)


def elections(distances: Distances, timing: ConsensusSection) -> int:
    """Return the number of elections during a period of packet loss."""
    with VirtualCluster(REGIONS, distances.one_way_s, sync_s=SYNC_S, consensus=timing) as cluster:
        caller, terms = Caller(cluster.machine("a client"), "client"), []
        for lossy_s in (STEADY_S, 0.0):
            cluster.result(caller.machine, caller.connect("a"))
            _, seen = cluster.result(caller.machine, caller.ask("GET", "/api/v1/cluster"))
            terms.append(seen["term"])
            distances.is_lossy = True
            cluster.scheduler.run(cluster.scheduler.now + lossy_s)
            distances.is_lossy = False
        return int(terms[1] - terms[0])


def main() -> None:
    """Measure and print."""
    arguments = parse()
    distances, timing = Distances(arguments.round_trips), make_timing(arguments.timing)
    print("leader in   acquire in a   in b   in c   handover a-b    b-c    c-a   (ms)")
    with VirtualCluster(REGIONS, distances.one_way_s, sync_s=SYNC_S, consensus=timing) as cluster:
        clients = Clients(cluster)
        for region in REGIONS:
            clients.move_leader(region)
            acquires = "".join(f"{clients.acquire_ms(one):7.0f}" for one in REGIONS)
            handovers = "".join(f"{clients.handover_ms(*pair):7.0f}" for pair in ("ab", "bc", "ca"))
            print(f"{region:17}{acquires}        {handovers}")
    for is_cut_off, what in ((False, "dies"), (True, "is cut off")):
        gaps = sorted(
            failover_s(distances, timing, seed, is_cut_off=is_cut_off) for seed in range(ROUNDS)
        )
        median_s, longest_s = statistics.median(gaps), gaps[-1]
        print(f"failover, the leader {what}: {median_s:.1f} s, at most {longest_s:.1f} s")
    print(f"elections: {elections(distances, timing)}")


def make_timing(ms: Sequence[int]) -> ConsensusSection:
    heartbeat, election_min, election_max, fallback = ms
    return ConsensusSection(
        heartbeat_interval_ms=heartbeat,
        election_timeout_ms_min=election_min,
        election_timeout_ms_max=election_max,
        leader_fallback_ms=fallback,
    )


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.regions",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--round-trips", type=float, nargs=3, default=[70, 85, 140], metavar="MS")
    parser.add_argument(
        "--timing", type=int, nargs=4, default=[100, 700, 1_200, 1_000], metavar="MS"
    )
    return parser.parse_args()


if __name__ == "__main__":
    main()
