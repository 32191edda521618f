"""A node announces the end of every link of its chain, and keeps files that its peers accept."""

import asyncio
import ssl
from datetime import UTC, datetime
from pathlib import Path

import pytest

from gorilla.cli.cluster.certificates import fetch_server_certificate, read_certificate_file
from gorilla.cli.cluster.checks import check_certificate
from gorilla.client.settings import ClientSettings
from gorilla.config import load_config
from gorilla.daemon.__main__ import main
from gorilla.daemon.node.tls import peer_tls
from gorilla.diagnosis.checks import NodeReport, diagnose_node
from gorilla.diagnosis.problems import iter_alarm_messages
from gorilla.service.time import SystemClock
from gorilla.tls.chains import find_handshake_error
from tests.support.daemon.parts import NodeParts
from tests.support.security.chains import SERVER_ONLY, Issued

CERT, CA = Path("n1.pem"), Path("ca.pem")
SETTINGS = {
    "GORILLA_MEMBERS": "n1=127.0.0.1:1/127.0.0.1:2",
    "GORILLA_TLS_CERT_FILE": "n1.pem",
    "GORILLA_TLS_KEY_FILE": "n1.key",
    "GORILLA_TLS_PEER_CA_FILE": "ca.pem",
}
LONG = (-400, 1_000)


@pytest.fixture(autouse=True)
def _directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def write_chain(own=LONG, issuing=LONG, root=LONG):
    top = Issued("root CA", days=root)
    middle = Issued("issuing CA", top, days=issuing)
    leaf = Issued("n1", middle, days=own)
    top.save(CA)
    leaf.save(CERT, middle)
    return leaf, middle, top


def check_files(node):
    node.services.certificate.stop()
    node.services.certificate.start()


def tls_findings(node):
    diagnosis = diagnose_node(NodeReport(about="n1", view=node.services.cluster.view()))
    return [finding for finding in diagnosis.findings if finding.check == "tls"]


slips = pytest.mark.parametrize(
    ("slip", "cause"),
    [
        (lambda ca: Issued("n1", ca, SERVER_ONLY).save(CERT, ca), "clientAuth"),
        (lambda ca: Issued("n1", ca).save(CERT), "every intermediate CA"),
        (lambda ca: ca.save(CA), "needs the root CA"),
        (lambda _: Issued("root CA").save(CA), "needs the root CA"),
        (lambda _: write_chain(issuing=(-9, -1)), "has expired"),
    ],
    ids=["server only", "no intermediate", "no root", "another root", "expired intermediate"],
)


@slips
async def test_files_that_peers_would_refuse_are_used_on_neither_port(slip, cause, caplog):
    _, issuing, _ = write_chain()
    client = ssl.create_default_context(cafile=CA)
    client.check_hostname = False
    peers = peer_tls(load_config(None, SETTINGS), "n1")
    async with NodeParts(**SETTINGS) as node:
        ports = node.services.tls.files, peers._files
        before = [files.server for files in ports]

        slip(issuing)
        check_files(node)
        peers.reload_if_due(60)

        assert [files.server for files in ports] == before
        assert find_handshake_error(ports[0].server, client) is None
        assert find_handshake_error(ports[1].server, ports[1].client) is None
        _, refusal = tls_findings(node)
        assert refusal.grade == "bad"
        assert cause in refusal.text
        assert caplog.text.count("would refuse") == 1

        renewed, *_ = write_chain(own=(-1, 90))
        check_files(node)
        peers.reload_if_due(120)

        assert {files.ends_at for files in ports} == {renewed.ends_at}
        assert [finding.grade for finding in tls_findings(node)] == ["ok"]


@slips
async def test_start_and_check_config_only_warn(slip, cause, caplog, capsys, monkeypatch):
    slip(write_chain()[1])
    for name, value in SETTINGS.items():
        monkeypatch.setenv(name, value)

    async with NodeParts(**SETTINGS):
        assert cause in caplog.text
    assert main(["check-config"]) == 0
    assert cause in capsys.readouterr().out


async def test_node_that_trusts_only_the_ca_of_its_peers_can_still_renew(caplog):
    _, issuing, _ = write_chain()
    Issued("the others' CA").save(CA)
    async with NodeParts(**SETTINGS) as node:
        renewed = Issued("n1", issuing, days=(-1, 90))
        renewed.save(CERT, issuing)
        caplog.clear()
        check_files(node)

        assert node.services.tls.files.ends_at == renewed.ends_at
        assert "would refuse" in caplog.text


@pytest.mark.parametrize(
    ("validity", "grade", "text", "remedy"),
    [
        ({"own": (-794, 31)}, "ok", "certificate ends in 31 days", ""),
        ({"own": (-796, 29)}, "warning", "certificate ends in 29 days", "--renew"),
        ({"own": (-2.9, 1)}, "ok", "certificate ends in 1 ", ""),
        ({"own": (-3.1, 1)}, "bad", "certificate ends in 1 ", "--renew"),
        ({"issuing": (-400, 20)}, "warning", "(CN=issuing CA) ends in 20 days", "--new-ca"),
        ({"root": (-400, 2)}, "bad", "(CN=root CA) ends in 2 days", "--new-ca"),
        ({"own": (-0.1, 1), "root": (-400, 20)}, "warning", "CA) ends in 20 days", "--new-ca"),
    ],
)
async def test_each_link_counts_in_the_last_quarter_of_its_lifetime(validity, grade, text, remedy):
    end = min(link.ends_at for link in write_chain(**validity))
    async with NodeParts(**SETTINGS) as node:
        [finding] = tls_findings(node)
        alarms = " ".join(iter_alarm_messages(node.services.cluster.view()))
        server = await asyncio.get_running_loop().create_server(
            asyncio.Protocol, "127.0.0.1", 0, ssl=node.services.tls.files.server
        )
        async with server:
            url = f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}"
            settings = ClientSettings(endpoints=(url,), ca_file=str(CA))
            served = await asyncio.to_thread(fetch_server_certificate, url, settings, 60)

        assert node.metric("tls_certificate_end_seconds") == end.timestamp()
    assert text in finding.text
    assert ("of n1 ends" in alarms) == (grade != "ok")
    for found in (finding, check_certificate("n1", served, datetime.now(UTC))):
        assert found.grade == grade
        assert remedy in found.remedy


def test_client_certificate_ends_with_its_intermediate():
    _, issuing, _ = write_chain(issuing=(-400, 20))

    assert read_certificate_file(str(CERT)).ends == issuing.ends_at


async def test_cas_that_verification_does_not_need_are_ignored():
    own, issuing, root = write_chain(own=(-1, 90))
    retired = Issued("root CA", days=(-400, 2))
    earlier_copy = Issued("root CA", days=(-400, 3), key=root.key)
    cross_signed = Issued("root CA", Issued("old CA"), days=(-400, 4), key=root.key)
    retired.save(CA, earlier_copy, root)
    own.save(CERT, issuing, cross_signed)

    async with NodeParts(**SETTINGS) as node:
        assert node.metric("tls_certificate_end_seconds") == own.ends_at.timestamp()


class ShiftedClock(SystemClock):
    days = 0.0

    def wall_ms(self):
        return super().wall_ms() + int(self.days * 86_400_000)


async def test_coming_expiry_is_logged_daily(caplog):
    write_chain(own=(-1, 825))
    clock, counts = ShiftedClock(), []
    async with NodeParts(clock=clock, **SETTINGS) as node:
        for days in (794, 796, 796.9, 797.1, 826):
            clock.days = days
            check_files(node)
            counts.append(caplog.text.count("gorillad init --renew"))

    assert counts == [0, 1, 1, 2, 3]
