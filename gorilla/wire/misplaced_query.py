"""Rejects input sent in the query by mistake: body fields, or a lock name's part after ``?``."""

import re
from collections.abc import Callable
from functools import partial
from typing import TypeVar

from typing_extensions import override

from gorilla import keep_old_names
from gorilla.wire.fields import JsonBodyParser, ValidationErrors

T = TypeVar("T")


def body_parser_for_query(
    query: str, *, path_ends_with_lock: bool = False
) -> Callable[[bytes, ValidationErrors], JsonBodyParser]:
    """Return a body parser that rejects misplaced input in an otherwise ignored ``query``.

    ``path_ends_with_lock`` is True if the path ends with the name of a lock.
    """
    # Only a month, a date or a path counts as part of a name, because programs also send flags and
    # cache-busting numbers.
    is_name = path_ends_with_lock and bool(re.fullmatch(r"\d{4}(?:-\d\d){1,2}|[^=/]*/[^=]*", query))
    return partial(_BodyWithQuery, query, is_name=is_name)


class _BodyWithQuery(JsonBodyParser):
    """The body of a request that also has a query.

    A body field that appears in the query is rejected, not ignored. Anything else in the query,
    like the parameters that proxies and tracers add, is left alone.
    """

    __slots__ = ("_query_names",)

    def __init__(self, query: str, body: bytes, errors: ValidationErrors, *, is_name: bool) -> None:
        """Parse a body; ``is_name`` means that the raw ``query`` looks like part of a lock name."""
        super().__init__(body, errors)
        if is_name:
            errors.add("resource", "ends at the ? in the path: write a ? in a name as %3F")
        self._query_names = {pair.partition("=")[0] for pair in query.split("&")}

    @override
    def required(self, field: str, rule: Callable[[bytes], T]) -> T | None:
        return None if self._reject_if_in_query(field) else super().required(field, rule)

    @override
    def optional(self, field: str, rule: Callable[[bytes], T], default: T) -> T:
        return (
            default if self._reject_if_in_query(field) else super().optional(field, rule, default)
        )

    def _reject_if_in_query(self, field: str) -> bool:
        if field not in self._query_names:
            return False
        self.unconsumed.pop(field, None)
        self._errors.add(field, "belongs in the JSON body, not in the query")
        return True


keep_old_names(__name__)
