"""The human-readable output of ``gorilla cluster status`` and of cluster changes."""

import pytest

from gorilla.cli.cluster.evidence import AddressProbeResult, ClusterProbeResults
from gorilla.cli.cluster.impact import (
    RequestedClusterChange,
    compute_impact,
    format_change_report,
    format_plan,
)
from gorilla.cli.cluster.status import (
    build_member_table,
    build_status,
    format_status,
    format_survey,
)
from gorilla.cli.terminal.tables import render_view
from gorilla.client.errors import Refusal, RequestRefused
from gorilla.diagnosis.problems import describe_health_problems, iter_alarm_messages
from gorilla.domain.limits import FENCING_EPOCH_SIZE
from gorilla.wire.cluster import HistoryHealthBody, SnapshotHealthBody
from gorilla.wire.hold_off import HoldOffBody
from tests.support.cli.cluster_views import certificate, report, view
from tests.support.cli.doctor_cases import node


def render_views(views, width=80):
    return "\n\n".join("\n".join(render_view(one, width)) for one in views)


def test_status_of_a_healthy_cluster_shows_its_summary_and_members():
    assert render_views(format_status(view(3))) == "\n".join(
        [
            "Cluster    shop (c1)",
            "Leader     n1, in term 7",
            "Members    3 of 3 up, 2 needed: 1 more may fail",
            "Locks      0 held, 0 waiting, 0 sessions",
            "Version    1.0.0; cluster version 1",
            "Snapshots  newest 2025-05-04 10:11:12 UTC",
            "History    kept, 0 events behind",
            "",
            "MEMBER  ROLE      STATE  LAG  HEARD  VERSION  HTTP",
            "n1      leader    up       0   0.1s  1.0.0    127.0.0.1:4000",
            "n2      follower  up       0   0.1s  1.0.0    127.0.0.2:4000",
            "n3      follower  up       0   0.1s  1.0.0    127.0.0.3:4000",
        ]
    )
    assert build_status(view(3)).healthy


@pytest.mark.parametrize("is_enforced", [False, True])
def test_a_member_waiting_to_be_added_is_shown_as_starting_rather_than_unreachable(is_enforced):
    alone = {"count": 1, "cluster_id": "", "leader": None, "term": 0, "caught_up": False}
    emptied = node("n3", starting="it is waiting to be added", **alone)
    if is_enforced:
        detail = "this node is starting: it is waiting to be added"
        error = RequestRefused(Refusal(code="starting", status=503, detail=detail))
        emptied = AddressProbeResult(url=emptied.url, given=True, failure=detail, error=error)

    shown = render_views(
        format_survey(ClusterProbeResults(addresses=(node("n1", down=("n3",)), emptied)))
    )

    assert "n3 is starting: it is waiting to be added." in shown
    assert "can't be reached" not in shown


def test_status_shows_each_problem_as_an_alarm():
    failing = "2025-05-04T10:12:00"
    seen = view(
        3,
        down=("n3",),
        members={"n2": {"lag": 5000, "version": "1.1.0", "draining": True}},
        snapshots=SnapshotHealthBody(configured=True, stored_at=None, failing_since=failing),
        history=HistoryHealthBody(configured=True, behind=7, failing_since=failing),
    )

    assert list(iter_alarm_messages(seen)) == [
        "n2 is 5000 entries behind.",
        "n3 can't be reached.",
        "Snapshots have failed since 2025-05-04T10:12:00 UTC; locks still work.",
        "n1 has failed to write the history since 2025-05-04T10:12:00 UTC; locks still work.",
        "Versions are mixed (1.0.0, 1.1.0): finish the upgrade.",
    ]
    told = render_views(format_status(seen))
    assert "2 of 3 up, 2 needed: no more may fail" in told
    assert "drained" in told
    assert "down" in told


@pytest.mark.parametrize(
    ("days", "told"),
    [
        (31, []),
        (29, ["The certificate of n1 ends in 29 days, on 2025-06-01T00:00:00 UTC: renew it."]),
        (-1, ["The certificate of n1 ended on 2025-06-01T00:00:00 UTC: renew it."]),
    ],
)
def test_certificate_that_expires_within_30_days_is_an_alarm(days, told):
    assert list(iter_alarm_messages(view(3, certificate=certificate(days)))) == told


def test_a_renewed_certificate_that_cannot_be_used_is_an_alarm():
    seen = view(3, certificate=certificate(31, refused="2025-05-04T10:12:00"))

    assert list(iter_alarm_messages(seen)) == [
        "n1 can't use its renewed certificate since 2025-05-04T10:12:00 UTC: see its log."
    ]


def test_status_of_a_minority_reports_that_there_is_no_quorum():
    seen = view(3, leader=None, down=("n2", "n3"))

    status = build_status(seen)

    assert (status.up, status.quorum, status.may_fail, status.tolerates) == (1, 2, -1, 1)
    assert not status.healthy
    assert status.alarms[0] == "There is no quorum: 1 up, 2 needed. All requests fail."
    assert "none, in term 7" in render_views(format_status(seen))


STARTUP_PROGRESS = "it has read 43 % of its data"


def test_starting_node_reports_its_progress_and_no_member_health():
    seen = view(1, leader=None, term=0, caught_up=False, starting=STARTUP_PROGRESS)

    assert list(iter_alarm_messages(seen)) == [f"n1 is starting: {STARTUP_PROGRESS}."]
    told = render_views(format_status(seen))
    assert "unknown until n1 has started" in told
    assert "no more may fail" not in told
    assert not build_status(seen).healthy


def test_status_of_an_empty_node_omits_cluster_details():
    empty = node("n1", count=1, cluster_id="", leader=None, term=0, starting="it waits")

    shown = render_views(format_survey(ClusterProbeResults(addresses=(empty,))))

    assert shown.count("unknown to n1") == 3
    assert "held" not in shown
    assert "Snapshots" not in shown


def test_starting_node_with_a_leader_reports_its_progress_and_member_health():
    seen = view(3, node="n2", down=("n3",), caught_up=False, starting="it has applied 3 of 7")

    assert list(iter_alarm_messages(seen)) == [
        "n3 can't be reached.",
        "n2 is starting: it has applied 3 of 7.",
    ]
    assert "2 of 3 up" in render_views(format_status(seen))


def test_status_from_a_follower_notes_that_only_the_leader_knows_the_lag():
    seen = view(3, node="n2", members={"n3": {"lag": None}})

    assert "n2 reports this, but only the leader knows" in render_views(format_status(seen), 120)


def test_status_reports_an_upgrade_that_can_be_finalised():
    second = {name: {"feature_level": 2} for name in ("n1", "n2", "n3")}

    told = render_views(format_status(view(3, members=second)), 120)

    assert "cluster version 1, can be finalised to 2 (set cluster.finalise_level to 2)" in told


@pytest.mark.parametrize("width", [80, 120])
def test_no_line_is_wider_than_the_terminal(width):
    long = {
        f"n{n}": {"http": f"gorilla-{n}.locks.production.example.internal:4000", "peer": "x" * 60}
        for n in (1, 2, 3)
    }
    seen = view(3, members=long)
    changed = compute_impact(seen, RequestedClusterChange(kind="remove", member="n1"), None)
    views = [
        *format_status(seen),
        build_member_table(seen.members, with_addresses=True),
        *format_plan(changed, None),
    ]

    for one in views:
        assert max(map(len, render_view(one, width))) <= width


def test_a_plan_shows_steps_the_quorum_before_and_after_and_warnings():
    answer = report("n1", "n2", "n3", "n4", steps=("let n4 learn the log", "make n4 a member"))
    found = compute_impact(view(3), RequestedClusterChange(kind="add", member="n4"), answer)

    assert render_views(format_plan(found, answer)) == "\n".join(
        [
            "Steps:",
            "  1. let n4 learn the log",
            "  2. make n4 a member",
            "",
            "          MEMBERS             UP  NEEDED  MAY FAIL",
            "now       n1, n2, n3      3 of 3       2         1",
            "after it  n1, n2, n3, n4  4 of 4       3         1",
            "",
            "! 4 members tolerate the loss of 1, no more than 3 do. Use an odd number, such",
            "as 5.",
        ]
    )


def test_plan_table_shows_no_quorum_for_a_change_that_loses_the_quorum():
    found = compute_impact(
        view(3, down=("n3",)), RequestedClusterChange(kind="remove", member="n2"), None
    )

    assert "after it  n1, n3      1 of 2       2  no quorum" in render_views(
        format_plan(found, None)
    )


def test_a_report_shows_what_was_done_and_the_cluster_after_it():
    told = render_views(format_change_report(report("n1", "n2", steps=("remove n3",), done=True)))

    assert told.startswith("Done:\n  remove n3\n\nMEMBER")
    assert told.endswith("2 members, 2 needed: none may be down.")
    assert "Nothing to do" in render_views(format_change_report(report("n1")))


def test_connected_but_silent_member_is_reported_as_unreachable():
    assert list(describe_health_problems(view(3, members={"n2": {"heard": 2.5}}))) == [
        "n2 can't be reached"
    ]


def test_member_recovering_lost_data_has_no_vote_and_is_not_counted_as_up():
    seen = view(members={"n2": {"relearning": True, "disk_losses": 1}})

    assert list(describe_health_problems(seen)) == [
        "n2 is recovering data that its disk lost, and does not vote",
    ]
    assert build_status(seen).up == 2
    assert "n2      follower  no vote" in render_views(format_status(seen))

    seen = view(members={"n2": {"disk_losses": 1}})
    assert not list(describe_health_problems(seen))
    assert build_status(seen).up == 3
    assert list(iter_alarm_messages(seen)) == [
        "The disk of n2 has lost confirmed data: run gorilla doctor."
    ]


def test_hold_off_after_a_restore_is_an_alarm_or_unknown_if_the_node_is_too_old():
    running = HoldOffBody(ends_at="2030-01-01T00:00:00", ends_at_ms=1, remaining=9, sentence="No.")

    status = build_status(view(3, hold_off=running))

    assert (status.healthy, status.alarms) == (False, ("No.",))
    assert "too old to report" in render_views(
        format_status(view(3, fencing_counter=FENCING_EPOCH_SIZE)), 200
    )
    assert "Hold-off" not in render_views(
        format_status(view(3, fencing_counter=FENCING_EPOCH_SIZE - 1))
    )
