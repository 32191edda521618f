"""Parses request fields with one rule each, and reports all invalid fields at once.

A rule takes the raw JSON or the text of one value and returns the value, or raises
:class:`FieldRuleError` with a message that says what the value must be.
"""

import math
import re
from collections.abc import Callable, Mapping, Sequence
from decimal import ROUND_CEILING, Context
from itertools import accumulate
from typing import Final, TypeVar

import msgspec

from gorilla import keep_old_names
from gorilla.text.unicode import TextError, decode_text, has_byte_order_mark
from gorilla.wire.problems import FieldError, InvalidFieldsError, ProblemCode, ProblemError

NAME_CHARS_MAX: Final = 255
"""Longest ``resource`` and ``owner``, in Unicode code points."""

METADATA_BYTES_MAX: Final = 4 * 1024
"""Largest ``metadata`` and ``checkpoint``, as JSON without spaces."""

METADATA_DEPTH_MAX: Final = 32
"""Maximum nesting depth of ``metadata``. Some JSON parsers stop at a total depth of 64."""

TOKEN_CHARS_MAX: Final = 64

BODY_BYTES_MAX: Final = 64 * 1024

TIMEOUT_MS_MAX: Final = 10 * 365 * 24 * 3600 * 1000
"""The cap applied to timeouts during parsing; the cluster's ``max_timeout`` is a lower cap."""

WAIT_MS_MAX: Final = 24 * 3600 * 1000
"""The cap applied to waits during parsing; the cluster's ``max_wait`` is a lower cap."""

KEPT_PLACE_S_MAX: Final = 5
"""Longest time for which ``keepPlace`` may reserve a place in the queue (seconds); a larger value
is refused."""

NUMBER_STRING_CHARS_MAX: Final = 64
"""Longest string that is read as a number."""

_NUMBER_CHARS_MAX: Final = 400
_ERRORS_MAX: Final = 32
_FIELD_NAME_CHARS_MAX: Final = 64

_ROUND_UP_CONTEXT: Final = Context(rounding=ROUND_CEILING)
_CONTROL_CHARACTER: Final = re.compile(r"[\x00-\x1f\x7f-\x9f]")
_WHOLE_SECONDS_REGEX: Final = re.compile(rb"[1-9][0-9]{0,7}")
"""Matches a small whole number of seconds: the common case, which needs no rounding or capping."""
_JSON_NUMBER: Final = re.compile(r"-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:[eE][+-]?[0-9]+)?")
_NON_BRACKET_BYTES: Final = re.compile(rb'"(?:[^"\\]|\\.)*"|[^][{}"]+')
_DECODE_ERRORS = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)

_JSON_NULL: Final = msgspec.Raw(b"null")

_decode_object = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_decode_value = msgspec.json.Decoder().decode

T = TypeVar("T")
D = TypeVar("D")


class FieldRuleError(ValueError):
    """A field's value is invalid; the message says what it must be."""


class ParsedBy(msgspec.Struct, frozen=True):
    """An ``Annotated`` marker that gives a field type its parser; the last marker applies."""

    rule: Callable[[bytes], object]


class ValidationErrors(list[FieldError]):
    """The validation errors of a request, collected so that one response can report them all."""

    __slots__ = ()

    def add(self, field: str, message: str) -> None:
        """Record a validation error; errors beyond the first 32 are dropped."""
        if len(self) < _ERRORS_MAX:
            self.append(FieldError(field[:_FIELD_NAME_CHARS_MAX], message))

    def check(self, field: str, rule: Callable[[str], T], value: str) -> T | None:
        """Parse path or query text with ``rule``; if invalid, record the error and return None."""
        try:
            return rule(value)
        except FieldRuleError as error:
            self.add(field, str(error))
            return None

    def raise_if_any(self) -> None:
        """Raise :class:`InvalidFieldsError` if a field is invalid."""
        if self:
            raise InvalidFieldsError(self)


def validate_name_text(text: str) -> str:
    """Validate an owner or a resource: 1 to 255 characters, no control characters."""
    if not 0 < len(text) <= NAME_CHARS_MAX:
        raise FieldRuleError(f"must have 1 to {NAME_CHARS_MAX} characters")
    return text if text.isprintable() else validate_printable(text)


def validate_each(texts: Sequence[str], rule: Callable[[str], str]) -> None:
    """Validate every text with ``rule``; the error names the index of the invalid item."""
    for number, text in enumerate(texts):
        try:
            rule(text)
        except FieldRuleError as error:
            raise FieldRuleError(f"number {number} {error}") from error


def validate_printable(text: str) -> str:
    """Return ``text`` after checking that it contains no control characters."""
    if not text.isprintable() and _CONTROL_CHARACTER.search(text):
        raise FieldRuleError("must not contain control characters")
    return text


def parse_timeout_ms(raw: bytes) -> int:
    """Parse seconds (a JSON number, or a string that holds one) as milliseconds, rounded up.

    A fraction of a millisecond is rounded up, so that no lease is shorter than requested. The
    result is capped at :data:`TIMEOUT_MS_MAX`.
    """
    return _parse_seconds_as_ms(raw, allow_zero=False)


def parse_wait_ms(raw: bytes) -> int:
    """Parse a wait in seconds as milliseconds, rounded up; 0 is allowed, and the cap is a day."""
    return min(_parse_seconds_as_ms(raw, allow_zero=True), WAIT_MS_MAX)


def parse_keep_place_ms(raw: bytes) -> int:
    """Parse ``keepPlace`` as milliseconds; more than :data:`KEPT_PLACE_S_MAX` is rejected."""
    kept_ms = _parse_seconds_as_ms(raw, allow_zero=True)
    if kept_ms > KEPT_PLACE_S_MAX * 1_000:
        raise FieldRuleError(
            f"must be at most {KEPT_PLACE_S_MAX} seconds: try again within this time"
        )
    return kept_ms


def _parse_seconds_as_ms(raw: bytes, *, allow_zero: bool) -> int:
    if _WHOLE_SECONDS_REGEX.fullmatch(raw):
        return int(raw) * 1_000
    quoted = raw.startswith(b'"')
    text = parse_json_string(raw) if quoted else raw.decode()
    if len(text) > (
        NUMBER_STRING_CHARS_MAX if quoted else _NUMBER_CHARS_MAX
    ) or not _JSON_NUMBER.fullmatch(text):
        raise FieldRuleError("must be a number of seconds, or a string that holds one")
    value = float(text)
    if allow_zero and value == 0:
        return 0
    if not 0 < value < math.inf:
        least = "0 or more" if allow_zero else "more than 0"
        raise FieldRuleError(f"must be {least} and a finite number")
    return min(
        math.ceil(_ROUND_UP_CONTEXT.multiply(_ROUND_UP_CONTEXT.create_decimal(text), 1_000)),
        TIMEOUT_MS_MAX,
    )


def parse_owner_field(raw: bytes) -> str:
    return validate_name_text(parse_json_string(raw))


def parse_optional_owner(raw: bytes) -> str | None:
    """Parse an owner that may be null."""
    return None if raw == b"null" else parse_owner_field(raw)


def parse_metadata(raw: bytes) -> bytes:
    """Return any JSON value as an encoded JSON list, wrapping it unless it is a list already."""
    compact = parse_compact_json(raw)
    return compact if compact.startswith(b"[") else b"[" + compact + b"]"


def parse_compact_json(raw: bytes) -> bytes:
    """Validate the size and depth of any JSON value, and return it without white space."""
    try:
        # Decoded only to check that every parser can decode it. The text itself is stored, so that
        # numbers come back as they were written.
        _decode_value(raw)
        compact = msgspec.json.format(raw, indent=-1)
    except _DECODE_ERRORS as error:
        raise FieldRuleError("must be JSON that common parsers can read") from error
    if len(compact) > METADATA_BYTES_MAX:
        raise FieldRuleError(f"must have at most {METADATA_BYTES_MAX} bytes as JSON")
    if exceeds_depth(compact, METADATA_DEPTH_MAX):
        raise FieldRuleError(
            f"must have at most {METADATA_DEPTH_MAX} levels of lists and objects; send deeper data"
            " as a string"
        )
    return compact


def exceeds_depth(json: bytes, levels: int) -> bool:
    """Return whether valid JSON is nested deeper than ``levels``, without decoding it."""
    if json.count(b"[") + json.count(b"{") <= levels:
        return False
    steps = (1 if bracket in b"[{" else -1 for bracket in _NON_BRACKET_BYTES.sub(b"", json))
    return max(accumulate(steps), default=0) > levels


def parse_json_string(raw: bytes) -> str:
    """Parse a JSON string."""
    try:
        value = _decode_value(raw)
    except _DECODE_ERRORS as error:
        raise FieldRuleError("must be a string of Unicode characters") from error
    if not isinstance(value, str):
        raise FieldRuleError("must be a string")
    return value


class JsonBodyParser:
    """The JSON object in a request body; each field is consumed once.

    ``null`` counts as an absent field, unless the field's rule accepts it as a value.
    """

    __slots__ = ("_errors", "content", "unconsumed")

    def __init__(self, body: bytes, errors: ValidationErrors) -> None:
        """Split a body into its raw fields.

        Args:
            body: The raw request body.
            errors: Collects the validation errors.

        Raises:
            ProblemError: ``invalid_json``.

        """
        self.unconsumed = _parse_json_object(body)
        """The fields that have not been consumed yet; read-only."""
        self._errors = errors
        self.content = body
        """The whole raw body."""

    @property
    def is_empty(self) -> bool:
        """Whether every non-null field has been consumed."""
        return all(raw == _JSON_NULL for raw in self.unconsumed.values())

    def has(self, field: str) -> bool:
        """Return whether a field is present, not null, and not consumed yet."""
        return field in self.unconsumed and self.unconsumed[field] != _JSON_NULL

    def required(self, field: str, rule: Callable[[bytes], T]) -> T | None:
        """Consume a required field; if it is missing or invalid, record that and return None."""
        raw = self.unconsumed.pop(field, None)
        value = None if raw is None else self._apply_rule(field, rule, raw)
        if value is None and raw in (None, _JSON_NULL):
            self._errors.add(field, "is required")
        return value

    def optional(self, field: str, rule: Callable[[bytes], T], default: T) -> T:
        """Consume an optional field; if it is invalid, record that and return the default."""
        if field not in self.unconsumed:
            return default
        value = self._apply_rule(field, rule, self.unconsumed.pop(field))
        return default if value is None else value

    def finish(self) -> None:
        """Record the unconsumed fields as unknown, and raise if there is any validation error."""
        for field in self.unconsumed:
            self._errors.add(field, "is not a known field")
        self._errors.raise_if_any()

    def _apply_rule(self, field: str, rule: Callable[[bytes], T], raw: msgspec.Raw) -> T | None:
        try:
            return rule(bytes(raw))
        except FieldRuleError as error:
            if raw != _JSON_NULL:
                self._errors.add(field, str(error))
            return None


_MISSING_QUOTES_HINT: Final = (
    ". JSON needs double quotes, which a shell may have removed, as on Windows: put the body into "
    "a file, and send that with curl -d @FILE."
)


def _parse_json_object(body: bytes) -> dict[str, msgspec.Raw]:
    if not body:
        raise ProblemError(ProblemCode.INVALID_JSON, "The body is empty; it must be a JSON object.")
    try:
        if not body.isascii():
            # PowerShell and Windows editors prepend a byte order mark.
            body = decode_text(body).encode() if has_byte_order_mark(body) else body
            body.decode()
        return _decode_object(body)
    except msgspec.ValidationError as error:
        raise ProblemError(ProblemCode.INVALID_JSON, "The body must be a JSON object.") from error
    except (UnicodeDecodeError, TextError) as error:
        raise ProblemError(ProblemCode.INVALID_JSON, "The body is not UTF-8.") from error
    except RecursionError as error:
        raise ProblemError(ProblemCode.INVALID_JSON, "The body is nested too deeply.") from error
    except msgspec.DecodeError as error:
        what = "UTF-16; send it as UTF-8." if b"\0" in body else f"not JSON: {error}"
        lacks_quotes = body.startswith(b"'") or (body.startswith(b"{") and b'"' not in body)
        detail = f"The body is {what}{_MISSING_QUOTES_HINT if lacks_quotes else ''}"
        raise ProblemError(ProblemCode.INVALID_JSON, detail) from error


class QueryParser:
    """The parameters of a query string; each is consumed once."""

    __slots__ = ("_errors", "_values")

    def __init__(self, values: Mapping[str, list[str]], errors: ValidationErrors) -> None:
        """Wrap the decoded parameters, each with all its values."""
        self._values = dict(values)
        self._errors = errors

    def has(self, name: str) -> bool:
        """Return whether a parameter is present and not consumed yet."""
        return name in self._values

    def required(self, name: str, rule: Callable[[str], T]) -> T | None:
        """Consume a required parameter; if missing or invalid, record that and return None."""
        if name not in self._values:
            self._errors.add(name, "is required")
            return None
        return self.optional(name, rule, None)

    def optional(self, name: str, rule: Callable[[str], T], default: D) -> T | D:
        """Consume an optional parameter; if it is invalid, record that and return the default."""
        values = self._values.pop(name, None)
        if values is None:
            return default
        if len(values) > 1:
            self._errors.add(name, "is given more than once")
            return default
        value = self._errors.check(name, rule, values[0])
        return default if value is None else value

    def report_unknown_parameters(self) -> None:
        """Record a validation error for each parameter that was not consumed."""
        for name in self._values:
            self._errors.add(name, "is not a known parameter")

    def finish(self) -> None:
        """Record the unconsumed parameters as unknown, and raise if there is any error."""
        self.report_unknown_parameters()
        self._errors.raise_if_any()


def parse_free_text(raw: bytes) -> str:
    """Parse free text, such as a reason: 1 to 255 characters, no control characters."""
    return validate_name_text(parse_json_string(raw))


def json_int_rule(low: int, high: int) -> Callable[[bytes], int]:
    """Return a rule that parses a JSON number as an integer from ``low`` to ``high``."""
    plain = bounded_int(low, high)

    def rule(raw: bytes) -> int:
        text = raw.decode(errors="replace")
        if len(text) <= NUMBER_STRING_CHARS_MAX and _JSON_NUMBER.fullmatch(text):
            value = float(text)
            if low <= value <= high and value.is_integer() and not text.isdigit():
                return int(value)  # written as 7.0, or as 7e0
        return plain(text)

    return rule


def validate_prefix_text(text: str) -> str:
    """Validate a prefix of resource names, which may be empty."""
    if len(text) > NAME_CHARS_MAX:
        raise FieldRuleError(f"must have at most {NAME_CHARS_MAX} characters")
    return validate_printable(text)


def bounded_int(low: int, high: int) -> Callable[[str], int]:
    """Return a rule that parses text as an integer from ``low`` to ``high``, inclusive."""
    digits_max = len(str(high))

    def rule(text: str) -> int:
        if text.isascii() and text.isdigit() and len(text) <= digits_max:
            value = int(text)
            if low <= value <= high:
                return value
        raise FieldRuleError(f"must be an integer from {low} to {high}")

    return rule


def parse_json_bool(raw: bytes) -> bool:
    """Parse a JSON ``true`` or ``false``."""
    if raw not in {b"true", b"false"}:
        raise FieldRuleError("must be true or false")
    return raw == b"true"


def one_of(*choices: str) -> Callable[[str], str]:
    """Return a rule that accepts only the given ``choices``."""

    def rule(text: str) -> str:
        if text not in choices:
            raise FieldRuleError(f"must be one of: {', '.join(choices)}")
        return text

    return rule


keep_old_names(__name__)
