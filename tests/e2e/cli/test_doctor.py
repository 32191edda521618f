"""``gorilla doctor`` on real nodes, healthy and not; a real PostgreSQL, a real load balancer."""

import asyncio
import contextlib
import json
import signal
import urllib.request

import pytest

from gorilla.cli.cluster import checks
from gorilla.client import Client
from gorilla.storage import migrating
from gorilla.storage.embedded import EmbeddedPostgres
from tests.support.cli.invoking import DEAD, at_terminal, gorilla
from tests.support.cluster.nodes import Nodes
from tests.support.cluster.real_cluster import call, running_balancer, running_nodes
from tests.support.network.tls import TlsBalancer
from tests.support.security.certificates import Certificates
from tests.support.storage.postgres import FAST, reachable_directory
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.e2e

QUICK = ("--seconds", "1.5")


@pytest.fixture(scope="module")
def server():
    with reachable_directory() as directory:
        made = EmbeddedPostgres(directory / "postgres", settings=FAST)
        migrating.upgrade(made.start())
        yield made
        made.stop()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, server):
    settings = {
        "GORILLA_DATABASE_URL": server.url(),
        "GORILLA_SNAPSHOTS_INTERVAL_S": "1",
        "GORILLA_CLUSTER_NAME": "shop",
    }
    with running_nodes(tmp_path_factory.mktemp("doctor"), **settings) as nodes:
        call(nodes.url("n1"), "POST", "/api/v1/snapshots")
        yield nodes


@pytest.fixture
def nodes(cluster: Nodes):
    yield cluster
    for name in cluster.names:
        if cluster.is_running(name):
            cluster.signal(name, signal.SIGCONT)
    cluster.start()
    asyncio.run(cluster.until_ready())


@pytest.fixture(autouse=True)
def slow_round_trips_and_syncs_are_healthy(monkeypatch):
    """On a busy machine, the doctor would rightly warn of them."""
    monkeypatch.setattr(checks, "ROUND_TRIP_S_MAX", 60.0)
    monkeypatch.setattr("gorilla.diagnosis.checks.FSYNC_MEAN_S_MAX", 60.0)


def all_endpoints(nodes):
    return ",".join(map(nodes.url, nodes.names))


class DoctorReport:
    """The parsed JSON output of the doctor."""

    def __init__(self, ran):
        self.ran = ran
        self.document = json.loads(ran.out)
        self.findings = self.document["findings"]

    def of(self, check, *grades):
        return [
            one for one in self.findings
            if one["check"] == check and (not grades or one["grade"] in grades)
        ]  # fmt: skip

    def problems(self):
        return [(one["check"], one["about"]) for one in self.findings if one["grade"] != "ok"]


def doctor(endpoints, *arguments, **environment):
    ran = gorilla(
        "doctor", *QUICK, "-o", "json", *arguments, GORILLA_ENDPOINTS=endpoints, **environment
    )
    assert ran.out, ran.err
    return DoctorReport(ran)


def test_healthy_cluster_passes_every_check(nodes):
    told = doctor(all_endpoints(nodes), "--strict")

    assert told.problems() == []
    assert (told.ran.code, told.document["verdict"]) == (0, "healthy")
    for check in (
        "settings", "reachable", "quorum", "agreement", "versions", "ready", "lag", "clock", "disk",
        "database", "round trip",
    ):  # fmt: skip
        assert told.of(check, "ok"), check
    assert len(told.of("disk")) == 3
    locks = call(nodes.url("n1"), "GET", "/api/v1/locks").body["locks"]
    assert locks == []


@pytest.mark.parametrize("columns", [80, 120])
def test_doctor_output_fits_the_terminal(columns):
    text = at_terminal("doctor", "--seconds", "0.5", columns=columns, GORILLA_ENDPOINTS=DEAD)

    assert max(map(len, text.splitlines())) <= columns
    assert "No node responds at" in text


def test_doctor_finds_every_member_through_a_single_endpoint_but_warns_about_it(nodes):
    told = doctor(nodes.url("n2"))

    assert {one["about"] for one in told.of("reachable", "ok")} == {"n1", "n2", "n3"}
    assert told.problems() == [("settings", "endpoints")]
    assert told.ran.code == 0
    assert doctor(nodes.url("n2"), "--strict").ran.code == 3


def test_doctor_reports_a_killed_node_as_a_problem_with_a_remedy(nodes):
    nodes.kill("n3")
    until(lambda: nodes.leader() in {"n1", "n2"}, "another one leads")

    told = doctor(all_endpoints(nodes))

    assert told.ran.code == 3
    (finding,) = told.of("reachable", "bad")
    assert finding["about"] == "n3"
    assert "connection refused" in finding["text"]
    assert "gorilla cluster replace n3" in finding["remedy"]
    assert "no more may fail" in told.of("quorum")[0]["text"]


def test_doctor_reports_a_suspended_node_as_unreachable(nodes):
    still = next(name for name in nodes.names if name != nodes.leader())
    nodes.signal(still, signal.SIGSTOP)

    told = doctor(all_endpoints(nodes))

    assert told.ran.code == 3
    assert [one["about"] for one in told.of("reachable", "bad")] == [still]
    assert "2 of 3 members are up" in told.of("quorum")[0]["text"]


def test_doctor_warns_about_a_drained_node(nodes):
    call(nodes.url("n1"), "POST", "/api/v1/cluster/members/n2/drain")
    told = doctor(all_endpoints(nodes))
    call(nodes.url("n1"), "DELETE", "/api/v1/cluster/members/n2/drain")

    assert told.problems() == [("ready", "n2")]
    assert told.ran.code == 0


def test_doctor_detects_a_load_balancer_and_verifies_that_it_does_not_cut_off_waits(nodes):
    with running_balancer(nodes) as balancer:
        told = doctor(balancer.url, "--wait", "1")

    assert told.problems() == []
    both = told.of("balancer", "ok")
    assert "A load balancer" in both[0]["text"]
    assert "A wait of 1 s was not cut off" in both[1]["text"]
    assert {one["about"] for one in told.of("reachable", "ok")} >= {"n1", "n2", "n3"}


def test_doctor_reports_an_expiring_certificate_and_a_balancer_that_cuts_off_waits(nodes, tmp_path):
    made = Certificates(tmp_path)
    certificate, _ = made.issue_expiring("server", days_left=3)
    own, own_key = made.issue_expiring("client", days_left=20)
    with TlsBalancer(nodes, certificate) as balancer:
        told = doctor(
            balancer.url, "--wait", "2", "--ca-file", str(made.ca),
            "--cert-file", str(own), "--key-file", str(own_key),
        )  # fmt: skip
        stranger = doctor(balancer.url)

    assert told.ran.code == 3
    by_about = {one["about"]: one for one in told.of("tls")}
    host = balancer.url.removeprefix("https://")
    assert by_about[host]["grade"] == "bad"
    assert "ends in" in by_about[host]["text"]
    assert by_about["client certificate"]["grade"] == "warning"
    (cut,) = told.of("balancer", "bad")
    assert "A wait of 2 s was cut off after 1" in cut["text"]
    # No trusted CA signed it: no request is sent, and the reason is reported.
    assert stranger.ran.code == 69
    assert "unable to get local issuer" in stranger.of("tls", "bad")[0]["text"]


def test_each_dead_endpoint_is_reported_and_the_verdict_is_unreachable():
    told = doctor(f"{DEAD},http://127.0.0.1:2")

    assert (told.ran.code, told.document["verdict"]) == (69, "unreachable")
    assert len(told.of("reachable", "bad")) == 2
    assert "No node responds." in told.ran.err


def test_doctor_reports_a_database_outage_and_that_locks_still_work(nodes, server):
    server.stop()
    try:
        call(nodes.url("n1"), "POST", "/api/v1/locks/x", {"owner": "anna", "timeout": 1})
        until(
            lambda: nodes.ask(nodes.leader(), "/api/v1/cluster")["snapshots"]["failingSince"],
            "the alarm is up",
        )
        told = doctor(all_endpoints(nodes))
    finally:
        server.start()

    assert told.ran.code == 3
    assert ("database", "snapshots") in told.problems()
    assert "locks still work" in told.of("database", "bad")[0]["text"]
    assert told.of("round trip", "ok")


def test_round_trip_check_gives_up_quickly_without_a_quorum(nodes):
    alone = nodes.leader()
    nodes.kill(*(name for name in nodes.names if name != alone))
    until(lambda: nodes.ask(alone, "/api/v1/cluster")["leader"] is None, "it stepped down")

    told = doctor(all_endpoints(nodes), GORILLA_DEADLINE="60")

    assert told.ran.code == 3
    assert told.of("quorum", "bad")
    assert "no_quorum" in told.of("round trip", "bad")[0]["text"]
    assert told.ran.took_s < DEADLINE_S, "the test lock was tried until the client's deadline"


def test_doctor_names_an_identity_that_fills_its_keys_and_a_name_that_was_encoded_twice(tmp_path):
    with contextlib.closing(Nodes(tmp_path, 1, GORILLA_ACCESS_MODE="enforce")) as nodes:
        nodes.module = "tests.support.conformance.few_keys"
        nodes.start()
        asyncio.run(nodes.until_ready())
        url = nodes.url("n1")
        operator = nodes.gorillad("token", "bootstrap", "--node", "n1").stdout.strip()
        with Client(url, token=operator) as client:
            token = client.tokens.create("ci-shop", [{"may": ["lock"]}]).token
            for name in ("cron/backup", "cron%2Fbackup"):
                client.release(name, client.acquire(name, owner="anna", timeout=60).token)
        for batch in range(7):
            send_plain_keys(url, token, [f"{batch}-{number}" for number in range(200)])
        unnamed = fetch_metrics(url)
        nodes.stop()  # a restarted node has only the identity's digest and its token
        nodes.environment["GORILLA_HTTP_METRICS_NAMED_IDENTITIES"] = "5"
        nodes.start()
        asyncio.run(nodes.until_ready())

        def run_doctor():
            return doctor(url, "--no-lock", "--seconds", "0.5", GORILLA_TOKEN=operator)

        until(lambda: run_doctor().of("names", "warning"), "the doctor reports the spellings")
        (finding,) = run_doctor().of("limits")
        explained = gorilla(
            "lock", "explain", "cron/backup", GORILLA_ENDPOINTS=url, GORILLA_TOKEN=operator
        )
        named = fetch_metrics(url)

    assert (finding["about"], finding["grade"]) == ("ci-shop", "warning")
    assert finding["text"].startswith("88% of its share")
    assert "'cron%2Fbackup'" in explained.out
    assert 'gorilla_idempotency_share_usage{identity=""} 0.87' in unnamed
    assert 'gorilla_idempotency_share_usage{identity="ci-shop"} 0.87' in named
    assert "gorilla_idempotency_table_usage 0.70" in named
    assert "ci-shop" not in unnamed


def fetch_metrics(url):
    with urllib.request.urlopen(f"{url}/metrics", timeout=20) as response:
        return response.read().decode()


def send_plain_keys(url, token, keys):
    """Send one batch of releases that change nothing, but each leave a key."""
    release = {"method": "DELETE", "path": f"/api/v1/locks/db/{'x' * 24}"}
    body = {"operations": [{**release, "idempotencyKey": key} for key in keys]}
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    request = urllib.request.Request(f"{url}/api/v1/batch", json.dumps(body).encode(), headers)
    urllib.request.urlopen(request, timeout=20).close()
