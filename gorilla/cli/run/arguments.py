"""Finds where the command starts in the arguments of ``gorilla run``, and diagnoses mistakes."""

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final

import click
import msgspec
from typing_extensions import override

from gorilla.cli.failures import CommandError, ExitCode
from gorilla.cli.invocation import PROGRAM, CliState
from gorilla.cli.options import TYPOGRAPHIC_DASHES, LeafCommand
from gorilla.text.shell import shell_join

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem

END_OF_OPTIONS: Final = "--"
GORILLA_ONLY_OPTIONS: Final = frozenset(
    {"--no-wait", "--pass-token", "--signal-command-only", "--wait-all"}
)
"""Options that are distinctive of ``gorilla``. If one of them follows the wrapped command, and all
other options there are valid for ``gorilla`` too, the user probably misplaced them."""

JOB_SAFEGUARD_OPTIONS: Final = frozenset(
    {"--max-runtime", "--once-for", "--once-per", "--schedule", "--skip-overdue"}
)
"""Options of ``gorilla`` that protect a job. Passing one to the wrapped command by mistake would
silently disable that protection, so it causes a warning."""

_FREE_TEXT_OPTIONS: Final = frozenset({"--reason", "--owner"})
"""Options whose value may be ``--``."""

_MISPLACED_OPTIONS_KEY: Final = f"{__name__}.passed_on"
_ORIGINAL_ARGS_KEY: Final = f"{__name__}.typed"


class _ParsedArgument(msgspec.Struct, frozen=True):
    """One word of a command line, parsed as if options were allowed in any position.

    Attributes:
        at: The word's index in the command line.
        name: The option's name as it was typed, or "" if the word is not an option.
        option: The click option with this name, or None if there is no such option.
        value: The option's value, or None if it has no value.

    """

    at: int
    name: str = ""
    option: click.Option | None = None
    value: str | None = None


def _parse_words(
    args: Sequence[str], options: Mapping[str, click.Option]
) -> Iterator[_ParsedArgument]:
    """Yield the words up to ``--``, each option together with its value."""
    at = 0
    while at < len(args) and args[at] != END_OF_OPTIONS:
        word, begins = args[at], at
        at += 1
        if not word.startswith("-") or word == "-":
            yield _ParsedArgument(begins)
            continue
        name, value = _split_option(word, options)
        option = options.get(name)
        if option is None or option.is_flag:
            yield _ParsedArgument(begins, name, option)
        elif value is not None:
            yield _ParsedArgument(begins, name, option, value)
        else:
            yield _ParsedArgument(begins, name, option, args[at] if at < len(args) else None)
            at += 1


def _split_option(word: str, options: Mapping[str, click.Option]) -> tuple[str, str | None]:
    """Return an option's name, and its value if that is attached: ``--wait=5`` or ``-cLINE``."""
    name, equals, value = word.partition("=")
    if name in options or name.startswith("--"):
        return name, value if equals else None
    while word[2:] and (first := options.get(word[:2])) and first.is_flag:
        word = f"-{word[2:]}"  # of -qc, only the last option can have a value
    return word[:2], word[2:] or None


class CommandWithProgram(LeafCommand):
    """A subcommand that takes one argument, and treats all later words as a command to run.

    ``flock``, ``timeout``, ``nice`` and ``sudo`` do the same. Release 0.1.0 also accepted its own
    options after the command, unless ``--`` preceded it. A user who clearly expects that gets a
    warning.
    """

    def find_program_index(self, ctx: click.Context, args: Sequence[str]) -> int | None:
        """Return the index of the wrapped command, or None if it is missing or follows ``--``."""
        places = [
            word.at for word in _parse_words(args, self._options_by_name(ctx)) if not word.name
        ]
        return places[1] if len(places) > 1 else None

    def _options_by_name(self, ctx: click.Context) -> dict[str, click.Option]:
        options = [
            parameter for parameter in self.get_params(ctx) if isinstance(parameter, click.Option)
        ]
        return {name: option for option in options for name in option.opts}

    @override
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        options, at = self._options_by_name(ctx), self.find_program_index(ctx, args)
        ctx.meta[_ORIGINAL_ARGS_KEY] = tuple(args)
        if not ctx.resilient_parsing:
            _reject_missing_arguments(args[:at], options, ctx)
        if at is not None:
            ctx.meta[_MISPLACED_OPTIONS_KEY] = _find_misplaced_options(args[at:], options, ctx)
            args = [*args[:at], END_OF_OPTIONS, *args[at:]]
        return super().parse_args(ctx, args)

    @override
    def invoke(self, ctx: click.Context) -> object:
        if names := ctx.meta.get(_MISPLACED_OPTIONS_KEY):
            program = ctx.params["command"][0]
            verb = "is" if len(names) == 1 else "are"
            ctx.ensure_object(CliState).out.warn(
                f"{', '.join(names)} {verb} passed to {program}, like everything after it. Options "
                f"of {PROGRAM} go before it. If this is intended, write: {END_OF_OPTIONS} {program}"
            )
        try:
            return super().invoke(ctx)
        except CommandError as error:
            if error.code is not ExitCode.NOT_COMMAND or not ctx.params["command"]:
                raise
            advice = self._suggest_correction(ctx, ctx.meta[_ORIGINAL_ARGS_KEY])
            raise CommandError(f"{error} {advice}".rstrip(), error.code) from error

    def _suggest_correction(self, ctx: click.Context, original_args: Sequence[str]) -> str:
        """Return a hint on what the user may have meant, if the command does not exist."""
        options, words = self._options_by_name(ctx), ctx.params["command"]
        before = original_args[: len(original_args) - len(words) + 1]
        if dashed := [word for word in before if word.startswith(TYPOGRAPHIC_DASHES)]:
            meant = END_OF_OPTIONS + dashed[0].lstrip("".join(TYPOGRAPHIC_DASHES) + "-")
            return f"{dashed[0]} has a long dash; write: {meant}"
        own = list(_parse_words(original_args, options))
        names = [original_args[word.at] for word in own if not word.name]
        if not names:
            return (
                f"If the name before {END_OF_OPTIONS} is missing, "
                f"write: {_suggest_usage_with_lock_name(ctx, original_args)}"
            )
        if len(names) > 1 and END_OF_OPTIONS in words and "--and" in options:
            names = [
                word.value or original_args[word.at]
                for word in own
                if word.name in {"", "--and", "--or"}
            ]
            is_any = any(word.name == "--or" for word in own)
            joiner, what = (" --or ", "any of several") if is_any else (" --and ", "several")
            joined = joiner.join(map(shell_join, names))
            return (
                f"To hold {what} locks, write: {ctx.command_path} {joined} {END_OF_OPTIONS} COMMAND"
            )
        return ""

    @override
    def shell_complete(self, ctx: click.Context, incomplete: str) -> "list[CompletionItem]":
        # The wrapped command's own options can't be completed.
        return [] if ctx.params.get("command") else super().shell_complete(ctx, incomplete)


def _reject_missing_arguments(
    args: Sequence[str], options: Mapping[str, click.Option], ctx: click.Context
) -> None:
    """Reject a missing option value or lock name, as happens when a shell variable is unset."""
    words = list(_parse_words(args, options))
    for word in words:
        if word.value == END_OF_OPTIONS and word.name not in _FREE_TEXT_OPTIONS:
            raise click.UsageError(f"{word.name} needs a value before {END_OF_OPTIONS}", ctx)
    has_no_name = all(word.option and "--help" not in word.option.opts for word in words)
    if (
        has_no_name
        and args[-2:-1] == [END_OF_OPTIONS]
        and not any(word.value == END_OF_OPTIONS for word in words)
    ):
        message = (
            f"The name before {END_OF_OPTIONS} is missing; write: "
            f"{_suggest_usage_with_lock_name(ctx, args)}"
        )
        raise click.UsageError(message, ctx)


def _suggest_usage_with_lock_name(ctx: click.Context, args: Sequence[str]) -> str:
    return f"{ctx.command_path} NAME {shell_join(*args[args.index(END_OF_OPTIONS) :])}"


def _find_misplaced_options(
    words: Sequence[str], options: Mapping[str, click.Option], ctx: click.Context
) -> tuple[str, ...]:
    """Return the options after the command that are clearly meant for ``gorilla``."""
    names = (word.name for word in _parse_words(words[1:], options) if word.option is not None)
    protecting = tuple(dict.fromkeys(name for name in names if name in JOB_SAFEGUARD_OPTIONS))
    return tuple(dict.fromkeys(_find_legacy_trailing_options(words, options, ctx) + protecting))


def _find_legacy_trailing_options(
    words: Sequence[str], options: Mapping[str, click.Option], ctx: click.Context
) -> tuple[str, ...]:
    """Return the ``gorilla`` options after the wrapped command that release 0.1.0 accepted there.

    Return nothing if that release rejected the whole line or showed its help: no working script
    contains such a line.
    """
    names: list[str] = []
    for word in _parse_words(words[1:], options):
        if not word.name:
            continue
        if word.option is None or not {"--help", "--command"}.isdisjoint(word.option.opts):
            return ()
        if not word.option.is_flag:
            try:
                word.option.type.convert(word.value or "", word.option, ctx)
            except click.BadParameter:
                return ()
        names.append(word.name)
    return tuple(dict.fromkeys(names)) if GORILLA_ONLY_OPTIONS.intersection(names) else ()
