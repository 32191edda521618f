"""Numbered keys and ``keepToken``, from the request to the lock table."""

import asyncio

import pytest

from gorilla.domain.versions import KEPT_GROUP_SECRETS_LEVEL
from gorilla.wire.idempotency import number_key
from tests.support.api.direct import ask, request_json
from tests.support.domain.builders import raised
from tests.support.service.node import Node, on_virtual_time

JOB = {"owner": "job", "timeout": 60, "reuse": False}


def key(number):
    # The first part is the same in every call, which a client that is written by hand may do.
    return number_key("k", "s" * 24, number)


@on_virtual_time
async def test_two_calls_in_one_slot_are_two_jobs():
    node = Node(table=raised())
    first = await ask(node, "POST", "locks/db", key(1), **JOB)
    retry = await ask(node, "POST", "locks/db", key(1), **JOB)
    second = await ask(node, "POST", "locks/db", key(2), **JOB)
    late = await ask(node, "POST", "locks/db", key(1), **JOB)

    assert retry.json["token"] == first.json["token"]
    assert retry.headers["idempotency-replayed"] == "true"
    assert second.json["code"] == "lock_held"
    assert (late.status, late.json["code"]) == (409, "request_superseded")


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("POST", "locks/db", {**JOB, "wait": 5}),
        ("POST", "locks", {**JOB, "resources": ["a", "b"]}),
        ("PUT", "locks/db/token", {"timeout": 60}),
        ("DELETE", "locks/db/token", {}),
        ("PUT", "groups/token", {"timeout": 60}),
        ("DELETE", "groups/token", {}),
        ("POST", "sessions", {"owner": "job", "ttl": 60}),
        ("PUT", "sessions/id", {}),
        ("DELETE", "sessions/id", {}),
        ("PUT", "locks/db/token/checkpoint", {"checkpoint": 1}),
        ("DELETE", "checkpoints/db", {}),
    ],
)
@on_virtual_time
async def test_a_superseded_write_is_reported_as_such(method, path, body):
    node = Node(table=raised())
    await ask(node, "POST", "locks/other", key(2), **JOB)

    assert (await ask(node, method, path, key(1), **body)).json["code"] == "request_superseded"


@on_virtual_time
async def test_an_operation_of_a_batch_and_a_single_call_share_their_slot():
    node = Node(table=raised())
    first = await ask(node, "POST", "locks/db", key(2), **JOB)
    operation = {"method": "POST", "path": "/api/v1/locks/db", "body": JOB}
    operations = [operation | {"idempotencyKey": key(number)} for number in (1, 2)]

    late, retry = (await request_json(node, "POST", "batch", operations=operations))["results"]

    assert late["body"]["code"] == "request_superseded"
    assert retry["body"]["token"] == first.json["token"]


@on_virtual_time
async def test_an_extension_that_keeps_the_token_can_be_repeated_and_ends_with_the_release():
    node = Node()  # any cluster version will do
    lock = await request_json(node, "POST", "locks/db", owner="job", timeout=60)
    path = f"locks/db/{lock['token']}"
    for pause_s in (50, 0, 50):
        await asyncio.sleep(pause_s)
        extended = await request_json(node, "PUT", path, timeout=60, keepToken=True)
        assert (extended["token"], extended["timeout"]) == (lock["token"], 60)

    await request_json(node, "DELETE", path)
    assert (await ask(node, "PUT", path, timeout=60, keepToken=True)).status == 404


@pytest.mark.parametrize("more", [{}, {"keepToken": False}])
@on_virtual_time
async def test_an_extension_replaces_the_token_by_default(more):
    node = Node(table=raised())
    path = "locks/db/" + (await request_json(node, "POST", "locks/db", **JOB))["token"]
    await request_json(node, "PUT", path, timeout=60, **more)

    assert (await ask(node, "GET", path)).status == 404


@on_virtual_time
async def test_a_partly_released_group_keeps_every_remaining_token():
    node = Node(table=raised())
    group = await request_json(node, "POST", "locks", resources=["a", "b", "c"], **JOB)
    a, b, c = (lock["token"] for lock in group["locks"])
    await request_json(node, "DELETE", f"locks/a/{a}")
    c = (await request_json(node, "PUT", f"locks/c/{c}", timeout=60))["token"]

    path = f"groups/{group['group']}"
    for _ in range(2):
        extended = await request_json(node, "PUT", path, timeout=90, keepToken=True)
        assert extended["group"] == group["group"]
        assert [(one["token"], one["timeout"]) for one in extended["locks"]] == [(b, 90), (c, 90)]


@on_virtual_time
async def test_a_group_keeps_its_tokens_only_in_a_finalised_cluster():
    node = Node(table=raised(KEPT_GROUP_SECRETS_LEVEL - 1))
    group = await request_json(node, "POST", "locks", resources=["a", "b"], **JOB)

    refused = await ask(node, "PUT", f"groups/{group['group']}", timeout=90, keepToken=True)

    assert refused.json["code"] == "upgrade_unfinished"
