"""The options of ``gorilla crontab install``, and the requests that it refuses at once."""

from typing import Final, NamedTuple

from gorilla.cli.crontab.installing.notifier import NotifierOptions
from gorilla.cli.crontab.installing.user_crontab import is_crontab_a_file
from gorilla.cli.crontab.options import (
    has_system_path,
    refuse_connection_options,
    require_plain_prefix,
)
from gorilla.cli.crontab.reading.daemon import CRONTAB_VARIABLE, Daemon
from gorilla.cli.failures import CommandError
from gorilla.cli.invocation import CliState

_BY_HAND: Final = (
    "Write a new file with gorilla crontab convert FILE, put that in its place, and run: "
    "gorilla crontab check --register FILE"
)


class InstallRequest(NamedTuple):
    file: str | None
    prefix: str | None
    local: tuple[str, ...]
    accept: tuple[str, ...]
    restore: bool
    no_wait: bool
    yes: bool
    notifier: NotifierOptions

    @property
    def wants_proof(self) -> bool:
        return not self.no_wait and not self.restore

    def validate(self, cli: CliState, daemon: Daemon) -> None:
        refuse_connection_options(cli.given)
        require_plain_prefix(self.prefix or "")
        self.notifier.validate(cli)
        if not all(text.strip() for text in self.accept):
            raise CommandError(
                "--accept is empty, and would accept every line. Is its variable set?"
            )
        if self.restore and not self._is_only_file():
            raise CommandError(
                "--restore needs a FILE, and takes no options that change its lines."
            )
        if is_crontab_a_file(daemon):
            raise CommandError(
                "This command installs with the program crontab, but supercronic and the lines "
                f"under {CRONTAB_VARIABLE} read a file. {_BY_HAND}"
            )
        if self.file and has_system_path(self.file):
            raise CommandError(
                f"This command installs a user's crontab, not the system's. {_BY_HAND}"
            )

    def _is_only_file(self) -> bool:
        """Return whether there is a FILE, and no option that would change its lines."""
        changes_lines = self.local or self.accept or self.notifier.has_destination
        return self.file is not None and not changes_lines
