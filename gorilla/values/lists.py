"""Reads several values that are written in one text."""

import re

from gorilla.text import trimmed


def items_of(*texts: str, beginning: str = "") -> tuple[str, ...]:
    """Return the items of texts; commas, semicolons and white space separate them.

    Args:
        texts: Each may have any number of items.
        beginning: For items that may contain those signs, the pattern with which each begins.

    """
    # A separator is tried only from its first character, so that a long one is read once.
    between = rf"(?i)(?<![\s,;])[\s,;]+(?={beginning})"
    parts = (re.split(between, trimmed(text).strip(",; \t\r\n")) for text in texts)
    return tuple(item for part in parts for item in map(trimmed, part) if item)
