"""Builds the API calls that summarise or search all held locks."""

from typing import Final

from gorilla import keep_old_names
from gorilla.client.calls.call import Call, build_read_call
from gorilla.wire.overviews import FreeLocksBody, OverviewBody, PrefixListBody, SearchBody

SCAN_TIMEOUT_S: Final = 5.0
"""Time allowed for a node to scan all locks (seconds)."""


def overview(prefix: str | None = None, limit: int | None = None) -> Call[OverviewBody]:
    """Request an overview of the held locks."""
    query = {"prefix": prefix, "limit": limit}
    return build_read_call("/api/v1/overview", OverviewBody, query, wait_s=SCAN_TIMEOUT_S)


def list_prefixes(
    prefix: str | None, limit: int | None, cursor: str | None
) -> Call[PrefixListBody]:
    """Request a page of the lock name prefixes one level below ``prefix``."""
    query = {"prefix": prefix, "limit": limit, "cursor": cursor}
    return build_read_call("/api/v1/prefixes", PrefixListBody, query)


def list_free_locks(prefix: str | None, limit: int | None) -> Call[FreeLocksBody]:
    """Request the free locks that were used recently."""
    query = {"prefix": prefix, "limit": limit}
    return build_read_call("/api/v1/free-locks", FreeLocksBody, query, wait_s=SCAN_TIMEOUT_S)


def search(text: str, limit: int | None = None) -> Call[SearchBody]:
    """Request the held locks whose name, owner or reason contains ``text``."""
    return build_read_call(
        "/api/v1/search", SearchBody, {"q": text, "limit": limit}, wait_s=SCAN_TIMEOUT_S
    )


keep_old_names(__name__)
