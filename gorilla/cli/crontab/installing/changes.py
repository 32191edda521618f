"""The changes that ``install`` and ``uninstall`` both make: to the crontab, and at the cluster."""

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from gorilla.cli.crontab.installing.departures import Departure
from gorilla.cli.crontab.installing.files import InstallFiles
from gorilla.cli.crontab.installing.proof_lines import strip_proof_lines
from gorilla.cli.crontab.installing.user_crontab import UserCrontab
from gorilla.cli.crontab.reading.lines import Crontab
from gorilla.cli.failures import CommandError, ExitCode
from gorilla.cli.terminal.output import Output
from gorilla.text.quantities import format_count
from gorilla.text.shell import shell_join, shell_quote

_BACKUP_OF_NOTHING: Final = b"# There was no crontab before gorilla crontab install.\n"
"""An empty FILE is refused, because it usually comes from a command that has failed."""


def back_up_and_replace(
    installed: UserCrontab, crontab: Crontab, files: InstallFiles, out: Output
) -> Path:
    """Save a backup, install ``crontab``, and return the backup. Defer signals around this call."""
    before = strip_proof_lines(installed.content or b"")
    backup = files.save_backup(before if before.strip() else _BACKUP_OF_NOTHING)
    files.forget_proof()
    try:
        installed.replace(crontab.encode())
    except CommandError as error:
        may_be_replaced = error.code is ExitCode.UNKNOWN
        if may_be_replaced:
            out.say(f"To put the previous crontab back: crontab - < {shell_quote(backup)}")
        else:
            backup.unlink()
        raise
    return backup


def show_undo_command(backup: Path, out: Output) -> None:
    restore = shell_join("gorilla", "crontab", "install", "--restore", str(backup))
    out.say(f"To undo this change, and discard every later edit: {restore}")


def leave_schedules(departures: Sequence[Departure], out: Output) -> None:
    """Leave all the schedules, or raise an error."""
    kept = 0
    for departure in departures:
        response = departure.send()
        name, schedule = departure.name, departure.schedule
        subject = f"the schedule {schedule!r} of {name}"
        if not response.left:
            kept += 1
            leave = shell_join("gorilla", "job", "leave", name, "--schedule", schedule)
            out.say(f"Could not leave {subject}. If another token started it: {leave}", "bad")
        elif response.ended:
            out.say(f"Left {subject}, which has ended.")
        else:
            out.say(f"Left {subject}.")
    if kept:
        raise CommandError(
            f"The cluster may still expect {format_count(kept, 'old schedule')} from this "
            "machine. Leave with that token, or let an operator run gorilla job dismiss.",
            ExitCode.CONFLICT,
        )
