"""Documents that are the same for every request: the API document, its page, the dashboard."""

import base64
import gzip
import hashlib
import re
from collections.abc import Sequence
from typing import Final

from gorilla.api.dependencies import Page
from gorilla.api.document.openapi import document_of
from gorilla.api.document.page import docs_page, script_source, style_source
from gorilla.api.http.answers import Answer, encode_json
from gorilla.api.requests import Call
from gorilla.api.router import Route

_HTML: Final = "text/html; charset=utf-8"
_TAKES_GZIP: Final = re.compile(r"\bgzip\b(?!\s*;\s*q=0(?:\.0*)?\s*(?:,|$))", re.IGNORECASE)


class _WebPage:
    """A page for people, compressed once for the browsers that take that."""

    def __init__(self, html: bytes, security_policy: str) -> None:
        self._html = html
        self._compressed = gzip.compress(html, mtime=0)
        self._headers = (
            ("Content-Security-Policy", security_policy),
            ("Referrer-Policy", "no-referrer"),
            ("Vary", "Accept-Encoding"),
        )

    def answer(self, call: Call) -> Answer:
        if not _TAKES_GZIP.search(call.header("Accept-Encoding", str, "")):
            return Answer(200, self._html, _HTML, headers=self._headers)
        headers = (*self._headers, ("Content-Encoding", "gzip"))
        return Answer(200, self._compressed, _HTML, headers=headers)


class Documents:
    """Handlers of ``/``, ``/docs`` and ``/openapi.json``."""

    def __init__(self, dashboard: Page) -> None:
        """Take the dashboard; :meth:`describe` makes the others."""
        self._dashboard = _WebPage(dashboard.html, dashboard.security_policy)
        self._docs = _WebPage(b"", "")
        self._openapi = b""

    def describe(self, routes: Sequence[Route], version: str) -> None:
        """Create the API document and its page from the routes, once, since these never change."""
        document = document_of(routes, version)
        self._openapi = encode_json(document)
        policy = (
            f"default-src 'none'; script-src {_digest(script_source())}; "
            f"style-src {_digest(style_source())}; base-uri 'none'; form-action 'none'; "
            "frame-ancestors 'none'"
        )
        self._docs = _WebPage(docs_page(document).encode(), policy)

    async def openapi(self, _call: Call) -> Answer:
        """``GET /openapi.json``."""
        return Answer(200, self._openapi)

    async def docs(self, call: Call) -> Answer:
        """``GET /docs``."""
        return self._docs.answer(call)

    async def dashboard(self, call: Call) -> Answer:
        """``GET /``."""
        return self._dashboard.answer(call)


def _digest(source: str) -> str:
    """Return what allows a script or a style with this text in a security policy."""
    digest = base64.b64encode(hashlib.sha256(source.encode()).digest()).decode()
    return f"'sha256-{digest}'"
