"""The checks of ``gorilla doctor``, which turn the collected evidence into findings. No I/O."""

import statistics
from collections import defaultdict
from collections.abc import Iterator
from datetime import datetime
from math import inf
from typing import Final, NamedTuple

import msgspec
from msgspec import UNSET

from gorilla.cli.cluster.evidence import (
    AddressProbeResult,
    CertificateStatus,
    ClusterViewSample,
    DoctorEvidence,
    RoundTripTimings,
)
from gorilla.cli.failures import DEFAULT_ENDPOINT_HINT, error_code
from gorilla.cli.lock.views import describe_job_condition, describe_job_pause, format_job_counts
from gorilla.cli.terminal.tables import join_nonempty
from gorilla.client.errors import GorillaError
from gorilla.diagnosis.checks import (
    NODE_STARTING_REMEDY,
    check_certificate_expiry,
    check_certificate_renewal,
    check_cluster_view,
    check_lag,
    check_node_access,
    check_node_ready,
    check_node_resources,
    check_quorum,
    member_down_remedy,
)
from gorilla.diagnosis.findings import (
    CheckCategory,
    Diagnosis,
    Finding,
    bad_finding,
    build_diagnosis,
    note_finding,
    ok_finding,
    warning_finding,
)
from gorilla.diagnosis.problems import (
    describe_node_starting,
    find_access_health,
    gets_requests,
    is_up,
    read_reported_chain,
)
from gorilla.text.quantities import format_count, format_duration
from gorilla.text.shell import format_command, shell_join, shell_quote
from gorilla.wire.access import EXPIRY_WARNING_S, CallerBody, is_expiring
from gorilla.wire.cluster import ClusterBody
from gorilla.wire.jobs import JobBody, JobListBody
from gorilla.wire.problems import ProblemCode

CLIENT_CERTIFICATE_SUBJECT: Final = "client certificate"

_CLIENT_CERTIFICATE_REMEDY: Final = (
    "Issue a new certificate for this client, from a CA that stays valid "
    "(docs/operations/tls.md#client-certificates)."
)


def run_all_checks(evidence: DoctorEvidence) -> Diagnosis:
    checks = (
        check_endpoints,
        check_cluster,
        check_machines,
        check_access,
        check_tokens,
        check_jobs,
        _check_job_schedules,
        _check_job_precautions,
        check_migrations,
    )
    is_reached = any(
        address.samples or address.is_denied or address.startup_progress
        for address in evidence.addresses
    )
    found = [one for check in checks for one in check(evidence)]
    found += (
        msgspec.convert(one, Finding, from_attributes=True) for one in evidence.state_findings
    )
    return build_diagnosis(found, reached=is_reached)


def check_migrations(evidence: DoctorEvidence) -> Iterator[Finding]:
    missing = evidence.missing_migration
    if isinstance(missing, GorillaError):
        text = f"The history can't be read: {missing}"
        yield warning_finding(
            CheckCategory.DATABASE, "tables", text, "See docs/operations/database.md."
        )
    elif missing:
        remedy = "Run gorillad migrate with the nodes' GORILLA_DATABASE_URL; they need no restart."
        yield warning_finding(
            CheckCategory.DATABASE, "tables", f"{missing[0].upper()}{missing[1:]}.", remedy
        )


# -- the path to the cluster: client settings, load balancer, TLS

ROUND_TRIP_S_MAX: Final = 0.25
"""The doctor warns if the median time to acquire and release a free lock exceeds this many
seconds."""

WAIT_DURATION_TOLERANCE_S: Final = 0.5
"""Seconds by which a wait may seem too short, because the client's and the node's clocks differ."""

_LOOPBACK_URL_PREFIXES: Final = (
    "http://127.",
    "http://localhost:",
    "http://localhost/",
    "http://[::1]",
)
_WAIT_TIMEOUT_CODE: Final = "wait_timeout"


def check_endpoints(evidence: DoctorEvidence) -> Iterator[Finding]:
    """Yield the findings about the client settings, load balancers, TLS and latency."""
    yield from _check_client_settings(evidence)
    for address in evidence.responding_addresses:
        if address.given and address.is_balancer:
            yield from _check_balancer(evidence, address)
        if address.waited is not None:
            yield _check_long_wait_not_cut_off(address)
    yield from _check_certificates(evidence)
    if evidence.trips is not None:
        yield _check_round_trips(evidence.trips)


def _check_client_settings(evidence: DoctorEvidence) -> Iterator[Finding]:
    settings = evidence.settings
    count = len(settings.endpoints)
    listed = f"{count} endpoint{'s' if count > 1 else ''}, from {settings.source}."
    yield ok_finding(CheckCategory.SETTINGS, "endpoints", listed)
    if settings.has_token and not all(map(_is_encrypted_or_local, settings.endpoints)):
        yield warning_finding(
            CheckCategory.SETTINGS,
            "token",
            "The token is sent unencrypted: an endpoint on another machine uses http://.",
            "Use https:// endpoints, for example of a load balancer.",
        )
    for name in settings.open_files:
        yield warning_finding(
            CheckCategory.SETTINGS,
            name,
            "Other users on this machine can read it, and it contains secrets.",
            f"chmod 600 {shell_quote(name)}",
        )
    given = [address for address in evidence.addresses if address.given]
    is_one_node = len({address.member for address in given}) == 1  # several URLs may name one node
    only = given[0] if is_one_node and all(address.samples for address in given) else None
    if only is not None and not only.is_balancer and len(evidence.members) > 1:
        others = ", ".join(member.http for member in evidence.members if member.name != only.member)
        yield warning_finding(
            CheckCategory.SETTINGS,
            "endpoints",
            f"The only endpoint is {only.member}: without it, this client can't reach the cluster.",
            f"Add the other nodes ({others}), or use a load balancer.",
        )


def _is_encrypted_or_local(url: str) -> bool:
    return url.startswith("https://") or f"{url}/".startswith(_LOOPBACK_URL_PREFIXES)


def _check_balancer(evidence: DoctorEvidence, address: AddressProbeResult) -> Iterator[Finding]:
    nodes = sorted(set(address.nodes))
    others = {other.node_name for other in evidence.responding_addresses if other.given}
    others.discard(address.node_name)
    serving = [member.name for member in evidence.members if gets_requests(member)]
    about, asked = address.host, len(address.nodes)
    if address.ready is False:
        yield bad_finding(
            CheckCategory.BALANCER,
            about,
            f"It is not a member's address, and /_ready fails there: {address.unready}",
            "If other nodes are ready, configure the load balancer to use only those.",
        )
    if len(nodes) > 1 or len(serving) <= 1:
        text = f"A load balancer: {', '.join(nodes)} served {asked} requests."
        yield ok_finding(CheckCategory.BALANCER, about, text)
    elif nodes and others:
        yield ok_finding(CheckCategory.BALANCER, about, f"Another address of {nodes[0]}.")
    elif nodes:
        yield warning_finding(
            CheckCategory.BALANCER,
            about,
            f"It is not a member's address, and {nodes[0]} alone served {asked} requests.",
            "If it is a load balancer, check that it knows every node and that /_ready succeeds.",
        )


def _check_long_wait_not_cut_off(address: AddressProbeResult) -> Finding:
    waited = address.waited
    assert waited is not None
    if (
        waited.code == _WAIT_TIMEOUT_CODE
        and waited.took_s >= waited.requested_s - WAIT_DURATION_TOLERANCE_S
    ):
        text = f"A wait of {waited.requested_s:g} s was not cut off."
        return ok_finding(CheckCategory.BALANCER, address.host, text)
    return bad_finding(
        CheckCategory.BALANCER,
        address.host,
        f"A wait of {waited.requested_s:g} s was cut off "
        f"after {waited.took_s:.1f} s ({waited.code}).",
        "A proxy or load balancer times out too early (docs/operations/load-balancer.md).",
    )


def _check_certificates(evidence: DoctorEvidence) -> Iterator[Finding]:
    for address in evidence.addresses:
        if address.certificate is not None:
            yield from _check_server_certificate(address.host, address.certificate, evidence.now)
    with_tls = [
        address
        for address in evidence.nodes
        if address.view is not None and address.view.certificate
    ]
    for address in evidence.nodes:
        yield from _check_reported_certificate(address, evidence.now)
        if with_tls and address not in with_tls:
            yield warning_finding(
                CheckCategory.TLS,
                address.label,
                "It has no TLS, and other nodes have.",
                "Set tls.cert_file and tls.key_file there too (docs/operations/tls.md).",
            )
    if evidence.settings.client_certificate is not None:
        certificate = evidence.settings.client_certificate
        yield check_certificate(CLIENT_CERTIFICATE_SUBJECT, certificate, evidence.now)


def _check_server_certificate(
    subject: str, certificate: CertificateStatus, now: datetime
) -> Iterator[Finding]:
    if why := certificate.strict_failure.rstrip("."):
        yield (bad_finding if certificate.failure else warning_finding)(
            CheckCategory.TLS,
            subject,
            f"Clients on Python 3.13 or later refuse its certificate: {why}.",
            "Issue the faulty certificate again (docs/operations/tls.md#strict-clients).",
        )
    if not (certificate.strict_failure and certificate.failure):
        yield check_certificate(subject, certificate, now)


def check_certificate(subject: str, certificate: CertificateStatus, now: datetime) -> Finding:
    if certificate.failure:
        text = f"Its certificate is not accepted: {certificate.failure.rstrip('.')}."
        return bad_finding(
            CheckCategory.TLS, subject, text, "Renew it, or name the CA that signed it: --ca-file."
        )
    if certificate.ends is None:
        return warning_finding(
            CheckCategory.TLS, subject, "The expiry date of its certificate can't be read."
        )
    finding = check_certificate_expiry(subject, certificate.chain, now)
    if finding.remedy and subject == CLIENT_CERTIFICATE_SUBJECT:
        # The usual remedy is gorillad init, which renews no client's certificate.
        return msgspec.structs.replace(finding, remedy=_CLIENT_CERTIFICATE_REMEDY)
    return finding


def _check_reported_certificate(address: AddressProbeResult, now: datetime) -> Iterator[Finding]:
    """Yield findings on a node's own report of the certificate that its peers see."""
    health = None if address.view is None else address.view.certificate
    if health is None:
        return
    chain, node_now = read_reported_chain(health)
    served = address.certificate
    seen = {link.ends_at for link in served.chain} if served and not served.failure else set()
    # The node's copy of a CA may end earlier than this machine's.
    if served is None or any(
        link.is_expiring(now) and link.ends_at not in seen for link in chain[1:]
    ):
        yield check_certificate_expiry(address.label, chain, node_now)
    yield from check_certificate_renewal(address.label, health)


_ROUND_TRIP_REMEDIES: Final = {
    "forbidden": "Your token or a policy denies gorilla-doctor/: harmless, but nothing was timed.",
    "policy_refused": "A policy restricts gorilla-doctor/: harmless, but nothing was timed.",
    "recovering": "Wait for the hold-off after the restore, or run gorilla cluster end-hold-off.",
    "unauthenticated": "Give a token with --token, GORILLA_TOKEN or a context.",
}
_HARMLESS_ERROR_CODES: Final = frozenset({"forbidden", "policy_refused"})


def _check_round_trips(trips: RoundTripTimings) -> Finding:
    about = "a lock"
    if trips.code:
        remedy = _ROUND_TRIP_REMEDIES.get(trips.code, "See the other findings.")
        text = f"Acquiring or releasing it failed ({trips.code}): {trips.detail.rstrip('.')}."
        grade = warning_finding if trips.code in _HARMLESS_ERROR_CODES else bad_finding
        return grade(CheckCategory.ROUND_TRIP, about, text, remedy)
    median_s, longest_s = statistics.median(trips.seconds), max(trips.seconds)
    text = f"Acquired and released in {median_s * 1e3:.1f} ms, {longest_s * 1e3:.1f} at most."
    if median_s > ROUND_TRIP_S_MAX:
        return warning_finding(
            CheckCategory.ROUND_TRIP,
            about,
            text,
            "This is slow: check the disks of the nodes, and the network to them.",
        )
    return ok_finding(CheckCategory.ROUND_TRIP, about, text)


# -- the cluster as a whole


def check_cluster(evidence: DoctorEvidence) -> Iterator[Finding]:
    """Yield all findings about the cluster as a whole."""
    yield from _check_reachability(evidence)
    view = evidence.best_view
    if view is None:
        return
    yield from check_quorum(view)
    yield from check_cluster_view(view)
    yield from _check_nodes_agree(evidence)
    reports = [address.report for address in evidence.nodes]
    for report in reports:
        yield from check_node_ready(report)
    yield from check_lag(view, reports)


def _check_reachability(evidence: DoctorEvidence) -> Iterator[Finding]:
    linked = {member.name for member in evidence.members if is_up(member)}
    reached = {address.node_name for address in evidence.responding_addresses}
    for address in evidence.addresses:
        if address.samples:
            yield ok_finding(
                CheckCategory.REACHABLE,
                address.label,
                f"{address.host} responds in {_fastest_response_ms(address):.1f} ms.",
            )
        elif address.is_denied:
            yield _access_denied_finding(
                address, is_accepted_elsewhere=bool(evidence.responding_addresses)
            )
        elif address.startup_progress is not None:
            yield bad_finding(
                CheckCategory.READY,
                address.label,
                f"It {describe_node_starting(address.startup_progress)}.",
                NODE_STARTING_REMEDY,
            )
        elif address.member is None:
            is_default = evidence.settings.source.startswith("default")
            repair = "Start it, repair the network to it, or remove it from the endpoints."
            yield bad_finding(
                CheckCategory.REACHABLE,
                address.label,
                f"No node responds at {address.host}: {address.failure}.",
                _unreachable_remedy(
                    address, f"Start it. {DEFAULT_ENDPOINT_HINT}" if is_default else repair
                ),
            )
        elif address.member in linked:
            if address.member in reached:
                continue  # the member responded at another address, which has its own finding
            grade = bad_finding if address.given else warning_finding
            yield grade(
                CheckCategory.REACHABLE,
                address.label,
                f"{address.host} responds to the other members, but not to this machine: "
                f"{address.failure}.",
                _unreachable_remedy(
                    address,
                    "If clients need it, repair the network. If not, run the doctor closer to it.",
                ),
            )
        else:
            yield _member_down_finding(address, evidence.best_view)


def _fastest_response_ms(address: AddressProbeResult) -> float:
    return min(sample.responded_s - sample.requested_s for sample in address.samples) * 1e3


def _access_denied_finding(address: AddressProbeResult, *, is_accepted_elsewhere: bool) -> Finding:
    remedy = "Give a valid token with --token, GORILLA_TOKEN or a context."
    if is_accepted_elsewhere:
        remedy = "Other nodes accept it: compare their time of day and their access settings."
    # Only a warning for a member's own address: clients may be meant to use only the configured
    # endpoints, such as a load balancer that adds the credential.
    grade = bad_finding if address.given else warning_finding
    text = f"It responds, but refuses this client with {address.failure}."
    return grade(CheckCategory.ACCESS, address.label, text, remedy)


def _member_down_finding(address: AddressProbeResult, view: ClusterBody | None) -> Finding:
    return bad_finding(
        CheckCategory.REACHABLE,
        address.label,
        f"No node responds at {address.host}: {address.failure}.",
        _unreachable_remedy(address, member_down_remedy(address.member or address.host, view)),
    )


def _unreachable_remedy(address: AddressProbeResult, default_remedy: str) -> str:
    """Return advice to check the certificate if it was rejected, or else ``default_remedy``."""
    if address.certificate is not None and address.certificate.failure:
        return "Something responds there: see the finding on its certificate."
    return default_remedy


def _check_nodes_agree(evidence: DoctorEvidence) -> Iterator[Finding]:
    seen = (address.view for address in evidence.addresses)
    views = [view for view in seen if view is not None and view.cluster_id]
    if not views:
        return
    found = [*_check_same_cluster(views), *_check_same_leader(views), *_check_replicas_agree(views)]
    if found:
        yield from found
        return
    view = max(views, key=lambda one: one.term)
    count = len({view.node for view in views})
    nodes = "The one node that responds is" if count == 1 else f"{count} nodes are all"
    yield ok_finding(CheckCategory.AGREEMENT, view.name, f"{nodes} in term {view.term}.")


def _check_same_cluster(views: list[ClusterBody]) -> Iterator[Finding]:
    nodes: dict[str, set[str]] = defaultdict(set)
    for view in views:
        nodes[view.cluster_id].add(view.node)
    if len(nodes) > 1:
        parts = " and ".join(", ".join(sorted(names)) for names in nodes.values())
        yield bad_finding(
            CheckCategory.AGREEMENT,
            "clusters",
            f"The addresses belong to {len(nodes)} clusters: {parts}.",
            "Correct the endpoints: a lock in one cluster means nothing in the other.",
        )


def _check_same_leader(views: list[ClusterBody]) -> Iterator[Finding]:
    newest = max(views, key=lambda view: (view.term, view.leader is not None))
    leaders: dict[int, set[str]] = defaultdict(set)
    for view in views:
        if view.role == "leader":
            leaders[view.term].add(view.node)
        if view.term < newest.term:
            yield warning_finding(
                CheckCategory.AGREEMENT,
                view.node,
                f"It is in term {view.term}, but {newest.node} is in term {newest.term}.",
                "It is cut off from the others, or an election is in progress: check again.",
            )
        elif view.leader != newest.leader:
            yield warning_finding(
                CheckCategory.AGREEMENT,
                view.node,
                f"It {_describe_known_leader(view)}, "
                f"but {newest.node} {_describe_known_leader(newest)}.",
                "Check again in a few seconds. If they still differ, check its log.",
            )
    for term, names in leaders.items():
        if len(names) > 1:
            yield bad_finding(
                CheckCategory.AGREEMENT,
                "leaders",
                f"{' and '.join(sorted(names))} each say that they lead term {term}.",
                "This must never happen: stop all but one, keep their data directories, report it.",
            )


def _describe_known_leader(view: ClusterBody) -> str:
    return "knows no leader" if view.leader is None else f"says that {view.leader.name} leads"


def _check_replicas_agree(views: list[ClusterBody]) -> Iterator[Finding]:
    chains: dict[tuple[str, int], dict[str, str]] = defaultdict(dict)
    for view in views:
        chains[view.cluster_id, view.applied_index].setdefault(view.chain, view.node)
    for (_, index), nodes in chains.items():
        if len(nodes) > 1:
            yield bad_finding(
                CheckCategory.AGREEMENT,
                "state",
                f"{' and '.join(sorted(nodes.values()))} applied {index} entries, but differ.",
                "This must never happen: keep their data directories, report it with their logs.",
            )


# -- the machines of the nodes

CLOCK_RATE_ERROR_MAX: Final = 0.001
"""Largest allowed relative difference between the rates of two clocks. To allow for it, the cluster
holds each lease this fraction longer than it promised."""

CLOCK_RATE_UNCERTAINTY_MAX: Final = 0.003
"""Relative measurement error of a clock rate above which the doctor's finding mentions the
error."""

UPTIME_RESOLUTION_S: Final = 0.001
"""Resolution in seconds of the uptime that a node reports."""

DATE_HEADER_UNCERTAINTY_S: Final = 2.0
"""Uncertainty in seconds of a ``Date`` header: it has whole seconds, and a node updates it about
once a second."""

WALL_CLOCK_OFFSET_S_MAX: Final = 2.0


class MeasurementBounds(NamedTuple):
    """The lower and upper bound of a measured value."""

    low: float
    high: float


def check_machines(evidence: DoctorEvidence) -> Iterator[Finding]:
    """Yield the findings about the machines of the members that responded."""
    for address in evidence.nodes:
        yield from _check_clock_rate(address)
        yield from _check_wall_clock(address)
        yield from check_node_resources(address.report)


def estimate_clock_rate(
    first: ClusterViewSample, last: ClusterViewSample
) -> MeasurementBounds | None:
    """Return the rate of a node's clock relative to ours, or None if the node has restarted.

    The result is a range, because the node read its clock at an unknown time between request and
    response.
    """
    gone_s = last.view.uptime - first.view.uptime
    shortest_s, longest_s = (
        last.requested_s - first.responded_s,
        last.responded_s - first.requested_s,
    )
    if gone_s < 0 or shortest_s <= 0:
        return None
    return MeasurementBounds(
        (gone_s - UPTIME_RESOLUTION_S) / longest_s, (gone_s + UPTIME_RESOLUTION_S) / shortest_s
    )


def estimate_wall_clock_offset(samples: tuple[ClusterViewSample, ...]) -> MeasurementBounds | None:
    """Return by how many seconds a node's wall clock is ahead of this machine's."""
    low, high = -float("inf"), float("inf")
    for sample in samples:
        if sample.date_s is not None:
            low = max(low, sample.date_s - sample.responded_at_s)
            high = min(high, sample.date_s + DATE_HEADER_UNCERTAINTY_S - sample.requested_at_s)
    return None if low == -float("inf") else MeasurementBounds(low, high)


def _check_clock_rate(address: AddressProbeResult) -> Iterator[Finding]:
    if len(address.samples) < 2:  # noqa: PLR2004 - a rate is between two points
        return
    first, last = address.samples[0], address.samples[-1]
    if last.view.uptime < first.view.uptime:
        yield warning_finding(
            CheckCategory.CLOCK,
            address.label,
            "It was restarted during this check.",
            "If nobody did that on purpose, check its log.",
        )
        return
    rate = estimate_clock_rate(first, last)
    if rate is None:
        return
    if rate.low > 1 + CLOCK_RATE_ERROR_MAX or rate.high < 1 - CLOCK_RATE_ERROR_MAX:
        nearest = rate.low if rate.low > 1 else rate.high
        yield bad_finding(
            CheckCategory.CLOCK,
            address.label,
            f"Its clock runs at {nearest:.4f} times this machine's: more than a thousandth off.",
            "A lease may end early by the other's clock: repair whichever clock is wrong.",
        )
        return
    off = max(abs(rate.low - 1), abs(rate.high - 1))
    exact = "" if off <= CLOCK_RATE_UNCERTAINTY_MAX else f", measured to within {off:.1%}"
    yield ok_finding(
        CheckCategory.CLOCK, address.label, f"Its clock runs as fast as this machine's{exact}."
    )


def _check_wall_clock(address: AddressProbeResult) -> Iterator[Finding]:
    offset = estimate_wall_clock_offset(address.samples)
    if offset is None or (
        offset.low <= WALL_CLOCK_OFFSET_S_MAX and offset.high >= -WALL_CLOCK_OFFSET_S_MAX
    ):
        return
    ahead = offset.low > 0
    seconds = offset.low if ahead else -offset.high
    yield warning_finding(
        CheckCategory.CLOCK,
        address.label,
        f"Its wall clock is {seconds:.0f} s {'ahead of' if ahead else 'behind'} this machine's.",
        "Tokens and certificates expire by it: synchronise both with a time server.",
    )


# -- access control and tokens


def check_access(evidence: DoctorEvidence) -> Iterator[Finding]:
    """Yield the findings about the access control of each node."""
    known = [
        find_access_health(address.view) for address in evidence.nodes if address.view is not None
    ]
    is_enforced = any(health is not None and health.mode == "enforce" for health in known)
    for address in evidence.nodes:
        health = None if address.view is None else find_access_health(address.view)
        if address.view is None or health is None:
            continue
        if is_enforced and health.mode == health.setting != "enforce":
            yield warning_finding(
                CheckCategory.ACCESS,
                address.label,
                f"Its access.mode is {health.mode}, and other nodes enforce access: whoever can"
                " reach it may acquire and break every lock.",
                "Set access.mode there too, and restart it.",
            )
        else:
            yield check_node_access(address.label, health, address.view.cluster_version)


def check_tokens(evidence: DoctorEvidence) -> Iterator[Finding]:
    """Yield a finding for each token that expires within a week, including this client's own."""
    now_s = evidence.now.timestamp()
    for token in evidence.tokens:
        left_s = 0.0 if token.expire_at_ms is UNSET else token.expire_at_ms / 1e3 - now_s
        if 0 < left_s <= EXPIRY_WARNING_S:
            grade = warning_finding if is_expiring(left_s, token.ttl or inf) else note_finding
            text = f"This token expires in {format_duration(left_s)}."
            rotate = shell_join("gorilla", "token", "rotate", token.name)
            yield grade(CheckCategory.ACCESS, token.name, text, f"If it is still needed: {rotate}")
    own = evidence.caller
    listed = {(token.name, token.expire_at_ms) for token in evidence.tokens}
    if own is not None and (own.identity, own.expire_at_ms) not in listed:
        yield from check_own_token(own)


def check_own_token(own: CallerBody) -> Iterator[Finding]:
    """Yield a finding if this client's token expires within a week."""
    if own.expires_in is UNSET or own.expires_in > EXPIRY_WARNING_S:
        return
    # Tokens of identity providers are meant to be short-lived.
    is_due = ":" not in (own.identity or "") and is_expiring(own.expires_in, own.ttl or inf)
    grade = warning_finding if is_due else note_finding
    text = f"The token of this client expires in {format_duration(own.expires_in)}."
    yield grade(CheckCategory.ACCESS, own.identity or "token", text, "Replace it before then.")


# -- jobs


def check_jobs(evidence: DoctorEvidence) -> Iterator[Finding]:
    """Yield a summary finding on the visible jobs, and one for each listed job with a problem."""
    page = evidence.jobs
    if isinstance(page, GorillaError):
        text = "Can't tell whether scheduled jobs ran"
        if error_code(page) == ProblemCode.UPGRADE_UNFINISHED:
            remedy = "Upgrade all nodes: docs/operations/upgrading.md."
            yield note_finding(
                CheckCategory.JOBS, "jobs", f"{text}: a node's release knows no schedules.", remedy
            )
        else:
            text = f"{text}: {str(page).rstrip('.')}."
            yield warning_finding(CheckCategory.JOBS, "jobs", text, "Try again: gorilla job list.")
    elif page is not None and page.jobs:
        yield warning_finding(
            CheckCategory.JOBS,
            "jobs",
            f"{format_job_counts(page.counts, page.jobs)}.",
            "gorilla job list",
        )
        yield from map(_problem_job_finding, page.jobs)
    elif page is not None and page.counts.scheduled and not page.counts.paused:
        yield ok_finding(CheckCategory.JOBS, "jobs", f"{format_job_counts(page.counts)}.")


def _problem_job_finding(job: JobBody) -> Finding:
    """Return a job's problems in the node's words, and what to do about the worst one."""
    show = format_command("gorilla job show", [job.resource])
    if not job.findings:  # nodes of 0.5.0 send none
        problem = describe_job_condition(job)
        text = f"{problem[0].upper()}{problem[1:]}."
        return warning_finding(CheckCategory.JOBS, job.resource, text, show)
    sentences = [f"{one.title[:1].upper()}{one.title[1:]}. {one.why}" for one in job.findings]
    if job.paused:
        sentences.append(f"The job is paused {describe_job_pause(job)}.")
    worst = job.findings[0]
    # A remedy that refers to its command "below" needs the layout of gorilla job show.
    remedy = (
        f"For the remedy: {show}"
        if worst.command
        else join_nonempty([worst.remedy or "", show], " ")
    )
    if worst.command and worst.command.startswith("gorilla job run "):
        remedy = f"See the cause and the machines with {show}, then repeat the run: {worst.command}"
    return warning_finding(CheckCategory.JOBS, job.resource, " ".join(sentences), remedy)


def _check_job_schedules(evidence: DoctorEvidence) -> Iterator[Finding]:
    if isinstance(evidence.jobs, JobListBody) and (count := evidence.jobs.counts.schedules_differ):
        text = (
            f"Only some machines have moved {format_count(count, 'job')} to another time, so both "
            "the old and the new schedule run."
        )
        remedy = _suggest_half_moved_jobs(evidence.half_moved_job, count)
        yield warning_finding(CheckCategory.JOBS, "schedules", text, remedy)


def _suggest_half_moved_jobs(first: str | None, count: int) -> str:
    listing = "They are listed with the lost standbys: gorilla job list --state lost-standby"
    if first is None:
        return listing
    show = format_command("gorilla job show", [first])
    if count == 1:
        return f"See which machines differ: {show}"
    return f"Begin with {show}. {listing}"


def _check_job_precautions(evidence: DoctorEvidence) -> Iterator[Finding]:
    """Yield notes, not warnings: these may be intended, and must not make ``--strict`` fail."""
    if not isinstance(evidence.jobs, JobListBody):
        return
    counts = evidence.jobs.counts
    if counts.paused:
        text = f"Starts are skipped for {format_count(counts.paused, 'paused job')}."
        yield note_finding(CheckCategory.JOBS, "pauses", text, "gorilla job list --state paused")
    if lost_standbys := (counts.lost_standby or 0) - (counts.schedules_differ or 0):
        text = f"A usual machine no longer starts {format_count(lost_standbys, 'job')}."
        remedy = "gorilla job list --state lost-standby"
        yield note_finding(CheckCategory.JOBS, "standbys", text, remedy)
    if counts.shared_by_users:
        jobs = format_count(counts.shared_by_users, "job")
        text = f"Several users of one machine share {jobs}; each due time runs for only one user."
        yield note_finding(CheckCategory.JOBS, "users", text, "gorilla job list")
    if counts.unwatched:
        yield note_finding(
            CheckCategory.JOBS,
            "notifier",
            f"No notifier has checked {format_count(counts.unwatched, 'scheduled job')} in the "
            "last hour, so a failure may go unnoticed.",
            "If Prometheus sends the alerts, set jobs.alerts_from_prometheus on the nodes. "
            "Otherwise add a notifier (docs/howto/notifications.md). On a machine that starts the "
            "jobs, this writes its line with a path that cron finds: "
            "gorilla crontab install --prefix PREFIX --webhook-file FILE",
        )
