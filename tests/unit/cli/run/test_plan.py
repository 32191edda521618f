"""When the guard terminates its command, and for which processes it waits."""

import signal
from math import inf

import pytest
from hypothesis import given, strategies as st

from gorilla.cli.run.plan import (
    LATE_SIGNAL_WAIT_S,
    LEASE_EXTENSION_WINDOW_S_MIN,
    LEFTOVER_REPORT_DELAY_S,
    DueSignal,
    LeftoverProcessTracker,
    TerminationPlan,
    TerminationReason,
    TerminationTiming,
    compute_timing,
    signal_from_exit_code,
)
from gorilla.client.core.lease import EXTEND_AFTER_LEASE_FRACTION

TIMING = TerminationTiming(kill_after_s=10, margin_s=1)


def test_one_minute_lease_has_ten_seconds_of_grace_and_a_clock_margin():
    timing = compute_timing(60)

    assert (timing.kill_after_s, timing.margin_s) == (10, 1.2)
    assert timing.sigterm_time_s(100) == pytest.approx(88.8)
    assert timing.sigkill_time_s(100) == pytest.approx(98.8)


def test_short_lease_uses_a_quarter_of_its_length_as_grace_period():
    assert compute_timing(4) == TerminationTiming(kill_after_s=1, margin_s=0.5)


def test_clock_margin_grows_with_the_lease():
    assert compute_timing(86_400).margin_s == pytest.approx(1728)


@pytest.mark.parametrize(("timeout_s", "kill_after_s"), [(1, None), (2, None), (10, 7), (60, 60)])
def test_too_short_lease_is_rejected_with_the_minimum_length(timeout_s, kill_after_s):
    with pytest.raises(ValueError, match=r"use ([0-9.]+) s or more") as refused:
        compute_timing(timeout_s, kill_after_s)

    least_s = float(str(refused.value).partition("use ")[2].split()[0])
    compute_timing(least_s, kill_after_s)
    with pytest.raises(ValueError, match="use "):
        compute_timing(least_s - 0.2, kill_after_s)


@given(timeout_s=st.floats(0.1, 100_000), kill_after_s=st.none() | st.floats(0, 100_000))
def test_every_accepted_lease_leaves_time_to_extend_before_sigterm(timeout_s, kill_after_s):
    try:
        timing = compute_timing(timeout_s, kill_after_s)
    except ValueError:
        return
    extends_s = timeout_s * EXTEND_AFTER_LEASE_FRACTION
    assert timing.sigterm_time_s(timeout_s) - extends_s >= LEASE_EXTENSION_WINDOW_S_MIN * 0.999
    assert timing.margin_s >= 0.02 * timeout_s


def test_no_signal_is_due_while_the_lease_is_extended():
    plan = TerminationPlan(TIMING, deadline_s=60)

    for now_s in range(0, 1000, 20):
        plan.extend(now_s + 60)
        assert plan.due_signal(now_s) is None
        assert plan.next_wakeup_s() == now_s + 49


def test_unextended_lease_causes_one_sigterm_and_then_repeated_sigkill():
    plan = TerminationPlan(TIMING, deadline_s=60)

    assert [plan.due_signal(t) for t in (48.9, 49, 49.1, 58.9)] == [
        None,
        DueSignal.TERM,
        None,
        None,
    ]
    assert plan.why is TerminationReason.DEADLINE
    assert plan.next_wakeup_s() == 59
    assert [plan.due_signal(t) for t in (59, 59.1, 61)] == [DueSignal.KILL] * 3


def test_late_extension_does_not_cancel_a_termination():
    plan = TerminationPlan(TIMING, deadline_s=60)
    plan.due_signal(50)

    plan.extend(200)

    assert plan.due_signal(59.9) is None
    assert plan.due_signal(60) is DueSignal.KILL


def test_lost_lock_allows_the_full_grace_period_before_sigkill():
    plan = TerminationPlan(TIMING, deadline_s=60)
    plan.terminate(5, TerminationReason.LOST)

    assert [plan.due_signal(t) for t in (5, 14.9, 15)] == [DueSignal.TERM, None, DueSignal.KILL]


def test_termination_late_in_the_lease_still_sends_sigkill_before_the_lease_ends():
    plan = TerminationPlan(TIMING, deadline_s=60)
    plan.terminate(48, TerminationReason.WRAPPER_GONE)

    assert [plan.due_signal(t) for t in (48, 57.9, 58)] == [DueSignal.TERM, None, DueSignal.KILL]


def test_late_wakeup_skips_sigterm_and_kills_at_once():
    plan = TerminationPlan(TIMING, deadline_s=60)

    assert plan.due_signal(59.5) is DueSignal.KILL


def test_first_termination_reason_is_kept():
    plan = TerminationPlan(TIMING, deadline_s=60)
    plan.terminate(5, TerminationReason.LOST)
    plan.terminate(6, TerminationReason.WRAPPER_GONE)

    assert plan.why is TerminationReason.LOST


@given(
    events=st.lists(
        st.tuples(st.floats(0, 50), st.sampled_from(["extend", "look", "end"])), max_size=30
    )
)
def test_sigkill_is_due_before_the_end_of_every_lease_whatever_happened(events):
    plan = TerminationPlan(TIMING, deadline_s=60)
    now_s = 0.0
    for pause_s, what in events:
        now_s += pause_s
        if what == "extend" and plan.why is None and now_s < plan.deadline_s:
            plan.extend(now_s + 60)
        elif what == "end":
            plan.terminate(now_s, TerminationReason.LOST)
        step = plan.due_signal(now_s)
        assert (step is DueSignal.KILL) >= (now_s >= plan.deadline_s - TIMING.margin_s)
        assert plan.next_wakeup_s() <= plan.deadline_s - TIMING.margin_s < inf


def make_tracker(*, waits_for_all=False):
    return LeftoverProcessTracker(waits_for_all=waits_for_all)


@pytest.mark.parametrize(
    ("code", "number"),
    [(0, None), (1, None), (128, None), (255, None), (137, 9), (143, 15), (130, 2), (145, None)],
)
def test_exit_code_above_128_maps_to_its_fatal_signal(code, number):
    assert signal_from_exit_code(code) == number


@pytest.mark.parametrize("code", [0, 1, 127, 255])
def test_leftover_processes_of_a_command_that_exited_by_itself_are_not_awaited(code):
    run = make_tracker()
    run.record_exit(10, code)

    assert not run.should_stop_waiting(10)
    assert run.next_wakeup_s() == 10 + LATE_SIGNAL_WAIT_S
    assert run.should_stop_waiting(10 + LATE_SIGNAL_WAIT_S)


@pytest.mark.parametrize("code", [128 + signal.SIGKILL, 128 + signal.SIGTERM])
def test_leftover_processes_of_a_killed_command_are_awaited_and_reported_once(code):
    run = make_tracker()
    run.record_exit(10, code)

    assert not run.should_stop_waiting(1000)
    assert run.next_wakeup_s() == 10 + LEFTOVER_REPORT_DELAY_S
    assert [run.is_report_due(t) for t in (10, 10 + LEFTOVER_REPORT_DELAY_S, 100)] == [
        False,
        True,
        False,
    ]
    assert run.next_wakeup_s() == inf


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT])
def test_leftover_processes_are_awaited_after_a_termination_signal_even_on_exit_code_0(number):
    run = make_tracker()
    run.record_signal(5, number)
    run.record_exit(10, 0)

    assert not run.should_stop_waiting(1000)


def test_leftover_processes_are_awaited_if_a_signal_arrives_just_after_the_command_exits():
    run = make_tracker()
    run.record_exit(10, 0)
    assert not run.should_stop_waiting(10 + LATE_SIGNAL_WAIT_S / 2)

    run.record_signal(10 + LATE_SIGNAL_WAIT_S / 2, signal.SIGTERM)

    assert not run.should_stop_waiting(1000)


def test_wait_all_option_awaits_leftover_processes_without_reporting_them():
    run = make_tracker(waits_for_all=True)
    run.record_exit(10, 0)

    assert not run.should_stop_waiting(1000)
    assert run.next_wakeup_s() == inf


def test_second_ctrl_c_reports_the_running_processes_at_once():
    run = make_tracker()
    run.record_signal(5, signal.SIGINT)
    assert not run.is_report_due(5)

    run.record_signal(5.5, signal.SIGINT)
    assert run.is_report_due(5.5)

    run.record_signal(5.6, signal.SIGINT)
    assert not run.is_report_due(100)  # already reported
    run.record_exit(200, 0)
    assert run.is_report_due(200 + LEFTOVER_REPORT_DELAY_S)  # others are left now


def test_sighup_to_a_running_command_schedules_no_report_of_running_processes():
    run = make_tracker()
    run.record_signal(5, signal.SIGHUP)
    run.record_signal(6, signal.SIGHUP)

    assert run.next_wakeup_s() == inf


@pytest.mark.parametrize("code", [1, 128 + signal.SIGKILL])
@pytest.mark.parametrize("was_reloaded", [False, True])
def test_leftovers_of_a_failed_leader_are_terminated(code, was_reloaded):
    run = LeftoverProcessTracker(waits_for_all=False, is_election=True)
    if was_reloaded:
        run.record_signal(5, signal.SIGHUP)
    run.record_exit(10, code)

    assert not run.should_terminate(10)  # a request to stop may still be on its way
    assert run.next_wakeup_s() == 10 + LATE_SIGNAL_WAIT_S
    assert run.should_terminate(10 + LATE_SIGNAL_WAIT_S)
    assert not run.should_stop_waiting(1000)


@pytest.mark.parametrize("case", ["run", "wait-all", "success", "stopped"])
def test_other_leftovers_are_not_terminated(case):
    run = LeftoverProcessTracker(waits_for_all=case == "wait-all", is_election=case != "run")
    run.record_exit(10, 0 if case == "success" else 1)
    if case == "stopped":
        run.record_stop_request()

    assert not run.should_terminate(1000)
