"""Decides which incidents of a pager a message opens and closes.

A pager ignores a trigger whose incident is open. So each message with a new problem opens an
incident with a new key, and only warnings share one, whose key is the topic.

An *alarm* is the id of an incident about problems. It consists of its subject, which is the digest
of a job's name or the word ``several``, and of the time after which the problems began.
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
"""The kinds of changes that page nobody. In doubt, a kind of a later release is a problem."""

_SEVERAL_JOBS: Final = "several"
_TOPIC_CHARS_MAX: Final = 200
"""PagerDuty's keys have up to 255 characters."""


def count_new_problems(body: JobChangesBody) -> int:
    """Return how many of the changes are problems."""
    if not body.problems:  # then an unknown kind is no problem either
        return 0
    return sum(count for kind, count in body.counts.items() if kind not in _QUIET_KINDS)


def update_alarms(
    alarms: Sequence[str], body: JobChangesBody, problems: int, since_ms: int
) -> tuple[str, ...]:
    """Return the alarms that are open after the changes since ``since_ms``.

    An alarm about one job ends when that job is well, and every alarm when no job has a problem.
    A repeated delivery starts from the same time, and so opens no second incident.
    """
    if not problems:
        return ()
    ended_subjects = _list_subjects_that_are_well(body)
    open_alarms = [alarm for alarm in alarms if not alarm.startswith(ended_subjects)]
    if count_new_problems(body):
        subject = _name_subject(body, len(open_alarms))
        open_alarms.append(f"{subject}-{since_ms}")
    return tuple(open_alarms[-OPEN_ALARMS_MAX:])


def _list_subjects_that_are_well(body: JobChangesBody) -> tuple[str, ...]:
    # A job's body can be newer than its change, so a change that is a problem outweighs it.
    jobs = [change.job for change in body.changes if change.kind in _QUIET_KINDS]
    return tuple(_digest_name(job) for job in jobs if _is_well(job))


def _is_well(job: JobBody) -> bool:
    """Return whether a job has no problem; an unstable job has one even while it is ok."""
    if job.problem:
        return False
    return all(finding.kind in WARNING_KINDS for finding in job.findings or ())


def _name_subject(body: JobChangesBody, open_alarms: int) -> str:
    """Return the subject of the alarm for the new problems in ``body``."""
    if count_new_problems(body) > 1:
        return _SEVERAL_JOBS
    if open_alarms >= OPEN_ALARMS_MAX:  # it displaces the oldest alarm, and stands for that too
        return _SEVERAL_JOBS
    for change in body.changes:
        if change.kind not in _QUIET_KINDS:
            return _digest_name(change.job)
    return _SEVERAL_JOBS  # the list was cut off before the problem


def list_incidents(
    topic: str, before: Sequence[str], after: Sequence[str], body: JobChangesBody
) -> list[Incident]:
    """Return the incidents of a message that changes the alarms from ``before`` to ``after``.

    Triggers come first, so that the pager never sees a moment without an open incident.
    """
    opened = [alarm for alarm in after if alarm not in before]
    closed = [alarm for alarm in before if alarm not in after]
    return [
        *(Incident(_name_key(topic, alarm), "trigger") for alarm in opened),
        *_list_warning_incidents(topic, body),
        *(Incident(_name_key(topic, alarm), "resolve") for alarm in closed),
    ]


def _list_warning_incidents(topic: str, body: JobChangesBody) -> list[Incident]:
    """Return what happens to the incident that all warnings share, if anything does."""
    if not body.problems:
        return [Incident(topic, "resolve", "warning")]
    has_new_warning = any(body.counts.get(kind) for kind in WARNING_KINDS)
    if has_new_warning:
        return [Incident(topic, "trigger", "warning")]
    return []


def list_reminded_incidents(topic: str, alarms: Sequence[str]) -> list[Incident]:
    """Return the incident that a reminder reopens, in case somebody has closed it."""
    if alarms:
        return [Incident(_name_key(topic, alarms[-1]), "trigger")]
    return [Incident(topic, "trigger", "warning")]


def _digest_name(job: JobBody) -> str:
    return hashlib.sha256(job.resource.encode()).hexdigest()[:12]


def _name_key(topic: str, alarm: str) -> str:
    return f"{topic[:_TOPIC_CHARS_MAX]} #{alarm}"
