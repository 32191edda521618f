"""The doctor's checks of the access to the cluster: client settings, load balancer, TLS. No I/O."""

import statistics
from collections.abc import Iterator
from datetime import datetime, timedelta
from typing import Final

from gorilla.cli.cluster.evidence import Address, Certificate, Evidence, Trips
from gorilla.diagnosis.findings import Check, Finding, bad, ok, warning
from gorilla.diagnosis.members import is_up
from gorilla.diagnosis.node import check_expiry, check_renewal
from gorilla.shell import quoted

TRIP_S_MAX: Final = 0.25
"""Time for acquiring and releasing a free lock above which there is a warning (seconds)."""

WAIT_SLACK_S: Final = 0.5
"""Time by which a wait may seem too short, because the clocks differ (seconds)."""

_LOOPBACK: Final = ("http://127.", "http://localhost:", "http://localhost/", "http://[::1]")
_WAITED: Final = "wait_timeout"


def check_entrance(evidence: Evidence) -> Iterator[Finding]:
    """Yield all findings about the access to the cluster."""
    yield from _settings(evidence)
    for address in evidence.reached:
        if address.given and address.is_balancer:
            yield from _balancer(evidence, address)
        if address.passed is not None:
            yield _passed(address)
    yield from _certificates(evidence)
    if evidence.trips is not None:
        yield _round_trip(evidence.trips)


def _settings(evidence: Evidence) -> Iterator[Finding]:
    settings = evidence.settings
    count = len(settings.endpoints)
    listed = f"{count} endpoint{'s' if count > 1 else ''}, from {settings.source}."
    yield ok(Check.SETTINGS, "endpoints", listed)
    if settings.has_token and not all(map(_is_private, settings.endpoints)):
        yield warning(
            Check.SETTINGS,
            "token",
            "The token is sent unencrypted: an endpoint on another machine uses http://.",
            "Use https:// endpoints, for example of a load balancer.",
        )
    for name in settings.open_files:
        yield warning(
            Check.SETTINGS,
            name,
            "Other users on this machine can read it, and it contains secrets.",
            f"chmod 600 {quoted(name)}",
        )
    only = evidence.reached[0] if len(settings.endpoints) == 1 and evidence.reached else None
    if only is not None and not only.is_balancer and len(evidence.members) > 1:
        others = ", ".join(one.http for one in evidence.members if one.name != only.member)
        yield warning(
            Check.SETTINGS,
            "endpoints",
            f"The only endpoint is {only.member}: without it, this client can't reach the cluster.",
            f"Add the other nodes ({others}), or use a load balancer.",
        )


def _is_private(url: str) -> bool:
    return url.startswith("https://") or f"{url}/".startswith(_LOOPBACK)


def _balancer(evidence: Evidence, address: Address) -> Iterator[Finding]:
    nodes = sorted(set(address.nodes))
    others = {one.answering for one in evidence.reached if one.given} - {address.answering}
    serving = [one.name for one in evidence.members if is_up(one) and not one.draining]
    about, asked = address.host, len(address.nodes)
    if address.ready is False:
        yield bad(
            Check.BALANCER,
            about,
            f"It is not a member's address, and /_ready fails there: {address.unready}",
            "Configure the load balancer to send no requests to nodes that are not ready.",
        )
    if len(nodes) > 1 or len(serving) <= 1:
        text = f"A load balancer: {', '.join(nodes)} answered {asked} requests."
        yield ok(Check.BALANCER, about, text)
    elif nodes and others:
        yield ok(Check.BALANCER, about, f"Another address of {nodes[0]}.")
    elif nodes:
        yield warning(
            Check.BALANCER,
            about,
            f"It is not a member's address, and {nodes[0]} alone answered {asked} requests.",
            "If it is a load balancer, check that it knows every node and that /_ready succeeds.",
        )


def _passed(address: Address) -> Finding:
    passed = address.passed
    assert passed is not None
    if passed.code == _WAITED and passed.took_s >= passed.asked_s - WAIT_SLACK_S:
        text = f"A wait of {passed.asked_s:g} s was not cut off."
        return ok(Check.BALANCER, address.host, text)
    return bad(
        Check.BALANCER,
        address.host,
        f"A wait of {passed.asked_s:g} s was cut off after {passed.took_s:.1f} s ({passed.code}).",
        "Something on the way gives up too early (docs/operations/load-balancer.md).",
    )


def _certificates(evidence: Evidence) -> Iterator[Finding]:
    for address in evidence.addresses:
        if address.certificate is not None:
            yield from _of_server(address.host, address.certificate, evidence.now)
    with_tls = [one for one in evidence.nodes if one.view is not None and one.view.certificate]
    for address in evidence.nodes:
        yield from _own_certificate(address, evidence.now)
        if with_tls and address not in with_tls:
            yield warning(
                Check.TLS,
                address.label,
                "It has no TLS, and other nodes have.",
                "Set tls.cert_file and tls.key_file there too (docs/operations/tls.md).",
            )
    if evidence.settings.client_certificate is not None:
        certificate = evidence.settings.client_certificate
        yield _certificate("client certificate", certificate, evidence.now)


def _of_server(about: str, certificate: Certificate, now: datetime) -> Iterator[Finding]:
    if why := certificate.strict_failure.rstrip("."):
        yield (bad if certificate.failure else warning)(
            Check.TLS,
            about,
            f"Clients on Python 3.13 or later refuse its certificate: {why}.",
            "Issue the faulty certificate again (docs/operations/tls.md#strict-clients).",
        )
    if not (certificate.strict_failure and certificate.failure):
        yield _certificate(about, certificate, now)


def _certificate(about: str, certificate: Certificate, now: datetime) -> Finding:
    if certificate.failure:
        text = f"Its certificate is not accepted: {certificate.failure.rstrip('.')}."
        return bad(Check.TLS, about, text, "Renew it, or name the CA that signed it: --ca-file.")
    if certificate.ends is None:
        return warning(Check.TLS, about, "The expiry date of its certificate can't be read.")
    return check_expiry(about, certificate.ends, now)


def _own_certificate(address: Address, now: datetime) -> Iterator[Finding]:
    """Yield what a node says of its certificate, which it also has for the other nodes."""
    health = None if address.view is None else address.view.certificate
    if health is None:
        return
    if address.certificate is None:
        yield check_expiry(address.label, now + timedelta(seconds=health.left), now)
    yield from check_renewal(address.label, health)


_TRIP_REMEDIES: Final = {
    "forbidden": "Your token or a policy bars gorilla-doctor/: harmless, but nothing was timed.",
    "policy_refused": "A policy restricts gorilla-doctor/: harmless, but nothing was timed.",
    "recovering": "No locks are granted for a while after a restore: wait, or see gorilla cluster.",
    "unauthenticated": "Give a token with --token, GORILLA_TOKEN or a context.",
}
_HARMLESS: Final = frozenset({"forbidden", "policy_refused", "recovering"})


def _round_trip(trips: Trips) -> Finding:
    about = "a lock"
    if trips.code:
        remedy = _TRIP_REMEDIES.get(trips.code, "See the other findings.")
        text = f"Acquiring or releasing it failed ({trips.code}): {trips.detail.rstrip('.')}."
        grade = warning if trips.code in _HARMLESS else bad
        return grade(Check.ROUND_TRIP, about, text, remedy)
    median_s, longest_s = statistics.median(trips.seconds), max(trips.seconds)
    text = f"Acquired and released in {median_s * 1e3:.1f} ms, {longest_s * 1e3:.1f} at most."
    if median_s > TRIP_S_MAX:
        return warning(
            Check.ROUND_TRIP,
            about,
            text,
            "This is slow: check the disks of the nodes, and the network to them.",
        )
    return ok(Check.ROUND_TRIP, about, text)
