"""Who is waited for once a command has ended: worked out before anything runs."""

import signal
from math import inf

import pytest

from gorilla.cli.run.plan import REPORT_AFTER_S, SETTLE_S, Leftovers, deadly_signal


def aftermath(*, waits_for_all=False):
    return Leftovers(waits_for_all=waits_for_all)


@pytest.mark.parametrize(
    ("code", "number"),
    [(0, None), (1, None), (128, None), (255, None), (137, 9), (143, 15), (130, 2), (145, None)],
)
def test_an_exit_code_tells_of_a_signal_that_ends_a_process(code, number):
    assert deadly_signal(code) == number


@pytest.mark.parametrize("code", [0, 1, 127, 255])
def test_a_command_that_ended_by_itself_leaves_what_it_left_alone(code):
    run = aftermath()
    run.end(10, code)

    assert not run.stops_waiting(10)
    assert run.wake_s() == 10 + SETTLE_S
    assert run.stops_waiting(10 + SETTLE_S)


@pytest.mark.parametrize("code", [128 + signal.SIGKILL, 128 + signal.SIGTERM])
def test_what_a_killed_command_left_is_waited_for_and_told_once(code):
    run = aftermath()
    run.end(10, code)

    assert not run.stops_waiting(1000)
    assert run.wake_s() == 10 + REPORT_AFTER_S
    assert [run.is_report_due(t) for t in (10, 10 + REPORT_AFTER_S, 100)] == [False, True, False]
    assert run.wake_s() == inf


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT])
def test_who_was_told_to_end_has_not_ended_by_itself(number):
    run = aftermath()
    run.signalled(5, number)
    run.end(10, 0)

    assert not run.stops_waiting(1000)


def test_a_signal_that_we_hear_just_after_the_command_counts():
    run = aftermath()
    run.end(10, 0)
    assert not run.stops_waiting(10 + SETTLE_S / 2)

    run.signalled(10 + SETTLE_S / 2, signal.SIGTERM)

    assert not run.stops_waiting(1000)


def test_who_asks_for_all_waits_for_all_without_a_word():
    run = aftermath(waits_for_all=True)
    run.end(10, 0)

    assert not run.stops_waiting(1000)
    assert run.wake_s() == inf


def test_who_asks_again_is_answered_at_once():
    run = aftermath()
    run.signalled(5, signal.SIGINT)
    assert not run.is_report_due(5)

    run.signalled(5.5, signal.SIGINT)
    assert run.is_report_due(5.5)

    run.signalled(5.6, signal.SIGINT)
    assert not run.is_report_due(100)  # they know already
    run.end(200, 0)
    assert run.is_report_due(200 + REPORT_AFTER_S)  # others are left now


def test_a_command_that_reads_its_files_again_is_not_waited_for_in_words():
    run = aftermath()
    run.signalled(5, signal.SIGHUP)
    run.signalled(6, signal.SIGHUP)

    assert run.wake_s() == inf
