"""Finds what is in the query by mistake: fields of a body, or the rest of a name with a ``?``."""

import re
from collections.abc import Callable
from functools import partial
from typing import TypeVar

from typing_extensions import override

from gorilla.wire.fields import Body, Errors

T = TypeVar("T")


def beside_query(query: str, *, is_after_name: bool = False) -> Callable[[bytes, Errors], Body]:
    """Return a reader of bodies, for a request with a ``query`` that is otherwise ignored.

    ``is_after_name`` says that the path ends with the name of a lock.
    """
    # Only a month, a day or a path: programs also send flags, and numbers against caches.
    is_name = is_after_name and bool(re.fullmatch(r"\d{4}(?:-\d\d){1,2}|[^=/]*/[^=]*", query))
    return partial(_BodyBesideQuery, query, is_name=is_name)


class _BodyBesideQuery(Body):
    """The body of a request that also has a query.

    A field of the body that is in the query is refused, not ignored. Anything else in the query,
    like the parameters that proxies and tracers add, is left alone.
    """

    __slots__ = ("_astray",)

    def __init__(self, query: str, body: bytes, errors: Errors, *, is_name: bool) -> None:
        """Read a body. ``query`` is as it was sent; ``is_name``: it seems to end a lock's name."""
        super().__init__(body, errors)
        if is_name:
            errors.add("resource", "ends at the ? in the path: write a ? in a name as %3F")
        self._astray = {pair.partition("=")[0] for pair in query.split("&")}

    @override
    def required(self, field: str, rule: Callable[[bytes], T]) -> T | None:
        return None if self._is_astray(field) else super().required(field, rule)

    @override
    def optional(self, field: str, rule: Callable[[bytes], T], default: T) -> T:
        return default if self._is_astray(field) else super().optional(field, rule, default)

    def _is_astray(self, field: str) -> bool:
        if field not in self._astray:
            return False
        self.untaken.pop(field, None)
        self._errors.add(field, "belongs in the JSON body, not in the query")
        return True
