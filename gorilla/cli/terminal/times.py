"""Formats durations and timestamps for people, and for the API."""

from datetime import UTC, datetime


def format_api_timestamp(moment: datetime) -> str:
    """Format a time for the API."""
    return moment.astimezone(UTC).replace(tzinfo=None).isoformat(timespec="milliseconds") + "Z"


def wall_clock_now() -> datetime:
    """Return the time on this machine's wall clock, for display only: no lease depends on it."""
    return datetime.now(UTC)  # noqa: TID251 - for "2h ago" of somebody who looks back


def parse_timestamp(stamp: str) -> datetime:
    """Parse a timestamp of the API."""
    return datetime.fromisoformat(stamp).replace(tzinfo=UTC)


def seconds_between(earlier: str, later: str) -> float:
    """Return the seconds between two timestamps of the API; 0 if they are in the wrong order."""
    return max((parse_timestamp(later) - parse_timestamp(earlier)).total_seconds(), 0.0)


def format_timestamp(stamp: str) -> str:
    """Format a timestamp of the API for people: ``2025-05-04 10:11:12``."""
    return stamp.replace("T", " ")
