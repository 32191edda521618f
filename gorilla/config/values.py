"""Converts one value of the TOML file or the environment to the type of its field."""

from pathlib import Path
from typing import Annotated, Any, Literal, get_args, get_origin, get_type_hints

import msgspec
from msgspec import Meta

from gorilla.config.problems import Problem
from gorilla.config.secrets import Secret
from gorilla.text import NOT_A_NAME, is_content, trimmed

VALUE_CHARS_MAX = 60


class Setting(msgspec.Struct, frozen=True):
    """A field of a section, with its type and its constraints."""

    section: str
    name: str
    type: Any
    meta: Meta
    default: Any
    """``msgspec.NODEFAULT`` if the setting is required."""

    @property
    def key(self) -> str:
        """The name of the setting in messages."""
        return f"{self.section}.{self.name}"

    @property
    def variable(self) -> str:
        """The environment variable that sets it."""
        return f"GORILLA_{self.section}_{self.name}".upper()

    @property
    def is_path(self) -> bool:
        """Whether it names a file or a directory, so that ``~`` is the home directory."""
        return bool((self.meta.extra or {}).get("path"))

    @property
    def is_secret(self) -> bool:
        """Whether its value is never shown."""
        return self.type is Secret


def settings_of(section: str, struct: type[msgspec.Struct]) -> list[Setting]:
    """Return the settings of a section in the order of its fields."""
    hints = get_type_hints(struct, include_extras=True)
    found = []
    for field in msgspec.structs.fields(struct):
        assert get_origin(hints[field.name]) is Annotated, f"{section}.{field.name} has no Meta"
        kind, meta = get_args(hints[field.name])
        found.append(Setting(section, field.name, kind, meta, field.default))
    return found


def read_value(setting: Setting, raw: object, source: str, *, from_text: bool) -> object:
    """Convert ``raw`` without surrounding white space; text from the environment may be a number.

    The cluster secret is kept as it is: nodes of 0.1.0 do the same, and all nodes must agree.
    """
    if isinstance(raw, str) and not (setting.is_secret and setting.section == "cluster"):
        raw = trimmed(raw)
    if setting.is_secret and isinstance(raw, str):
        return Secret(raw)
    if get_origin(setting.type) is Literal and isinstance(raw, str):
        raw = next((one for one in get_args(setting.type) if one == raw.lower()), raw)
    try:
        value: object = msgspec.convert(
            raw, Annotated[setting.type, setting.meta], strict=not from_text
        )
    except msgspec.ValidationError as error:
        shown = "" if setting.is_secret else _short(raw)
        raise ValueProblemError(Problem(source, shown, expectation(setting))) from error
    if setting.name.endswith("_file") and is_content(str(value)):
        raise ValueProblemError(Problem(source, "", NOT_A_NAME))
    return _path(str(value), source) if setting.is_path else value


def _path(text: str, source: str) -> str:
    if len(text) > 1 and text[0] == text[-1] and text[0] in "\"'":
        remedy = "the quotes are part of the path (docker run --env-file keeps them)"
        raise ValueProblemError(Problem(source, text, f"{remedy}; remove them"))
    if not text.startswith("~"):
        return text
    try:
        path = str(Path(text).expanduser())
    except RuntimeError:
        remedy = "there is no such home directory; write the full path"
        raise ValueProblemError(Problem(source, repr(text), remedy)) from None
    if Path(text).exists():
        # 0.1.0 took the sign for a name; a node that starts without its data has lost it.
        remedy = f"means {path}, but ./{text} exists too: move it there, or write ./{text}"
        raise ValueProblemError(Problem(source, repr(text), remedy))
    return path


class ValueProblemError(Exception):
    """Carries the problem of one value."""

    def __init__(self, problem: Problem) -> None:
        """Keep it."""
        super().__init__(str(problem))
        self.problem = problem


def expectation(setting: Setting) -> str:
    """Return a description of the valid values, with the default as the example."""
    if get_origin(setting.type) is Literal:
        return f"write one of {', '.join(get_args(setting.type))}"
    if setting.type is bool:
        return f"write true or false, like {plain(setting.default)}"
    if setting.type in {int, float}:
        kind = "a whole number" if setting.type is int else "a number"
        return f"write {kind} {bounds(setting.meta)}, like {plain(setting.default)}"
    if setting.meta.pattern:
        return "write a name of 1 to 63 letters, digits, - and _"
    return "write a string in quotes"


def bounds(meta: Meta) -> str:
    """Return the range of a number in words."""
    low = f"from {meta.ge}" if meta.ge is not None else f"above {meta.gt}"
    return f"{low} to {meta.le}"


def plain(value: object) -> str:
    """Write a default as the operator would: whole seconds without a fraction."""
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, float) and value.is_integer():
        return str(int(value))
    return str(value)


def _short(raw: object) -> str:
    text = repr(raw)
    return text if len(text) <= VALUE_CHARS_MAX else text[: VALUE_CHARS_MAX - 1] + "…"
