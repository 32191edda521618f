"""``gorilla run`` and ``gorilla elect`` on a real cluster: their guarantees other than safety."""

import contextlib
import json
import os
import re
import signal
import subprocess
import sys
import threading

import pytest

from tests.support.cli.guarded import beating, beats, is_alive
from tests.support.cli.invoking import process
from tests.support.cli.runs import Gorilla, ended
from tests.support.cli.terminals import CTRL_C, Terminal
from tests.support.cluster.real_cluster import acquire, call, running_nodes
from tests.support.network.lines import Lines, State
from tests.support.waiting import until

pytestmark = pytest.mark.e2e


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with running_nodes(tmp_path_factory.mktemp("nodes")) as nodes:
        yield nodes


@pytest.fixture
def gorilla(nodes, tmp_path):
    with Gorilla([nodes.url(name) for name in nodes.names], tmp_path) as gorilla:
        yield gorilla


PRINT_ENVIRONMENT = "import json, os; print(json.dumps(dict(os.environ)))"


def gorilla_variables(done):
    assert done.returncode == 0, done.stderr
    return {k: v for k, v in json.loads(done.stdout).items() if k.startswith("GORILLA_")}


def test_lock_is_held_while_the_command_runs_and_its_exit_code_is_passed_on(gorilla):
    held = "from urllib.request import urlopen as get; import os, sys\n"
    held += "state = get(os.environ['GORILLA_ENDPOINTS'].split(',')[0] + '/api/v1/locks/a')\n"
    held += "sys.exit(7 if b'\"held\":true' in state.read() else 1)"

    done = gorilla("run", "a", "--", sys.executable, "-S", "-c", held)

    assert (done.returncode, done.stdout, done.stderr) == (7, "", "")
    assert gorilla.show("a")["held"] is False


@pytest.mark.parametrize(
    ("number", "told"),
    [
        (9, "gorilla: SIGKILL killed the command, or a program that it ran (exit code 137).\n"),
        (13, ""),
    ],
)
def test_signal_that_killed_the_command_is_reported_as_in_a_shell(number, told, gorilla):
    done = gorilla("run", f"killed-{number}", "--", "sh", "-c", f"kill -{number} $$")

    assert (done.returncode, done.stderr) == (128 + number, told)


COUNTING_SCRIPT = """
import sys
from gorilla.cli.app import root
from gorilla.cli.run import watchers
from gorilla.client._sync import keeper
# On a busy machine, no command is short.
watchers.REVOCATION_WATCH_DELAY_S = keeper.MODULE_PRELOAD_DELAY_S = 600
seen = []
sys.addaudithook(lambda event, _: event in {"socket.connect", "os.fork"} and seen.append(event))
try:
    root.main(["run", "counted", "--", "true"])
finally:
    from gorilla.client import Client
    Client()  # a run with a token creates such a second client
    print(*seen)
    print(*sys.modules)
"""
OWN_MODULES_MAX = 99
"""Each module adds about half a millisecond to a job's start. Lower this when fewer are loaded."""
SLOW_TO_LOAD = {
    "asyncio", "click.shell_completion", "difflib", "email", "fractions", "hashlib", "http",
    "importlib.metadata", "json", "logging", "secrets", "shutil", "ssl", "subprocess",
    "tempfile", "tomlkit", "tomllib", "traceback", "wcwidth", "yaml", "zoneinfo",
}  # fmt: skip


def test_short_run_imports_few_modules_and_opens_one_connection(gorilla):
    ran = process(python=("-c", COUNTING_SCRIPT), GORILLA_ENDPOINTS=gorilla.urls[0])

    events, modules = (line.split() for line in ran.out.splitlines())
    own = [name for name in modules if name.startswith("gorilla")]
    assert (ran.code, events) == (0, ["os.fork", "socket.connect"])
    assert SLOW_TO_LOAD & set(modules) == set()
    assert len(own) <= OWN_MODULES_MAX, own


def test_command_environment_has_the_lock_details_but_no_secret(gorilla):
    facts = gorilla_variables(
        gorilla("run", "facts", "--", sys.executable, "-S", "-c", PRINT_ENVIRONMENT)
    )

    assert facts.pop("GORILLA_FENCING_TOKEN") == str(gorilla.show("facts")["fencingToken"])
    assert re.fullmatch(r".+@.+:\d+-[0-9a-f]{6}", facts.pop("GORILLA_LOCK_OWNER"))
    del facts["GORILLA_ENDPOINTS"], facts["GORILLA_OUTER_HOLDS"], facts["GORILLA_RUN_SOCKETS"]
    assert facts == {"GORILLA_LOCK_RESOURCE": "facts"}


def test_locks_that_the_command_acquires_in_its_session_are_released_when_it_exits(gorilla):
    script = (
        'test -n "$GORILLA_SESSION" && "$0" -m gorilla.cli lock acquire inner'
        ' --session "$GORILLA_SESSION" -q > inner'
    )

    done = gorilla("run", "outer", "--session", "--", "sh", "-c", script, sys.executable)

    assert done.returncode == 0, done.stderr
    assert len((gorilla.directory / "inner").read_text()) > 20
    assert gorilla.show("inner")["held"] is gorilla.show("outer")["held"] is False
    assert gorilla.show("inner")["fencingToken"] is not None


def test_lock_token_is_passed_to_the_command_with_pass_token(gorilla):
    script = '"$0" -m gorilla.cli lock status passed'

    done = gorilla("run", "passed", "--pass-token", "--", "sh", "-c", script, sys.executable)

    assert done.returncode == 0, done.stderr
    assert "passed" in done.stdout


@pytest.mark.parametrize("options", [["--no-wait"], ["--wait", "0.3"], ["--wait", "0"]])
def test_lock_held_by_another_owner_is_a_conflict_that_names_the_holder(options, gorilla):
    acquire(gorilla.urls[0], "taken", owner="anna")

    done = gorilla("run", "taken", *options, "--", "touch", "ran")
    other = gorilla("run", "taken", *options, "--conflict-exit-code", "42", "--", "touch", "ran")

    assert (done.returncode, other.returncode) == (1, 42)
    assert "anna" in done.stderr
    assert not (gorilla.directory / "ran").exists()


def test_runs_of_one_lock_wait_for_each_other_without_a_time_limit(gorilla):
    script = "mkdir busy || exit 9; sleep 0.05; rmdir busy"

    runs = [gorilla.start("run", "queue", "--", "sh", "-c", script) for _ in range(5)]

    assert [ended(run).returncode for run in runs] == [0] * 5


def test_runs_with_the_same_owner_are_mutually_exclusive(gorilla):
    first = gorilla.start("run", "mine", "--owner", "cron", "--", "sh", "-c", "read x < pipe")
    os.mkfifo(gorilla.directory / "pipe")
    gorilla.until_held("mine")

    second = gorilla("run", "mine", "--owner", "cron", "--no-wait", "--", "true")
    (gorilla.directory / "pipe").write_text("go\n")

    assert second.returncode == 1
    assert ended(first).returncode == 0


@pytest.mark.parametrize("options", [[], ["--session"]])
def test_short_lease_has_its_full_length_after_a_wait(options, gorilla):
    name = f"waited-{len(options)}"
    lock = acquire(gorilla.urls[0], name)
    run = gorilla.start("run", name, *options, "--timeout", "2.5", "--", "sh", "-c", "sleep 3")
    gorilla.until_queued(name)
    with contextlib.suppress(subprocess.TimeoutExpired):
        run.wait(2.2)  # so that the session has been kept alive for a while
    call(gorilla.urls[0], "DELETE", f"/api/v1/locks/{name}/{lock['token']}")

    assert (ended(run).returncode, gorilla.show(name)["held"]) == (0, False)


def test_shared_runs_overlap_and_limit_caps_the_holders(gorilla):
    def together(*options):
        os.mkfifo(gorilla.directory / "pipe")
        words = ("run", f"sem{len(options)}", *options, "--")
        others = [gorilla.start(*words, "sh", "-c", "read x < pipe") for _ in range(2)]
        until(lambda: len(gorilla.show(words[1])["holders"]) == 2, "both hold it")
        third = gorilla(*words[:2], "--no-wait", *options, "--", "true").returncode
        with (gorilla.directory / "pipe").open("w") as pipe:
            pipe.write("go\ngo\n" * 10)
        for other in others:
            other.terminate()
            ended(other)
        (gorilla.directory / "pipe").unlink()
        return third

    assert together("--shared") == 0
    assert together("--limit", "2") == 1


@pytest.mark.parametrize("options", [[], ["--session"]])
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
@pytest.mark.in_turn("options")
def test_run_signalled_while_waiting_leaves_the_queue_and_holds_nothing(number, options, gorilla):
    name = f"given-up-{number}-{len(options)}"
    lock = acquire(gorilla.urls[0], name)
    run = gorilla.start("run", name, "--quiet", *options, "--", "touch", "ran")
    gorilla.until_queued(name)

    run.send_signal(number)
    done = ended(run)
    call(gorilla.urls[0], "DELETE", f"/api/v1/locks/{name}/{lock['token']}")

    assert (done.returncode, done.stderr) == (128 + number, "")
    state = gorilla.show(name)
    assert (state["held"], state["waiters"]) == (False, [])
    assert not (gorilla.directory / "ran").exists()


@pytest.mark.parametrize("options", [[], ["--session"]])
def test_force_release_terminates_the_command_at_the_next_extension(options, gorilla):
    name = f"forced-{len(options)}"
    command = beating(gorilla.directory, "stubborn", "daemon")
    words = ["run", name, *options, "--timeout", "4", "--kill-after", "0.5", "--", *command]
    run = gorilla.start(*words)
    until(lambda: len(beats(gorilla.directory)) == 2, "the command beats")

    call(gorilla.urls[1], "DELETE", f"/api/v1/locks/{name}?reason=night")
    done = ended(run)

    assert done.returncode == 79
    assert "the lock is lost; the command is asked to stop" in done.stderr
    assert "force-released; the command was ended" in done.stderr
    assert not any(map(is_alive, beats(gorilla.directory)))


def test_lock_lost_just_before_the_command_exits_is_reported(gorilla):
    # Such a short lease has no revocation watcher: only the next extension would show the loss.
    script = "while ! [ -e go ]; do sleep 0.02; done"
    words = ["run", "late", "--timeout", "5.9", "--", "sh", "-c", script]
    run = gorilla.start(*words)
    gorilla.until_held("late")
    call(gorilla.urls[1], "DELETE", "/api/v1/locks/late?reason=night")
    (gorilla.directory / "go").touch()
    done = ended(run)

    assert done.returncode == 79
    assert "by then, or shortly after, the command had exited by itself with code 0" in done.stderr


def test_unconfirmed_release_gets_the_clients_warning_and_keeps_the_exit_code(nodes, gorilla):
    short = ["--timeout", "5", "--kill-after", "0.1"]  # the lease ends before the release gives up
    starts = {
        "long": (["run", "long", "--timeout", "60"], 3),
        "short": (["run", "short", *short], 0),
        "group": (["run", "group", "--and", "more", "--once-for", "v1", "--quiet", *short], 0),
        "cron": (["cron", "--schedule", "0 3 * * *", "cron", *short], 0),
    }
    tunnels, runs = Lines(nodes.http), {}
    for name, (words, code) in starts.items():
        script = f"touch {name}; while ! [ -e go ]; do sleep 0.02; done; exit {code}"
        runs[name] = gorilla.start(*words, "--", "sh", "-c", script, urls=tunnels.urls)
        until((gorilla.directory / name).exists, "the command runs")
    tunnels.set(State.SILENT)
    (gorilla.directory / "go").touch()
    done = {name: ended(run) for name, run in runs.items()}
    tunnels.close()

    told = {}
    for name, (_, code) in starts.items():
        assert done[name].returncode == code, done[name].stderr
        # The conformance oracle counts these words, so they must appear once.
        [told[name]] = re.findall(
            r"could not be released \(.+\); it expires in about (.+)\.", done[name].stderr
        )
    assert 10 <= int(told["long"].removesuffix("s")) <= 55
    assert told["short"] == "0s"
    assert told["group"] == "0s, and 'v1' may run again"
    assert re.fullmatch(r"0s, and the run due .+ may run again", told["cron"])


def test_command_is_not_run_if_the_cluster_is_unreachable(gorilla):
    run = gorilla.start(
        "run", "a", "--deadline", "1", "--", "touch", "ran", urls=["http://127.0.0.1:9"]
    )
    done = ended(run)

    assert done.returncode == 69
    assert "Traceback" not in done.stderr
    assert not (gorilla.directory / "ran").exists()


@pytest.mark.parametrize(
    ("words", "code", "told"),
    [
        (["run", "a", "--", "no-such-program"], 127, "no-such-program: No such file or directory."),
        (["run", "a", "--", "/etc/passwd"], 126, "/etc/passwd: Permission denied."),
        (["run", "a", "--timeout", "1", "--", "true"], 2, "use 2.4 s or more"),
        (["run", "a", "--wait", "3", "--no-wait", "--", "true"], 2, "not both"),
        (["run", "a", "--shared", "--limit", "3", "--", "true"], 2, "has no limit"),
        (["run", "a"], 2, "Missing argument"),
        (["elect", "a", "--timeout", "1", "--", "true"], 2, "use 2.4 s or more"),
    ],
)
def test_invalid_command_or_options_fail_before_the_lock_is_requested(words, code, told, gorilla):
    done = gorilla(*words)

    assert done.returncode == code
    assert told in done.stderr
    assert gorilla.show("a")["waiters"] == []


def test_a_lease_that_is_too_short_to_end_the_command_in_time_is_refused(gorilla):
    path = "/api/v1/policies?prefix=tiny%2F"
    assert call(gorilla.urls[0], "PUT", path, {"maxTimeout": 1}).status == 200

    tiny = gorilla("run", "tiny/a", "--", "touch", "ran")

    assert tiny.returncode == 3
    assert "The cluster grants this lock for only 1 s" in tiny.stderr
    assert gorilla.show("tiny%2Fa")["held"] is False
    assert not (gorilla.directory / "ran").exists()


@pytest.mark.needs("setsid")
def test_ctrl_c_ends_the_command_and_the_calling_script(gorilla):
    script = '"$0" -m gorilla.cli run keys -- sh -c "echo ready; exec sleep 60"; echo went on'
    terminal = Terminal(
        gorilla.directory,
        *("bash", "-c", script, sys.executable),
        GORILLA_ENDPOINTS=",".join(gorilla.urls),
    )
    terminal.wait_for(b"ready")

    terminal.type(CTRL_C)

    assert terminal.ended() == -signal.SIGINT
    assert b"went on" not in terminal.output
    assert gorilla.show("keys")["held"] is False


# -- elections


def test_candidates_lead_one_after_another(gorilla):
    script = "echo $$ >> leaders; exec sleep 60"
    candidates = [gorilla.start("elect", "office", "--", "sh", "-c", script) for _ in range(3)]
    path = gorilla.directory / "leaders"

    def leaders():
        return path.read_text().split() if path.exists() else []

    for count in (1, 2, 3):
        until(lambda: len(leaders()) == count, "one more leads")  # noqa: B023 - called at once
        gorilla.until_queued("elections%2Foffice", 3 - count)
        os.kill(int(leaders()[-1]), signal.SIGTERM)
    codes = [ended(candidate).returncode for candidate in candidates]

    assert codes == [128 + signal.SIGTERM] * 3


def test_candidate_that_loses_leadership_campaigns_and_leads_again(gorilla):
    script = "trap 'touch hup' HUP; echo $GORILLA_FENCING_TOKEN >> terms"
    command = ["sh", "-c", f"{script}; while :; do sleep 0.02; done"]
    run = gorilla.start("elect", "again", "--timeout", "3", "--", *command)
    path = gorilla.directory / "terms"
    until(lambda: path.exists() and path.read_text(), "it leads")
    run.send_signal(signal.SIGHUP)  # which is for the command
    until((gorilla.directory / "hup").exists, "the command got it")
    call(gorilla.urls[0], "DELETE", "/api/v1/locks/elections%2Fagain?reason=night")
    until(lambda: len(path.read_text().split()) == 2, "it leads again")
    run.terminate()
    done = ended(run)

    first, second = map(int, path.read_text().split())
    assert second > first
    assert done.returncode == 143
    assert "force-released; the command was ended" in done.stderr


def test_elect_once_exits_when_leadership_is_lost(gorilla):
    run = gorilla.start("elect", "once", "--once", "--timeout", "3", "--", "sleep", "60")
    gorilla.until_held("elections%2Fonce")
    call(gorilla.urls[0], "DELETE", "/api/v1/locks/elections%2Fonce?reason=night")

    assert ended(run).returncode == 79


def test_elect_restarts_an_exited_command_only_with_restart(gorilla):
    once = gorilla("elect", "ends", "--", "sh", "-c", "exit 5")
    run = gorilla.start("elect", "ends", "--restart", "--", "sh", "-c", "echo x >> ran; exit 5")
    path = gorilla.directory / "ran"
    until(lambda: path.exists() and len(path.read_text().split()) == 2, "it was started again")
    run.send_signal(signal.SIGINT)
    done = ended(run)

    assert once.returncode == 5
    assert done.returncode in {5, 130}


def test_election_candidate_waits_until_the_cluster_is_reachable(nodes, gorilla):
    tunnels = Lines(nodes.http)
    tunnels.set(State.SHUT)
    run = gorilla.start("elect", "early", "--deadline", "1", "--", "true", urls=tunnels.urls)
    with contextlib.suppress(subprocess.TimeoutExpired):
        run.wait(2.5)
    assert run.poll() is None
    threading.Timer(0.1, tunnels.set, [State.OPEN]).start()

    done = ended(run)
    tunnels.close()
    assert done.returncode == 0, done.stderr
