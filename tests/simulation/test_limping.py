"""A node that is far slower than the majority steps aside, and holders keep their locks.

Whole nodes run in virtual time, with default timing. The holders are the shipped client with locks
of 10 s, or of 30 s for commands; half of them know all nodes, and the others use a balancer.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from itertools import pairwise

import pytest

from gorilla.config.sections import ConsensusSection, JournalSection
from gorilla.consensus.pace import handovers
from gorilla.consensus.pace.lag import ASIDE_S_MIN
from tests.support.selection import long, sized
from tests.support.sim.patching import replaced
from tests.support.sim.planted import pace as planted
from tests.support.virtual.callers import Caller
from tests.support.virtual.holders import Contenders, Holders, Writers
from tests.support.virtual.limping import LimpingCluster
from tests.support.virtual.promise import LAG_CHECK, PromiseRun

HOLDERS = sized(2, 8)
WRITERS = sized(2, 6)
COMPACTING = JournalSection(compact_entries=sized(20, 100), retain_entries=10)


@contextmanager
def busy_cluster(size: int = 3, **options) -> Iterator[tuple[LimpingCluster, Holders]]:
    with LimpingCluster(size, **options) as cluster:
        holders = Holders(cluster, HOLDERS)
        Writers(cluster, WRITERS)
        Contenders(cluster, sized(0, 3))
        cluster.wait(1)
        yield cluster, holders


def limp(cluster: LimpingCluster, nodes: list[str], part: str, severity: float) -> None:
    """Slow down a part: to some seconds per sync or event, or to a share of a link's traffic."""
    if part in ("in", "out"):
        # The short form has less traffic, of which the same share would look like silence.
        bytes_per_s = sized(2, 1) * severity * cluster.bytes_per_s(nodes[0], part)
        for node in nodes:
            cluster.slow_link(node, part, bytes_per_s)
        return
    slow_down = {"disk": cluster.slow_disk, "processor": cluster.slow_processor}[part]
    for node in nodes:
        slow_down(node, severity)


def ever_lagging(cluster: LimpingCluster) -> set[str]:
    return {node for status in cluster.timeline for node in status.failing(LAG_CHECK)}


def impair_links_of_leader(cluster: LimpingCluster, faults: str) -> None:
    """Apply one of the space-separated faults to the link to each of the first followers."""
    impair = {
        "late": partial(cluster.delay_link, delay_s=1.5),
        "lossy": partial(cluster.lose_packets, share=0.3),
        "silent": cluster.silence_link,
    }
    for follower, fault in zip(cluster.followers, faults.split(), strict=False):
        impair[fault](cluster.leader, follower)


def shown_as_lagging(cluster: LimpingCluster, node: str) -> list[str]:
    caller = connect(cluster, "page", node)
    _, view = cluster.result(cluster.outside, caller.ask("GET", "/api/v1/cluster"))
    return [member["name"] for member in view["members"] if member["lagging"]]


def assert_nobody_stepped_aside(cluster: LimpingCluster) -> None:
    assert not ever_lagging(cluster), "a node turned unready"
    assert not cluster.leader_changes(), "the leadership moved"


def connect(cluster: LimpingCluster, owner: str, node: str) -> Caller:
    caller = Caller(cluster.outside, owner)
    cluster.result(cluster.outside, caller.connect(node))
    return caller


# A slow follower


@pytest.mark.parametrize(
    ("size", "part", "severity"),
    [
        (3, "in", 0.2),
        (3, "out", sized(0.05, 0.1)),
        long(3, "out", 0.3),
        long(3, "in", 0.1),
        long(5, "in", 0.2),
        long(5, "out", 0.2),
    ],
)
def test_a_lagging_follower_is_unready_within_5_s_and_ready_within_10_s_of_its_repair(
    size, part, severity
):
    with busy_cluster(size) as (cluster, holders):
        follower = cluster.followers[0]
        if part == "out":
            # A share of less traffic is so slow that each packet delays the queries by 2 s.
            Writers(cluster, sized(4, 0))

        limp(cluster, [follower], part, severity)
        assert cluster.wait(5, lambda: follower in cluster.unready), "the follower stays ready"
        cluster.wait(sized(4, 12))
        assert list(cluster.unready) == [follower]
        cluster.repair(follower)

        assert cluster.wait(10, lambda: cluster.is_healthy), "the follower stays unready"
        assert ever_lagging(cluster) == {follower}
        assert (holders.losses, cluster.leader_changes()) == ([], [])


@pytest.mark.parametrize("sync_s", [long(1.0), 2.5])
def test_the_healthy_nodes_show_a_lagging_follower_until_it_has_caught_up(sync_s):
    with LimpingCluster() as cluster:
        Writers(cluster, sized(1, 2))
        slow, healthy = cluster.followers
        cluster.slow_disk(slow, sync_s)
        assert cluster.wait(30, lambda: shown_as_lagging(cluster, healthy))

        for node in [healthy, cluster.leader] * 10:
            cluster.wait(0.2)
            assert shown_as_lagging(cluster, node) == [slow]
        cluster.repair(slow)

        assert cluster.wait(15, lambda: not shown_as_lagging(cluster, healthy))
        assert cluster.is_healthy


def test_a_lagging_follower_refuses_acquires_and_moves_its_waiters_but_serves_holders():
    with LimpingCluster() as cluster:
        do = partial(cluster.result, cluster.outside)
        leader, follower = cluster.leader, cluster.followers[0]
        Writers(cluster, sized(2, 4))
        holder, first = connect(cluster, "holder", follower), connect(cluster, "first", follower)
        second = connect(cluster, "second", leader)
        token = do(holder.acquire("door", timeout=60))[1]["token"]
        first_wait = cluster.outside.begin(first.acquire("door", wait=60, keepPlace=5))
        cluster.wait(0.1)
        second_wait = cluster.outside.begin(second.acquire("door", wait=60))

        cluster.slow_disk(follower, 1.0)
        assert cluster.wait(15, first_wait.done), "the waiter is not sent away"
        assert (first_wait.result()[0], first_wait.result()[1]["code"]) == (503, "draining")
        first = connect(cluster, "first", leader)
        first_wait = cluster.outside.begin(first.acquire("door", wait=60, keepPlace=5))

        newcomer = connect(cluster, "newcomer", follower)
        assert do(newcomer.acquire("window"))[0] == 503
        assert cluster.wait(3, lambda: not newcomer.is_connected)
        assert do(connect(cluster, "balancer", follower).ask("GET", "/_ready"))[0] == 503
        status, lease = do(holder.ask("PUT", f"/api/v1/locks/door/{token}", {"timeout": 90}))
        assert status == 200
        assert do(holder.release("door", lease["token"]))[0] == 204
        assert cluster.unready == {follower: (LAG_CHECK,)}
        assert (first_wait.done(), second_wait.done()) == (True, False), "the place was not kept"
        assert first_wait.result()[0] == 200


def test_a_lagging_follower_refuses_acquires_while_it_receives_a_snapshot_over_a_new_link():
    with busy_cluster(journal=COMPACTING) as (cluster, _):
        follower = cluster.followers[0]
        journal, leader = cluster.engine(follower).journal, cluster.engine(cluster.leader)
        Writers(cluster, sized(3, 0))
        limp(cluster, [follower], "in", 0.05)
        assert cluster.wait(10, lambda: ever_lagging(cluster))
        gap = COMPACTING.compact_entries
        assert cluster.wait(30, lambda: leader.journal.first_index > journal.last_index + gap)

        leader._wire.reset(cluster.engine(follower).me.id)
        cluster.wait(ASIDE_S_MIN + 3)

        assert list(cluster.unready) == [follower]
        assert {"caught_up", LAG_CHECK} <= set(cluster.unready[follower])
        newcomer = connect(cluster, "newcomer", follower)
        status, refusal = cluster.result(cluster.outside, newcomer.acquire("window"))
        assert (status, refusal["code"]) == (503, "draining")
        cluster.repair(follower)
        assert cluster.wait(10, lambda: cluster.is_healthy), "the follower stays unready"


def test_a_follower_that_has_caught_up_returns_although_its_lag_is_unknown(monkeypatch):
    with busy_cluster() as (cluster, _):
        follower = cluster.followers[0]
        limp(cluster, [follower], "in", 0.2)
        assert cluster.wait(10, lambda: ever_lagging(cluster))

        monkeypatch.setattr(cluster.engine(follower).pace, "_measure_lag", lambda: None)
        cluster.repair(follower)

        assert cluster.wait(10, lambda: cluster.is_healthy), "the follower stays unready"


def test_a_follower_whose_links_all_delay_their_messages_steps_aside():
    with busy_cluster() as (cluster, holders):
        follower, usual_s = cluster.followers[0], cluster.net.one_way_s
        peers = set(cluster.nodes) - {follower}
        for delay_s in (0.3, 0.6, 0.9, 1.2):  # as a queue fills; a jump would look like silence
            cluster.net.one_way_s = lambda *ends, delay_s=delay_s: (
                delay_s if follower in ends and peers & set(ends) else usual_s(*ends)
            )
            cluster.wait(0.5)

        assert cluster.wait(5, lambda: ever_lagging(cluster))
        assert list(cluster.unready) == [follower]
        assert (holders.losses, cluster.leader_changes()) == ([], [])


def test_a_follower_with_slow_syncs_but_little_lag_stays_ready():
    with busy_cluster() as (cluster, holders):
        cluster.slow_disk(cluster.followers[0], 0.3)
        cluster.wait(sized(6, 20))

        assert_nobody_stepped_aside(cluster)
        assert not holders.losses


# A slow leader


def test_a_pause_that_the_configured_timeouts_tolerate_moves_no_leadership():
    timing = ConsensusSection(
        election_timeout_ms_min=4_000, election_timeout_ms_max=5_000, leader_fallback_ms=4_500
    )
    with busy_cluster(consensus=timing) as (cluster, _holders):
        cluster.nodes[cluster.leader].machine.block(2.9)
        cluster.wait(6)

        assert_nobody_stepped_aside(cluster)


@pytest.mark.parametrize(
    ("size", "part", "severity"),
    [
        (3, "disk", 0.6),
        (3, "out", 0.1),
        (3, "in", 0.1),
        long(5, "out", 0.1),
        long(3, "disk", 0.15),
        long(5, "disk", 0.6),
        long(5, "in", 0.1),
    ],
)
def test_a_slow_leader_hands_over_within_10_s_and_no_lock_is_lost(size, part, severity):
    with busy_cluster(size) as (cluster, holders):
        leader = cluster.leader

        limp(cluster, [leader], part, severity)
        assert cluster.wait(10, cluster.leader_changes), "the leader stays"
        cluster.wait(sized(6, 12))

        assert not holders.losses
        assert len(cluster.leader_changes()) == 1
        assert ever_lagging(cluster) <= {leader}


@pytest.mark.parametrize(
    ("size", "faults"),
    [
        (3, "late silent"),
        (3, "lossy lossy"),
        long(3, "lossy silent"),
        long(3, "late lossy"),
        long(5, "late late silent silent"),
        long(5, "late lossy silent"),
    ],
)
def test_a_leader_that_reaches_no_majority_promptly_is_replaced_and_no_lock_is_lost(size, faults):
    with busy_cluster(size) as (cluster, holders):
        cluster.wait(sized(0, 6))  # then the commands' extensions are due during the handover

        impair_links_of_leader(cluster, faults)
        assert cluster.wait(10, cluster.leader_changes), "the leader stays"
        cluster.wait(sized(6, 15))

        assert not holders.losses
        assert len(cluster.leader_changes()) == 1


def test_the_holders_count_the_sigterm_of_a_command_as_a_loss():
    with LimpingCluster() as cluster:
        holders = Holders(cluster, command_timeout_s=10)

        cluster.net.cut_off.update(cluster.nodes)
        cluster.wait(7.5)

        assert [loss.reason for loss in holders.losses] == ["SIGTERM"] * 4


def chase_leadership(cluster: LimpingCluster, count: int) -> list[float]:
    """Slow down the disk of each leader in turn, and return the times between their handovers."""
    times = []
    for _ in range(count):
        leader = cluster.leader
        cluster.slow_disk(leader, 0.2)
        cluster.wait(500, lambda slow=leader: cluster.leader not in (slow, None))
        cluster.repair(leader)
        times.append(cluster.now)
    return [later - earlier for earlier, later in pairwise(times)]


@pytest.mark.parametrize("scale", [1 / 3, long(1)])
def test_pauses_between_handovers_grow_to_a_bound_and_are_reset_after_a_quiet_period(scale):
    # The short form has a third of each duration, and a bound of up to twice the quiet period.
    shortened = {name: scale * getattr(handovers, name) for name in ("PAUSE_S_MIN", "QUIET_S")}
    shortened["PAUSE_S_MAX"] = handovers.PAUSE_S_MAX / sized(48, 12)
    shortened_s = sized([5, 10, 10], [5, 10, 20, 40, 40])
    expected_s = [15, 30, 60, 120, 240, 480, 480] if scale == 1 else shortened_s
    with replaced(handovers, **({} if scale == 1 else shortened)), LimpingCluster() as cluster:
        holders = Holders(cluster, 2)

        pauses_s = chase_leadership(cluster, len(expected_s) + 1)
        assert pauses_s == pytest.approx(expected_s, abs=2), "the pauses do not grow to their bound"
        cluster.wait(60 * scale + 5)

        pauses_s = chase_leadership(cluster, 2)
        assert pauses_s == pytest.approx(expected_s[:1], abs=2), "the pause is not reset"
        assert not holders.losses


# Do no harm


@pytest.mark.parametrize(
    ("size", "part", "severity"),
    [
        (3, "disk", 0.6),
        (3, "out", sized(0.075, 0.15)),
        long(3, "processor", 0.03),
        long(3, "disk", 0.15),
        long(3, "in", 0.2),
        long(5, "disk", 0.6),
        long(5, "out", 0.15),
        long(5, "in", 0.2),
        long(5, "processor", 0.015),
    ],
)
def test_no_node_steps_aside_if_all_are_equally_slow(size, part, severity):
    with busy_cluster(size) as (cluster, _):
        nodes = [cluster.leader, *cluster.followers]

        limp(cluster, nodes, part, severity)
        cluster.wait(sized(10, 30))
        for node in nodes:
            cluster.repair(node)
        cluster.wait(3)

        assert_nobody_stepped_aside(cluster)


@pytest.mark.parametrize(
    ("size", "faults"),
    [(3, "silent"), long(3, "lossy"), long(5, "silent silent"), long(5, "silent late")],
)
def test_a_minority_that_does_not_hear_a_healthy_leader_cannot_depose_it(size, faults):
    with busy_cluster(size) as (cluster, holders):
        term = cluster.engine(cluster.leader)._core.raftCurrentTerm

        impair_links_of_leader(cluster, faults)
        cluster.wait(sized(8, 30))

        terms = {cluster.engine(node)._core.raftCurrentTerm for node in cluster.nodes}
        assert terms == {term}, "there was an election"
        assert not holders.losses


def test_a_deaf_follower_and_one_with_a_slow_disk_do_not_dismiss_the_leader():
    with busy_cluster() as (cluster, _):
        deaf, slow = cluster.followers

        cluster.slow_disk(slow, 0.6)
        cluster.silence_link(cluster.leader, deaf)
        cluster.wait(sized(8, 20))

        assert cluster.engine(slow).pace._pauses.handovers.count == 0


def test_a_deaf_follower_and_one_with_a_slow_downlink_cost_no_lock():
    """They may dismiss the leader, because a slow downlink looks like a late leader."""
    with busy_cluster() as (cluster, holders):
        deaf, slow = cluster.followers

        limp(cluster, [slow], "in", 0.2)
        cluster.silence_link(cluster.leader, deaf)
        cluster.wait(sized(12, 20))

        assert not holders.losses


def test_a_single_node_with_a_slow_disk_stays_ready():
    with busy_cluster(1) as (cluster, holders):
        cluster.slow_disk("n1", 0.6)
        cluster.wait(15)

        assert [(status.leader, status.unready) for status in cluster.timeline] == [("n1", {})]
        assert not holders.losses


@pytest.mark.parametrize(
    ("role", "part", "severity"), [("leader", "disk", 0.3), ("follower", "in", 0.2)]
)
def test_neither_of_the_last_two_of_three_nodes_steps_aside(role, part, severity):
    with busy_cluster() as (cluster, _):
        cluster.crash(cluster.followers[0])

        limp(cluster, [cluster.leader] if role == "leader" else cluster.followers, part, severity)
        cluster.wait(sized(8, 25))

        assert_nobody_stepped_aside(cluster)


@pytest.mark.parametrize("size", [3, long(5)])
def test_bursts_between_regions_100_ms_apart_make_no_node_step_aside(size):
    with busy_cluster(size, one_way_s=0.1) as (cluster, holders):
        for _ in range(sized(1, 3)):
            burst = Writers(cluster, sized(30, 300), pause_s=0.01)
            cluster.wait(2)
            burst.stop()
            cluster.wait(4)
            assert len(burst.grants) > sized(30, 100)

        assert len(cluster.timeline) == 1
        assert not holders.losses


def test_reads_succeed_although_their_confirmation_takes_longer_than_the_time_to_resend():
    """A lock in a session is lost unless its holder can read the session."""
    with LimpingCluster() as cluster:
        for follower in cluster.followers:
            cluster.delay_link(cluster.leader, follower, 0.28)
        cluster.wait(2)

        for node in cluster.nodes:
            read = connect(cluster, "reader", node).ask("GET", "/api/v1/locks/door")
            assert cluster.result(cluster.outside, read)[0] == 200
        assert not cluster.leader_changes()


def test_a_follower_that_gets_a_snapshot_over_a_slow_link_affects_no_other_node():
    with busy_cluster(journal=COMPACTING) as (cluster, holders):
        follower = cluster.followers[0]
        limp(cluster, [follower], "in", sized(0.25, 0.5))
        last_index = cluster.engine(follower).journal.last_index
        cluster.crash(follower)
        leader_journal = cluster.engine(cluster.leader).journal
        assert cluster.wait(30, lambda: leader_journal.first_index > last_index + 1)

        cluster.restart(follower)
        cluster.wait(sized(4, 12))
        cluster.repair(follower)

        assert cluster.wait(10, lambda: cluster.is_healthy)
        assert {node for status in cluster.timeline for node in status.unready} == {follower}
        assert (holders.losses, cluster.leader_changes()) == ([], [])


@pytest.mark.parametrize(
    ("role", "part", "severity"), [("leader", "disk", 0.6), ("follower", "in", 0.2)]
)
@pytest.mark.parametrize("silent", ["the others", long("the slow node")])
def test_no_node_steps_aside_if_signals_are_missing_as_with_release_0_6_0(
    role, part, severity, silent
):
    with LimpingCluster() as cluster:
        slow = cluster.leader if role == "leader" else cluster.followers[0]
        for node in cluster.nodes:
            if (node == slow) == (silent == "the slow node"):
                cluster.silence_signals(node)
        holders = Holders(cluster, HOLDERS)
        Writers(cluster, WRITERS)

        limp(cluster, [slow], part, severity)
        cluster.wait(sized(8, 15))

        assert_nobody_stepped_aside(cluster)
        assert not holders.losses


# Random faults


@pytest.mark.parametrize(
    ("size", "seed"), [(3, 1), *(long(size, seed) for size in (3, 5) for seed in range(2, 5))]
)
def test_holders_keep_their_locks_while_one_node_after_another_limps_or_crashes(size, seed):
    count = sized(1, 4)
    with LimpingCluster(size, seed=seed) as cluster:
        run = PromiseRun(cluster)
        run.inject_faults(count)

    replay = (
        f"python -m tests.support.virtual.promise --nodes {size} --seed {seed} --faults {count}"
    )
    assert not run.violations(), replay


# The tests above notice missing rules

FOLLOWER = test_a_lagging_follower_is_unready_within_5_s_and_ready_within_10_s_of_its_repair
WAITERS = test_a_lagging_follower_refuses_acquires_and_moves_its_waiters_but_serves_holders
SLOW_SYNCS = test_a_follower_with_slow_syncs_but_little_lag_stays_ready
LEADER = test_a_slow_leader_hands_over_within_10_s_and_no_lock_is_lost
PAUSES = test_pauses_between_handovers_grow_to_a_bound_and_are_reset_after_a_quiet_period
MIXED = test_a_leader_that_reaches_no_majority_promptly_is_replaced_and_no_lock_is_lost
DEAF = test_a_minority_that_does_not_hear_a_healthy_leader_cannot_depose_it
ALL_SLOW = test_no_node_steps_aside_if_all_are_equally_slow


@pytest.mark.parametrize(
    ("bug", "scenario", "arguments", "complaint"),
    [
        (planted.no_pace_rules, FOLLOWER, (3, "in", 0.2), "follower stays ready"),
        (planted.no_pace_rules, LEADER, (3, "disk", 0.6), "leader stays"),
        long(planted.aside_for_good, FOLLOWER, (3, "in", 0.2), "follower stays unready"),
        long(planted.lagging_node_takes_acquires, WAITERS, (), "not sent away"),
        long(planted.places_not_kept, WAITERS, (), "place was not kept"),
        long(planted.slow_syncs_count_as_lag, SLOW_SYNCS, (), "turned unready"),
        long(planted.leader_never_suspected, LEADER, (3, "out", 0.1), "leader stays"),
        long(planted.deaf_follower_disagrees, MIXED, (3, "late silent"), "leader stays"),
        long(planted.deaf_follower_dismisses, DEAF, (3, "silent"), "there was an election"),
        long(planted.pauses_not_passed_on, PAUSES, (1 / 3,), "do not grow"),
        long(planted.pauses_unbounded, PAUSES, (1 / 3,), "do not grow"),
        long(planted.pauses_never_reset, PAUSES, (1 / 3,), "not reset"),
        long(planted.lag_judged_alone, ALL_SLOW, (3, "out", 0.15), "turned unready"),
        long(planted.syncs_judged_alone, ALL_SLOW, (3, "disk", 0.15), "leadership moved"),
        long(planted.leader_always_blamed, ALL_SLOW, (3, "out", 0.15), "leadership moved"),
    ],
    ids=lambda value: value.__name__[:30] if callable(value) else "",
)
def test_a_planted_bug_is_noticed(bug, scenario, arguments, complaint):
    with bug(), pytest.raises(AssertionError, match=complaint):
        scenario(*arguments)
