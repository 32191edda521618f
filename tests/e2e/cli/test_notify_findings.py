"""The notifier reports the findings of real nodes with TLS and enforced access."""

import asyncio
import contextlib
import ssl
from datetime import UTC, datetime, timedelta

import pytest
from cryptography.hazmat.primitives import serialization

from gorilla.cli.failures import ExitCode
from gorilla.cli.jobs import notify
from gorilla.cli.jobs.notifier.checks import name_lock
from gorilla.cli.jobs.notifier.cluster import reporter, survey
from gorilla.cli.jobs.notifier.destinations import Webhook
from gorilla.client import Client
from tests.support.cli.invoking import gorilla
from tests.support.cli.webhooks import receiving
from tests.support.cluster.nodes import Nodes
from tests.support.network.path_proxy import below_a_path
from tests.support.network.tls import TlsBalancer
from tests.support.security.certificates import Certificates
from tests.support.waiting import until

pytestmark = pytest.mark.e2e

EXPIRING = "needs attention: n2 (tls)"
MAY_LOCK = [{"may": ["lock"], "prefixes": ["db/"]}]


@pytest.fixture(scope="module")
def made(tmp_path_factory):
    return Certificates(tmp_path_factory.mktemp("tls"))


@pytest.fixture(scope="module")
def nodes(tmp_path_factory, made):
    """The certificate of n2 has 20 of its 825 days left; the others have all of their two."""
    directory = tmp_path_factory.mktemp("nodes")
    with contextlib.closing(Nodes(directory, GORILLA_ACCESS_MODE="enforce")) as nodes:
        for name in nodes.names:
            cert, key = made.issue_expiring(name, 20) if name == "n2" else made.issue(name, days=2)
            nodes.own[name] = {"GORILLA_TLS_CERT_FILE": str(cert), "GORILLA_TLS_KEY_FILE": str(key)}
            nodes.tls[name] = ssl.create_default_context(cafile=str(made.ca))
        nodes.start()
        asyncio.run(nodes.until_ready())
        yield nodes


@pytest.fixture(scope="module")
def operator(nodes, made):
    token = nodes.gorillad("token", "bootstrap", "--node", "n1").stdout.strip()
    with Client(nodes.url("n1"), token=token, ca_file=str(made.ca)) as client:
        yield client


class Team:
    """Notifiers with one destination, on a clock that the test advances."""

    def __init__(self, directory, receiver):
        self.directory, self.receiver, self.now = directory, receiver, datetime.now(UTC)
        self.url = f"{receiver.url}/{directory.name}"
        self.environment, self.messages, self.job_message = {}, [], {}

    def run(self, *options, minutes=10, machine="a"):
        self.now += timedelta(minutes=minutes)
        line = ("job", "notify", "--prefix", "db/", "--webhook", self.url, *options)
        return gorilla(*line, XDG_STATE_HOME=str(self.directory / machine), **self.environment)

    def check(self, *options, **more):
        """Return the titles of a check that succeeds in silence."""
        ran = self.run(*options, **more)
        assert (ran.code, ran.out, ran.err) == (ExitCode.OK, "", "")
        self.messages = self.receiver.take()
        return [one["title"].partition(": ")[2] for one in self.messages]

    def connect(self, url, **environment):
        """Use an endpoint, and consume the message that the prefix has no jobs."""
        self.environment = {"GORILLA_ENDPOINTS": url, **environment}
        self.run("--no-cluster-findings")
        [self.job_message] = self.receiver.take()


@pytest.fixture
def unconnected(tmp_path, monkeypatch):
    monkeypatch.setattr(survey, "ENDPOINT_TIMEOUT_S", 60)
    monkeypatch.setattr(survey, "_STEP_S_MAX", 60)
    with receiving() as receiver:
        team = Team(tmp_path, receiver)
        monkeypatch.setattr(reporter, "wall_clock_now", lambda: team.now)
        yield team


@pytest.fixture
def team(unconnected, nodes, made, operator):
    """Knows only n1, and has a new token that lasts a day."""
    token = operator.tokens.create(unconnected.directory.name, MAY_LOCK, ttl=86_400).token
    unconnected.connect(nodes.url("n1"), GORILLA_CA_FILE=str(made.ca), GORILLA_TOKEN=token)
    return unconnected


def test_two_machines_report_a_members_expiring_certificate_once(team):
    assert team.check() == team.check(minutes=0, machine="b") == team.check(minutes=9) == []
    assert team.check(minutes=1, machine="b") == [EXPIRING]
    [message] = team.messages
    assert team.check(minutes=0) == team.check() == []

    assert message.keys() == team.job_message.keys()
    assert message["topic"] != team.job_message["topic"]
    assert "Why: Its certificate ends in 20 days" in message["text"]
    assert team.check(minutes=7 * 1_440, machine="b") == [f"still {EXPIRING}"]


def test_a_nodes_certificate_at_another_address_is_no_second_finding(team, nodes):
    """The other address is like a balancer that passes TLS through, and has chosen n2."""
    team.environment["GORILLA_ENDPOINTS"] = nodes.url("n2").replace("127.0.0.1", "localhost")
    assert team.check() + team.check() == [EXPIRING]


def test_a_running_notifier_outlives_a_half_written_ca_file(team, made, monkeypatch):
    ca_file, codes = team.directory / "ca.pem", []

    def run_rounds(_out, run_round, _interval_s):
        for content in (made.ca.read_text(), "-----BEGIN", made.ca.read_text()):
            ca_file.write_text(content)
            team.now += timedelta(minutes=10)
            codes.append(run_round())

    monkeypatch.setattr(notify, "_repeat", run_rounds)
    ca_file.write_text(made.ca.read_text())
    team.environment["GORILLA_CA_FILE"] = str(ca_file)
    ran = team.run("--every", "60")

    assert codes == [ExitCode.OK] * 3
    assert "findings did not finish: ca_file" in ran.err
    assert [one["event"] for one in team.receiver.take()] == ["findings"]


def test_a_survey_never_asks_for_the_password_of_a_key(team, made, monkeypatch):
    cert, key = made.issue("protected")
    key.write_bytes(
        serialization.load_pem_private_key(key.read_bytes(), None).private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.BestAvailableEncryption(b"password"),
        )
    )
    prompts = []
    monkeypatch.setattr("os.isatty", lambda _: True)
    monkeypatch.setattr(ssl.SSLContext, "load_cert_chain", lambda *_: prompts.append("password"))
    team.environment |= {"GORILLA_CERT_FILE": str(cert), "GORILLA_KEY_FILE": str(key)}
    team.run("--test", "--no-cluster-findings")
    usual_prompts = len(prompts)

    ran = team.run("--test")

    assert (ran.code, len(prompts)) == (ExitCode.OK, 2 * usual_prompts)
    assert "can't read the cluster's findings" in ran.err


def test_an_option_turns_the_findings_off(team):
    assert [team.check("--no-cluster-findings") for _ in range(3)] == [[]] * 3


def test_an_undelivered_finding_withholds_the_heartbeat_and_is_sent_at_the_next_check(team):
    team.check()
    team.receiver.script.append((500, {}))
    with receiving() as monitor:
        assert (team.run("--heartbeat", monitor.url).code, monitor.requests) == (ExitCode.IO, [])
    assert team.check(minutes=1) == [EXPIRING]


def test_a_lock_that_stays_held_neither_mutes_nor_repeats_a_finding(team, operator):
    lock = f"{name_lock('db/', Webhook(team.url))}-cluster"
    with operator.lock(lock, timeout=600):
        assert team.check() == team.check(minutes=1) == []
        assert team.check() == [EXPIRING]
        assert "can't use its lock" in team.messages[0]["note"]
        assert team.check() == []
    assert team.check() == team.check(machine="b") == team.check(machine="b") == []


def test_a_rotated_token_is_reported_until_the_notifier_has_the_new_one(team, operator):
    name = team.directory.name
    assert team.check() + team.check() == [EXPIRING]
    new = operator.tokens.rotate(name, overlap=86_400).token
    assert team.check() + team.check() == [f"needs attention: {name} (access)"]
    team.environment["GORILLA_TOKEN"] = new
    assert team.check(minutes=1) == []
    assert team.check() == [f"no longer reported: {name} (access)"]


def test_a_member_that_stays_down_is_reported_and_keeps_its_own_finding(team, nodes, operator):
    def are_all_connected():
        views = [operator.cluster.findings(nodes.url(name)) for name in nodes.names]
        return all(view.verdict != "bad" for view in views)

    assert team.check() + team.check() == [EXPIRING]
    nodes.stop("n2")
    try:
        assert team.check() + team.check() == ["needs attention: n2 (reachable)"]
        assert "the findings of n2 can't be read" in team.run("--test").err
        team.receiver.take()
    finally:
        nodes.start("n2")
        asyncio.run(nodes.until_ready())
    until(are_all_connected, "n2 is back")
    assert team.check() == ["no longer reported: n2 (reachable)"]
    assert not team.messages[0]["ok"]


@pytest.fixture(scope="module")
def sole_node(tmp_path_factory):
    with contextlib.closing(Nodes(tmp_path_factory.mktemp("sole"), 1)) as nodes:
        nodes.start()
        asyncio.run(nodes.until_ready())
        yield nodes


def test_one_node_without_a_database_is_quiet_and_gets_no_checkpoint(unconnected, sole_node):
    unconnected.connect(sole_node.url("n1"))
    assert unconnected.check() == unconnected.check() == []
    lock = name_lock("db/", Webhook(unconnected.url))
    assert (
        gorilla("checkpoint", "list", "-o", "json", **unconnected.environment).out.count(lock) == 1
    )


def test_the_certificates_of_a_balancer_and_of_the_notifier_count_too(unconnected, sole_node, made):
    cert, key = made.issue_expiring("balancer", 20)
    files = {"GORILLA_CERT_FILE": str(cert), "GORILLA_KEY_FILE": str(key)}
    key.chmod(0o600)
    with TlsBalancer(sole_node, cert, answer_s=60) as balancer:
        unconnected.connect(balancer.url, GORILLA_CA_FILE=str(made.ca), **files)
        [title] = unconnected.check() + unconnected.check()

    assert balancer.url.removeprefix("https://") in title
    assert "client certificate" in title


@pytest.mark.parametrize("path", ["api/v1/cluster", "api/v1/cluster/findings"])
async def test_unreadable_findings_change_no_message_heartbeat_or_code(
    unconnected, sole_node, path
):
    async with below_a_path(sole_node.url("n1"), {path: "nonsense"}) as url:
        unconnected.environment = {"GORILLA_ENDPOINTS": url}
        with receiving() as monitor:
            ran = await asyncio.to_thread(unconnected.run, "--heartbeat", monitor.url)

    assert (ran.code, len(monitor.requests), "findings" in ran.err) == (ExitCode.OK, 1, False)
    assert [one["event"] for one in unconnected.receiver.take()] == ["noJobs"]
