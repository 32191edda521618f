"""Parses durations, as users type them and as programs print them."""

import math
import re
from decimal import Decimal
from typing import Final

from gorilla.text.unicode import trim_whitespace

DURATION_FORMAT_HINT: Final = "use 30, 1.5, 90s, 15m or 1h30m"

_UNIT_NAMES_BY_SECONDS: Final = {
    "0.001": "ms msec msecs millisecond milliseconds",
    "1": "s sec secs second seconds",
    "60": "m min mins minute minutes",
    "3600": "h hr hrs hour hours",
    "86400": "d day days",
    "604800": "w wk wks week weeks",
}
_SECONDS_BY_UNIT_NAME: Final = {
    word: Decimal(size) for size, words in _UNIT_NAMES_BY_SECONDS.items() for word in words.split()
}

_DASH_TRANSLATION: Final = dict.fromkeys(map(ord, "\u2010\u2011\u2012\u2013\u2014\u2212"), "-")
"""The characters that word processors and web pages substitute for a minus sign."""

# The patterns are compiled on use: every command parses a duration, mostly of the simple form.
_SIMPLE_DURATION_PATTERN: Final = r"([0-9]+(?:\.[0-9]+)?)([smhd]?)"
_REGEX_FLAGS: Final = re.ASCII | re.IGNORECASE
_NUMBER_PATTERN: Final = r"[0-9]+(?:[.,][0-9]+)?"
_NUMBER_WITH_UNIT_PATTERN: Final = rf"({_NUMBER_PATTERN}) ?([a-z]+)"
_COMPOUND_DURATION_PATTERN: Final = (
    rf"{_NUMBER_WITH_UNIT_PATTERN}(?:(?:,| and)? ?{_NUMBER_WITH_UNIT_PATTERN})*"
)
_ISO_8601_PATTERN: Final = rf"P((?:{_NUMBER_PATTERN}[DW])*)(?:T((?:{_NUMBER_PATTERN}[HMS])+))?"
_HH_MM_SS_PATTERN: Final = r"([0-9]+):([0-5][0-9]):([0-5][0-9](?:\.[0-9]+)?)"

_AMBIGUOUS_DURATION_HINTS: Final = (
    (r"-.*", "it is negative"),
    (r"[0-9]+:[0-9]+", "hours or minutes? Use 1h30m or 1m30s"),
    (
        r"(?:.*[^0-9])?[1-9][0-9]{0,2},[0-9]{3}(?![0-9]).*",
        "thousands or a fraction? Leave out the comma",
    ),
    (r"(?:[0-9.,]+ ?[DdWw],? ?)*[0-9.,]+ ?M", "minutes or months? Use 5min, or days"),
    (
        r"(?ai)P[^T]*[0-9][MY].*|.*[0-9] ?(?:mon?|months?|y|yrs?|years?)\b.*",
        "months and years vary in length, so use days",
    ),
)
"""Patterns of ambiguous or invalid durations, each with a hint on what to write instead."""


def normalize_duration_text(text: str) -> str:
    """Return ``text`` trimmed, with single spaces and plain minus signs."""
    return " ".join(trim_whitespace(text).translate(_DASH_TRANSLATION).split())


def parse_duration_s(text: str) -> float:
    """Parse a duration in seconds: ``30``, ``1.5``, ``90s``, ``1h30m``, ``3m 05s``, ``2 hours``.

    Raises:
        ValueError: The text is not a duration, or is ambiguous.

    """
    normalized = normalize_duration_text(text)
    if usual := re.fullmatch(_SIMPLE_DURATION_PATTERN, normalized):
        seconds = float(Decimal(usual[1]) * _SECONDS_BY_UNIT_NAME[usual[2] or "s"])
    elif remedy := find_ambiguity_hint(normalized):
        raise ValueError(f"{text!r} is not a length of time: {remedy}")
    else:
        seconds = _parse_seconds(_with_unit_suffixes(normalized))
    if not math.isfinite(seconds):
        raise ValueError(f"{text!r} is not a length of time; {DURATION_FORMAT_HINT}")
    return seconds


def find_ambiguity_hint(text: str) -> str:
    """Return a hint if ``text`` is an ambiguous or negative duration; otherwise return ""."""
    return next(
        (remedy for doubt, remedy in _AMBIGUOUS_DURATION_HINTS if re.fullmatch(doubt, text)), ""
    )


def _with_unit_suffixes(text: str) -> str:
    """Rewrite ``PT5M`` or ``1:30:00`` with unit suffixes; return any other text unchanged."""
    if found := re.fullmatch(_ISO_8601_PATTERN, text, _REGEX_FLAGS):
        return "".join(part or "" for part in found.groups()).lower()
    if found := re.fullmatch(_HH_MM_SS_PATTERN, text):
        return "{}h{}m{}s".format(*found.groups())
    return text


def _parse_seconds(text: str) -> float:
    """Return the duration in seconds; NaN or infinity if the text is not a valid duration."""
    if re.fullmatch(_COMPOUND_DURATION_PATTERN, text, _REGEX_FLAGS):
        found = re.findall(_NUMBER_WITH_UNIT_PATTERN, text, _REGEX_FLAGS)
        parts = [(number.replace(",", "."), unit.lower()) for number, unit in found]
        if all(unit in _SECONDS_BY_UNIT_NAME for _, unit in parts):
            return float(
                sum(Decimal(number) * _SECONDS_BY_UNIT_NAME[unit] for number, unit in parts)
            )
        return math.nan
    try:
        return float(text.replace(",", "."))
    except ValueError:
        return math.nan
