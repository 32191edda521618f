"""``gorilla job run`` as a process, with a crontab's real lines, a real shell and a real node."""

import os
import shutil
import signal
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from gorilla.cli.failures import ExitCode
from tests.support.cli.runs import ended
from tests.support.cli.terminals import CTRL_C, Terminal
from tests.support.cluster.real_cluster import call, running_nodes
from tests.support.environment import read_machine_clock
from tests.support.tree import ROOT
from tests.support.waiting import until

pytestmark = pytest.mark.e2e

WAIT_FOR_GO = "touch began; until [ -e go ]; do sleep 0.02; done"


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    with running_nodes(tmp_path_factory.mktemp("nodes"), count=1) as nodes:
        yield nodes.url("n1")


class Machine:
    """A machine on which only the crontab names the cluster."""

    def __init__(self, home: Path, url: str) -> None:
        self.home, self.url = home, url
        self.variables = {"PATH": f"{home}:/usr/bin:/bin", "HOME": str(home)}
        self.install("gorilla", f'PYTHONPATH={ROOT} exec {sys.executable} -m gorilla.cli "$@"')
        self.install("crontab", f"cat {home}/table")
        self.install("cron", "")  # Gorilla takes it for Debian's, whichever cron the machine has

    def install(self, name: str, script: str) -> None:
        (self.home / name).write_text(f"#!/bin/sh\n{script}\n")
        (self.home / name).chmod(0o755)

    def schedule(self, *commands: str, variables: str = "") -> list[str]:
        """Write a line for each command; the first was due five hours ago, the next six."""
        text = f"PATH={self.variables['PATH']}\nGORILLA_ENDPOINTS={self.url}\n{variables}\n"
        schedules = []
        for hours, command in enumerate(commands, start=5):
            due = read_machine_clock() - timedelta(hours=hours)
            schedules.append(f"{due.minute} {due.hour} * * *")
            text += f"{schedules[-1]} {command}\n"
        (self.home / "table").write_text(text)
        return schedules

    def start(self, command: str, **variables: str) -> subprocess.Popen[str]:
        return subprocess.Popen(
            ["/bin/sh", "-c", f"exec {command}"],
            cwd="/",
            env=self.variables | {"TERM": "xterm", "SHELL": "/nonexistent/fish"} | variables,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )

    def run(self, command: str, **variables: str) -> tuple[int, str, str]:
        done = ended(self.start(command, **variables))
        return done.returncode, done.stdout, done.stderr

    def run_connected(self, command: str, **variables: str) -> tuple[int, str, str]:
        return self.run(command, GORILLA_ENDPOINTS=self.url, **variables)

    def get_job(self, name: str) -> dict:
        return call(self.url, "GET", f"/api/v1/jobs/{name}").body

    def list_outcomes(self, name: str) -> list[str]:
        return [run["outcome"] for run in self.get_job(name)["runs"]]


@pytest.fixture
def machine(url, tmp_path):
    return Machine(tmp_path, url)


def test_the_line_gets_what_cron_gives_and_a_done_due_time_runs_only_with_again(machine):
    machine.install("own-shell", 'echo own shell; exec /bin/sh "$@"')
    (machine.home / "env").write_text("export TARGET=sourced\n")
    work = "echo $MODE $TARGET [$OWN$TERM$_GORILLA_RERUN] $GORILLA_DUE_AT; pwd -P; cat; . ./end"
    machine.schedule(
        f". ./env && gorilla cron given -c '{work}'%100\\% of%the input",
        variables=f"SHELL={machine.home}/own-shell\nMODE=full\nTARGET=shop",
    )
    machine.install("end", "true")

    code, out, err = machine.run("gorilla job run given", OWN="mine")
    done = machine.run("gorilla job run given")
    machine.install("end", "echo broken >&2; exit 6")
    again = machine.run(done[2].splitlines()[-1].partition(": ")[2])

    [run] = machine.get_job("given")["runs"]
    assert (code, run["outcome"]) == (0, "succeeded"), err
    assert out == (
        f"own shell\nown shell\nfull sourced [] {out.split()[7]}\n{machine.home.resolve()}\n"
        "100% of\nthe input\n"
    )
    assert "given succeeded after" in err
    assert f"recorded that for the due time {run['dueAt'].replace('T', ' ')} UTC" in err
    assert "warning" not in err
    assert done[:2] == (0, "own shell\n")
    assert "its latest due time is done" in done[2]
    assert again[:2] == (6, out)
    assert "given ran again under its lock, and ended with exit code 6" in again[2]
    assert "could not be released" not in again[2]


def test_the_due_time_is_always_in_utc_and_only_a_run_is_announced(machine):
    start = "gorilla cron named --time-zone Asia/Tokyo -c true"
    machine.schedule(start, variables="GORILLA_MACHINE=db-1")

    ran, done = (" ".join(machine.run("gorilla job run named")[2].split()) for _ in range(2))

    [run] = machine.get_job("named")["runs"]
    due = f"{run['dueAt'].replace('T', ' ')} UTC"
    assert f"Starting named for the due time {due}." in ran
    assert f"recorded that for the due time {due}." in ran
    assert f"is done: the run due {due} succeeded on db-1 at " in done
    assert "Starting" not in done
    assert "local time" not in ran + done
    assert run["owner"] not in done


@pytest.mark.parametrize("option", ["--attempts 1", ""], ids=["in the line", "only stored"])
def test_each_repeat_gets_one_more_attempt_and_the_limit_stays(machine, option):
    name = f"limited-{len(option)}"
    machine.schedule(f"gorilla cron {name} {option} --log out -c ./work > /dev/null 2>&1")
    machine.install("work", "exit 5")
    typed = f"gorilla cron {name} --attempts 1 -c ./work"
    machine.run_connected(typed)

    refused = machine.run_connected(typed)
    failed = machine.run(refused[2].rpartition(": ")[2])
    machine.install("work", WAIT_FOR_GO)
    repeat = machine.start(f"gorilla job run {name}")
    try:
        until((machine.home / "began").exists, "the third attempt runs")
        [during] = machine.get_job(name)["schedules"]
        beside = machine.run(f"gorilla job run {name}")
    finally:
        (machine.home / "go").touch()

    assert ended(repeat).returncode == 0
    assert failed[0] == 5
    assert f"{name} failed with exit code 5 after" in failed[2]
    assert f"Its output is in {machine.home.resolve()}/out" in failed[2]
    assert (beside[0], "a run has been in progress on" in beside[2]) == (ExitCode.CONFLICT, True)
    assert machine.list_outcomes(name) == ["succeeded", "failed", "failed"]
    assert during["attempts"] == machine.get_job(name)["schedules"][0]["attempts"] == 1


def test_a_job_without_a_limit_gets_none(machine):
    machine.schedule("gorilla cron unlimited -c 'exit 5'")

    assert [machine.run("gorilla job run unlimited")[0] for _ in range(2)] == [5, 5]
    assert "attempts" not in machine.get_job("unlimited")["schedules"][0]


def test_a_guard_and_a_pause_prevent_the_run(machine):
    machine.schedule("test -e primary || exit 0; gorilla cron held -c 'exit 5' || echo alert")

    (machine.home / "primary").touch()
    failed = machine.run("gorilla job run held")
    (machine.home / "primary").unlink()
    guarded = machine.run("gorilla job run held")
    (machine.home / "primary").touch()
    machine.run_connected("gorilla job pause held --for 1h --reason upgrade")
    paused = machine.run("gorilla job run held --again")

    assert guarded[:2] == paused[:2] == (ExitCode.CONFLICT, "")
    assert "Its guard, `test -e primary`" in guarded[2]
    assert failed[:2] == (5, "alert\n")
    assert "it is paused until" in paused[2]
    assert machine.list_outcomes("held") == ["failed"]


def test_a_false_test_of_the_date_leaves_the_job_failed_and_the_advice_does_the_work(machine):
    line = "if [ $(date +\\%d) = 01 ]; then ./work; fi"
    machine.schedule(f"gorilla cron month-end --and ledger -c '{line}' || echo alert")
    machine.install("date", "echo 01")
    machine.install("work", "exit 5")
    failed = machine.run("gorilla job run month-end")
    machine.install("date", "echo 02")
    machine.install("work", f"gorilla lock list --endpoint {machine.url}")

    refusals = [machine.run(f"gorilla job run month-end {option}") for option in ("", "--again")]
    machine.install("advice", refusals[0][2].rpartition("type: ")[2])
    code, held, err = machine.run("advice")
    machine.schedule(f"env -u _GORILLA_RERUN gorilla cron month-end -c '{line}'")
    refusals.append(machine.run("gorilla job run month-end"))

    assert failed[0] == 5
    assert [refusal[:2] for refusal in refusals] == 3 * [(ExitCode.CONFLICT, "")]
    assert (code, "month-end" in held, "ledger" in held) == (0, True, True), err
    assert machine.list_outcomes("month-end") == ["failed"]


@pytest.mark.parametrize(("state", "days", "work"), [("missed", 1, "true"), ("failed", 0, "false")])
def test_the_command_that_is_offered_for_a_job_without_a_crontab_works(machine, state, days, work):
    due = datetime.now(UTC) - timedelta(days=days, hours=5)
    options = f"--schedule '{due.minute} {due.hour} * * *' --time-zone UTC --attempts 1"
    machine.run_connected(f"gorilla run {state} {options} --started-at '{due:%F %R}' {work}")
    [finding] = machine.get_job(state)["findings"]

    code, out, err = machine.run_connected(
        finding["command"].replace("COMMAND", f"gorilla job show {state}")
    )

    assert (finding["kind"], code, machine.get_job(state)["state"]) == (state, 0, "ok"), err
    assert f"{state}, running" in out
    assert "did not get" not in " ".join(out.split())
    assert "warning" not in err


def test_one_of_several_lines_is_chosen_by_its_schedule(machine):
    first, _ = machine.schedule("gorilla cron two -c 'exit 5'", "gorilla cron two -c 'echo second'")

    code, out, err = machine.run("gorilla job run two")
    failed, second = (machine.run(line.partition(": ")[2]) for line in err.splitlines()[1:])

    assert (code, out, failed[0], second[:2]) == (ExitCode.USAGE, "", 5, (0, "second\n"))
    assert f"The job's schedule '{first}' is still failed" in second[2]
    assert machine.get_job("two")["findings"][0]["command"] == (
        f"gorilla job run two --schedule '{first}'"
    )
    assert machine.run("gorilla job run two --schedule @yearly")[0] == ExitCode.NOT_FOUND


def test_without_the_line_it_names_the_machines_or_a_similar_job(machine):
    machine.schedule("gorilla cron cron/pg-dump-0d0186 -c true", variables="GORILLA_MACHINE=db-1")
    machine.run("gorilla job run cron/pg-dump-0d0186")
    machine.schedule()

    elsewhere = machine.run_connected("gorilla job run cron/pg-dump-0d0186")
    mistyped = machine.run_connected("gorilla job run pg-dump")

    assert elsewhere[0] == mistyped[0] == ExitCode.NOT_FOUND
    assert "db-1 (crontab of " in elsewhere[2]
    assert mistyped[2].endswith("Did you mean cron/pg-dump-0d0186?\n")


def test_a_redirection_outside_the_quotes_empties_no_file(machine):
    machine.schedule("gorilla cron outside -c 'echo new' > dump")
    (machine.home / "dump").write_text("old")

    assert machine.run("gorilla job run outside")[0] == ExitCode.USAGE
    assert (machine.home / "dump").read_text() == "old"


def test_a_line_that_also_starts_another_job_is_not_run(machine):
    machine.schedule("gorilla cron main -c 'echo main; exit 5' || gorilla cron spare -c 'echo b'")

    code, out, err = machine.run("gorilla job run spare")

    assert (code, out) == (ExitCode.USAGE, "")
    assert "also starts the job main" in err


def test_a_held_lock_prevents_the_run_and_the_limit_stays(machine):
    machine.schedule("gorilla cron busy --and busy-disk --attempts 1 --wait 20 -c 'exit 5'")
    machine.run("gorilla job run busy")
    machine.run_connected("gorilla lock acquire busy-disk --timeout 10")

    code, _, err = machine.run("gorilla job run busy")

    assert (code, "busy-disk" in err) == (ExitCode.CONFLICT, True)
    assert machine.list_outcomes("busy") == ["failed"]
    assert machine.get_job("busy")["schedules"][0]["attempts"] == 1


def test_a_line_with_its_own_owner_does_not_run_twice_at_once(machine):
    machine.schedule("gorilla cron owned --owner nightly -c ./work")
    machine.install("work", "true")
    machine.run("gorilla job run owned")
    machine.install("work", f"[ -e began ] && exit 9; {WAIT_FOR_GO}")
    first = machine.start("gorilla job run owned --again")
    try:
        until((machine.home / "began").exists, "the job runs")
        second = machine.run("gorilla job run owned --again")
    finally:
        (machine.home / "go").touch()

    assert (second[0], ended(first).returncode) == (ExitCode.CONFLICT, 0)


def test_the_cluster_gives_the_outcome_of_a_start_that_can_not_report(machine):
    machine.schedule("test -d . && env -u _GORILLA_RERUN gorilla cron silent -c ./work || true")
    machine.install("work", "exit 5")
    failed = machine.run("gorilla job run silent")
    machine.install("work", "echo ran")

    code, out, err = machine.run("gorilla job run silent")

    assert (failed[0], code, out) == (5, 0, "ran\n")
    assert "silent succeeded on " in err
    assert "guard" not in failed[2] + err
    assert "warning" not in err, "it is still a start by hand"


def test_a_start_that_can_not_report_gets_no_further_attempt(machine):
    machine.schedule("test -d . && env -u _GORILLA_RERUN gorilla cron spent --attempts 1 -c false")
    machine.run("gorilla job run spent")

    code, _, err = machine.run("gorilla job run spent")

    assert (code, machine.list_outcomes("spent")) == (ExitCode.CONFLICT, ["failed"])
    assert "no new run" in err
    assert "has no attempt left" in err


def test_without_a_report_or_the_cluster_the_outcome_is_unknown(machine):
    start = "env -u _GORILLA_RERUN GORILLA_ENDPOINTS=$REAL gorilla cron unseen -c 'echo ran'"
    variables = f"REAL={machine.url}\nGORILLA_ENDPOINTS=ftp://invalid"
    machine.schedule(f"test -d . && {start}", variables=variables)

    assert machine.run("gorilla job run unseen")[:2] == (ExitCode.UNKNOWN, "ran\n")


def test_a_start_that_may_not_open_the_pipe_still_runs_the_job(machine):
    if os.geteuid() != 0 or not shutil.which("setpriv", path="/usr/bin:/bin"):
        pytest.skip("this machine lacks root or setpriv, which give the pipe to another user")
    # Root without its capabilities, like the user of su, can't enter another user's directory.
    machine.install("other", 'chown 1 "$TMPDIR"/*; exec setpriv --bounding-set -all "$@"')
    (machine.home / "tmp").mkdir()
    machine.schedule("./other gorilla cron as-other -c 'echo ran'", variables="TMPDIR=tmp")

    code, out, err = machine.run("gorilla job run as-other", TMPDIR=str(machine.home / "tmp"))

    assert (code, out) == (0, "ran\n"), err


def test_ctrl_c_stops_the_job_and_the_outcome_is_printed(machine):
    machine.install("work", f"trap 'echo cleaning up; exit 130' INT; echo at work; {WAIT_FOR_GO}")
    machine.schedule("true && gorilla cron stopped -- ./work || true")
    program = str(machine.home / "gorilla")
    terminal = Terminal(machine.home, program, "job", "run", "stopped", **machine.variables)
    try:
        terminal.wait_for(b"at work")
        terminal.type(CTRL_C)
        terminal.wait_for(b"cleaning up")
        terminal.wait_for(b"stopped failed with exit code 130")
    finally:
        (machine.home / "go").touch()
        code = terminal.ended()

    assert code == -signal.SIGINT
    assert machine.list_outcomes("stopped") == ["failed"]


def test_sigterm_reaches_the_job_behind_the_shell(machine):
    machine.install("work", WAIT_FOR_GO)
    machine.schedule("gorilla cron ended -- ./work || true")
    process = machine.start("gorilla job run ended")
    try:
        until((machine.home / "began").exists, "the job runs")
        os.kill(process.pid, signal.SIGTERM)
        done = ended(process)
    finally:
        (machine.home / "go").touch()

    assert done.returncode == 128 + signal.SIGTERM
    assert "ended failed by SIGTERM" in done.stderr
