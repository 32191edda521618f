"""Ids for requests that came without one."""

import secrets
from itertools import count


class RequestIds:
    """A cheap source of ids that are unique among all nodes."""

    __slots__ = ("_numbers", "_prefix")

    def __init__(self) -> None:
        """Start with a random prefix."""
        self._prefix = secrets.token_hex(6)
        self._numbers = count(1)

    def next(self) -> str:
        """Return a new id."""
        return f"{self._prefix}-{next(self._numbers):x}"
