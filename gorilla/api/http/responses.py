"""HTTP responses and their serialisation.

HTTP is most of the cost of a lock call. So a response has no map of headers: the constant header
lines are precomputed, and the others are appended to them.
"""

import math
import secrets
import time
from email.utils import formatdate
from http import HTTPStatus
from typing import Final

import msgspec

from gorilla.wire.problems import PROBLEMS, ProblemCode, ProblemError

JSON_MEDIA_TYPE: Final = "application/json"
PROBLEM_MEDIA_TYPE: Final = "application/problem+json"

CLOSE_HEADER: Final = "Connection: close\r\n"
KEEP_ALIVE_HEADER: Final = "Connection: keep-alive\r\n"

RETRY_AFTER_S_DEFAULT: Final = 1.0

_CONNECTION_CLOSING_PROBLEMS: Final = frozenset(
    (ProblemCode.NO_QUORUM, ProblemCode.STARTING, ProblemCode.DRAINING, ProblemCode.OUTCOME_UNKNOWN)
)
"""Problem codes after which the connection is closed, so that the client's retry can reach another
node: some load balancers choose a node per connection. ``overloaded`` is not among them, because
new connections would add to the load."""

_NO_CONTENT_STATUS: Final = HTTPStatus.NO_CONTENT.value
_STATUS_LINES: Final = {
    status.value: f"HTTP/1.1 {status.value} {status.phrase}\r\n" for status in HTTPStatus
}

encode_json = msgspec.json.Encoder().encode


class BrokenRequestError(ProblemError):
    """A request could not be read completely; the connection is closed after the response."""

    def __init__(
        self, detail: str | None = None, code: ProblemCode = ProblemCode.INVALID_REQUEST
    ) -> None:
        super().__init__(code, detail)


class NoRoomError(ProblemError):
    """A wait or a stream is refused for lack of connections, so its connection is closed."""

    def __init__(self, detail: str, retry_after_s: float | None) -> None:
        super().__init__(ProblemCode.OVERLOADED, detail, retry_after_s=retry_after_s)


class Response:
    """An HTTP response whose body is fully in memory."""

    __slots__ = ("content", "is_last", "media_type", "more_headers", "status")

    def __init__(
        self,
        status: int = 200,
        body: bytes = b"",
        media_type: str = JSON_MEDIA_TYPE,
        *,
        headers: tuple[tuple[str, str], ...] = (),
        close: bool = False,
    ) -> None:
        """Store the parts of the response.

        Args:
            status: HTTP status; 204 has no body.
            body: The bytes to send; a response to HEAD omits them.
            media_type: Value of the Content-Type header.
            headers: Additional headers; ASCII without line breaks.
            close: Whether the connection is closed after this response.

        """
        self.status = status
        self.content = body
        self.media_type = media_type
        self.more_headers = headers
        self.is_last = close

    def encode_head(self, common_header_lines: str, connection: str = "") -> bytes:
        """Serialise the status line and the headers.

        Args:
            common_header_lines: The result of :meth:`CommonHeaders.format_lines`.
            connection: The lines of the Connection and Keep-Alive headers, if there are any.

        """
        own = ""
        if self.status != _NO_CONTENT_STATUS:
            own = f"Content-Type: {self.media_type}\r\nContent-Length: {len(self.content)}\r\n"
        for name, value in self.more_headers:
            own += f"{name}: {value}\r\n"
        return f"{_STATUS_LINES[self.status]}{common_header_lines}{own}{connection}\r\n".encode()


def format_idle_timeout_header(idle_timeout_s: float) -> str:
    """Return the header line that says how long an idle connection stays open.

    Without it, Node.js closes a connection after 4 s. Each extension then needs a name lookup,
    which waits in a thread pool that the program's work can fill.
    """
    return f"Keep-Alive: timeout={math.floor(idle_timeout_s)}\r\n"


def problem_response(problem: ProblemError, request_id: str) -> Response:
    """Build the RFC 9457 error response for a problem."""
    kind = PROBLEMS[problem.code]
    detail = str(problem)
    body = {
        "type": f"urn:gorilla:problem:{problem.code}",
        "title": kind.title,
        "status": kind.status,
        "detail": detail,
        "code": problem.code,
        "errorMessage": detail,
        "requestId": request_id,
        **problem.extra,
    }
    headers = problem.headers
    if kind.status in {429, 503}:
        retry_after_s = problem.retry_after_s or RETRY_AFTER_S_DEFAULT
        headers = (("Retry-After", str(max(1, math.ceil(retry_after_s)))), *headers)
    is_last = problem.code in _CONNECTION_CLOSING_PROBLEMS or isinstance(
        problem, (BrokenRequestError, NoRoomError)
    )
    return Response(
        kind.status, encode_json(body), PROBLEM_MEDIA_TYPE, headers=headers, close=is_last
    )


class CommonHeaders:
    """The header lines that every response of a node carries, including the request id."""

    __slots__ = ("_constant", "_date", "_date_ends_s", "_id_number", "_id_prefix")

    def __init__(self, node: str) -> None:
        assert node.isascii()
        assert node.isprintable()
        self._constant = (
            f"X-Gorilla-Node: {node}\r\n"
            # Responses contain tokens and short-lived state, so no cache may store them.
            "Cache-Control: no-store\r\n"
            "X-Content-Type-Options: nosniff\r\n"
        )
        self._date_ends_s = -math.inf
        self._date = ""
        self._id_prefix = secrets.token_hex(6)
        self._id_number = 0

    def new_request_id(self) -> str:
        """Return an id for a request that came without one, unique among all nodes."""
        self._id_number += 1
        return f"{self._id_prefix}-{self._id_number:x}"

    def format_lines(self, request_id: str) -> str:
        now_s = time.monotonic()
        if now_s >= self._date_ends_s:
            self._date_ends_s = now_s // 1 + 1
            self._date = formatdate(usegmt=True)
        return f"{self._constant}Date: {self._date}\r\nX-Request-Id: {request_id}\r\n"

    def request_connection_close(self) -> None:
        """Add ``Connection: close`` to every response from now on."""
        self._constant += CLOSE_HEADER

    def encode_refusal(self, problem: ProblemError) -> bytes:
        """Serialise an error response, with ``Connection: close``, for an unread request."""
        request_id = self.new_request_id()
        response = problem_response(problem, request_id)
        return response.encode_head(self.format_lines(request_id), CLOSE_HEADER) + response.content
