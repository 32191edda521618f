"""``gorilla doctor``: checks the whole cluster and suggests a remedy for each problem."""

import secrets
import socket
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from http import HTTPStatus
from itertools import islice
from pathlib import Path
from typing import Final, TypeVar
from urllib.parse import urlsplit

import click
import msgspec

from gorilla.cli.cluster.certificates import fetch_server_certificate, read_certificate_file
from gorilla.cli.cluster.checks import (
    run_all_checks,
)
from gorilla.cli.cluster.evidence import (
    AddressProbeResult,
    ClientSettingsSummary,
    ClusterProbeResults,
    ClusterViewSample,
    DoctorEvidence,
    LongWaitProbeResult,
    RoundTripTimings,
)
from gorilla.cli.cluster.probe import ClusterProbe, map_in_parallel, open_probe, wall_clock_s
from gorilla.cli.failures import ExitCode, error_code
from gorilla.cli.invocation import CliState
from gorilla.cli.options import (
    WAIT_TYPE,
    DurationType,
    LeafCommand,
    flag,
    option,
)
from gorilla.cli.settings import is_readable_by_others
from gorilla.cli.terminal.tables import Cell, Column, StyledText, Table, View, join_nonempty
from gorilla.client import Client
from gorilla.client.calls import Call, access, history, locks
from gorilla.client.calls.cluster import diagnose, metrics, ready
from gorilla.client.core.ports import AttemptFailed, HttpResponse
from gorilla.client.core.refusals import make_error, parse_refusal
from gorilla.client.errors import GorillaError, RequestRefused, Unavailable
from gorilla.client.settings import ClientSettings, default_client_name
from gorilla.diagnosis.findings import (
    CheckCategory,
    Diagnosis,
    DiagnosisVerdict,
    Finding,
    FindingSeverity,
)
from gorilla.text.quantities import format_count
from gorilla.values.addresses import canonical_hosts
from gorilla.wire.access import CallerBody, TokenBody
from gorilla.wire.findings import FindingBody
from gorilla.wire.jobs import JobListBody
from gorilla.wire.lock_requests import AcquireBody
from gorilla.wire.problems import ProblemCode

CLOCK_COMPARISON_DURATION_S: Final = 3
"""Default number of seconds over which the nodes' clocks are compared."""

JOBS_LISTED_MAX: Final = 10
_JOBS_PAGE_SIZE: Final = 1_000
_JOBS_SEARCHED_MAX: Final = 5_000

_GRADE_STYLES: Final = {"ok": "good", "note": "warn", "warning": "warn", "bad": "bad"}


@click.command(
    "doctor",
    cls=LeafCommand,
    examples=[
        "gorilla doctor",
        "gorilla doctor --endpoint https://locks.example --wait 20",
        "gorilla doctor --strict -o json",
    ],
)
@option(
    "--seconds SECONDS",
    "How long to compare the nodes' clocks; longer is more accurate.",
    DurationType(least=0.5),
    default=CLOCK_COMPARISON_DURATION_S,
)
@option(
    "--wait SECONDS",
    "Through each endpoint, wait this long for a test lock, to find out whether a load balancer "
    "cuts off long requests.",
    WAIT_TYPE,
    to="wait_s",
    default=0,
)
@flag(
    "--no-lock", "Don't acquire a test lock. Test locks have names that begin with gorilla-doctor/."
)
@flag("--strict", "Exit with code 3 for warnings too.")
@flag("--bad-only", "Show only problems and warnings.")
@click.pass_obj
def doctor(
    cli: CliState, seconds: float, wait_s: float, *, no_lock: bool, strict: bool, bad_only: bool
) -> int:
    """Check the whole cluster from this machine, and say how to fix each problem.

    The doctor queries every endpoint, and every member that the endpoints report. It changes
    nothing, except that it briefly acquires a test lock.

    It checks that the nodes are up and ready, agree with each other, run the same version and keep
    up with the leader. It also checks their clocks, disks and database, the load balancer, TLS, and
    how long it takes to acquire a lock, and it warns of access tokens that expire soon.

    It reports jobs that are missed, failed, overrun or off schedule, or that ran on a machine with
    a wrong clock. It also reports paused jobs, machines that have stopped starting a job, jobs that
    several users of one machine start, and missing notifiers.

    Finally, it checks how close the cluster is to its limits on labels, checkpoints and idempotency
    keys, and whether lock names were URL-encoded twice.

    The exit code is 0 if the cluster is healthy, even with warnings. It is 3 if there is a problem,
    or with --strict a warning. It is 69 if no node responded, and 77 if every node that responded
    refused your access token.
    """
    evidence = _collect_evidence(cli, seconds, wait_s, no_lock=no_lock)
    diagnosis = run_all_checks(evidence)
    shown = [
        finding
        for finding in diagnosis.findings
        if not bad_only or finding.grade in {FindingSeverity.BAD, FindingSeverity.WARNING}
    ]
    diagnosis = msgspec.structs.replace(diagnosis, findings=tuple(shown))
    cli.out.show(diagnosis, *_format_findings(diagnosis))
    if evidence.denied_addresses and not evidence.responding_addresses:
        cli.out.say("The nodes refuse this client, so the cluster was not checked.")
        return ExitCode.DENIED
    cli.out.say(_summarize_diagnosis(diagnosis))
    return _diagnosis_exit_code(diagnosis, strict=strict)


def _collect_evidence(
    cli: CliState, seconds: float, wait_s: float, *, no_lock: bool
) -> DoctorEvidence:

    client = cli.client()
    collector = EvidenceCollector(open_probe(cli))
    cli.out.say_on_terminal(f"Asking {format_count(len(client.settings.endpoints), 'endpoint')}…")
    addresses = collector.sample_all()
    responding = [address for address in addresses if address.samples]
    # After a restore, the cluster grants no locks for a while (the hold-off), so a round trip would
    # only time out. The hold-off is reported in its own finding.
    best_view = ClusterProbeResults(addresses=tuple(addresses)).best_view
    is_held_off = best_view is not None and best_view.hold_off
    trips = (
        None if no_lock or is_held_off or not responding else _measure_round_trips(cli, responding)
    )
    if responding:
        cli.out.say(f"Comparing the clocks for {seconds:g} s…", "dim")
        time.sleep(seconds)
        addresses = collector.resample(addresses)
    if wait_s:
        addresses = [_add_long_wait_probe_result(cli, address, wait_s) for address in addresses]
    caller, tokens = collector.fetch_tokens(addresses)
    jobs = _fetch_problem_jobs(cli, responding)
    return DoctorEvidence(
        settings=_summarize_client_settings(cli, client),
        addresses=tuple(addresses),
        trips=trips,
        now=datetime.fromtimestamp(wall_clock_s(), UTC),
        caller=caller,
        tokens=tokens,
        jobs=jobs,
        half_moved_job=_find_half_moved_job(cli, responding, jobs),
        state_findings=collector.fetch_state_findings(addresses),
        missing_migration=collector.find_missing_migration(addresses),
    )


def _fetch_problem_jobs(
    cli: CliState, addresses: Sequence[AddressProbeResult]
) -> JobListBody | GorillaError | None:
    if not addresses:
        return None
    if all(address.view is None or address.view.leader is None for address in addresses):
        return Unavailable("no node knows a leader")
    try:
        client = cli.client(
            endpoints=_responding_endpoints(cli, addresses), deadline_s=TEST_REQUEST_TIMEOUT_S
        )
        return client.jobs.page(state="problem", limit=JOBS_LISTED_MAX)
    except GorillaError as error:
        return error


def _find_half_moved_job(
    cli: CliState, addresses: Sequence[AddressProbeResult], page: JobListBody | GorillaError | None
) -> str | None:
    """Return the first job whose schedules differ between machines, if ``page`` counts any."""
    if not isinstance(page, JobListBody) or not page.counts.schedules_differ:
        return None
    client = cli.client(
        endpoints=_responding_endpoints(cli, addresses), deadline_s=TEST_REQUEST_TIMEOUT_S
    )
    with suppress(GorillaError):  # the warning does without a name
        for job in islice(client.jobs.list(page=_JOBS_PAGE_SIZE), _JOBS_SEARCHED_MAX):
            if any(finding.cause == "schedulesDiffer" for finding in job.findings or ()):
                return job.resource
    return None


def _responding_endpoints(
    cli: CliState, addresses: Sequence[AddressProbeResult]
) -> tuple[str, ...]:
    # A member's address does not show whether it uses TLS.
    return (
        tuple(address.url for address in addresses if address.given)
        or cli.client().settings.endpoints
    )


def _measure_round_trips(
    cli: CliState, addresses: Sequence[AddressProbeResult]
) -> RoundTripTimings:
    """Time lock round trips through the endpoints that responded."""
    through = _responding_endpoints(cli, addresses)
    if all(address.view is None or address.view.leader is None for address in addresses):
        return time_single_round_trip(cli.client().settings, through[0])
    return time_round_trips(cli.client(endpoints=through))


def _add_long_wait_probe_result(
    cli: CliState, address: AddressProbeResult, wait_s: float
) -> AddressProbeResult:

    if not (address.given and address.samples):
        return address
    cli.out.say(f"Waiting {wait_s:g} s through {address.url}…", "dim")
    waited = probe_long_wait(cli.client().settings, address.url, wait_s)
    return msgspec.structs.replace(address, waited=waited)


def _summarize_client_settings(cli: CliState, client: Client) -> ClientSettingsSummary:

    settings, cert_file = cli.settings, client.settings.cert_file
    context = f" (context {settings.context})" if settings.context else ""
    # Every command already warns about token files.
    key_file = client.settings.key_file
    is_open = key_file is not None and is_readable_by_others(Path(key_file))
    return ClientSettingsSummary(
        source=f"{settings.values['endpoints'].source}{context}",
        endpoints=client.settings.endpoints,
        has_token=bool(client.settings.token or client.settings.token_file),
        open_files=(str(key_file),) if is_open else (),
        client_certificate=None if cert_file is None else read_certificate_file(cert_file),
    )


def _format_findings(diagnosis: Diagnosis) -> list[View]:
    columns = [Column(""), Column("CHECK"), Column("OF", flexible=True)]
    columns.append(Column("FINDING", flexible=True))
    rows: list[list[Cell]] = []
    for finding, about in _merge_findings(diagnosis.findings):
        grade = StyledText(finding.grade.value, _GRADE_STYLES[finding.grade.value])
        rows.append([grade, finding.check.value, about, finding.text])
        if finding.remedy:
            rows.append(["", "", "", StyledText(f"> {finding.remedy}", "remedy")])
    return [Table(columns, rows)] if rows else []


def _merge_findings(findings: Iterable[Finding]) -> Iterator[tuple[Finding, str]]:
    """Merge findings with the same text; yield each with the names of all its subjects."""
    alike: dict[tuple[str, str, str], list[Finding]] = {}
    for finding in findings:
        alike.setdefault((finding.check.value, finding.text, finding.remedy), []).append(finding)
    for same in alike.values():
        yield same[0], ", ".join(dict.fromkeys(finding.about for finding in same))


def _summarize_diagnosis(diagnosis: Diagnosis) -> str:
    if diagnosis.verdict is DiagnosisVerdict.UNREACHABLE:
        return "No node responds."
    grades = Counter(finding.grade for finding in diagnosis.findings)
    bad, warnings, notes = (
        grades[FindingSeverity.BAD],
        grades[FindingSeverity.WARNING],
        grades[FindingSeverity.NOTE],
    )
    if not bad and not warnings:
        return f"All is well, with {format_count(notes, 'note')}." if notes else "All is well."
    parts = [f"{bad} bad" if bad else "", format_count(warnings, "warning") if warnings else ""]
    return f"{join_nonempty(parts, ', ')}."


def _diagnosis_exit_code(diagnosis: Diagnosis, *, strict: bool) -> ExitCode:
    return {
        DiagnosisVerdict.HEALTHY: ExitCode.OK,
        DiagnosisVerdict.WARNINGS: ExitCode.REFUSED if strict else ExitCode.OK,
        DiagnosisVerdict.BAD: ExitCode.REFUSED,
        DiagnosisVerdict.UNREACHABLE: ExitCode.UNAVAILABLE,
    }[diagnosis.verdict]


# -- querying each address separately, more than once

REQUEST_TIMEOUT_S: Final = 3.0
"""Timeout of one request, in seconds."""

BALANCER_PROBE_REQUESTS: Final = 8
"""Number of requests sent to an address, each on its own connection, to discover the nodes behind a
load balancer."""

_CONNECTION_CLOSE_HEADER: Final = {"Connection": "close"}
_NODE_HEADER: Final = "x-gorilla-node"
_NODE_PROBLEM_CODES: Final = (
    ProblemCode.UNAUTHENTICATED,
    ProblemCode.FORBIDDEN,
    ProblemCode.STARTING,
)
_SAMPLING_ERRORS: Final = (AttemptFailed, RequestRefused, ValueError)

T = TypeVar("T")


class EvidenceCollector:
    """Collects the doctor's evidence from all addresses of a cluster concurrently."""

    def __init__(self, probe: ClusterProbe) -> None:
        self._probe = probe

    def sample_all(self) -> list[AddressProbeResult]:
        """Query every endpoint, and then the other members that the responses name."""
        given = map_in_parallel(
            self._probe.endpoints, lambda url: self._sample_address(url, member=None, given=True)
        )
        best_view = ClusterProbeResults(addresses=tuple(given)).best_view
        if best_view is None:
            return given
        listed = best_view.members
        if not best_view.cluster_id:  # before the cluster forms, each node lists only itself
            listed = tuple(
                member for address in given if address.view for member in address.view.members
            )
        urls = [*(one.url for one in given), *(f"http://{one.http}" for one in listed)]
        places = map_in_parallel(urls, _resolve_url)
        known = dict(zip(places, given, strict=False))
        members = dict(zip(places[len(given) :], listed, strict=True))
        named = [
            msgspec.structs.replace(one, member=None if member is None else member.name)
            for place, one in known.items()
            for member in [_find_member_at(place, members)]
        ]
        missing = [
            (member.name, f"http://{member.http}")
            for member in best_view.members
            if member.name not in {one.member for one in named}
        ]
        return [
            *named,
            *map_in_parallel(missing, lambda pair: self._sample_address(pair[1], member=pair[0])),
        ]

    def resample(self, addresses: list[AddressProbeResult]) -> list[AddressProbeResult]:
        """Query the reachable addresses again, also for readiness, metrics and the nodes behind."""
        return map_in_parallel(addresses, self._resample_address)

    def fetch_tokens(
        self, addresses: list[AddressProbeResult]
    ) -> tuple[CallerBody | None, tuple[TokenBody, ...]]:
        """Return this client's identity and the tokens that it may list, if available."""
        url = next(
            (address.url for address in addresses if address.given and address.samples), None
        )
        caller = None if url is None else self._try_request(url, access.whoami())
        if url is None or caller is None or caller.identity is None:
            return None, ()
        # Without the ``operate`` permission, the request would be audited as a refusal.
        may_list = any("operate" in grant.may for grant in caller.grants)
        listed = self._try_request(url, access.list_tokens()) if may_list else None
        settings = self._probe.settings
        has_token = (settings.token, settings.token_file) != (None, None)
        return caller if has_token else None, () if listed is None else listed.tokens

    def fetch_state_findings(
        self, addresses: Sequence[AddressProbeResult]
    ) -> tuple[FindingBody, ...]:
        """Return the findings on limits and lock names, as the first ready node reports them."""
        bodies = (
            self._try_request(address.url, diagnose()) for address in addresses if address.ready
        )
        found = next((body.findings for body in bodies if body is not None), ())
        return tuple(
            one for one in found if one.check in {CheckCategory.LIMITS, CheckCategory.NAMES}
        )

    def find_missing_migration(
        self, addresses: Sequence[AddressProbeResult]
    ) -> str | GorillaError | None:
        """Describe a missing database migration, or return the error of reading the history."""
        for address in (
            address for address in addresses if address.view and address.view.history.configured
        ):
            try:
                page = self._probe.send_and_decode(
                    address.url, history.list_page({}, 1, None), REQUEST_TIMEOUT_S
                )
            except RequestRefused as error:
                return error if error.code == ProblemCode.ARCHIVE_UNAVAILABLE else None
            except (AttemptFailed, msgspec.MsgspecError):
                return None
            # A node of release 0.3.0 does not report missing migrations.
            if page.missing_migration is not msgspec.UNSET:
                return page.missing_migration
        return None

    def _try_request(self, url: str, call: Call[T]) -> T | None:
        try:
            return self._probe.send_and_decode(url, call, REQUEST_TIMEOUT_S)
        except (AttemptFailed, GorillaError, msgspec.MsgspecError):
            return None

    def _sample_address(
        self, url: str, *, member: str | None, given: bool = False
    ) -> AddressProbeResult:
        address = AddressProbeResult(url=url, given=given, member=member)
        if url.startswith("https:"):
            certificate = fetch_server_certificate(url, self._probe.settings, REQUEST_TIMEOUT_S)
            address = msgspec.structs.replace(address, certificate=certificate)
        try:
            # The first request opens the connection, so that the second one is quick.
            self._sample_cluster_view(url)
            return msgspec.structs.replace(address, samples=(self._sample_cluster_view(url),))
        except _SAMPLING_ERRORS as error:
            return _mark_address_failed(address, error)

    def _resample_address(self, address: AddressProbeResult) -> AddressProbeResult:
        if not address.samples:
            return address
        try:
            samples = (*address.samples, self._sample_cluster_view(address.url))
        except _SAMPLING_ERRORS as error:
            return _mark_address_failed(address, error)
        is_ready, unready = self._fetch_readiness(address.url)
        return msgspec.structs.replace(
            address,
            samples=samples,
            ready=is_ready,
            unready=unready,
            metrics=self._fetch_metrics(address.url),
            nodes=self._discover_nodes(address.url),
        )

    def _sample_cluster_view(self, url: str) -> ClusterViewSample:
        found = self._probe.sample(url, REQUEST_TIMEOUT_S)
        if isinstance(found, ClusterViewSample):
            return found
        if found.status == HTTPStatus.OK:
            raise ValueError("its response is not from Gorilla")
        refusal = parse_refusal(found)
        if refusal is not None and refusal.code in _NODE_PROBLEM_CODES:
            raise make_error(refusal)
        raise ValueError(f"it responds with {found.status}{_format_detail_suffix(found)}")

    def _fetch_readiness(self, url: str) -> tuple[bool | None, str]:
        try:
            response = self._probe.send(url, ready(verbose=True), REQUEST_TIMEOUT_S)
        except AttemptFailed as error:
            return None, str(error)
        return response.status == HTTPStatus.OK, _response_detail(response).removeprefix(
            "Not ready: "
        )

    def _fetch_metrics(self, url: str) -> Mapping[str, float] | None:
        try:
            response = self._probe.send(url, metrics(), REQUEST_TIMEOUT_S)
        except AttemptFailed:
            return None
        return (
            parse_metrics(response.body.decode(errors="replace"))
            if response.status == HTTPStatus.OK
            else None
        )

    def _discover_nodes(self, url: str) -> tuple[str, ...]:
        """Return the names of the nodes behind ``url``, using one connection per request."""
        call = msgspec.structs.replace(ready(), headers=_CONNECTION_CLOSE_HEADER)
        found = []
        for _ in range(BALANCER_PROBE_REQUESTS):
            with suppress(AttemptFailed):
                response = self._probe.send(url, call, REQUEST_TIMEOUT_S)
                name = response.headers.get(_NODE_HEADER)
                found += [name] if name else []
        return tuple(found)


def parse_metrics(text: str) -> dict[str, float]:
    """Parse Prometheus' text format, and return the metrics that have no labels."""
    found = {}
    for line in text.splitlines():
        name, _, value = line.partition(" ")
        if name.startswith("#") or "{" in name:
            continue
        with suppress(ValueError):
            found[name] = float(value)
    return found


def _response_detail(response: HttpResponse) -> str:
    try:
        body = msgspec.json.decode(response.body, type=dict[str, object])
    except msgspec.MsgspecError:
        return f"it responds with {response.status}"
    return str(body.get("detail") or f"it responds with {response.status}")


def _format_detail_suffix(response: HttpResponse) -> str:
    detail = _response_detail(response)
    return "" if detail.startswith("it responds with") else f": {detail.rstrip('.')}"


def _mark_address_failed(address: AddressProbeResult, error: Exception) -> AddressProbeResult:
    if isinstance(error, RequestRefused):
        why = f"{error.status}: {error.detail.rstrip('.')}"
        return msgspec.structs.replace(address, samples=(), failure=why, error=error)
    why = (str(error) or type(error).__name__).rstrip(".")
    return msgspec.structs.replace(address, samples=(), failure=why)


_SocketAddresses = frozenset[tuple[str, int]]


def _resolve_url(url: str) -> _SocketAddresses:
    """Resolve a URL to its (host, port) pairs, so that aliases of one host can be matched."""
    parts = urlsplit(url)
    port = parts.port or (443 if parts.scheme == "https" else 80)
    host = parts.hostname or ""
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except OSError:
        found = []
    hosts = [host, *(str(one[4][0]) for one in found)]
    return frozenset((name, port) for one in hosts for name in canonical_hosts(one))


def _find_member_at(
    socket_addresses: _SocketAddresses, members: Mapping[_SocketAddresses, T]
) -> T | None:
    return next((member for other, member in members.items() if socket_addresses & other), None)


# -- temporary locks, all of which expire within seconds

TEST_LOCK_PREFIX: Final = "gorilla-doctor/"
ROUND_TRIP_COUNT: Final = 5
TEST_LOCK_TIMEOUT_S: Final = 10
TEST_REQUEST_TIMEOUT_S: Final = 5.0
_TEST_LOCK_MARGIN_S: Final = 10.0
"""Seconds by which the test lock's timeout exceeds the wait for that lock."""


def time_round_trips(client: Client, count: int = ROUND_TRIP_COUNT) -> RoundTripTimings:
    """Acquire and release a free lock several times, and return how long each round took."""
    resource, owner = _new_lock_name(), default_client_name()
    took: list[float] = []
    try:
        for _ in range(count):
            started_s = time.monotonic()
            lock = client.acquire(resource, owner=owner, timeout=TEST_LOCK_TIMEOUT_S)
            client.release(resource, lock.token)
            took.append(time.monotonic() - started_s)
    except GorillaError as error:
        return RoundTripTimings(seconds=tuple(took), code=error_code(error), detail=str(error))
    return RoundTripTimings(seconds=tuple(took))


def time_single_round_trip(settings: ClientSettings, url: str) -> RoundTripTimings:
    """Time one acquire and release without retries; the node already waits for a leader."""
    probe = ClusterProbe(settings)
    resource, started_s = _new_lock_name(), time.monotonic()
    acquiring = locks.acquire(
        resource, AcquireBody(owner=default_client_name(), timeout=TEST_LOCK_TIMEOUT_S)
    )
    try:
        response = probe.send(url, acquiring, TEST_REQUEST_TIMEOUT_S)
        if response.status != HTTPStatus.OK:
            refusal = parse_refusal(response)
            detail = f"it responds with {response.status}" if refusal is None else refusal.detail
            return RoundTripTimings(code=_problem_code(response), detail=detail)
        token = acquiring.decode(response.body).token
        probe.send(url, locks.release(resource, token), TEST_REQUEST_TIMEOUT_S)
    except (AttemptFailed, msgspec.MsgspecError) as error:
        return RoundTripTimings(code="unavailable", detail=str(error))
    finally:
        probe.close()
    return RoundTripTimings(seconds=(time.monotonic() - started_s,))


def probe_long_wait(settings: ClientSettings, url: str, wait_s: float) -> LongWaitProbeResult:
    """Wait for a held lock through one endpoint, to detect a proxy that cuts the wait short."""
    probe = ClusterProbe(settings)
    resource = _new_lock_name()
    try:
        lasts_s = wait_s + _TEST_LOCK_MARGIN_S
        holding = locks.acquire(resource, AcquireBody(owner="doctor-1", timeout=lasts_s))
        held = probe.send(url, holding, TEST_REQUEST_TIMEOUT_S)
        if held.status != HTTPStatus.OK:
            return LongWaitProbeResult(requested_s=wait_s, took_s=0.0, code=_problem_code(held))
        started_s = time.monotonic()
        body = AcquireBody(owner="doctor-2", timeout=TEST_LOCK_TIMEOUT_S, wait=wait_s)
        try:
            code = _problem_code(probe.send(url, locks.acquire(resource, body), lasts_s))
        except AttemptFailed as error:
            code = str(error)
        took_s = time.monotonic() - started_s
        token = holding.decode(held.body).token
        probe.send(url, locks.release(resource, token), TEST_REQUEST_TIMEOUT_S)
        return LongWaitProbeResult(requested_s=wait_s, took_s=took_s, code=code)
    except (AttemptFailed, msgspec.MsgspecError) as error:
        return LongWaitProbeResult(requested_s=wait_s, took_s=0.0, code=str(error))
    finally:
        probe.close()


def _problem_code(response: HttpResponse) -> str:
    refusal = parse_refusal(response)
    return f"status {response.status}" if refusal is None else refusal.code


def _new_lock_name() -> str:
    return f"{TEST_LOCK_PREFIX}{secrets.token_hex(8)}"
