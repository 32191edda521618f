"""When a check sends a message, and when it takes the lock to save its progress."""

import pytest
from msgspec import UNSET

from gorilla.cli.jobs.notifier.progress import Progress, RecentOutage, UnsavedProgress
from tests.support.cli.notifier import START_MS, ScriptedNotifier, change

FAILURE = change("db/a", "failed")
OUTAGE = RecentOutage("web-2", began_ago_s=300, ended_ago_s=60)


@pytest.fixture
def healthy():
    site = ScriptedNotifier()
    site.check()
    return site


@pytest.fixture
def broken():
    """A site whose only problem has just been reported."""
    site = ScriptedNotifier()
    site.check(FAILURE, problems=1)
    return site


def name_saving(site):
    if site.plan.progress is None:
        return "not saved"
    return "urgent" if site.plan.is_urgent else "if the lock is free"


# Where a check continues


@pytest.mark.parametrize(("saved_ms", "since_ms"), [(1, 5), (3, 5), (7, 7)])
def test_a_check_continues_from_the_later_of_the_checkpoint_and_unsaved_progress(
    saved_ms, since_ms
):
    site = ScriptedNotifier()
    site.checkpoint = {"since": saved_ms}

    site.check(unsaved=UnsavedProgress({"since": 1}, Progress(since=5)))

    assert site.asked_since == since_ms


@pytest.mark.parametrize("checkpoint", ["text", {"since": START_MS * 2}])
def test_a_machine_that_cannot_replace_an_unusable_checkpoint_starts_over_only_once(checkpoint):
    site = ScriptedNotifier()
    site.checkpoint = checkpoint

    assert site.check(unsaved=UnsavedProgress(checkpoint, Progress(since=START_MS))) == []
    assert site.asked_since == START_MS


@pytest.mark.parametrize("checkpoint", ["text", {"since": START_MS * 2}])
def test_starting_over_is_reported_even_if_all_jobs_are_well(checkpoint):
    site = ScriptedNotifier()
    site.checkpoint = checkpoint

    [message] = site.check()

    assert "It starts over" in message.note
    assert site.check() == []


def test_starting_over_still_closes_the_open_incidents(broken):
    broken.check(after_s=-3_600)

    assert broken.open == {}


def test_a_leader_whose_clock_is_slightly_behind_repeats_no_problem(broken):
    assert broken.check(FAILURE, problems=1, after_s=-2) == []
    assert (name_saving(broken), broken.plan.is_complete) == ("not saved", False)


# Messages without a change


def test_only_the_first_check_reports_that_there_is_no_job():
    site = ScriptedNotifier()
    site.counts["scheduled"] = 0

    assert [message.event for message in site.check()] == ["noJobs"]
    assert site.check() == []


def test_a_first_check_of_healthy_jobs_is_silent_but_shows_the_cluster_that_they_are_watched():
    site = ScriptedNotifier()

    assert (site.check(), name_saving(site)) == ([], "urgent")


def test_a_problem_or_a_warning_that_merely_lasts_is_no_news(broken):
    assert broken.check(problems=1) == []
    broken.check(change("db/a", "recovered"), warnings=1)
    assert broken.check(warnings=1) == []


def test_after_a_checkpoint_of_0_5_0_an_end_is_not_called_a_recovery():
    site = ScriptedNotifier()
    site.checkpoint = {"since": START_MS, "remindedAt": START_MS}

    [message] = site.check()

    assert (message.title, message.ok) == ("Jobs below db/: nothing to report", True)
    assert site.checkpoint["since"] == site.now_ms


# Reminders


def test_reminders_count_from_the_first_problem_and_then_from_the_last_reminder(broken):
    def check(after_s):
        messages = broken.check(FAILURE, problems=1, after_s=after_s, remind_s=3_600)
        return [message.event for message in messages].count("reminder")

    assert [check(3_599), check(1), check(3_599), check(1)] == [0, 1, 0, 1]


def test_healthy_jobs_get_no_reminder(healthy):
    assert healthy.check(after_s=7_200, remind_s=3_600) == []


def test_a_problem_that_ends_between_two_requests_gets_no_empty_reminder(broken):
    assert broken.check(problems=1, after_s=7_200, remind_s=3_600) == []


# Nodes of 0.5.0, which count problems and warnings together


def test_an_old_node_is_asked_for_its_counts_only_if_something_is_wrong():
    site = ScriptedNotifier(is_old_node=True)
    site.checkpoint = {"since": START_MS}

    site.check()

    assert site.count_requests == 0


def test_a_new_node_is_not_asked_for_its_counts(broken):
    assert broken.count_requests == 0


@pytest.mark.parametrize("listed", [0, UNSET])
def test_a_new_problem_pages_even_if_the_counts_of_an_old_node_lack_it(listed):
    site = ScriptedNotifier(is_old_node=True)
    site.counts["problems"] = listed

    site.check(FAILURE, problems=1)

    assert site.severities == ["error"]


# Saving


def test_a_message_is_urgent_even_just_after_a_save(healthy):
    healthy.check(change("db/a", "repaired"), after_s=1)

    assert name_saving(healthy) == "urgent"


@pytest.mark.parametrize(("after_s", "saving"), [(539, "not saved"), (540, "urgent")])
def test_healthy_jobs_are_saved_one_check_before_ten_minutes_are_over(healthy, after_s, saving):
    healthy.check(after_s=after_s)

    assert name_saving(healthy) == saving


@pytest.mark.parametrize(("after_s", "saving"), [(44, "not saved"), (45, "if the lock is free")])
def test_a_lasting_problem_is_saved_once_in_each_interval(broken, after_s, saving):
    broken.check(problems=1, after_s=after_s)

    assert name_saving(broken) == saving


def test_a_changed_number_of_problems_is_saved_even_just_after_a_save(broken):
    broken.check(problems=2, after_s=1)

    assert broken.checkpoint["problems"] == 2


@pytest.mark.parametrize(("after_s", "saving"), [(5, "not saved"), (3_600, "urgent")])
def test_of_several_hourly_notifiers_only_the_first_saves(after_s, saving):
    site = ScriptedNotifier(interval_s=3_600)
    site.check()

    site.check(after_s=after_s)

    assert name_saving(site) == saving


def test_progress_that_only_this_machine_knows_is_saved_even_just_after_a_save(healthy):
    unsaved = UnsavedProgress(healthy.checkpoint, Progress(since=healthy.now_ms + 1, problems=0))

    healthy.check(after_s=1, unsaved=unsaved)

    assert name_saving(healthy) == "if the lock is free"


# Outages


def test_an_outage_is_saved_at_once_for_the_machine_that_will_report_the_miss(healthy):
    assert healthy.check(after_s=1, outage=OUTAGE) == []
    assert name_saving(healthy) == "urgent"


@pytest.mark.parametrize(
    ("began_ago_s", "ended_ago_s", "recorded"),
    [(310, 50, 1), (900, 60, 2), (300, -60, 2)],
    ids=["the same time", "began earlier", "ended later"],
)
def test_another_machines_outage_is_recorded_only_if_it_adds_time(
    healthy, began_ago_s, ended_ago_s, recorded
):
    healthy.check(outage=OUTAGE)

    healthy.check(after_s=0, outage=RecentOutage("web-3", began_ago_s, ended_ago_s))

    assert len(healthy.checkpoint["outages"]) == recorded
