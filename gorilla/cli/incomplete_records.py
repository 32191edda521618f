"""The warning that the history or the audit trail does not reach back to the requested time."""

from datetime import datetime
from typing import Final

from msgspec import UNSET, UnsetType

from gorilla.cli.terminal.times import format_timestamp, parse_timestamp

_PRUNING_UNKNOWN_WARNING: Final = (
    "This node's release does not report how far {source_name} was pruned: "
    "older entries may have been "
    "deleted."
)


def format_incompleteness_warning(
    source_name: str, since: str | UnsetType | None, begins: datetime | None
) -> str:
    """Return a warning if the records may not cover the requested period, or else "".

    Args:
        since: The time from which ``source_name`` is complete, as a node reports it.
        begins: The start of the requested period, if it has one.

    """
    if since is UNSET:
        return _PRUNING_UNKNOWN_WARNING.format(source_name=source_name)
    # Timestamps have whole seconds, so the complete records may start anywhere within that second.
    if since is None or (begins and begins.replace(microsecond=0) > parse_timestamp(since)):
        return ""
    return f"Before {format_timestamp(since)} UTC, {source_name} may be incomplete."
