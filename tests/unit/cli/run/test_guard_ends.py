"""Real processes: a command dies before its lease ends, whichever process is killed or stopped.

Instead of a cluster, the wrapper has a fake lease that is no longer extended after a while.
"""

import os
import signal

import pytest

from gorilla.client.core.clock import now_s
from tests.support.cli.guarded import LOST, beating, beats, is_alive, running, running_with
from tests.support.waiting import until

LEASE = {"timeout_s": 2.0, "kill_after_s": 0.4, "margin_s": 0.4}
KINDS = [(), ("stubborn", "daemon", "nest")]
PROCESSES = {(): 1, ("stubborn", "daemon", "nest"): 6}


def wait_for_processes(run, count):
    """Wait until a heartbeat program has all its processes; return the facts and their ids."""
    facts = run.facts()
    until(lambda: len(beats(run.directory)) == count, f"{count} processes beat")
    return facts, list(beats(run.directory))


def assert_dead_before(run, pids, deadline_s):
    until(lambda: not any(map(is_alive, pids)), "every process has ended")
    assert max(beats(run.directory).values()) < deadline_s


@pytest.mark.parametrize("kind", KINDS)
def test_command_and_descendants_are_killed_before_an_unextended_lease_ends(kind, tmp_path):
    with running(tmp_path, *beating(tmp_path, *kind), extended_for_s=1.0, **LEASE) as run:
        facts, pids = wait_for_processes(run, PROCESSES[kind])
        code = run.wait()
        assert not any(map(is_alive, pids))

    assert code == LOST
    deadline_s = facts["deadline_s"] + 2 / 3  # it was extended once
    assert deadline_s - 1.0 < max(beats(tmp_path).values()) < deadline_s
    assert "could not be extended in time; the command is asked to stop" in run.read_stderr()


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP])
@pytest.mark.in_turn("number")
def test_command_is_killed_in_time_if_the_wrapper_is_killed_or_stopped(number, kind, tmp_path):
    with running(tmp_path, *beating(tmp_path, *kind), **LEASE) as run:
        facts, pids = wait_for_processes(run, PROCESSES[kind])
        os.kill(facts["wrapper"], number)
        struck_s = now_s()
        assert_dead_before(run, pids, struck_s + 2.0)  # no later response can have extended it
        if number == signal.SIGSTOP:
            run.process.send_signal(signal.SIGCONT)
            assert run.wait() == LOST
            assert "could not be extended in time" in run.read_stderr()
        until(lambda: not is_alive(facts["guard"]), "the guard has ended")


@pytest.mark.parametrize("kind", KINDS)
def test_command_is_killed_at_once_if_the_guard_is_killed(kind, tmp_path):
    with running(tmp_path, *beating(tmp_path, *kind), **LEASE) as run:
        facts, pids = wait_for_processes(run, PROCESSES[kind])
        os.kill(facts["guard"], signal.SIGKILL)
        struck_s = now_s()
        code = run.wait()
        assert not any(map(is_alive, pids))

    assert code == LOST
    assert max(beats(tmp_path).values()) < struck_s + 1.0
    assert "the guard of the command was killed, so the command was killed too" in run.read_stderr()


def test_wrapper_kills_a_stopped_guard_and_the_command_before_the_lease_ends(tmp_path):
    command = beating(tmp_path, "stubborn", "daemon", "nest")
    with running(tmp_path, *command, extended_for_s=1.0, **LEASE) as run:
        facts, pids = wait_for_processes(run, 6)
        os.kill(facts["guard"], signal.SIGSTOP)
        code = run.wait()
        assert not any(map(is_alive, pids))
        assert not is_alive(facts["guard"])

    assert code == LOST
    assert max(beats(tmp_path).values()) < facts["deadline_s"] + 2 / 3
    assert "did not act in time, so both were killed" in run.read_stderr()


def test_command_dies_if_wrapper_and_guard_are_killed_together(tmp_path):
    with running(tmp_path, *beating(tmp_path, "stubborn"), **LEASE) as run:
        facts, (pid,) = wait_for_processes(run, 1)
        os.kill(facts["wrapper"], signal.SIGSTOP)  # so that it can't react first
        os.kill(facts["guard"], signal.SIGKILL)
        os.kill(facts["wrapper"], signal.SIGKILL)
        struck_s = now_s()
        until(lambda: not is_alive(pid), "the command has ended")

    assert max(beats(tmp_path).values()) < struck_s + 1.0


def test_lost_lock_terminates_the_command_with_the_configured_grace_period(tmp_path):
    lease = {"timeout_s": 60.0, "kill_after_s": 0.5, "margin_s": 1.0}
    command = beating(tmp_path, "stubborn", "daemon")
    with running(tmp_path, *command, lost_after_s=1.0, **lease) as run:
        facts, pids = wait_for_processes(run, 2)
        code = run.wait()
        assert not any(map(is_alive, pids))

    assert code == LOST
    lost_s = facts["deadline_s"] - 60 + 1
    assert lost_s + 0.4 < max(beats(tmp_path).values()) < lost_s + 2.5
    assert "the lock is lost; the command is asked to stop" in run.read_stderr()


def test_all_processes_of_a_rapidly_forking_command_are_killed_if_the_wrapper_dies(tmp_path):
    place = tmp_path / "beats"
    with running(tmp_path, *beating(tmp_path, "stubborn", "storm"), **LEASE) as run:
        facts = run.facts()
        until(lambda: len(list(place.iterdir())) >= 100, "a hundred processes")
        os.kill(facts["wrapper"], signal.SIGKILL)
        until(lambda: not is_alive(facts["guard"]), "the guard has ended")

        assert running_with(place) == []


def test_stopped_command_is_killed_when_the_lease_runs_out(tmp_path):
    with running(tmp_path, *beating(tmp_path, "stubborn"), extended_for_s=0.7, **LEASE) as run:
        _, (pid,) = wait_for_processes(run, 1)
        os.kill(pid, signal.SIGSTOP)

        assert run.wait() == LOST
        assert not is_alive(pid)


def test_command_that_exits_on_sigterm_is_not_killed(tmp_path):
    script = f"trap 'echo bye > {tmp_path}/bye; exit 0' TERM; while :; do sleep 0.05; done"
    with running(tmp_path, "sh", "-c", script, extended_for_s=0.7, **LEASE) as run:
        assert run.wait() == LOST

    assert (tmp_path / "bye").read_text() == "bye\n"
    assert "Ended(code=0, why=<TerminationReason.DEADLINE" in run.read_stderr()


def test_command_is_not_started_if_the_lease_is_nearly_over(tmp_path):
    lease = {"timeout_s": 1.0, "kill_after_s": 0.6, "margin_s": 0.5}
    with running(tmp_path, "touch", str(tmp_path / "ran"), **lease) as run:
        assert run.wait() == LOST

    assert not (tmp_path / "ran").exists()
