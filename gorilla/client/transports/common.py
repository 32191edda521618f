"""Shared by both transports: URLs, headers, socket options, liveness probes, error messages."""

import errno
import os
import socket
import sys
from collections.abc import Awaitable, Callable, Iterator
from typing import Any, Final, NamedTuple

from gorilla import __version__, keep_old_names
from gorilla.client.calls import Call
from gorilla.client.core.ports import RESPONSE_BODY_BYTES_MAX, AttemptFailed, Io
from gorilla.client.errors import Silence
from gorilla.client.outer_holds import build_outer_holds_header
from gorilla.client.settings import ClientSettings, split_simple_url
from gorilla.wire.idempotency import IDEMPOTENCY_KEY_HEADER

LIVENESS_PROBE_WAIT_THRESHOLD_S: Final = 10.0
"""A node's liveness is probed during waits longer than this many seconds."""

PROBE_INTERVAL_S: Final = 5.0
PROBE_RETRY_DELAY_S: Final = 1.0
PROBE_TIMEOUT_S: Final = 3.0
FAILED_PROBES_MAX: Final = 2
"""Number of consecutive failed probes after which a node counts as dead."""

IDLE_TIMEOUT_S: Final = 45.0
"""Idle timeout of a pooled connection; shorter than that of nodes and common load balancers."""

DEFAULT_PORTS: Final = {"http": 80, "https": 443}

HTTP_OK: Final = 200
HTTP_UNAUTHORIZED: Final = 401
HTTP_UNAVAILABLE: Final = 503

READ_CHUNK_BYTES: Final = 64 * 1024

CLIENT_CLOSED_MESSAGE: Final = "the client was closed"
NODE_DEAD_MESSAGE: Final = "the node stopped responding while the request waited there"
HUNG_UP: Final = Silence.HUNG_UP  # the name in 0.1.0 and 0.2.0
RESPONSE_TOO_LARGE_MESSAGE: Final = f"the response has more than {RESPONSE_BODY_BYTES_MAX} bytes"

_USER_AGENT: Final = f"gorilla-client/{__version__}"
_NO_TLS_SSL_REASONS: Final = frozenset({"WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"})
_CA_FILE_ADVICE: Final = ", so set GORILLA_CA_FILE (ca_file) to the certificate of its CA"
_CERTIFICATE_ERROR_ADVICE: Final = {
    "self-signed": _CA_FILE_ADVICE,
    "self signed": _CA_FILE_ADVICE,
    "local issuer": _CA_FILE_ADVICE,
    "mismatch": ", so use an address that the certificate names",
}
"""Advice for the user, keyed by a phrase in OpenSSL's reason for rejecting a certificate."""

_TCP_KEEPALIVE_OPTIONS: Final = {"TCP_KEEPIDLE": 10, "TCP_KEEPINTVL": 3, "TCP_KEEPCNT": 3}
_TCP_USER_TIMEOUT_MS: Final = 15_000


class EndpointUrl(NamedTuple):
    scheme: str
    host: str
    port: int
    path: str
    """The prefix of all request paths; empty, or starting with a slash."""

    @property
    def is_tls(self) -> bool:
        return self.scheme == "https"


def split_endpoint(endpoint: str) -> EndpointUrl:
    if (plain := split_simple_url(endpoint)) is not None:
        scheme, host, port = plain
        return EndpointUrl(scheme, host, int(port or DEFAULT_PORTS[scheme]), "")
    from urllib.parse import urlsplit  # noqa: PLC0415  slow to load

    parts = urlsplit(endpoint)
    number = parts.port or DEFAULT_PORTS.get(parts.scheme, 80)
    return EndpointUrl(parts.scheme, parts.hostname or "", number, parts.path)


def build_headers(settings: ClientSettings, call: Call[Any]) -> dict[str, str]:
    headers = {
        "Accept": call.accept,
        "Accept-Encoding": "identity",
        "User-Agent": _USER_AGENT,
        **(call.headers or {}),
    }
    if settings.token is not None:
        headers["Authorization"] = f"Bearer {settings.token}"
    if call.body is not None:
        headers["Content-Type"] = "application/json"
    if call.key is not None:
        headers[IDEMPOTENCY_KEY_HEADER] = call.key
    if call.waiter is not None:
        headers.update(build_outer_holds_header())
    add_trace_headers(headers)
    return headers


def add_trace_headers(headers: dict[str, str]) -> None:
    """Add the active span of the program to ``headers``, if there is one (W3C Trace Context).

    OpenTelemetry is never imported here: a program without it has no span.
    """
    trace = sys.modules.get("opentelemetry.trace")
    # If the function is missing, another thread is still importing the module.
    if trace is None or not hasattr(trace, "get_current_span"):
        return
    span = trace.get_current_span()
    context = span.get_span_context()
    # A task that was started in a span, such as a background extension, may outlast the span.
    if context.is_valid and getattr(span, "end_time", None) is None:
        flags = f"{context.trace_flags:02x}"
        headers["traceparent"] = f"00-{context.trace_id:032x}-{context.span_id:016x}-{flags}"
        if context.trace_state:
            headers["tracestate"] = context.trace_state.to_header()


def socket_options() -> list[tuple[int, int, int]]:
    """Return the socket options: no delay, and TCP keepalive to detect a dead peer."""
    options = [
        (socket.IPPROTO_TCP, socket.TCP_NODELAY, 1),
        (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
    ]
    for name, value in {**_TCP_KEEPALIVE_OPTIONS, "TCP_USER_TIMEOUT": _TCP_USER_TIMEOUT_MS}.items():
        option = getattr(socket, name, None)
        if option is not None:
            options.append((socket.IPPROTO_TCP, option, value))
    return options


def first_probe_delay_s(call: Call[Any]) -> float | None:
    """Return the seconds until the node's first liveness probe, or None if none is needed."""
    return PROBE_INTERVAL_S if call.wait_s > LIVENESS_PROBE_WAIT_THRESHOLD_S else None


async def probe_until_dead(
    io: Io, endpoint: str, pause: Callable[[float], Awaitable[None]]
) -> None:
    """Probe a node's health, and return once it stops responding, as when it is frozen.

    The kernel keeps the connections of a stopped process open, so nothing else would reveal the
    failure.
    """
    from gorilla.client.calls.cluster import health  # noqa: PLC0415  only long waits need it

    failed = 0
    while True:
        try:
            await io.send(endpoint, health(), PROBE_TIMEOUT_S)
        except AttemptFailed:
            failed += 1
            if failed >= FAILED_PROBES_MAX:
                return
        else:
            failed = 0
        await pause(PROBE_RETRY_DELAY_S if failed else PROBE_INTERVAL_S)


def describe_failure(error: BaseException, *, is_sent: bool) -> str:
    """Describe why an attempt failed; for common failures, return a :class:`Silence` member.

    Args:
        error: The caught error; its causes are examined too.
        is_sent: Whether sending the request had begun.

    """
    causes = list(_walk_causes(error))
    plain = next(filter(None, map(_describe_system_error, causes)), None)
    if any(isinstance(cause, TimeoutError) for cause in causes) and plain is None:
        return "no response in time" if is_sent else "no connection in time"
    if plain is not None:
        return plain
    is_closed = any(isinstance(cause, ConnectionError | EOFError) for cause in causes)
    if (is_sent and is_closed) or HUNG_UP in error.args:
        return HUNG_UP
    return " ".join(str(error).split()) or type(error).__name__


def _describe_system_error(cause: BaseException) -> str | None:
    """Describe an operating system or TLS error; return None for any other error."""
    if isinstance(cause, getattr(sys.modules.get("ssl"), "SSLError", ())):  # loaded only for TLS
        # Subclasses in libraries may lack these attributes.
        refused, reason = getattr(cause, "verify_message", ""), getattr(cause, "reason", "")
        if refused:
            remedy = next(
                (text for word, text in _CERTIFICATE_ERROR_ADVICE.items() if word in refused), ""
            )
            return f"its certificate was rejected: {refused.rstrip('.')}{remedy}"
        if reason in _NO_TLS_SSL_REASONS:
            return "it does not speak TLS, so use http://, or give the node a certificate"
        return f"TLS failed: {reason.replace('_', ' ').lower()}" if reason else None
    if isinstance(cause, socket.gaierror):
        return "its host name is unknown"
    if isinstance(cause, OSError) and (number := cause.errno or 0) > 0:
        return Silence.REFUSED if number == errno.ECONNREFUSED else os.strerror(number).lower()
    return None


def _walk_causes(error: BaseException) -> Iterator[BaseException]:
    """Yield an error and all its causes, each once, the outermost first."""
    seen: set[int] = set()
    todo: list[BaseException | None] = [error]
    while todo:
        cause = todo.pop(0)
        if cause is None or id(cause) in seen:
            continue
        seen.add(id(cause))
        yield cause
        todo += [cause.__cause__, cause.__context__]
        todo += [one for one in cause.args if isinstance(one, BaseException)]


keep_old_names(__name__)
