"""``gorilla context``: manages the clusters in the config file."""

import json
import os
import re
import tempfile
import tomllib
from pathlib import Path
from typing import Final

import click
import msgspec

from gorilla.cli import settings as contexts
from gorilla.cli.failures import CommandError, Exit
from gorilla.cli.invocation import Cli
from gorilla.cli.options import Noun, context_names
from gorilla.cli.settings import ConfigFile, Context, parsed_config
from gorilla.cli.terminal.tables import Cell, Column, Styled, Table
from gorilla.client.settings import endpoint_of, endpoints_of
from gorilla.text import text_in

NAME_CHARS_MAX: Final = 100
_TOKEN_CHARS_SHOWN: Final = 4


@click.group(cls=Noun)
def context() -> None:
    """The clusters that you work with, as named in the config file.

    The file is ~/.config/gorilla/config.toml, unless GORILLA_CONFIG_FILE names another.
    """


def _complete_name(ctx: click.Context, _param: click.Parameter, incomplete: str) -> list[str]:
    return context_names(ctx, incomplete)


def _name_checked(_ctx: click.Context, _param: click.Parameter, value: str) -> str:
    if not 0 < len(value) <= NAME_CHARS_MAX or re.search(r"[\x00-\x20\x7f]", value):
        raise click.BadParameter("a name has 1 to 100 characters, and no spaces")
    return value


_NAME: Final = click.argument("name", shell_complete=_complete_name, callback=_name_checked)


@context.command("list", examples=["gorilla context list"])
@click.pass_obj
def list_(cli: Cli, /) -> None:
    """List the contexts; a star marks the current one."""
    path, file = _read()
    data = [
        {"name": name, "current": name == file.current, "endpoints": one.endpoints}
        for name, one in sorted(file.contexts.items())
    ]
    count = cli.out.show_all(
        data,
        [Column(""), Column("NAME", flexible=True), Column("ENDPOINTS", flexible=True)],
        lambda one: [
            Styled("*", "good") if one["current"] else "",
            one["name"],
            ", ".join(one["endpoints"]) or Styled("none", "dim"),
        ],
    )
    if not count:
        cli.out.say(f"{path} has no contexts. Add one: gorilla context add NAME --endpoint URL")


@context.command("use", examples=["gorilla context use prod"])
@_NAME
@click.pass_obj
def use(cli: Cli, /, name: str) -> None:
    """Make a context the current one."""
    path, file = _read()
    _existing(path, file, name)
    save(
        path,
        with_current(_text(path), name),
        msgspec.structs.replace(file, current=name),
    )
    cli.out.say(f"{name} is now the current context.")


@context.command("show", examples=["gorilla context show", "gorilla context show prod -o json"])
@click.argument("name", required=False, shell_complete=_complete_name)
@click.pass_obj
def show(cli: Cli, /, name: str | None) -> None:
    """Show the settings that commands use, and where each value comes from.

    NAME is the context to show; the default is the one that commands would use. Tokens are masked.
    """
    if name is not None:
        cli.given.context = name
    settings = cli.settings
    values: dict[str, contexts.Sourced] = {
        "context": contexts.Sourced(settings.context, settings.context_source),
        **settings.values,
    }
    values["token"] = contexts.Sourced(masked(settings.text("token")), values["token"].source)
    rows: list[list[Cell]] = [
        [name, _shown(one.value), Styled(one.source, "dim")] for name, one in values.items()
    ]
    cli.out.show(
        {
            "configFile": str(settings.path),
            "values": {
                name: {"value": one.value, "source": one.source} for name, one in values.items()
            },
        },
        f"Config file: {settings.path}",
        Table(
            [Column("SETTING"), Column("VALUE", flexible=True), Column("FROM", flexible=True)], rows
        ),
    )


@context.command(
    "add",
    examples=[
        "gorilla context add prod --endpoint https://locks.example:4000 --token-file prod.token",
        "gorilla context add test --endpoint http://127.0.0.1:4000 --use",
    ],
)
@_NAME
@click.option(
    "--token-file", type=click.Path(), help="File with the token; only you should have access."
)
@click.option("--use", "make_current", is_flag=True, help="Make it the current context.")
@click.option("--replace", is_flag=True, help="Replace an existing context of that name.")
@click.pass_obj
def add(
    cli: Cli, /, name: str, token_file: str | None, *, make_current: bool, replace: bool
) -> None:
    """Add a context from the options --endpoint, --token, --ca-file and so on.

    The first context becomes the current one.
    """
    path, file = _read()
    if name in file.contexts and not replace:
        raise CommandError(f"The context {name} already exists; add --replace to replace it.")
    made = _made(cli.given, token_file)
    current = name if make_current or file.current is None else file.current
    wanted = msgspec.structs.replace(changed(file, name, made), current=current)
    text = with_context(without_context(_text(path), name), name, made)
    text = text if current == file.current else with_current(text, current)
    contexts.parsed_config(whole(wanted).encode(), path)
    save(path, text, wanted)
    cli.out.say(
        f"Saved the context {name} in {path}"
        + (", as the current one." if current == name else ".")
    )


@context.command("remove", examples=["gorilla context remove old"])
@_NAME
@click.pass_obj
def remove(cli: Cli, /, name: str) -> None:
    """Remove a context from the config file."""
    path, file = _read()
    _existing(path, file, name)
    wanted = changed(file, name, None)
    text = without_context(_text(path), name)
    if file.current == name:
        wanted = msgspec.structs.replace(wanted, current=None)
        text = with_current(text, None)
    save(path, text, wanted)
    rest = " There is no current context now." if file.current == name else ""
    cli.out.say(f"Removed the context {name} from {path}.{rest}")


def masked(token: str | None) -> str | None:
    """Return a form of a token that distinguishes it from others without revealing it."""
    if token is None:
        return None
    shown = token[:_TOKEN_CHARS_SHOWN] if len(token) >= 4 * _TOKEN_CHARS_SHOWN else ""
    return f"{shown}…({len(token)} characters)"


def _made(given: contexts.GlobalOptions, token_file: str | None) -> contexts.Context:
    if not given.endpoints:
        raise CommandError("A context needs at least one --endpoint.")
    if given.token is not None and token_file is not None:
        raise CommandError("Give --token or --token-file, not both.")
    try:
        endpoints = tuple(map(endpoint_of, endpoints_of(*given.endpoints)))
    except ValueError as error:
        raise CommandError(f"{error}.") from error
    return contexts.Context(
        endpoints=endpoints,
        token=given.token,
        token_file=_absolute(token_file, "--token-file"),
        ca_file=_absolute(given.ca_file, "--ca-file"),
        cert_file=_absolute(given.cert_file, "--cert-file"),
        key_file=_absolute(given.key_file, "--key-file"),
        deadline=given.deadline,
        output=given.output,
    )


def _absolute(file: str | None, option: str) -> str | None:
    if file is None:
        return None
    return str(Path(contexts.file_name(file, option)).expanduser().absolute())


def _read() -> tuple[Path, contexts.ConfigFile]:
    path = contexts.config_path(os.environ)
    return path, contexts.read_config(path)


def _text(path: Path) -> str:
    return text_in(path) if path.exists() else ""


def _existing(path: Path, file: contexts.ConfigFile, name: str) -> None:
    if name not in file.contexts:
        raise CommandError(contexts.no_context(path, name, "given", file), Exit.NOT_FOUND)


def _shown(value: object) -> Cell:
    if value is None:
        return Styled("none", "dim")
    if isinstance(value, float):
        return f"{value:g}"
    return ", ".join(map(str, value)) if isinstance(value, tuple) else str(value)


MODE: Final = 0o600

_BARE_KEY: Final = re.compile(r"[A-Za-z0-9_-]+")
_HEADER: Final = re.compile(r"\s*\[")
_CURRENT: Final = re.compile(r"\s*current\s*=")


def with_current(text: str, name: str | None) -> str:
    """Return the text with another current context, or with none."""
    line = [] if name is None else [f"current = {_quoted(name)}\n"]
    lines = text.splitlines(keepends=True)
    for place, old in enumerate(lines):
        if _HEADER.match(old):
            break
        if _CURRENT.match(old):
            return "".join([*lines[:place], *line, *lines[place + 1 :]]).lstrip("\n")
    gap = ["\n"] if line and lines and lines[0].strip() else []
    return "".join([*line, *gap, *lines])


def with_context(text: str, name: str, context: Context) -> str:
    """Return the text with one more context at its end."""
    body = "".join(
        f"{field} = {_written(value)}\n"
        for field in context.__struct_fields__
        if (value := getattr(context, field)) not in {None, ()}
    )
    text = text if not text or text.endswith("\n") else text + "\n"
    return f"{text}{chr(10) if text else ''}[contexts.{_key(name)}]\n{body}"


def without_context(text: str, name: str) -> str:
    """Return the text without the table of a context, but with comments on the next table."""
    kept: list[str] = []
    dropped: list[str] = []
    inside = False
    for line in text.splitlines(keepends=True):
        table = _table_begun(line)
        if table is not None:
            kept += _loose_end(dropped) if inside else []
            inside, dropped = table == {"contexts": {name: {}}}, []
        (dropped if inside else kept).append(line)
    return "".join(kept)


def _table_begun(line: str) -> dict[str, object] | None:
    """Return the parsed header of a table, or None for any other line."""
    if not _HEADER.match(line):
        return None
    try:
        return tomllib.loads(line)
    except tomllib.TOMLDecodeError:
        return None


def _loose_end(lines: list[str]) -> list[str]:
    """Return the blank lines and comments at the end, which belong to the next table."""
    end = len(lines)
    while end and (not lines[end - 1].strip() or lines[end - 1].lstrip().startswith("#")):
        end -= 1
    return lines[end:]


def whole(file: ConfigFile) -> str:
    """Return the text of a new config file."""
    text = "" if file.current is None else f"current = {_quoted(file.current)}\n"
    for name, context in file.contexts.items():
        text = with_context(text, name, context)
    return text


def save(path: Path, edited: str, wanted: ConfigFile) -> None:
    """Write the file atomically, readable only by its owner.

    Args:
        path: The path of the file.
        edited: The new text.
        wanted: The intended content. If the edited text differs from it, because the file has an
            unusual form, the whole file is written anew.

    Raises:
        CommandError: It can't be written; the old file is unchanged.

    """
    text = edited if _says(edited, path, wanted) else whole(wanted)
    # A symbolic link is kept, and the file to which it leads is replaced.
    target = path.resolve()
    try:
        target.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        _replace(target, text.encode())
    except OSError as error:
        why = error.strerror or str(error)
        raise CommandError(f"{path} can't be written: {why}. It is unchanged.", Exit.IO) from error


def _replace(target: Path, data: bytes) -> None:
    handle, name = tempfile.mkstemp(prefix=f".{target.name}.", dir=target.parent)
    try:
        with os.fdopen(handle, "wb") as file:
            os.fchmod(handle, MODE)
            file.write(data)
            file.flush()
            os.fsync(handle)
        Path(name).replace(target)
    except BaseException:
        Path(name).unlink(missing_ok=True)
        raise


def _says(edited: str, path: Path, wanted: ConfigFile) -> bool:
    try:
        return parsed_config(edited.encode(), path) == wanted
    except CommandError:
        return False


def _key(name: str) -> str:
    return name if _BARE_KEY.fullmatch(name) else _quoted(name)


def _written(value: object) -> str:
    if isinstance(value, tuple):
        return f"[{', '.join(_quoted(str(one)) for one in value)}]"
    return _quoted(value) if isinstance(value, str) else str(value)


def _quoted(text: str) -> str:
    # Every JSON string is a TOML string, except for one character.
    return json.dumps(text, ensure_ascii=False).replace("\x7f", "\\u007f")


def changed(file: ConfigFile, name: str, context: Context | None) -> ConfigFile:
    """Return the configuration with a context added or replaced, or removed if it is None."""
    contexts = {key: value for key, value in file.contexts.items() if key != name}
    if context is not None:
        contexts[name] = context
    return msgspec.structs.replace(file, contexts=contexts)
