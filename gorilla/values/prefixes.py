"""Finds prefixes and owners that are written like a pattern or a list, and so would fit nothing.

Names may contain any sign, and a right must never grow by a guess. So nothing is trimmed or split
here. A *fault* is hardly ever meant, and is refused in new rules; a *doubt* only gets a note.
"""

import re
from typing import Final

from gorilla.text import trimmed

_QUOTED: Final = r"([\"']).*\1|[“„‘‚«].*[”“’‘»]"  # noqa: RUF001 - quotes of word processors
_SEVERAL: Final = "a comma or semicolon separates nothing here; give only one {} at a time"


def prefix_fault(prefix: str) -> str | None:
    """Return why hardly any lock's name begins like this, with the remedy, or None."""
    if re.search(r"\*\Z|(?:\A|/)\*", prefix):
        return "leave out the *: a prefix means all locks whose names begin with it"
    if re.search(r"/ ?[,;]|\A[^/=]*/[^,;=]*[,;][^/=]*/", prefix):
        return _SEVERAL.format("prefix")
    # After a word, a space may be the beginning of the next one.
    return _fault_around(re.sub(r"(?<=[^\s/]) \Z", "", prefix))


def owner_fault(owner: str) -> str | None:
    """Return why hardly any owner fits this name or ``beginning*``, with the remedy, or None."""
    if re.fullmatch(r"[^\s,;=]+(?:[,;][^\s,;=]+)+", owner):
        return _SEVERAL.format("owner")
    if "*" in owner[:-1]:
        return "a * works only as the last character: write the beginning of the names, then *"
    return _fault_around(owner)


def list_doubt(text: str, what: str) -> str | None:
    """Return a note if a text may be meant as several of ``what``, or None."""
    # The parts of a distinguished name, cn=a,dc=b, belong together.
    return _SEVERAL.format(what) if re.search("[,;]", text) and "=" not in text else None


def _fault_around(text: str) -> str | None:
    if text != trimmed(text):
        return "leave out the white space or invisible character at its beginning or end"
    return "leave out the quotes: they are part of it" if re.fullmatch(_QUOTED, text) else None
