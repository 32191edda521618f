"""Decides which incidents of a pager a message opens and closes.

A pager ignores a trigger whose incident is open. So each message with a new problem opens an
incident with a new key, and only warnings share one, whose key is the topic.
"""

import hashlib
from collections.abc import Sequence
from typing import Final

from gorilla.cli.jobs.notifier.messages import Incident
from gorilla.cli.jobs.views import WARNING_KINDS
from gorilla.wire.job_changes import JobChangesBody
from gorilla.wire.jobs import JobBody

OPEN_ALARMS_MAX: Final = 10

_QUIET_KINDS: Final = WARNING_KINDS | {"skipped", "repaired", "recovered", "scheduleEnded"}
_TOPIC_CHARS_MAX: Final = 200
"""PagerDuty's keys have up to 255 characters."""


def count_new_problems(body: JobChangesBody) -> int:
    """Return how many changes are problems; in doubt, a kind of a later release is one."""
    counts = (count for kind, count in body.counts.items() if kind not in _QUIET_KINDS)
    return sum(counts) if body.problems else 0


def update_alarms(
    alarms: Sequence[str], body: JobChangesBody, problems: int, since_ms: int
) -> tuple[str, ...]:
    """Return the ids of the alarms that are open after the changes since ``since_ms``.

    An alarm about one job ends when that job is well, and every alarm when no job has a problem.
    An alarm that displaces the oldest one stands for that one too. A repeated delivery starts from
    the same time, and so opens no second incident.
    """
    if not problems:
        return ()
    quiet = [one.job for one in body.changes if one.kind in _QUIET_KINDS]
    well = tuple(_digest(job.resource) for job in quiet if _is_well(job))
    still_open = [alarm for alarm in alarms if not alarm.startswith(well)]
    if count := count_new_problems(body):
        worst = next((one for one in body.changes if one.kind not in _QUIET_KINDS), None)
        is_alone = count == 1 and len(still_open) < OPEN_ALARMS_MAX
        subject = _digest(worst.job.resource) if worst and is_alone else "several"
        still_open.append(f"{subject}-{since_ms}")
    return tuple(still_open[-OPEN_ALARMS_MAX:])


def list_incidents(
    topic: str, before: Sequence[str], after: Sequence[str], body: JobChangesBody
) -> list[Incident]:
    """Return the incidents of a message about changes; triggers come first."""
    incidents = [Incident(_name_key(topic, one), "trigger") for one in after if one not in before]
    if not body.problems:
        incidents.append(Incident(topic, "resolve", "warning"))
    elif any(body.counts.get(kind) for kind in WARNING_KINDS):
        incidents.append(Incident(topic, "trigger", "warning"))
    ended = (one for one in before if one not in after)
    return incidents + [Incident(_name_key(topic, one), "resolve") for one in ended]


def list_reminded_incidents(topic: str, alarms: Sequence[str]) -> list[Incident]:
    """Return the incident that a reminder reopens, in case somebody has closed it."""
    if alarms:
        return [Incident(_name_key(topic, alarms[-1]), "trigger")]
    return [Incident(topic, "trigger", "warning")]


def _is_well(job: JobBody) -> bool:
    """Return whether a job has no problem; an unstable job has one even while it is ok."""
    return not job.problem and all(one.kind in WARNING_KINDS for one in job.findings or ())


def _digest(job: str) -> str:
    return hashlib.sha256(job.encode()).hexdigest()[:12]


def _name_key(topic: str, alarm: str) -> str:
    return f"{topic[:_TOPIC_CHARS_MAX]} #{alarm}"
