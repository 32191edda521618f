"""The API document is the same for every API of a process: tests make it once."""

from functools import cache
from typing import Any

from gorilla.api.routes.pages import Documents

_describe = Documents.describe


class _Described:
    """Stands for the routes of one version: equal where their operations are."""

    def __init__(self, routes: Any, version: str) -> None:
        self.routes = routes
        self.key = (version, *(route.operation_id for route in routes))

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Described) and self.key == other.key

    def __hash__(self) -> int:
        return hash(self.key)


@cache
def _made(described: _Described) -> Documents:
    made = Documents.__new__(Documents)
    _describe(made, described.routes, described.key[0])
    return made


def describe(self: Documents, routes: Any, version: str) -> None:
    """Take what was made for the first API with these routes."""
    vars(self).update(vars(_made(_Described(routes, version))))


def once() -> None:
    """Let all APIs of this process share one document."""
    Documents.describe = describe
