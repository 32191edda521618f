"""However a command is terminated, its lock is held until its last process has exited."""

import os
import random
import signal
import subprocess
import sys
import time

import pytest

from gorilla.cli.run.processes import iter_descendants
from tests.support.cli.guarded import beating, beats, is_alive
from tests.support.cli.runs import Gorilla, ended
from tests.support.cli.terminals import Terminal
from tests.support.cluster.real_cluster import call, running_nodes
from tests.support.network.lines import Lines, State
from tests.support.stress.run_safety import running_safety
from tests.support.waiting import until

pytestmark = pytest.mark.e2e

MOMENTS_MS = range(0, 1000, 100)

DEPLOY_SCRIPT = """
import signal, time
told = []
signal.signal(signal.SIGTERM, lambda *_: told.append(1))
print("old: applies", flush=True)
while not told:
    time.sleep(0.01)
time.sleep(1.5)
print("old: applied", flush=True)
"""


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with running_nodes(tmp_path_factory.mktemp("node"), count=1) as nodes:
        yield nodes


@pytest.fixture
def gorilla(nodes, tmp_path):
    (tmp_path / "apply.py").write_text(DEPLOY_SCRIPT)
    with Gorilla([nodes.url("n1")], tmp_path) as gorilla:
        yield gorilla


def terminate_wrapper(run):
    run.terminate()


def terminate_every_process(run):
    """Signal every process in turn, as ``systemctl stop`` or a container's init may."""
    for pid in [*reversed(list(iter_descendants(run.pid))), run.pid]:
        os.kill(pid, signal.SIGTERM)


@pytest.mark.parametrize("cancel", [terminate_wrapper, terminate_every_process])
@pytest.mark.parametrize("script", ["{apply}; echo no", "trap 'exit 0' TERM; {apply} & wait"])
@pytest.mark.in_turn("cancel")
def test_next_run_starts_only_after_all_processes_of_a_cancelled_run_have_exited(
    script, cancel, gorilla
):
    log = gorilla.directory / "log"
    script = script.format(apply=f"'{sys.executable}' -S apply.py >> log")
    first = gorilla.start("run", "deploy", "--", "sh", "-c", script)
    until(lambda: log.exists() and "applies" in log.read_text(), "the first deployment works")
    second = gorilla.start("run", "deploy", "--", "sh", "-c", "echo new: begins >> log")
    gorilla.until_queued("deploy")

    cancel(first)

    assert ended(first).returncode == (143 if "no" in script else 0)
    assert ended(second).returncode == 0
    assert log.read_text().splitlines() == ["old: applies", "old: applied", "new: begins"]


def test_killing_the_wrapper_after_sigterm_leaves_no_child_process_running(gorilla):
    # As `docker stop` does with a process that is slow to exit.
    command = beating(gorilla.directory, "stubborn", "daemon", "nest")
    run = gorilla.start("run", "slow", "--timeout", "4", "--", *command)
    until(lambda: len(beats(gorilla.directory)) == 6, "all processes beat")
    pids = list(beats(gorilla.directory))
    second = gorilla.start("run", "slow", "--", "sh", "-c", "date +%s.%N > next")
    gorilla.until_queued("slow")

    run.terminate()
    time.sleep(1)
    assert run.poll() is None
    run.kill()

    assert ended(second).returncode == 0
    assert not any(map(is_alive, pids))


def test_sigterm_at_any_moment_leaves_no_process_running_and_no_lock_held(gorilla):
    for moment_ms in MOMENTS_MS:
        run = gorilla.start("run", "moment", "--", "sh", "-c", "echo $$ >> pids; sleep 60; :")
        time.sleep(moment_ms / 1000)
        run.terminate()
        time.sleep(0.05)
        run.terminate()
        done = ended(run)
        assert done.returncode in {143, -signal.SIGTERM}, (moment_ms, done)
        assert "Traceback" not in done.stderr, moment_ms
        assert gorilla.show("moment")["held"] is False, moment_ms
    path = gorilla.directory / "pids"
    assert not any(
        is_alive(int(pid)) for pid in (path.read_text() if path.exists() else "").split()
    )


def test_signals_during_the_release_do_not_leave_the_lock_held(nodes, gorilla):
    tunnels = Lines(nodes.http)
    script = "touch begun; while ! [ -e go ]; do sleep 0.02; done"
    words = ["run", "released", "--deadline", "20", "--", "sh", "-c", script]
    run = gorilla.start(*words, urls=tunnels.urls)
    until((gorilla.directory / "begun").exists, "the command runs")
    tunnels.set(State.DROPPING)
    (gorilla.directory / "go").touch()
    with pytest.raises(subprocess.TimeoutExpired):
        run.wait(1.5)
    run.terminate()
    run.terminate()
    time.sleep(0.5)
    tunnels.set(State.OPEN)
    done = ended(run, 60)
    tunnels.close()

    assert done.returncode in {0, 143}
    assert "Traceback" not in done.stderr
    assert gorilla.show("released")["held"] is False


@pytest.mark.parametrize("verb", ["run", "elect"])
def test_command_that_exceeds_max_runtime_exits_with_124(verb, gorilla):
    script = "trap '' TERM; sleep 60 & echo $! > inner; wait; sleep 60"
    limits = ["--max-runtime", "1", "--kill-after", "0.5"]
    done = gorilla(verb, f"hangs-{verb}", *limits, "--", "sh", "-c", script)

    assert done.returncode == 124
    assert "the --max-runtime has passed; the command is asked to stop" in done.stderr
    assert not is_alive(int((gorilla.directory / "inner").read_text()))


def test_elect_with_wait_all_leads_until_all_descendants_have_exited(gorilla):
    script = "(sleep 1.5; touch late) > /dev/null 2>&1 & exit 5"
    done = gorilla("elect", "all", "--wait-all", "--", "sh", "-c", script)

    assert (done.returncode, done.stderr) == (5, "")
    assert (gorilla.directory / "late").exists()


SERVER_SCRIPT = """
import signal, subprocess, sys
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
unblock = lambda: signal.pthread_sigmask(signal.SIG_SETMASK, ())
task = "echo $$ > worker; read line; exit 0"
worker = subprocess.Popen(["sh", "-c", task], stdin=subprocess.PIPE, preexec_fn=unblock)
signal.sigwait({signal.SIGTERM})
if sys.argv[1] == "warm":
    worker.stdin.close()
print("the worker ended with", worker.wait())
"""


def start_with_worker(gorilla, *words):
    """Start ``gorilla``; return it and the id of the process that writes the file ``worker``."""
    (gorilla.directory / "server.py").write_text(SERVER_SCRIPT)
    run, path = gorilla.start(*words), gorilla.directory / "worker"
    until(lambda: path.exists() and path.read_text().endswith("\n"), "the worker runs")
    return run, int(path.read_text())


@pytest.mark.parametrize("verb", ["run", "elect"])
def test_signal_command_only_lets_a_server_finish_its_workers_task(verb, gorilla):
    server = (sys.executable, "-S", "server.py", "warm")
    run, _ = start_with_worker(gorilla, verb, "warm", "--signal-command-only", "--", *server)

    run.terminate()

    done = ended(run)
    assert (done.returncode, done.stdout) == (0, "the worker ended with 0\n")


def test_signal_command_only_passes_the_signal_to_workers_that_the_command_leaves(gorilla):
    script = "sleep 600 & echo $! > worker; wait"
    run, worker = start_with_worker(gorilla, "run", "left", "--signal-command-only", "-c", script)

    run.terminate()

    assert ended(run).returncode == 143
    assert not is_alive(worker)
    assert gorilla.show("left")["held"] is False


def test_signal_command_only_still_stops_every_process_when_the_lock_is_lost(gorilla):
    options = ("--signal-command-only", "--timeout", "600", "--kill-after", "60")
    server = (sys.executable, "-S", "server.py", "stubborn")
    run, _ = start_with_worker(gorilla, "run", "lost", *options, "--", *server)

    assert call(gorilla.urls[0], "DELETE", "/api/v1/locks/lost?reason=test").status == 200

    done = ended(run)
    assert (done.returncode, done.stdout) == (79, f"the worker ended with {-signal.SIGTERM}\n")


def test_elect_stops_leading_when_its_terminal_is_closed(gorilla):
    terminal = Terminal(
        gorilla.directory,
        *("bash", "--norc", "--noprofile", "-i"),
        GORILLA_ENDPOINTS=",".join(gorilla.urls),
    )
    terminal.wait_for(b"prompt> ")
    elect = f"{sys.executable} -m gorilla.cli elect desk --restart"
    terminal.type(f"{elect} -- sh -c 'echo $PPID >> terms; exec sleep 60'\n".encode())
    terms = gorilla.directory / "terms"
    until(lambda: terms.exists() and terms.read_text().endswith("\n"), "it leads")

    terminal.hang_up()

    [guard] = map(int, terms.read_text().split())
    until(lambda: not is_alive(guard), "nobody looks after a command any more")
    assert gorilla.show("elections%2Fdesk")["held"] is False


@pytest.mark.parametrize("program", ["gorilla.cli", "tests.support.stress.early_run"])
@pytest.mark.long  # repeats a round of test_run_safety.py, to test the checker
def test_safety_test_detects_a_release_before_the_descendants_have_exited(program, tmp_path):
    with running_safety(tmp_path, random.Random(1), 3.0, program) as safety:
        measured = safety.round("command killed")

    late = {one.kind for one in measured if one.after_beat_s <= 0}
    assert late == (set() if program == "gorilla.cli" else {"tree"})
