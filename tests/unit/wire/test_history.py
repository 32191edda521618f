"""Parsing and formatting of the history's timestamps and cursors."""

import re

import pytest
from hypothesis import given, strategies as st

from gorilla.wire.fields import FieldRuleError
from gorilla.wire.history import (
    TIME_PATTERN,
    format_history_cursor,
    parse_history_cursor,
    parse_timestamp_ms,
)
from gorilla.wire.times import format_timestamp

T_MS = 1_746_353_472_000
"""2025-05-04T10:11:12 in UTC."""


@pytest.mark.parametrize(
    ("text", "instant_ms"),
    [
        ("2025-05-04T10:11:12", T_MS),
        ("2025-05-04T10:11:12Z", T_MS),
        ("2025-05-04T10:11:12.5", T_MS + 500),
        ("2025-05-04T10:11:12.0459Z", T_MS + 45),
        ("2025-05-04T10:11:12.123456789+00:00", T_MS + 123),
        ("2025-05-04T12:11:12+02:00", T_MS),
        ("2025-05-04T12:11:12 02:00", T_MS),
        ("2025-05-04T04:41:12-05:30", T_MS),
        ("1969-12-31T23:59:59", -1_000),
        ("2000-02-29T00:00:00", 951_782_400_000),
        ("9999-12-31T23:59:59-23:59", 253_402_387_139_000),
    ],
)
def test_a_timestamp_without_an_offset_is_parsed_as_utc(text: str, instant_ms: int) -> None:
    assert parse_timestamp_ms(text) == instant_ms


@pytest.mark.parametrize(
    "text",
    [
        "",
        "03:12",
        "2025-05-04",
        "2025-05-04 10:11:12",
        "2025-05-04T10:11",
        "2025-13-04T10:11:12",
        "2025-02-29T10:11:12",
        "2100-02-29T10:11:12",
        "2025-04-31T10:11:12",
        "2025-05-04T24:00:00",
        "2025-05-04T10:11:60",
        "2025-05-04T10:11:12z",
        "2025-05-04T10:11:12.",
        "2025-05-04T10:11:12+2",
        "2025-05-04T10:11:12\n",
        "٢٠٢٥-05-04T10:11:12",
        "0000-05-04T10:11:12",
        "now",
    ],
)
def test_an_invalid_timestamp_is_rejected_with_an_example(text: str) -> None:
    with pytest.raises(FieldRuleError, match="like 2025-05-04T10:11:12"):
        parse_timestamp_ms(text)


@given(st.from_regex(re.compile(TIME_PATTERN, re.ASCII), fullmatch=True).map(str.strip))
def test_every_timestamp_that_the_openapi_schema_allows_is_parsed(text: str) -> None:
    assert isinstance(parse_timestamp_ms(text), int)


@given(st.integers(0, 253_402_300_799))
def test_a_timestamp_from_a_response_can_be_used_in_a_query(second: int) -> None:
    assert parse_timestamp_ms(format_timestamp(second * 1_000)) == second * 1_000


def test_a_cursor_round_trips_and_malformed_ones_are_rejected() -> None:
    assert parse_history_cursor(format_history_cursor((T_MS, 17))) == (T_MS, 17)
    for text in ("", "1", "1.", ".1", "-1.2", "1.2.3", "1." + "9" * 17):
        with pytest.raises(FieldRuleError, match="unchanged"):
            parse_history_cursor(text)
