"""The request header that lists outer holds: locks held by the requester's parent processes.

These holds end only after the requesting program has exited. So their holders wait for the request
too, and deadlock detection must take that into account.
"""

import re
from collections.abc import Sequence
from datetime import datetime
from typing import Final
from urllib.parse import quote, unquote

from gorilla.wire.fields import FieldRuleError, validate_name_text
from gorilla.wire.times import datetime_to_ms

OUTER_HOLDS_HEADER: Final = "Gorilla-Outer-Holds"

HOLDS_MAX: Final = 64
HEADER_CHARS_MAX: Final = 3_072
"""Longest header value; load balancers commonly allow 8 KiB for all headers together."""

HoldReference = tuple[str, int, str]
"""Identifies a hold by its ``resource``, ``fencingToken`` and ``createdAt``. The time distinguishes
it from a hold with the same fencing token in another cluster."""

_HOLD_ITEM_REGEX: Final = re.compile(
    r"([!-:<-~]+);([1-9]\d{0,15});(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)", re.ASCII
)

_FORMAT_MESSAGE: Final = (
    "must be a list of RESOURCE;FENCING_TOKEN;CREATED_AT, separated by commas, with each resource "
    "percent-encoded, such as accounts%2F7;41;2025-05-04T10:11:12"
)


def format_outer_holds(holds: Sequence[HoldReference]) -> str:
    """Format ``holds`` as the header value, outermost first; drop the outermost if too long."""
    items = [f"{quote(lock, safe='')};{token};{at}" for lock, token, at in holds[-HOLDS_MAX:]]
    while len(",".join(items)) > HEADER_CHARS_MAX:
        del items[0]
    return ",".join(items)


def parse_outer_holds(text: str) -> tuple[tuple[str, int, int], ...]:
    """Parse the header into each hold's lock, fencing token and grant time (Unix seconds)."""
    items = [item.strip() for item in text.split(",") if item.strip()]
    if len(text) > HEADER_CHARS_MAX or len(items) > HOLDS_MAX:
        raise FieldRuleError(
            f"must name at most {HOLDS_MAX} holds in {HEADER_CHARS_MAX} characters"
        )
    return tuple(map(_parse_hold, items))


def _parse_hold(item: str) -> tuple[str, int, int]:
    found = _HOLD_ITEM_REGEX.fullmatch(item)
    if found is None:
        raise FieldRuleError(_FORMAT_MESSAGE)
    try:
        lock, at = unquote(found[1], errors="strict"), datetime.fromisoformat(f"{found[3]}Z")
    except ValueError as error:
        raise FieldRuleError(_FORMAT_MESSAGE) from error
    return validate_name_text(lock), int(found[2]), datetime_to_ms(at) // 1_000
