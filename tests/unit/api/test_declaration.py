"""What a route declaration implies, and which declarations are rejected."""

import json
from typing import Annotated, Any

import pytest
from msgspec import UNSET, UnsetType

from gorilla.api.calls import ApiCall
from gorilla.api.declaration import (
    OPERATE_PERMISSION,
    PUBLIC_PERMISSION,
    READ_NAMED_LOCK_PERMISSION,
    READ_SOME_LOCKS_PERMISSION,
    ArgumentReader,
    PermissionScope,
    RequiredPermission,
    RouteDeclarationError,
    RouteGroup,
    route,
)
from gorilla.api.document.openapi import build_openapi_document
from gorilla.api.run_outcomes import FAILED_FLAG_PARAMETER
from gorilla.domain.access import Right
from gorilla.wire.bodies import Owner, WireBody
from gorilla.wire.lock_requests import RequestedSeconds
from gorilla.wire.problems import InvalidFieldsError
from tests.support.api.direct import make_request

BREAK = RequiredPermission(Right.BREAK, PermissionScope.LOCK)


class ParkBody(WireBody, frozen=True, kw_only=True):
    owner: Owner
    how_long: RequestedSeconds | UnsetType = UNSET


class ParkedBody(WireBody, frozen=True, kw_only=True):
    arguments: tuple[Any, ...]


class StayBody(WireBody, frozen=True, kw_only=True):
    how_long: RequestedSeconds = 30


class Parking(RouteGroup):
    tag = "locks"

    @route("POST", "/park/{resource}", "park", BREAK, query=(FAILED_FLAG_PARAMETER,), body=ParkBody)
    async def park(self, call, resource, failed, owner, how_long_ms=7, key=None) -> ParkedBody:
        """Park a lock.

        It stays
        where it is.

        Returns:
            It is parked.
        """
        return ParkedBody(arguments=(resource, failed, owner, how_long_ms, key and key.key))


async def call_park_route(resource, query, body, key=None):
    [declared] = Parking().bound_routes()
    path = f"/park/{resource}"
    answer = await ApiCall(
        make_request("POST", path, body, key), declared, path, (resource,), query
    ).respond()
    return json.loads(answer.content)["arguments"]


async def empty_handler(self, call) -> None:
    pass


async def test_a_handler_gets_parsed_arguments_or_their_defaults():
    full = await call_park_route("a%2Fb", "failed=true", {"owner": "ann", "howLong": 1.5}, "k")

    assert full == ["a/b", True, "ann", 1_500, "k"]
    assert await call_park_route("a", "", {"owner": "ann"}) == ["a", False, "ann", 7, None]


async def test_all_validation_errors_are_reported_at_once_in_argument_order():
    with pytest.raises(InvalidFieldsError) as raised:
        await call_park_route("%ff", "x=1&failed=2", {"y": 1, "howLong": 0}, "ü")

    named = [error.field for error in raised.value.errors]
    assert named == ["resource", "failed", "x", "owner", "howLong", "Idempotency-Key", "y"]


def test_the_openapi_document_and_auditing_are_derived_from_the_route_declaration():
    [declared] = Parking.declared_routes()

    shown = build_openapi_document([declared], "1")["paths"]["/park/{resource}"]["post"]

    assert declared.is_audited
    assert (shown["summary"], shown["description"]) == ("Park a lock", "It stays where it is.")
    assert shown["responses"]["200"]["description"] == "It is parked."
    assert [one["name"] for one in shown["parameters"]] == ["resource", "failed", "Idempotency-Key"]
    assert {"401", "403", "413", "415"} <= set(shown["responses"])


def test_a_route_without_a_declared_permission_cannot_be_registered():
    with pytest.raises(TypeError, match="permission"):
        route("GET", "/x", "x")
    with pytest.raises(RouteDeclarationError, match="must declare the right"):
        route("GET", "/x", "x", None)(empty_handler)


@pytest.mark.parametrize(
    ("method", "path", "permission", "more", "fault"),
    [
        ("POST", "/x", PUBLIC_PERMISSION, {}, "needs a right"),
        ("GET", "/x", READ_NAMED_LOCK_PERMISSION, {}, "lock in its path"),
        ("POST", "/x/{resource}", RequiredPermission(Right.BREAK), {}, "right to any other lock"),
        ("GET", "/x/{resource}", READ_SOME_LOCKS_PERMISSION, {}, "right to any other lock"),
        ("POST", "/x", OPERATE_PERMISSION, {"in_batch": True}, "can't be in a batch"),
        ("GET", "/x/{colour}", READ_SOME_LOCKS_PERMISSION, {}, "unknown parameters"),
        (
            "GET",
            "/x",
            READ_SOME_LOCKS_PERMISSION,
            {"query": (FAILED_FLAG_PARAMETER,)},
            "does not read",
        ),
        ("POST", "/x", READ_SOME_LOCKS_PERMISSION, {"body": ParkBody}, "does not read"),
        ("POST", "/x", READ_SOME_LOCKS_PERMISSION, {"body": ParkedBody}, "has no rule"),
    ],
)
def test_an_inconsistent_declaration_is_rejected(method, path, permission, more, fault):
    with pytest.raises(RouteDeclarationError, match=fault):
        route(method, path, "x", permission, **more)(empty_handler)


def test_a_handler_argument_without_a_declaration_or_a_reader_is_rejected():
    async def plain(self, call, colour) -> None:
        pass

    async def read(self, call, colour: Annotated[str, ArgumentReader(empty_handler)]) -> None:
        pass

    route("GET", "/x", "x", READ_SOME_LOCKS_PERMISSION)(read)
    with pytest.raises(RouteDeclarationError, match="colour is not declared"):
        route("GET", "/x", "x", READ_SOME_LOCKS_PERMISSION)(plain)


def test_a_default_that_would_be_ignored_is_refused():
    async def fail(self, call, failed=True) -> None:
        pass

    async def stay(self, call, how_long_ms) -> None:
        pass

    with pytest.raises(
        RouteDeclarationError, match="default of failed belongs in its RequestParameter"
    ):
        route("GET", "/x", "x", READ_SOME_LOCKS_PERMISSION, query=(FAILED_FLAG_PARAMETER,))(fail)
    with pytest.raises(RouteDeclarationError, match="default of how_long belongs at the handler"):
        route("POST", "/x", "x", OPERATE_PERMISSION, body=StayBody)(stay)
