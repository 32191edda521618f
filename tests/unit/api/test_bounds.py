"""Responses stay readable at the limits, and for data that earlier releases stored beyond them."""

import io
import json
from urllib.parse import quote

import pytest
import yaml

from gorilla.cli.terminal.output import Output
from gorilla.client import AsyncClient
from gorilla.client.calls import access
from gorilla.domain.access import Right
from gorilla.service.access.authentication import AccessMode
from tests.support.api.access import ALL, grant, guarded_api
from tests.support.service.acquiring import request_lock

GROWS_IN_NFC = quote("\u0958" * 200)
"""A name that has 400 characters in NFC."""


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("DELETE", f"locks/{GROWS_IN_NFC}/token", None),
        ("DELETE", f"locks/{GROWS_IN_NFC}?reason=stuck", None),
        ("POST", f"locks/{GROWS_IN_NFC}/lift-gap", {"owner": "a", "reason": "b"}),
        ("DELETE", f"policies?prefix={GROWS_IN_NFC}", None),
    ],
    ids=["release", "force", "gap", "policy"],
)
async def test_a_name_that_exceeds_the_length_limit_after_nfc_normalisation_returns_404(
    method, path, body
):
    async with guarded_api(AccessMode.OPEN) as api:
        answered = await api.ask(None, method, f"/api/v1/{path}", json=body)

    assert answered.status == 404


@pytest.mark.parametrize("levels", [200, 201, 2_000])
async def test_deeply_nested_metadata_stored_by_an_earlier_release_is_listed_in_full(levels):
    stored = "[" * levels + "]" * levels
    async with guarded_api(AccessMode.OPEN) as api:
        await request_lock(
            api.node.locks, lock="a", holder="o", ttl_ms=60_000, metadata=stored.encode()
        )
        async with AsyncClient(api.api.base_url) as client:
            locks = [lock async for lock in client.list_locks()]

    for form, read in (("json", json.loads), ("yaml", yaml.safe_load)):
        out = io.StringIO()
        Output(form, stdout=out).show(locks)
        (lock,) = read(out.getvalue())
        assert lock["metadata"] == (json.loads(stored) if levels <= 200 else [stored])


async def test_access_tokens_are_paginated_only_when_a_limit_is_given(monkeypatch):
    monkeypatch.setattr(access, "TOKEN_PAGE_SIZE", 20)
    names = [f"t{number:02}" for number in range(60)]
    async with guarded_api() as api:
        await api.allow("t03-hidden", grant(ALL))
        for name in names:
            await api.allow(name, grant(Right.OPERATE, prefixes=("a/",)))

        whole = await api.ask("t00", "GET", "/api/v1/access/tokens")
        page = await api.ask("t00", "GET", "/api/v1/access/tokens?limit=2&cursor=t03")
        async with AsyncClient(api.api.base_url, token=api.tokens["t00"]) as client:
            followed = await client.tokens.list()

    assert [one["name"] for one in whole.json["tokens"]] == names
    assert "cursor" not in whole.json
    assert [one["name"] for one in page.json["tokens"]] == ["t04", "t05"]
    assert page.json["cursor"] == "t05"
    assert [one.name for one in followed.tokens] == names
