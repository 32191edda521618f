"""Prefixes of names, by which requests select locks, jobs and events."""

from collections.abc import Collection


def find_common_prefix(names: Collection[str]) -> str:
    """Return the longest text with which all names begin; it need not end at a slash."""
    first, last = min(names, default=""), max(names, default="")
    while not last.startswith(first):
        first = first[:-1]
    return first
