"""Notices of the command line: endless waits, blocking holders, and lowered timeouts."""

import io
import json
import sys
import time

import pytest

from gorilla.cli.failures import ExitCode
from gorilla.cli.terminal import notices
from gorilla.cli.terminal.notices import LockWaitLogger
from gorilla.cli.terminal.output import Output
from gorilla.client import Client
from gorilla.client.outer_holds import OUTER_HOLDS_VARIABLE
from tests.support.cli.invoking import DEAD, Terminal, gorilla, process
from tests.support.cli.shell import served, shell
from tests.support.waiting import until

__all__ = ["served", "shell"]

pytestmark = pytest.mark.integration

GORILLA = (sys.executable, "-m", "gorilla.cli")
SOON_S = 50.0
"""Less than any wait here that is not refused."""


def run(shell, *arguments):
    return process("run", *arguments, **shell.environment)


@pytest.mark.parametrize(
    "inner",
    [
        ("run", "nightly", "--", "echo", "inner"),
        ("run", "nightly", "--wait", "60", "--owner", "me", "--", "echo", "inner"),
        ("run", "nightly", "--shared", "--", "echo", "inner"),
        ("lock", "acquire", "nightly", "--timeout", "5", "--wait", "60"),
        ("lock", "acquire", "other", "nightly", "--timeout", "5", "--wait", "60"),
    ],
)
def test_wait_for_a_lock_of_an_enclosing_run_is_refused_at_once(shell, inner):
    ran = run(
        shell, "nightly", "--owner", "me", "--", *GORILLA, "run", "between", "--", *GORILLA, *inner
    )

    assert (ran.code, ran.out) == (ExitCode.USAGE, ""), ran
    assert "'nightly' is already held around this command, by 'me' since " in ran.err
    assert ran.took_s < SOON_S


def test_nested_campaign_for_the_same_election_is_refused(shell):
    again = (*GORILLA, "elect", "boss", "--", "echo", "inner")
    ran = process("elect", "boss", "--", *again, **shell.environment)

    assert (ran.code, ran.out) == (ExitCode.USAGE, ""), ran


@pytest.mark.parametrize("kind", [("--shared",), ("--limit", "2")])
def test_nested_run_can_share_the_shared_lock_or_semaphore_of_its_enclosing_run(shell, kind):
    assert run(shell, "r", *kind, "--", *GORILLA, "run", "r", *kind, "--", "echo", "inner").out == (
        "inner\n"
    )


def test_nested_run_with_no_wait_exits_with_a_conflict(shell):
    ran = run(shell, "r", "--", *GORILLA, "run", "r", "--no-wait", "--", "echo", "inner")

    assert (ran.code, ran.out) == (ExitCode.CONFLICT, "")


def test_nested_run_waits_for_a_semaphore_slot_of_another_holder(shell):
    """The other holder may release its slot, although the enclosing run does not."""
    token = shell.token("r", "--limit", "2", timeout="2")
    assert token

    ran = run(shell, "r", "--limit", "2", "--", *GORILLA, "run", "r", "--limit", "2", "--", "true")

    assert ran.code == 0, ran


def test_commands_environment_lists_the_holds_of_all_enclosing_runs(shell):
    shows = f"import os; print(os.environ[{OUTER_HOLDS_VARIABLE!r}])"
    inner = (*GORILLA, "run", "b", "--", sys.executable, "-c", shows)

    told = json.loads(run(shell, "a", "--", *inner).out)

    assert [one["resource"] for one in told] == ["a", "b"]


def test_reason_for_a_wait_is_logged_unless_quiet(shell):
    shell.token("a", "--owner", "anna", "--reason", "nightly run")
    asked = ("lock", "acquire", "a", "--timeout", "5", "--wait", "2")

    told = shell(*asked).err.splitlines()

    assert told[0].startswith("gorilla: waiting for a. Held since 2")
    assert "'anna' (nightly run) holds 'a'" in told[0]
    assert "waiting for" not in shell(*asked, "--quiet").err
    assert "waiting for a. " in run(shell, "a", "--wait", "2", "--", "true").err
    assert "waiting for" not in run(shell, "a", "--wait", "2", "-q", "--", "true").err


def test_long_wait_is_logged_repeatedly_but_an_election_wait_only_on_changes(
    shell, served, monkeypatch
):
    monkeypatch.setattr(notices, "FIRST_LOG_DELAY_S", 0.01)
    monkeypatch.setattr(notices, "LOG_INTERVAL_S", 0.05)
    shell.token("a", "--owner", "anna")
    lines = {}
    with Client(served.url) as client:
        for only_changes, count in ((False, 2), (True, 1)):
            stderr = io.StringIO()
            with LockWaitLogger(
                client, Output(stderr=stderr), ["a"], "bert", only_changes=only_changes
            ):
                until(lambda log=stderr, count=count: log.getvalue().count("\n") >= count, "logged")
                time.sleep(1.0)
            ended = stderr.getvalue()
            time.sleep(0.2)
            assert stderr.getvalue() == ended, "told after the wait"
            lines[only_changes] = ended.splitlines()

    assert len(lines[False]) >= 2
    assert " so far. " in lines[False][-1]
    assert len(lines[True]) == 1


def test_wait_is_not_logged_after_the_client_has_hung_up(served, monkeypatch):
    monkeypatch.setattr(notices, "FIRST_LOG_DELAY_S", 0.01)
    stderr = io.StringIO()
    client = Client(served.url)
    client.hang_up()

    with LockWaitLogger(client, Output(stderr=stderr), ["a"], "bert"):
        time.sleep(0.5)

    assert stderr.getvalue() == ""


@pytest.mark.parametrize(
    "arguments", [("lock", "show", "x"), ("lock", "acquire", "x", "--timeout", "5", "--wait", "1")]
)
def test_command_reports_that_no_node_has_responded_yet_while_it_retries(arguments):
    begun = "gorilla: no response yet from http://127.0.0.1:1; trying for up to 4 s.\n"

    ran = gorilla(*arguments, "--endpoint", DEAD, "--deadline", "4")

    assert (ran.code, ran.err.startswith(begun)) == (ExitCode.UNAVAILABLE, True), ran
    terminal = Terminal(*arguments, "--endpoint", DEAD, "--deadline", "60")
    terminal.wait_for("no response yet", within_s=40.0)
    terminal.type("\x03")
    terminal.end()


def test_a_quiet_scheduled_run_gives_cron_no_notice_of_a_slow_response_to_mail():
    job = ("run", "x", "--schedule", "@daily", "--no-wait", "--quiet", "--deadline", "2.5")

    ran = gorilla(*job, "--endpoint", DEAD, "--", "true")

    assert (ran.code, "no response yet" in ran.err) == (ExitCode.UNAVAILABLE, False), ran


def test_timeout_capped_by_a_limit_or_policy_gives_a_warning_even_with_quiet(shell):
    by_cluster = (
        "'a' is held for 1d 00h, not 3d 00h: the cluster allows no more (locks.max_timeout_s)."
    )
    asked = shell("lock", "acquire", "a", "--timeout", "72h", "--quiet")
    assert asked.err == f"gorilla: warning: {by_cluster}\n"
    extended = shell("lock", "extend", "a", asked.out.strip(), "--timeout", "72h", "--quiet")
    assert extended.err == asked.err
    assert "not 3d 00h" in shell("session", "open", "--ttl", "72h", "--quiet").err

    shell.done("policy", "set", "b/", "--max-timeout", "20")
    shell.done("policy", "set", "c/", "--max-lifetime", "20")
    for name, option in (("b/1", "--max-timeout"), ("c/1", "--max-lifetime")):
        rule = f"the policy of {name[:2]!r} allows no more ({option})."
        told = f"gorilla: warning: {name!r} is held for 20s, not 1m 00s: {rule}\n"
        assert shell("lock", "acquire", name, "--timeout", "60", "--quiet").err == told
    ran = run(shell, "b/2", "--timeout", "60", "--", "true")
    assert "'b/2' is held for" in ran.err
    assert "after each extension, not 1m 00s" in ran.err
    assert shell("lock", "acquire", "b/3", "--timeout", "20", "--quiet").err == ""


def test_wait_capped_by_a_policy_is_reported_when_an_idempotency_key_is_given(shell):
    shell.done("policy", "set", "d/", "--max-wait", "1")
    shell.token("d/1")

    ran = shell(
        "lock", "acquire", "d/1", "--timeout", "9", "--wait", "30", "--idempotency-key", "k"
    )

    assert (ran.code, "The wait took 1" in ran.err) == (ExitCode.CONFLICT, True), ran
