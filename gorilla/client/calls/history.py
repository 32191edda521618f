"""Builds the API calls that read the history of holds and waits."""

from collections.abc import Callable

from gorilla import keep_old_names
from gorilla.client.calls.call import Call, build_read_call
from gorilla.client.calls.options import HistoryQuery, format_time_argument
from gorilla.wire.history import HistoryBody, HoldEntryBody, WaitEntryBody

Entry = HoldEntryBody | WaitEntryBody


def list_page(query: HistoryQuery, limit: int | None, cursor: str | None) -> Call[HistoryBody]:
    """Request a page of history entries, newest first.

    Raises:
        TypeError: ``query`` has an unknown filter.
        ValueError: A ``datetime`` has no time zone.

    """
    unknown = query.keys() - HistoryQuery.__annotations__.keys()
    if unknown:
        raise TypeError(f"unknown filters of the history: {', '.join(unknown)}")
    moments = {
        "at": format_time_argument("at", query.get("at")),
        "from": format_time_argument("since", query.get("since")),
        "to": format_time_argument("until", query.get("until")),
    }
    others = {
        "resource": query.get("resource"),
        "owner": query.get("owner"),
        "prefix": query.get("prefix"),
        "ended": query.get("ended"),
        "outcome": query.get("outcome"),
        "kind": query.get("kind"),
    }
    parameters = {**others, **moments, "limit": limit, "cursor": cursor}
    return build_read_call("/api/v1/history", HistoryBody, parameters)


def make_page_call_builder(
    query: HistoryQuery, limit: int | None
) -> Callable[[str | None], Call[HistoryBody]]:
    """Return a function that builds the call for the page at a given cursor."""
    list_page(query, limit, None)
    return lambda cursor: list_page(query, limit, cursor)


def split_items_and_cursor(body: HistoryBody) -> tuple[tuple[Entry, ...], str | None]:
    """Return the entries of a page, and the cursor of the next page."""
    return body.entries, body.cursor


keep_old_names(__name__)
