"""Says with which machines an installation will share its jobs."""

from collections.abc import Collection, Iterator, Sequence
from typing import Final

from gorilla.cli.crontab.checking.cluster import Connection, is_started_by, list_live_schedules
from gorilla.cli.crontab.checking.jobs import CheckedJob
from gorilla.cli.crontab.reading.job_names import is_same_line
from gorilla.wire.jobs import JobBody
from gorilla.wire.names import to_nfc

_NAMES_SHOWN_MAX: Final = 10


def list_joining_jobs(connection: Connection, installed_names: Collection[str]) -> list[CheckedJob]:
    """Return the scheduled jobs that are new in the crontab, or new on this machine."""
    joining = {}
    for job in connection.jobs:
        if not job.schedule:
            continue
        if job.name in installed_names and _is_started_here(connection, job):
            continue
        joining[job.name] = job
    return list(joining.values())


def _is_started_here(connection: Connection, job: CheckedJob) -> bool:
    known = connection.known.get(to_nfc(job.name))
    return known is not None and is_started_by(known, job)


def describe_sharing_machines(connection: Connection, jobs: Sequence[CheckedJob]) -> Iterator[str]:
    """Yield which machines already start the jobs, or that none does."""
    unstarted = []
    names_by_machines: dict[str, list[str]] = {}
    for job in jobs:
        known = connection.known.get(to_nfc(job.name))
        machines = name_machines(known, job.machine) if known else ""
        if machines:
            names_by_machines.setdefault(machines, []).append(job.name)
        else:
            unstarted.append(job.name)
    if unstarted:
        yield f"No machine starts {join_names(unstarted)} yet."
    for machines, names in names_by_machines.items():
        yield f"Already started by {machines}: {join_names(names)}."
    if names_by_machines:
        yield (
            "This machine will share those jobs, so each run happens on only one of the machines. "
            "If it must do its own runs, as staging must beside production, use another --prefix "
            "for unconverted lines, and other names in converted ones."
        )


def describe_same_lines(
    jobs: Sequence[CheckedJob], others: Sequence[JobBody], prefix: str
) -> Iterator[str]:
    """Yield the ``others`` that have the same line as one of the jobs under another prefix."""
    names_by_machines: dict[str, list[str]] = {}
    for other in others:
        machines = name_machines(other)
        if machines and any(is_same_line(job.name, prefix, other.resource) for job in jobs):
            names_by_machines.setdefault(machines, []).append(other.resource)
    for machines, names in names_by_machines.items():
        yield (
            f"Under another prefix, the same line is started by {machines}: {join_names(names)}. "
            "Both jobs will run. To share the runs instead, use that prefix."
        )


def name_machines(job: JobBody, own_name: str = "") -> str:
    """Return the machines that start a job, or "" if it has no schedule."""
    names: set[str] = set()
    for schedule in list_live_schedules(job):
        if schedule.machines:
            names.update(machine.name for machine in schedule.machines)
        else:
            # An older node lists no machines, and only the last start's owner is known.
            names.add(schedule.started_by)
    shown = []
    for name in sorted(names):
        remark = " (this machine's name)" if name == own_name else ""
        shown.append(name + remark)
    return join_names(shown)


def join_names(names: Sequence[str]) -> str:
    shown = ", ".join(names[:_NAMES_SHOWN_MAX])
    if len(names) <= _NAMES_SHOWN_MAX:
        return shown
    return f"{shown} and {len(names) - _NAMES_SHOWN_MAX} more"
