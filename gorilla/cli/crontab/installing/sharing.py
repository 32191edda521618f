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
        known = connection.known.get(to_nfc(job.name))
        is_started_here = known is not None and is_started_by(known, job)
        if job.schedule and not (job.name in installed_names and is_started_here):
            joining[job.name] = job
    return list(joining.values())


def describe_starters(connection: Connection, jobs: Sequence[CheckedJob]) -> Iterator[str]:
    """Yield which machines already start the jobs, or that none does."""
    groups: dict[str, list[str]] = {}
    for job in jobs:
        known = connection.known.get(to_nfc(job.name))
        groups.setdefault(name_machines(known, job.machine) if known else "", []).append(job.name)
    if unstarted := groups.pop("", None):
        yield f"No machine starts {join_names(unstarted)} yet."
    for machines, names in groups.items():
        yield f"Already started by {machines}: {join_names(names)}."
    if groups:
        yield (
            "This machine will share those jobs, so each run happens on only one of the machines. "
            "If it must do its own runs, as staging must beside production, use another --prefix "
            "for unconverted lines, and other names in converted ones."
        )


def describe_twins(
    jobs: Sequence[CheckedJob], others: Sequence[JobBody], prefix: str
) -> Iterator[str]:
    """Yield the ``others`` that have the same line as one of the jobs under another prefix."""
    twins: dict[str, list[str]] = {}
    for other in others:
        machines = name_machines(other)
        if machines and any(is_same_line(job.name, prefix, other.resource) for job in jobs):
            twins.setdefault(machines, []).append(other.resource)
    for machines, names in twins.items():
        yield (
            f"Under another prefix, the same line is started by {machines}: {join_names(names)}. "
            "Both jobs will run. To share the runs instead, use that prefix."
        )


def name_machines(job: JobBody, own_name: str = "") -> str:
    """Return the machines that start a job, or "" if it has no schedule."""
    names = set()
    for schedule in list_live_schedules(job):
        # An older node lists no machines, and only the last start's owner is known.
        names.update([machine.name for machine in schedule.machines or ()] or [schedule.started_by])
    return join_names(
        [f"{name} (this machine's name)" if name == own_name else name for name in sorted(names)]
    )


def join_names(names: Sequence[str]) -> str:
    hidden = len(names) - _NAMES_SHOWN_MAX
    shown = ", ".join(names[:_NAMES_SHOWN_MAX])
    return f"{shown} and {hidden} more" if hidden > 0 else shown
