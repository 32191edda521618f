"""The cache of parsed acquire bodies does not change what a request means."""

from typing import Any

import msgspec
import pytest

from gorilla.api import acquires
from gorilla.api.app import Api
from tests.support.api.direct import make_request
from tests.support.api.server import ApiResponse, dependencies
from tests.support.service.node import Node, on_virtual_time

BODY = {"owner": "job", "timeout": 60}


class AcquireClient:
    def __init__(self) -> None:
        self.api = Api(dependencies(Node()))

    async def post(self, lock: str, body: object = BODY, key: str | None = None) -> Any:
        request = make_request("POST", f"/api/v1/locks/{lock}", body, key)
        request.admit = lambda **_: None
        answer = await self.api.handle(request)
        return ApiResponse(answer.status, {}, answer.content).json


@on_virtual_time
async def test_the_request_body_cache_does_not_reuse_the_lock_name_or_idempotency_key():
    asker = AcquireClient()
    first = await asker.post("a", key="k")

    assert (await asker.post("b"))["resource"] == "b"
    assert await asker.post("a", key="k") == first
    await asker.post("a", BODY | {"timeout": 5})
    assert (await asker.post("a", BODY | {"timeout": 5}, "k"))["code"] == "idempotency_conflict"


@on_virtual_time
async def test_identical_acquires_with_reuse_off_exclude_each_other_despite_the_body_cache():
    asker, body = AcquireClient(), BODY | {"reuse": False}

    assert [(await asker.post(lock, body))["owner"] for lock in "abc"] == ["job"] * 3
    assert (await asker.post("b", body))["code"] == "lock_held"


@pytest.mark.parametrize(
    ("lock", "body", "field"),
    [
        ("a", BODY | {"timeout": 0}, "timeout"),
        ("a", BODY | {"other": 1}, "other"),
        ("a?timeout=5", BODY, "timeout"),
        ("a%0A", BODY, "resource"),
    ],
)
@on_virtual_time
async def test_an_invalid_acquire_is_rejected_every_time_despite_the_cache(lock, body, field):
    asker = AcquireClient()
    await asker.post("known")

    for _ in range(2):
        assert [error["field"] for error in (await asker.post(lock, body))["errors"]] == [field]


@on_virtual_time
async def test_the_body_cache_is_bounded_and_skips_large_bodies(monkeypatch):
    monkeypatch.setattr(acquires, "CACHED_BODIES_MAX", 3)
    asker = AcquireClient()
    route, _ = asker.api.router.find("POST", "/api/v1/locks/a")
    known = route.handler.__self__._reader._parsed_bodies  # type: ignore[attr-defined]

    await asker.post("large", BODY | {"metadata": "x" * 2_000})
    assert not known
    for number in range(10):
        await asker.post(f"lock-{number}", BODY | {"timeout": number + 1})
        assert 1 <= len(known) <= 3


@on_virtual_time
async def test_bodies_that_differ_only_in_their_owners_are_parsed_once_but_kept_apart():
    asker = AcquireClient()
    route, _ = asker.api.router.find("POST", "/api/v1/locks/a")

    for name in "abc":
        assert (await asker.post(name, BODY | {"owner": name}, name))["owner"] == name

    assert len(route.handler.__self__._reader._parsed_bodies) == 1  # type: ignore[attr-defined]
    assert (await asker.post("a", BODY | {"owner": "b"}))["code"] == "lock_held"
    assert (await asker.post("a", BODY | {"owner": "b"}, "a"))["code"] == "idempotency_conflict"


@pytest.mark.parametrize(
    "rest",
    [
        b',"timeout":60}',
        b',"timeout":60,"owner":"last"}',
        b',"timeout":60,\n"owner" :"last"}',
        b',"timeout":60,"\\u006fwner":"last"}',
        b',"timeout":60,"owner":null}',
        b',"timeout":60,"metadata":{"owner":"inner"}}',
        b',"timeout":60,"reason":"\\n"}',
        b' ,"timeout":60}',
    ],
)
@on_virtual_time
async def test_an_acquire_means_the_same_to_a_node_that_has_seen_it_with_other_owners(rest):
    owners = [b"a", b"b", b"", b"x" * 255, b"x" * 256, b"\\u0061", b'a\\"', b"\xc3\xa9", b"\x7f"]
    bodies = [b'{"owner":"%b"%b' % (owner, rest) for owner in owners] + [rest]
    used = AcquireClient()

    for number, body in enumerate(bodies):
        given, expected = [
            await asker.post(f"lock-{number}", msgspec.Raw(body))
            for asker in (used, AcquireClient())
        ]
        for field in ("owner", "metadata", "code", "errors"):
            assert given.get(field) == expected.get(field), body
