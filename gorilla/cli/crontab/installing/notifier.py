"""The notifier's line that ``gorilla crontab install`` adds, and the file with its URL."""

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from gorilla.cli.crontab.installing.files import write_private_file
from gorilla.cli.crontab.reading.lines import DEFAULT_PATH, Cron, CronLine, Crontab
from gorilla.cli.crontab.reading.programs import locate_gorilla
from gorilla.cli.failures import CommandError
from gorilla.cli.invocation import CliState
from gorilla.cli.jobs.notify import choose_destination, choose_heartbeat
from gorilla.cli.settings import config_path
from gorilla.text.shell import shell_join


class NotifierOptions(NamedTuple):
    """The options of ``install`` that say where messages go."""

    webhook_file: str | None
    webhook: str | None
    notify_command: str | None
    notify_mail: bool
    heartbeat_file: str | None

    @property
    def has_destination(self) -> bool:
        return self._count_destinations() > 0

    def validate(self, cli: CliState) -> None:
        if self._count_destinations() > 1:
            raise CommandError(
                "Give one of --webhook-file, --webhook, --notify-command and --notify-mail."
            )
        if self.heartbeat_file is not None and not self.has_destination:
            raise CommandError("--heartbeat-file needs a destination, such as --webhook-file.")
        if self.notify_command is not None and not self.notify_command.strip():
            raise CommandError("--notify-command is empty, so messages would be lost.")
        if not all(word.isprintable() for word in self.list_words()):
            raise CommandError("The notifier's command and files must fit on one crontab line.")
        # The notifier's own validation of the URLs and files.
        choose_destination(cli, cli.out, self.webhook_file, self.webhook, None)
        choose_heartbeat(self.heartbeat_file, None)

    def list_words(self) -> list[str]:
        """Return the options for ``gorilla job notify``, with paths that work under cron."""
        words = []
        if self.notify_command:
            words += ["-c", self.notify_command]
        if self.webhook is not None:
            words += ["--webhook-file", str(_locate_url_file())]
        elif self.webhook_file:
            words += ["--webhook-file", str(Path(self.webhook_file).absolute())]
        if self.heartbeat_file:
            words += ["--heartbeat-file", str(Path(self.heartbeat_file).absolute())]
        return words

    def write_line(self, crontab: Crontab, prefix: str, cron: Cron | None) -> str:
        """Return the line for the end of the crontab."""
        line = CronLine(0, "* * * * * ", "", "* * * * *", "", crontab.variables)
        program = locate_gorilla(line)
        program = shutil.which(program, path=line.variables.get("PATH", DEFAULT_PATH)) or program
        words = [program, "job", "notify"]
        if prefix:
            words += ["--prefix", prefix]
        return line.with_shell_text(shell_join(*words, *self.list_words()), cron or Cron.DEBIAN)

    def _count_destinations(self) -> int:
        values = self.webhook_file, self.webhook, self.notify_command
        return sum(value is not None for value in values) + int(self.notify_mail)


class UrlFile:
    """Keeps the URL of ``--webhook`` out of the crontab, and so out of ``ps`` and cron's logs."""

    def __init__(self, url: str | None) -> None:
        self.path = _locate_url_file()
        self._content: bytes | None = None
        self._stored: bytes | None = None
        """The file's content, unless the file is missing or only provided for the check."""
        if url is None:
            return
        self._content = os.fsencode(f"{url}\n")
        with suppress(FileNotFoundError):
            self._stored = self.path.read_bytes()

    def is_changed_for(self, crontab: Crontab) -> bool:
        """Return whether the URL is new, and the crontab's notifier would read it."""
        is_used = any(self.path.name in line.command for line in crontab.jobs)
        return is_used and self._content != self._stored

    @contextmanager
    def provided(self) -> Iterator[None]:
        """Create a missing file for the check, and remove the file again unless it is stored."""
        if self._content is None or self._stored is not None:
            yield
            return
        try:
            write_private_file(self.path, self._content)
            yield
        finally:
            if self._stored is None:
                self.path.unlink(missing_ok=True)

    def store(self) -> None:
        """Make the new URL permanent; a file that was provided already has it."""
        assert self._content is not None
        if self._stored is not None:
            write_private_file(self.path, self._content)
        self._stored = self._content


def _locate_url_file() -> Path:
    return config_path(os.environ).absolute().with_name("crontab-webhook-url")
