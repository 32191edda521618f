"""Parses integers, including the forms that Gorilla and spreadsheets print."""

import re

from gorilla.text.unicode import trim_whitespace


def parse_integer(text: str) -> int:
    """Parse an integer: ``57``, ``#57``, ``4.0``.

    Raises:
        ValueError: The text is not an integer, or is ambiguous like ``1.000``.

    """
    try:
        return int(re.sub(r"\A#|\.00?\Z", "", trim_whitespace(text)))
    except ValueError:
        raise ValueError(f"{text!r} is not a whole number; write only digits") from None
