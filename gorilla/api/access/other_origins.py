"""Refuses the writes that a web page of another origin can send without a CORS preflight.

A node allows no preflight. So a request that needs one comes from the same origin, or through a
proxy that allows the page's origin.
"""

from typing import Final

from gorilla.api.access.check import parse_bearer_token
from gorilla.api.http.parsing import Headers
from gorilla.api.http.request import Request
from gorilla.wire.idempotency import IDEMPOTENCY_KEY_HEADER
from gorilla.wire.problems import ProblemCode, ProblemError

_OTHER_ORIGIN_MESSAGE: Final = (
    "A browser sent this request from a page of another origin, without a CORS preflight; nothing"
    " was done. If the page is yours, send the header Content-Type: application/json, and serve the"
    " page and the API behind one proxy."
)


def reject_write_from_other_origin(request: Request) -> None:
    """Check a write that has an ``Origin`` header, as every write from a browser has.

    Raises:
        ProblemError: Any web page could have sent the request.

    """
    if _is_from_other_origin(request.headers) and not _needs_preflight(request):
        raise ProblemError(ProblemCode.FORBIDDEN, _OTHER_ORIGIN_MESSAGE)


def _is_from_other_origin(headers: Headers) -> bool:
    # The browser's own verdict survives a proxy that rewrites Host, but is sent only to https://
    # and loopback addresses.
    if (site := headers.get("Sec-Fetch-Site")) is not None:
        return site != "same-origin"
    host = headers.get("Host", "").lower()
    return headers["Origin"].lower() not in {f"http://{host}", f"https://{host}"}


def _needs_preflight(request: Request) -> bool:
    """Return whether a browser sends such a request to another origin only after a preflight."""
    headers = request.headers
    content_type = headers.get("Content-Type", "").lower()
    # Of several types that are separated by commas, a browser may look only at the last.
    is_json = (
        content_type.partition(";")[0].strip() == "application/json" and "," not in content_type
    )
    return (
        request.method != "POST"
        or is_json
        or IDEMPOTENCY_KEY_HEADER in headers
        or parse_bearer_token(headers.get("Authorization", "")) is not None
    )
