"""Reads the fields of a request by one rule each, and names all invalid fields at once.

Each ``…_of`` function takes the raw JSON of one value and returns the value, or raises
:class:`FieldRuleError` with a message that says what the value must be.
"""

import math
import re
from collections.abc import Callable, Mapping, Sequence
from decimal import ROUND_CEILING, Context
from itertools import accumulate
from typing import Final, TypeVar

import msgspec

from gorilla.text import TextError, decoded, has_mark
from gorilla.wire.problems import FieldError, InvalidFieldsError, ProblemCode, ProblemError

NAME_CHARS_MAX: Final = 255
"""Longest ``resource`` and ``owner``, in Unicode code points."""

METADATA_BYTES_MAX: Final = 4 * 1024
"""Largest ``metadata`` and ``checkpoint``, as JSON without spaces."""

METADATA_DEPTH_MAX: Final = 32
"""Most lists and objects within each other in ``metadata``. Some readers stop at 64 in all."""

TOKEN_CHARS_MAX: Final = 64

BODY_BYTES_MAX: Final = 64 * 1024

TIMEOUT_MS_MAX: Final = 10 * 365 * 24 * 3600 * 1000
"""Longer timeouts are lowered to this while read; the cluster's ``max_timeout`` is lower."""

WAIT_MS_MAX: Final = 24 * 3600 * 1000
"""Likewise for longer waits; the cluster's ``max_wait`` is lower."""

KEPT_PLACE_S_MAX: Final = 5
"""Longest ``keepPlace``; a longer one is refused."""

NUMBER_STRING_CHARS_MAX: Final = 64
"""Longest string that is read as a number."""

_NUMBER_CHARS_MAX: Final = 400
_ERRORS_MAX: Final = 32
_FIELD_NAME_CHARS_MAX: Final = 64

_UPWARD: Final = Context(rounding=ROUND_CEILING)
_CONTROL_CHARACTER: Final = re.compile(r"[\x00-\x1f\x7f-\x9f]")
_WHOLE_SECONDS: Final = re.compile(rb"[1-9][0-9]{0,7}")
"""Most times are such numbers, which need no rounding and no lowering."""
_JSON_NUMBER: Final = re.compile(r"-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:[eE][+-]?[0-9]+)?")
_NO_BRACKETS: Final = re.compile(rb'"(?:[^"\\]|\\.)*"|[^][{}"]+')
_MALFORMED = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)

_NULL: Final = msgspec.Raw(b"null")

_decode_object = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_decode_value = msgspec.json.Decoder().decode

T = TypeVar("T")
D = TypeVar("D")


class FieldRuleError(ValueError):
    """A value breaks its field's rule; the message says what it must be."""


class ReadBy(msgspec.Struct, frozen=True):
    """In ``Annotated``: the rule by which a node reads a field of this type; the last counts."""

    rule: Callable[[bytes], object]


class Errors(list[FieldError]):
    """The invalid fields of a request, so that one answer can name all of them."""

    __slots__ = ()

    def add(self, field: str, message: str) -> None:
        """Note an invalid field; beyond 32 of them, the rest is left out."""
        if len(self) < _ERRORS_MAX:
            self.append(FieldError(field[:_FIELD_NAME_CHARS_MAX], message))

    def check(self, field: str, rule: Callable[[str], T], value: str) -> T | None:
        """Apply a rule to text from the path or the query; None when it is broken."""
        try:
            return rule(value)
        except FieldRuleError as error:
            self.add(field, str(error))
            return None

    def raise_if_any(self) -> None:
        """Raise :class:`InvalidFieldsError` if a field is invalid."""
        if self:
            raise InvalidFieldsError(self)


def name_of(text: str) -> str:
    """Check an owner or a resource: 1 to 255 characters, no control characters."""
    if not 0 < len(text) <= NAME_CHARS_MAX:
        raise FieldRuleError(f"must have 1 to {NAME_CHARS_MAX} characters")
    return text if text.isprintable() else printable(text)


def each_of(texts: Sequence[str], rule: Callable[[str], str]) -> None:
    """Check every text of a list by ``rule``; the error names the invalid one, counted from 0."""
    for number, text in enumerate(texts):
        try:
            rule(text)
        except FieldRuleError as error:
            raise FieldRuleError(f"number {number} {error}") from error


def printable(text: str) -> str:
    """Check that there are no control characters in a text."""
    if not text.isprintable() and _CONTROL_CHARACTER.search(text):
        raise FieldRuleError("must not contain control characters")
    return text


def timeout_ms_of(raw: bytes) -> int:
    """Read seconds (a JSON number, or a string that holds one) as milliseconds, rounded up.

    A fraction of a millisecond is rounded up, so that no lease is shorter than was asked for. More
    than :data:`TIMEOUT_MS_MAX` is lowered to that.
    """
    return _milliseconds_of(raw, may_be_0=False)


def wait_ms_of(raw: bytes) -> int:
    """Read seconds as :func:`timeout_ms_of` does; 0 is allowed, and the maximum is a day."""
    return min(_milliseconds_of(raw, may_be_0=True), WAIT_MS_MAX)


def kept_place_ms_of(raw: bytes) -> int:
    """Read seconds as :func:`wait_ms_of` does; more than :data:`KEPT_PLACE_S_MAX` is refused."""
    kept_ms = _milliseconds_of(raw, may_be_0=True)
    if kept_ms > KEPT_PLACE_S_MAX * 1_000:
        raise FieldRuleError(
            f"must be at most {KEPT_PLACE_S_MAX} seconds: ask again within this time"
        )
    return kept_ms


def _milliseconds_of(raw: bytes, *, may_be_0: bool) -> int:
    if _WHOLE_SECONDS.fullmatch(raw):
        return int(raw) * 1_000
    quoted = raw.startswith(b'"')
    text = string_of(raw) if quoted else raw.decode()
    if len(text) > (
        NUMBER_STRING_CHARS_MAX if quoted else _NUMBER_CHARS_MAX
    ) or not _JSON_NUMBER.fullmatch(text):
        raise FieldRuleError("must be a number of seconds, or a string that holds one")
    value = float(text)
    if may_be_0 and value == 0:
        return 0
    if not 0 < value < math.inf:
        least = "0 or more" if may_be_0 else "more than 0"
        raise FieldRuleError(f"must be {least} and a finite number")
    return min(math.ceil(_UPWARD.multiply(_UPWARD.create_decimal(text), 1_000)), TIMEOUT_MS_MAX)


def owner_of(raw: bytes) -> str:
    return name_of(string_of(raw))


def optional_owner_of(raw: bytes) -> str | None:
    """Read an owner that may be null."""
    return None if raw == b"null" else owner_of(raw)


def metadata_of(raw: bytes) -> bytes:
    """Read any JSON value as an encoded JSON list: a list stays, anything else is its one item."""
    compact = json_of(raw)
    return compact if compact.startswith(b"[") else b"[" + compact + b"]"


def json_of(raw: bytes) -> bytes:
    """Read any JSON value of bounded size and depth, and return it without spaces."""
    try:
        # Decoded only to check that every reader can decode it. The text itself is kept, so that
        # numbers come back as they were written.
        _decode_value(raw)
        compact = msgspec.json.format(raw, indent=-1)
    except _MALFORMED as error:
        raise FieldRuleError("must be JSON that common parsers can read") from error
    if len(compact) > METADATA_BYTES_MAX:
        raise FieldRuleError(f"must have at most {METADATA_BYTES_MAX} bytes as JSON")
    if is_deeper(compact, METADATA_DEPTH_MAX):
        raise FieldRuleError(
            f"must have at most {METADATA_DEPTH_MAX} levels of lists and objects; send deeper data"
            " as a string"
        )
    return compact


def is_deeper(json: bytes, levels: int) -> bool:
    """Return whether valid JSON has more than so many levels, without decoding it."""
    if json.count(b"[") + json.count(b"{") <= levels:
        return False
    steps = (1 if bracket in b"[{" else -1 for bracket in _NO_BRACKETS.sub(b"", json))
    return max(accumulate(steps), default=0) > levels


def string_of(raw: bytes) -> str:
    """Read a JSON string."""
    try:
        value = _decode_value(raw)
    except _MALFORMED as error:
        raise FieldRuleError("must be a string of Unicode characters") from error
    if not isinstance(value, str):
        raise FieldRuleError("must be a string")
    return value


class Body:
    """The object of a request body; each field is taken from it once.

    ``null`` counts as an absent field, unless the field's rule accepts it as a value.
    """

    __slots__ = ("_errors", "content", "untaken")

    def __init__(self, body: bytes, errors: Errors) -> None:
        """Read a body.

        Args:
            body: The body as it arrived.
            errors: Collects the invalid fields.

        Raises:
            ProblemError: ``invalid_json``.

        """
        self.untaken = _object_of(body)
        """The fields that were not taken yet; for reading only."""
        self._errors = errors
        self.content = body
        """The whole body, as it arrived."""

    @property
    def is_empty(self) -> bool:
        """Whether no field with a value is left."""
        return all(raw == _NULL for raw in self.untaken.values())

    def has(self, field: str) -> bool:
        """Return whether a field has a value, and was not taken yet."""
        return field in self.untaken and self.untaken[field] != _NULL

    def required(self, field: str, rule: Callable[[bytes], T]) -> T | None:
        """Take a required field; None means that it is missing or invalid, and was noted."""
        raw = self.untaken.pop(field, None)
        value = None if raw is None else self._apply(field, rule, raw)
        if value is None and raw in (None, _NULL):
            self._errors.add(field, "is required")
        return value

    def optional(self, field: str, rule: Callable[[bytes], T], default: T) -> T:
        """Take an optional field; an invalid one is noted, and gives the default."""
        if field not in self.untaken:
            return default
        value = self._apply(field, rule, self.untaken.pop(field))
        return default if value is None else value

    def finish(self) -> None:
        """Note the fields that were not taken as unknown, and raise if any field is invalid."""
        for field in self.untaken:
            self._errors.add(field, "is not a known field")
        self._errors.raise_if_any()

    def _apply(self, field: str, rule: Callable[[bytes], T], raw: msgspec.Raw) -> T | None:
        try:
            return rule(bytes(raw))
        except FieldRuleError as error:
            if raw != _NULL:
                self._errors.add(field, str(error))
            return None


_QUOTES: Final = (
    ". JSON needs double quotes, which a shell may have removed, as on Windows: put the body into "
    "a file, and send that with curl -d @FILE."
)


def _object_of(body: bytes) -> dict[str, msgspec.Raw]:
    if not body:
        raise ProblemError(ProblemCode.INVALID_JSON, "The body is empty; it must be a JSON object.")
    try:
        if not body.isascii():
            # PowerShell and Windows editors put a byte order mark before what they send or save.
            body = decoded(body).encode() if has_mark(body) else body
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
        detail = f"The body is {what}{_QUOTES if lacks_quotes else ''}"
        raise ProblemError(ProblemCode.INVALID_JSON, detail) from error


class Query:
    """The parameters of a query; each is taken from it once."""

    __slots__ = ("_errors", "_values")

    def __init__(self, values: Mapping[str, list[str]], errors: Errors) -> None:
        """Take the decoded parameters, each with all its values."""
        self._values = dict(values)
        self._errors = errors

    def has(self, name: str) -> bool:
        """Return whether a parameter is there, and was not taken yet."""
        return name in self._values

    def required(self, name: str, rule: Callable[[str], T]) -> T | None:
        """Take a required parameter; None means that it is missing or invalid, and was noted."""
        if name not in self._values:
            self._errors.add(name, "is required")
            return None
        return self.optional(name, rule, None)

    def optional(self, name: str, rule: Callable[[str], T], default: D) -> T | D:
        """Take an optional parameter; an invalid one is noted, and gives the default."""
        values = self._values.pop(name, None)
        if values is None:
            return default
        if len(values) > 1:
            self._errors.add(name, "is given more than once")
            return default
        value = self._errors.check(name, rule, values[0])
        return default if value is None else value

    def note_unknown(self) -> None:
        """Note the parameters that were not taken as unknown."""
        for name in self._values:
            self._errors.add(name, "is not a known parameter")

    def finish(self) -> None:
        """Note the parameters that were not taken as unknown, and raise if any is invalid."""
        self.note_unknown()
        self._errors.raise_if_any()


def text_of(raw: bytes) -> str:
    """Read a text that people wrote: 1 to 255 characters, no control characters."""
    return name_of(string_of(raw))


def int_of(low: int, high: int) -> Callable[[bytes], int]:
    """Return the rule for a JSON number that is an integer between two bounds, both included."""
    plain = bounded_int(low, high)

    def rule(raw: bytes) -> int:
        text = raw.decode(errors="replace")
        if len(text) <= NUMBER_STRING_CHARS_MAX and _JSON_NUMBER.fullmatch(text):
            value = float(text)
            if low <= value <= high and value.is_integer() and not text.isdigit():
                return int(value)  # written as 7.0, or as 7e0
        return plain(text)

    return rule


def prefix_of(text: str) -> str:
    """Check the beginning of a resource name; may be empty."""
    if len(text) > NAME_CHARS_MAX:
        raise FieldRuleError(f"must have at most {NAME_CHARS_MAX} characters")
    return printable(text)


def bounded_int(low: int, high: int) -> Callable[[str], int]:
    """Return the rule for an integer between two bounds, both included."""
    digits_max = len(str(high))

    def rule(text: str) -> int:
        if text.isascii() and text.isdigit() and len(text) <= digits_max:
            value = int(text)
            if low <= value <= high:
                return value
        raise FieldRuleError(f"must be an integer from {low} to {high}")

    return rule


def bool_of(raw: bytes) -> bool:
    """Read a JSON ``true`` or ``false``."""
    if raw not in {b"true", b"false"}:
        raise FieldRuleError("must be true or false")
    return raw == b"true"


def one_of(*choices: str) -> Callable[[str], str]:
    """Return the rule for a choice of words."""

    def rule(text: str) -> str:
        if text not in choices:
            raise FieldRuleError(f"must be one of: {', '.join(choices)}")
        return text

    return rule
