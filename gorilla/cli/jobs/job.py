"""``gorilla job``: the group of commands for scheduled jobs."""

import click

from gorilla.cli.jobs.departures import dismiss, leave
from gorilla.cli.jobs.notify import notify
from gorilla.cli.jobs.pause import pause, resume
from gorilla.cli.jobs.retire import retire
from gorilla.cli.jobs.states import list_, show
from gorilla.cli.options import CommandGroup


@click.group(
    cls=CommandGroup, commands=[list_, show, notify, pause, resume, leave, dismiss, retire]
)
def job() -> None:
    """Whether scheduled jobs ran, and when they are due next.

    A job is a lock that was requested with --schedule, --once-for or --once-per. Only with
    --schedule can the cluster tell that a run is missing. This needs no database.
    """
