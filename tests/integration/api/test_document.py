"""The API document is complete and matches the routes; its web page shows all of it."""

import base64
import hashlib
import re
from html.parser import HTMLParser
from typing import Any

import pytest

from gorilla.api.app import Api
from gorilla.wire.problems import PROBLEMS, ProblemCode
from tests.support.api.access import guarded_api
from tests.support.api.server import RunningApi, dependencies, membership_api, running_api
from tests.support.service.node import Node

PATHS = {
    "/api/v1/locks": {"get", "post"},
    "/api/v1/locks/{resource}": {"get", "post", "delete"},
    "/api/v1/locks/{resource}/explain": {"get"},
    "/api/v1/locks/{resource}/request-release": {"post"},
    "/api/v1/locks/{resource}/lift-gap": {"post"},
    "/api/v1/locks/{resource}/{token}": {"get", "put", "delete"},
    "/api/v1/locks/{resource}/{token}/checkpoint": {"put"},
    "/api/v1/checkpoints": {"get"},
    "/api/v1/checkpoints/{resource}": {"get", "delete"},
    "/api/v1/runs": {"get"},
    "/api/v1/runs/{resource}": {"get", "delete"},
    "/api/v1/job-changes": {"get"},
    "/api/v1/jobs": {"get"},
    "/api/v1/jobs/{resource}": {"put", "get", "delete"},
    "/api/v1/jobs/{resource}/leave": {"post"},
    "/api/v1/jobs/{resource}/machines/{machine}": {"delete"},
    "/api/v1/jobs/{resource}/pause": {"put", "delete"},
    "/api/v1/any-lock": {"post"},
    "/api/v1/overview": {"get"},
    "/api/v1/prefixes": {"get"},
    "/api/v1/free-locks": {"get"},
    "/api/v1/search": {"get"},
    "/api/v1/fencing/{resource}": {"post"},
    "/api/v1/groups/{group}": {"put", "delete"},
    "/api/v1/batch": {"post"},
    "/api/v1/sessions": {"get", "post"},
    "/api/v1/sessions/{session}": {"get", "put", "delete"},
    "/api/v1/policies": {"get", "put", "delete"},
    "/api/v1/cluster": {"get"},
    "/api/v1/cluster/findings": {"get"},
    "/api/v1/cluster/end-hold-off": {"post"},
    "/api/v1/snapshots": {"get", "post"},
    "/api/v1/events": {"get"},
    "/api/v1/history": {"get"},
    "/_health": {"get"},
    "/_ready": {"get"},
    "/metrics": {"get"},
    "/openapi.json": {"get"},
    "/docs": {"get"},
    "/": {"get"},
}


MEMBERSHIP_PATHS = {
    "/api/v1/cluster/members": {"post"},
    "/api/v1/cluster/members/{id}": {"put", "delete"},
    "/api/v1/cluster/members/{id}/drain": {"post", "delete"},
    "/api/v1/cluster/leader": {"post"},
    "/api/v1/cluster/finalise": {"post"},
}
"""Paths that exist only on nodes that support membership changes."""


async def _document(api: RunningApi) -> dict[str, Any]:
    answered = await api.ask("GET", "/openapi.json")
    assert isinstance(answered.json, dict)
    return answered.json


async def test_the_document_has_every_route_and_no_other() -> None:
    app = Api(dependencies(Node()))
    routes: dict[str, set[str]] = {}
    for route in app.router.routes:
        routes.setdefault(route.template, set()).add(route.method.lower())
    async with running_api() as api:
        document = await _document(api)

    assert _methods_by_path(document) == routes == PATHS


async def test_the_document_lists_the_membership_routes_when_they_are_served() -> None:
    async with membership_api() as api:
        document = await _document(api)

    assert _methods_by_path(document) == PATHS | MEMBERSHIP_PATHS


def _methods_by_path(document: dict[str, Any]) -> dict[str, set[str]]:
    return {path: set(methods) for path, methods in document["paths"].items()}


async def test_each_path_accepts_its_documented_methods_and_returns_405_for_others() -> None:
    every = {"get", "put", "post", "delete", "patch", "options", "trace"}
    async with membership_api() as api:
        for path, methods in (PATHS | MEMBERSHIP_PATHS).items():
            concrete = path.format(
                resource="a", token="b", id="c", group="d", session="e", machine="f"
            )
            for method in every:
                # The event stream never ends, so request only its head.
                asked = "HEAD" if (path, method) == ("/api/v1/events", "get") else method.upper()
                answered = await api.ask(asked, concrete)
                assert (answered.status == 405) == (method not in methods), (method, path)


async def test_every_call_is_explained_by_the_docstring_of_its_handler() -> None:
    async with guarded_api() as guarded:
        routes = guarded.api.api.router.routes

    texts = {
        one.operation_id: (one.summary, one.description, one.success.description) for one in routes
    }
    assert "createToken" in texts
    assert [name for name, parts in texts.items() if not all(parts)] == []


async def test_every_problem_code_is_documented() -> None:
    async with running_api() as api:
        document = await _document(api)

    problem = document["components"]["schemas"]["ProblemBody"]
    codes = document["components"]["schemas"]["ProblemCode"]["enum"]
    assert problem["properties"]["code"] == {"$ref": "#/components/schemas/ProblemCode"}
    assert set(codes) == {code.value for code in ProblemCode}
    assert {row["code"]: row["status"] for row in document["x-problems"]} == {
        code.value: kind.status for code, kind in PROBLEMS.items()
    }


async def test_every_documented_response_has_its_headers_and_every_problem_its_schema() -> None:
    async with membership_api() as api:
        document = await _document(api)

    for methods in document["paths"].values():
        for operation in methods.values():
            assert {"400", "500"} <= set(operation["responses"])
            for status, answer in operation["responses"].items():
                assert {"X-Request-Id", "X-Gorilla-Node"} <= set(answer["headers"])
                assert ("Retry-After" in answer["headers"]) == (status in {"429", "503"})
                if int(status) >= 400:
                    content = answer["content"]["application/problem+json"]
                    assert content["schema"] == {"$ref": "#/components/schemas/ProblemBody"}
                    assert {
                        example["value"]["status"] for example in content["examples"].values()
                    } == {int(status)}


async def test_every_reference_in_the_document_resolves() -> None:
    async with membership_api() as api:
        answered = await api.ask("GET", "/openapi.json")

    references = set(re.findall(rb'"\$ref":"#/components/(\w+)/([\w-]+)"', answered.content))
    assert references
    for kind, name in references:
        assert name.decode() in answered.json["components"][kind.decode()]


async def test_every_write_documents_503_and_504() -> None:
    async with membership_api() as api:
        document = await _document(api)

    for path, method in [
        ("/api/v1/locks/{resource}", "post"),
        ("/api/v1/locks/{resource}/{token}", "put"),
        ("/api/v1/locks/{resource}/{token}", "delete"),
        ("/api/v1/locks/{resource}", "delete"),
        ("/api/v1/locks/{resource}/request-release", "post"),
        ("/api/v1/locks/{resource}/lift-gap", "post"),
        ("/api/v1/locks/{resource}/{token}/checkpoint", "put"),
        ("/api/v1/checkpoints/{resource}", "delete"),
        ("/api/v1/runs/{resource}", "delete"),
        ("/api/v1/jobs/{resource}", "delete"),
        ("/api/v1/groups/{group}", "put"),
        ("/api/v1/groups/{group}", "delete"),
        ("/api/v1/sessions", "post"),
        ("/api/v1/sessions/{session}", "put"),
        ("/api/v1/sessions/{session}", "delete"),
        ("/api/v1/policies", "put"),
        ("/api/v1/policies", "delete"),
        *((path, method) for path, methods in MEMBERSHIP_PATHS.items() for method in methods),
    ]:
        assert {"503", "504"} <= set(document["paths"][path][method]["responses"])


class _PageParser(HTMLParser):
    """Collects the tags, attributes and text of an HTML page."""

    def __init__(self, html: str) -> None:
        super().__init__()
        self.tags: list[str] = []
        self.attributes: list[tuple[str, str | None]] = []
        self.text = ""
        self.feed(html)

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.tags.append(tag)
        self.attributes += attrs

    def handle_data(self, data: str) -> None:
        self.text += data


@pytest.mark.parametrize("path", ["/", "/docs"])
async def test_pages_load_nothing_from_elsewhere(path: str) -> None:
    async with running_api() as api:
        answered = await api.ask("GET", path)
    page = _PageParser(answered.content.decode())

    loaded = [value for name, value in page.attributes if name in {"src", "href", "srcset", "data"}]
    assert loaded
    assert not [one for one in loaded if re.match(r"(?!data:)[a-z][a-z0-9+.-]*:|//", one or "//")]
    assert not [name for name, _ in page.attributes if name.startswith("on") or name == "style"]
    policy = answered.headers["content-security-policy"]
    assert "default-src 'none'" in policy
    assert "unsafe" not in policy
    assert ("connect-src 'self'" in policy) == (path == "/")
    for tag in ("script", "style"):
        [own] = re.findall(f"<{tag}>(.*?)</{tag}>", answered.content.decode(), re.DOTALL)
        digest = base64.b64encode(hashlib.sha256(own.encode()).digest()).decode()
        assert f"{tag}-src 'sha256-{digest}';" in policy
    assert "frame-ancestors 'none'" in policy
    assert answered.headers["x-content-type-options"] == "nosniff"


async def test_the_docs_page_shows_every_call_and_code() -> None:
    async with membership_api() as api:
        answered = await api.ask("GET", "/docs")
    page = _PageParser(answered.content.decode())

    assert all(path in page.text for path in PATHS | MEMBERSHIP_PATHS)
    assert all(code.value in page.text for code in ProblemCode)
    assert page.tags.count("script") == 1


async def test_every_field_on_the_docs_page_has_a_type_and_a_meaning() -> None:
    async with membership_api() as api:
        html = (await api.ask("GET", "/docs")).content.decode()

    assert "<td></td>" not in html
    assert "`" not in html
    assert "<td><code>fencingToken</code></td>" in html


@pytest.mark.parametrize("path", ["/", "/docs"])
async def test_html_pages_are_compressed_for_clients_that_accept_gzip(path: str) -> None:
    async with running_api() as api:
        plain = await api.ask("GET", path, headers={"Accept-Encoding": "gzip;q=0, br"})
        small = await api.ask("GET", path, headers={"Accept-Encoding": "br, gzip"})
    assert "content-encoding" not in plain.headers
    assert small.headers["content-encoding"] == "gzip"
    assert small.headers["vary"] == plain.headers["vary"] == "Accept-Encoding"
    assert small.content == plain.content  # as the client has decompressed it
    assert 3 * int(small.headers["content-length"]) < len(plain.content)
