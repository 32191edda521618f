"""Comparison of names: the spellings that Unicode allows for one text are one name, in NFC."""

from typing import Final
from unicodedata import normalize

ELECTIONS: Final = "elections/"
"""The prefix of the locks that elected leaders hold."""


def composed(name: str) -> str:
    """Return a name, or a prefix of one, in NFC."""
    return name if name.isascii() else normalize("NFC", name)


def spellings(name: str) -> tuple[str, ...]:
    """Return the forms in which a name may have been stored before names were compared in NFC.

    These are the name as it is, in NFC, and in NFD, which some file systems use; each once.
    """
    if name.isascii():
        return (name,)
    return tuple(dict.fromkeys((name, normalize("NFC", name), normalize("NFD", name))))
