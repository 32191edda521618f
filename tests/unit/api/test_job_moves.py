"""A job that only some machines have moved is a warning; a finished move and a return are quiet."""

from typing import Any
from urllib.parse import urlencode

import msgspec
import pytest

from gorilla.cli.jobs.notifier.messages import Message
from gorilla.cli.jobs.notifier.plans import Planner
from gorilla.cli.jobs.notifier.scope import Scope
from gorilla.cli.lock.views import format_job_counts, format_job_state
from gorilla.domain.access import Right
from gorilla.domain.limits import NEW_STARTERS_MAX, REGULAR_STARTERS_MAX
from gorilla.service.access.authentication import AccessMode
from gorilla.wire.job_changes import JobChangesBody
from gorilla.wire.jobs import JobListBody
from tests.support.api.access import grant
from tests.support.api.job_sites import DAILY, HOURLY, MINUTELY, PAIR, JobMachines, at, watch
from tests.support.service.node import Node, on_virtual_time

LATER, EVENING = "0 4 * * *", "0 18 * * *"
DIFFER = ["schedulesDiffer"]


async def watch_crontabs(
    machines: str = PAIR, days: int = 3, schedules: Any = (DAILY,)
) -> JobMachines:
    """Return a job whose lines have run on so many days, up to the first of ``at``."""
    site = JobMachines(DAILY)
    site.is_crontab = True
    for machine in machines.split():
        for schedule in schedules:
            await site.register(at(24 * (1 - days) + 1), machine, schedule=schedule)
    for day in range(1 - days, 1):
        for schedule in schedules:
            await site.cron(at(24 * day + int(schedule.split()[1])), machines, schedule=schedule)
    assert await site.check(at(19)) == []
    return site


async def move(site: JobMachines, time: str, machine: str, old=DAILY, new=LATER, **fields) -> None:
    await site.register(time, machine, schedule=new, **fields)
    await site.leave("", machine, schedule=old)


async def play_nights(site: JobMachines, days: range, old: str, new: str) -> list[str]:
    told = []
    for day in days:
        await site.cron(at(24 * day + 3), old)
        await site.cron(at(24 * day + 4), new, schedule=LATER)
        told += await site.check(at(24 * day + 6))
    return told


# Machines that disagree


@pytest.mark.parametrize("days", [1, 3])
@on_virtual_time
async def test_a_forgotten_machine_is_one_warning_from_an_hour_on_until_the_machines_agree(days):
    site = await watch_crontabs(days=days)
    await move(site, at(20), "web-1")

    assert (await site.check(at(20, 59)), await site.causes()) == ([], [])
    assert (await site.check(at(21, 1)), await site.causes()) == (DIFFER, DIFFER)
    assert (site.told["kind"], site.told["machines"]) == ("lostStandby", [])
    assert "at 04:00 every day on web-1. But web-2 still starts it at 03:00" in site.told["why"]
    assert await play_nights(site, range(1, 11), "web-2", "web-1") == []
    assert (await site.causes(), site.body["problems"], site.body["warnings"]) == (DIFFER, 1, 1)

    await move(site, at(24 * 10 + 12), "web-2")

    assert await site.check(at(24 * 10 + 13)) == ["moved"]
    assert (await site.causes(), site.body["problems"]) == ([], 0)


@on_virtual_time
async def test_the_list_and_a_message_name_schedules_that_differ_and_page_nobody():
    site = await watch_crontabs()
    notifier = Notifier(site)
    await move(site, at(20), "web-1")

    (message,) = await notifier.check(at(22))

    page = msgspec.convert(await site.list(), JobListBody)
    assert format_job_state(page.jobs[0])[0].endswith(", schedules differ")
    assert "standby" not in format_job_counts(page.counts)
    assert "1 with schedules that differ" in format_job_counts(page.counts)
    assert message.title == "job has different schedules on its machines"
    assert [(x.action, x.severity) for x in message.incidents or ()] == [("trigger", "warning")]


@on_virtual_time
async def test_the_warning_lasts_until_the_last_of_three_machines_has_moved():
    site = await watch_crontabs("web-2 web-1 web-3")
    await move(site, at(20), "web-1")
    assert await site.check(at(22)) == DIFFER
    assert "web-2 and web-3 still start it" in site.told["why"]

    await move(site, at(23), "web-2")

    assert await play_nights(site, range(1, 3), "web-3", PAIR) == []
    (finding,) = (await site.show())["findings"]
    assert "on web-1 and web-2. But web-3 still starts it" in finding["why"]


@pytest.mark.parametrize("nights", [0, 2])
@on_virtual_time
async def test_a_move_that_is_undone_ends_the_warning(nights):
    site = await watch_crontabs()
    await move(site, at(20), "web-1")
    assert await site.check(at(22)) == DIFFER
    await play_nights(site, range(1, 1 + nights), "web-2", "web-1")

    await move(site, at(24 * nights + 23), "web-1", LATER, DAILY)

    assert (await site.check(at(24 * nights + 24)), site.body["problems"]) == (["moved"], 0)
    assert site.told["why"] == "It now runs at 03:00 every day instead of at 04:00 every day."
    assert await play_nights(site, range(nights + 1, nights + 4), PAIR, "") == []


@on_virtual_time
async def test_a_finished_move_that_only_one_machine_undoes_is_one_warning():
    site = await watch_crontabs("web-2 web-1")
    for machine in PAIR.split():
        await move(site, at(20), machine)
    assert await play_nights(site, range(1, 4), "", PAIR) == ["moved"]

    await move(site, at(24 * 3 + 12), "web-1", LATER, DAILY)

    assert await site.check(at(24 * 3 + 12, 50)) == []
    assert (await site.check(at(24 * 3 + 14)), await site.causes()) == (DIFFER, DIFFER)
    assert "web-2 still starts it at 04:00" in site.told["why"]


@on_virtual_time
async def test_a_machine_that_was_down_during_the_move_is_a_warning_when_it_returns():
    site = await watch_crontabs()
    await move(site, at(20), "web-1")
    assert await site.check(at(22)) == DIFFER
    await play_nights(site, range(1, 3), "", "web-1")
    assert "schedulesDiffer" not in await site.causes()

    assert await play_nights(site, range(3, 5), "web-2", "web-1") == DIFFER


@on_virtual_time
async def test_the_warning_ends_when_the_forgotten_machine_leaves_the_job():
    site = await watch_crontabs()
    await move(site, at(20), "web-1")
    assert await site.check(at(22)) == DIFFER

    await site.leave(at(23), "web-2")

    assert (await site.check(at(24)), site.body["problems"]) == (["moved"], 0)


@on_virtual_time
async def test_a_pause_neither_hides_nor_repeats_the_warning():
    site = await watch_crontabs()
    await site.send("PUT", "jobs/job/pause", {"for": 48 * 3600})
    assert "paused" in await site.show()
    await move(site, at(20), "web-1")

    assert await play_nights(site, range(1, 5), "web-2", "web-1") == DIFFER
    assert await site.causes() == DIFFER


@pytest.mark.parametrize("days", [1, 3])
@on_virtual_time
async def test_dropping_one_of_two_schedules_is_no_move(days):
    site = await watch_crontabs(days=days, schedules=(DAILY, LATER))
    await site.leave(at(20), "web-1", schedule=DAILY)

    assert await play_nights(site, range(1, 11), "web-2", PAIR) == []
    assert await site.causes() == []
    await site.leave(at(24 * 10 + 12), "web-2", schedule=DAILY)
    assert await site.check(at(24 * 10 + 13)) == ["scheduleEnded"]


@on_virtual_time
async def test_a_forgotten_machine_whose_runs_show_both_schedules_has_only_dropped_one():
    site = await watch_crontabs()
    await site.register(at(20), "web-1", schedule=LATER)
    await play_nights(site, range(1, 3), PAIR, "web-1")
    await site.leave(at(64), "web-1", schedule=DAILY)

    assert await play_nights(site, range(3, 12), "web-2", "web-1") == []
    assert await site.causes() == []


@on_virtual_time
async def test_a_machine_that_a_schedule_has_no_room_for_has_not_left_it():
    site = await watch_crontabs("web-2")
    pods = " ".join(f"pod-{number}" for number in range(NEW_STARTERS_MAX))
    await site.cron(at(27), f"web-1 {pods}")
    await site.register(at(28, 30), "web-1", schedule=LATER)
    await site.cron(at(51), f"{pods} web-2")
    await site.cron(at(52), "web-1", schedule=LATER)
    await site.cron(at(75), "web-2 " + pods.replace("pod", "new") + " web-1")

    assert "schedulesDiffer" not in await site.causes()


@on_virtual_time
async def test_a_machine_that_other_regular_machines_have_displaced_has_not_left():
    site = await watch_crontabs("web-1")
    others = [f"db-{number}" for number in range(REGULAR_STARTERS_MAX)]
    for day in range(1, 7):
        joined = others[:NEW_STARTERS_MAX] if day <= 3 else others
        await site.cron(at(24 * day + 3), " ".join(["web-1", *joined]))
    await site.cron(at(24 * 6 + 4), "web-1", schedule=LATER)
    await site.cron(at(24 * 7 + 3), " ".join(others))

    assert await site.causes() == []


@on_virtual_time
async def test_a_machine_that_kept_the_old_schedule_beside_a_registered_one_has_not_moved():
    site = await watch_crontabs()
    await site.register(at(20), "web-1", schedule=EVENING)
    await site.cron(at(27), PAIR)
    await site.leave(at(28), "web-1", schedule=DAILY)

    assert await site.causes(at(30)) == []


@on_virtual_time
async def test_a_machine_that_adds_a_schedule_and_stands_by_for_the_old_one_has_not_moved():
    site = await watch_crontabs()
    await site.register(at(20), "web-1", schedule=LATER)

    assert await play_nights(site, range(1, 3), "web-2 web-1", "web-1") == []
    assert await site.causes() == []


@on_virtual_time
async def test_a_missing_machine_is_not_said_to_start_the_old_schedule():
    site = await watch_crontabs("web-1 web-2 web-3")
    await move(site, at(20), "web-1")
    await play_nights(site, range(1, 2), "web-2", "web-1")

    assert "But web-2 still starts it" in (await site.show())["findings"][0]["why"]


@on_virtual_time
async def test_a_machine_that_is_only_blocked_still_starts_the_old_schedule():
    site = await watch_crontabs()
    await move(site, at(20), "web-1")
    await site.block()
    await play_nights(site, range(1, 2), "web-2", "web-1")

    assert "schedulesDiffer" in await site.causes()


@on_virtual_time
async def test_a_new_notifier_is_told_that_schedules_differ():
    site = await watch_crontabs()
    await move(site, at(20), "web-1")
    await site.check(at(22))
    site.reader.since_ms = None

    assert await site.check(at(23)) == DIFFER


@on_virtual_time
async def test_schedules_do_not_differ_while_no_machine_starts_the_old_one():
    site = await watch_crontabs()
    await move(site, at(20), "web-1")
    await play_nights(site, range(1, 2), "web-2", "web-1")
    await play_nights(site, range(2, 3), "", "web-1")

    assert await site.causes() == ["scheduleChanged"]


@on_virtual_time
async def test_a_forgotten_machine_has_not_moved_if_the_others_have_the_new_schedule_too():
    site = await watch_crontabs()
    for machine in PAIR.split():
        await site.register(at(20), machine, schedule=LATER)
    await play_nights(site, range(1, 3), "web-2 web-1", PAIR)
    await site.leave(at(64), "web-1", schedule=DAILY)
    await play_nights(site, range(3, 12), "web-2", PAIR)

    assert await site.causes() == []


@on_virtual_time
async def test_machines_may_each_have_a_schedule_of_their_own():
    site = await watch_crontabs("web-2")
    await site.register(at(20), "web-1", schedule=LATER)

    assert await play_nights(site, range(1, 4), "web-2", "web-1") == []
    assert await site.causes() == []


@on_virtual_time
async def test_only_the_move_of_a_crontab_is_a_warning():
    site = await watch(DAILY, PAIR)
    await move(site, at(20), "web-1")

    assert await play_nights(site, range(1, 3), "web-2", "web-1") == []


@on_virtual_time
async def test_another_spelling_is_no_disagreement():
    site = await watch_crontabs()
    await move(site, at(20), "web-1", new="0 3 * * 0-6")

    assert (await site.check(at(23)), await site.causes()) == ([], [])


@on_virtual_time
async def test_a_start_by_hand_after_a_move_to_an_earlier_time_does_not_hide_the_warning():
    site = await watch_crontabs()
    await move(site, at(20), "web-1", new="0 2 * * *")
    await site.cron(at(20, 5), "web-1", schedule="0 2 * * *")

    assert await site.check(at(22)) == DIFFER


@on_virtual_time
async def test_a_warning_that_the_table_can_no_longer_prove_does_not_end_as_an_agreement():
    site = await watch_crontabs("web-2 web-1")  # so no run shows that web-1 had the old schedule
    notifier, messages = Notifier(site), []
    await move(site, at(20), "web-1")
    for day in range(1, 11):
        await site.cron(at(24 * day + 3), "web-2")
        await site.cron(at(24 * day + 4), "web-1", schedule=LATER)
        messages += await notifier.check(at(24 * day + 6))

    _, end = messages
    assert "a warning is no longer shown" in end.title
    assert "Schedules that differed may still differ" in end.note


@on_virtual_time
async def test_the_warning_returns_if_a_dismissed_machine_goes_on_with_the_old_schedule():
    site = await watch_crontabs()
    await move(site, at(20), "web-1")
    assert await site.check(at(22)) == DIFFER

    await site.send("DELETE", "jobs/job/machines/web-2?reason=gone")

    assert await site.check(at(23)) == ["moved"]
    assert await play_nights(site, range(1, 4), "web-2", "web-1") == DIFFER


@on_virtual_time
async def test_dismissing_the_machine_that_has_moved_ends_the_warning_with_its_schedule():
    site = await watch_crontabs()
    await move(site, at(20), "web-1")
    assert await site.check(at(22)) == DIFFER

    await site.send("DELETE", "jobs/job/machines/web-1?reason=gone")

    assert (await site.check(at(23)), await site.causes()) == (["scheduleEnded"], [])


@pytest.mark.parametrize("retired", [DAILY, LATER])
@on_virtual_time
async def test_retiring_a_schedule_during_a_move_ends_the_warning_until_it_is_started(retired):
    site = await watch_crontabs()
    await move(site, at(20), "web-1")
    assert await site.check(at(22)) == DIFFER

    await site.send("DELETE", f"jobs/job?{urlencode({'schedule': retired, 'reason': 'old'})}")

    assert (await site.check(at(23)), await site.causes()) == ([], [])
    assert await play_nights(site, range(1, 4), "web-2", "web-1") == DIFFER


@on_virtual_time
async def test_machines_with_tokens_of_their_own_are_compared_under_enforced_access():
    node = Node()
    site = JobMachines(DAILY, node, access=node.access(AccessMode.ENFORCE))
    site.is_crontab = True
    for machine in ("web-1", "web-2"):
        made = await node.tokens.create(machine, [grant(Right.LOOK, Right.LOCK)], by="test")
        site.tokens[machine] = made.token
    for day in (-2, -1, 0):
        await site.cron(at(24 * day + 3), PAIR)
    assert await site.check(at(19)) == []

    await move(site, at(20), "web-1")
    assert await site.check(at(22)) == DIFFER
    await move(site, at(23), "web-2")
    assert await site.check(at(24)) == ["moved"]


# Finished moves


@on_virtual_time
async def test_a_move_that_reaches_the_machines_one_by_one_is_one_message():
    site, told = await watch_crontabs("web-1 web-2 web-3"), []
    for minute, machine in ((0, "web-1"), (10, "web-2"), (20, "web-3")):
        await move(site, at(20, minute), machine, new="45 4 * * *")
        told += await site.check(at(20, minute + 1))

    assert told == ["moved"]
    assert site.told["why"] == "It now runs at 04:45 every day instead of at 03:00 every day."
    assert (site.told["kind"], site.told["remedy"]) == ("scheduleEnded", "Nothing.")
    assert await site.check(at(23)) == []


@on_virtual_time
async def test_a_move_to_another_zone_names_both_zones():
    site = await watch_crontabs("web-1")
    await move(site, at(20), "web-1", timeZone="Europe/Berlin")

    assert await site.check(at(21)) == ["moved"]
    assert "(Europe/Berlin) instead of at 03:00 every day (UTC)" in site.told["why"]


@on_virtual_time
async def test_machines_that_move_to_different_times_are_named():
    site = await watch_crontabs()
    await move(site, at(20), "web-1")
    await move(site, at(20), "web-2", new=EVENING)

    assert await site.check(at(21)) == ["moved"]
    assert "at 04:00 every day on web-1" in site.told["why"]
    assert "at 18:00 every day on web-2" in site.told["why"]
    assert site.told["remedy"] != "Nothing."


@on_virtual_time
async def test_a_move_does_not_hide_that_the_last_run_failed():
    site = await watch_crontabs("web-1")
    await site.cron(at(27), code=1)
    await move(site, at(27, 5), "web-1")

    assert await site.check(at(27, 6)) == ["moved"]
    assert "failed with exit code 1" in site.told["why"]
    assert site.told["remedy"] != "Nothing."


# Machines that come back


class Notifier:
    def __init__(self, site: JobMachines) -> None:
        self._site, self._checkpoint = site, {"since": site.reader.since_ms}

    async def check(self, time: str) -> list[Message]:
        await self._site.check(time)
        body = msgspec.convert(self._site.body, JobChangesBody)
        counts = msgspec.convert(await self._site.list(), JobListBody).counts
        plan = Planner(
            scope=Scope("", "https://locks.example"),
            fetch_changes=lambda _since_ms: body,
            fetch_counts=lambda: counts,
        ).plan_check(self._checkpoint)
        if plan.progress is not None:
            self._checkpoint = msgspec.to_builtins(plan.progress)
        return list(plan.messages)


async def play_downtime(
    rare_back_h: int, hours: int = 60, rare_every_h: int = 12
) -> list[tuple[str, bool]]:
    """Return the messages if web-2 stops at 35:00, and starts the hourly job again at 40:00."""
    site, messages = JobMachines(HOURLY), []
    notifier = Notifier(site)
    for hour in range(hours):
        await site.cron(at(hour), "web-1" if 35 <= hour < 40 else PAIR, job="often")
        if hour % rare_every_h == 0:
            machines = "web-1" if 35 <= hour < rare_back_h else PAIR
            await site.cron(at(hour), machines, job="rare", schedule=f"0 */{rare_every_h} * * *")
        messages += await notifier.check(at(hour, 40))
    return [(message.title, message.ok) for message in messages]


@on_virtual_time
async def test_a_machine_that_returns_is_one_recovery_which_ends_the_warning():
    assert await play_downtime(rare_back_h=40) == [
        ("web-2 no longer starts often", False),
        ("web-2 starts often again", True),
    ]


@on_virtual_time
async def test_a_job_that_a_returned_machine_still_leaves_out_is_a_new_warning():
    assert (await play_downtime(rare_back_h=72, hours=75))[2:] == [
        ("web-2 no longer starts rare", False),
        ("web-2 starts rare again", True),
    ]


@pytest.mark.parametrize(
    ("down_minutes", "subject"), [(range(180, 181), "nightly"), (range(178, 190), "often")]
)
@on_virtual_time
async def test_a_reboot_at_a_nightly_due_time_is_one_warning_and_one_recovery(
    down_minutes, subject
):
    site, messages = JobMachines(MINUTELY), []
    notifier = Notifier(site)
    for day in (-3, -2, -1):
        await site.cron(at(24 * day + 3), PAIR, job="nightly", schedule=DAILY)
    for minute in range(170, 320):  # for so long that the runs of the downtime are dropped
        machines = "web-1" if minute in down_minutes else PAIR
        await site.cron(at(0, minute), machines, job="often")
        if minute == 180:
            await site.cron("", machines, job="nightly", schedule=DAILY)
        if minute % 5 == 0:
            messages += await notifier.check(at(0, minute + 0.7))
    await site.send("PUT", "jobs/often/pause", {"for": 48 * 3600})
    messages += await notifier.check(at(26))
    await site.cron(at(27), PAIR, job="nightly", schedule=DAILY)
    messages += await notifier.check(at(27, 1))

    assert [message.title for message in messages] == [
        f"web-2 no longer starts {subject}",
        f"web-2 starts {subject} again",
    ]
