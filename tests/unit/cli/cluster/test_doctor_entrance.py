"""What the doctor makes of the way in: settings, load balancer, TLS, a lock."""

from datetime import timedelta

import pytest

from gorilla.cli.cluster.checks import check_endpoints
from gorilla.cli.cluster.evidence import Address, Certificate, RoundTrips, WaitResult
from gorilla.diagnosis.findings import Check, Grade
from tests.support.cli.cluster_views import certificate
from tests.support.cli.doctor_cases import (
    NOW,
    balancer,
    evidence,
    fields_of,
    found,
    look,
    node,
    three,
    worst,
)


def test_a_balancer_that_reaches_several_nodes_is_fine_and_one_that_does_not_is_told():
    good = found(check_endpoints(evidence(balancer("n1", "n2", "n1"))), Check.BALANCER)
    one = found(check_endpoints(evidence(balancer("n1", "n1", "n1"))), Check.BALANCER)
    alone = evidence(balancer("n1", "n1", samples=(look(count=1),)))

    assert [grade for grade, _, _ in good] == ["ok"]
    assert one[0][2] == "It is not a member's address, and n1 alone answered 3 requests."
    assert found(check_endpoints(alone), Check.BALANCER)[0][0] == "ok"


def test_each_node_tells_of_its_certificate_and_of_one_that_it_cannot_use():
    nodes = three(certificate=certificate(40))
    nodes[1] = node("n2", certificate=certificate(6, refused="2025-05-04T09:00:00"))

    told = found(check_endpoints(evidence(*nodes)), Check.TLS)

    assert [(grade, about) for grade, about, _ in told] == [
        ("ok", "n1"),
        ("bad", "n2"),
        ("bad", "n2"),
        ("ok", "n3"),
    ]
    assert "ends in 6 days" in told[1][2]
    assert "can't be used since 2025-05-04T09:00:00 UTC" in told[2][2]


def test_a_node_without_tls_among_others_with_it_is_told():
    nodes = [node("n1", certificate=certificate(40)), node("n2"), node("n3")]

    told = found(check_endpoints(evidence(*nodes)), Check.TLS)

    assert [(grade, about) for grade, about, _ in told] == [
        ("ok", "n1"),
        ("warning", "n2"),
        ("warning", "n3"),
    ]


def test_a_member_is_no_balancer():
    assert found(check_endpoints(evidence(*three())), Check.BALANCER) == []


@pytest.mark.parametrize(
    ("code", "took_s", "grade"),
    [
        ("wait_timeout", 20.01, "ok"),
        ("wait_timeout", 15.0, "bad"),
        ("outcome_unknown", 15.0, "bad"),
    ],
)
def test_a_wait_that_is_cut_short_on_its_way_is_bad(code, took_s, grade):
    passed = WaitResult(asked_s=20.0, took_s=took_s, code=code)
    seen = evidence(balancer("n1", "n2", waited=passed))

    assert found(check_endpoints(seen), Check.BALANCER)[-1][0] == grade


@pytest.mark.parametrize(
    ("days", "grade"),
    [(-1, "bad"), (6.9, "bad"), (7.1, "warning"), (29.9, "warning"), (30.1, "ok")],
)
def test_a_certificate_is_told_before_it_ends(days, grade):
    ending = Certificate(ends=NOW + timedelta(days=days))
    seen = evidence(balancer("n1", "n2", certificate=ending), client_certificate=ending)

    told = found(check_endpoints(seen), Check.TLS)

    assert [one[:2] for one in told] == [
        (grade, "127.0.0.9:4080"),
        (grade, "client certificate"),
    ]


def test_a_certificate_that_is_not_accepted_is_bad():
    refused = Certificate(ends=NOW + timedelta(days=90), failure="it is signed by nobody we know")
    told = found(check_endpoints(evidence(balancer("n1", certificate=refused))), Check.TLS)

    assert told[0][0] == "bad"
    assert "signed by nobody we know" in told[0][2]


def test_a_token_in_the_clear_and_an_open_file_are_told_but_not_on_loopback():
    far = node("n1")
    far = Address(**fields_of(far, url="http://10.0.0.7:4000"))
    told = evidence(far, node("n2"), has_token=True, open_files=("/etc/x.toml",))
    near = evidence(*three(), has_token=True)

    about = [
        name for grade, name, _ in found(check_endpoints(told), Check.SETTINGS) if grade != "ok"
    ]
    assert about == ["token", "/etc/x.toml"]
    assert worst(check_endpoints(near)) is Grade.OK


def test_one_endpoint_of_one_node_is_told_and_a_balancer_is_enough():
    one = found(check_endpoints(evidence(node("n2"))), Check.SETTINGS)
    enough = found(check_endpoints(evidence(balancer("n1", "n2"))), Check.SETTINGS)

    assert [grade for grade, _, _ in one] == ["ok", "warning"]
    assert [grade for grade, _, _ in enough] == ["ok"]


@pytest.mark.parametrize(
    ("trips", "grade"),
    [
        (RoundTrips(seconds=(0.002, 0.1)), "ok"),
        (RoundTrips(seconds=(0.3, 0.3, 0.01)), "warning"),
        (RoundTrips(code="recovering", detail="Wait."), "warning"),
        (RoundTrips(code="forbidden", detail="No."), "warning"),
        (RoundTrips(code="no_quorum", detail="No leader."), "bad"),
    ],
)
def test_a_round_trip_is_judged_by_its_median(trips, grade):
    told = found(check_endpoints(evidence(*three(), trips=trips)), Check.ROUND_TRIP)

    assert [one[0] for one in told] == [grade]
