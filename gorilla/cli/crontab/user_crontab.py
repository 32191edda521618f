"""Reads and replaces the current user's crontab, without losing a change that another has made."""

import os
import re
import subprocess
import tempfile
import time
from typing import Final

from gorilla.cli.crontab.daemon import find_program
from gorilla.cli.crontab.own_line import LISTING_TIMEOUT_S, read_user_crontab
from gorilla.cli.failures import CommandError, ExitCode
from gorilla.cli.terminal.times import wall_clock_now
from gorilla.values.files import FileError

_ABSENCE_PATTERN: Final = (
    r"failed: (?:crontab: )?(?:no crontab for \S+|can't open '[^'/]+': No such file or directory)"
)
"""The whole response of ``crontab -l`` for a user without a crontab; the second is busybox's."""

_REASON_CHARS_MAX: Final = 300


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
            CommandError: With the code UNKNOWN if the crontab may have been replaced.

        """
        # Cron notices a change by the file's time, in whole seconds.
        if int(now_s := wall_clock_now().timestamp()) == self._written_at_s:
            time.sleep(1 - now_s % 1)
        self.require_unchanged()
        before, reason = self.content, _run_crontab(content)
        self._written_at_s = int(wall_clock_now().timestamp())
        advice = "Look at crontab -l."
        try:
            self.reload()
        except CommandError as error:
            text = f"It is unknown whether the crontab was replaced: {error} {advice}"
            raise CommandError(text, ExitCode.UNKNOWN) from error
        if self.content == before:
            raise CommandError(f"crontab did not install the new lines: {reason}.", ExitCode.IO)
        # Some programs add a header of their own.
        if self.content is None or not self.content.endswith(content):
            text = f"The crontab is now neither the old nor the new one. {advice}"
            raise CommandError(text, ExitCode.UNKNOWN)


def _read_listing() -> bytes | None:
    try:
        return read_user_crontab()
    except FileError as error:
        if re.fullmatch(_ABSENCE_PATTERN, error.fault):
            return None
        raise CommandError(f"{error}.", ExitCode.IO) from error


def _run_crontab(content: bytes) -> str:
    """Give ``content`` to the program ``crontab``, and return what the program said."""
    # From a pipe, the program would install a part if this process were killed.
    with tempfile.TemporaryFile() as file:
        file.write(content)
        file.seek(0)
        try:
            ended = subprocess.run(  # noqa: S603 - fixed arguments
                [find_program("crontab") or "crontab", "-"],
                stdin=file,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                timeout=LISTING_TIMEOUT_S,
                start_new_session=True,  # out of the reach of Ctrl-C
                check=False,
            )
        except subprocess.TimeoutExpired:
            return f"it did not end within {LISTING_TIMEOUT_S:g} s"
    said = " ".join(os.fsdecode(ended.stdout).split())[:_REASON_CHARS_MAX].rstrip(".")
    return said or "it gave no reason"
