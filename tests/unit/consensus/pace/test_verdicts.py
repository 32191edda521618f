"""The rules by which a slow node steps aside; tests/simulation tries them on whole clusters."""

import math

import msgspec
import pytest

from gorilla.consensus.pace.handovers import (
    PAUSE_S_MAX,
    QUIET_S,
    HandoverPauses,
    find_faster_followers,
    find_slower_followers,
)
from gorilla.consensus.pace.lag import LagJudge, LagMeter, PeerLag, find_majority_lag_s
from gorilla.consensus.pace.samples import RecentSamples
from gorilla.consensus.pace.signals import (
    Echo,
    HandoverCount,
    Query,
    Report,
    build_signal_message,
    decode_signal,
)
from gorilla.consensus.pace.suspicion import TEST_BYTES_MIN, LeaderSuspicion


def report(sync_s, *, is_lagging=False):
    return Report(0.0, sync_s, is_lagging, suspects_leader=False, handovers=HandoverCount())


def sample_times(start_s, end_s, step_s=0.25):
    return [start_s + step * step_s for step in range(round((end_s - start_s) / step_s) + 1)]


def judge_for(judge, start_s, end_s, lag_s, majority_lag_s):
    for now_s in sample_times(start_s, end_s):
        judge.judge(now_s, lag_s, majority_lag_s)
    return judge.is_lagging


def test_a_value_lasts_only_when_enough_samples_over_enough_time_reach_it():
    samples = RecentSamples(count=3, span_s=2.0)
    lasting = []
    for now_s, value in ((0, 0.1), (5, 0.6), (6, 0.7), (6.5, 0.8), (7, 0.9)):
        samples.add(now_s, value)
        lasting.append(samples.lasting)
    assert lasting == [0.0, 0.0, 0.1, 0.1, 0.6]

    samples.drop_outdated(40)
    assert (samples.lasting, samples.highest) == (0.0, None)


def test_lag_is_the_age_of_the_oldest_stamp_whose_commit_index_is_not_applied():
    meter = LagMeter(heartbeat_s=0.125)
    meter.record_stamp(1.0)
    meter.record_stamp(2.0)
    assert meter.measure(3.0, applied_index=9) is None  # as under a leader of an earlier release

    meter.record_echo(Echo(1.0, 10, HandoverCount()))
    assert meter.measure(3.0, applied_index=9) == 1.75
    assert meter.measure(3.0, applied_index=10) == 0.75
    meter.record_echo(Echo(2.0, 10, HandoverCount()))
    assert meter.measure(3.0, applied_index=10) == 0.0


def test_an_old_reply_does_not_prove_that_a_follower_is_still_fast():
    reply = PeerLag(queried_s=10.0, lag_s=0.0)
    assert (reply.upper_bound_s(10.3), reply.upper_bound_s(13.5)) == (0.0, 3.0)


def test_a_late_reply_counts_from_its_arrival_only_if_its_sender_did_not_lag():
    fast, lagging = (PeerLag(10.0, lag_s, round_trip_s=3.0) for lag_s in (0.0, 1.0))
    assert (fast.upper_bound_s(13.25), lagging.upper_bound_s(13.25)) == (0.0, 3.75)


def test_the_majority_lag_is_unknown_without_a_quorum_of_peers():
    assert find_majority_lag_s([0.0, 9.0, 0.2, 0.1], quorum=3) == 0.2
    assert find_majority_lag_s([0.0], quorum=2) == math.inf


@pytest.mark.parametrize(
    ("seconds", "lag_s", "majority_lag_s", "steps_aside"),
    [
        (1.0, 2.0, 0.0, True),
        (0.75, 9.0, 0.0, False),
        (9.0, 1.2, 0.0, False),
        (9.0, 7.0, 2.0, False),
        (9.0, 9.0, 2.0, True),
        (9.0, 99.0, math.inf, False),
    ],
)
def test_a_follower_steps_aside_for_a_lasting_lag_far_above_the_majority(
    seconds, lag_s, majority_lag_s, steps_aside
):
    assert judge_for(LagJudge(), 0, seconds, lag_s, majority_lag_s) is steps_aside


def test_a_follower_returns_five_seconds_after_it_has_caught_up():
    judge = LagJudge()
    judge_for(judge, 0, 2, 3.0, 0.0)
    assert judge_for(judge, 2.25, 6.75, 0.0, 0.0)
    assert not judge_for(judge, 7, 7, 0.0, 0.0)


@pytest.mark.parametrize("majority_lag_s", [2.0, math.inf])
def test_a_follower_returns_at_once_when_the_majority_is_no_longer_fast(majority_lag_s):
    judge = LagJudge()
    judge_for(judge, 0, 2, 3.0, 0.0)
    assert not judge_for(judge, 2.25, 2.25, 3.0, majority_lag_s)


@pytest.mark.parametrize(
    ("earlier_lag_s", "majority_lag_s", "is_aside"),
    [(3.0, 0.0, True), (0.0, 0.0, False), (3.0, math.inf, False)],
)
def test_an_absence_is_prolonged_only_if_it_has_begun_and_the_majority_is_fast(
    earlier_lag_s, majority_lag_s, is_aside
):
    judge = LagJudge()
    judge_for(judge, 0, 2, earlier_lag_s, 0.0)
    for now_s in sample_times(2.25, 20):
        judge.prolong_absence(now_s)
        judge.judge(now_s, 0.0, majority_lag_s)
    assert judge.is_lagging is is_aside


def test_a_follower_stays_aside_while_the_majority_is_twice_as_fast():
    judge = LagJudge()
    judge_for(judge, 0, 2, 5.0, 0.0)
    assert judge_for(judge, 2.25, 3, 5.0, 2.0)


def test_only_followers_with_known_and_far_shorter_syncs_are_faster():
    reports = {
        "fast": report(0.002),
        "similar": report(0.2),
        "idle": report(None),
        "lagging": report(0.002, is_lagging=True),
        "slower": report(3.0),
    }
    assert find_faster_followers(0.6, reports) == ["fast"]
    assert find_faster_followers(0.09, reports) == []
    assert find_slower_followers(0.6, reports) == ["slower"]
    assert find_slower_followers(None, reports) == []


def test_pauses_between_handovers_double_up_to_a_bound():
    pauses = HandoverPauses()
    times = [now_s for now_s in range(2_000) if pauses.start_if_due(now_s, now_s)]
    assert times == [0, 15, 45, 105, 225, 465, 945, 945 + PAUSE_S_MAX, 945 + 2 * PAUSE_S_MAX]


def test_the_next_leader_keeps_the_pause_and_resets_it_after_a_quiet_period():
    old_leader, new_leader = HandoverPauses(), HandoverPauses()
    new_leader.adopt(HandoverCount(term=7, count=5), now_s=0)
    old_leader.adopt(new_leader.handovers, now_s=0)
    new_leader.record_fast_leader(8, now_s=40)
    new_leader.record_slow_leader()
    assert not new_leader.start_if_due(8, now_s=49)
    new_leader.record_fast_leader(8, now_s=50)

    new_leader.record_fast_leader(8, now_s=49 + QUIET_S)
    assert new_leader.handovers.count == 5
    new_leader.record_fast_leader(8, now_s=50 + QUIET_S)
    new_leader.adopt(old_leader.handovers, now_s=111)  # an outdated count does not come back
    assert new_leader.start_if_due(8, now_s=112)
    assert new_leader.handovers == HandoverCount(8, 1)


def test_the_time_as_a_follower_is_no_quiet_period():
    pauses = HandoverPauses()
    pauses.record_fast_leader(6, now_s=0)
    pauses.adopt(HandoverCount(term=7, count=4), now_s=1)
    pauses.record_fast_leader(9, now_s=120)
    assert pauses.handovers.count == 4


def suspects_leader(
    *, lag_s=0.7, silence_s=0.1, step_s=0.25, plain_s=0.0, padded_s=0.01, sync_s=0.001, now_s=2.5
):
    suspicion = LeaderSuspicion()
    for sampled_s in sample_times(0, 2, step_s):
        suspicion.record_sample(sampled_s, lag_s, silence_s)
    assert suspicion.start_test_if_due(2.0, 2, plain_s) == TEST_BYTES_MIN
    suspicion.finish_test(2.0 + padded_s, padded_s)
    return suspicion.suspects_leader(now_s, sync_s)


def test_a_prompt_follower_with_a_fast_link_suspects_a_late_leader():
    assert suspects_leader()
    assert suspects_leader(lag_s=1.5, plain_s=0.3, padded_s=0.31)


OTHER_EXPLANATIONS = {
    "little lag": {"lag_s": 0.4},
    "a paused leader": {"lag_s": 3.0, "silence_s": 3.0},
    "an old test": {"now_s": 7.0},
    "a slow link": {"padded_s": 0.3},
    "a slow processor": {"step_s": 0.5},
    "a slow disk": {"sync_s": 0.15},
    "distance": {"lag_s": 1.0, "plain_s": 0.3, "padded_s": 0.31},
}


@pytest.mark.parametrize("explanation", OTHER_EXPLANATIONS)
def test_a_follower_does_not_suspect_the_leader_without_all_the_evidence(explanation):
    assert not suspects_leader(**OTHER_EXPLANATIONS[explanation])


def test_link_tests_are_rare_and_sized_by_the_leaders_traffic():
    suspicion = LeaderSuspicion()
    suspicion.record_sample(0.0, lag_s=1.0, silence_s=0.0)
    sizes = []
    for now_s, received in ((1, 10_000), (2, 10_000), (3, 10_000), (5, 10_000_000)):
        suspicion.count_bytes(received)
        sizes.append(suspicion.start_test_if_due(now_s, follower_count=2))
        suspicion.finish_test(now_s, round_trip_s=0.01)
    assert sizes == [4_000, 0, 4_000, 0]


def test_link_tests_do_not_pile_up_on_a_slow_link():
    suspicion = LeaderSuspicion()
    suspicion.record_sample(0.0, lag_s=1.0, silence_s=0.0)
    assert suspicion.start_test_if_due(1.0, follower_count=2)
    assert not suspicion.start_test_if_due(9.0, follower_count=2)

    suspicion.finish_test(9.0, round_trip_s=8.0)
    assert suspicion.start_test_if_due(9.0, follower_count=2)
    suspicion.finish_test(10.0, round_trip_s=1.0)
    assert not suspicion.start_test_if_due(18.0, follower_count=2)
    assert suspicion.start_test_if_due(19.0, follower_count=2)


def test_signals_survive_the_wire_and_those_of_later_releases_do_no_harm():
    query = Query(1.5, b"padding")
    message = msgspec.msgpack.decode(msgspec.msgpack.encode(build_signal_message(query)))
    assert decode_signal(message) == query
    assert decode_signal({"pace": [*message["pace"], "a later field"]}) == query
    assert decode_signal({"pace": ["a later signal", 1.5]}) is None
