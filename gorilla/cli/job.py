"""``gorilla job``: the group of commands for scheduled jobs."""

import click

from gorilla.cli.invocation import CliState
from gorilla.cli.jobs.departures import dismiss, leave
from gorilla.cli.jobs.notify import notify
from gorilla.cli.jobs.pause import pause, resume
from gorilla.cli.jobs.retire import retire
from gorilla.cli.jobs.selection import complete_job_names
from gorilla.cli.jobs.states import list_, show
from gorilla.cli.options import CommandGroup, LeafCommand, flag, selector_option


@click.command(
    "run",
    cls=LeafCommand,
    examples=[
        "gorilla job run cron/backup-afba5a",
        "gorilla job run db/report --schedule '0 3 * * 0'",
    ],
)
@click.argument("name", shell_complete=complete_job_names)
@selector_option("--schedule CRON", "The line to run, if the job has lines with several schedules.")
@flag("--again", "Run the job under its lock even if its latest due time is done.")
@click.pass_obj
def run(cli: CliState, /, *, name: str, schedule: str | None, again: bool) -> int:
    """Repeat a failed or missed run of a job in this user's crontab.

    The job's whole line runs for its latest due time, with the variables, the shell, the directory
    and the input that cron gives to it. So it also connects to the cluster as it does under cron.
    The line's guard and a pause of the job still apply. If the due time has no attempt left, this
    run gets one more; the job's limit stays as it is.

    The job sees today's date. If the line begins with a test of the date that would skip the work
    now, nothing is run or recorded, and the message says how to run the work under its lock.

    The exit code is 0 if the cluster has recorded a success for the due time, now or earlier, and
    the job's own code if the run fails. It is 1 if a guard, a pause or a held lock prevents the
    run, and 75 if the outcome is unknown. It is 4 if this user has no such line here; the
    message then names the machines that have it.
    """
    from gorilla.cli.crontab.starting.rerun_line import rerun_line  # noqa: PLC0415 - the notifier starts every minute

    return rerun_line(cli, name, schedule, again=again)


@click.group(
    cls=CommandGroup, commands=[list_, show, run, notify, pause, resume, leave, dismiss, retire]
)
def job() -> None:
    """Show whether scheduled jobs ran, report their problems, and repeat, pause or remove jobs.

    A job is a lock that was requested by gorilla cron, or with --schedule, --once-for or
    --once-per. The times at which a job's schedule says that it should run are its due times. The
    cluster can detect a missing run only if the job has a schedule. These commands work without the
    PostgreSQL database.
    """
