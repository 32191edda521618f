"""Common client mistakes: ``null`` fields, body fields in the query, and unescaped slashes."""

import re
from collections.abc import Iterator
from typing import Any

import msgspec
import pytest

from gorilla.api.declaration import Route
from gorilla.api.router import ESCAPE_SLASH_HINT
from gorilla.wire.problems import ProblemCode
from tests.support.api.cases.caller import expect_bad_fields, expect_problem
from tests.support.api.server import ApiResponse, RunningApi, membership_api, running_api

A_LOCK = {"owner": "anna", "timeout": 30}
NULLABLE_FIELDS = {"metadata"}
"""Fields for which null is a real value."""


def body_field_names(route: Route, *, optional: bool = False) -> set[str]:
    assert route.body is not None
    fields = msgspec.structs.fields(route.body)
    return {one.encode_name for one in fields if not (optional and one.required)}


def routes_with_body(api: RunningApi) -> Iterator[tuple[Route, str]]:
    """Yield each route that has a body, with a path for it that changes nothing in the cluster."""
    for route in api.api.router.routes:
        if route.body is not None:
            query = {"prefix": "x", "dry_run": "true"}
            said = "&".join(f"{name}={query[name]}" for name in query if name in route.query)
            yield route, f"{re.sub('{.*?}', 'x', route.template)}?{said}"


def outcome(answered: ApiResponse) -> tuple[int, str | None]:
    return answered.status, answered.json.get("code") if answered.content else None


async def test_null_for_an_optional_field_equals_an_absent_field_in_every_route() -> None:
    asked = 0
    async with membership_api() as api:
        for route, path in routes_with_body(api):
            example = dict(route.example or {})
            example.pop("reuse", None)  # it would refuse the second request
            left_out = body_field_names(route, optional=True) - example.keys() - NULLABLE_FIELDS
            nulls = dict.fromkeys(left_out)
            headers = {"Gorilla-Machine": str(example.get("machine", "web-1"))}
            plain = await api.ask(route.method, path, json=example, headers=headers)
            with_nulls = await api.ask(
                route.method, path, json={**example, **nulls}, headers=headers
            )

            assert outcome(with_nulls) == outcome(plain), (route.operation_id, with_nulls)
            assert plain.status != 400
            asked += len(nulls)
    assert asked > 15


async def test_null_in_a_batch_operation_equals_an_absent_field() -> None:
    acquire = {
        "method": "POST",
        "path": "/api/v1/locks/a",
        "body": {**A_LOCK, "wait": None, "keepPlace": None, "session": None},
        "idempotencyKey": None,
    }
    look = {"method": "GET", "path": "/api/v1/locks/a/x", "body": None}
    async with running_api() as api:
        answered = await api.ask("POST", "/api/v1/batch", json={"operations": [acquire, look]})

    assert [one["status"] for one in answered.json["results"]] == [200, 404]


async def test_null_in_the_body_of_a_forced_release_equals_an_absent_field() -> None:
    async with running_api() as api:
        await api.ask("POST", "/api/v1/locks/a", json=A_LOCK)
        body = {"reason": "stuck", "by": None, "fencingToken": None}
        forced = await api.ask("DELETE", "/api/v1/locks/a", json=body)
        without = await api.ask("DELETE", "/api/v1/locks/a?reason=stuck", json={"reason": None})

    assert (forced.status, without.status) == (200, 404)


async def test_release_accepts_any_body_and_reads_the_job_outcome_from_it_if_present() -> None:
    form = {"Content-Type": "application/x-www-form-urlencoded"}  # as curl -d sends it
    bodies = [b'{"outcome": "succeeded"}', b"exitCode=0", b"{\xff", b"[1]", b"x" * 70_000]
    seen = []
    async with membership_api() as api:
        for number, body in enumerate(bodies):
            path, labelled = f"/api/v1/locks/{number}", {**A_LOCK, "onceFor": "monday"}
            token = (await api.ask("POST", path, json=labelled)).json["token"]
            released = await api.ask("DELETE", f"{path}/{token}", data=body, headers=form)
            seen.append((released.status, outcome(await api.ask("POST", path, json=labelled))[1]))

    assert seen == [(204, "already_done")] * 2 + [(204, None)] * 3


async def test_null_for_a_required_or_unknown_field_is_rejected() -> None:
    async with membership_api() as api:
        nothing = {"owner": None, "timeout": None, "color": None}
        acquired = await api.ask("POST", "/api/v1/locks/a", json=nothing)
        body = {**A_LOCK, "timeout": None, "session": None}
        without_either = await api.ask("POST", "/api/v1/locks/a", json=body)
        moved = await api.ask("PUT", "/api/v1/cluster/members/n1", json={"peer": None})

    expect_bad_fields(acquired, "owner", "timeout", "color")
    assert [error["message"] for error in acquired.json["errors"][:2]] == ["is required"] * 2
    expect_bad_fields(without_either, "timeout")
    expect_bad_fields(moved, "peer")


async def test_a_body_field_in_the_query_is_rejected_in_every_route() -> None:
    asked = 0
    async with membership_api() as api:
        for route, path in routes_with_body(api):
            for field in body_field_names(route):
                answered = await api.ask(route.method, f"{path}&{field}=5", json=route.example)

                expect_bad_fields(answered, field)
                asked += 1
    assert asked > 40


async def test_the_error_for_a_body_field_in_the_query_says_where_it_belongs() -> None:
    acquire = {"method": "POST", "path": "/api/v1/locks/a?wait=30", "body": A_LOCK}
    async with running_api() as api:
        single = await api.ask("POST", "/api/v1/locks/a?wait=30&timeout=5", json=A_LOCK)
        batch = await api.ask("POST", "/api/v1/batch", json={"operations": [acquire]})
        free = await api.ask("GET", "/api/v1/locks/a")

    expect_bad_fields(single, "timeout", "wait")
    remedy = "wait: belongs in the JSON body, not in the query"
    assert remedy in single.json["detail"]
    assert batch.json["results"][0]["body"]["detail"] == remedy
    assert not free.json["held"]


async def test_an_unescaped_question_mark_does_not_lock_the_truncated_name() -> None:
    async with running_api() as api:
        answered = await api.ask("POST", "/api/v1/locks/report?2026-12", json=A_LOCK)

    [error] = expect_problem(answered, ProblemCode.INVALID_REQUEST)["errors"]
    assert "%3F" in error["message"]


async def test_search_text_is_trimmed_and_a_batch_path_without_the_api_prefix_gets_a_hint() -> None:
    operations = [{"method": "POST", "path": "locks/a", "body": A_LOCK}]
    async with running_api() as api:
        await api.ask("POST", "/api/v1/locks/deploy", json=A_LOCK)
        found = await api.ask("GET", "/api/v1/search?q=%C2%A0deploy%E2%80%8B%20")
        batch = await api.ask("POST", "/api/v1/batch", json={"operations": operations})

    assert [one["resource"] for one in found.json["locks"]] == ["deploy"]
    assert "begin with /api/v1/" in batch.json["results"][0]["body"]["detail"]


async def test_query_parameters_added_by_proxies_and_tracers_are_ignored() -> None:
    added = "utm_source=mail&_=1700000000&traceparent=00-4bf9&%zz&&=&x"
    async with running_api() as api:
        for query in (added, "1700000000", "0.5172", "nocache", "a&b"):
            answered = await api.ask("POST", f"/api/v1/locks/a?{query}", json=A_LOCK)

            assert answered.status == 200, query


@pytest.mark.parametrize(
    ("method", "path", "code"),
    [
        ("POST", "/api/v1/locks/team/deploy", ProblemCode.METHOD_NOT_ALLOWED),
        ("POST", "/api/v1/locks/team/prod/deploy", ProblemCode.NOT_FOUND),
        ("GET", "/api/v1/locks/team/prod/deploy/explain", ProblemCode.NOT_FOUND),
        ("POST", "/api/v1/fencing/team/deploy", ProblemCode.NOT_FOUND),
        ("GET", "/api/v1/locks/team/deploy", ProblemCode.LOCK_NOT_FOUND),
        ("PUT", "/api/v1/locks/team/deploy", ProblemCode.LOCK_NOT_FOUND),
        ("DELETE", "/api/v1/locks/team/deploy?reason=stuck", ProblemCode.LOCK_NOT_FOUND),
    ],
)
async def test_an_unescaped_slash_in_a_name_gets_a_hint_to_escape_it(
    method: str, path: str, code: ProblemCode
) -> None:
    async with running_api() as api:
        answered = await api.ask(method, path, json=A_LOCK)

    assert "%2F" in ESCAPE_SLASH_HINT
    assert expect_problem(answered, code)["detail"].endswith(ESCAPE_SLASH_HINT)


async def test_an_empty_lock_token_is_reported_as_empty() -> None:
    async with running_api() as api:
        await api.ask("POST", "/api/v1/locks/a", json=A_LOCK)
        answered = await api.ask("DELETE", "/api/v1/locks/a/")

    detail = expect_problem(answered, ProblemCode.LOCK_NOT_FOUND)["detail"]
    assert "is empty" in detail
    assert "%2F" not in detail


async def test_other_wrong_paths_and_tokens_get_no_slash_hint() -> None:
    async with running_api() as api:
        lock: dict[str, Any] = (await api.ask("POST", "/api/v1/locks/a", json=A_LOCK)).json
        path = f"/api/v1/locks/a/{lock['token']}"
        await api.ask("DELETE", path)
        gone = [await api.ask(method, path, json=A_LOCK) for method in ("GET", "PUT", "DELETE")]
        others = [
            await api.ask("PATCH", "/api/v1/locks/a"),
            await api.ask("PATCH", path),
            await api.ask("GET", "/api/v2/locks/a/b/c"),
        ]

    assert [answered.status for answered in gone] == [404, 404, 404]
    assert not [answered for answered in (*gone, *others) if "%2F" in answered.json["detail"]]


@pytest.mark.parametrize("path", ["/api/v1/api/v1/locks", "/api/v1/api/v1/locks/a"])
async def test_a_doubled_api_prefix_gets_a_hint_to_fix_the_base_url(
    path: str,
) -> None:
    async with running_api() as api:
        answered = await api.ask("POST", path, json=A_LOCK)

    detail = expect_problem(answered, ProblemCode.NOT_FOUND)["detail"]
    assert "remove it from the address" in detail
