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
    def destinations(self) -> int:
        values = self.webhook_file, self.webhook, self.notify_command
        return sum(value is not None for value in values) + self.notify_mail

    def validate(self, cli: CliState) -> None:
        if self.destinations > 1:
            raise CommandError(
                "Give one of --webhook-file, --webhook, --notify-command and --notify-mail."
            )
        if self.heartbeat_file is not None and not self.destinations:
            raise CommandError("--heartbeat-file needs a destination, such as --webhook-file.")
        if self.notify_command is not None and not self.notify_command.strip():
            raise CommandError("--notify-command is empty, so messages would be lost.")
        if not all(word.isprintable() for word in self.list_words()):
            raise CommandError("The notifier's command and files must fit on one crontab line.")
        choose_destination(cli, cli.out, self.webhook_file, self.webhook, None)
        choose_heartbeat(self.heartbeat_file, None)

    def list_words(self) -> list[str]:
        """Return the options for ``gorilla job notify``, with paths that work under cron."""
        webhook_file = self.webhook_file if self.webhook is None else _locate_url_file()
        files = {"--webhook-file": webhook_file, "--heartbeat-file": self.heartbeat_file}
        words = ["-c", self.notify_command] if self.notify_command else []
        for name, file in files.items():
            words += [name, str(Path(file).absolute())] if file else []
        return words

    def write_line(self, crontab: Crontab, prefix: str, cron: Cron | None) -> str:
        """Return the line for the end of the crontab."""
        line = CronLine(0, "* * * * * ", "", "* * * * *", "", crontab.variables)
        program = locate_gorilla(line)
        program = shutil.which(program, path=line.variables.get("PATH", DEFAULT_PATH)) or program
        scope = ["--prefix", prefix] if prefix else []
        text = shell_join(program, "job", "notify", *scope, *self.list_words())
        return line.with_shell_text(text, cron or Cron.DEBIAN)


class UrlFile:
    """Keeps the URL of ``--webhook`` out of the crontab, and so out of ``ps`` and cron's logs."""

    def __init__(self, url: str | None) -> None:
        self.path = _locate_url_file()
        self._content = None if url is None else os.fsencode(f"{url}\n")
        self._stored: bytes | None = None
        with suppress(FileNotFoundError):
            self._stored = None if url is None else self.path.read_bytes()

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
        assert self._content is not None
        if self._stored is not None:
            write_private_file(self.path, self._content)
        self._stored = self._content


def _locate_url_file() -> Path:
    return config_path(os.environ).absolute().with_name("crontab-webhook-url")
