"""Shell features beyond one lock: checkpoints, labels, several locks, outcomes, keep-alive."""

import json
import os
import random
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.cli import invoking
from tests.support.cli.guarded import is_alive, running_with
from tests.support.cli.runs import Gorilla, ended
from tests.support.cluster.real_cluster import acquire, call, running_nodes
from tests.support.seeds import SEED
from tests.support.selection import sized
from tests.support.waiting import until

pytestmark = pytest.mark.e2e

AWAIT_GO = "while ! [ -e go ]; do sleep 0.02; done"


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    with running_nodes(tmp_path_factory.mktemp("nodes"), count=1) as nodes:
        yield nodes.url("n1")


@pytest.fixture
def gorilla(url, tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", f"{Path(sys.executable).parent}:{os.environ['PATH']}")
    with Gorilla([url], tmp_path) as gorilla:
        yield gorilla


@pytest.fixture
def ask(url):
    """Return a function that runs a command in this process."""
    return lambda *words, **more: invoking.gorilla(*words, GORILLA_ENDPOINTS=url, **more)


def lines(gorilla, name):
    path = gorilla.directory / name
    return path.read_text().splitlines() if path.exists() else []


def force_release(url, resource):
    call(url, "DELETE", f"/api/v1/locks/{resource}?reason=no%20wait%20for%20its%20timeout")


# -- checkpoints


def test_a_long_job_that_is_killed_at_random_finishes_from_its_checkpoints(gorilla, url):
    steps, chance = sized(4, 40), random.Random(SEED)
    job = (
        f'n=${{GORILLA_CHECKPOINT:-0}}; while [ "$n" -lt {steps} ]; do n=$((n + 1)); '
        'echo "$n" >> done; gorilla checkpoint save "$n" || exit; echo "$n" >> saved; done'
    )
    kills = 0
    while (begun := len(lines(gorilla, "done"))) < steps - 1:
        run = gorilla.start("run", "long", "--", "sh", "-c", job)
        at = min(begun + chance.randint(2, 3), steps)
        until(lambda: len(lines(gorilla, "done")) >= at, "it has worked")  # noqa: B023 - at once
        run.kill()
        ended(run)
        force_release(url, "long")
        kills += 1

    last = gorilla("run", "long", "--", "sh", "-c", job)

    done, saved = lines(gorilla, "done"), lines(gorilla, "saved")
    assert last.returncode == 0, last.stderr
    assert set(map(int, done)) == set(range(1, steps + 1))
    assert len(done) <= steps + kills
    assert len(saved) == len(set(saved))


def test_nested_runs_have_separate_checkpoints_even_after_an_extension(gorilla, url, ask):
    ask("checkpoint", "save", "1.10", "--lock", "outer", "--lock-token",
        acquire(url, "outer")["token"], "--release")  # fmt: skip
    inner = (
        f'echo "${{GORILLA_CHECKPOINT-none}}"; {AWAIT_GO}; gorilla checkpoint save "a b" '
        "&& gorilla checkpoint save -7 --lock also"
    )
    outer = 'echo "$GORILLA_CHECKPOINT $GORILLA_CHECKPOINT_SAVED_BY"; gorilla run inner sh -c "$0"'
    words = ("run", "outer", "--and", "also", "--timeout", "9", "--kill-after", "0.1", "--")
    run = gorilla.start(*words, "sh", "-c", outer, inner)
    gorilla.until_held("inner")
    first = gorilla.show("also")["holders"][0]["expireAt"]
    until(lambda: gorilla.show("also")["holders"][0]["expireAt"] != first, "its token is new")
    (gorilla.directory / "go").touch()
    done = ended(run)

    assert (done.returncode, done.stdout, done.stderr) == (0, "1.10 anna\nnone\n", "")
    assert ask("checkpoint", "show", "inner", "-q").out == "a b\n"
    listed = json.loads(ask("checkpoint", "list", "-o", "json").out)
    assert {"also": -7, "inner": "a b", "outer": 1.1}.items() <= {
        (one["resource"], one["checkpoint"]) for one in listed
    }
    assert "1.10 (saved by anna" in ask("lock", "show", "outer").out
    at_tab = {"_GORILLA_COMPLETE": "zsh_complete", "GORILLA_COMPLETED_LINE": "g checkpoint show ou"}
    assert ask(**at_tab).out.split() == ["plain", "outer"]
    assert ask("checkpoint", "delete", "outer", "--yes").code == 0
    assert ask("checkpoint", "show", "outer").code == 4


@pytest.mark.parametrize("is_forced", [False, True])
def test_terminated_command_can_save_a_checkpoint_only_while_the_lock_is_held(
    is_forced, gorilla, url, ask
):
    name = f"last-{is_forced}"
    job = f"trap 'gorilla checkpoint save 5; echo $?; exit 0' TERM; echo > ready; {AWAIT_GO}"
    run = gorilla.start("run", name, "--once-for", "today", "--", "sh", "-c", job)
    until(lambda: lines(gorilla, "ready"), "it runs")

    force_release(url, name) if is_forced else run.terminate()
    done = ended(run)

    assert done.stdout == ("79\n" if is_forced else "0\n"), done.stderr
    assert ask("checkpoint", "show", name, "-q").out == ("" if is_forced else "5\n")
    assert is_forced or "'today' does not count as done" in done.stderr
    assert "No label is done" in ask("label", "show", name).out


# -- labels


@pytest.mark.parametrize(
    ("options", "told"),
    [
        (["--once-for", "v1.2\r"], "--once-for: must not contain control characters"),
        (["--once-for", "caf\udce9"], "not UTF-8"),
        ([f"--or=gpu/{number}" for number in range(64)], "must be 1 to 64 names"),
    ],
    ids=["control", "Latin-1", "65 locks"],
)
def test_value_that_the_client_rejects_is_a_usage_error(options, told, gorilla):
    ran = gorilla("run", "refused", *options, "--", "true")

    assert ran.returncode == 2
    assert told in ran.stderr


def nightly(name, started_at):
    schedule = ("--schedule", "0 22 * * *", "--time-zone", "Europe/Berlin")
    return ("run", name, *schedule, "--started-at", started_at)


def test_morning_retry_resumes_the_failed_nightly_run_and_the_next_night_still_runs(gorilla):
    said = 'echo "$GORILLA_DUE_AT $GORILLA_CHECKPOINT_IS_CURRENT"'
    starts = {
        "2025-05-04 22:00": f"{said}; gorilla checkpoint save 7; exit 3",
        "2025-05-05 09:10": said,
        "2025-05-05 09:20": said,
        "2025-05-05 22:00": said,
    }

    ran = [gorilla(*nightly("evening", at), "sh", "-c", job) for at, job in starts.items()]

    assert [(one.returncode, one.stdout.strip()) for one in ran] == [
        (3, "2025-05-04T22:00:00+02:00"),
        (0, "2025-05-04T22:00:00+02:00 1"),
        (0, ""),
        (0, "2025-05-05T22:00:00+02:00"),
    ]
    assert [bool(one.stderr) for one in ran] == [False, False, True, False]
    assert "has done the run due 2025-05-04 22:00:00 local time;" in ran[2].stderr


def test_nested_run_on_any_of_several_locks_inherits_the_jobs_due_time_and_checkpoint(gorilla, ask):
    token = ask("lock", "acquire", "dev/0", "--timeout", "60", "--quiet").out.strip()
    ask("checkpoint", "save", "1", "--lock", "dev/0", f"--lock-token={token}", "--release")
    said = 'echo "$GORILLA_DUE_AT|$GORILLA_CHECKPOINT"'
    line = (*nightly("train", "2025-01-04 22:00"), "--", "gorilla", "run", "dev/0")

    first = gorilla(*line, "--or", "dev/1", "sh", "-c", f"{said}; gorilla checkpoint save 7; false")
    second = gorilla(*line, "--or", "dev/1", "sh", "-c", f"{said}; false")
    labelled = gorilla(*line, "--once-for", "v1", "sh", "-c", said)

    due = "2025-01-04T22:00:00+01:00"
    assert (first.stdout, second.stdout, labelled.stdout) == (f"{due}|\n", f"{due}|7\n", "|1\n")


def test_jobs_with_a_common_lock_or_different_periods_are_tracked_separately(gorilla, ask):
    daily = ("--schedule", "@daily", "--started-at", "2025-05-04 01:00", "--timeout", "5", "-q")
    for name in ("first", "second"):
        group = ask("lock", "acquire", name, "db", *daily).out.strip()
        assert ask("lock", "release", f"--group={group}", "--exit-code", "0").code == 0
    periods = [gorilla("run", "two", "--once-per", one, "echo", one) for one in ("1d", "7d", "2d")]

    assert ask("lock", "acquire", "first", "db", *daily).code == 1
    assert [one.stdout for one in periods] == ["1d\n", "7d\n", "2d\n"]


def test_once_per_option_warns_of_a_failed_run_in_the_previous_period_even_with_quiet(gorilla):
    line = ("run", "evening", "--once-per", "1d", "--quiet", "--time-zone")
    gorilla(*line, "Etc/GMT+12", "--", "false")

    morning = gorilla(*line, "Etc/GMT-12", "--", "true")

    assert morning.returncode == 0
    assert "failed and stays undone: repeat it with --once-for 20" in morning.stderr


def test_once_for_job_started_on_several_machines_succeeds_only_once(gorilla, url, ask):
    job = (
        'echo "$GORILLA_ONCE_FOR $GORILLA_LOCK_OWNER" >> ran; case $(wc -l < ran) in '
        f"1) {AWAIT_GO}; exit 3 ;; 2) exec sleep 60 ;; esac"
    )
    line = ("run", "nightly", "--once-for", "day 1", "--", "sh", "-c", job)
    runs = [gorilla.start(*line) for _ in range(4)]
    gorilla.until_queued("nightly", 3)
    (gorilla.directory / "go").touch()
    until(lambda: len(lines(gorilla, "ran")) == 2, "the next one takes over")
    failed = ask("label", "list", "--failed", "--prefix", "nightly").out
    [dies] = (run for run in runs if f":{run.pid}-" in lines(gorilla, "ran")[1])
    dies.kill()
    force_release(url, "nightly")
    done = [ended(run) for run in runs] + [gorilla(*line)]

    ran = lines(gorilla, "ran")
    winner = ran[-1].removeprefix("day 1 ")
    assert "failed with exit code 3" in failed
    assert len(ran) == 3
    assert sorted(one.returncode for one in done) == [-signal.SIGKILL, 0, 0, 0, 3]
    assert winner in done[-1].stderr
    assert winner in ask("label", "show", "nightly").out
    again = ("lock", "acquire", "nightly", "--timeout", "5", "--once-for", "day 1")
    assert ask(*again).code == 1
    assert ask("label", "forget", "nightly", "day 1").code == 0
    assert ask(*again).code == 0


@pytest.mark.parametrize(
    ("options", "job", "told"),
    [
        ([], "kill -9 $$", "failed by SIGKILL"),
        pytest.param([], "exit 137", "failed with exit code 137", marks=pytest.mark.long),
        (["--max-runtime", "0.5"], f"trap 'exit 0' TERM; {AWAIT_GO}", "failed with exit code 124"),
    ],
)
def test_commands_exit_status_is_recorded_with_the_release(options, job, told, gorilla, ask):
    name = told.split()[-1]
    gorilla("run", name, "--once-per", "1d", *options, "--", "sh", "-c", job)

    watch = ("lock", "watch", "--prefix", name, "--since", "0", "--count", "2")
    assert told in ask("lock", "show", name).out
    assert f"{told}, label 20" in ask(*watch).out


# -- several locks


def test_run_waits_for_any_of_its_locks_and_passes_the_granted_name_to_the_command(
    gorilla, url, ask
):
    acquire(url, "gpu-0")
    second = acquire(url, "gpu-1")
    job = 'echo "$GORILLA_LOCK_RESOURCE $GORILLA_FENCING_TOKEN"'
    run = gorilla.start("run", "gpu-0", "--or", "gpu-1", "--", "sh", "-c", job)
    gorilla.until_queued("gpu-1")

    call(url, "DELETE", f"/api/v1/locks/gpu-1/{second['token']}")

    assert ended(run).stdout == f"gpu-1 {gorilla.show('gpu-1')['fencingToken']}\n"
    assert gorilla.show("gpu-0")["waiters"] == []
    taken = ask("lock", "acquire", "gpu-0", "--or", "gpu-1", "--timeout", "5", "-q").out
    assert ask("lock", "release", *reversed(taken.split())).sentence == "Released gpu-1."


def test_the_loss_of_one_of_several_locks_ends_the_command_and_frees_the_rest(gorilla, url):
    job = 'echo "$GORILLA_LOCK_RESOURCE $GORILLA_FENCING_TOKENS" > ready; exec sleep 60'
    run = gorilla.start("run", "to", "--and", "from", "--timeout", "10m", "--", "sh", "-c", job)
    until(lambda: lines(gorilla, "ready"), "it runs")
    numbers = {name: gorilla.show(name)["fencingToken"] for name in ("to", "from")}

    force_release(url, "from")

    assert ended(run).returncode == 79
    first, _, told = lines(gorilla, "ready")[0].partition(" ")
    assert (first, json.loads(told)) == ("to", numbers)
    assert not gorilla.show("to")["held"]


def test_nested_runs_that_lock_in_opposite_orders_get_one_deadlock_error(gorilla):
    job = f'{AWAIT_GO}; exec gorilla run "$0" -q -- true'
    runs = [gorilla.start("run", one, "--", "sh", "-c", job, other) for one, other in ("xy", "yx")]
    gorilla.until_held("x")
    gorilla.until_held("y")
    (gorilla.directory / "go").touch()

    well, refused = sorted(map(ended, runs), key=lambda done: done.returncode)

    assert (well.returncode, refused.returncode) == (0, 1)
    assert "waits for x" in refused.stderr
    assert "waits for y" in refused.stderr


# -- from one step of a pipeline to a later one


def acquire_with_keeper(gorilla, name, *options):
    """Acquire a lock in a step that ends; return its token and its keeper."""
    words = ("lock", "acquire", name, "--timeout", "4", "--keep-alive", *options, "-q")
    step = gorilla(*words, "--reason", gorilla.directory)
    assert step.returncode == 0, step.stderr
    [keeper] = running_with(gorilla.directory)
    return step.stdout.strip(), keeper


def test_a_lock_is_kept_alive_until_a_later_step_releases_it(gorilla, ask):
    token, keeper = acquire_with_keeper(gorilla, "steps", "2m", "--once-for", "v7")
    first = gorilla.show("steps")["holders"][0]["expireAt"]
    until(lambda: gorilla.show("steps")["holders"][0]["expireAt"] != first, "it is extended")

    assert ask("lock", "release", "steps", token, "--exit-code", "0").code == 0

    assert "v7: succeeded" in ask("lock", "show", "steps").out
    until(lambda: not is_alive(keeper), "the keeper has ended")
    assert json.loads(ask("session", "list", "-o", "json").out)["count"] == 0


@pytest.mark.parametrize("longest", ["2m", pytest.param("1s", marks=pytest.mark.long)])
def test_kept_alive_lock_expires_when_its_runner_exits_or_its_time_is_up(longest, gorilla):
    name = f"runner-{longest}"
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as runner:
        _, keeper = acquire_with_keeper(gorilla, name, longest, "--while-pid", runner.pid)
        if longest == "2m":
            runner.kill()

        until(lambda: not gorilla.show(name)["held"], "the lock has expired")
        assert not is_alive(keeper)


def test_failed_acquire_with_keep_alive_leaves_no_background_process(gorilla, url):
    acquire(url, "busy")
    words = ("lock", "acquire", "busy", "--timeout", "60", "--keep-alive", "2m")

    assert gorilla(*words, "--reason", gorilla.directory).returncode == 1
    until(lambda: not running_with(gorilla.directory), "the keeper has ended")
