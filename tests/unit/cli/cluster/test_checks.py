"""The doctor's checks of collected evidence: the cluster, the path to it, and its machines."""

from datetime import timedelta

import msgspec
import pytest

from gorilla.cli.cluster import checks
from gorilla.cli.cluster.checks import (
    check_cluster,
    check_endpoints,
    check_machines,
    estimate_clock_rate,
    estimate_wall_clock_offset,
)
from gorilla.cli.cluster.evidence import (
    AddressProbeResult,
    CertificateStatus,
    LongWaitProbeResult,
    RoundTripTimings,
)
from gorilla.daemon.commands import doctor as examining
from gorilla.diagnosis.checks import FREE_BYTES_MIN
from gorilla.diagnosis.findings import (
    CheckCategory,
    DiagnosisVerdict,
    FindingSeverity,
    build_diagnosis,
)
from gorilla.domain import limits
from gorilla.service.cluster import CertificateHealth, _certificate_body
from gorilla.values.expiry import ChainLink
from gorilla.wire.cluster import HandoverBody, HistoryHealthBody, PaceBody, SnapshotHealthBody
from tests.support.cli.cluster_views import certificate
from tests.support.cli.doctor_cases import (
    NOW,
    WALL_S,
    balancer,
    evidence,
    found,
    make_sample,
    node,
    run_checks,
    silent_address,
    struct_fields,
    three,
    worst_grade,
)


def test_healthy_cluster_has_only_ok_findings():
    findings = run_checks(evidence(*three(), trips=RoundTripTimings(seconds=(0.003, 0.004))))

    assert {one.grade for one in findings} == {FindingSeverity.OK}
    assert {one.check for one in findings} >= {
        CheckCategory.SETTINGS,
        CheckCategory.REACHABLE,
        CheckCategory.QUORUM,
        CheckCategory.AGREEMENT,
        CheckCategory.VERSIONS,
        CheckCategory.READY,
        CheckCategory.LAG,
        CheckCategory.CLOCK,
        CheckCategory.DATABASE,
        CheckCategory.ROUND_TRIP,
    }
    judged = build_diagnosis(findings, reached=True)
    assert judged.verdict is DiagnosisVerdict.HEALTHY
    order = list(CheckCategory)
    assert [one.check for one in judged.findings] == sorted(
        (one.check for one in findings), key=order.index
    )


def test_every_finding_that_is_not_ok_has_a_remedy():
    seen = evidence(
        node("n1", down=("n2", "n3"), draining=True, caught_up=False),
        silent_address("n2"),
        silent_address("n3", given=False),
        trips=RoundTripTimings(code="no_quorum", detail="No leader."),
        has_token=True,
        open_files=("config.toml",),
    )

    findings = run_checks(seen)

    assert all(one.remedy for one in findings if one.grade is not FindingSeverity.OK)
    assert build_diagnosis(findings, reached=True).verdict is DiagnosisVerdict.BAD


def test_each_silent_endpoint_has_a_finding_and_the_verdict_is_unreachable():
    findings = run_checks(evidence(silent_address("db-a"), silent_address("db-b")))

    assert len(found(findings, CheckCategory.REACHABLE)) == 2
    assert build_diagnosis(findings, reached=False).verdict is DiagnosisVerdict.UNREACHABLE


def test_down_member_is_a_problem_but_one_that_only_the_cli_cannot_reach_is_a_warning():
    down = {"down": ("n3",)}
    bad = found(
        check_cluster(evidence(node("n1", **down), silent_address("n3"))), CheckCategory.REACHABLE
    )
    hidden = evidence(node("n1"), node("n2"), silent_address("n3", given=False))
    told = found(check_cluster(hidden), CheckCategory.REACHABLE)

    assert bad[-1][0] == "bad"
    assert told[-1] == (
        "warning",
        "n3",
        "127.0.0.3:4000 responds to the other members, but not to this machine: the "
        "connection was refused.",
    )


@pytest.mark.parametrize("others", [[], [node("n1", down=("n3",))], [node("n1"), node("n2")]])
def test_remedy_for_a_rejected_certificate_does_not_say_to_start_the_node(others):
    refused = CertificateStatus(failure="certificate has expired")
    hidden = msgspec.structs.replace(silent_address("n3"), certificate=refused)

    *_, finding = (
        one
        for one in check_cluster(evidence(*others, hidden))
        if one.check is CheckCategory.REACHABLE and one.about == "n3"
    )

    assert finding.remedy == "Something responds there: see the finding on its certificate."


def test_connected_but_silent_member_counts_as_down():
    stopped = {"n3": {"heard": 3.0}}
    seen = evidence(
        node("n1", members=stopped), silent_address("n3", given=False, failure="no response")
    )

    findings = list(check_cluster(seen))

    assert found(findings, CheckCategory.REACHABLE)[-1][0] == "bad"
    assert found(findings, CheckCategory.QUORUM)[0][2] == (
        "n1 leads; 2 of 3 members are up and 2 are needed, so no more may fail."
    )


@pytest.mark.parametrize(
    ("count", "down", "grade", "part"),
    [
        (3, (), "ok", "n1 leads; 3 of 3 members are up and 2 are needed, so 1 more may fail."),
        (3, ("n3",), "ok", "so no more may fail"),
        (3, ("n2", "n3"), "bad", "all requests fail: 1 of 3 members are up and 2 are needed"),
        (1, (), "warning", "the only copy"),
        (2, (), "warning", "stops working if either of them fails"),
        (4, (), "warning", "no more losses than 3 would"),
    ],
)
def test_quorum_finding_depends_on_the_cluster_size_and_the_members_down(count, down, grade, part):
    seen = evidence(node("n1", count=count, down=down))

    told = found(check_cluster(seen), CheckCategory.QUORUM)[-1]

    assert told[0] == grade
    assert part in told[2]


def test_without_a_majority_the_remedy_is_a_restore_not_a_replacement():
    seen = evidence(node("n1", down=("n2", "n3")), silent_address("n2"), silent_address("n3"))

    remedies = " ".join(one.remedy for one in check_cluster(seen))

    assert "gorillad restore --from" in remedies
    assert "cluster replace" not in remedies


def test_a_majority_without_a_leader_is_reported_as_a_problem():
    told = found(check_cluster(evidence(node("n1", leader=None))), CheckCategory.QUORUM)

    assert told == [
        ("bad", "shop", "No leader is known, though 3 of 3 members are up and 2 are needed.")
    ]


def test_starting_node_does_not_trigger_the_advice_to_add_members():
    alone = {"count": 1, "leader": None, "term": 0, "caught_up": False, "starting": "it reads"}

    assert found(check_cluster(evidence(node("n1", **alone))), CheckCategory.QUORUM) == [
        ("warning", "shop", "n1 is starting: it reads.")
    ]


def test_two_leaders_are_a_problem_in_the_same_term_and_a_warning_in_different_terms():
    same = evidence(node("n1"), node("n2", leader="n2"))
    later = evidence(node("n1"), node("n2", leader="n2", term=8))

    assert "n1 and n2 each say that they lead term 7." in [
        text for _, _, text in found(check_cluster(same), CheckCategory.AGREEMENT)
    ]
    assert found(check_cluster(later), CheckCategory.AGREEMENT) == [
        ("warning", "n1", "It is in term 7, but n2 is in term 8.")
    ]


def test_replica_states_that_differ_at_one_log_index_are_reported_as_a_problem():
    told = found(
        check_cluster(evidence(node("n1"), node("n2", chain="cd"))), CheckCategory.AGREEMENT
    )
    elsewhere = evidence(node("n1"), node("n2", chain="cd", applied_index=99))

    assert told == [("bad", "state", "n1 and n2 applied 100 entries, but differ.")]
    assert found(check_cluster(elsewhere), CheckCategory.AGREEMENT)[0][0] == "ok"


def test_endpoints_of_two_different_clusters_are_reported_as_a_problem():
    told = found(
        check_cluster(evidence(node("n1"), node("n2", cluster_id="c2"))), CheckCategory.AGREEMENT
    )

    assert ("bad", "clusters", "The addresses belong to 2 clusters: n1 and n2.") in told


def test_node_waiting_to_be_added_is_not_counted_as_a_second_cluster():
    alone = {"count": 1, "cluster_id": "", "leader": None, "term": 0, "caught_up": False}
    waiting = AddressProbeResult(
        **struct_fields(
            node("n3", **alone), ready=False, unready="this node belongs to no cluster yet"
        )
    )

    findings = run_checks(evidence(node("n1", down=("n3",)), waiting))

    assert [grade for grade, _, _ in found(findings, CheckCategory.AGREEMENT)] == ["ok"]
    assert [one.remedy for one in findings if one.grade is FindingSeverity.BAD] == [
        "Add it: gorilla cluster replace n3 (or add, if it was never a member)."
    ]
    assert "n1 leads; 2 of 3" in found(findings, CheckCategory.QUORUM)[0][2]


def test_mixed_versions_are_reported_as_an_unfinished_upgrade():
    mixed = {"n3": {"version": "1.1.0"}}
    told = found(check_cluster(evidence(node("n1", members=mixed))), CheckCategory.VERSIONS)

    assert told[0][2] == "An upgrade is not finished: n1, n2 1.0.0; n3 1.1.0."


def test_cluster_version_below_what_all_members_support_is_an_unfinalised_upgrade():
    second = {name: {"feature_level": 2} for name in ("n1", "n2", "n3")}
    one_old = {**second, "n3": {"feature_level": 1}}
    unknown = {**second, "n3": {"feature_level": None}}

    told = found(check_cluster(evidence(node("n1", members=second))), CheckCategory.VERSIONS)

    assert told[-1][2] == "The cluster version is 1, but every member supports 2."
    for members in (one_old, unknown):
        seen = evidence(node("n1", members=members))
        assert len(found(check_cluster(seen), CheckCategory.VERSIONS)) == 1


def test_lag_above_a_thousand_entries_is_a_warning():
    behind = {"n2": {"lag": 1001}, "n3": {"lag": 1000}}
    told = found(check_cluster(evidence(node("n1", members=behind))), CheckCategory.LAG)

    assert told == [("warning", "n2", "It is 1001 entries behind the leader.")]


def test_a_drained_node_is_a_warning_and_an_unready_node_is_a_problem():
    drained = evidence(node("n1", draining=True))
    unready = AddressProbeResult(
        **{**struct_fields(node("n1")), "ready": False, "unready": "No leader."}
    )

    assert found(check_cluster(drained), CheckCategory.READY)[0][0] == "warning"
    assert found(check_cluster(evidence(unready)), CheckCategory.READY) == [
        ("bad", "n1", "It is not ready: No leader.")
    ]


@pytest.mark.parametrize(
    ("snapshots", "history", "grades"),
    [
        ((False, None, None), (False, None, None), ["warning"]),
        ((True, None, None), (True, 0, None), ["warning", "ok"]),
        ((True, "2025-05-04T10:11:12", None), (True, None, None), ["ok", "ok"]),
        ((True, "2025-05-04T10:11:12", None), (True, 9_000, None), ["ok", "warning"]),
        (
            (True, "2025-05-04T10:11:12", "2025-05-04T10:12:12"),
            (True, 5, "2025-05-04T10:12:12"),
            ["bad", "bad"],
        ),
    ],
)
def test_missing_or_failing_snapshots_and_history_are_reported(snapshots, history, grades):
    configured, stored, failing = snapshots
    kept, behind, unwritten = history
    seen = evidence(
        node(
            "n1",
            snapshots=SnapshotHealthBody(
                configured=configured, stored_at=stored, failing_since=failing
            ),
            history=HistoryHealthBody(configured=kept, behind=behind, failing_since=unwritten),
        )
    )

    assert [grade for grade, _, _ in found(check_cluster(seen), CheckCategory.DATABASE)] == grades


def test_disk_data_loss_is_reported_until_the_member_is_replaced():
    def judged(**changes):
        seen = evidence(*three(members={"n2": {"disk_losses": 2, **changes}}))
        [finding] = [one for one in check_cluster(seen) if one.check is CheckCategory.DISK]
        assert finding.about == "n2"
        return finding

    assert judged(relearning=True).grade is FindingSeverity.BAD
    assert "does not vote" in judged(relearning=True).text
    assert judged().grade is FindingSeverity.WARNING
    assert "2 times" in judged().text
    assert "gorilla cluster replace n2" in judged().remedy


def test_a_member_without_a_vote_does_not_count_towards_the_quorum():
    seen = evidence(
        *three(down=("n3",), members={"n2": {"disk_losses": 1, "relearning": True}}),
    )

    [(grade, _, text), *_] = found(check_cluster(seen), CheckCategory.QUORUM)
    assert grade == "bad"
    assert "1 of 3 members" in text


def test_balancer_that_reaches_only_one_of_several_nodes_is_a_warning():
    good = found(check_endpoints(evidence(balancer("n1", "n2", "n1"))), CheckCategory.BALANCER)
    one = found(check_endpoints(evidence(balancer("n1", "n1", "n1"))), CheckCategory.BALANCER)
    alone = evidence(balancer("n1", "n1", samples=(make_sample(count=1),)))

    assert [grade for grade, _, _ in good] == ["ok"]
    assert one[0][2] == "It is not a member's address, and n1 alone served 3 requests."
    assert found(check_endpoints(alone), CheckCategory.BALANCER)[0][0] == "ok"


def test_each_nodes_certificate_expiry_and_refused_renewal_are_reported():
    nodes = three(certificate=certificate(40))
    nodes[1] = node("n2", certificate=certificate(6, refused="2025-05-04T09:00:00"))

    told = found(check_endpoints(evidence(*nodes)), CheckCategory.TLS)

    assert [(grade, about) for grade, about, _ in told] == [
        ("ok", "n1"),
        ("bad", "n2"),
        ("bad", "n2"),
        ("ok", "n3"),
    ]
    assert "ends in 6 days" in told[1][2]
    assert "can't use its renewed certificate since 2025-05-04T09:00:00 UTC" in told[2][2]


def test_node_without_tls_in_a_tls_cluster_is_a_warning():
    nodes = [node("n1", certificate=certificate(40)), node("n2"), node("n3")]

    told = found(check_endpoints(evidence(*nodes)), CheckCategory.TLS)

    assert [(grade, about) for grade, about, _ in told] == [
        ("ok", "n1"),
        ("warning", "n2"),
        ("warning", "n3"),
    ]


def test_endpoints_that_are_member_addresses_are_not_reported_as_load_balancers():
    assert found(check_endpoints(evidence(*three())), CheckCategory.BALANCER) == []


@pytest.mark.parametrize(
    ("code", "took_s", "grade"),
    [
        ("wait_timeout", 20.01, "ok"),
        ("wait_timeout", 15.0, "bad"),
        ("outcome_unknown", 15.0, "bad"),
    ],
)
def test_wait_cut_short_by_a_load_balancer_is_graded_bad(code, took_s, grade):
    passed = LongWaitProbeResult(requested_s=20.0, took_s=took_s, code=code)
    seen = evidence(balancer("n1", "n2", waited=passed))

    assert found(check_endpoints(seen), CheckCategory.BALANCER)[-1][0] == grade


@pytest.mark.parametrize(
    ("days", "grade"),
    [(-1, "bad"), (6.9, "bad"), (7.1, "warning"), (29.9, "warning"), (30.1, "ok")],
)
def test_certificate_is_graded_by_the_days_until_it_expires(days, grade):
    ending = CertificateStatus(chain=(ChainLink(NOW + timedelta(days=days)),))
    seen = evidence(balancer("n1", "n2", certificate=ending), client_certificate=ending)

    told = found(check_endpoints(seen), CheckCategory.TLS)

    assert [one[:2] for one in told] == [
        (grade, "127.0.0.9:4080"),
        (grade, "client certificate"),
    ]


@pytest.mark.parametrize("is_ca", [False, True])
def test_ending_client_certificate_is_not_referred_to_init(is_ca):
    ending = CertificateStatus(chain=(ChainLink(NOW + timedelta(days=2), is_ca=is_ca),))
    findings = check_endpoints(evidence(node("n1"), client_certificate=ending))

    [remedy] = (finding.remedy for finding in findings if finding.about == "client certificate")

    assert "gorillad init" not in remedy
    assert "#client-certificates" in remedy


@pytest.mark.parametrize(("own_copy_days", "grades"), [(900, ["ok", "bad"]), (2, ["bad"])])
def test_end_of_a_nodes_copy_of_the_ca_is_reported_once(own_copy_days, grades):
    leaf = ChainLink(NOW + timedelta(days=90))
    nodes_ca, own_ca = (ChainLink(NOW + timedelta(days=d), is_ca=True) for d in (2, own_copy_days))
    health = CertificateHealth(ends_at=nodes_ca.ends_at, left_s=2 * 86_400, chain=(leaf, nodes_ca))
    address = node("n1", certificate=_certificate_body(health))
    served = CertificateStatus(chain=(leaf, own_ca))
    seen = evidence(AddressProbeResult(**struct_fields(address, certificate=served)))

    assert [one[0] for one in found(check_endpoints(seen), CheckCategory.TLS)] == grades


def test_a_certificate_that_fails_verification_is_graded_bad():
    refused = CertificateStatus(
        chain=(ChainLink(NOW + timedelta(days=90)),), failure="it is signed by nobody we know"
    )
    told = found(check_endpoints(evidence(balancer("n1", certificate=refused))), CheckCategory.TLS)

    assert told[0][0] == "bad"
    assert "signed by nobody we know" in told[0][2]


def test_unencrypted_token_and_readable_secret_file_are_warnings_except_on_loopback():
    far = node("n1")
    far = AddressProbeResult(**struct_fields(far, url="http://10.0.0.7:4000"))
    told = evidence(far, node("n2"), has_token=True, open_files=("/etc/x.toml",))
    near = evidence(*three(), has_token=True)

    about = [
        name
        for grade, name, _ in found(check_endpoints(told), CheckCategory.SETTINGS)
        if grade != "ok"
    ]
    assert about == ["token", "/etc/x.toml"]
    assert worst_grade(check_endpoints(near)) is FindingSeverity.OK


def test_single_endpoint_is_a_warning_unless_it_is_a_balancer():
    one = found(check_endpoints(evidence(node("n2"))), CheckCategory.SETTINGS)
    enough = found(check_endpoints(evidence(balancer("n1", "n2"))), CheckCategory.SETTINGS)

    assert [grade for grade, _, _ in one] == ["ok", "warning"]
    assert [grade for grade, _, _ in enough] == ["ok"]


@pytest.mark.parametrize(
    ("trips", "grade"),
    [
        (RoundTripTimings(seconds=(0.002, 0.1)), "ok"),
        (RoundTripTimings(seconds=(0.3, 0.3, 0.01)), "warning"),
        (RoundTripTimings(code="recovering", detail="Wait."), "bad"),
        (RoundTripTimings(code="forbidden", detail="No."), "warning"),
        (RoundTripTimings(code="no_quorum", detail="No leader."), "bad"),
    ],
)
def test_round_trip_time_is_graded_by_its_median(trips, grade):
    told = found(check_endpoints(evidence(*three(), trips=trips)), CheckCategory.ROUND_TRIP)

    assert [one[0] for one in told] == [grade]


@pytest.mark.parametrize(
    ("uptime", "grade"),
    [
        (63.0, "ok"),
        (63.002, "ok"),
        (63.010, "bad"),
        (62.990, "bad"),
        (60.0, "bad"),
        (5.0, "warning"),
    ],
)
def test_clock_drift_above_0_1_percent_is_reported_as_a_problem(uptime, grade):
    told = found(check_machines(evidence(node("n1", late={"uptime": uptime}))), CheckCategory.CLOCK)

    assert [one[0] for one in told] == [grade]


def test_a_slow_network_never_makes_a_clock_look_wrong():
    seen = make_sample(took_s=0.5), make_sample(at_s=3.0, uptime=63.4, took_s=0.5)

    low, high = estimate_clock_rate(*seen)

    assert low < 1 < high
    assert high - low > 0.2


def test_clock_rate_limit_equals_the_drift_that_leases_tolerate():
    assert checks.CLOCK_RATE_ERROR_MAX == limits.CLOCK_DRIFT_PPM / 1e6


@pytest.mark.parametrize(("ahead_s", "count"), [(0, 0), (2, 0), (-2, 0), (9, 1), (-9, 1)])
def test_wall_clock_skew_is_reported_as_a_warning(ahead_s, count):
    seen = evidence(node("n1", date_s=WALL_S + ahead_s))

    told = [
        one for one in found(check_machines(seen), CheckCategory.CLOCK) if "wall clock" in one[2]
    ]

    assert [grade for grade, _, _ in told] == ["warning"] * count


def test_each_sample_narrows_the_bounds_of_the_wall_clock_offset():
    samples = (
        make_sample(date_s=WALL_S),
        make_sample(at_s=0.9, date_s=WALL_S),
        make_sample(at_s=1.1, date_s=WALL_S),
    )

    low, high = estimate_wall_clock_offset(samples)

    assert low <= 0 <= high
    assert high - low < 2.01
    assert estimate_wall_clock_offset((make_sample(date_s=None),)) is None


def test_nodes_reached_through_mapped_addresses_are_still_checked():
    """With published container ports, the members' addresses are in another network."""
    figures = {"gorilla_data_free_bytes": 5e9}
    mapped = [
        AddressProbeResult(
            **struct_fields(
                node(name), url=f"http://127.0.0.1:{port}", member=None, metrics=figures
            )
        )
        for port, name in ((5001, "n1"), (5002, "n2"), (5003, "n3"))
    ]
    hidden = [silent_address(name, given=False, failure="no way") for name in ("n1", "n2", "n3")]

    findings = run_checks(evidence(*mapped, *hidden))

    assert worst_grade(findings) is FindingSeverity.OK
    assert [about for _, about, _ in found(findings, CheckCategory.DISK)] == ["n1", "n2", "n3"]
    assert found(findings, CheckCategory.BALANCER)[0][2] == "Another address of n1."


def test_unknown_free_space_gets_no_finding():
    seen = AddressProbeResult(
        **struct_fields(node("n1"), metrics={"gorilla_data_free_bytes": float("nan")})
    )

    assert found(check_machines(evidence(seen)), CheckCategory.DISK) == []


@pytest.mark.parametrize(
    ("free_mib", "grade"), [(100, "bad"), (255, "bad"), (256, "warning"), (1024, "ok")]
)
def test_free_space_thresholds_match_those_of_gorillad_doctor(free_mib, grade):
    figures = {"gorilla_data_free_bytes": free_mib * 1024 * 1024}
    seen = AddressProbeResult(**struct_fields(node("n1"), metrics=figures))

    told = found(check_machines(evidence(seen)), CheckCategory.DISK)

    assert [one[0] for one in told] == [grade]
    assert FREE_BYTES_MIN == examining.FREE_BYTES_MIN


def test_slow_disk_and_nearly_exhausted_file_descriptors_are_reported():
    figures = {
        "gorilla_journal_sync_seconds_sum": 6.0,
        "gorilla_journal_sync_seconds_count": 100.0,
        "process_open_fds": 900.0,
        "process_max_fds": 1024.0,
    }
    seen = evidence(AddressProbeResult(**struct_fields(node("n1"), metrics=figures)))

    assert "60 ms on average" in found(check_machines(seen), CheckCategory.DISK)[0][2]
    assert "900 of at most 1024" in found(check_machines(seen), CheckCategory.RESOURCES)[0][2]


def node_with_pace(figures=None, **fields):
    pace = {"sync": 0.001, "lag": 0.0, "slow_leader": None, "last_handover": None} | fields
    address = node("n1", pace=PaceBody(**pace))
    return AddressProbeResult(**struct_fields(address, metrics=figures or {}))


@pytest.mark.parametrize(("recent_s", "total_s", "count"), [(0.6, 0.1, 1), (0.001, 60.0, 0)])
def test_a_disk_is_judged_by_its_recent_syncs(recent_s, total_s, count):
    figures = {
        "gorilla_journal_sync_seconds_sum": total_s,
        "gorilla_journal_sync_seconds_count": 100.0,
    }
    seen = evidence(node_with_pace(figures, sync=recent_s))

    told = found(check_machines(seen), CheckCategory.DISK)

    assert ["recently took 600 ms" in text for _, _, text in told] == [True] * count


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"slow_leader": "slow_disk"}, [("bad", "its disk is far slower")]),
        ({"slow_leader": "a_later_reason"}, [("bad", "a_later_reason")]),
        (
            {"last_handover": HandoverBody(reason="late_messages", ago=42.0)},
            [("warning", "42 s ago. The reason: most followers get its messages late")],
        ),
        ({"last_handover": HandoverBody(reason="slow_disk", ago=601.0)}, []),
    ],
)
def test_the_doctor_says_why_a_leader_is_slow_or_has_stepped_aside(fields, expected):
    told = found(check_machines(evidence(node_with_pace(**fields))), CheckCategory.LAG)

    for (grade, _, text), (expected_grade, words) in zip(told, expected, strict=True):
        assert (grade, words in text) == (expected_grade, True)


def test_the_doctor_names_a_lagging_member_from_the_leaders_view():
    _, *others = three()
    leader = node("n1", members={"n2": {"lagging": True}})

    assert found(run_checks(evidence(leader, *others)), CheckCategory.LAG) == [
        ("warning", "n2", "It is not ready, because it lags far behind the leader.")
    ]


@pytest.mark.parametrize(("taken", "grades"), [(756.0, ["warning"]), (4096.0, [])])
def test_a_file_limit_that_lowers_max_connections_is_reported(taken, grades):
    figures = {
        "gorilla_http_max_connections": taken,
        "gorilla_http_max_connections_configured": 4096.0,
        "gorilla_http_files_needed": 8448.0,
    }
    seen = evidence(AddressProbeResult(**struct_fields(node("n1"), metrics=figures)))

    told = found(check_machines(seen), CheckCategory.RESOURCES)
    assert [grade for grade, _, _ in told] == grades
    assert all("from 4,096 to 756" in text for _, _, text in told)


def test_two_urls_of_one_node_count_as_a_single_endpoint():
    respelled = msgspec.structs.replace(node("n1"), url="http://localhost:4000")

    one = found(check_endpoints(evidence(node("n1"), respelled)), CheckCategory.SETTINGS)
    two = found(check_endpoints(evidence(node("n2"), respelled)), CheckCategory.SETTINGS)

    assert one[-1][2].startswith("The only endpoint is n1")
    assert [grade for grade, _, _ in two] == ["ok"]


@pytest.mark.parametrize(("denied", "grades"), [(1.0, ["bad"]), (0.0, []), (float("nan"), [])])
def test_data_that_the_nodes_user_may_not_write_is_bad(denied, grades):
    figures = {"gorilla_data_denied_paths": denied}
    seen = AddressProbeResult(**struct_fields(node("n1"), metrics=figures))

    told = found(check_machines(evidence(seen)), CheckCategory.DISK)

    assert [grade for grade, _, _ in told] == grades
