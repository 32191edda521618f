"""The common parts of all commands: global options, types of arguments, nouns and verbs."""

import itertools
import math
import os
import re
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

import click
import msgspec
from typing_extensions import override

from gorilla.cli import settings as contexts
from gorilla.cli.failures import CommandError
from gorilla.cli.invocation import Cli
from gorilla.cli.settings import FORMATS, GlobalOptions
from gorilla.cli.terminal.output import terminal_width
from gorilla.cli.terminal.times import Moment, moment_of, wall_now
from gorilla.client.lengths import seconds_of
from gorilla.text import trimmed
from gorilla.wire.fields import TOKEN_CHARS_MAX

if TYPE_CHECKING:
    _Kind = click.ParamType[float | int]
else:
    _Kind = click.ParamType  # older versions of click take no parameter


class Seconds(_Kind):
    """A length of time, as the type of an argument."""

    name = "seconds"

    def __init__(self, *, least: float = 0.0, more_than: float | None = None) -> None:
        """Limit the allowed values.

        Args:
            least: The shortest allowed length (seconds).
            more_than: If given, only longer times are allowed (seconds).

        """
        self.least = least
        self.more_than = more_than

    @override
    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> float | int:
        try:
            seconds = seconds_of(str(value))
        except ValueError as error:
            self.fail(str(error), param, ctx)
        if self.more_than is not None and seconds <= self.more_than:
            self.fail(f"must be more than {self.more_than:g} seconds", param, ctx)
        if seconds < self.least:
            self.fail(f"must be {self.least:g} seconds or more", param, ctx)
        return int(seconds) if seconds == int(seconds) else seconds


TIMEOUT: Final = Seconds(more_than=0)
"""A time greater than 0, such as the length of a lease or a deadline."""

WAIT: Final = Seconds()
"""The longest time of a wait; 0 means not to wait."""


if TYPE_CHECKING:
    _Text = click.ParamType[str]
    _Time = click.ParamType[Moment]
else:
    _Text = _Time = click.ParamType


class Instant(_Time):
    """A point in time or a whole day, as the type of an argument."""

    name = "time"

    @override
    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> Moment:
        try:
            return moment_of(str(value), wall_now())
        except ValueError as error:
            self.fail(str(error), param, ctx)


INSTANT: Final = Instant()
"""A point in time, in UTC like all times that are shown."""


_PREFIX: Final = "given_"
"""Prefix of the names of global options, because a command may have an argument ``token`` too."""

_DASHED: Final = re.compile(r"-[A-Za-z0-9_.-]{15,}")
"""Matches a secret that begins with a dash. No option is that long."""

_SHIELD: Final = "\0"
"""Precedes such a secret so that click does not read it as options. No argument can contain this
character."""


class Secret(_Text):
    """A secret that proves a hold or a session, as the type of an argument."""

    name = "secret"

    @override
    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> str:
        return str(value).removeprefix(_SHIELD)


SECRET: Final = Secret()
"""The type of secrets. Its command must be a :class:`SecretVerb`."""


def _keep(context: click.Context, parameter: click.Parameter, value: object) -> None:
    """Store a global option; one after the noun overrides one before it."""
    cli = context.ensure_object(Cli)
    if value is not None and value != () and value is not False:
        setattr(cli.given, str(parameter.name).removeprefix(_PREFIX), value)


def _complete_context(
    context: click.Context, _parameter: click.Parameter, incomplete: str
) -> list[str]:
    return context_names(context, incomplete)


def _global_options() -> list[click.Option]:
    def option(
        *names: str,
        to: str = "",
        **settings: Any,  # noqa: ANN401 - of click
    ) -> click.Option:
        field = to or names[-1].removeprefix("--").replace("-", "_")
        declared = (*names, _PREFIX + field)
        return click.Option(declared, expose_value=False, callback=_keep, **settings)

    made = [
        option("--endpoint", to="endpoints", metavar="URL", multiple=True,
               help="A node or a load balancer; repeat for several. [GORILLA_ENDPOINTS]"),
        option("--context", metavar="NAME", shell_complete=_complete_context,
               help="Context of the config file to use. [GORILLA_CONTEXT]"),
        option("--token", metavar="TEXT",
               help="Your token; safer in a file or GORILLA_TOKEN, because `ps` shows options."),
        option("--ca-file", metavar="FILE", type=click.Path(),
               help="CA certificates that verify the nodes' certificates. [GORILLA_CA_FILE]"),
        option("--cert-file", metavar="FILE", type=click.Path(),
               help="Your client certificate. [GORILLA_CERT_FILE]"),
        option("--key-file", metavar="FILE", type=click.Path(),
               help="Its private key. [GORILLA_KEY_FILE]"),
        option("-o", "--output", metavar="|".join(FORMATS),
               type=click.Choice(FORMATS, case_sensitive=False),
               help="Output format for data. [GORILLA_OUTPUT]"),
        option("--deadline", metavar="SECONDS", type=TIMEOUT,
               help="Longest time to try; a wait for a lock is added to it."),
        option("--no-color", is_flag=True, help="Do not use colours. [NO_COLOR]"),
    ]  # fmt: skip
    fields = {str(one.name).removeprefix(_PREFIX) for one in made}
    assert fields == set(GlobalOptions.__struct_fields__), "contexts.Given has a field for each"
    return made


GLOBAL_OPTIONS: Final = _global_options()


class _WithGlobals(click.Command):
    """A command that also accepts the global options."""

    @override
    def get_params(self, ctx: click.Context) -> list[click.Parameter]:
        own = super().get_params(ctx)
        taken = {name for parameter in own for name in parameter.opts}
        added = [one for one in GLOBAL_OPTIONS if not taken & set(one.opts)]
        # They come before --help, which is last.
        return [*own[:-1], *added, *own[-1:]]

    @override
    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        own = [one for one in self.get_params(ctx) if one not in GLOBAL_OPTIONS]
        _write_options(ctx, formatter, "Options", own)
        if ctx.parent is None:
            _write_options(ctx, formatter, "Global options", GLOBAL_OPTIONS)
        else:
            with formatter.section("Global options"):
                formatter.write_text(
                    "--endpoint, --context, --token, -o json|yaml and more: see gorilla --help"
                )
        if isinstance(self, click.Group):
            self.format_commands(ctx, formatter)

    @override
    def get_help(self, ctx: click.Context) -> str:
        ctx.terminal_width = min(terminal_width(), 100)
        return super().get_help(ctx)


def _write_options(
    ctx: click.Context,
    formatter: click.HelpFormatter,
    title: str,
    options: Sequence[click.Parameter],
) -> None:
    records = [one.get_help_record(ctx) for one in options if isinstance(one, click.Option)]
    shown = [record for record in records if record is not None]
    if shown:
        with formatter.section(title):
            formatter.write_dl(shown)


class Verb(_WithGlobals):
    """A command that does something. Its help shows examples."""

    def __init__(
        self,
        name: str | None,
        *,
        examples: Sequence[str] = (),
        **settings: Any,  # noqa: ANN401 - of click
    ) -> None:
        """Create the command.

        Args:
            name: The name of the verb.
            examples: Command lines for the help.
            settings: The other arguments of click's command.

        """
        super().__init__(name, **settings)
        self.examples = tuple(examples)

    @override
    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        if self.examples:
            with formatter.section("Examples"):
                for line in self.examples:
                    formatter.write(f"  $ {line}\n")
        super().format_epilog(ctx, formatter)


class SecretVerb(Verb):
    """A command with an argument of the type ``SECRET``.

    A secret may begin with a dash and is still not read as an option.
    """

    @override
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        options = [one for one in self.get_params(ctx) if isinstance(one, click.Option)]
        known = {name for one in options for name in one.opts}
        with_value = {name for one in options if not one.is_flag for name in one.opts}
        shielded = [
            f"{_SHIELD}{arg}"
            if _DASHED.fullmatch(arg) and arg not in known and before not in with_value
            else arg
            for before, arg in zip(["", *args], args, strict=False)
        ]
        return super().parse_args(ctx, shielded)


class Noun(_WithGlobals, click.Group):
    """A group of commands about one thing."""

    command_class: type[click.Command] | None = Verb

    def __init__(
        self,
        name: str | None = None,
        commands: dict[str, click.Command] | None = None,
        **settings: Any,  # noqa: ANN401 - of click
    ) -> None:
        """Create the group. Without a verb, it shows its help and ends with a usage error."""
        super().__init__(name, commands, **settings)

    @override
    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the commands in the order of their definition: the most common ones come first."""
        return list(self.commands)


Noun.group_class = Noun


TOKEN_VARIABLE: Final = "GORILLA_LOCK_TOKEN"  # noqa: S105 - a name
SESSION_VARIABLE: Final = "GORILLA_SESSION"

_AROUND_CHARS: Final = 3


def secret(given: str | None, variable: str, what: str) -> str:
    """Return a secret from the command line, stdin (``-``) or the environment.

    Args:
        given: The argument on the command line, if there is one.
        variable: The variable that is used without an argument.
        what: The name of the secret in messages.

    Raises:
        CommandError: There is no secret in any of these places.

    """
    text = given if given is not None else os.environ.get(variable, "")
    found = _line() if text == "-" else text.strip()
    if not found:
        raise CommandError(f"Give {what}: as an argument, on stdin (with `-`), or in {variable}.")
    return found


def _line() -> str:
    if sys.stdin is None:
        return ""
    # PowerShell puts a byte-order mark before piped text.
    return trimmed(sys.stdin.readline(TOKEN_CHARS_MAX + _AROUND_CHARS))


def json_or_text(text: str) -> object:
    """Return the value of JSON text, with its numbers as typed, and any other text unchanged."""
    try:
        return _JSON.decode(text)
    except (msgspec.DecodeError, OverflowError):
        return text


def _as_typed(number: str) -> msgspec.Raw:
    """Return the number as typed, so that the version 4.10 does not become 4.1."""
    if not math.isfinite(float(number)):
        raise OverflowError(number)  # no reader could represent it
    return msgspec.Raw(number)


_JSON: Final = msgspec.json.Decoder(float_hook=_as_typed)


DEADLINE_S: Final = 1.0
"""The longest time for an answer (seconds)."""

NAMES_MAX: Final = 100


def context_names(_context: click.Context, incomplete: str) -> list[str]:
    """Return the contexts whose names begin with ``incomplete``."""
    try:
        file = contexts.read_config(contexts.config_path(os.environ))
    except CommandError:
        return []
    return sorted(name for name in file.contexts if name.startswith(incomplete))


def lock_names(context: click.Context, _parameter: click.Parameter, incomplete: str) -> list[str]:
    """Return held locks whose names begin with ``incomplete``."""
    cli = context.ensure_object(Cli)
    try:
        with cli.client(deadline_s=DEADLINE_S, attempt_s=DEADLINE_S) as client:
            found = client.list_locks(prefix=incomplete, page=NAMES_MAX, stale=True)
            names = dict.fromkeys(one.resource for one in itertools.islice(found, NAMES_MAX))
    except Exception:  # errors can't be reported during a completion
        return []
    return list(names)


LOCK: Final = lock_names
"""Completes the name of a lock."""
