"""The formatting of durations and timestamps; ``forms.tsv`` covers their parsing."""

import time
from datetime import UTC, datetime, timedelta

import pytest
from hypothesis import given, strategies as st

from gorilla.cli.terminal.instants import format_instant, parse_moment
from gorilla.cli.terminal.times import format_api_timestamp, seconds_between
from gorilla.text.quantities import format_duration
from gorilla.values.durations import parse_duration_s
from gorilla.wire.history import parse_timestamp_ms as wire_instant_of

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


@given(st.datetimes(datetime(1000, 1, 1), datetime(9999, 12, 31), timezones=st.just(UTC)))  # noqa: DTZ001 - the zone is given beside
def test_api_parses_a_formatted_time_to_the_same_millisecond(moment):
    assert wire_instant_of(format_api_timestamp(moment)) == (moment - EPOCH) // timedelta(
        milliseconds=1
    )


@pytest.mark.parametrize(
    ("seconds", "said"),
    [
        (-1, "0s"),
        (0, "0s"),
        (0.04, "0s"),
        (4.16, "4.2s"),
        (9.96, "10s"),
        (59.6, "1m 00s"),
        (185, "3m 05s"),
        (3_599.9, "1h 00m"),
        (8_040, "2h 14m"),
        (273_600, "3d 04h"),
    ],
)
def test_duration_is_formatted_with_at_most_two_units(seconds, said):
    assert format_duration(seconds) == said


@given(st.floats(0, 10**9))
def test_formatted_duration_can_be_parsed_again(seconds):
    assert format_duration(parse_duration_s(format_duration(seconds))) == format_duration(seconds)


@pytest.fixture
def clocks(monkeypatch):
    """Return a function that sets the local time zone for the test."""

    def set_to(zone: str) -> None:
        monkeypatch.setenv("TZ", zone)
        time.tzset()

    yield set_to
    monkeypatch.undo()
    time.tzset()


@pytest.mark.parametrize(
    ("moment", "said"),
    [
        ("2026-12-18 05:08", "2026-12-18 05:08:00 UTC (2026-12-18 06:08:00+01:00 here)"),
        ("2026-07-18 23:08", "2026-07-18 23:08:00 UTC (2026-07-19 01:08:00+02:00 here)"),
        # The same local time occurs twice when daylight saving time ends.
        ("2026-10-25 00:30", "2026-10-25 00:30:00 UTC (2026-10-25 02:30:00+02:00 here)"),
        ("2026-10-25 01:30", "2026-10-25 01:30:00 UTC (2026-10-25 02:30:00+01:00 here)"),
        ("9999-12-31 23:30", "9999-12-31 23:30:00 UTC"),
    ],
)
def test_instant_is_formatted_in_utc_and_local_time(clocks, moment, said):
    clocks("CET-1CEST,M3.5.0,M10.5.0/3")

    told_ = format_instant(parse_moment(moment, EPOCH).begins)
    here = told_.partition("(")[2].removesuffix(" here)")

    assert told_ == said
    assert not here or parse_moment(here, EPOCH).begins == parse_moment(moment, EPOCH).begins


def test_local_time_is_omitted_in_the_utc_zone(clocks):
    clocks("UTC")

    assert format_instant(EPOCH) == "1970-01-01 00:00:00 UTC"


def test_seconds_between_timestamps_in_the_wrong_order_is_zero():
    assert seconds_between("2025-05-04T10:11:12", "2025-05-04T10:11:10") == 0
    assert seconds_between("2025-05-04T10:11:12", "2025-05-04T10:12:12") == 60
