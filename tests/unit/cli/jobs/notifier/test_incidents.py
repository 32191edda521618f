"""Which incidents of a pager a notifier opens and closes."""

import random

import msgspec
import pytest
from msgspec.structs import replace

from gorilla.cli.jobs.notifier.incidents import OPEN_ALARMS_MAX, update_alarms
from gorilla.cli.jobs.notifier.progress import RecentOutage
from gorilla.domain.limits import CHECKPOINT_BYTES_MAX
from tests.support.cli.notifier import ScriptedNotifier, change, response, with_job


@pytest.fixture
def site():
    """A site where db/a and then db/b have failed."""
    made = ScriptedNotifier()
    made.check(change("db/a", "failed"), problems=1)
    made.check(change("db/b", "failed"), problems=2)
    return made


@pytest.mark.parametrize("is_old_node", [False, True])
def test_a_warning_swallows_no_alarm_and_keeps_none_open(is_old_node):
    site = ScriptedNotifier(is_old_node=is_old_node)
    site.check(change("db/a", "lostStandby"), warnings=1)
    site.check(change("db/b", "failed"), change("db/c", "missed"), problems=2, warnings=1)
    assert site.severities == ["warning", "error"]

    [retired] = site.check(warnings=1)
    assert (retired.title, retired.ok) == ("Jobs below db/: no problems any more", False)
    assert site.severities == ["warning"]

    [expired] = site.check()
    assert (expired.title, expired.ok) == ("Jobs below db/: a warning is no longer shown", True)
    assert "no recovery" in expired.note
    assert (site.severities, site.check()) == ([], [])


def test_a_reminder_reopens_an_incident_that_the_recovery_closes():
    site = ScriptedNotifier()
    site.check(change("db/a", "failed"), problems=1)
    site.open.clear()
    reminder = site.check(change("db/b", "lostStandby"), problems=1, remind_s=60)[-1]
    assert (reminder.event, "error" in site.severities) == ("reminder", True)

    site.check(change("db/a", "recovered"))

    assert site.severities == []


def test_the_checkpoint_and_the_open_incidents_are_bounded():
    site = ScriptedNotifier()
    for number in range(30):
        outage = RecentOutage("🦍" * 255, 60, 0)
        site.check(change(f"db/{number}", "failed"), problems=number + 1, outage=outage)

    assert len(site.open) == OPEN_ALARMS_MAX
    assert len(msgspec.json.encode(site.checkpoint)) < CHECKPOINT_BYTES_MAX


@pytest.mark.parametrize("is_old_node", [False, True])
@pytest.mark.parametrize("seed", range(5))
def test_each_problem_pages_and_some_alarm_is_open_exactly_while_one_lasts(seed, is_old_node):
    site, draw, broken, warnings = (
        ScriptedNotifier(is_old_node=is_old_node),
        random.Random(seed),
        set(),
        0,
    )
    for step in range(300):
        is_storm = step % 60 < 25
        names = [f"db/{number}" for number in range(15)] if is_storm else sorted(broken)
        jobs = draw.sample(names, min(len(names), draw.choice([0, *[1] * 12, 2])))
        kind = draw.choice(["failed", "missed"] if is_storm else [*["recovered"] * 20, "retired"])
        broken = broken.union(jobs) if is_storm else broken.difference(jobs)
        changes = [change(job, kind) for job in jobs if kind != "retired"]
        if draw.random() < 0.1 and (warnings := 1 - warnings):
            changes.append(change("db/w", "lostStandby"))
        before = set(site.open)

        site.check(*changes, problems=len(broken), warnings=warnings)

        opened = [site.open[key] for key in site.open.keys() - before]
        assert ("error" in opened) == bool(is_storm and jobs)
        assert ("error" in site.severities, bool(site.open)) == (
            bool(broken),
            bool(broken or warnings),
        )


def test_a_warning_about_an_unstable_job_does_not_end_its_alarm():
    site, warning = ScriptedNotifier(), change("db/a", "lostStandby")
    unstable = change("db/a", "failed", cause="unstable")
    site.check(unstable, problems=1)

    site.check(replace(warning, job=replace(warning.job, findings=(unstable.finding,))), problems=1)

    assert site.severities == ["error", "warning"]


def test_a_recovery_closes_only_the_incident_of_its_job(site):
    first, second = site.open

    [message] = site.check(change("db/a", "recovered"), problems=1)

    assert [(incident.key, incident.action) for incident in message.incidents] == [
        (first, "resolve")
    ]
    assert list(site.open) == [second]


def test_an_incident_about_two_jobs_outlasts_the_recovery_of_the_first():
    site = ScriptedNotifier()
    site.check(change("db/a", "failed"), change("db/b", "failed"), problems=2)

    site.check(change("db/a", "recovered"), problems=1)

    assert site.severities == ["error"]


def test_an_incident_that_displaces_the_oldest_outlasts_the_recovery_of_its_own_job():
    site = ScriptedNotifier()
    for number in range(OPEN_ALARMS_MAX + 1):
        site.check(change(f"db/{number}", "failed"), problems=number + 1)

    site.check(change(f"db/{OPEN_ALARMS_MAX}", "recovered"), problems=OPEN_ALARMS_MAX)

    assert len(site.open) == OPEN_ALARMS_MAX


def test_a_job_that_has_failed_again_since_its_recovery_keeps_its_incident(site):
    site.check(with_job(change("db/a", "recovered"), problem=True), problems=2)

    assert len(site.open) == 2


def test_a_new_problem_closes_no_incident_even_if_its_job_is_well_by_now(site):
    site.check(with_job(change("db/a", "overrun"), problem=False), problems=2)

    assert len(site.open) == 3


def test_a_recovered_job_with_a_warning_has_no_incident_left(site):
    warning = change("db/a", "lostStandby", why="web-2 is missing.").finding

    site.check(with_job(change("db/a", "recovered"), findings=(warning,)), problems=1, warnings=1)

    assert site.severities == ["error"]


@pytest.mark.parametrize(("problems", "severities"), [(1, ["error"]), (0, [])])
def test_a_kind_of_a_later_release_pages_unless_all_jobs_are_well(problems, severities):
    site = ScriptedNotifier()

    site.check(change("db/a", "novel"), problems=problems)

    assert site.severities == severities


def test_an_incident_belongs_to_the_job_with_the_problem_wherever_the_node_lists_it():
    site = ScriptedNotifier()
    site.check(change("db/w", "skipped"), change("db/a", "novel"), problems=2)

    site.check(change("db/a", "recovered"), problems=1)

    assert site.severities == []


def test_a_problem_that_the_list_has_cut_off_still_pages():
    body = response(change("db/a", "skipped"), counts={"skipped": 60, "novel": 1}, problems=1)

    assert update_alarms((), body, problems=1, since_ms=7) == ("several-7",)


def test_a_reminder_of_warnings_pages_nobody():
    site = ScriptedNotifier()
    site.check(change("db/a", "lostStandby"), warnings=1)

    reminder = site.check(change("db/a", "lostStandby"), warnings=1, remind_s=60)[-1]

    assert [incident.severity for incident in reminder.incidents] == ["warning"]
