"""``gorilla run --failure-text``: the cluster learns the cause, and the output stays as it was."""

import os
import random
import shlex
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.cli import invoking
from tests.support.cli.guarded import is_alive
from tests.support.cluster.real_cluster import call, running_nodes
from tests.support.needs import program
from tests.support.tree import ROOT
from tests.support.waiting import until

pytestmark = pytest.mark.e2e

YEARLY = ("--schedule", "@yearly", "--time-zone", "UTC", "--grace", "366d")


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    with running_nodes(tmp_path_factory.mktemp("nodes"), count=1) as nodes:
        yield nodes.url("n1")


class Job:
    """A job with a name and a directory of its own."""

    def __init__(self, url, directory):
        self.url, self.directory, self.name = url, directory, directory.name

    def start(self, *words, command=("run", "--failure-text"), stderr=subprocess.PIPE, **env):
        env |= {"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT), "GORILLA_ENDPOINT": self.url}
        return subprocess.Popen(
            [sys.executable, "-m", "gorilla.cli", *command, self.name, *YEARLY, *words],
            cwd=self.directory,
            env=env,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=stderr,
            start_new_session=True,
        )

    def run(self, *words, **options):
        with self.start(*words, **options) as process:
            output = process.communicate(timeout=30)
        return process.returncode, *output

    def last_run(self):
        return call(self.url, "GET", f"/api/v1/jobs/{self.name}").body.get("runs", [{}])[0]

    def failure(self):
        until(lambda: self.last_run().get("outcome") == "failed", "the run has failed")
        return self.last_run().get("failure")


@pytest.fixture
def job(url, tmp_path):
    return Job(url, tmp_path)


def test_huge_binary_output_is_unchanged_and_its_end_is_sent_without_a_cut_secret(job):
    data = random.Random(1).randbytes(5_000_000) + b" pg://u:" + b"Z" * 9_000 + b"@db \xff failed\n"
    (job.directory / "data").write_bytes(data)

    assert job.run("-c", "cat data > /dev/stderr; echo private; exit 3") == (3, b"private\n", data)
    assert job.failure() == " \ufffd failed"


def test_standard_output_is_not_sent_even_if_both_streams_have_one_reader(job):
    _, output, _ = job.run("-c", "echo why >&2; echo private; exit 1", stderr=subprocess.STDOUT)

    assert (sorted(output.split()), job.failure()) == ([b"private", b"why"], "why")


def test_a_reader_that_is_stuck_delays_only_the_exit_and_loses_nothing(job):
    line = "head -c 90000 /dev/zero >&2; echo ' the end' >&2; exit 1"

    with job.start("-c", line) as process:
        assert job.failure() == " the end"
        with pytest.raises(subprocess.TimeoutExpired):
            process.wait(8)  # longer than all bounded waits together
        assert process.communicate(timeout=30)[1] == bytes(90_000) + b" the end\n"


def test_a_signal_ends_the_wait_for_a_reader_that_is_stuck(job):
    with job.start("-c", "head -c 90000 /dev/zero >&2; exit 3") as process:
        job.failure()
        process.terminate()

        assert process.wait(30) == 3


def test_a_write_error_ends_a_command_that_goes_on_writing(job):
    with Path(os.devnull).open("rb") as unwritable:  # like /dev/full, which only Linux has
        assert job.run("-c", "exec head -c 5000000 /dev/zero >&2", stderr=unwritable)[0] == 141


def test_a_command_that_is_blocked_by_its_reader_is_stopped_in_time(job):
    with job.start("--max-runtime", "1", "-c", "echo $$; exec yes waiting >&2") as process:
        pid = int(process.stdout.readline())
        until(lambda: not is_alive(pid), "the command is stopped")
        process.communicate(timeout=30)

    cause = "gorilla: the --max-runtime has passed, so the command was ended."
    assert (process.returncode, job.failure().splitlines()[-1]) == (124, cause)
    assert "waiting\n" in job.failure()


def test_a_closed_reader_ends_the_command_as_it_would_without_the_option(job):
    with job.start("-c", "exec yes >&2") as process:
        process.stderr.close()

        assert process.wait(30) == 141


def test_a_child_that_keeps_the_stream_open_delays_nothing_and_can_still_write(job):
    child = "for n in $(seq 1500); do [ -e go ] && break; sleep 0.02; done; echo late >&2"

    with job.start("-c", f"({child}) > /dev/null & echo early >&2; exit 1") as process:
        assert (process.stdout.read(), process.wait(30), job.failure()) == (b"", 1, "early")
        (job.directory / "go").touch()
        lines = process.stderr.read().splitlines()

    assert (lines[0], lines[-1]) == (b"early", b"late")


def test_a_command_can_still_write_when_gorilla_is_killed(job):
    line = "trap 'echo cleaned up >&2; exit' TERM; echo; while true; do sleep 0.02; done"

    with job.start("-c", line) as process:
        process.stdout.readline()
        os.killpg(process.pid, signal.SIGKILL)

        assert b"cleaned up\n" in process.communicate(timeout=30)[1]


def test_a_killed_guard_is_the_cause_and_its_command_is_killed_too(job):
    assert job.run("-c", "kill -9 $PPID; sleep 60")[0] == 137
    assert "the guard of the command was killed" in job.failure()


def test_a_command_that_cannot_start_is_its_own_cause(job):
    (job.directory / "script").write_text("#!/no/such/shell\n")
    (job.directory / "script").chmod(0o755)

    for word, cause in [
        ("./missing", "No such file or directory.\n"),
        ("./script", "first line names '/no/such/shell'"),
        ("mysqldump Hunter2 shop", "after -c"),
        ("ANY=Hunter2", "after -c"),
    ]:
        message, failure = job.run(word)[2].decode(), f"{job.failure()}\n"

        assert (word in message, cause in message) == (True, True)
        assert (word in failure, cause in failure) == (False, True)


@pytest.mark.parametrize(
    ("line", "rest"),
    [
        ("PGPASSWORD=Hunter2 sh -c 'kill -9 $$' && gzip -f shop.sql", "PGPASSWORD=*** sh"),
        ("./dump -pHunter2(x shop", "-p*** shop"),
        ('set -x; false "$SHOP_PASSWORD" "$PATH"', "false *** /"),
    ],
)
def test_the_shell_does_not_quote_a_secret_of_the_line_or_a_variable(line, rest, job):
    message = job.run(program("bash"), "-c", line, SHOP_PASSWORD="Hunter2")[2]

    assert b"Hunter2" in message
    assert ("Hunter2" in job.failure(), rest in job.failure()) == (False, True)


@pytest.mark.parametrize("command", ["cron", "cron --no-failure-text"])
def test_a_log_gets_both_streams_and_the_cluster_only_the_errors(command, job):
    (log := job.directory / "log").write_text("earlier\n")
    line = "seq 200000; seq 200000 >&2; echo why >&2; exit 3"

    assert job.run("--log", "log", "-c", line, command=command.split()) == (3, b"", b"")

    numbers = "".join(f"{n}\n" for n in range(1, 200_001))
    assert log.read_text() == f"earlier\n{numbers}{numbers}why\n"
    assert (job.failure() or "").endswith("200000\nwhy") is (command == "cron")


def test_a_log_is_created_by_the_umask_and_only_by_a_start_that_runs(job):
    before = os.umask(0o007)
    try:
        job.run("--log", "ran", "true")
    finally:
        os.umask(before)
    job.run("--log", "skipped", "true")

    assert [(one.name, one.stat().st_mode & 0o777) for one in job.directory.iterdir()] == [
        ("ran", 0o660)
    ]


def test_a_discarded_log_keeps_the_failure_text_also_at_a_terminal(job, url):
    words = ("--log", os.devnull, "-c", "echo private; echo why >&2; exit 1")

    typed = invoking.at_terminal("cron", job.name, *YEARLY, *words, GORILLA_ENDPOINTS=url)

    assert (typed, job.failure()) == ("", "why")


def test_a_child_that_outlives_the_run_writes_to_the_log_and_keeps_no_stream_of_cron(job):
    child = "for n in $(seq 1500); do [ -e go ] && break; sleep 0.02; done; echo out; echo err >&2"

    code, _, message = job.run("--log", "log", "-c", f"mv log rotated; ({child}) &")
    (job.directory / "go").touch()

    assert (code, b"still run without the lock" in message) == (0, True)
    until(lambda: (job.directory / "rotated").read_text() == "out\nerr\n", "the child has written")


def test_a_full_disk_under_the_log_is_reported_and_does_not_kill_the_command(job):
    if not Path("/dev/full").exists():
        pytest.skip("this machine has no /dev/full")
    line = "seq 200000 >&2 && ! /bin/echo lost && exit 7"

    code, _, message = job.run("--log", "/dev/full", "-c", line)

    assert (code, b"missing in the log /dev/full: No space left" in message) == (7, True)
    assert "No space left" in job.failure()


@pytest.mark.parametrize("log", ["missing/log", "unread"])
def test_a_log_that_cannot_be_opened_is_a_failed_run_that_uses_no_attempt(log, job):
    os.mkfifo(job.directory / "unread")

    code, output, message = job.run("--attempts", "1", "--log", log, "echo", "ran")

    assert (code, output, f"its log {log} can't be opened" in message.decode()) == (74, b"", True)
    assert "the file of --log can't be opened: " in job.failure()
    assert job.run("--attempts", "1", "echo", "ran") == (0, b"ran\n", b"")


@pytest.mark.parametrize(
    ("command", "line", "text"),
    [
        ("run", "echo why >&2", None),
        ("cron", "echo private; echo why >&2", "why"),
        ("cron", "ls missing 2> /dev/null", None),
        ("cron --no-failure-text", "echo why >&2", None),
    ],
)
def test_only_cron_sends_the_text_by_default(command, line, text, job):
    job.run("-c", f"{line}; exit 3", command=shlex.split(command))

    assert (job.failure(), job.last_run()["exitCode"]) == (text, 3)


def test_a_terminal_stays_a_terminal(url):
    words = ("run", "typed", *YEARLY, "--failure-text", "-c", "[ -t 2 ] && echo terminal >&2")

    assert invoking.at_terminal(*words, GORILLA_ENDPOINTS=url).strip() == "terminal"


def test_the_option_needs_a_job():
    ran = invoking.gorilla("run", "plain", "--failure-text", "true")

    assert (ran.code, "--failure-text goes with --schedule" in ran.err) == (2, True)


def test_a_paused_job_is_a_conflict_for_run_and_a_silent_skip_for_cron(job, url):
    job.run("false")
    call(url, "PUT", f"/api/v1/jobs/{job.name}/pause", {"for": 600, "reason": "a move"})

    code, output, message = job.run("echo", "ran")

    assert (code, output, b"a move" in message) == (1, b"", True)
    assert job.run("echo", "ran", command=["cron"]) == (0, b"", b"")
    typed = invoking.at_terminal(
        "cron", job.name, *YEARLY, "true", GORILLA_ENDPOINTS=url, TERM="xterm"
    )
    assert "move" in typed
