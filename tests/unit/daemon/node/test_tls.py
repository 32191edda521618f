"""The TLS of a node: its certificate in the metrics and the view, and towards the other nodes."""

import math
import re
import subprocess
from datetime import UTC, datetime, timedelta

import pytest

from gorilla.config import ConfigError, Secret, load_config
from gorilla.daemon.__main__ import main
from gorilla.daemon.node.tls import make_member_name_check, peer_options
from gorilla.tls.files import CertificateError, CertificateFiles
from tests.support.daemon.parts import NodeParts
from tests.support.security.certificates import Certificates
from tests.support.tree import ROOT

DAY_S = 24 * 3_600


class TlsNodeParts(NodeParts):
    def shown(self, name: str) -> float | None:
        return self.metric(f"tls_{name}")

    def check_files(self) -> None:
        """Check the certificate files, as the node does every few seconds."""
        self.services.certificate.stop()
        self.services.certificate.start()


async def test_certificate_expiry_is_nan_without_tls():
    watched = TlsNodeParts()
    try:
        assert watched.services.cluster.view().certificate is None
        assert math.isnan(watched.shown("certificate_end_seconds"))
        assert watched.shown("certificate_refused") == 0
    finally:
        await watched.services.close()


async def test_certificate_expiry_and_a_rejected_renewal_are_reported(tmp_path):
    made = Certificates(tmp_path)
    cert, key = made.issue("n1", days=10)
    watched = TlsNodeParts(GORILLA_TLS_CERT_FILE=str(cert), GORILLA_TLS_KEY_FILE=str(key))
    try:
        health = watched.services.cluster.view().certificate
        assert 9.9 * DAY_S < health.left <= 10 * DAY_S
        assert health.refused_since is None
        assert watched.shown("certificate_end_seconds") == health.ends_at_ms / 1_000

        cert.write_text("nothing")
        watched.check_files()
        refused = watched.services.cluster.view().certificate
        assert refused.ends_at == health.ends_at
        assert refused.refused_since is not None
        assert watched.shown("certificate_refused") == 1
        watched.check_files()
        assert (
            watched.services.cluster.view().certificate.refused_since_ms == refused.refused_since_ms
        )

        made.issue("n1", days=20)
        watched.check_files()
        renewed = watched.services.cluster.view().certificate
        assert renewed.left > 19.9 * DAY_S
        assert renewed.refused_since is None
        assert watched.shown("certificate_refused") == 0
    finally:
        await watched.services.close()


@pytest.mark.parametrize("what", ["certificate", "authority of the nodes"])
async def test_expired_certificate_or_ca_is_reported_and_not_used(tmp_path, what):
    long_ago = datetime.now(UTC) - timedelta(days=20 * 365)
    made, old = Certificates(tmp_path), Certificates(tmp_path / "old", began=long_ago)
    cert, key = made.issue("n1")
    files = {"CERT_FILE": cert, "KEY_FILE": key, "PEER_CA_FILE": made.ca}
    watched = TlsNodeParts(**{f"GORILLA_TLS_{name}": str(path) for name, path in files.items()})
    good = made.ca.read_bytes()
    try:
        if what == "certificate":
            made.issue("n1", days=5, begins=datetime.now(UTC) - timedelta(days=10))
        else:
            made.ca.write_bytes(old.ca.read_bytes())
        watched.check_files()
        health = watched.services.cluster.view().certificate
        assert health.left > 29 * DAY_S
        assert health.refused_since is not None
        assert watched.shown("certificate_refused") == 1

        made.issue("n1")
        made.ca.write_bytes(good)
        watched.check_files()
        assert watched.services.cluster.view().certificate.refused_since is None
    finally:
        await watched.services.close()


async def test_node_does_not_start_with_unreadable_certificate_files(tmp_path):
    cert, key = Certificates(tmp_path).issue("n1")
    key.unlink()
    with pytest.raises(CertificateError, match="can't be read"):
        TlsNodeParts(GORILLA_TLS_CERT_FILE=str(cert), GORILLA_TLS_KEY_FILE=str(key))


MEMBERS = "n1=127.0.0.1:4000/127.0.0.1:4100,n2=127.0.0.1:4001/127.0.0.1:4101"


def settings(cert, key, ca, **more):
    return {
        "GORILLA_MEMBERS": MEMBERS,
        "GORILLA_TLS_CERT_FILE": str(cert),
        "GORILLA_TLS_KEY_FILE": str(key),
        "GORILLA_TLS_PEER_CA_FILE": str(ca),
        **more,
    }


def options(environ, name="n1"):
    config = load_config(None, environ)
    return peer_options(config, config.member(name), "1")


def test_peers_use_tls_only_if_the_peer_ca_is_set(tmp_path):
    made = Certificates(tmp_path)
    files = made.issue("n1")

    assert options({"GORILLA_MEMBERS": MEMBERS}).tls is None
    assert options(settings(*files, "")).tls is None
    assert options(settings(*files, made.ca)).tls is not None


def test_a_node_does_not_start_with_a_certificate_that_its_peers_would_refuse(tmp_path):
    made = Certificates(tmp_path)

    with pytest.raises(CertificateError, match=r"n2\.pem is for localhost, n2, and not for"):
        options(settings(*made.issue("n2"), made.ca))


def test_renewed_certificate_of_another_member_is_rejected(tmp_path):
    made = Certificates(tmp_path)
    cert, key = made.issue("n1")
    check = make_member_name_check(load_config(None, settings(cert, key, made.ca)), "n1")
    files = CertificateFiles(str(cert), str(key), str(made.ca), check)

    for wrong, right in zip(made.issue("n2"), (cert, key), strict=True):
        right.write_bytes(wrong.read_bytes())

    assert not files.refresh()
    assert "n1.pem is for localhost, n2" in files.fault


@pytest.mark.parametrize(("node", "expected"), [("n1", 0), ("n2", 2), ("", 0)])
def test_check_config_rejects_the_certificate_of_another_member(
    tmp_path, monkeypatch, capsys, node, expected
):
    made = Certificates(tmp_path)
    monkeypatch.chdir(tmp_path)
    for name, value in settings(*made.issue("n1"), made.ca, GORILLA_NODE=node).items():
        monkeypatch.setenv(name, value)

    assert main(["check-config"]) == expected
    assert ("not for the member n2" in capsys.readouterr().err) == (expected == 2)


def test_a_certificate_without_the_short_name_of_a_member_is_refused_with_the_remedy(
    tmp_path, monkeypatch, capsys
):
    made = Certificates(tmp_path)
    monkeypatch.chdir(tmp_path)
    files = made.issue("n1.shop.example", "10.0.0.1")
    for name, value in settings(*files, made.ca).items():
        monkeypatch.setenv(name, value)

    assert main(["check-config"]) == 2
    said = capsys.readouterr().err
    assert "is for n1.shop.example, and not for the member n1 or n2: issue one that also" in said


def test_check_config_notes_that_a_certificate_has_expired(tmp_path, monkeypatch, capsys):
    made = Certificates(tmp_path)
    monkeypatch.chdir(tmp_path)
    said = []
    for days in (30, 0):
        for name, value in settings(*made.issue("n1", days=days), made.ca).items():
            monkeypatch.setenv(name, value)
        assert main(["check-config"]) == 0
        said.append("n1.pem expired on " in capsys.readouterr().out)

    assert said == [False, True]


def test_previous_secret_can_be_read_from_a_file_and_requires_a_current_secret(tmp_path):
    old = tmp_path / "old"
    old.write_text("the secret before this\n")
    previous = {"GORILLA_MEMBERS": MEMBERS, "GORILLA_CLUSTER_SECRET_PREVIOUS_FILE": str(old)}

    found = options({**previous, "GORILLA_CLUSTER_SECRET": "the secret of today"})
    with pytest.raises(ConfigError, match=r"cluster\.secret_previous: needs cluster\.secret"):
        load_config(None, previous)

    assert found.previous_secret == Secret("the secret before this")


@pytest.mark.needs("openssl")
def test_openssl_commands_in_the_manual_produce_a_usable_certificate(tmp_path):
    page = (ROOT / "docs" / "operations" / "tls.md").read_text()
    commands = re.search(r"```sh\n([^\n]*openssl req -x509 -newkey .*?)```", page, re.DOTALL)

    subprocess.run(["sh", "-ec", commands[1]], cwd=tmp_path, check=True, capture_output=True)

    files = (tmp_path / name for name in ("n1.pem", "n1.key", "ca.pem"))
    assert options(settings(*files)).tls is not None
