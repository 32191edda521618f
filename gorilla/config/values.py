"""Individual settings: their declaration, value parsing, secrets and validation errors."""

import contextlib
import difflib
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Annotated, Any, Final, Literal, final, get_args, get_origin, get_type_hints

import msgspec
from msgspec import Meta
from typing_extensions import override

from gorilla.text.quantities import format_count
from gorilla.text.unicode import trim_whitespace
from gorilla.values.durations import parse_duration_s
from gorilla.values.files import parse_path, parse_secret_path
from gorilla.values.lists import split_items
from gorilla.values.numbers import parse_integer
from gorilla.values.prefixes import find_prefix_error

ENV_VAR_PREFIX: Final = "GORILLA_"
"""The prefix of all environment variables that are settings."""

SHOWN_VALUE_CHARS_MAX: Final = 60

NAME_FORMAT_HINT: Final = "a name of 1 to 63 letters, digits, - and _"

NESTED_CLAIM_SEPARATOR: Final = " > "
"""Separates a claim's name from that of a nested claim. A dot may be part of a name."""

_SECONDS_PER_UNIT: Final = {"s": 1, "ms": 0.001, "days": 86_400}


@final
class Secret:
    """A string that prints as asterisks. An empty secret means "not set" and is falsy."""

    __slots__ = ("_value",)

    def __init__(self, value: str = "") -> None:
        self._value = value

    def reveal(self) -> str:
        """Return the secret as plain text; call this only where the value is needed."""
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


class ConfigProblem(msgspec.Struct, frozen=True):
    """One configuration error. ``value`` is empty if there is none or if it must not be shown."""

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

    def __init__(self, problems: Sequence[ConfigProblem], source: str = "") -> None:
        self.problems = tuple(problems)
        self.source = source
        where = f" in {source}" if source else ""
        count = format_count(len(problems), "problem")
        super().__init__("\n".join([f"{count}{where}", *(f"  {p}" for p in problems)]))


def unknown_key_problem(key: str, name: str, known_keys: Iterable[str]) -> ConfigProblem:
    """Return the error for an unknown key, suggesting the most similar known key."""
    candidates = sorted(known_keys)
    near = difflib.get_close_matches(name, candidates, n=1, cutoff=0.6)
    hint = f"did you mean {near[0]}?" if near else f"the known keys are {', '.join(candidates)}"
    return ConfigProblem(key, "", f"there is no such key; {hint}")


class InvalidSettingError(Exception):
    def __init__(self, problem: ConfigProblem) -> None:
        super().__init__(str(problem))
        self.problem = problem


class Setting(msgspec.Struct, frozen=True):
    """A field of a section, with its type and its constraints."""

    section: str
    """The name of the setting's section. It is empty for a key in the ``[[access.*]]`` tables,
    which no variable can set."""
    name: str
    type: Any
    meta: Meta
    default: Any
    """The default value, or ``msgspec.NODEFAULT`` if the setting is required."""

    @property
    def key(self) -> str:
        """The name of the setting in messages."""
        return f"{self.section}.{self.name}"

    @property
    def variable(self) -> str:
        """The name of the environment variable for this setting."""
        return f"{ENV_VAR_PREFIX}{self.section}_{self.name}".upper()

    @property
    def unit_s(self) -> float | None:
        """The unit of a duration setting, in seconds; None for any other setting."""
        units = (size for unit, size in _SECONDS_PER_UNIT.items() if f"_{unit}_" in f"{self.name}_")
        return None if "_per_" in self.name else next(units, None)

    @property
    def is_secret(self) -> bool:
        """Whether the setting's value must never be shown."""
        return self.type is Secret


def list_settings(section: str, struct: type[msgspec.Struct]) -> list[Setting]:
    """Return the settings of a section in the order of its fields."""
    hints = get_type_hints(struct, include_extras=True)
    found = []
    for field in msgspec.structs.fields(struct):
        hint = hints[field.name]
        kind, meta = get_args(hint) if get_origin(hint) is Annotated else (hint, Meta())
        found.append(Setting(section, field.name, kind, meta, field.default))
    return found


def read_value(setting: Setting, raw: object, source: str) -> object:
    """Parse a setting's raw value from a file or variable; numbers and booleans may be strings.

    Raises:
        InvalidSettingError: The value is invalid, or out of bounds.

    """
    if setting.is_secret and isinstance(raw, str):
        # The cluster secret is not trimmed: nodes of 0.1.0 don't trim it, and all must agree.
        return Secret(raw if setting.section == "cluster" else trim_whitespace(raw))
    # The user may have pasted a token in place of its digest.
    shown = "" if setting.is_secret or setting.name == "sha256" else _truncated_repr(raw)
    is_path = setting.name.endswith(("_file", "_dir")) or setting.name == "keys"
    try:
        meant, is_text = _normalise_value(setting, raw), isinstance(raw, str)
        return msgspec.convert(meant, Annotated[setting.type, setting.meta], strict=not is_text)
    except msgspec.ValidationError as error:
        raise InvalidSettingError(
            ConfigProblem(source, shown, _describe_valid_values(setting))
        ) from error
    except ValueError as error:
        raise InvalidSettingError(
            ConfigProblem(source, "" if is_path else shown, str(error))
        ) from None


def _normalise_value(setting: Setting, raw: object) -> object:
    """Normalise a raw value according to the kind of setting, before type conversion."""
    if get_origin(setting.type) is tuple:
        return _normalise_list(setting, raw)
    if isinstance(raw, dict) and get_origin(setting.type) is dict:
        return dict(_flatten_table(raw))
    if not isinstance(raw, str):
        return raw
    raw = trim_whitespace(raw)
    if setting.name.endswith("_file") or (setting.name == "keys" and not is_url(raw)):
        return parse_secret_path(raw)
    if setting.name.endswith("_dir"):
        return parse_path(raw)
    if setting.name.endswith("_prefixes"):
        return _normalise_prefixes(raw)
    if setting.name == "sha256":
        return raw.lower().removesuffix("-").rstrip(" *")  # sha256sum appends its input's name
    if get_origin(setting.type) is Literal:
        return raw.lower() if raw.lower() in get_args(setting.type) else raw
    if setting.unit_s is not None:
        return _parse_duration_in_unit(raw, setting.unit_s)
    if setting.type is int:
        with contextlib.suppress(ValueError):
            return parse_integer(raw)
    return raw


def _normalise_prefixes(text: str) -> str:
    """Validate a list of prefixes, and return it separated by commas."""
    prefixes = split_items(text)
    for prefix in prefixes:
        if error := find_prefix_error(prefix):
            raise ValueError(error)
    return ",".join(prefixes)


def _parse_duration_in_unit(text: str, unit_s: float) -> float:
    """Return a duration as a multiple of ``unit_s``, and as an ``int`` if it is whole."""
    # A number without a unit is in the unit that the setting's name ends with.
    has_unit = re.search(r"[a-df-z:]", text, re.IGNORECASE)
    length = round(parse_duration_s(text) / (unit_s if has_unit else 1), 9)
    return int(length) if length.is_integer() else length


def _normalise_list(setting: Setting, raw: object) -> object:
    """Normalise a list value; strings are split into words only for a list of choices."""
    items = [raw] if isinstance(raw, str) and raw else raw  # an empty prefix means all locks
    is_choice = get_origin(get_args(setting.type)[0]) is Literal
    if is_choice and isinstance(items, list) and all(isinstance(one, str) for one in items):
        return [word.lower() for word in split_items(*items)]
    return items


def _flatten_table(
    table: Mapping[str, object], key_prefix: str = ""
) -> Iterator[tuple[str, object]]:
    """Flatten a table into paths and values: TOML parses an unquoted ``a.b`` as a nested table."""
    for key, value in table.items():
        if isinstance(value, dict) and value:
            yield from _flatten_table(value, f"{key_prefix}{key}{NESTED_CLAIM_SEPARATOR}")
        else:
            yield (
                key_prefix + trim_whitespace(key),
                trim_whitespace(value) if isinstance(value, str) else value,
            )


def has_surrounding_whitespace(raw: object) -> bool:
    """Return whether a text, or a key or value of a table, has white space around it."""
    if isinstance(raw, dict):
        return any(map(has_surrounding_whitespace, (*raw, *raw.values())))
    return isinstance(raw, str) and raw != trim_whitespace(raw)


def is_url(text: str) -> bool:
    """Return whether ``text`` is a URL rather than a file name."""
    return "://" in text


def _describe_valid_values(setting: Setting) -> str:
    """Return a description of the valid values, with the default as the example."""
    meta = setting.meta
    if get_origin(setting.type) is Literal:
        return f"write one of {', '.join(get_args(setting.type))}"
    if get_origin(setting.type) is tuple:
        if words := get_args(get_args(setting.type)[0]):
            return f'write a list of one or more of {", ".join(words)}, like ["{words[0]}"]'
        return f'write a list of {meta.min_length or 0} to {meta.max_length} strings, like ["a"]'
    if get_origin(setting.type) is dict:
        return 'write at least one name with one value, like { groups = "ops" }'
    if setting.type is bool:
        return f"write true or false, like {format_setting_value(setting.default)}"
    if setting.type in {int, float}:
        kind = "a whole number" if setting.type is int else "a number"
        return f"write {kind} {describe_bounds(meta)}, like {format_setting_value(setting.default)}"
    if meta.pattern:
        return f"write {(meta.extra or {}).get('form', NAME_FORMAT_HINT)}"
    if meta.max_length:
        return f"write a string of {meta.min_length or 0} to {meta.max_length} characters"
    return "write a string in quotes"


def describe_bounds(meta: Meta) -> str:
    """Describe a number's allowed range, such as "from 1 to 10"."""
    low = f"from {meta.ge}" if meta.ge is not None else f"above {meta.gt}"
    return f"{low} to {meta.le}"


def format_setting_value(value: object) -> str:
    """Format a value as an operator would write it: ``true``, or ``5`` instead of ``5.0``."""
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, float) and value.is_integer():
        return str(int(value))
    return str(value)


def _truncated_repr(raw: object) -> str:
    text = repr(raw)
    return text if len(text) <= SHOWN_VALUE_CHARS_MAX else text[: SHOWN_VALUE_CHARS_MAX - 1] + "…"
