"""Builds the API call that reads incidents."""

from gorilla import keep_old_names
from gorilla.client.calls.call import Call, build_read_call
from gorilla.client.calls.options import TimeArgument, format_time_argument
from gorilla.wire.incidents import IncidentsBody


def list_page(
    kind: str | None,
    prefix: str | None,
    since: TimeArgument | None,
    until: TimeArgument | None,
    limit: int | None,
    cursor: str | None,
) -> Call[IncidentsBody]:
    """Request a page of incidents, newest first.

    Raises:
        ValueError: A ``datetime`` has no time zone.

    """
    parameters = {
        "kind": kind,
        "prefix": prefix,
        "from": format_time_argument("since", since),
        "to": format_time_argument("until", until),
        "limit": limit,
        "cursor": cursor,
    }
    return build_read_call("/api/v1/incidents", IncidentsBody, parameters)


keep_old_names(__name__)
