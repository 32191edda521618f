"""Helpers for finding the common prefixes of lock names."""

import re
from collections import Counter
from collections.abc import Callable
from itertools import islice
from typing import Final

from gorilla.domain.state.leases import SortedNames

NAME_SEGMENT_PATTERN: Final = re.compile(r"[^/:]*[/:]")

_PREFIX_END_PATTERN: Final = re.compile(r"[/:]|(?<=\D)(?=\d)")
"""A prefix ends with a separator, or before a number as in ``order-17``."""

SAMPLED_NAMES_TARGET: Final = 500
PREFIX_DEPTH_MAX: Final = 6

LONGER_PREFIX_FRACTION_MIN: Final = 0.8
"""A longer prefix is preferred if its total size is at least this fraction of the largest prefix's
size."""


def top_level_prefix(lock: str) -> str:
    """Return the name up to its first ``/`` or ``:``; empty if it has none."""
    found = NAME_SEGMENT_PATTERN.match(lock)
    return "" if found is None else found[0]


def largest_prefix(names: SortedNames, size_of: Callable[[str], int] | None) -> tuple[str, float]:
    """Return the prefix with the largest total size (empty if there is none), and its share.

    Without ``size_of``, every name counts as 1. The result is an estimate from evenly spaced names,
    so the work does not grow with their number.
    """
    step = 1 + names.count("") // SAMPLED_NAMES_TARGET
    sample = (name for block in names.freeze() for name in block[::step])
    sizes = {name: size_of(name) if size_of else 1 for name in sample}
    totals = Counter[str]()
    for name, size in sizes.items():
        for end in {
            found.end() for found in islice(_PREFIX_END_PATTERN.finditer(name), PREFIX_DEPTH_MAX)
        }:
            totals[name[:end]] += size
    least = LONGER_PREFIX_FRACTION_MIN * max(totals.values(), default=0)
    prefix = max((one for one in totals if totals[one] >= least), key=len, default="")
    return prefix, totals[prefix] / max(sum(sizes.values()), 1)
