"""Finds fields of a body that were put into the query by mistake."""

from collections.abc import Callable
from functools import partial
from typing import TypeVar

from typing_extensions import override

from gorilla.wire.fields import Body, Errors

T = TypeVar("T")


def beside_query(query: str) -> Callable[[bytes, Errors], Body]:
    """Return a reader of bodies, for a request with a ``query`` that is otherwise ignored."""
    return partial(_BodyBesideQuery, query)


class _BodyBesideQuery(Body):
    """The body of a request that also has a query.

    A field of the body that is in the query is refused, not ignored. Anything else in the query,
    like the parameters that proxies and tracers add, is left alone.
    """

    __slots__ = ("_astray",)

    def __init__(self, query: str, body: bytes, errors: Errors) -> None:
        """Read a body. ``query`` is the query as it was sent; the rest is as for any body."""
        super().__init__(body, errors)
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
