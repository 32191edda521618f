"""Fencing tokens rise from restore to restore, whatever the database has forgotten."""

import pytest

from gorilla.domain.limits import FENCING_EPOCH_SIZE
from gorilla.service.errors import ArchiveError
from gorilla.service.snapshots.fencing_floors import fencing_floor

NOW_MS = 1_800_000_000_000
MINUTE_MS = 60_000
YEAR_MS = 365 * 24 * 60 * MINUTE_MS
BUSY = 100_000 * 60
"""The tokens issued in a minute, at a rate that no cluster has reached."""

DUMPS = {
    "never restored": (5, NOW_MS - MINUTE_MS),
    "restored by 0.3.0": (2 * FENCING_EPOCH_SIZE + 5, NOW_MS - MINUTE_MS),
    "ahead of the clock": (2_000 * FENCING_EPOCH_SIZE, NOW_MS - MINUTE_MS),
    "recorded by a clock that was ahead": ((NOW_MS + YEAR_MS) * 1_000, NOW_MS + YEAR_MS),
}


@pytest.mark.parametrize("dump", DUMPS.values(), ids=DUMPS)
def test_fencing_floor_exceeds_all_earlier_tokens_even_with_an_old_database_dump(dump):
    first = fencing_floor([dump], NOW_MS)
    known = [dump, (first, NOW_MS), (first + BUSY, NOW_MS + MINUTE_MS)]
    second = fencing_floor(known, NOW_MS + MINUTE_MS)
    reloaded = fencing_floor([dump], NOW_MS + 2 * MINUTE_MS)

    assert dump[0] + BUSY < first
    assert first + BUSY < second
    assert second + BUSY < reloaded


@pytest.mark.parametrize("now_ms", [0, NOW_MS - YEAR_MS, NOW_MS - 1])
def test_fencing_floor_far_exceeds_recorded_tokens_even_if_the_clock_is_behind(now_ms):
    counter = NOW_MS * 1_000

    assert fencing_floor([(counter, NOW_MS)], now_ms) > counter + FENCING_EPOCH_SIZE


def test_fencing_floor_exceeds_the_token_given_by_the_operator():
    assert fencing_floor([], NOW_MS, 3 * 10**15) > 3 * 10**15


def test_a_clock_that_is_centuries_ahead_is_refused():
    with pytest.raises(ArchiveError, match="clocks"):
        fencing_floor([], NOW_MS + 300 * YEAR_MS)
