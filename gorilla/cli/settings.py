"""Resolves the CLI's settings from options, the environment, the config file and defaults.

Each value comes from the first of these sources that has it. ``~/.config/gorilla/config.toml``::

    current = "prod"

    [contexts.prod]
    endpoints = ["https://gorilla-1.example:4000", "https://gorilla-2.example:4000"]
    token_file = "~/.config/gorilla/prod.token"
    ca_file = "~/.config/gorilla/ca.pem"
"""

import math
import os
import stat
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple, TypeVar

import msgspec

from gorilla.cli.failures import CommandError
from gorilla.client.settings import (
    DEADLINE_S_DEFAULT,
    ENDPOINT_DEFAULT,
    api_base_url,
    split_endpoints,
)
from gorilla.text.shell import shell_quote
from gorilla.text.unicode import trim_whitespace
from gorilla.values.durations import parse_duration_s
from gorilla.values.files import FileError, parse_secret_path, read_text_file
from gorilla.values.secrets import parse_token, read_token_file

OUTPUT_FORMATS: Final = ("table", "json", "yaml")
"""The output formats; the first is the human-readable default."""

_SOURCE_CURRENT_CONTEXT: Final = "current in the config file"

_T = TypeVar("_T", bound=msgspec.Struct)


class GlobalOptions(msgspec.Struct):
    """The global options of this invocation. An omitted option is None, False or empty."""

    endpoints: tuple[str, ...] = ()
    context: str | None = None
    token: str | None = None
    ca_file: str | None = None
    cert_file: str | None = None
    key_file: str | None = None
    output: str | None = None
    deadline: float | None = None
    no_color: bool = False


class Context(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The settings of one cluster in the config file."""

    endpoints: tuple[str, ...] = ()
    token: str | None = None
    token_file: str | None = None
    ca_file: str | None = None
    cert_file: str | None = None
    key_file: str | None = None
    deadline: float | None = None
    output: str | None = None


class ConfigFile(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    current: str | None = None
    contexts: dict[str, Context] = {}


class SourcedValue(NamedTuple):
    value: object
    source: str


class Settings(NamedTuple):
    """The settings of this command line, each with its source."""

    path: Path
    context: str | None
    context_source: str
    values: dict[str, SourcedValue]
    warnings: tuple[str, ...]
    token_file: str | None = None
    """The file from which the token was read, if any."""

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The URLs of the nodes."""
        value = self.values["endpoints"].value
        assert isinstance(value, tuple)
        return value

    @property
    def deadline_s(self) -> float:
        """The longest time in seconds for which a request is retried."""
        value = self.values["deadline"].value
        assert isinstance(value, int | float)
        return float(value)

    def text(self, name: str) -> str | None:
        """Return the setting ``name`` as text, or None if it is not set."""
        value = self.values[name].value
        return None if value is None else str(value)


def config_path(environ: Mapping[str, str]) -> Path:
    """Return the path of the config file, which need not exist."""
    if named := trim_whitespace(environ.get("GORILLA_CONFIG_FILE", "")):
        return Path(parse_file_path(named, "GORILLA_CONFIG_FILE"))
    base = environ.get("XDG_CONFIG_HOME", "")
    # The XDG specification says that relative paths must be ignored.
    if not base.startswith("/"):
        # Unlike Path.expanduser, this leaves the ~ if the user has no home, as in some containers.
        base = os.path.expanduser("~/.config")  # noqa: PTH111
    return Path(base) / "gorilla" / "config.toml"


def read_config(path: Path) -> ConfigFile:
    """Read the config file; a missing one counts as empty.

    Raises:
        CommandError: The file is unreadable or invalid; the message names the file, the key and a
            remedy.

    """
    try:
        text = read_text_file(path)
    except FileError as error:
        if error.is_missing:
            return ConfigFile()
        raise CommandError(f"{error}.") from error
    return parse_config(text, path)


def parse_config(text: str, path: Path) -> ConfigFile:
    """Parse the text of the config file; raise CommandError if it is invalid."""
    import tomllib  # noqa: PLC0415 - most jobs have no config file

    try:
        document = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise CommandError(f"{path} is not valid TOML: {error}.") from error
    tables = document.get("contexts", {})
    if isinstance(tables, dict):
        # Convert each context separately: msgspec does not report which dictionary entry is
        # invalid.
        document["contexts"] = {
            name: _convert_table(
                path, _parse_text_values(path, name, table), Context, f"contexts.{name}."
            )
            for name, table in tables.items()
        }
    found = _convert_table(path, document, ConfigFile, "")
    for name, context in found.contexts.items():
        _validate_context(path, name, context)
    return found


def _parse_text_values(path: Path, name: str, table: object) -> object:
    """Return a context's table with its deadline ("30s") and endpoints parsed from strings."""
    if not isinstance(table, dict):
        return table
    meant = dict(table)
    urls = [given] if isinstance(given := table.get("endpoints"), str) else given
    if isinstance(urls, list) and all(isinstance(one, str) for one in urls):
        meant["endpoints"] = split_endpoints(*urls)
    if isinstance(length := table.get("deadline"), str):
        try:
            meant["deadline"] = parse_duration_s(length)
        except ValueError as error:
            raise CommandError(f"{path}: contexts.{name}.deadline: {error}.") from error
    return meant


def _convert_table(path: Path, table: object, kind: type[_T], key_prefix: str) -> _T:
    try:
        return msgspec.convert(table, kind)
    except msgspec.ValidationError as error:
        known = [field.name for field in msgspec.structs.fields(kind)]
        raise CommandError(
            f"{path}: {key_prefix}{_describe_key_error(str(error), known)}"
        ) from error


def _describe_key_error(message: str, known_keys: list[str]) -> str:
    """Describe an invalid key; for an unknown key, suggest the most similar known key."""
    what, _, place = message.partition(" - at `$")
    if "unknown field" not in what:
        return f"{place.strip('`.') or 'it'}: {what[:1].lower()}{what[1:]}."
    unknown = what.split("`")[1]
    return f"{unknown}: unknown key; {_suggest_name(unknown, known_keys, 'keys')}"


def _suggest_name(unknown_name: str, known_names: Sequence[str], plural_noun: str) -> str:
    import difflib  # noqa: PLC0415 - only for a mistake

    near = difflib.get_close_matches(unknown_name, known_names, 1)
    return f"did you mean {near[0]}?" if near else f"known {plural_noun}: {', '.join(known_names)}."


def _validate_context(path: Path, name: str, context: Context) -> None:
    if context.token is not None and context.token_file is not None:
        raise CommandError(f"{path}: contexts.{name} has token and token_file; remove one.")
    if context.key_file is not None and context.cert_file is None:
        raise CommandError(
            f"{path}: contexts.{name} has key_file but no cert_file; "
            "add cert_file or remove key_file."
        )
    if context.deadline is not None and not 0 < context.deadline < math.inf:
        raise CommandError(f"{path}: contexts.{name}.deadline: must be more than 0 seconds.")
    if context.output is not None and context.output.lower() not in OUTPUT_FORMATS:
        raise CommandError(
            f"{path}: contexts.{name}.output: must be one of {', '.join(OUTPUT_FORMATS)}."
        )


def resolve_settings(options: GlobalOptions, environ: Mapping[str, str]) -> Settings:
    """Resolve each setting from the options, environment, context and defaults, in that order.

    If a context was selected only by ``current``, its token and key are used only for its own
    endpoints: another cluster, given by ``--endpoint``, must not receive them.

    Raises:
        CommandError: The config file, a token file or a variable is invalid.

    """
    path = config_path(environ)
    file = read_config(path)
    name, chosen_by = _select_context(options, environ, path, file)
    context = file.contexts.get(name or "", Context())
    in_context = f"context {name}"
    endpoints = _resolve_endpoints(options, environ, context, in_context)
    if (
        chosen_by == _SOURCE_CURRENT_CONTEXT
        and endpoints.source != "default"
        and not _are_context_endpoints(endpoints, context)
    ):
        context = msgspec.structs.replace(
            context, token=None, token_file=None, cert_file=None, key_file=None
        )

    def first(field: str, default: object = None) -> SourcedValue:
        variable = f"GORILLA_{field.upper()}"
        if value := getattr(options, field):
            return SourcedValue(value, f"option --{field.replace('_', '-')}")
        if value := trim_whitespace(environ.get(variable, "")):
            return SourcedValue(value, f"environment {variable}")
        if (value := getattr(context, field)) is not None:
            return SourcedValue(value, in_context)
        return SourcedValue(default, "default")

    token, token_file = first("token"), None
    if token.source in {in_context, "default"}:
        if named := trim_whitespace(environ.get("GORILLA_TOKEN_FILE", "")):
            token_file = parse_file_path(named, "GORILLA_TOKEN_FILE")
            token = SourcedValue(
                _read_token_file(token_file), f"environment GORILLA_TOKEN_FILE ({named})"
            )
        elif context.token_file is not None:
            token_file = parse_file_path(context.token_file, f"{path}: token_file")
            token = SourcedValue(_read_token_file(token_file), f"{in_context} ({token_file})")
    secret = Path(token_file) if token_file else path if token.source == in_context else None
    values = {
        "endpoints": endpoints,
        "token": _parse_token_setting(token),
        **{
            field: _parse_file_setting(field, first(field))
            for field in ("ca_file", "cert_file", "key_file")
        },
        "output": _parse_output_setting(first("output", OUTPUT_FORMATS[0])),
        "deadline": _parse_deadline_setting(first("deadline", DEADLINE_S_DEFAULT)),
    }
    return Settings(
        path, name, chosen_by, values, _check_token_file_permissions(secret), token_file
    )


def _select_context(
    options: GlobalOptions, environ: Mapping[str, str], path: Path, file: ConfigFile
) -> tuple[str | None, str]:
    for name, source in (
        (options.context, "option --context"),
        (environ.get("GORILLA_CONTEXT"), "environment GORILLA_CONTEXT"),
        (file.current, _SOURCE_CURRENT_CONTEXT),
    ):
        if name:
            if name not in file.contexts:
                raise CommandError(describe_missing_context(path, name, source, file))
            return name, source
    return None, "none"


def _resolve_endpoints(
    options: GlobalOptions, environ: Mapping[str, str], context: Context, context_source: str
) -> SourcedValue:
    if options.endpoints:
        return SourcedValue(split_endpoints(*options.endpoints), "option --endpoint")
    for variable in ("GORILLA_ENDPOINTS", "GORILLA_ENDPOINT"):
        if text := trim_whitespace(environ.get(variable, "")):
            return SourcedValue(split_endpoints(text), f"environment {variable}")
    if context.endpoints:
        return SourcedValue(context.endpoints, context_source)
    return SourcedValue((ENDPOINT_DEFAULT,), "default")


def _are_context_endpoints(endpoints: SourcedValue, context: Context) -> bool:
    assert isinstance(endpoints.value, tuple)
    return set(map(api_base_url, endpoints.value)) <= set(map(api_base_url, context.endpoints))


def _parse_file_setting(field: str, setting: SourcedValue) -> SourcedValue:
    if setting.value is None:
        return setting
    return setting._replace(
        value=parse_file_path(str(setting.value), f"{field} ({setting.source})")
    )


def _parse_token_setting(setting: SourcedValue) -> SourcedValue:
    try:
        return setting._replace(value=parse_token(str(setting.value))) if setting.value else setting
    except ValueError as error:
        raise CommandError(f"The token ({setting.source}) {error}.") from None


def _parse_output_setting(setting: SourcedValue) -> SourcedValue:
    form = str(setting.value).lower()
    if form not in OUTPUT_FORMATS:
        raise CommandError(
            f"{setting.source}: {setting.value!r}: must be one of {', '.join(OUTPUT_FORMATS)}."
        )
    return SourcedValue(form, setting.source)


def _parse_deadline_setting(setting: SourcedValue) -> SourcedValue:
    if not isinstance(setting.value, str):
        return setting
    try:
        seconds = parse_duration_s(setting.value)
    except ValueError as error:
        raise CommandError(f"{setting.source}: {error}.") from error
    if seconds <= 0:
        raise CommandError(f"{setting.source}: must be more than 0 seconds.")
    return SourcedValue(seconds, setting.source)


def _read_token_file(file: str) -> str:
    try:
        return read_token_file(file)
    except FileError as error:
        raise CommandError(f"The token file {error}.") from error


def _check_token_file_permissions(secret: Path | None) -> tuple[str, ...]:
    """Return a warning if others can read the file that the token comes from."""
    # No warning on a read-only volume, such as a Kubernetes secret: chmod would fail there.
    if (
        secret is None
        or not is_readable_by_others(secret)
        or os.statvfs(secret).f_flag & os.ST_RDONLY
    ):
        return ()
    return (
        f"{secret} contains a token, and other users can read it: chmod 600 {shell_quote(secret)}",
    )


def is_readable_by_others(path: Path) -> bool:
    return bool(path.stat().st_mode & (stat.S_IRGRP | stat.S_IROTH))


def parse_file_path(text: str, source: str) -> str:
    """Parse a file path; on failure, raise a CommandError that names ``source``."""
    try:
        return parse_secret_path(text)
    except ValueError as error:
        raise CommandError(f"{source} {error}.") from None


def describe_missing_context(path: Path, name: str, source: str, file: ConfigFile) -> str:
    """Return a message about a missing context, with a remedy."""
    if file.contexts:
        remedy = _suggest_name(name, sorted(file.contexts), "contexts")
    else:
        remedy = f"add it: gorilla context add {shell_quote(name)} --endpoint URL"
    return f"{path} has no context {name} ({source}); {remedy}"
