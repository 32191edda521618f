"""Real processes: after a signal, a run ends only when all the command's descendants have
exited."""

import os
import signal
import sys

import pytest

from gorilla.client.core.clock import now_s
from tests.support.cli.guarded import LOST, beating, beats, is_alive, running
from tests.support.waiting import until

LEASE = {"timeout_s": 2.0, "kill_after_s": 0.4, "margin_s": 0.4}

STEP_SCRIPT = """
import os, signal, sys, time
path, seconds = sys.argv[1], float(sys.argv[2])
told = []
for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
    signal.signal(number, lambda number, _: told.append(number))
open(path + ".new", "w").write(str(os.getpid()))
os.rename(path + ".new", path)
while not told:
    time.sleep(0.01)
time.sleep(seconds)
open(path + ".done", "w").write(" ".join(str(int(number)) for number in told))
"""
"""A job step that, after a termination signal, finishes its work and then exits."""


def step_command(path, seconds=1.0):
    """Return the command line of a step that exits ``seconds`` after a signal."""
    return f"'{sys.executable}' -S '{path}.py' '{path}' {seconds}"


@pytest.fixture
def place(tmp_path):
    """The path to which a step writes its process id, and ``.done`` when it has finished."""
    path = tmp_path / "step"
    (tmp_path / "step.py").write_text(STEP_SCRIPT)
    return path


@pytest.mark.parametrize("shares_group", [False, True])
@pytest.mark.parametrize(
    ("script", "code"),
    [
        ("{step}; echo", 143),  # the shell dies, its step continues
        ("trap 'exit 0' TERM; {step} & wait", 0),
        ("trap 'exit 0' TERM; setsid {step} & wait; wait", 0),
    ],
)
@pytest.mark.in_turn("shares_group")
def test_run_after_sigterm_ends_when_the_last_descendant_exits(
    script, code, shares_group, place, tmp_path
):
    script = script.format(step=step_command(place))
    with running(tmp_path, "sh", "-c", script, shares_group=shares_group) as run:
        until(place.exists, "the step works")
        run.process.send_signal(signal.SIGTERM)
        if "setsid" in script:  # the first signal is for the command's process group
            until(
                lambda: "until these processes end: python" in run.read_stderr(),
                "who is waited for",
            )
            run.process.send_signal(signal.SIGTERM)
        assert run.wait() == code

    assert place.with_suffix(".done").exists()


@pytest.mark.parametrize("victim", ["command", "step"])
def test_run_of_a_killed_command_ends_when_the_last_descendant_exits(victim, place, tmp_path):
    left = "sleep 60 & echo $! > inner"
    # A shell's exit code shows that a signal killed its child.
    script = f"{left}; sh -c 'echo $$ > victim; exec sleep 60'; exit $?"
    with running(tmp_path, "sh", "-c", f"echo $$ > command; {script}") as run:
        until(lambda: (tmp_path / "victim").exists() and (tmp_path / "victim").read_text(), "runs")
        inner = int((tmp_path / "inner").read_text())
        name = "victim" if victim == "step" else "command"
        os.kill(int((tmp_path / name).read_text()), signal.SIGKILL)
        until(lambda: "was ended by SIGKILL" in run.read_stderr(), "who is waited for is told")
        assert f"sleep ({inner})" in run.read_stderr()
        assert run.process.poll() is None
        run.process.send_signal(signal.SIGTERM)  # which reaches all that is left
        assert run.wait() == 137
        assert not is_alive(inner)

    assert run.read_stderr().count("the lock is held until these processes end") == 1


def test_descendants_are_awaited_if_sigterm_reaches_the_command_before_the_wrapper(place, tmp_path):
    # As `systemctl stop` does: it signals every process, in the order in which it finds them.
    script = f"trap 'exit 0' TERM; echo $$ > command; {step_command(place)} & wait"
    with running(tmp_path, "sh", "-c", script) as run:
        until(place.exists, "the step works")
        os.kill(int(place.read_text()), signal.SIGTERM)
        os.kill(int((tmp_path / "command").read_text()), signal.SIGTERM)
        run.process.send_signal(signal.SIGTERM)
        assert run.wait() == 0

    assert place.with_suffix(".done").exists()


def test_stopped_descendant_is_continued_to_handle_sigterm(tmp_path):
    script = "sleep 60 & echo $! > inner; kill -STOP $!; touch begun; wait"
    with running(tmp_path, "sh", "-c", script) as run:
        until((tmp_path / "begun").exists, "the command runs")
        run.process.send_signal(signal.SIGTERM)
        assert run.wait() == 143
        assert not is_alive(int((tmp_path / "inner").read_text()))


def test_zombie_descendant_does_not_keep_the_run_alive(tmp_path):
    unreaped = (
        "import os, time; os.fork() or os._exit(0); open('begun', 'w').close(); time.sleep(60)"
    )
    script = f'{sys.executable} -S -c "{unreaped}" & echo $! > inner; wait'
    with running(tmp_path, "sh", "-c", script) as run:
        until((tmp_path / "begun").exists, "it has a child that ended")
        run.process.send_signal(signal.SIGTERM)
        assert run.wait() == 143
        assert not is_alive(int((tmp_path / "inner").read_text()))


@pytest.mark.parametrize("strike", ["lease", "wrapper", "guard"])
def test_awaited_descendants_are_killed_when_the_lock_is_no_longer_held(strike, tmp_path):
    extended_s = 3.0 if strike == "lease" else 1e9
    script = f"{' '.join(beating(tmp_path, 'stubborn', 'daemon', 'nest'))}; echo"
    with running(tmp_path, "sh", "-c", script, extended_for_s=extended_s, **LEASE) as run:
        facts = run.facts()
        until(lambda: len(beats(tmp_path)) == 6, "all processes beat")
        pids = list(beats(tmp_path))
        run.process.send_signal(signal.SIGTERM)
        until(lambda: "was ended by SIGTERM" in run.read_stderr(), "who is waited for is told")
        struck_s = now_s()
        if strike != "lease":
            os.kill(facts[strike], signal.SIGKILL)
        if strike != "wrapper":
            assert run.wait() == LOST
        until(lambda: not any(map(is_alive, pids)), "every process has ended")

    assert max(beats(tmp_path).values()) < struck_s + 3.0 + 2.0


@pytest.mark.parametrize("script", ["sleep 60", "sleep 60 & sleep 60 & exit 0"])
def test_max_runtime_terminates_the_command_and_its_descendants(script, tmp_path):
    orders = {"waits_for_all": True, "max_runtime_s": 1.0}
    with running(tmp_path, "sh", "-c", script, **orders) as run:
        assert run.wait() == LOST

    assert "Ended(code=" in run.read_stderr()
    assert "why=<TerminationReason.OVERDUE" in run.read_stderr()
    assert "the --max-runtime has passed; the command is asked to stop" in run.read_stderr()


def test_wrapper_kills_a_stopped_guard_after_the_max_runtime(tmp_path):
    with running(tmp_path, *beating(tmp_path, "stubborn"), max_runtime_s=1.0) as run:
        until(lambda: beats(tmp_path), "the command beats")
        os.kill(run.facts()["guard"], signal.SIGSTOP)
        (pid,) = beats(tmp_path)
        assert run.wait() == LOST
        assert not is_alive(pid)

    assert "did not act in time, so both were killed" in run.read_stderr()


@pytest.mark.long  # a large size
def test_thousands_of_leftover_processes_are_awaited_and_can_be_terminated(tmp_path):
    count = 2000
    many = f"""
import os, signal, time
for _ in range({count}):
    if os.fork() == 0:
        signal.pause()
open("begun", "w").close()
signal.pause()
"""
    with running(tmp_path, sys.executable, "-S", "-c", many) as run:
        until((tmp_path / "begun").exists, "all run", 60)
        run.process.send_signal(signal.SIGUSR2)  # to the command alone
        until(lambda: "and others" in run.read_stderr(), "some of them are named", 60)
        run.process.send_signal(signal.SIGTERM)
        assert run.wait(90) == 128 + signal.SIGUSR2
