"""Iterates over the API's paginated listings."""

from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any, Generic, Protocol, TypeVar

from gorilla import keep_old_names
from gorilla.client.calls import Call
from gorilla.client.core.ports import run_now
from gorilla.client.core.retry import Requester
from gorilla.client.core.runtime import RuntimeProvider

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)
B = TypeVar("B")


class Paginator(Protocol[T_co]):
    """A paginated listing."""

    async def next_page(self) -> tuple[T_co, ...] | None:
        """Return the next page's items, which may be empty; None after the last page."""


class CursorPaginator(Generic[B, T]):
    """Fetches the pages of a listing by following their cursors."""

    def __init__(
        self,
        requester: Requester | RuntimeProvider[Any],
        page: Callable[[str | None], Call[B]],
        read: Callable[[B], tuple[tuple[T, ...], str | None]],
    ) -> None:
        """Start before the first page.

        Args:
            requester: Sends the requests.
            page: Returns the call for the page at a cursor; the cursor of the first page is None.
            read: Returns the items on a page, and the cursor of the next page, if any.

        """
        self._requester = requester
        self._page = page
        self._read = read
        self._cursor: str | None = None
        self._is_over = False

    async def next_page(self) -> tuple[T, ...] | None:
        """Return the next page's items, which may be empty; None after the last page."""
        if self._is_over:
            return None
        body = await self._requester.value(self._page(self._cursor))
        items, self._cursor = self._read(body)
        self._is_over = self._cursor is None
        return items


async def iterate_items(pages: Paginator[T]) -> AsyncIterator[T]:
    """Yield the items of all pages."""
    while (page := await pages.next_page()) is not None:
        for one in page:
            yield one


def iterate_items_blocking(pages: Paginator[T]) -> Iterator[T]:
    """Yield the items of all pages, for the blocking client."""
    while (page := run_now(pages.next_page())) is not None:
        yield from page


keep_old_names(__name__)
