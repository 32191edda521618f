"""The state that every command receives: the settings, client and output of this invocation."""

import getpass
import os
import socket
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

import click

from gorilla.cli.failures import CommandError, ExitCode
from gorilla.cli.settings import GlobalOptions, Settings, resolve_settings
from gorilla.cli.terminal.output import Output
from gorilla.text.unicode import escape_invisible

if TYPE_CHECKING:
    from gorilla.cli.terminal.notices import SlowResponseNoticeClient

PROGRAM: Final = "gorilla"
COMPLETION_ENV_VARIABLE: Final = "_GORILLA_COMPLETE"


class CliState:
    """The shared state of a command: settings, client and output."""

    def __init__(self) -> None:
        """Defer loading the settings, so that a command that sends no request reads no file."""
        self.given = GlobalOptions()
        self._settings: Settings | None = None
        self._client: SlowResponseNoticeClient | None = None
        self._out: Output | None = None

    @property
    def settings(self) -> Settings:
        """The settings, resolved on first use. Raises CommandError if they are invalid."""
        if self._settings is None:
            self._settings = resolve_settings(self.given, os.environ)
            for warning in self._settings.warnings:
                Output(color=self._color_override).warn(warning)
        return self._settings

    @property
    def out(self) -> Output:
        if self._out is None:
            form = self.given.output or self.settings.text("output") or "table"
            self._out = Output(form, color=self._color_override)
        return self._out

    def client(self, **changes: object) -> "SlowResponseNoticeClient":
        """Return this invocation's API client, which is closed when the command ends.

        Args:
            changes: Client settings to override for this command. If any are given, each call
                returns a new client.

        Raises:
            CommandError: A setting is invalid.

        """
        if self._client is not None and not changes:
            return self._client
        client = self._new_client(changes)
        self.call_on_close(client.close)
        if not changes:
            self._client = client
        return client

    @staticmethod
    def call_on_close(close: Callable[[], object]) -> None:
        """Call ``close`` when the command ends."""
        context = click.get_current_context(silent=True)
        if context is not None:
            context.find_root().call_on_close(close)

    def _new_client(self, changes: dict[str, object]) -> "SlowResponseNoticeClient":
        from gorilla.cli.terminal.notices import SlowResponseNoticeClient  # noqa: PLC0415 - loads the client, help must be fast

        settings = self.settings
        fields: dict[str, Any] = {
            # Pass the token file, not its content: the token may be replaced while the command
            # runs.
            "token": None if settings.token_file else settings.text("token"),
            "token_file": settings.token_file,
            "ca_file": settings.text("ca_file"),
            "cert_file": settings.text("cert_file"),
            "key_file": settings.text("key_file"),
            "deadline_s": settings.deadline_s,
            **changes,
        }
        endpoints = fields.pop("endpoints", settings.endpoints)
        modules = ["yaml"] if self.out.form == "yaml" else []
        if "gorilla.cli.terminal.tables" in sys.modules:
            modules.append("wcwidth")
        try:
            return SlowResponseNoticeClient(
                *endpoints, say=self.out.say, output_modules=modules, **fields
            )
        except (ValueError, OSError) as error:
            raise CommandError(f"{str(error).rstrip('.')}.") from error

    @staticmethod
    def new_owner_name() -> str:
        """Return a new, unique and human-readable owner name for this invocation."""
        return f"{current_user()}:{os.getpid()}-{os.urandom(3).hex()}"

    def confirm(self, question: str | Callable[[], str], *, yes: bool) -> None:
        """Continue if a person at the terminal agrees, or if ``--yes`` was given.

        Args:
            question: A yes-or-no question; a function if building the text requires a request.
            yes: Whether ``--yes`` was given.

        Raises:
            CommandError: The user declines, or there is no terminal.

        """
        if yes:
            return
        if sys.stdin is None or not sys.stdin.isatty():
            raise CommandError("Confirmation is needed, but there is no terminal: add --yes.")
        text = question if isinstance(question, str) else question()
        if not click.confirm(escape_invisible(text), err=True):
            raise CommandError("Nothing was done.", ExitCode.CONFLICT)

    @property
    def has_default_endpoint(self) -> bool:
        """Whether the settings have been resolved, and use the default endpoint."""
        return self._settings is not None and self._settings.values["endpoints"].source == "default"

    @property
    def has_one_endpoint(self) -> bool:
        """Whether the settings have been resolved, and contain exactly one endpoint."""
        return self._settings is not None and len(self._settings.endpoints) == 1

    @property
    def _color_override(self) -> bool | None:
        return False if self.given.no_color else None


def current_user() -> str:
    """Return the current user in a readable form: ``user@host``."""
    try:
        user = getpass.getuser()
    except (OSError, KeyError):
        # The user id has no name, as in some containers.
        user = f"uid-{os.getuid()}"
    return f"{user}@{socket.gethostname()}"
