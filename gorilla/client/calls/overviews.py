"""Calls that look at all held locks at once."""

from typing import Final

from gorilla.client.calls.call import Call, read
from gorilla.wire.overviews import FreeLocksBody, OverviewBody, PrefixListBody, SearchBody

LOOK_S: Final = 5.0
"""How long a node may take to go through all locks (seconds)."""


def overview(prefix: str | None = None, limit: int | None = None) -> Call[OverviewBody]:
    """Ask for an overview of the held locks."""
    query = {"prefix": prefix, "limit": limit}
    return read("/api/v1/overview", OverviewBody, query, wait_s=LOOK_S)


def prefixes(prefix: str | None, limit: int | None, cursor: str | None) -> Call[PrefixListBody]:
    """Ask for a page of the prefixes below a prefix."""
    query = {"prefix": prefix, "limit": limit, "cursor": cursor}
    return read("/api/v1/prefixes", PrefixListBody, query)


def free_locks(prefix: str | None, limit: int | None) -> Call[FreeLocksBody]:
    """Request the free locks that were used recently."""
    query = {"prefix": prefix, "limit": limit}
    return read("/api/v1/free-locks", FreeLocksBody, query, wait_s=LOOK_S)


def search(text: str, limit: int | None = None) -> Call[SearchBody]:
    """Ask for the held locks whose name, owner or reason contains a text."""
    return read("/api/v1/search", SearchBody, {"q": text, "limit": limit}, wait_s=LOOK_S)
