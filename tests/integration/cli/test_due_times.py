"""Commands show a scheduled run by its due time, and its label in JSON and under gorilla label."""

import re
import shlex

import pytest

from gorilla.cli.token_audit import _format_reason
from tests.support.api.jobs import JobApi

NIGHTLY = {"schedule": "0 22 * * *", "timeZone": "Europe/Berlin"}
LABEL = "2027-03-01T22:00 [0 22 * * *]"
IN_UTC, IN_LOCAL_TIME = "2027-03-01 21:00:00 UTC", "2027-03-01 22:00:00 local time"


@pytest.fixture
def run_job(served):
    async def run(at, code, **fields):
        node = served.past.api.node
        assert await JobApi(node).run(at, "backup", code, **fields) == "ran"
        await node.concerns.sweep()

    return lambda at, code, **fields: served.run(lambda: run(at, code, **fields))


def test_views_show_the_due_time_instead_of_the_label(shell, served, run_job):
    run_job("2027-03-01 21:00:05", 3, **NIGHTLY)
    served.write_history()

    for command, due in {
        "job show backup": IN_UTC,
        "lock show backup": IN_UTC,
        "history backup": IN_LOCAL_TIME,
    }.items():
        shown = shell.done(*command.split())
        assert due in shown, command
        assert LABEL not in shown, command
        assert LABEL in shell.done(*command.split(), "-o", "json"), command


def test_lock_watch_shows_the_due_time_of_a_grant_and_its_release(shell, run_job):
    run_job("2027-03-01 21:00:05", 0, **NIGHTLY)
    watch = ("lock", "watch", "--since", "0", "--type", "acquired", "--type", "released")

    shown = shell.done(*watch, "--count", "2")

    assert shown.count(f"due {IN_LOCAL_TIME}") == 2
    assert LABEL not in shown
    assert LABEL in shell.done(*watch, "--count", "1", "-o", "json")


def test_lock_acquire_shows_the_due_time_in_utc_and_a_chosen_label_as_it_is(shell):
    acquire = ("lock", "acquire", "--timeout", "60")
    nightly = (
        "--schedule",
        "0 22 * * *",
        "--time-zone",
        "Asia/Tokyo",
        "--started-at",
        "2023-11-01 22:00",
    )

    scheduled = shell.done(*acquire, "backup", *nightly)
    as_json = shell.done(*acquire, "report", *nightly, "-o", "json")
    labelled = shell.done(*acquire, "deploy", "--once-for", "v1")

    assert re.search(r"(?m)^due +2023-11-01 13:00:00 UTC$", scheduled)
    assert "[0 22 * * *]" not in scheduled
    assert "T22:00 [0 22 * * *]" in as_json
    assert re.search(r"(?m)^label +v1$", labelled)


def test_due_times_name_their_schedules_if_the_job_has_several(shell, run_job):
    run_job("2027-03-01 21:00:05", 0, **NIGHTLY)
    run_job("2027-03-02 03:00:05", 0, schedule="0 3 * * 2")

    assert f"{IN_UTC} (0 22 * * *)" in shell.done("job", "show", "backup")


@pytest.mark.parametrize(("command", "count"), [("label list", 1), ("label show backup", 3)])
def test_label_commands_show_the_label_that_forget_takes(shell, run_job, command, count):
    run_job("2027-03-01 21:00:05", 0, **NIGHTLY)

    shown = shell.done(*command.split())

    assert shown.count(LABEL) == count
    assert "local time" not in shown


def test_label_show_prints_the_command_that_forgets_the_last_due_time(shell, run_job):
    run_job("2027-03-01 21:00:05", 0, **NIGHTLY)

    [line] = re.findall(r"(?m)^gorilla (label forget .*)", shell.done("label", "show", "backup"))
    forgotten = shell(*shlex.split(line))

    assert forgotten.err == f"Forgot '{LABEL}' of backup.\n"
    run_job("2027-03-01 21:30", 0, **NIGHTLY)


def test_audit_trail_shows_a_forgotten_due_time_and_leaves_the_reason_alone():
    shown = _format_reason(f"[label {LABEL}] see {LABEL}")

    assert shown == f"[due {IN_LOCAL_TIME} (0 22 * * *)] see {LABEL}"
    assert _format_reason("[label v1] wrong") == "[label v1] wrong"
