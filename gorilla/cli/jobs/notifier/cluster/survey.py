"""Collects the doctor's findings that deserve a message, from every source within reach."""

import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing, suppress
from datetime import UTC, datetime
from functools import partial
from http import HTTPStatus
from typing import Final, NamedTuple, TypeVar
from urllib.parse import urlsplit

import msgspec

from gorilla.cli.cluster.certificates import fetch_server_certificate, read_certificate_file
from gorilla.cli.cluster.checks import (
    CLIENT_CERTIFICATE_SUBJECT,
    check_certificate,
    check_own_token,
)
from gorilla.cli.cluster.evidence import CertificateStatus
from gorilla.cli.cluster.probe import ENDPOINT_TIMEOUT_S, REQUESTS_PER_ENDPOINT, ParallelMap
from gorilla.cli.invocation import current_user
from gorilla.client.calls import Call, access, cluster
from gorilla.client.core.ports import AttemptFailed, Io, run_now
from gorilla.client.errors import GorillaError, Unavailable
from gorilla.client.provenance import read_machine_name
from gorilla.client.settings import ClientSettings
from gorilla.client.transports.blocking import BlockingIo
from gorilla.client.transports.tokens import wrap_io_with_tokens
from gorilla.diagnosis.findings import CheckCategory, Finding
from gorilla.diagnosis.problems import has_loaded_state
from gorilla.values.addresses import Address
from gorilla.values.pem import read_pem_key
from gorilla.wire.cluster import ClusterBody
from gorilla.wire.findings import FindingBody, FindingsBody

_STEP_S_MAX: Final = 5.0
"""Bounds each of a survey's three steps, even if a name lookup hangs."""

_T = TypeVar("_T")


class Report(NamedTuple):
    """What one source has found.

    Attributes:
        source: A node's name, or a description of a credential that the notifier has examined.
        expires_at_s: When that credential expires; None for a node.
        is_complete: False for a node that is not ready, and so skips some of its checks.

    """

    source: str
    findings: Sequence[Finding | FindingBody]
    expires_at_s: int | None = None
    is_complete: bool = True


class Survey(NamedTuple):
    cluster: str
    members: Sequence[str]
    reports: Sequence[Report]


def survey_cluster(settings: ClientSettings, now: datetime) -> Survey | None:
    """Return None if no endpoint knows the members. A source that fails has no report.

    Raises:
        Unavailable: A TLS file can't be used, as in the middle of its renewal.

    """
    try:
        if settings.cert_file is not None:
            # This refuses an encrypted key, whose prompt would hold up the checks of the jobs.
            read_pem_key(settings.key_file or settings.cert_file)
        with closing(BlockingIo(settings)) as io:
            return _Surveyor(settings, wrap_io_with_tokens(io, settings), now).survey()
    except ValueError as error:
        raise Unavailable(str(error)) from error


def choose_member_url(address: str, endpoints: Sequence[str], *, has_tls: bool) -> str | None:
    """Return a member's URL that protects the token as well as every endpoint does, if any."""
    is_local = _is_loopback(f"//{address}")
    has_local_endpoint = any(map(_is_loopback, endpoints))
    if is_local and not has_local_endpoint:
        return None  # on this machine, the address belongs to another program
    if has_tls:
        return f"https://{address}"
    would_leave_machine = has_local_endpoint and not is_local
    if would_leave_machine or any(url.startswith("https:") for url in endpoints):
        return None
    return f"http://{address}"


def read_node_report(body: FindingsBody) -> Report | None:
    """Select a node's bad findings, and its warnings of a certificate's expiry."""
    # Behind a balancer, only the response itself says which node it is from.
    ready = next((one for one in body.findings if one.check == CheckCategory.READY), None)
    if ready is None:
        return None
    findings = [
        one
        for one in body.findings
        if one.grade == "bad" or (one.grade, one.check) == ("warning", CheckCategory.TLS)
    ]
    return Report(ready.about, findings, is_complete=ready.grade != "bad")


class _Surveyor:
    def __init__(self, settings: ClientSettings, io: Io, now: datetime) -> None:
        self._settings, self._io, self._now = settings, io, now
        self._user = f"{current_user().rpartition('@')[0]}@{read_machine_name()}"

    def survey(self) -> Survey | None:
        views = dict(_gather(partial(self._fetch_view, url) for url in self._settings.endpoints))
        led = [url for url, view in views.items() if view.leader and has_loaded_state(view)]
        if not led:
            return None
        best_url = max(led, key=lambda url: (views[url].term, views[url].applied_index))
        view = views[best_url]
        addresses = {member.http for member in view.members}
        balancers = [url for url in views if urlsplit(url).netloc not in addresses]
        requests: list[Callable[[], Report | None]] = [
            *(partial(self._read_node, url) for url in views),
            *(partial(self._read_balancer_certificate, url) for url in balancers),
            partial(self._read_own_token, best_url),
            self._read_own_certificate,
        ]
        reports = _gather(requests)
        urls = self._list_urls_of_unread_members(view, reports, balancers)
        reports += _gather(partial(self._read_node, url) for url in urls)
        reports = [one for one in reports if not _repeats_a_nodes_expiry(one, reports)]
        return Survey(view.name, [member.name for member in view.members], reports)

    def _list_urls_of_unread_members(
        self, view: ClusterBody, reports: Sequence[Report], balancers: list[str]
    ) -> list[str]:
        read, has_tls = {report.source for report in reports}, view.certificate is not None
        urls = [
            choose_member_url(member.http, self._settings.endpoints, has_tls=has_tls)
            for member in view.members
            if member.name not in read
        ]
        return [*filter(None, urls), *balancers * REQUESTS_PER_ENDPOINT] if urls else []

    def _fetch_view(self, url: str) -> tuple[str, ClusterBody] | None:
        view = self._try_request(url, cluster.status())
        return None if view is None else (url, view)

    def _read_node(self, url: str) -> Report | None:
        body = self._try_request(url, cluster.diagnose())
        return None if body is None else read_node_report(body)

    def _read_own_token(self, url: str) -> Report | None:
        caller = self._try_request(url, access.whoami())
        if caller is None:
            return None
        findings = [one for one in check_own_token(caller) if _needs_attention(one)]
        expires_at_s = (caller.expire_at_ms or 0) // 1_000
        return Report(f"the token of {self._user}", findings, expires_at_s)

    def _read_own_certificate(self) -> Report | None:
        if self._settings.cert_file is None:
            return None
        status = read_certificate_file(self._settings.cert_file)
        return self._judge_certificate(CLIENT_CERTIFICATE_SUBJECT, self._user, status)

    def _read_balancer_certificate(self, url: str) -> Report | None:
        if not url.startswith("https:"):
            return None
        status = fetch_server_certificate(url, self._settings, ENDPOINT_TIMEOUT_S)
        address = urlsplit(url).netloc
        return self._judge_certificate(address, address, status)

    def _judge_certificate(
        self, about: str, owner: str, status: CertificateStatus | None
    ) -> Report | None:
        if status is None or not status.chain:
            return None
        finding = check_certificate(about, status, self._now)
        findings = [finding] if _needs_attention(finding) else []
        ends_at = min(link.ends_at for link in status.chain)
        return Report(f"the certificate of {owner}", findings, int(ends_at.timestamp()))

    def _try_request(self, url: str, call: Call[_T]) -> _T | None:
        # A balancer may choose a node only once for each connection.
        call = msgspec.structs.replace(call, headers={"Connection": "close"})
        with suppress(AttemptFailed, GorillaError, ValueError):
            response = run_now(self._io.send(url, call, ENDPOINT_TIMEOUT_S))
            if response.status == HTTPStatus.OK:
                return call.decode(response.body)
        return None


def _gather(requests: Iterable[Callable[[], _T | None]]) -> list[_T]:
    """Run requests in parallel, and return the results that arrive in time."""
    deadline_s = time.monotonic() + _STEP_S_MAX
    running = ParallelMap(requests, lambda request: request())
    while running.left and (left_s := deadline_s - time.monotonic()) > 0:
        running.wait(left_s)
    return [result for result in running.found if result is not None]


def _repeats_a_nodes_expiry(report: Report, reports: Sequence[Report]) -> bool:
    """Return whether a balancer has shown a certificate whose expiry a node reports itself.

    A balancer that passes TLS through shows the certificate of whichever node it chooses, so its
    finding would begin and end again and again. A node's finding has the date only in its text.
    """
    is_about_server = any(
        one.check == CheckCategory.TLS and one.about != CLIENT_CERTIFICATE_SUBJECT
        for one in report.findings
    )
    if report.expires_at_s is None or not is_about_server:
        return False
    date = f"{datetime.fromtimestamp(report.expires_at_s, UTC):%Y-%m-%d %H:%M}"
    nodes = (one for one in reports if one.expires_at_s is None)
    return any(date in finding.text for node in nodes for finding in node.findings)


def _needs_attention(finding: Finding) -> bool:
    return finding.grade in {"warning", "bad"}


def _is_loopback(url: str) -> bool:
    return Address(urlsplit(url).hostname or "", 0).is_loopback
