"""Builders of the doctor's evidence, for tests of its checks."""

from datetime import UTC, datetime

from gorilla.cli.cluster.checks import check_cluster, check_endpoints, check_machines
from gorilla.cli.cluster.evidence import (
    AddressProbeResult,
    ClientSettingsSummary,
    ClusterViewSample,
    DoctorEvidence,
)
from gorilla.diagnosis.findings import FindingSeverity
from tests.support.cli.cluster_views import address as address_of, view

NOW = datetime(2025, 5, 4, 10, 0, tzinfo=UTC)
WALL_S = NOW.timestamp()


def make_sample(node="n1", *, at_s=0.0, uptime=60.0, took_s=0.002, date_s=WALL_S, **changes):
    return ClusterViewSample(
        requested_s=at_s,
        responded_s=at_s + took_s,
        requested_at_s=WALL_S + at_s,
        responded_at_s=WALL_S + at_s + took_s,
        date_s=None if date_s is None else float(int(date_s + at_s)),
        view=view(node=node, uptime=uptime, **changes),
    )


def node(name, *, given=True, late=None, **changes):
    first = make_sample(name, **changes)
    more = {} if late is None else late
    last = make_sample(name, at_s=3.0, **{"uptime": 63.0, **changes, **more})
    return AddressProbeResult(
        url=f"http://{address_of(name)}",
        given=given,
        member=name,
        samples=(first, last),
        ready=True,
        nodes=(name,) * 6,
    )


def silent_address(name, *, given=True, failure="the connection was refused"):
    return AddressProbeResult(
        url=f"http://{address_of(name)}",
        given=given,
        member=name if name.startswith("n") else None,
        failure=failure,
    )


def evidence(*addresses, trips=None, **settings):
    told = {"source": "the command line", "endpoints": tuple(a.url for a in addresses if a.given)}
    return DoctorEvidence(
        settings=ClientSettingsSummary(**{**told, **settings}),
        addresses=addresses,
        trips=trips,
        now=NOW,
    )


def three(**changes):
    return [node(name, **changes) for name in ("n1", "n2", "n3")]


def found(findings, check):
    return [(one.grade.value, one.about, one.text) for one in findings if one.check is check]


def worst_grade(findings):
    order = list(FindingSeverity)
    return max((one.grade for one in findings), key=order.index)


def run_checks(seen):
    return [*check_cluster(seen), *check_machines(seen), *check_endpoints(seen)]


def struct_fields(struct, **changes):
    return {**{name: getattr(struct, name) for name in struct.__struct_fields__}, **changes}


def balancer(*nodes, **changes):
    told = node("n1")
    return AddressProbeResult(
        **struct_fields(told, url="http://127.0.0.9:4080", member=None, nodes=nodes, **changes)
    )
