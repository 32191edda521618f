"""Routes with static responses: the API document, its web page, and the dashboard."""

import base64
import gzip
import hashlib
import re
from collections.abc import Sequence
from typing import Final

from gorilla.api.calls import ApiCall
from gorilla.api.declaration import PUBLIC_PERMISSION, Route, RouteGroup, route
from gorilla.api.dependencies import HtmlPage
from gorilla.api.document.openapi import build_openapi_document
from gorilla.api.document.page import render_docs_page
from gorilla.api.http.responses import JSON_MEDIA_TYPE, Response, encode_json

_HTML_MEDIA_TYPE: Final = "text/html; charset=utf-8"
_INLINE_STYLE_OR_SCRIPT_REGEX: Final = re.compile(rb"<(style|script)>(.*?)</\1>", re.DOTALL)
_ACCEPTS_GZIP_REGEX: Final = re.compile(r"\bgzip\b(?!\s*;\s*q=0(?:\.0*)?\s*(?:,|$))", re.IGNORECASE)


class _WebPage:
    """A static HTML page, compressed once for the browsers that accept gzip."""

    def __init__(self, html: bytes, *allowed: str) -> None:
        self._html = html
        self._compressed = gzip.compress(html, mtime=0)
        self._headers = (
            ("Content-Security-Policy", _content_security_policy(html, allowed)),
            ("Referrer-Policy", "no-referrer"),
            ("Vary", "Accept-Encoding"),
        )

    def respond(self, call: ApiCall) -> Response:
        if not _ACCEPTS_GZIP_REGEX.search(call.parse_header("Accept-Encoding", str, "")):
            return Response(200, self._html, _HTML_MEDIA_TYPE, headers=self._headers)
        headers = (*self._headers, ("Content-Encoding", "gzip"))
        return Response(200, self._compressed, _HTML_MEDIA_TYPE, headers=headers)


def _content_security_policy(html: bytes, extra_directives: Sequence[str]) -> str:
    """Build a Content-Security-Policy that allows the page's inline script and style."""
    inline = {
        tag.decode(): hashlib.sha256(text).digest()
        for tag, text in _INLINE_STYLE_OR_SCRIPT_REGEX.findall(html)
    }
    own = [f"{tag}-src 'sha256-{base64.b64encode(inline[tag]).decode()}'" for tag in sorted(inline)]
    never = ("base-uri 'none'", "form-action 'none'", "frame-ancestors 'none'")
    return "; ".join(["default-src 'none'", *own, *extra_directives, *never])


def _render_api_documents(
    routes: Sequence[Route], version: str, style: str
) -> tuple[bytes, _WebPage]:
    document = build_openapi_document(routes, version)
    common_rank = sorted((one.common_rank, one.operation_id) for one in routes if one.common_rank)
    page = render_docs_page(document, [operation_id for _, operation_id in common_rank], style)
    return encode_json(document), _WebPage(page)


class DocumentRoutes(RouteGroup):
    tag = "people"

    def __init__(self, routes: Sequence[Route], version: str, dashboard: HtmlPage) -> None:
        self._openapi, self._docs = _render_api_documents(routes, version, dashboard.frame_style)

    @route(
        "GET",
        "/openapi.json",
        "getApiDocument",
        PUBLIC_PERMISSION,
        while_starting=True,
        media_type=JSON_MEDIA_TYPE,
        tag="machines",
    )
    async def get_openapi_document(self, _call: ApiCall) -> Response:
        """This document.

        The API as OpenAPI 3.1.

        Returns:
            The document.
        """
        return Response(200, self._openapi)

    @route(
        "GET",
        "/docs",
        "getDocsPage",
        PUBLIC_PERMISSION,
        while_starting=True,
        media_type=_HTML_MEDIA_TYPE,
    )
    async def get_docs_page(self, call: ApiCall) -> Response:
        """This document as a page.

        Every call of the API, as a web page.

        Returns:
            The page.
        """
        return self._docs.respond(call)


class DashboardRoutes(RouteGroup):
    tag = "people"

    def __init__(self, page: HtmlPage) -> None:
        self._page = _WebPage(page.html, "connect-src 'self'", "img-src data:")

    @route(
        "GET",
        "/",
        "getDashboard",
        PUBLIC_PERMISSION,
        while_starting=True,
        media_type=_HTML_MEDIA_TYPE,
    )
    async def get_dashboard_page(self, call: ApiCall) -> Response:
        """Dashboard.

        Members, leader and held locks, live.

        Returns:
            The page.
        """
        return self._page.respond(call)
