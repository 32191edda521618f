"""Reads the file ``env`` as systemd reads an ``EnvironmentFile``.

Unlike a shell, systemd expands no variable, and knows neither ``export`` nor a comment after a
value. Quotes count only at the beginning of a value, or after another quoted part.
"""

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

_QUOTED_PART: Final = r"""(?:'(?P<single>[^']*)'?|"(?P<double>(?:[^"\\]|\\.)*)"?)[ \t]*"""
_STATEMENT: Final = re.compile(
    r"[#;][^\r\n]*"
    r"|(?P<name>\S[^=\r\n]*)"
    rf"(?:=[ \t]*(?P<quoted>(?:{_QUOTED_PART})*)(?P<plain>(?:[^\\\r\n]|\\.)*))?",
    re.DOTALL | re.ASCII,
)


class Assignment(NamedTuple):
    name: str
    value: str
    has_comment: bool
    """Whether the value ends with what other programs take for a comment."""


def parse_assignments(text: str) -> Iterator[Assignment]:
    for found in _STATEMENT.finditer(text):
        name, plain = (found["name"] or "").rstrip(" \t"), found["plain"]
        if plain is not None and name.isascii() and name.isidentifier():
            value = re.sub(_QUOTED_PART, _unquote, found["quoted"], flags=re.DOTALL)
            value += re.sub(r"\\[\r\n]|\\(.)|[ \t]+\Z", r"\1", plain)
            yield Assignment(name, value, re.search(r"(^|\s)#", plain) is not None)


def _unquote(part: re.Match[str]) -> str:
    return part["single"] or re.sub(r'\\\n|\\(["\\`$])', r"\1", part["double"] or "")
