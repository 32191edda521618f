"""One setting: its declaration, how its value is read and kept secret, and what can be wrong."""

import difflib
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Annotated, Any, Final, Literal, final, get_args, get_origin, get_type_hints

import msgspec
from msgspec import Meta
from typing_extensions import override

from gorilla.text import NOT_A_NAME, is_content, trimmed

PREFIX: Final = "GORILLA_"
"""Of all variables that are settings."""

VALUE_CHARS_MAX: Final = 60


@final
class Secret:
    """A string that prints as stars. An empty one means "not set" and is false."""

    __slots__ = ("_value",)

    def __init__(self, value: str = "") -> None:
        self._value = value

    def reveal(self) -> str:
        """Return the value itself, for the one place that needs it."""
        return self._value

    def __bool__(self) -> bool:
        return bool(self._value)

    @override
    def __repr__(self) -> str:
        return "***" if self._value else "(not set)"

    @override
    def __eq__(self, other: object) -> bool:
        return isinstance(other, Secret) and other.reveal() == self._value

    @override
    def __hash__(self) -> int:
        return hash(self._value)


class Problem(msgspec.Struct, frozen=True):
    """One problem. ``value`` is empty if there is none or if it must not be shown."""

    key: str
    """``section.key``, or the environment variable that set it."""
    value: str
    remedy: str
    """The problem and what to write instead, in one sentence."""

    @override
    def __str__(self) -> str:
        return (
            f"{self.key} = {self.value}: {self.remedy}"
            if self.value
            else f"{self.key}: {self.remedy}"
        )


class ConfigError(Exception):
    """The configuration can't be used.

    Attributes:
        problems: All problems that were found.
        source: The file; empty if there is only the environment, or if a problem names the file.

    """

    def __init__(self, problems: Sequence[Problem], source: str = "") -> None:
        self.problems = tuple(problems)
        self.source = source
        where = f" in {source}" if source else ""
        count = "1 problem" if len(problems) == 1 else f"{len(problems)} problems"
        super().__init__("\n".join([f"{count}{where}", *(f"  {p}" for p in problems)]))


def unknown_key(key: str, name: str, known: Iterable[str]) -> Problem:
    """Return the problem of an unknown key, with the most similar known key."""
    candidates = sorted(known)
    near = difflib.get_close_matches(name, candidates, n=1, cutoff=0.6)
    hint = f"did you mean {near[0]}?" if near else f"the known keys are {', '.join(candidates)}"
    return Problem(key, "", f"there is no such key; {hint}")


class ValueProblemError(Exception):
    def __init__(self, problem: Problem) -> None:
        super().__init__(str(problem))
        self.problem = problem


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
        return f"{PREFIX}{self.section}_{self.name}".upper()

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
        raise ValueProblemError(Problem(source, shown, _expectation(setting))) from error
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


def _expectation(setting: Setting) -> str:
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
