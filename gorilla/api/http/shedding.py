"""Load shedding: new acquires that a node can't serve in time are refused at the lowest cost.

A refusal must be far cheaper than serving the request. Otherwise a node with four times the load
that it can serve would do nothing but refuse. So while there is a standing queue, an acquire is
recognised by its first bytes and refused unparsed.

A client may ignore Retry-After and retry within a millisecond. Many such clients would take all the
time of a node. So their refusals are delayed, which costs nothing.
"""

import asyncio
import re
import select
import time
from collections import deque
from typing import Final, Protocol

from gorilla.api.http.channel import ByteChannel
from gorilla.api.http.limits import FAST_PATH_REQUEST_BYTES_MAX
from gorilla.api.http.metrics import RequestMetrics
from gorilla.api.http.responses import (
    RETRY_AFTER_S_DEFAULT,
    CommonHeaders,
    Response,
    encode_json,
    problem_response,
)
from gorilla.service.background import RecurringTimer
from gorilla.service.errors import OverloadedError
from gorilla.service.replication.admission import ADMISSION_LIMIT_MIN
from gorilla.service.replication.proposals import Proposals
from gorilla.wire.cluster import HealthBody
from gorilla.wire.problems import ProblemCode, ProblemError

STALE_ACQUIRE_AGE_S: Final = 0.25
"""While clients are timing out, an acquire that has already waited longer than this is refused,
because its client is likely to time out too."""

REFUSAL_SPACING_S: Final = 1 / 4_000
"""Minimum spacing of delayed 503 responses, which limits sending them to a fifth of one
processor."""

REFUSAL_DELAY_S_MAX: Final = 0.2
"""Longest delay of a 503 response. With a longer one, clients with short timeouts would reconnect,
which costs more than responding."""

REFUSAL_BATCH_WINDOW_S: Final = 0.01
"""Delayed 503 responses that are due within this interval are sent together."""

_OVERLOADED_MESSAGE: Final = "this node is overloaded and can't respond in time; nothing was done"

_POLL_HALF_CLOSED: Final = getattr(select, "POLLRDHUP", 0)
"""The poll flag for a half-closed connection; a full close is always reported."""

_REQUEST_ID_PATTERN: Final = rb"[\w.:+=/-]{1,128}"
_SIMPLE_ACQUIRE_REGEX: Final = re.compile(
    rb"POST (/api/v1/locks(?:/[^/ ?]+)?) HTTP/1\.1\r\n"
    # A request that needs more than a plain response is left to the parser.
    rb"(?!(?:[^\r\n]+\r\n)*?(?:expect|transfer-encoding|connection(?!: ?keep-alive\r)"
    rb"|x-request-id(?!: ?" + _REQUEST_ID_PATTERN + rb"\r)))"
    rb"(?:(?!content-length)[^\r\n]+\r\n)*content-length: ?(\d{1,5})\r\n"
    rb"(?:(?!content-length)[^\r\n]+\r\n)*\r\n",
    re.IGNORECASE,
)
_HEALTH_PROBE_REGEX: Final = re.compile(
    rb"GET /_health HTTP/1\.1\r\n"
    rb"(?:(?!expect|transfer-encoding|content-length|connection(?!: ?keep-alive\r)|x-request-id)"
    rb"[^\r\n]+\r\n)*\r\n",
    re.IGNORECASE,
)
_REQUEST_ID_HEADER_REGEX: Final = re.compile(
    rb"\r\nx-request-id: ?(" + _REQUEST_ID_PATTERN + rb")\r", re.IGNORECASE
)
_REQUEST_ID_PLACEHOLDER: Final = "@request-id@"


class SheddableConnection(Protocol):
    """A connection or raw socket to which the load shedder can send a 503 response.

    Attributes:
        delayed: The pending delayed refusal; set to None if it must no longer be sent.
        refused_s: Time of its last refusal (loop time, seconds).

    """

    delayed: bytes | None
    refused_s: float

    def write(self, data: bytes) -> None: ...


class LoadShedder:
    """Decides which acquires are refused under overload, and sends the refusals."""

    def __init__(
        self, proposals: Proposals, metrics: RequestMetrics, headers: CommonHeaders
    ) -> None:
        self.admission = proposals.admission
        self._proposals = proposals
        self._metrics = metrics
        self._headers = headers
        self._loop = asyncio.get_running_loop()
        self._refusal = problem_response(
            ProblemError(ProblemCode.OVERLOADED, _OVERLOADED_MESSAGE), _REQUEST_ID_PLACEHOLDER
        )
        self._body_around_request_id = self._refusal.content.split(_REQUEST_ID_PLACEHOLDER.encode())
        self._health = Response(200, encode_json(HealthBody()))
        self._delayed: deque[tuple[float, SheddableConnection, bytes]] = deque()
        self._due_s = float("-inf")
        self._sending = RecurringTimer(
            self._loop,
            "delayed refusals",
            self._send_due_refusals,
            REFUSAL_BATCH_WINDOW_S,
            lambda: self._delayed,
        )

    def reserve_capacity(self) -> bool:
        """Reserve capacity for an acquire before it is parsed; return False if none is left."""
        if not self.admission.can_admit(self._proposals.pending, time.monotonic()):
            return False
        self.admission.reserved += 1
        return True

    def release_capacity(self) -> None:
        """Release the capacity that was taken with :meth:`reserve_capacity`."""
        self.admission.reserved -= 1

    def require_capacity(self, channel: ByteChannel, *, may_wait: bool) -> None:
        """Refuse a parsed acquire if there is no capacity, it is stale, or its client has left.

        Raises:
            OverloadedError: The acquire is refused, and had no effect.

        """
        pending, admission = self._proposals.pending, self.admission
        if pending < ADMISSION_LIMIT_MIN:
            return
        now_s = time.monotonic()
        if not admission.can_admit(pending, now_s, waits=may_wait):
            raise OverloadedError(_OVERLOADED_MESSAGE)
        if not admission.clients_await_responses(now_s):
            transport = channel.transport
            if (
                transport is None
                or transport.is_closing()
                or has_hung_up(transport.get_extra_info("socket").fileno())
            ):
                raise OverloadedError("the caller has gone; nothing was done")
            if now_s - channel.read_s > STALE_ACQUIRE_AGE_S and not may_wait:
                raise OverloadedError(_OVERLOADED_MESSAGE)

    def encode_overload_response(self, data: bytes | bytearray) -> bytes | None:
        """Serialise the 503 response for the request in ``data``, and count it in the metrics.

        Returns:
            Returns None unless ``data`` is exactly one complete, plain acquire. Also returns None
            if the acquire has ``wait``, since such a client can tolerate a delay.

        """
        found = (
            _SIMPLE_ACQUIRE_REGEX.match(data) if len(data) <= FAST_PATH_REQUEST_BYTES_MAX else None
        )
        if found is None or len(data) != found.end() + int(found[2]):
            return None
        if data.find(b'"wait"', found.end()) >= 0:
            return None
        is_one = found[1].startswith(b"/api/v1/locks/")
        template = "/api/v1/locks/{resource}" if is_one else "/api/v1/locks"
        self._metrics.observe(template, "POST", 503, 0.0)
        given = _REQUEST_ID_HEADER_REGEX.search(data, 0, found.end())
        request_id = self._headers.new_request_id() if given is None else given[1].decode()
        response = self._refusal
        response.content = request_id.encode().join(self._body_around_request_id)
        return response.encode_head(self._headers.format_lines(request_id)) + response.content

    def is_health_probe(self, data: bytes) -> bool:
        """Return whether ``data`` is a plain ``GET /_health`` request, and count it if so."""
        if not data.startswith(b"GET /_h") or _HEALTH_PROBE_REGEX.fullmatch(data) is None:
            return False
        self._metrics.observe("/_health", "GET", 200, 0.0)
        return True

    def encode_health_response(self, connection: str = "") -> bytes:
        """Serialise the ``GET /_health`` response, so that monitors don't restart a busy node."""
        common = self._headers.format_lines(self._headers.new_request_id())
        return self._health.encode_head(common, connection) + self._health.content

    def send_or_delay_refusal(self, client: SheddableConnection, refusal: bytes) -> None:
        """Send a refusal: at once, or with a delay if the client retried too early."""
        now_s = self._loop.time()
        is_early = now_s - client.refused_s < RETRY_AFTER_S_DEFAULT
        client.refused_s = now_s
        if not is_early:
            client.write(refusal)
            return
        self._due_s = min(max(now_s, self._due_s + REFUSAL_SPACING_S), now_s + REFUSAL_DELAY_S_MAX)
        client.delayed = refusal
        self._delayed.append((self._due_s, client, refusal))
        self._sending.start(self._due_s - now_s)

    def send_delayed_refusals(self, until_s: float = float("inf")) -> None:
        """Send the refusals that are due by ``until_s`` (loop time); by default all."""
        while self._delayed and self._delayed[0][0] <= until_s:
            _, client, refusal = self._delayed.popleft()
            if client.delayed is refusal:
                client.delayed = None
                client.write(refusal)

    def _send_due_refusals(self) -> None:
        self.send_delayed_refusals(self._loop.time() + REFUSAL_BATCH_WINDOW_S)


def has_hung_up(descriptor: int) -> bool:
    """Return whether a client has disconnected, even if the event loop has not noticed yet."""
    poll = select.poll()
    poll.register(descriptor, _POLL_HALF_CLOSED)
    return bool(poll.poll(0))
