"""Splits a string that lists several values."""

import re

from gorilla.text.unicode import trim_whitespace


def split_items(*texts: str, beginning: str = "") -> tuple[str, ...]:
    """Split ``texts`` into items at commas, semicolons and white space.

    Args:
        texts: Strings with any number of items each.
        beginning: For items that may contain separators, a pattern that matches the start of each
            item.

    """
    # Match a separator only from its first character, so that a long one is scanned once.
    between = rf"(?i)(?<![\s,;])[\s,;]+(?={beginning})"
    parts = (re.split(between, trim_whitespace(text).strip(",; \t\r\n")) for text in texts)
    return tuple(item for part in parts for item in map(trim_whitespace, part) if item)
