"""The fault tests judge the holders' promise, and how the nodes react to a slow node."""

import pytest

from tests.support.chaos.catalogue import ALL, FULL_OR_LIMPING, chosen
from tests.support.chaos.holders import TIMEOUT_S
from tests.support.chaos.machine import MachineLoad
from tests.support.chaos.readiness import (
    FOLLOWER,
    FULL,
    LEADER,
    SILENT,
    STEPPED_ASIDE,
    Expected,
    Probe,
    Reaction,
    ReadinessWatch,
)
from tests.support.chaos.report import Report
from tests.support.chaos.round import Verdict

STATES = {"L": LEADER, "f": FOLLOWER, "a": STEPPED_ASIDE, "-": SILENT, "q": "no_quorum", "o": FULL}
HEALED_AT = 12


def build_reaction(**timelines: str) -> Reaction:
    """Each letter is a node's state in one second; the fault begins with the first."""
    probes = [
        Probe(second, name, STATES[letter])
        for name, timeline in timelines.items()
        for second, letter in enumerate(timeline)
    ]
    return Reaction(sorted(probes, key=lambda probe: probe.at), 0, HEALED_AT)


def judge_loss(*, is_promised: bool, foreign: float = 0.0, late_s: float = 0.0) -> Verdict:
    load = MachineLoad(load=1.0, foreign=foreign, late_s=late_s)
    verdict = Verdict("crowd", 1, business=load, is_promised=is_promised, locks_lost=["expired"])
    verdict.judge_promise()
    return verdict


def test_lost_lock_fails_the_run_without_stopping_it(tmp_path):
    report = Report(tmp_path, {})

    report.add(judge_loss(is_promised=True))

    assert report.has_failed
    assert not report.is_unsafe


def test_lock_lost_without_the_promise_is_only_counted(tmp_path):
    report = Report(tmp_path, {})

    report.add(judge_loss(is_promised=False))

    assert not report.has_failed
    assert " 0 (1) " in report.table()


@pytest.mark.parametrize(
    ("foreign", "late_s", "is_judged"),
    [(0.7, 0.5, True), (0.9, 0.02, True), (0.9, 0.2, False), (0.0, 2.0, False)],
)
def test_only_a_stalled_machine_excuses_a_lost_lock(foreign, late_s, is_judged):
    verdict = judge_loss(is_promised=True, foreign=foreign, late_s=late_s)

    assert (verdict.violations if is_judged else verdict.late) == ["promise: expired"]
    assert (verdict.late if is_judged else verdict.violations) == []


@pytest.mark.parametrize(
    ("timeline", "delays"),
    [
        ("fffaa-aaaaaaaaff", []),
        ("ffffffffffffffff", ["unready never (bound 5 s)"]),
        ("f-----------ffff", []),
        ("ffaaaaafaaaaffff", ["unready after 8.0 s (bound 5 s)"]),
        ("ffaaaaaaaaaaaffa", ["ready again never (bound 10 s)"]),
        ("ffaaaaaaaaaaaaaaaaaaaaaf", ["ready again after 11.0 s (bound 10 s)"]),
    ],
)
def test_lagging_follower_must_be_unready_until_the_repair(timeline, delays):
    reaction = build_reaction(n2=timeline)

    assert list(reaction.find_delays(Expected(unready="n2", ready_again="n2"))) == delays


@pytest.mark.parametrize(
    ("slow", "other", "delays"),
    [
        ("LL-Lqfffffff", "ffffqLLLLLLL", []),
        ("LLLLLLLLLLLLf", "ffffffffffffL", ["handover never (bound 10 s)"]),
        ("LLffffffLLLL", "ffLLLLLLffff", ["handover never (bound 10 s)"]),
        ("LLLLLLLLLLLf", "fffffffffffL", ["handover after 11.0 s (bound 10 s)"]),
    ],
)
def test_slow_leader_must_hand_over_for_good(slow, other, delays):
    reaction = build_reaction(n1=slow, n2=other)

    assert list(reaction.find_delays(Expected(hands_over="n1"))) == delays


def test_probe_that_finds_no_room_is_reported_only_in_a_crowd():
    reaction = build_reaction(n1="LLoL")

    assert list(reaction.find_delays(Expected())) == []
    assert "no room at ['n1']" in next(reaction.find_delays(Expected(never_full=True)))


def test_majority_may_lack_a_leader_but_never_step_aside():
    election = build_reaction(n1="Lqqf", n2="fqqL", n3="aaaa")
    majority = build_reaction(n1="LLLL", n2="ffaa", n3="faaa")

    assert list(election.find_harm(Expected(), 3)) == []
    assert list(majority.find_harm(Expected(), 3)) == ["n2, n3 stepped aside after 2.0 s"]
    assert list(majority.find_harm(Expected(), 5)) == []


def test_any_change_is_harm_when_all_nodes_are_equally_slow():
    reaction = build_reaction(n1="LLff", n2="ffLL", n3="faff")

    assert list(reaction.find_harm(Expected(no_change=True), 3)) == [
        "n3 stepped aside after 1.0 s",
        "leadership moved between n1 and n2",
    ]


def test_faults_of_full_or_limping_nodes_outlast_the_holders_timeout():
    assert chosen("full or limping", 3) == list(FULL_OR_LIMPING)
    assert all(kind in ALL and kind.hold_s > TIMEOUT_S for kind in FULL_OR_LIMPING)


def test_a_node_has_stayed_ready_only_if_it_did_not_step_aside_in_between():
    watch = ReadinessWatch({})
    watch.probes = [Probe(0, "n1", LEADER), Probe(0, "n2", FOLLOWER), Probe(1, "n2", STEPPED_ASIDE)]
    watch.probes += [Probe(2, "n1", LEADER), Probe(2, "n2", FOLLOWER)]

    assert [watch.has_stayed_ready(name, 1) for name in ("n1", "n2", "n3")] == [True, False, False]

    watch.probes.append(Probe(3, "n2", FOLLOWER))

    assert watch.has_stayed_ready("n2", 1)
