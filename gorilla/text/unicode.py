"""Decodes the text of files, secrets and requests: UTF-8, or another UTF with a byte-order mark.

An editor, PowerShell or a spreadsheet may add a byte-order mark or save text as UTF-16. This module
also escapes text for safe display.
"""

import codecs
import re
from typing import Final

_ENCODINGS_BY_BOM: Final = (
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF32_LE, "utf-32-le"),  # begins with the same bytes as the mark of UTF-16
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
_BYTE_ORDER_MARK: Final = "\ufeff"
_TRIMMED_CHARACTERS: Final = (
    "\t\n\v\f\r\x1c\x1d\x1e\x1f \x85\xa0\u1680\u2000\u2001\u2002\u2003\u2004\u2005\u2006"
    f"\u2007\u2008\u2009\u200a\u2028\u2029\u202f\u205f\u3000{_BYTE_ORDER_MARK}\u200b\u2060"
)
"""The characters to trim: all white space, and invisible characters copied from web pages."""

_NON_ASCII_PATTERN: Final = r"[^\x00-\x7e]"


class TextError(ValueError):
    """The bytes are not valid text; the message says what they seem to be and what to do."""


def has_byte_order_mark(data: bytes) -> bool:
    """Return whether the bytes begin with a byte-order mark."""
    return any(data.startswith(mark) for mark, _ in _ENCODINGS_BY_BOM)


def decode_text(data: bytes) -> str:
    """Return the text without a byte-order mark and with Unix line endings.

    Raises:
        TextError: The bytes are not text, or their encoding can't be determined for certain.

    """
    mark, encoding = next(
        (one for one in _ENCODINGS_BY_BOM if data.startswith(one[0])), (b"", "utf-8")
    )
    try:
        text = data[len(mark) :].decode(encoding)
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        where = f" (line {line})" if encoding == "utf-8" else ""
        raise TextError(
            f"not {encoding[:6].rstrip('-').upper()}{where}; save it as UTF-8"
        ) from None
    if "\0" in text:
        raise TextError("UTF-16 without a byte-order mark, or not text at all; save it as UTF-8")
    text = text.replace("\r\n", "\n").replace("\r", "\n")
    # Concatenated files can have a byte-order mark at the start of a later line.
    return text.lstrip(_BYTE_ORDER_MARK).replace(f"\n{_BYTE_ORDER_MARK}", "\n")


def trim_whitespace(value: str) -> str:
    """Return a value without surrounding white space and byte-order marks."""
    return value.strip(_TRIMMED_CHARACTERS)


def escape_invisible(text: str) -> str:
    """Escape characters that are invisible or would control the terminal."""
    if text.isprintable():
        return text
    return "".join(one if one.isprintable() else ascii(one)[1:-1] for one in text)


def escape_invisible_in_lines(text: str) -> str:
    """Escape invisible and control characters, except for line breaks."""
    return "\n".join(map(escape_invisible, text.split("\n")))


def escape_invisible_in_json(document: str, *, only_ascii: bool = False) -> str:
    """Escape invisible characters in JSON, or all non-ASCII ones, without changing its meaning."""

    def escaped(found: re.Match[str]) -> str:
        if found[0].isprintable() and not only_ascii:
            return found[0]
        units = found[0].encode("utf-16-be", "surrogatepass").hex(" ", 2)
        return "".join(f"\\u{unit}" for unit in units.split())

    return re.sub(_NON_ASCII_PATTERN, escaped, document)
