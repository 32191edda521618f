"""Commands warn if the requested time is before the start of the history."""

from datetime import UTC, datetime

import pytest
from msgspec import UNSET

from gorilla.cli.incomplete_records import format_incompleteness_warning

SINCE = "2026-05-04T03:12:00"


def at(second, microsecond=0):
    return datetime(2026, 5, 4, 3, 12, second, microsecond, tzinfo=UTC)


@pytest.mark.parametrize("begins", [None, at(0), at(0, 999_000)])
def test_a_query_that_may_reach_into_pruned_history_gets_a_warning(begins):
    assert "Before 2026-05-04 03:12:00 UTC" in format_incompleteness_warning(
        "the history", SINCE, begins
    )


def test_a_query_after_the_pruning_horizon_gets_no_warning():
    assert format_incompleteness_warning("the history", SINCE, at(1)) == ""
    assert format_incompleteness_warning("the history", None, None) == ""


def test_history_is_not_assumed_complete_if_the_node_reports_no_pruning_horizon():
    assert "may have been deleted" in format_incompleteness_warning("the history", UNSET, at(1))
