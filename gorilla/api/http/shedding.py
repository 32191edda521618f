"""Load shedding: new acquires that a node can't answer in time are refused at the lowest cost.

A refusal must be far cheaper than an answer. Otherwise a node with four times the load that it can
serve would do nothing but refuse. So while a queue stands, an acquire is refused by its first
bytes, unparsed.
"""

import re
import time
from collections.abc import Callable
from typing import Final

from aiohttp import web

from gorilla.api.http.answers import PROBLEM_JSON, Stamp
from gorilla.api.http.limits import PLAIN_BYTES_MAX
from gorilla.api.http.listener import is_gone
from gorilla.api.http.metrics import RequestMetrics
from gorilla.api.http.plain import PlainRequest
from gorilla.api.problem_answers import problem_answer, problem_of
from gorilla.service.errors import OverloadedError
from gorilla.service.replication.admission import LIMIT_MIN
from gorilla.service.replication.proposals import Proposals

STALE_S: Final = 0.25
"""Age from which an acquire is refused while clients hang up, as its client may be the next to do
so."""

_ID: Final = rb"[\w.:+=/-]{1,128}"
_ACQUIRE: Final = re.compile(
    rb"POST (/api/v1/locks(?:/[^/ ?]+)?) HTTP/1\.1\r\n"
    # A request that needs more than a plain answer is left to the parser.
    rb"(?!(?:[^\r\n]+\r\n)*?(?:expect|transfer-encoding|connection(?!: ?keep-alive\r)"
    rb"|x-request-id(?!: ?" + _ID + rb"\r)))"
    rb"(?:(?!content-length)[^\r\n]+\r\n)*content-length: ?(\d{1,5})\r\n"
    rb"(?:(?!content-length)[^\r\n]+\r\n)*\r\n",
    re.IGNORECASE,
)
_PROBE: Final = re.compile(
    rb"GET /_health HTTP/1\.1\r\n"
    rb"(?:(?!expect|transfer-encoding|content-length|connection(?!: ?keep-alive\r)|x-request-id)"
    rb"[^\r\n]+\r\n)*\r\n",
    re.IGNORECASE,
)
_REQUEST_ID: Final = re.compile(rb"\r\nx-request-id: ?(" + _ID + rb")\r", re.IGNORECASE)
_PLACEHOLDER: Final = "@request-id@"


class Shedding:
    """The decision which acquires are refused at once, and their answers."""

    def __init__(self, proposals: Proposals, metrics: RequestMetrics, stamp: Stamp) -> None:
        """Decide by the commands of ``proposals``; count refusals in ``metrics``."""
        self._proposals = proposals
        self.admission = proposals.admission
        self._metrics = metrics
        self._stamp = stamp
        answer = problem_answer(problem_of(_overloaded(), ""), _PLACEHOLDER)
        self._content = answer.content.split(_PLACEHOLDER.encode())
        more = "".join(f"{name}: {value}\r\n" for name, value in answer.more_headers)
        self._lines = f"Content-Type: {PROBLEM_JSON}\r\n{more}".encode()

    def has_room(self) -> bool:
        """Return whether there is room for another acquire."""
        return self.admission.has_room(self._proposals.pending, time.monotonic())

    def is_probe(self, data: bytes) -> bool:
        """Return whether a request is a plain one for the node's health, and count it if so."""
        if not data.startswith(b"GET /_h") or _PROBE.fullmatch(data) is None:
            return False
        self._metrics.observe("/_health", "GET", 200, 0.0)
        return True

    def refusal(self, data: bytes, new_id: Callable[[], str]) -> bytes | None:
        """Return the refusal of a request, or None if it must be parsed.

        Args:
            data: The first bytes of the request.
            new_id: Returns an id for a request that has none.

        Returns:
            None when it is not a plain acquire that has arrived in full, or when it waits for its
            lock: then it can also wait longer here.

        """
        found = _ACQUIRE.match(data) if len(data) <= PLAIN_BYTES_MAX else None
        if found is None or len(data) != found.end() + int(found[2]):
            return None
        if data.find(b'"wait"', found.end()) >= 0:
            return None
        is_one = found[1].startswith(b"/api/v1/locks/")
        template = "/api/v1/locks/{resource}" if is_one else "/api/v1/locks"
        self._metrics.observe(template, "POST", 503, 0.0)
        given = _REQUEST_ID.search(data, 0, found.end())
        request_id = new_id() if given is None else given[1].decode()
        content = request_id.encode().join(self._content)
        answer = b"HTTP/1.1 503 Service Unavailable\r\n%b%bContent-Length: %d\r\n\r\n%b"
        stamped = self._stamp.lines(request_id)
        return answer % (stamped, self._lines, len(content), content)

    def check(self, request: web.BaseRequest | PlainRequest, read_s: float, *, waits: bool) -> None:
        """Refuse a parsed acquire that comes too late, or whose caller has gone.

        Args:
            request: The request.
            read_s: Time at which its bytes were read (monotonic, seconds).
            waits: Whether it is ready to wait for its lock.

        Raises:
            OverloadedError: Nothing was done.

        """
        pending, admission = self._proposals.pending, self.admission
        if pending < LIMIT_MIN:
            return
        now_s = time.monotonic()
        if not admission.has_room(pending, now_s, waits=waits):
            raise _overloaded()
        if not admission.is_patient(now_s):
            if _is_gone(request):
                raise OverloadedError("the caller has gone; nothing was done")
            if now_s - read_s > STALE_S and not waits:
                raise _overloaded()


def _overloaded() -> OverloadedError:
    return OverloadedError("this node is overloaded and can't answer in time; nothing was done")


def _is_gone(request: web.BaseRequest | PlainRequest) -> bool:
    transport = request.transport
    if transport is None or transport.is_closing():
        return True
    return is_gone(transport.get_extra_info("socket").fileno())
