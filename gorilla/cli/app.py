"""The root command: dispatches to subcommands, reports failures, and exits the process."""

import os
import sys
from collections.abc import Sequence
from importlib import import_module
from typing import Final, NamedTuple, NoReturn

import click
from typing_extensions import override

from gorilla.cli.failures import (
    DEFAULT_ENDPOINT_HINT,
    SINGLE_ENDPOINT_HINT,
    CommandError,
    ExitCode,
    ExplainedError,
    OutputClosed,
    explain_error,
    troubleshooting_hints,
)
from gorilla.cli.invocation import COMPLETION_ENV_VARIABLE, PROGRAM, CliState
from gorilla.cli.options import CommandGroup
from gorilla.cli.terminal.output import Output, discard_stdout
from gorilla.cli.terminal.signals import INTERRUPT_HANDLER


class _LazyCommand(NamedTuple):
    module: str
    """The module that defines the command, relative to this package. It is imported on first use,
    and must have an attribute with the command's name."""
    text: str
    """The one-line summary in ``gorilla --help``."""


COMMANDS_BY_SECTION: Final[dict[str, dict[str, _LazyCommand]]] = {
    "Commands for jobs": {
        "cron": _LazyCommand(
            "crontab.starting.cron", "Run a cron job on only one of several machines."
        ),
        "crontab": _LazyCommand(
            "crontab.commands", "Convert a crontab to gorilla cron, check it and install it."
        ),
        "job": _LazyCommand("job", "See whether jobs ran, get notified, repeat and pause jobs."),
        "checkpoint": _LazyCommand(
            "checkpoint", "Save a job's progress, so that the next run can resume."
        ),
        "label": _LazyCommand("label", "Show the work that --once-for and --once-per have done."),
    },
    "Commands for locks": {
        "run": _LazyCommand("run.commands", "Run a command only while holding a lock."),
        "lock": _LazyCommand("lock.commands", "Acquire, release, inspect and repair locks."),
        "history": _LazyCommand("history", "Show who held a lock, when, and how each hold ended."),
        "session": _LazyCommand("session", "Keep many locks alive with one session."),
        "elect": _LazyCommand("run.commands", "Run a command while elected as the only leader."),
        "election": _LazyCommand("election", "Show the leaders and candidates of elections."),
        "policy": _LazyCommand("policy", "Set rules for all locks whose names share a prefix."),
    },
    "Commands for operation": {
        "context": _LazyCommand("context", "Save and choose the cluster that gorilla connects to."),
        "doctor": _LazyCommand(
            "cluster.doctor", "Check the whole cluster, and say how to fix each problem."
        ),
        "cluster": _LazyCommand(
            "cluster.commands", "Show the cluster, and change its members and its leader."
        ),
        "token": _LazyCommand("token", "Manage access tokens, which decide who may do what."),
        "snapshot": _LazyCommand("snapshot", "Create, check and restore snapshots in PostgreSQL."),
        "bench": _LazyCommand("bench", "Measure how long lock operations take under load."),
        "completion": _LazyCommand("completion", "Print a shell completion script."),
    },
}
"""The sections of the help, the reference and the man page; newcomers need the first commands."""

TOP_LEVEL_COMMANDS: Final = {
    name: entry for section in COMMANDS_BY_SECTION.values() for name, entry in section.items()
}


class RootCommand(CommandGroup):
    """The root command: imports its subcommands lazily, and turns errors into exit codes."""

    @override
    def list_commands(self, ctx: click.Context) -> list[str]:
        return [*TOP_LEVEL_COMMANDS, *super().list_commands(ctx)]

    @override
    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        entry = TOP_LEVEL_COMMANDS.get(cmd_name)
        if entry is None:
            return super().get_command(ctx, cmd_name)
        found = getattr(import_module(f"gorilla.cli.{entry.module}"), cmd_name)
        assert isinstance(found, click.Command)
        return found

    @override
    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if args[0] not in TOP_LEVEL_COMMANDS and not ctx.resilient_parsing:
            from gorilla.cli.suggestions import describe_unknown_command  # noqa: PLC0415 - after a mistake

            if message := describe_unknown_command(args[0], self, ctx):
                ctx.fail(message)
        return super().resolve_command(ctx, args)

    @override
    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, TOP_LEVEL_COMMANDS))
        for title, section in COMMANDS_BY_SECTION.items():
            with formatter.section(title):
                formatter.write_dl([(name.ljust(width), one.text) for name, one in section.items()])

    @override
    def main(  # type: ignore[override]  # click's own overloads promise a result, and we end
        self, args: Sequence[str] | None = None, prog_name: str | None = None, **_: object
    ) -> NoReturn:
        """Run one command and exit the process with its exit code."""
        _escape_unencodable_stdio()
        name = prog_name or PROGRAM
        if instruction := os.environ.get(COMPLETION_ENV_VARIABLE):
            from gorilla.cli.completion import complete  # noqa: PLC0415 - at TAB only

            sys.exit(complete(self, name, instruction))
        sys.exit(self._invoke_for_exit_code(sys.argv[1:] if args is None else list(args), name))

    def _invoke_for_exit_code(self, args: list[str], name: str) -> int:
        cli = CliState()
        try:
            with self.make_context(name, args, obj=cli) as context:
                result = self.invoke(context)
                # Nothing is left to release, so an interrupt during the remaining clean-up is
                # harmless.
                INTERRUPT_HANDLER.is_over = True
            if sys.stdout is not None:
                Output().flush()
        except click.exceptions.Exit as ended:
            return ended.exit_code
        except SystemExit:
            raise
        except BaseException as error:  # the last resort: no exception may escape
            return _report_failure(
                _explain_with_advice(cli, error), color=False if "--no-color" in args else None
            )
        return int(result) if isinstance(result, int) else ExitCode.OK


@click.group(PROGRAM, cls=RootCommand, context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(package_name="gorilla-lock", message="gorilla %(version)s")
def root() -> None:
    """Run cron jobs and other commands under distributed locks, and manage the cluster.

    Run gorilla COMMAND --help for the options and examples of a command.

    Data goes to standard output, and messages go to standard error. An option overrides an
    environment variable, and both override the settings that are saved in
    ~/.config/gorilla/config.toml.
    """


def _explain_with_advice(cli: CliState, error: BaseException) -> ExplainedError:
    """Explain ``error``, and add troubleshooting advice if no node responded."""
    failure = _explain_error(error)
    has_response = getattr(error, "refusal", None) is not None
    if failure.code not in {ExitCode.UNAVAILABLE, ExitCode.UNKNOWN} or has_response:
        return failure
    advice = troubleshooting_hints(error)
    if failure.code is ExitCode.UNAVAILABLE and cli.has_default_endpoint:
        advice.append(DEFAULT_ENDPOINT_HINT)
    elif failure.code is ExitCode.UNAVAILABLE and advice and cli.has_one_endpoint:
        advice.append(SINGLE_ENDPOINT_HINT)
    return failure._replace(sentence=" ".join([failure.sentence, *advice]))


def _explain_error(error: BaseException) -> ExplainedError:
    if isinstance(error, click.Abort | EOFError):
        return explain_error(KeyboardInterrupt())
    if isinstance(error, click.ClickException):
        return _explain_click_error(error)
    if os.environ.get("GORILLA_DEBUG") and isinstance(error, Exception):
        import traceback  # noqa: PLC0415 - asked for

        traceback.print_exception(error, file=sys.stderr)
    return explain_error(error)


def _explain_click_error(error: click.ClickException) -> ExplainedError:
    message = error.format_message().strip()
    if isinstance(error, getattr(click.exceptions, "NoArgsIsHelpError", ())):
        return ExplainedError(message, ExitCode.USAGE)
    if not isinstance(error, click.UsageError):
        return ExplainedError(message, ExitCode.IO)
    if isinstance(error, click.NoSuchOption) and error.ctx is not None:
        from gorilla.cli.suggestions import describe_unknown_option  # noqa: PLC0415 - after a mistake

        message = describe_unknown_option(error.option_name, error.ctx)
    path = error.ctx.command_path if error.ctx is not None else PROGRAM
    sentence = message if message.endswith("?") else f"{message.rstrip('.')}."
    return ExplainedError(f"{sentence} See: {path} --help", ExitCode.USAGE)


def _report_failure(failure: ExplainedError, *, color: bool | None) -> int:
    """Report a failure on stderr, after flushing stdout if possible."""
    out = Output(color=color)
    try:
        if sys.stdout is not None:
            out.flush()
    except (OutputClosed, CommandError):
        discard_stdout()
    if failure.code is ExitCode.INTERRUPTED:
        # The terminal shows ^C on the current line, so start a new line.
        out.say_on_terminal("")
    if "\n" in failure.sentence:
        out.say(failure.sentence)
    elif failure.sentence:
        out.say(f"{PROGRAM}: {failure.sentence}", "bad")
    return int(failure.code)


def _escape_unencodable_stdio() -> None:
    """Make stdout and stderr escape characters that they can't encode, instead of failing."""
    for stream in (sys.stdout, sys.stderr):
        reconfigure = getattr(stream, "reconfigure", None)
        if reconfigure is not None:
            reconfigure(errors="backslashreplace")


def main() -> NoReturn:
    try:
        INTERRUPT_HANDLER.install()
        code = _run_root_command()
    except KeyboardInterrupt:
        # Ctrl-C arrived while the result was being reported; the user does not want to wait for
        # that.
        code = ExitCode.INTERRUPTED
    INTERRUPT_HANDLER.exit(code)


def _run_root_command() -> int:
    try:
        root.main(prog_name=PROGRAM)
    except SystemExit as ended:
        return ended.code if isinstance(ended.code, int) else ExitCode.OK
