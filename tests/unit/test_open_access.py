"""Logs, status and doctor all report access that is open to the network or can't be enforced
yet."""

import asyncio
import logging

import pytest

from gorilla.cli.cluster.checks import check_access
from gorilla.cli.cluster.doctor import _diagnosis_exit_code, _summarize_diagnosis
from gorilla.cli.cluster.status import build_status
from gorilla.cli.failures import ExitCode
from gorilla.daemon.node.access import READY_POLL_INTERVAL_S, warn_about_access_settings
from gorilla.diagnosis.findings import CheckCategory, build_diagnosis
from gorilla.diagnosis.problems import iter_alarm_messages
from gorilla.service.access.authentication import AccessMode
from gorilla.values.addresses import parse_address
from gorilla.wire.cluster import AccessHealthBody
from tests.support.api.access import guarded_api, version_1_table
from tests.support.cli.cluster_views import view
from tests.support.cli.doctor_cases import evidence, found, node, three
from tests.support.service.node import Node, on_virtual_time

OPEN = AccessHealthBody(mode="open", setting="open", exposed=True)
LOCAL = AccessHealthBody(mode="open", setting="open", exposed=False)
PENDING = AccessHealthBody(mode="open", setting="enforce", exposed=True)
ENFORCED = AccessHealthBody(mode="enforce", setting="enforce", exposed=False)


def warnings_of(caplog):
    return [one.getMessage() for one in caplog.records if one.levelno >= logging.WARNING]


@pytest.mark.parametrize(
    ("address", "count"),
    [
        ("0.0.0.0:4000", 1),
        ("[::]:4000", 1),
        ("*:4000", 1),
        ("db-1:4000", 1),
        ("127.0.0.1:4000", 0),
        ("[::1]:1", 0),
    ],
)
@on_virtual_time
async def test_an_open_node_warns_at_its_start_if_other_machines_can_reach_it(
    address, count, caplog
):
    node = Node()

    bind = parse_address(address)
    warn_about_access_settings(
        node.access(AccessMode.OPEN, is_public=not bind.is_loopback), bind, node.cluster
    )

    told = warnings_of(caplog)
    assert len(told) == count
    assert all(f"reach {address} " in one and "docs/operations/access.md" in one for one in told)


@pytest.mark.parametrize(("table", "count"), [(version_1_table, 1), (lambda: None, 0)])
@on_virtual_time
async def test_a_node_enforcing_access_warns_once_if_the_cluster_version_lacks_token_support(
    table, count, caplog
):
    node = Node(table=table(), elected=False)

    warn_about_access_settings(
        node.access(AccessMode.ENFORCE), parse_address("127.0.0.1:1"), node.cluster
    )
    await asyncio.sleep(10 * READY_POLL_INTERVAL_S)
    assert warnings_of(caplog) == []  # it does not know the cluster version yet
    node.consensus.elect()
    await asyncio.sleep(10 * READY_POLL_INTERVAL_S)

    told = warnings_of(caplog)
    assert len(told) == count
    assert all("set cluster.finalise_level to 2" in one for one in told)


@pytest.mark.parametrize(
    ("mode", "is_public", "exposed"),
    [
        (AccessMode.OPEN, True, True),
        (AccessMode.OPEN, False, False),
        (AccessMode.WARN, True, False),
        (AccessMode.ENFORCE, True, False),
    ],
)
async def test_the_cluster_endpoint_reports_exposed_open_access(mode, is_public, exposed):
    node = Node()
    access = node.access(mode, is_public=is_public)
    async with guarded_api(node=node, access=access) as guarded:
        answer = await guarded.ask("root", "GET", "/api/v1/cluster")

    assert answer.json["access"] == {"mode": mode, "setting": mode, "exposed": exposed}


def test_open_access_raises_a_status_alarm_but_the_cluster_stays_healthy():
    def told(access, **more):
        return list(iter_alarm_messages(view(access=access, **more)))

    assert told(OPEN) == [
        "Access is open: whoever can reach n1 may break every lock (docs/operations/access.md)."
    ]
    assert told(PENDING) == [
        "n1 does not check callers yet, although access.mode is enforce: finalise the upgrade."
    ]
    assert told(ENFORCED, cluster_version=1) == [
        "n1 enforces access, and grants no locks at cluster version 1: finalise the upgrade."
    ]
    assert (
        told(LOCAL) == told(ENFORCED, cluster_version=2) == list(iter_alarm_messages(view())) == []
    )
    assert len(told(PENDING, starting="it has read 3 % of its data")) == 1  # that it is starting
    assert build_status(view(access=OPEN)).healthy


def test_the_status_includes_the_alarms_of_every_node_that_responded():
    answers = [
        node(name, access=one, cluster_version=2) for name, one in (("n1", ENFORCED), ("n3", OPEN))
    ]

    told = build_status(answers[0].view, answers).alarms

    assert [one.partition(" may ")[0] for one in told] == ["Access is open: whoever can reach n3"]


def test_the_doctor_warns_of_an_open_node_among_enforcing_nodes():
    nodes = [
        node(name, access=one, cluster_version=2) for name, one in (("n1", ENFORCED), ("n2", LOCAL))
    ]

    assert [one[:2] for one in found(check_access(evidence(*nodes)), CheckCategory.ACCESS)] == [
        ("ok", "n1"),
        ("warning", "n2"),
    ]


def test_the_doctor_notes_open_access_without_changing_its_exit_code():
    findings = list(check_access(evidence(*three(access=OPEN))))
    judged = build_diagnosis(findings, reached=True)

    assert [one[:2] for one in found(findings, CheckCategory.ACCESS)] == [
        ("note", "n1"), ("note", "n2"), ("note", "n3"),
    ]  # fmt: skip
    assert all("docs/operations/access.md" in one.remedy for one in findings)
    assert _diagnosis_exit_code(judged, strict=True) is ExitCode.OK
    assert _summarize_diagnosis(judged) == "All is well, with 3 notes."


def test_the_doctor_reports_an_access_mode_that_the_cluster_version_does_not_support():
    for access in (PENDING, ENFORCED):
        findings = check_access(evidence(*three(access=access, cluster_version=1)))
        assert {one[0] for one in found(findings, CheckCategory.ACCESS)} == {"bad"}
    assert [one[0] for one in found(check_access(evidence(*three())), CheckCategory.ACCESS)] == []
    for access in (LOCAL, ENFORCED):
        told = found(
            check_access(evidence(*three(access=access, cluster_version=2))), CheckCategory.ACCESS
        )
        assert [one[0] for one in told] == ["ok"] * 3
