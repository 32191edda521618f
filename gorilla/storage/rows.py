"""Conversion between records and table rows, driven by each table's columns.

Wall times are milliseconds in records (``ended_ms``), and timestamps in columns (``ended_at``).

Text may need escaping. A new database must be able to store every name, but one that an earlier
release accepted stays in use: a lock named 漢字 is stored there as ``\u6f22\u5b57``, since the
server would refuse the name itself.
"""

import codecs
import re
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime, timedelta
from functools import cache
from typing import Any, Final, TypeVar

import msgspec
from sqlalchemy import Column, DateTime, Row

R = TypeVar("R", bound=msgspec.Struct)

_FIELD_BY_COLUMN: Final = {
    "at": "at_ms",
    "unsettled_since": "unsettled_ms",
    "missing_right": "right",
    "said_by": "by",
    "times": "count",
}
"""Maps column names to record field names, where they differ."""

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MILLISECOND: Final = timedelta(milliseconds=1)
_DATETIME_MS_MAX: Final = (datetime.max.replace(tzinfo=UTC) - _EPOCH) // _MILLISECOND

UNRESTRICTED_ENCODINGS: Final = frozenset({"UTF8", "SQL_ASCII"})
"""Database encodings that can store any lock name. With SQL_ASCII, the server accepts any bytes."""

_CODEC_ALIASES: Final = {"EUC_CN": "gb2312", "KOI8R": "koi8-r", "KOI8U": "koi8-u"}
_ESCAPE_PATTERN: Final = re.compile(r"\\u([0-9a-f]{4})|\\U([0-9a-f]{8})")


class JsonRowSource:
    """SQL fragments for a bulk insert whose rows are sent as one JSON parameter, ``:rows``.

    The server parses the JSON, so a thousand rows cost the event loop only a few milliseconds. Only
    names from ``tables`` are interpolated; all values are bound parameters.

    Attributes:
        names: The columns to write, after ``cluster_id``.
        values: The SQL expression for each column's value.
        source: The sent rows as a table ``r``, with the fields of their records.

    """

    def __init__(self, columns: "Iterable[Column[Any]]") -> None:
        self.values: dict[str, str] = {}
        fields = []
        for column in columns:
            if column.name == "cluster_id":
                continue
            field, is_time = f'"{_field_name(column.name)}"', isinstance(column.type, DateTime)
            value = f"to_timestamp(r.{field} / 1000.0)" if is_time else f"r.{field}"
            self.values[column.name] = value
            fields.append(f"{field} {'BIGINT' if is_time else column.type}")
        self.names = tuple(self.values)
        self.source = f"json_to_recordset(CAST(:rows AS json)) AS r({', '.join(fields)})"

    def select(self, **instead: str) -> str:
        """Return the insert's column list and ``SELECT`` clause; ``instead`` overrides values."""
        values = ", ".join((self.values | instead).values())
        return f"(cluster_id, {', '.join(self.names)}) SELECT :cluster, {values}"


def records_to_json(records: Sequence[msgspec.Struct], encoding: str) -> str:
    """Encode records as the JSON parameter ``:rows`` of a bulk insert."""
    return escape_for_encoding(msgspec.json.encode(records).decode(), encoding, backslash=r"\\")


def row_to_record(kind: type[R], row: "Row[Any]", encoding: str = "UTF8") -> R:
    """Convert a row to a record of type ``kind``, ignoring columns without a field."""
    fields: dict[str, object] = {}
    for name, value in row._asdict().items():
        if isinstance(value, datetime):
            fields[_field_name(name)] = datetime_to_ms(value)
        else:
            fields[_field_name(name)] = (
                unescape_for_encoding(value, encoding) if isinstance(value, str) else value
            )
    return msgspec.convert(fields, kind)


@cache
def _field_name(column: str) -> str:
    return _FIELD_BY_COLUMN.get(column) or re.sub("_at$", "_ms", column)


def ms_to_datetime(wall_ms: int) -> datetime:
    """Convert milliseconds since 1970 to a datetime, clamped to the supported range."""
    return _EPOCH + min(max(0, wall_ms), _DATETIME_MS_MAX) * _MILLISECOND


def datetime_to_ms(at: datetime) -> int:
    return (at - _EPOCH) // _MILLISECOND


def escape_for_encoding(text: str, encoding: str, *, backslash: str = "\\") -> str:
    """Escape the characters of ``text`` that the database's encoding can't represent.

    Args:
        encoding: PostgreSQL's name of the server's encoding.
        backslash: The form of a backslash in ``text``; in JSON, it is doubled.

    """
    if encoding in UNRESTRICTED_ENCODINGS or text.isascii():
        return text
    codec = _codec(encoding)
    return "".join(
        character if _is_encodable(character, codec) else backslash + _escape_sequence(character)
        for character in text
    )


def unescape_for_encoding(text: str, encoding: str) -> str:
    if encoding in UNRESTRICTED_ENCODINGS or "\\" not in text:
        return text
    codec = _codec(encoding)

    def unescape(found: "re.Match[str]") -> str:
        number = int(found[1] or found[2], 16)
        character = chr(number) if number <= 0x10FFFF else found[0]  # noqa: PLR2004 - the last character
        return found[0] if _is_encodable(character, codec) else character

    return _ESCAPE_PATTERN.sub(unescape, text)


def _escape_sequence(character: str) -> str:
    return f"u{ord(character):04x}" if ord(character) <= 0xFFFF else f"U{ord(character):08x}"  # noqa: PLR2004


def _codec(encoding: str) -> str:
    """Return the Python codec for a PostgreSQL encoding, or ASCII if there is none."""
    name = _CODEC_ALIASES.get(encoding, re.sub("^WIN", "cp", encoding))
    try:
        return codecs.lookup(name).name
    except LookupError:
        return "ascii"


def _is_encodable(character: str, codec: str) -> bool:
    try:
        character.encode(codec)
    except UnicodeEncodeError:
        return False
    return True
