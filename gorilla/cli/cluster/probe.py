"""Determines the state of a cluster within seconds, by querying all nodes for their own views.

A node responds without contacting the others, so this also works without a quorum. The leader's
view is the best one: only the leader knows how far behind each member is.
"""

import dataclasses
import queue
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import UTC
from email.utils import parsedate_to_datetime
from http import HTTPStatus
from typing import Any, Final, Generic, TypeVar

import msgspec

from gorilla.cli.cluster.evidence import AddressProbeResult, ClusterProbeResults, ClusterViewSample
from gorilla.cli.invocation import CliState
from gorilla.client.calls import Call, cluster
from gorilla.client.calls.call import decoder
from gorilla.client.core.clock import now_s, raw_clock_s
from gorilla.client.core.ports import AttemptFailed, HttpResponse, Io, NotSent, run_now
from gorilla.client.core.refusals import describe_non_gorilla_response, make_error, parse_refusal
from gorilla.client.errors import GorillaError, RequestRefused
from gorilla.client.settings import ClientSettings
from gorilla.client.transports.blocking import BlockingIo
from gorilla.client.transports.common import describe_failure, split_endpoint
from gorilla.client.transports.tokens import wrap_io_with_tokens
from gorilla.wire.cluster import ClusterBody

ENDPOINT_TIMEOUT_S: Final = 3.0
"""Request timeout for an endpoint (seconds). It is short, so that the status appears quickly,
but longer than a node's delay before it rejects a wrong token."""

MEMBER_TIMEOUT_S: Final = 0.75
"""Timeout in seconds of the second round of requests, which go to the members that the endpoints
reported."""

WAIT_AFTER_LEADER_RESPONSE_S: Final = 0.5
"""Seconds to wait for the other nodes after the leader has responded."""

REQUESTS_PER_ENDPOINT: Final = 6
"""Number of requests to each endpoint if the leader can't be queried directly. An endpoint may be a
load balancer, and each of its responses may come from another node."""

RETRY_PAUSE_S: Final = 0.5
"""Seconds to pause before querying again if no node responded."""

PROGRESS_INTERVAL_S: Final = 0.2
"""Seconds between two progress messages."""


T = TypeVar("T")
R = TypeVar("R")


class ClusterProbe:
    """Requests views of a cluster from its nodes, without retries."""

    def __init__(self, settings: ClientSettings) -> None:
        """Use the client's settings. This opens no connection yet."""
        self.settings = settings
        self.endpoints = settings.endpoints
        self.deadline_s = settings.deadline_s
        self._io = BlockingIo(settings)
        self._authorized = wrap_io_with_tokens(self._io, settings)
        self._members = _MemberTransport(settings, self._authorized)

    def fetch_view(self, url: str, timeout_s: float) -> ClusterViewSample:
        """Return the view of one node after a single request.

        Raises:
            AttemptFailed: The address did not respond.
            RequestRefused: The response is not a cluster view.

        """
        found = self.sample(url, timeout_s)
        if isinstance(found, HttpResponse):
            raise make_error(parse_refusal(found) or describe_non_gorilla_response(found))
        return found

    def sample(self, url: str, timeout_s: float) -> ClusterViewSample | HttpResponse:
        """Like :meth:`fetch_view`, but return the raw response if it is not a cluster view."""
        requested_s, requested_at_s = raw_clock_s(), wall_clock_s()
        response = self.send(url, cluster.status(), timeout_s)
        responded_s, responded_at_s = raw_clock_s(), wall_clock_s()
        if response.status != HTTPStatus.OK:
            return response
        try:
            view = decoder(ClusterBody)(response.body)
        except msgspec.MsgspecError:
            return response
        if view.certificate:
            self._members.is_secured = True
        return ClusterViewSample(
            requested_s=requested_s,
            responded_s=responded_s,
            requested_at_s=requested_at_s,
            responded_at_s=responded_at_s,
            date_s=_parse_date_header(response.headers.get("date")),
            view=view,
        )

    def send(self, url: str, call: Call[Any], timeout_s: float) -> HttpResponse:
        """Send one request, without retries, to an endpoint or to a member's address.

        Raises:
            AttemptFailed: The address did not respond.

        """
        if url not in self.endpoints:
            return self._members.send(url, call, timeout_s)
        return run_now(self._authorized.send(url, call, timeout_s))

    def send_and_decode(self, url: str, call: Call[T], timeout_s: float) -> T:
        """Send a single request, and return its decoded response.

        Raises:
            AttemptFailed: The address did not respond.
            RequestRefused: The response is an error.

        """
        response = self.send(url, call, timeout_s)
        if response.status != HTTPStatus.OK:
            raise make_error(parse_refusal(response) or describe_non_gorilla_response(response))
        return call.decode(response.body)

    def close(self) -> None:
        """Close every connection, which also aborts pending requests."""
        self._members.close()
        self._io.close()


def wall_clock_s() -> float:
    """Return the time on this machine's wall clock (seconds since 1970)."""
    return time.time_ns() / 1e9


def _parse_date_header(text: str | None) -> float | None:
    if text is None:
        return None
    try:
        moment = parsedate_to_datetime(text)
    except ValueError:
        return None
    return moment.replace(tzinfo=moment.tzinfo or UTC).timestamp()


def open_probe(cli: CliState) -> ClusterProbe:
    """Return a probe that is closed when the command ends."""
    probe = ClusterProbe(cli.client().settings)
    cli.call_on_close(probe.close)
    return probe


def query_members(
    probe: ClusterProbe, progress: Callable[[str], object] = lambda _text: None
) -> ClusterProbeResults:
    """Query all endpoints at once, and then the members that they name, within a few seconds.

    ``progress`` receives messages if this takes a while, and an empty text at the end.
    """
    within_s = min(ENDPOINT_TIMEOUT_S, probe.deadline_s)
    results = _query_addresses_in_parallel(probe, probe.endpoints, within_s, progress)
    best_view = ClusterProbeResults(addresses=tuple(results)).best_view
    if best_view is not None and best_view.role != "leader":
        urls = list(_iter_follow_up_urls(results, best_view))
        found = _query_addresses_in_parallel(
            probe, urls, min(MEMBER_TIMEOUT_S, probe.deadline_s), progress
        )
        results += [one for one in found if _is_new_result(one, results)]
    progress("")
    return ClusterProbeResults(addresses=tuple(_deduplicate_results(results)))


def fetch_leader_view(
    probe: ClusterProbe, pause: Callable[[float], None] = time.sleep
) -> ClusterBody:
    """Return the leader's view of the cluster, or else the best available view.

    Raises:
        GorillaError: No node responded before the configured deadline.

    """
    until_s = now_s() + probe.deadline_s
    while True:
        survey = query_members(probe)
        if survey.best_view is not None:
            return survey.best_view
        error = survey.no_view_error()
        if isinstance(error, RequestRefused) or now_s() + RETRY_PAUSE_S >= until_s:
            raise error
        pause(RETRY_PAUSE_S)


def _query_addresses_in_parallel(
    probe: ClusterProbe, urls: Sequence[str], timeout_s: float, progress: Callable[[str], object]
) -> list[AddressProbeResult]:
    """Query all addresses at once; late responses count as missing."""
    began_s = now_s()
    until_s = began_s + timeout_s
    queries = ParallelMap(urls, lambda url: _query_address(probe, url, timeout_s))
    is_led = False
    while queries.left and (left_s := until_s - now_s()) > 0:
        queries.wait(min(left_s, PROGRESS_INTERVAL_S))
        if not is_led and any(one is not None and _is_leader(one) for one in queries.found):
            is_led = True
            until_s = min(until_s, now_s() + WAIT_AFTER_LEADER_RESPONSE_S)
        if queries.left and now_s() - began_s >= PROGRESS_INTERVAL_S:
            progress(f"Asking: {len(urls) - queries.left} of {len(urls)} responded…")
    late = f"no response within {now_s() - began_s:.1f} s"
    return [
        one or AddressProbeResult(url=url, given=url in probe.endpoints, failure=late)
        for url, one in zip(urls, queries.found, strict=True)
    ]


def _query_address(probe: ClusterProbe, url: str, timeout_s: float) -> AddressProbeResult:
    given = url in probe.endpoints
    try:
        return AddressProbeResult(url=url, given=given, samples=(probe.fetch_view(url, timeout_s),))
    except AttemptFailed as error:
        return AddressProbeResult(url=url, given=given, failure=str(error), silence=error.silence)
    except GorillaError as error:
        return AddressProbeResult(url=url, given=given, failure=str(error), error=error)


def _is_leader(address: AddressProbeResult) -> bool:
    return address.view is not None and address.view.role == "leader"


def _iter_follow_up_urls(results: Sequence[AddressProbeResult], view: ClusterBody) -> Iterator[str]:
    """Yield more URLs to query: members that are not endpoints, and possible load balancers."""
    queried = {address.url for address in results}
    responding = {address.view.node for address in results if address.view is not None}
    for member in view.members:
        # This machine may be unable to reach the member's own address.
        url = f"http://{member.http}"
        if member.name not in responding and url not in queried:
            yield url
    if view.leader is not None:
        for address in results:
            if address.view is not None:
                yield from [address.url] * REQUESTS_PER_ENDPOINT


def _is_new_result(result: AddressProbeResult, results: Sequence[AddressProbeResult]) -> bool:
    """Return whether a result is the first one from its address or its node."""
    if result.view is None:
        return result.url not in {other.url for other in results}
    return result.view.node not in {other.view.node for other in results if other.view is not None}


def _deduplicate_results(results: Sequence[AddressProbeResult]) -> Iterator[AddressProbeResult]:
    seen = set()
    for address in results:
        key = (address.url, None if address.view is None else address.view.node)
        if key not in seen:
            seen.add(key)
            yield address


# -- requests to members

_HTTP_SCHEME: Final = "http://"
_HTTPS_SCHEME: Final = "https://"
_CREDENTIAL_NOT_SENT_MESSAGE: Final = (
    "it has no TLS, so your token was not sent there: turn on TLS, or give it as an endpoint"
)


class _MemberTransport:
    """Sends single requests to members' own addresses, detecting whether each one uses TLS.

    Members' URLs always begin with ``http:``, and a running cluster moves to TLS node by node. A
    token is sent to a member without TLS only if that member has responded to a TLS handshake in
    plain text, and neither an endpoint nor any node is known to have TLS.

    Attributes:
        is_secured: Whether the cluster is known to have TLS, at an endpoint or at any node.

    """

    def __init__(self, settings: ClientSettings, io: Io) -> None:
        """Wrap ``io``, the HTTP transport that was created with ``settings``."""
        self.is_secured = any(url.startswith(_HTTPS_SCHEME) for url in settings.endpoints)
        self._io = io
        self._without_token: BlockingIo | None = None
        if (settings.token, settings.token_file) != (None, None):
            without = dataclasses.replace(settings, token=None, token_file=None)
            self._without_token = BlockingIo(without)
        self._has_tls: dict[str, bool] = {}

    def send(self, url: str, call: Call[Any], timeout_s: float) -> HttpResponse:
        """Send a request to the member at ``url``.

        Raises:
            AttemptFailed: The member did not respond.

        """
        if url not in self._has_tls:
            prefers_tls = self.is_secured or self._without_token is not None
            self._has_tls[url] = prefers_tls and _speaks_tls(url, timeout_s)
        if not self._has_tls[url]:
            response = self._send_plain(url, call, timeout_s)
            if response.status != HTTPStatus.BAD_REQUEST or not _speaks_tls(url, timeout_s):
                return response
            self._has_tls[url] = True
        return run_now(self._io.send(url.replace(_HTTP_SCHEME, _HTTPS_SCHEME, 1), call, timeout_s))

    def _send_plain(self, url: str, call: Call[Any], timeout_s: float) -> HttpResponse:
        if not self.is_secured or self._without_token is None:
            return run_now(self._io.send(url, call, timeout_s))
        response = run_now(self._without_token.send(url, call, timeout_s))
        if response.status == HTTPStatus.UNAUTHORIZED:
            raise NotSent(_CREDENTIAL_NOT_SENT_MESSAGE)
        return response

    def close(self) -> None:
        """Close the connections that this object opened; the caller's ``io`` stays open."""
        if self._without_token is not None:
            self._without_token.close()


def _speaks_tls(url: str, timeout_s: float) -> bool:
    """Return whether the host and port of ``url`` speak TLS, with any certificate.

    Raises:
        NotSent: The connection failed, or was closed before the result was clear.

    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE  # no data is sent or trusted
    place = split_endpoint(url)
    try:
        with (
            socket.create_connection((place.host, place.port), timeout_s) as plain,
            context.wrap_socket(plain, server_hostname=place.host),
        ):
            return True
    except (ssl.SSLEOFError, ssl.SSLZeroReturnError, ssl.SSLSyscallError) as error:
        raise NotSent("it hung up when it was asked for TLS") from error
    except ssl.SSLError as error:
        return "ALERT" in (error.reason or "")  # a TLS alert shows that it speaks TLS
    except OSError as error:
        raise NotSent(describe_failure(error, is_sent=False)) from error


# -- several requests at once

THREADS_MAX: Final = 64


class ParallelMap(Generic[T, R]):
    """Runs a function on each item in parallel threads.

    The threads are daemon threads, so slow calls delay neither the process's exit nor Ctrl-C.

    Attributes:
        left: The number of unfinished items.
        found: The results in the order of the items, with None for each unfinished item.

    """

    def __init__(self, items: Iterable[T], work: Callable[[T], R]) -> None:
        self._items = list(items)
        self._work = work
        self._todo = queue.SimpleQueue[int]()
        self._results = queue.SimpleQueue[tuple[int, R | None, BaseException | None]]()
        self.found: list[R | None] = [None] * len(self._items)
        self.left = len(self._items)
        for place in range(self.left):
            self._todo.put(place)
        for _ in range(min(self.left, THREADS_MAX)):
            threading.Thread(target=self._run, name="gorilla-parallel", daemon=True).start()

    def wait(self, seconds: float | None = None) -> None:
        """Wait up to ``seconds`` for the next result.

        Raises:
            Exception: Any exception that the function raised.

        """
        try:
            place, found, error = self._results.get(timeout=seconds)
        except queue.Empty:
            return
        self.left -= 1
        self.found[place] = found
        if error is not None:
            raise error

    def _run(self) -> None:
        while True:
            try:
                place = self._todo.get_nowait()
            except queue.Empty:
                return
            try:
                self._results.put((place, self._work(self._items[place]), None))
            except BaseException as error:  # raised again by wait()
                self._results.put((place, None, error))


def map_in_parallel(items: Iterable[T], function: Callable[[T], R]) -> list[R]:
    """Apply ``function`` to all items in parallel; ``function`` must enforce its own timeout."""
    working = ParallelMap(items, function)
    while working.left:
        working.wait()
    return [one for one in working.found if one is not None]
