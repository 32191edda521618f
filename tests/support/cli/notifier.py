"""Responses of a node, and a notifier's planner that gets them."""

import json
from types import SimpleNamespace
from typing import Any

import msgspec
from msgspec import UNSET

from gorilla.cli.jobs.notifier.messages import Message
from gorilla.cli.jobs.notifier.plans import CRON_INTERVAL_S, Plan, Planner
from gorilla.cli.jobs.notifier.scope import Scope
from gorilla.wire.job_changes import JobChangeBody, JobChangesBody
from gorilla.wire.jobs import JobBody, JobFindingBody, JobRunBody, ScheduleBody

START_MS = 1_800_000_000_000
"""Friday, 15 January 2027, at 08:00 UTC."""

SCOPE = Scope("db/", "https://locks.example")
DAILY, WEEKLY = "0 8 * * *", "0 9 * * 0"


def change(job: str, kind: str, run: Any = UNSET, **finding: Any) -> JobChangeBody:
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


def with_job(body: JobChangeBody, **fields: Any) -> JobChangeBody:
    return msgspec.structs.replace(body, job=msgspec.structs.replace(body.job, **fields))


def job_run(outcome: Any = "failed", **fields: Any) -> JobRunBody:
    return JobRunBody(outcome=outcome, label="today", at="", at_ms=START_MS, **fields)


def schedule(expression: str = DAILY, time_zone: str = "UTC") -> ScheduleBody:
    return ScheduleBody(
        schedule=expression,
        description="",
        time_zone=time_zone,
        grace=60,
        state="ok",
        overrun=False,
        due_at="",
        due_at_ms=START_MS,
        next_due_at="",
        next_due_at_ms=START_MS,
        started_by="anna",
    )


def response(*changes: JobChangeBody, **fields: Any) -> JobChangesBody:
    kinds = [body.kind for body in changes]
    counts = {kind: kinds.count(kind) for kind in kinds}
    defaults: dict[str, Any] = {"counts": counts, "problems": 0, "until": "", "until_ms": START_MS}
    return JobChangesBody(changes=changes, **defaults | fields)


class ScriptedNotifier:
    """A notifier whose node responds as it is told, and a pager that gets the incidents.

    Attributes:
        plan: The plan of the latest check.
        open: The severity of each open incident, by its key.
        counts: Fields of the node's job counts that differ from its list of changes.

    """

    def __init__(self, *, is_old_node: bool = False, interval_s: float = CRON_INTERVAL_S) -> None:
        self.is_old_node, self.interval_s, self.now_ms = is_old_node, interval_s, START_MS
        self.checkpoint: Any = None
        self.plan = Plan(checkpoint=None)
        self.open: dict[str, str] = {}
        self.counts: dict[str, Any] = {}
        self.asked_since: int | None = None
        self.count_requests = 0

    def check(
        self,
        *changes: JobChangeBody,
        after_s: float = 600,
        problems: int = 0,
        warnings: int = 0,
        remind_s: float | None = None,
        **more: Any,
    ) -> list[Message]:
        self.now_ms += int(after_s * 1_000)
        body = response(
            *changes,
            problems=problems + warnings,
            warnings=UNSET if self.is_old_node else warnings,
            until_ms=self.now_ms,
        )

        def fetch_changes(since_ms: int | None) -> JobChangesBody:
            self.asked_since = since_ms
            return body

        def fetch_counts() -> Any:
            self.count_requests += 1
            return SimpleNamespace(**{"scheduled": 3, "problems": problems} | self.counts)

        self.plan = Planner(
            scope=SCOPE,
            fetch_changes=fetch_changes,
            fetch_counts=fetch_counts,
            interval_s=self.interval_s,
            remind_s=remind_s,
        ).plan_check(self.checkpoint, **more)
        if self.plan.progress is not None:
            self.checkpoint = json.loads(msgspec.json.encode(self.plan.progress))
        for message in self.plan.messages:
            self._page(message)
        return list(self.plan.messages)

    def _page(self, message: Message) -> None:
        for incident in message.incidents or ():
            if incident.action == "trigger":
                self.open.setdefault(incident.key, incident.severity)
            else:
                self.open.pop(incident.key, None)

    @property
    def severities(self) -> list[str]:
        return list(self.open.values())
