"""The words of a notifier's messages, and how they are fitted into a chat."""

import json
from datetime import UTC, datetime

import pytest
from msgspec import UNSET
from msgspec.structs import asdict

from gorilla.cli.jobs.notifier.messages import Message, Outage
from gorilla.cli.jobs.notifier.rendering import TEXT_BYTES_MAX, render_json, render_text
from gorilla.cli.jobs.notifier.scope import Scope
from gorilla.cli.jobs.notifier.wording import describe_changes, describe_silent_end
from gorilla.wire.bodies import RunBody
from gorilla.wire.jobs import JobRunBody
from tests.support.cli.notifier import (
    DAILY,
    SCOPE,
    START_MS,
    WEEKLY,
    ScriptedNotifier,
    change,
    job_run,
    response,
    schedule,
    with_job,
)

HOUR_MS = 3_600_000
ALL_JOBS = Scope("", SCOPE.page_url)
BOTH = (schedule(DAILY), schedule(WEEKLY, "Europe/Berlin"))
SUCCESS = RunBody(
    label="today", owner="anna", fencing_token=7, at="", at_ms=START_MS, outcome="succeeded"
)
OUTAGE = Outage("web-2", START_MS - 60_000, START_MS + 60_000)


def describe(*changes, scope=SCOPE, outages=(), **fields):
    return describe_changes(response(*changes, **fields), scope, outages)


def list_lines(*changes, **more):
    return render_text(describe(*changes, **more)).splitlines()


def list_facts(body, **more):
    [facts] = json.loads(render_json(describe(body, **more)))["changes"]
    return facts


def lose_standby(job, *machines, **finding):
    return change(job, "lostStandby", machines=machines or ("web-2",), **finding)


# Titles and notes


def test_a_kind_without_changes_is_not_counted():
    message = describe(change("db/a", "failed"), counts={"failed": 1, "missed": 0})

    assert message.title == "db/a failed"


def test_two_jobs_with_the_same_problem_are_counted_in_the_title():
    message = describe(change("db/a", "failed"), change("db/b", "failed"))

    assert message.title == "Jobs below db/: 2 failed"


def test_a_change_that_the_list_has_cut_off_is_counted_in_the_title():
    message = describe(change("db/a", "failed"), counts={"failed": 1, "missed": 1})

    assert message.title == "Jobs below db/: 1 failed, 1 missed"


def test_moved_jobs_are_counted_apart_from_others_of_their_kind():
    message = describe(
        change("db/a", "lostStandby", cause="schedulesDiffer"),
        change("db/b", "scheduleEnded", cause="moved"),
        change("db/c", "scheduleEnded"),
    )

    assert message.title.endswith(": 1 with schedules that differ, 1 moved, 1 ended a schedule")


def test_a_notifier_without_a_prefix_names_and_links_all_jobs():
    message = describe(change("a", "failed"), scope=ALL_JOBS)

    assert (message.topic, message.url) == ("Jobs", "https://locks.example/#/jobs")
    assert SCOPE.list_url == "https://locks.example/#/jobs?prefix=db%2F"


@pytest.mark.parametrize(("warnings", "note"), [(0, ""), (2, "Warnings remain for 2 jobs.")])
def test_the_end_of_the_last_problem_mentions_remaining_warnings(warnings, note):
    assert describe_silent_end(response(problems=warnings), SCOPE, 1).note == note


# The facts of a job


def test_unknown_facts_are_null_and_get_no_line():
    body = change("db/a", "recovered", job_run())

    [facts] = describe(body).changes

    known = {name for name, value in asdict(facts).items() if value is not None}
    assert known == {"job", "kind", "url"}
    assert list_lines(body) == [
        "[Gorilla] db/a has recovered",
        "Last success: none is known",
        "https://locks.example/#/lock/db/a",
    ]


@pytest.mark.parametrize(
    ("of_finding", "of_run", "named", "zone"),
    [(WEEKLY, DAILY, WEEKLY, "CET"), (UNSET, WEEKLY, WEEKLY, "CET"), (UNSET, UNSET, None, "UTC")],
)
def test_times_are_in_the_zone_of_the_findings_schedule_or_the_runs_or_the_worst(
    of_finding, of_run, named, zone
):
    run = job_run(schedule=of_run, due_at_ms=START_MS)
    body = with_job(change("db/a", "failed", run, schedule=of_finding), schedules=BOTH)

    [facts] = describe(body).changes

    assert (facts.schedule, facts.due_at.tzname()) == (named, zone)


def test_a_zone_that_this_machine_lacks_is_replaced_by_utc():
    body = with_job(change("db/a", "missed"), schedules=(schedule(DAILY, "Mars/Base"),))

    assert "Due: Fri 15 Jan 08:00 UTC" in list_lines(body)


def test_the_due_time_of_the_run_outranks_that_of_the_schedule():
    run = job_run(due_at_ms=START_MS - HOUR_MS)

    [facts] = describe(with_job(change("db/a", "failed", run), schedules=BOTH)).changes

    assert facts.due_at == datetime(2027, 1, 15, 7, tzinfo=UTC)


def test_a_recovery_shows_no_due_time():
    assert "Due:" not in "".join(list_lines(with_job(change("db/a", "recovered"), schedules=BOTH)))


@pytest.mark.parametrize(
    ("schedules", "cause", "is_named"),
    [(BOTH, "notStarted", True), (BOTH[:1], "notStarted", False), (BOTH, "moved", False)],
)
def test_a_schedule_is_named_only_to_tell_it_from_the_jobs_others(schedules, cause, is_named):
    body = with_job(change("db/a", "missed", cause=cause, schedule=DAILY), schedules=schedules)

    assert (f"Schedule: {DAILY}" in list_lines(body)) == is_named


@pytest.mark.parametrize(
    ("missed", "succeeded", "remark"),
    [
        (DAILY, WEEKLY, f", for the schedule {WEEKLY}"),
        (DAILY, DAILY, ""),
        (DAILY, UNSET, ""),
        (UNSET, WEEKLY, ""),
    ],
)
def test_the_last_success_names_its_schedule_if_that_is_another(missed, succeeded, remark):
    runs = (job_run("missed", schedule=DAILY), job_run(fencing_token=7, schedule=succeeded))
    miss = change("db/a", "missed", schedule=missed)

    lines = list_lines(with_job(miss, schedules=BOTH, runs=runs, last_success=SUCCESS))

    assert f"Last success: Fri 15 Jan 08:00 UTC{remark}" in lines


def test_a_job_with_several_schedules_may_never_have_succeeded():
    miss = change("db/a", "missed", schedule=DAILY)

    lines = list_lines(with_job(miss, schedules=BOTH, runs=(job_run(),)))

    assert "Last success: none is known" in lines


# Outages


@pytest.mark.parametrize(
    ("kind", "outage", "period"),
    [
        ("missed", OUTAGE, "from Fri 15 Jan 07:59 UTC to Fri 15 Jan 08:01 UTC."),
        ("skipped", Outage("web-2", START_MS, START_MS + 1_000), "at Fri 15 Jan 08:00 UTC."),
        ("missed", Outage("web-2", START_MS + HOUR_MS, START_MS + 2 * HOUR_MS), ""),
        ("failed", OUTAGE, ""),
    ],
)
def test_only_a_miss_during_an_outage_mentions_it(kind, outage, period):
    body = with_job(change("db/a", kind, why="Because."), schedules=BOTH)

    why = list_facts(body, outages=[outage])["why"]

    assert why.partition("web-2 could not reach the cluster ")[2] == period
    assert why.startswith("Because.")


def test_a_miss_without_a_due_time_mentions_no_outage():
    assert list_facts(change("db/a", "missed"), outages=[OUTAGE])["why"] == "No run began in time."


@pytest.mark.parametrize(
    ("cause", "remedy", "ending"),
    [
        ("notStarted", "Check cron.", "If the next run is missed too, check cron."),
        ("blocked", "Free the lock.", "Free the lock."),
        ("notStarted", UNSET, "None"),
    ],
)
def test_an_outage_excuses_only_the_scheduler(cause, remedy, ending):
    body = with_job(change("db/a", "missed", cause=cause, remedy=remedy), schedules=BOTH)

    assert str(list_facts(body, outages=[OUTAGE])["remedy"]).endswith(ending)


# Machines


def test_the_changes_about_one_machine_make_one_entry_and_the_title():
    site = ScriptedNotifier()
    gone = [change(f"db/{name}", "lostStandby", machines=("web-2",)) for name in "abc"]
    back = [change(f"db/{name}", "recovered", machines=("web-2",)) for name in "abc"]
    last = change("db/e", "lostStandby", machines=("web-2",), why="No standby is left.")

    [alone] = site.check(*gone, last, warnings=4)
    [mixed] = site.check(change("db/d", "failed"), *back, problems=1)

    assert render_text(alone).splitlines()[:3] == [
        "[Gorilla] web-2 no longer starts 4 jobs",
        "For db/a, db/b, db/c: Because.",
        "For db/e: No standby is left.",
    ]
    assert "\n$ gorilla job dismiss web-2 --prefix db/ --reason WHY\n" in render_text(alone)
    assert len(alone.changes) == 4
    assert [line for line in render_text(mixed).splitlines() if line[:1] in {"•", "…"}] == [
        "• db/d failed",
        "• web-2 starts 3 jobs again",
    ]


def test_a_machine_that_stops_one_job_gets_that_jobs_facts_command_and_link():
    body = lose_standby("db/a", remedy="Check web-2.", command="gorilla job dismiss web-2 db/a")

    assert list_lines(body) == [
        "[Gorilla] web-2 no longer starts db/a",
        "Why: Because.",
        "Do: Check web-2.",
        "Other jobs that web-2 no longer starts get no message of their own.",
        "$ gorilla job dismiss web-2 db/a",
        "https://locks.example/#/lock/db/a",
    ]


def test_a_machine_that_stops_one_of_several_schedules_names_it():
    body = with_job(lose_standby("db/a", schedule=DAILY), schedules=BOTH)

    assert describe(body).title == f"web-2 no longer starts db/a on the schedule {DAILY}"


def test_two_machines_are_named_together():
    message = describe(lose_standby("db/a", "web-2", "web-3"))

    assert message.title == "web-2 and web-3 no longer start db/a"


def test_a_problem_that_names_a_machine_is_still_about_its_job():
    failures = [change(job, "failed", machines=("web-2",)) for job in ("db/a", "db/b")]

    headlines = [entry.headline for entry in describe(*failures).entries]

    assert headlines == ["db/a failed", "db/b failed"]


def test_without_a_prefix_no_dismissal_from_all_jobs_is_proposed():
    [entry] = describe(lose_standby("a"), lose_standby("b"), scope=ALL_JOBS).entries

    assert entry.command == ""


def test_a_machines_many_jobs_and_reasons_are_shortened():
    alike = [lose_standby(f"a{number}") for number in range(9)]
    different = [lose_standby(f"b{number}", why=f"Reason {number}.") for number in range(5)]

    [entry] = describe(*alike, *different).entries

    assert entry.facts[0] == "For a0, a1, a2, a3, a4, a5, a6, a7 and 1 more: Because."
    assert entry.facts[3:] == ["For b2: Reason 2.", "Also: b3, b4"]


# Nodes of 0.5.0, which send no findings


def test_a_change_from_a_node_of_0_5_0_has_the_machine_of_its_owner_and_no_cause():
    run = JobRunBody(outcome="failed", label="x", owner="root@web-1:7", exit_code=3, at="", at_ms=1)

    [message] = ScriptedNotifier(is_old_node=True).check(change("db/a", "failed", run), problems=1)

    [facts] = json.loads(render_json(message))["changes"]
    assert (facts["machine"], facts["cause"], facts["remedy"]) == ("web-1", None, None)
    assert "\nWhy: The run failed with exit code 3.\n" in render_text(message)


@pytest.mark.parametrize(
    ("kind", "run", "why"),
    [
        ("missed", UNSET, "No run began in time; last started by anna."),
        ("repaired", job_run("lost"), "as after a crash or a network outage."),
        (
            "overrun",
            job_run("running", duration=5),
            "has been going for 5s, past the next due time.",
        ),
        ("overrun", job_run("succeeded", duration=5), "The run took 5s, past the next due time."),
        ("overrun", job_run("running"), "Needs attention; web-2 is missing."),
        ("futureRun", job_run("succeeded", duration=5), "Needs attention; web-2 is missing."),
        ("failed", UNSET, "Needs attention; web-2 is missing."),
        ("recovered", UNSET, "Web-2 is missing."),
    ],
)
def test_a_change_without_a_finding_is_explained_by_its_run_or_its_job(kind, run, why):
    job = {"schedules": BOTH, "problem": True, "lost_standby": "web-2 is missing"}

    assert list_facts(with_job(change("db/a", kind, run), **job))["why"].endswith(why)


# The layout


@pytest.mark.parametrize(
    ("name", "in_text", "in_chat"),
    [("db/a", True, True), ("'db/`;id;`'", True, False), ("a" * 400, False, False)],
)
def test_a_command_is_shown_exactly_or_not_at_all(name, in_text, in_chat):
    command = f"gorilla job show {name}"

    [message] = ScriptedNotifier().check(change("db/a", "failed", command=command), problems=1)

    fields = json.loads(render_json(message))
    assert ("gorilla job show" in render_text(message)) == in_text
    assert ("gorilla job show" in fields["text"]) == in_chat
    assert fields["changes"][0]["command"] == command


@pytest.mark.parametrize(("jobs", "detailed"), [(5, 5), (6, 2)])
def test_of_more_than_five_jobs_only_two_get_details(jobs, detailed):
    lines = list_lines(*(change(f"db/{number}", "failed", why="Full.") for number in range(jobs)))

    assert lines.count("Why: Full.") == detailed
    assert sum(line.startswith("• db/") for line in lines) == jobs


def test_jobs_that_do_not_fit_are_counted_and_linked():
    failures = [change(f"db/{number}{'a' * 200}", "failed") for number in range(50)]

    text = render_text(describe(*failures))

    assert len(text.encode()) < TEXT_BYTES_MAX
    assert text.splitlines()[-2:] == [f"… and {50 - text.count('•')} more", SCOPE.list_url]


def test_only_the_end_of_a_long_output_is_quoted_and_long_lines_lose_their_middle():
    output = "".join(f"line {number}\n" for number in range(9)) + "a" * 200 + "z" * 200

    lines = list_lines(change("db/a", "failed", job_run(failure=output)))

    quoted = [line for line in lines if line.startswith(">")]
    assert (quoted[0], quoted[-1]) == ("> line 2", f"> {'a' * 150}…{'z' * 150}")


def test_a_chat_gets_no_empty_block_for_a_run_without_output():
    assert "```" not in json.loads(render_json(describe(change("db/a", "failed"))))["text"]


@pytest.mark.parametrize(("ok", "action"), [(False, "trigger"), (True, "resolve")])
def test_a_message_without_own_incidents_has_one_for_its_topic(ok, action):
    message = Message(event="unavailable", title="", topic="Jobs from web-1", ok=ok)

    [incident] = json.loads(render_json(message))["incidents"]

    assert (incident["key"], incident["action"]) == ("Jobs from web-1", action)


def test_a_message_with_own_incidents_has_no_other():
    [message] = ScriptedNotifier().check(change("db/a", "repaired"), warnings=1)

    assert json.loads(render_json(message))["incidents"] == []
