"""A node's health findings about itself and its cluster, over HTTP."""

from urllib.parse import quote

import pytest
from msgspec import structs

from gorilla.diagnosis.checks import FREE_BYTES_MIN, NodeReport, diagnose_node
from gorilla.diagnosis.findings import DiagnosisVerdict, FindingSeverity
from gorilla.domain.access import Right
from gorilla.domain.limits import Bounds
from gorilla.domain.table import LockTable
from gorilla.domain.versions import NUMBERED_REQUESTS_LEVEL
from gorilla.service.access.authentication import AccessMode
from gorilla.wire.cluster import AccessHealthBody
from tests.support.api.access import grant, guarded_api
from tests.support.api.server import running_api
from tests.support.cli.cluster_views import certificate, view
from tests.support.client.faces import FACES, open_client
from tests.support.daemon.parts import NodeParts
from tests.support.domain.builders import raised
from tests.support.service.node import Node


def grades_by_check(diagnosis):
    return {(one.check.value, one.about): one.grade.value for one in diagnosis.findings}


def test_node_diagnoses_the_problems_that_it_can_observe_locally():
    access = AccessHealthBody(mode="open", setting="open", exposed=True)
    seen = view(node="n2", down=("n3",), access=access, certificate=certificate(6))
    report = NodeReport(
        about="n2",
        view=seen,
        ready=False,
        unready="this node is stopping.",
        figures={"gorilla_data_free_bytes": FREE_BYTES_MIN - 1},
    )

    found = diagnose_node(report)

    assert found.verdict is DiagnosisVerdict.BAD
    assert grades_by_check(found) == {
        ("reachable", "n3"): "bad",
        ("quorum", "shop"): "ok",
        ("versions", "shop"): "ok",
        ("ready", "n2"): "bad",
        ("disk", "n2"): "bad",
        ("database", "snapshots"): "ok",
        ("database", "history"): "ok",
        ("access", "n2"): "note",
        ("tls", "n2"): "bad",
    }
    assert all(one.remedy for one in found.findings if one.grade is not FindingSeverity.OK)


def test_partitioned_node_reports_problems_only_about_itself():
    alone = view(node="n1", leader=None, down=("n2", "n3"), caught_up=False)

    found = diagnose_node(NodeReport(about="n1", view=alone, ready=False, unready="no leader."))

    wrong = [one for one in found.findings if one.grade is FindingSeverity.BAD]
    assert [(one.check.value, one.about) for one in wrong] == [("reachable", "n1"), ("ready", "n1")]
    assert wrong[0].text == "It can't see n2 and n3, so it can't grant, extend or release locks."
    assert "If they see each other, locks work there" in wrong[0].remedy
    assert {one.check.value for one in found.findings} == {
        *("reachable", "versions", "ready", "database")
    }


@pytest.mark.parametrize(
    ("state", "wrong"),
    [
        ({"cluster_id": ""}, {("ready", "n1"): "bad"}),
        ({"starting": "it has read 3 % of its data"}, {("quorum", "shop"): "warning"}),
    ],
    ids=["in no cluster", "starting"],
)
def test_a_node_without_cluster_state_reports_no_unfounded_findings(state, wrong):
    levels = {"n1": {"feature_level": 2}}
    access = AccessHealthBody(mode="open", setting="enforce", exposed=True)
    new = view(1, leader=None, term=0, caught_up=False, access=access, members=levels)
    ready = None if "starting" in state else False

    found = diagnose_node(NodeReport(about="n1", view=structs.replace(new, **state), ready=ready))

    assert {key: grade for key, grade in grades_by_check(found).items() if grade != "ok"} == wrong


def test_a_healthy_node_finds_nothing_wrong():
    found = diagnose_node(NodeReport(about="n1", view=view(), ready=True))

    assert found.verdict is DiagnosisVerdict.HEALTHY
    assert ("reachable", "n1") in grades_by_check(found)


@pytest.mark.parametrize("kind", FACES)
async def test_the_findings_reflect_the_nodes_own_metrics_and_readiness(kind):
    free = FREE_BYTES_MIN - 1
    async with (
        NodeParts(free_bytes=lambda: free) as parts,
        running_api(registry=parts.registry) as api,
        open_client(kind, api.base_url) as face,
    ):
        full = await face(lambda c: c.cluster.findings())
        free = 10**12
        api.node.cluster.start_draining()
        drained = await face(lambda c: c.cluster.findings(api.base_url))

    grades = {one.check: one.grade for one in full.findings}
    assert (full.verdict, grades["ready"], grades["disk"]) == ("bad", "ok", "bad")
    grades = {one.check: one.grade for one in drained.findings}
    assert (drained.verdict, grades["ready"], grades["disk"]) == ("warnings", "warning", "ok")


async def test_a_node_reports_data_that_its_user_may_not_write():
    async with (
        NodeParts(free_bytes=lambda: 10**12, denied_paths=lambda: 1) as parts,
        running_api(registry=parts.registry) as api,
        open_client(FACES[0], api.base_url) as face,
    ):
        told = await face(lambda c: c.cluster.findings())

    [bad] = (one for one in told.findings if (one.check, one.grade) == ("disk", "bad"))
    assert "StateDirectory=gorilla" in bad.remedy


async def test_read_permission_on_any_prefix_suffices_to_get_the_cluster_findings():
    async with guarded_api() as api:
        await api.allow("some", grant(Right.LOOK, prefixes=("a/",)))
        allowed = await api.ask("some", "GET", "/api/v1/cluster/findings")
        unknown = await api.ask("nobody", "GET", "/api/v1/cluster/findings")

    assert (allowed.status, unknown.status) == (200, 401)


async def test_nearly_exhausted_capacity_limit_is_reported_with_the_prefix_that_uses_most():
    bounds = Bounds(labelled_locks=10, checkpoints=11, checkpoints_bytes=1_000)
    async with guarded_api(node=Node(table=LockTable(raised().freeze(), bounds))) as api:
        await api.allow("b", grant(Right.LOOK, prefixes=("b/",)))

        async def run(lock, checkpoint=1):
            path = quote(lock, safe="")
            held = (await api.acquire("root", path, onceFor="night")).json
            saving = f"/api/v1/locks/{path}/{held['token']}/checkpoint"
            await api.ask("root", "PUT", saving, json={"checkpoint": checkpoint})

        async def limits(who):
            found = (await api.ask(who, "GET", "/api/v1/cluster/findings")).json["findings"]
            return {one["about"]: one for one in found if one["check"] == "limits"}

        for number in range(7):
            await run(f"a/order-{number}")
        assert await limits("root") == {}
        await run("b/backup", "x" * 800)
        whole, own = await limits("root"), await limits("b")
        await run("a/order-7")
        await run("c")
        full = await limits("root")
        refused = (await api.acquire("root", "d", onceFor="night")).json

    assert {about: one["grade"] for about, one in whole.items()} == {
        "locks with labels": "warning",
        "checkpoint bytes": "warning",
    }
    assert whole["locks with labels"]["text"] == (
        "8 of at most 10 are in use; at the limit, new ones are refused. The largest prefix is "
        "a/order-, with about 88% of them."
    )
    assert "gorilla job list --prefix a/order-" in whole["locks with labels"]["remedy"]
    assert "is b/, with about 99%" in own["checkpoint bytes"]["text"]
    assert "a/" not in str(own["locks with labels"])
    assert (full["locks with labels"]["grade"], full["checkpoints"]["grade"]) == ("bad", "warning")
    assert "gorilla job retire --prefix" in refused["detail"]


async def test_spellings_of_a_name_are_reported_only_to_callers_who_may_see_them():
    async with guarded_api() as api:
        await api.allow("cron", grant(Right.LOOK, prefixes=("cron/",)))
        for name in ("cron/a b", "cron/a%20b", "cron%2Fa%20b", "cron/x", "cron%2Fx"):
            await api.acquire("root", quote(name, safe=""))
        for number in range(5):
            await api.acquire("root", f"z{number}%2Fa")
            await api.acquire("root", f"z{number}%252Fa")
        await api.node.overviews.spellings.sweep_if_due()

        async def fetch_warnings(who):
            found = (await api.ask(who, "GET", "/api/v1/cluster/findings")).json["findings"]
            (finding,) = (one for one in found if one["check"] == "names")
            return finding, (await api.ask(who, "GET", "/api/v1/locks/cron%2Fx/explain")).json

        whole, explained = await fetch_warnings("root")
        own, explained_own = await fetch_warnings("cron")

    assert whole["grade"] == "warning"
    assert whole["text"].startswith("'cron/a b', 'cron/a%20b' and 'cron%2Fa%20b' differ only in")
    assert whole["text"].endswith("'z2/a' and 'z2%2Fa'; and more.")
    assert explained["otherSpellings"] == ["cron%2Fx"]
    assert own["text"].startswith("'cron/a b' and 'cron/a%20b' differ only in")
    assert "%2F" not in str((own, explained_own))
    assert "Warning" not in explained_own["sentence"]


async def use_keys(api, who, numbers, **fields):
    """Acquire a lock under a new plain key for each number; return the last response."""
    body = {"owner": "w", "timeout": 30, **fields}
    for number in numbers:
        path, headers = f"/api/v1/locks/{who}-{number}", {"Idempotency-Key": f"{who}-{number}"}
        response = await api.ask(who, "POST", path, json=body, headers=headers)
    return response


async def fetch_limit_grades(api, who):
    found = (await api.ask(who, "GET", "/api/v1/cluster/findings")).json["findings"]
    return {one["about"]: one["grade"] for one in found if one["check"] == "limits"}


async def test_a_full_key_share_names_its_identity_only_to_itself_and_to_who_sees_all_locks():
    async with guarded_api(node=Node(table=LockTable(raised().freeze(), Bounds(keys=20)))) as api:
        await api.allow("reader", grant(Right.LOOK))
        for name in ("shop", "blog"):
            await api.allow(name, grant(Right.LOCK, prefixes=(name,)))

        await use_keys(api, "shop", range(12))
        assert await fetch_limit_grades(api, "root") == {}

        assert (await use_keys(api, "shop", [12])).status == 200
        for who in ("reader", "shop"):
            assert await fetch_limit_grades(api, who) == {"shop": "warning"}
        assert await fetch_limit_grades(api, "blog") == {"another identity": "warning"}

        assert (await use_keys(api, "shop", range(13, 17))).status == 429
        assert await fetch_limit_grades(api, "root") == {
            "idempotency keys": "warning",
            "shop": "bad",
        }


@pytest.mark.parametrize(
    "bounds", [Bounds(keys=10), Bounds(keys_bytes=10_000)], ids=["count", "bytes"]
)
async def test_the_key_table_is_reported_before_it_is_full_without_access_control(bounds):
    node = Node(table=LockTable(raised().freeze(), bounds))
    async with guarded_api(AccessMode.OPEN, node) as api:
        grades = []
        while (await use_keys(api, None, [len(grades)], metadata=["x" * 800])).status == 200:
            grades.append((await fetch_limit_grades(api, None)).get("idempotency keys"))

    assert list(dict.fromkeys(grades)) == [None, "warning", "bad"]


@pytest.mark.parametrize("version", [NUMBERED_REQUESTS_LEVEL - 1, NUMBERED_REQUESTS_LEVEL])
def test_finalising_is_advised_for_a_full_key_table_only_while_it_would_help(version):
    report = NodeReport(about="n1", view=view(cluster_version=version), key_table_fraction=0.8)

    (finding,) = (one for one in diagnose_node(report).findings if one.check == "limits")

    assert ("cluster finalise" in finding.remedy) == (version < NUMBERED_REQUESTS_LEVEL)
