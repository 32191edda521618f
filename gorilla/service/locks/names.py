"""Validation of lock names, and lookup of the Unicode spelling under which a lock is stored.

Any two names must be visually distinguishable. docs/adr/0021-names-that-look-alike.md explains why
some invisible characters are refused, and others allowed.

The table compares names exactly. So a command names a lock in NFC, whatever the caller wrote, and
all forms of a name are one lock. Earlier releases stored names unnormalised. Such a lock stays in
the table under its old spelling for its current holder, but is not granted under that spelling
again.
"""

import contextlib
import re
from typing import Final
from unicodedata import category, combining, name as character_name

import idna

from gorilla.domain.commands import Release, ReleaseAll
from gorilla.domain.limits import LOCK_NAME_CHARS_MAX
from gorilla.domain.outcomes import Granted, GrantedAll, Lease
from gorilla.domain.table import TableReader
from gorilla.values.prefixes import find_prefix_error
from gorilla.wire.fields import NAME_CHARS_MAX
from gorilla.wire.names import to_nfc, unicode_spellings

_INVISIBLE_CHARACTERS: Final = (
    "\u00ad\u034f\u061c\u115f\u1160\u17b4\u17b5\u180b-\u180f\u200b-\u200f\u202a-\u202e\u2060-\u206f"
    "\u2800\u3164\ufe00-\ufe0f\ufeff\uffa0\ufff0-\ufffc"
    "\U0001bca0-\U0001bca3\U0001d173-\U0001d17a\U000e0000-\U000e0fff"
)
"""Unicode's default ignorable characters, including direction controls, and blank letters.

They are listed explicitly, so that the rules do not depend on a node's Python version.
"""

_SUSPECT_CHARACTERS: Final = re.compile(rf"\A | \Z|[^\S ]|[{_INVISIBLE_CHARACTERS}]")

_ZERO_WIDTH_NON_JOINER: Final = "\u200c"
_ZERO_WIDTH_JOINER: Final = "\u200d"
_EMOJI_VARIATION_SELECTOR: Final = "\ufe0f"
_COMBINING_KEYCAP: Final = "\u20e3"
_NON_SYMBOL_EMOJI: Final = "\u203c\u2049\u2139\u3030\u303d"
"""Emoji that Unicode does not classify as symbols."""

_VIRAMA_COMBINING_CLASS: Final = 9
"""Combining class of the sign that removes the vowel of a letter in Indian scripts."""

PROBE_LEASE_PREFIX: Final = "passing."
"""Prefix of the secrets of probe leases. A probe lease only checks that a lock is free under
another Unicode form of its name, and is released immediately."""


def find_name_error(name: str) -> str | None:
    """Return why a new lock can't have this name, citing the invalid character, or None."""
    name = to_nfc(name)
    for found in _SUSPECT_CHARACTERS.finditer(name):
        if not _affects_rendering(name, found.start()):
            return _describe_invalid_character(name, found.start())
    if len(name) > NAME_CHARS_MAX:
        return f"must have at most {NAME_CHARS_MAX} characters in NFC"
    return None


def find_new_prefix_error(prefix: str) -> str | None:
    """Return why ``prefix`` is invalid in a new policy or grant, or None; it may end in a space."""
    return find_name_error(prefix.rstrip(" ") or prefix) or find_prefix_error(prefix)


def _describe_invalid_character(name: str, position: int) -> str:
    character = name[position]
    if not character.isspace():
        rule, remedy = "must not contain invisible characters", "leave it out"
    elif name[:position].strip() and name[position:].strip():
        rule, remedy = (
            "must not contain white space other than ordinary spaces",
            "type a space instead",
        )
    else:
        rule, remedy = "must not begin or end with white space", "leave it out"
    called = f"U+{ord(character):04X} {character_name(character, '')}".rstrip()
    return f"{rule}: character {position + 1} of {len(name)} is {called}; {remedy}"


def _affects_rendering(name: str, position: int) -> bool:
    """Return whether the invisible character at ``position`` alters its neighbours' rendering."""
    character, before, after = name[position], name[:position], name[position + 1 : position + 2]
    if character == _EMOJI_VARIATION_SELECTOR:
        return after == _COMBINING_KEYCAP or _is_emoji(before[-1:])
    if character == _ZERO_WIDTH_JOINER and _is_emoji(
        before.removesuffix(_EMOJI_VARIATION_SELECTOR)[-1:]
    ):
        return _is_emoji(after)
    if character not in {_ZERO_WIDTH_JOINER, _ZERO_WIDTH_NON_JOINER}:
        return False
    if character == _ZERO_WIDTH_JOINER and after and combining(after) == _VIRAMA_COMBINING_CLASS:
        return True
    with contextlib.suppress(ValueError):  # beside a character that Unicode doesn't have yet
        return idna.valid_contextj(name, position)
    return False


def _is_emoji(character: str) -> bool:
    """Return whether a character may be an emoji; skin tone modifiers count as emoji."""
    if not character or character.isascii():
        return False
    return category(character) in {"So", "Sm", "Sk"} or character in _NON_SYMBOL_EMOJI


def name_for_new_leases(table: TableReader, lock: str) -> str:
    """Return the name under which new leases of ``lock`` are granted.

    That is the NFC form, unless an old policy has a non-NFC prefix, which must still apply.
    """
    for name in unicode_spellings(lock):
        prefix = table.policy_of(name).prefix
        if prefix != to_nfc(prefix):
            return name
    return _normalise_if_it_fits(lock)


def stored_name(table: TableReader, lock: str) -> str:
    """Return the Unicode form of ``lock`` that is in use, or else the form for new leases."""
    if lock.isascii():
        return lock
    used = (name for name in unicode_spellings(lock) if _is_lock_in_use(table, name))
    return next(used, None) or name_for_new_leases(table, lock)


def find_lease_by_secret(table: TableReader, lock: str, secret: str) -> Lease | None:
    """Return the lease of ``lock`` with this secret, under any Unicode spelling, or None."""
    if lock.isascii():
        return table.find_lease(lock, secret)
    found = (table.find_lease(name, secret) for name in unicode_spellings(lock))
    return next(filter(None, found), None)


def stored_name_for_secret(table: TableReader, lock: str, secret: str) -> str:
    """Return the stored name of the lease with ``secret``, or else the name for new leases."""
    lease = find_lease_by_secret(table, lock, secret)
    return name_for_new_leases(table, lock) if lease is None else lease.lock


def stored_prefix(table: TableReader, prefix: str) -> str:
    """Return the Unicode form of ``prefix`` that has a policy, or else its NFC form."""
    ruled = {policy.prefix for policy in table.policies}
    return next(
        (one for one in unicode_spellings(prefix) if one in ruled), _normalise_if_it_fits(prefix)
    )


def spellings_to_try(table: TableReader, locks: tuple[str, ...]) -> list[tuple[str, ...]]:
    """Return the Unicode forms of the names ``locks`` to try in order, one tuple per attempt.

    The spellings that are in use come first; the last attempt has the names for new leases.
    """
    ways = []
    for lock in locks:
        granted = name_for_new_leases(table, lock)
        others = (name for name in unicode_spellings(lock) if name != granted)
        ways.append([*(name for name in others if _is_lock_in_use(table, name)), granted])
    longest = max(map(len, ways))
    return [tuple(way[min(at, len(way) - 1)] for way in ways) for at in range(longest)]


def make_probe_lease_release(outcome: object) -> Release | ReleaseAll | None:
    """Return the command that releases a probe lease, or None if ``outcome`` granted none.

    The probe lease may belong to another request of the same owner, because an owner that acquires
    again gets its existing lease.
    """
    if isinstance(outcome, GrantedAll) and outcome.leases[0].group.startswith(PROBE_LEASE_PREFIX):
        return ReleaseAll(outcome.leases[0].group)
    if isinstance(outcome, Granted) and outcome.lease.secret.startswith(PROBE_LEASE_PREFIX):
        return Release(outcome.lease.lock, outcome.lease.secret)
    return None


def _normalise_if_it_fits(name: str) -> str:
    """Return ``name`` in NFC, or unchanged if the NFC form would exceed the length limit."""
    grown = to_nfc(name)
    return grown if len(grown) <= LOCK_NAME_CHARS_MAX else name


def _is_lock_in_use(table: TableReader, name: str) -> bool:
    """Return whether ``name`` has a holder or a waiter, or a policy delays its next grant."""
    is_cooling = table.cooling_until_ms(name) > table.now_ms
    return bool(table.holders(name) or table.waiters.queue(name)) or is_cooling
