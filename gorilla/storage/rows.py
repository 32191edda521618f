r"""Records as rows of the tables, and back.

Wall times are milliseconds in records, and timestamps in columns. Texts may need escapes: new
databases must be able to hold every name, but one that an earlier release accepted is still used.
A lock named 漢字 is stored there as ``\u6f22\u5b57``, since the server would refuse it.
"""

import codecs
import re
from datetime import UTC, datetime, timedelta
from typing import Final

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MILLISECOND: Final = timedelta(milliseconds=1)
_LAST_MS: Final = (datetime.max.replace(tzinfo=UTC) - _EPOCH) // _MILLISECOND

WHOLE: Final = frozenset({"UTF8", "SQL_ASCII"})
"""Encodings that can hold the name of every lock. With SQL_ASCII, the server accepts any bytes."""

_OTHER_NAMES: Final = {"EUC_CN": "gb2312", "KOI8R": "koi8-r", "KOI8U": "koi8-u"}
_WRITTEN: Final = re.compile(r"\\u([0-9a-f]{4})|\\U([0-9a-f]{8})")


def as_datetime(wall_ms: int) -> datetime:
    """Return milliseconds since 1970 as a datetime, limited to the range of the type."""
    return _EPOCH + min(max(0, wall_ms), _LAST_MS) * _MILLISECOND


def as_ms(at: datetime) -> int:
    """Return a datetime as milliseconds since 1970."""
    return (at - _EPOCH) // _MILLISECOND


def optional_milliseconds(at: datetime | None) -> int | None:
    """Return a datetime as milliseconds since 1970, and None as None."""
    return None if at is None else as_ms(at)


def writable(text: str, encoding: str, *, backslash: str = "\\") -> str:
    """Return ``text`` with escapes for all characters that the encoding lacks.

    Args:
        text: A text to write or to search for.
        encoding: PostgreSQL's name of the server's encoding.
        backslash: The form of a backslash in ``text``; in JSON, it is doubled.

    """
    if encoding in WHOLE or text.isascii():
        return text
    codec = _codec(encoding)
    return "".join(one if _fits(one, codec) else backslash + _number(one) for one in text)


def readable(text: str, encoding: str) -> str:
    """Undo :func:`writable`."""
    if encoding in WHOLE or "\\" not in text:
        return text
    codec = _codec(encoding)

    def back(found: "re.Match[str]") -> str:
        number = int(found[1] or found[2], 16)
        one = chr(number) if number <= 0x10FFFF else found[0]  # noqa: PLR2004 - the last character
        return found[0] if _fits(one, codec) else one

    return _WRITTEN.sub(back, text)


def _number(one: str) -> str:
    return f"u{ord(one):04x}" if ord(one) <= 0xFFFF else f"U{ord(one):08x}"  # noqa: PLR2004


def _codec(encoding: str) -> str:
    """Return Python's name of an encoding, or ASCII if Python does not know it."""
    name = _OTHER_NAMES.get(encoding, re.sub("^WIN", "cp", encoding))
    try:
        return codecs.lookup(name).name
    except LookupError:
        return "ascii"


def _fits(one: str, codec: str) -> bool:
    try:
        one.encode(codec)
    except UnicodeEncodeError:
        return False
    return True
