"""Reads and replaces the current user's crontab, without losing a change that another has made."""

import os
import re
import subprocess
import tempfile
import time
from typing import Final

from gorilla.cli.crontab.reading.daemon import CRONTAB_VARIABLE, Daemon, find_program
from gorilla.cli.crontab.reading.lines import Cron
from gorilla.cli.crontab.reading.own_line import LISTING_TIMEOUT_S, read_user_crontab
from gorilla.cli.failures import CommandError, ExitCode
from gorilla.cli.terminal.times import wall_clock_now
from gorilla.text.shell import shell_quote
from gorilla.values.files import FileError

_ABSENCE_PATTERN: Final = (
    r"failed: (?:crontab: )?(?:no crontab for \S+|can't open '[^'/]+': No such file or directory)"
)
"""The whole response of ``crontab -l`` for a user without a crontab; the second is busybox's."""

_REASON_CHARS_MAX: Final = 300
_ADVICE: Final = "Look at crontab -l."


class CutCrontabError(CommandError):
    """Only the beginning of a crontab is installed, and the previous one could not be put back."""


def is_crontab_a_file(daemon: Daemon) -> bool:
    """Return whether the jobs are in a plain file, which the program ``crontab`` doesn't manage."""
    return bool(os.environ.get(CRONTAB_VARIABLE)) or daemon.cron is Cron.SUPERCRONIC


class UserCrontab:
    """The installed crontab.

    Attributes:
        content: The crontab as it was last read, or None if the user has none.

    """

    def __init__(self) -> None:
        self.content = _read_listing()
        self._written_at_s = 0

    def reload(self) -> None:
        self.content = _read_listing()

    def require_unchanged(self) -> None:
        if _read_listing() != self.content:
            raise CommandError(
                "The crontab has changed since it was read, and was not overwritten. Run the "
                "command again.",
                ExitCode.CONFLICT,
            )

    def replace(self, content: bytes) -> None:
        """Install other ``content``, and read it back. Defer signals around this call.

        Raises:
            CommandError: With the code UNKNOWN if the crontab may differ from the previous one.

        """
        before = self.content
        reason = self._write(content)
        if self.content == before:
            raise CommandError(f"crontab did not install the new lines: {reason}.", ExitCode.IO)
        if self._has_content(content):
            return
        # Anything but a beginning of the new lines may be somebody's edit, which must stay.
        if self.content is None or not content.startswith(self.content):
            text = f"The crontab is now neither the old nor the new one. {_ADVICE}"
            raise CommandError(text, ExitCode.UNKNOWN)
        # Busybox installs as much as the disk has room for.
        failure = f"crontab installed only a part of the new lines: {reason}."
        self._put_back(before, failure)
        outcome = "That part was removed" if before is None else "The old crontab was put back"
        raise CommandError(f"{failure} {outcome}. Is the disk full?", ExitCode.IO)

    def _put_back(self, before: bytes | None, failure: str) -> None:
        try:
            reason = self._write(before)
        except CommandError as error:
            text = f"{failure} Putting the old crontab back may have failed too: {error}"
        else:
            if self._has_content(before):
                return
            text = (
                f"{failure} Putting the old crontab back failed too: {reason}. Jobs are now "
                "missing from the crontab, and cron may run a last line that is cut short."
            )
        raise CutCrontabError(f"{text} {_advise_repair(before)}", ExitCode.UNKNOWN)

    def _write(self, content: bytes | None) -> str:
        """Install ``content``, read the result, and return what the program ``crontab`` said."""
        self._wait_for_new_second()
        self.require_unchanged()
        reason = _run_crontab(content)
        self._written_at_s = int(wall_clock_now().timestamp())
        try:
            self.reload()
        except CommandError as error:
            text = f"It is unknown whether the crontab was replaced: {error} {_ADVICE}"
            raise CommandError(text, ExitCode.UNKNOWN) from error
        return reason

    def _wait_for_new_second(self) -> None:
        """Cron notices a change by the file's time, and would miss a second one in that second."""
        now_s = wall_clock_now().timestamp()
        if int(now_s) == self._written_at_s:
            time.sleep(1 - now_s % 1)

    def _has_content(self, content: bytes | None) -> bool:
        if not content:
            return not self.content
        if self.content is None:
            return False
        return self.content.endswith(content)  # some programs add a header of their own


def _advise_repair(before: bytes | None) -> str:
    """Save the old crontab for the repair, because not every change is preceded by a backup."""
    if not before:
        return "There were no lines before, so run: crontab -r"
    try:
        with tempfile.NamedTemporaryFile(prefix="crontab-", delete=False) as file:
            file.write(before)
    except OSError:
        return "Free some disk space, and install a backup of the crontab."
    return f"Free some disk space, and run: crontab - < {shell_quote(file.name)}"


def _read_listing() -> bytes | None:
    try:
        return read_user_crontab()
    except FileError as error:
        if re.fullmatch(_ABSENCE_PATTERN, error.fault):
            return None
        raise CommandError(f"{error}.", ExitCode.IO) from error


def _run_crontab(content: bytes | None) -> str:
    """Install ``content``, or remove the crontab for None, and return what ``crontab`` said."""
    try:
        # From a pipe, the program would install a part if this process were killed.
        with tempfile.TemporaryFile() as file:
            file.write(content or b"")
            file.seek(0)
            ended = subprocess.run(  # noqa: S603 - fixed arguments
                [find_program("crontab") or "crontab", "-r" if content is None else "-"],
                stdin=file,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                timeout=LISTING_TIMEOUT_S,
                start_new_session=True,  # out of the reach of Ctrl-C
                check=False,
            )
    except subprocess.TimeoutExpired:
        return f"it did not end within {LISTING_TIMEOUT_S:g} s"
    except OSError as error:
        return f"it could not be given the lines: {error.strerror}"
    said = " ".join(os.fsdecode(ended.stdout).split())[:_REASON_CHARS_MAX].rstrip(".")
    return said or "it gave no reason"
