"""Detects lock prefixes and owners that were mistakenly written as a glob pattern or a list.

Names may contain any character, and a permission must never be widened by a guess, so nothing is
trimmed or split here. An *error* is almost never intended, and is rejected in new rules; a
*warning* is only reported.
"""

import re
from collections.abc import Collection
from typing import Final

from gorilla.text.unicode import trim_whitespace

_QUOTED_TEXT_PATTERN: Final = r"([\"']).*\1|[“„‘‚«].*[”“’‘»]"  # noqa: RUF001 - quotes of word processors
_LIST_HINT: Final = "a comma or semicolon separates nothing here; give only one {} at a time"


def drop_covered_prefixes(prefixes: Collection[str]) -> tuple[str, ...]:
    """Return the prefixes that no other prefix covers, sorted."""
    return tuple(
        prefix
        for prefix in sorted(set(prefixes))
        if not any(prefix != other and prefix.startswith(other) for other in prefixes)
    )


def find_prefix_error(prefix: str) -> str | None:
    """Return a validation error, with the remedy, if the prefix is almost certainly a mistake."""
    if re.search(r"\*\Z|(?:\A|/)\*", prefix):
        return "leave out the *: a prefix means all locks whose names begin with it"
    if re.search(r"/ ?[,;]|\A[^/=]*/[^,;=]*[,;][^/=]*/", prefix):
        return _LIST_HINT.format("prefix")
    # Allow one trailing space after a word: the prefix may end between two words of a name.
    return _find_padding_or_quotes(re.sub(r"(?<=[^\s/]) \Z", "", prefix))


def find_owner_error(owner: str) -> str | None:
    """Return a validation error, with the remedy, if an owner pattern looks like a mistake."""
    if re.fullmatch(r"[^\s,;=]+(?:[,;][^\s,;=]+)+", owner):
        return _LIST_HINT.format("owner")
    if "*" in owner[:-1]:
        return "a * works only as the last character: write the beginning of the names, then *"
    return _find_padding_or_quotes(owner)


def find_list_warning(text: str, value_kind: str) -> str | None:
    """Return a warning if ``text`` looks like a list where a single value is expected, or None."""
    # The parts of a distinguished name, cn=a,dc=b, belong together.
    return _LIST_HINT.format(value_kind) if re.search("[,;]", text) and "=" not in text else None


def _find_padding_or_quotes(text: str) -> str | None:
    if text != trim_whitespace(text):
        return "leave out the white space or invisible character at its beginning or end"
    return (
        "leave out the quotes: they are part of it"
        if re.fullmatch(_QUOTED_TEXT_PATTERN, text)
        else None
    )
