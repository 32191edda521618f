"""Starts of ``gorilla run`` that are whole lines, can't run, come twice, or meet an outage."""

import os
import signal
from contextlib import suppress

import pytest

from tests.support.cli import invoking
from tests.support.cli.gates import gated_endpoint
from tests.support.cli.runs import Gorilla, ended
from tests.support.cluster.real_cluster import acquire, call, running_nodes
from tests.support.waiting import until

pytestmark = pytest.mark.e2e

YEARLY = ("--schedule", "@yearly", "--time-zone", "UTC", "--grace", "366d", "--quiet")
"""A schedule for which no start is far enough from its due time to cause a warning."""


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    with running_nodes(tmp_path_factory.mktemp("nodes"), count=1) as nodes:
        yield nodes.url("n1")


@pytest.fixture
def gorilla(url, tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    with Gorilla([url], tmp_path) as gorilla:
        yield gorilla


@pytest.mark.parametrize(("shell", "name"), [("", "/bin/sh"), ("sh", "sh")])
def test_whole_line_runs_in_the_shell_and_only_on_one_machine(shell, name, gorilla, monkeypatch):
    monkeypatch.setenv("SHELL", shell)
    words = (
        "run",
        f"line-{name}",
        "--once-for",
        "v1",
        "-qc",
        'echo "$0" | cat >> out && echo sent',
    )

    ran = [gorilla(*words), gorilla(*words)]

    assert [(one.returncode, one.stdout) for one in ran] == [(0, "sent\n"), (0, "")]
    assert (gorilla.directory / "out").read_text() == f"{name}\n"


def test_command_that_cannot_start_is_a_failed_run_that_uses_no_attempt(gorilla, url):
    (gorilla.directory / "plain").touch()
    (gorilla.directory / "script").write_text("#!/no/such/shell\n")
    (gorilla.directory / "script").chmod(0o755)
    line = ("run", "broken", *YEARLY, "--attempts", "1", "--conflict-exit-code", "0", "--")

    for program, code in (("./missing", 127), ("./plain", 126), ("./script", 127)):
        ran = gorilla(*line, program)
        job = call(url, "GET", "/api/v1/jobs/broken").body
        assert (ran.returncode, job["state"], job["runs"][0]["exitCode"]) == (code, "failed", code)
        assert ran.stderr.startswith(f"gorilla: {program}: ")

    failed, standby = gorilla(*line, "false"), gorilla(*line, "true")
    assert (failed.returncode, standby.returncode, standby.stderr.count("\n")) == (1, 3, 1)


def test_missing_command_fails_also_if_its_due_time_is_done_or_the_cluster_is_away(gorilla):
    gorilla("run", "done", *YEARLY, "true")
    line = ("run", "done", *YEARLY, "--wait", "6h", "./missing")

    away, done = gorilla.start(*line, urls=[invoking.DEAD]), gorilla(*line)

    cause = "gorilla: ./missing: No such file or directory.\n"
    assert (done.returncode, done.stderr) == (127, cause)
    away = ended(away)
    assert (away.returncode, away.stderr.endswith(cause)) == (127, True)
    assert "may not know of this failure" in away.stderr


def test_start_that_this_machine_has_done_already_warns_even_with_quiet(gorilla, url):
    gorilla("run", "twice", *YEARLY, "true")
    gorilla("run", "elsewhere", *YEARLY, "--owner", "anna@other:1-abcdef", "true")

    again = gorilla.start("run", "twice", *YEARLY, "true")
    explicit = gorilla.start("run", "twice", *YEARLY, "--started-at", "now", "true")
    standby = gorilla.start("run", "elsewhere", *YEARLY, "true")
    typed = invoking.at_terminal("run", "twice", *YEARLY, "true", GORILLA_ENDPOINTS=url)

    again = ended(again)
    assert (again.returncode, "no other machine did its work" in again.stderr) == (0, True)
    assert [ended(explicit).stderr, ended(standby).stderr, typed] == ["", "", ""]


@pytest.mark.parametrize(
    "words", [("run", "-c", "true"), ("lock", "acquire", "--timeout", "5")], ids=" ".join
)
def test_start_far_from_its_due_time_warns_once_even_with_quiet(words, gorilla, url):
    name = f"late-{words[0]}"
    token = acquire(url, name)["token"]
    job = (name, "--schedule", "0 0 29 2 *", "--grace", "1s", "--wait", "1h", "--quiet")
    start = gorilla.start(*words, *job)
    gorilla.until_queued(name)

    call(url, "DELETE", f"/api/v1/locks/{name}/{token}")

    ran = ended(start)

    assert (ran.returncode, ran.stderr.count("gorilla: warning: ")) == (0, 1)


@pytest.fixture
def gate(url):
    """Return an endpoint that refuses connections, and a function that connects it to the node."""
    with gated_endpoint(url) as gate:
        yield gate


def waiting_starts(gorilla: Gorilla) -> list[str]:
    with suppress(FileNotFoundError):
        return os.listdir(gorilla.directory / f"gorilla-starts-{os.geteuid()}")  # noqa: PTH208
    return []


@pytest.mark.parametrize(
    "first",
    [
        ("run", "-c", "true"),
        ("lock", "acquire", "--timeout", "5", "--keep-alive", "5"),
        pytest.param(("lock", "acquire", "--timeout", "5"), marks=pytest.mark.long),
    ],
    ids=" ".join,
)
def test_during_an_outage_a_newer_start_takes_over_from_an_older_one(first, gorilla, gate):
    endpoint, end_outage = gate
    job = (f"outage-{len(first)}", *YEARLY, "--skip-overdue", "--deadline", "0.3")
    older = gorilla.start(*first, *job, "--wait", "1h", urls=[endpoint])
    until(lambda: waiting_starts(gorilla), "the older start waits")
    newer = gorilla.start("run", *job, "echo", "ran", urls=[endpoint])

    older = ended(older)
    end_outage()

    assert (older.returncode, "a newer start" in older.stderr) == (3, True)
    assert ended(newer).stdout == "ran\n"
    assert list(gorilla.directory.iterdir()) == []


def test_after_an_outage_the_starts_of_one_machine_run_oldest_first(gorilla, gate):
    endpoint, end_outage = gate
    days = [f"2025-05-0{day}T00:00:00+00:00" for day in (2, 3)]
    job = ("run", "backlog", "--schedule", "CRON_TZ=UTC @daily", "--deadline", "0.3", "-q")
    line, starts = ("-c", "echo $GORILLA_DUE_AT >> ran"), []
    for day in days:
        starts.append(gorilla.start(*job, "--started-at", day, *line, urls=[endpoint]))
        until(lambda: len(waiting_starts(gorilla)) == len(starts), "it waits")
    starts[0].send_signal(signal.SIGSTOP)  # so the oldest is the last to notice the end
    end_outage()
    starts.append(gorilla.start(*job, "--started-at", "2025-05-04 00:00", *line, urls=[endpoint]))
    until(lambda: len(waiting_starts(gorilla)) == len(starts), "the newest waits too")
    starts[0].send_signal(signal.SIGCONT)

    assert [ended(start).returncode for start in starts] == [0, 0, 0]
    days.append("2025-05-04T00:00:00+00:00")
    assert (gorilla.directory / "ran").read_text().split() == days
