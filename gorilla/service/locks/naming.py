"""The rules for names of new locks: people can tell a name from every other by looking at it.

docs/adr/0021-names-that-look-alike.md says why each of these characters is refused, or is not.
"""

import contextlib
import re
from typing import Final
from unicodedata import category, combining, name as character_name

import idna

from gorilla.wire.fields import NAME_CHARS_MAX
from gorilla.wire.names import composed

_INVISIBLE: Final = (
    "\u00ad\u034f\u061c\u115f\u1160\u17b4\u17b5\u180b-\u180f\u200b-\u200f\u202a-\u202e\u2060-\u206f"
    "\u2800\u3164\ufe00-\ufe0f\ufeff\uffa0\ufff0-\ufffc"
    "\U0001bca0-\U0001bca3\U0001d173-\U0001d17a\U000e0000-\U000e0fff"
)
"""Default ignorable characters of Unicode, which include changes of direction, and blank letters.

They are written out, so that the rules do not depend on the Python that a node runs on.
"""

_SUSPECT: Final = re.compile(rf"\A | \Z|[^\S ]|[{_INVISIBLE}]")

_NON_JOINER: Final = "\u200c"
_JOINER: Final = "\u200d"
_EMOJI_STYLE: Final = "\ufe0f"
_KEYCAP: Final = "\u20e3"
_EMOJI_LETTERS: Final = "\u203c\u2049\u2139\u3030\u303d"
"""Emoji that Unicode does not class as symbols."""

_VIRAMA: Final = 9
"""Combining class of the sign that removes the vowel of a letter in Indian scripts."""


def fault_of(name: str) -> str | None:
    """Return why a new lock can't have this name, naming the faulty character, or None."""
    name = composed(name)
    for found in _SUSPECT.finditer(name):
        if not _is_seen(name, found.start()):
            return _character_fault(name, found.start())
    if len(name) > NAME_CHARS_MAX:
        return f"must have at most {NAME_CHARS_MAX} characters in NFC"
    return None


def prefix_fault_of(prefix: str) -> str | None:
    """Return why a new lock's name can't begin like this, or None; it may end with a space."""
    return fault_of(prefix.rstrip(" ") or prefix)


def _character_fault(name: str, at: int) -> str:
    character = name[at]
    if not character.isspace():
        rule, remedy = "must not contain invisible characters", "leave it out"
    elif name[:at].strip() and name[at:].strip():
        rule, remedy = (
            "must not contain white space other than ordinary spaces",
            "type a space instead",
        )
    else:
        rule, remedy = "must not begin or end with white space", "leave it out"
    called = f"U+{ord(character):04X} {character_name(character, '')}".rstrip()
    return f"{rule}: character {at + 1} of {len(name)} is {called}; {remedy}"


def _is_seen(name: str, at: int) -> bool:
    """Return whether an invisible character changes how its neighbours look."""
    character, before, after = name[at], name[:at], name[at + 1 : at + 2]
    if character == _EMOJI_STYLE:
        return after == _KEYCAP or _is_emoji(before[-1:])
    if character == _JOINER and _is_emoji(before.removesuffix(_EMOJI_STYLE)[-1:]):
        return _is_emoji(after)
    if character not in {_JOINER, _NON_JOINER}:
        return False
    if character == _JOINER and after and combining(after) == _VIRAMA:
        return True
    with contextlib.suppress(ValueError):  # beside a character that Unicode doesn't have yet
        return idna.valid_contextj(name, at)
    return False


def _is_emoji(character: str) -> bool:
    """Return whether it may be an emoji; a modifier of skin colour counts as the emoji before."""
    if not character or character.isascii():
        return False
    return category(character) in {"So", "Sm", "Sk"} or character in _EMOJI_LETTERS
