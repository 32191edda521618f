"""What a notifier makes of a node's responses: its words, its incidents and its checkpoint."""

import json
import random
from types import SimpleNamespace

import msgspec
import pytest
from msgspec import UNSET
from msgspec.structs import replace

from gorilla.cli.jobs.notifier.incidents import OPEN_ALARMS_MAX
from gorilla.cli.jobs.notifier.plans import Planner, Progress, RecentOutage, UnsavedProgress
from gorilla.cli.jobs.notifier.rendering import render_json, render_text
from gorilla.cli.jobs.notifier.scope import Scope
from gorilla.domain.limits import CHECKPOINT_BYTES_MAX
from gorilla.wire.job_changes import JobChangeBody, JobChangesBody
from gorilla.wire.jobs import JobBody, JobFindingBody, JobRunBody

START_MS = 1_800_000_000_000


def change(job, kind, run=UNSET, **finding):
    """Return a change; without fields of a finding, as a node of 0.5.0 sends it."""
    is_problem = kind in {"failed", "missed", "overrun"}
    body = JobBody(
        resource=job,
        state="ok",
        overrun=False,
        problem=is_problem,
        schedules=(),
        runs=(),
        waiting=0,
    )
    words = {"kind": kind, "cause": kind, "title": kind, "why": "Because."}
    found = JobFindingBody(**words | finding) if finding else UNSET
    return JobChangeBody(kind=kind, job=body, run=run, finding=found)


class ScriptedNotifier:
    """A notifier whose node responds as it is told, and a pager that gets the incidents."""

    def __init__(self, *, is_old_node=False):
        self.is_old_node, self.now_ms = is_old_node, START_MS
        self.checkpoint, self.open, self.asked_since = None, {}, None

    def look(self, *changes, problems=0, warnings=0, remind_s=None, **more):
        self.now_ms += 600_000
        kinds = [one.kind for one in changes]
        body = JobChangesBody(
            changes=changes,
            counts={kind: kinds.count(kind) for kind in kinds},
            problems=problems + warnings,
            warnings=UNSET if self.is_old_node else warnings,
            until="",
            until_ms=self.now_ms,
        )

        def fetch_changes(since_ms):
            self.asked_since = since_ms
            return body

        plan = Planner(
            scope=Scope("db/", "https://locks.example"),
            fetch_changes=fetch_changes,
            fetch_counts=lambda: SimpleNamespace(scheduled=3, problems=problems),
            remind_s=remind_s,
        ).plan_check(self.checkpoint, **more)
        self.checkpoint = json.loads(msgspec.json.encode(plan.progress))
        for incident in (one for message in plan.messages for one in message.incidents):
            if incident.action == "trigger":
                self.open.setdefault(incident.key, incident.severity)
            else:
                self.open.pop(incident.key, None)
        return plan.messages

    @property
    def severities(self):
        return list(self.open.values())


@pytest.mark.parametrize("is_old_node", [False, True])
def test_a_warning_swallows_no_alarm_and_keeps_none_open(is_old_node):
    site = ScriptedNotifier(is_old_node=is_old_node)
    site.look(change("db/a", "lostStandby"), warnings=1)
    site.look(change("db/b", "failed"), change("db/c", "missed"), problems=2, warnings=1)
    assert site.severities == ["warning", "error"]

    [retired] = site.look(warnings=1)
    assert (retired.title, retired.ok) == ("Jobs below db/: no problems any more", False)
    assert site.severities == ["warning"]

    [expired] = site.look()
    assert (expired.title, expired.ok) == ("Jobs below db/: a warning is no longer shown", True)
    assert "no recovery" in expired.note
    assert (site.severities, site.look()) == ([], [])


def test_after_a_checkpoint_of_0_5_0_an_end_is_not_called_a_recovery():
    site = ScriptedNotifier()
    site.checkpoint = {"since": START_MS, "remindedAt": START_MS}

    [message] = site.look()

    assert (message.title, message.ok) == ("Jobs below db/: nothing to report", True)
    assert site.checkpoint["since"] == site.now_ms


def test_a_reminder_reopens_an_incident_that_the_recovery_closes():
    site = ScriptedNotifier()
    site.look(change("db/a", "failed"), problems=1)
    site.open.clear()
    reminder = site.look(change("db/b", "lostStandby"), problems=1, remind_s=60)[-1]
    assert (reminder.event, "error" in site.severities) == ("reminder", True)

    site.look(change("db/a", "recovered"))

    assert site.severities == []


def test_the_checkpoint_and_the_open_incidents_are_bounded():
    site = ScriptedNotifier()
    for number in range(30):
        outage = RecentOutage("🦍" * 255, 60, 0)
        site.look(change(f"db/{number}", "failed"), problems=number + 1, outage=outage)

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

        site.look(*changes, problems=len(broken), warnings=warnings)

        opened = [site.open[key] for key in site.open.keys() - before]
        assert ("error" in opened) == bool(is_storm and jobs)
        assert ("error" in site.severities, bool(site.open)) == (
            bool(broken),
            bool(broken or warnings),
        )


def test_a_warning_about_an_unstable_job_does_not_end_its_alarm():
    site, warning = ScriptedNotifier(), change("db/a", "lostStandby")
    unstable = change("db/a", "failed", cause="unstable")
    site.look(unstable, problems=1)

    site.look(replace(warning, job=replace(warning.job, findings=(unstable.finding,))), problems=1)

    assert site.severities == ["error", "warning"]


@pytest.mark.parametrize(("saved_ms", "since_ms"), [(1, 5), (3, 5), (7, 7)])
def test_a_look_continues_from_the_later_of_the_checkpoint_and_unsaved_progress(saved_ms, since_ms):
    site = ScriptedNotifier()
    site.checkpoint = {"since": saved_ms}

    site.look(unsaved=UnsavedProgress({"since": 1}, Progress(since=5)))

    assert site.asked_since == since_ms


def test_the_changes_about_one_machine_make_one_entry_and_the_title():
    site = ScriptedNotifier()
    gone = [change(f"db/{name}", "lostStandby", machines=("web-2",)) for name in "abc"]
    back = [change(f"db/{name}", "recovered", machines=("web-2",)) for name in "abc"]
    last = change("db/e", "lostStandby", machines=("web-2",), why="No standby is left.")

    [alone] = site.look(*gone, last, warnings=4)
    [mixed] = site.look(change("db/d", "failed"), *back, problems=1)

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


def test_a_change_from_a_node_of_0_5_0_has_the_machine_of_its_owner_and_no_cause():
    run = JobRunBody(outcome="failed", label="x", owner="root@web-1:7", exit_code=3, at="", at_ms=1)

    [message] = ScriptedNotifier(is_old_node=True).look(change("db/a", "failed", run), problems=1)

    [facts] = json.loads(render_json(message))["changes"]
    assert (facts["machine"], facts["cause"], facts["remedy"]) == ("web-1", None, None)
    assert "\nWhy: The run failed with exit code 3.\n" in render_text(message)


@pytest.mark.parametrize(
    ("name", "in_text", "in_chat"),
    [("db/a", True, True), ("'db/`;id;`'", True, False), ("a" * 400, False, False)],
)
def test_a_command_is_shown_exactly_or_not_at_all(name, in_text, in_chat):
    command = f"gorilla job show {name}"

    [message] = ScriptedNotifier().look(change("db/a", "failed", command=command), problems=1)

    fields = json.loads(render_json(message))
    assert ("gorilla job show" in render_text(message)) == in_text
    assert ("gorilla job show" in fields["text"]) == in_chat
    assert fields["changes"][0]["command"] == command
