"""Unicode normalisation of names: strings with the same NFC form are the same name."""

from functools import lru_cache
from typing import Final
from unicodedata import is_normalized, normalize

from gorilla import keep_old_names

ELECTION_LOCK_PREFIX: Final = "elections/"
"""The name prefix of the locks that are used for leader election."""

NFC_COMPOSED_CHARS_MAX: Final = 4
"""The largest number of code points that NFC composes into one."""


def to_nfc(name: str) -> str:
    """Return a name, or a prefix of one, in NFC."""
    return name if name.isascii() or is_normalized("NFC", name) else _normal_forms(name)[1]


def may_fit_in_nfc(text: str, chars_max: int) -> bool:
    """Check in linear time whether ``text`` could have at most ``chars_max`` characters in NFC."""
    most = NFC_COMPOSED_CHARS_MAX * chars_max
    return sum(len(normalize("NFD", character)) for character in text[: most + 1]) <= most


def unicode_spellings(name: str) -> tuple[str, ...]:
    """Return the Unicode forms under which earlier releases may have stored this name.

    These are the name as given, in NFC, and in NFD, which some file systems use; no duplicates.
    """
    if name.isascii():
        return (name,)
    return tuple(dict.fromkeys(_normal_forms(name)))


@lru_cache(maxsize=1_024)
def _normal_forms(name: str) -> tuple[str, str, str]:
    """Return the name, its NFC and its NFD. Limit its length first: this can be quadratic.

    A request uses each name many times; with the cache, it is normalised only once.
    """
    decomposed = normalize("NFD", name)
    return name, normalize("NFC", decomposed), decomposed


keep_old_names(__name__)
