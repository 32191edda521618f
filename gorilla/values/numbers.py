"""Reads whole numbers, also as Gorilla and spreadsheets print them."""

import re

from gorilla.text import trimmed


def whole_of(written: str) -> int:
    """Read a whole number: ``57``, ``#57``, ``4.0``.

    Raises:
        ValueError: It is none, or may have thousands as well as a fraction: ``1.000``.

    """
    try:
        return int(re.sub(r"\A#|\.00?\Z", "", trimmed(written)))
    except ValueError:
        raise ValueError(f"{written!r} is not a whole number; write only digits") from None
