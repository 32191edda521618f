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


TOP_LEVEL_COMMANDS: Final[dict[str, _LazyCommand]] = {
    "run": _LazyCommand("run.commands", "Run a command while holding a lock, and never longer."),
    "cron": _LazyCommand("crontab.cron", "Run a crontab line once, on one of several machines."),
    "elect": _LazyCommand("run.commands", "Run a command while elected as the only leader."),
    "lock": _LazyCommand("lock.commands", "Acquire, release, inspect and repair locks."),
    "cluster": _LazyCommand("cluster.commands", "Show the cluster; change its members and leader."),
    "policy": _LazyCommand("policy", "Rules for all locks whose names share a prefix."),
    "token": _LazyCommand("token", "Access tokens: who may do what."),
    "snapshot": _LazyCommand("snapshot", "Snapshots in PostgreSQL, in case every disk is lost."),
    "doctor": _LazyCommand("cluster.doctor", "Check the whole cluster, and say what to do."),
    "session": _LazyCommand("session", "Keep many locks alive with one session."),
    "history": _LazyCommand("history", "Who held what, when, and why it ended."),
    "checkpoint": _LazyCommand(
        "checkpoint", "Save progress with a lock, so that a job can resume."
    ),
    "job": _LazyCommand("jobs.job", "Whether scheduled jobs ran, and when they are due next."),
    "crontab": _LazyCommand("crontab.commands", "Move a crontab to gorilla cron, and check it."),
    "label": _LazyCommand("label", "Work recorded as done by --once-for and --once-per."),
    "election": _LazyCommand("election", "Who leads, and who is waiting to lead."),
    "completion": _LazyCommand("completion", "Completion for bash, zsh and fish."),
    "bench": _LazyCommand("bench", "Measure how long locks take under load."),
    "context": _LazyCommand("context", "Manage the clusters in the config file."),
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
        with formatter.section("Commands"):
            formatter.write_dl([(name, entry.text) for name, entry in TOP_LEVEL_COMMANDS.items()])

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
    """Locks for programs and people.

    Data goes to stdout, messages to stderr. Options override environment variables, which
    override the context in ~/.config/gorilla/config.toml.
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
