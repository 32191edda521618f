"""Certificates that Python 3.13 rejects cause warnings but still work; checked with OpenSSL."""

import contextlib
import socket
import ssl
import subprocess
import threading
from pathlib import Path

import pytest

from gorilla.cli.cluster.certificates import fetch_server_certificate
from gorilla.cli.cluster.checks import check_endpoints
from gorilla.client.settings import ClientSettings
from gorilla.config.sections import TlsSection
from gorilla.daemon.command_line import main
from gorilla.daemon.node.tls import load_node_certificate
from gorilla.diagnosis.findings import CheckCategory
from gorilla.service.time import SystemClock
from gorilla.tls.strict import find_strictness_warnings_for_node
from tests.support.cli.doctor_cases import balancer, evidence, found
from tests.support.docs.pages import blocks_of

pytestmark = pytest.mark.needs("openssl")

USAGE = "-addext keyUsage=critical,keyCertSign,cRLSign"
NO_OWN_ID = "-addext subjectKeyIdentifier=none"
NO_ISSUER_ID = "-addext authorityKeyIdentifier=none"
NO_USAGE = "the certificate of CN=gorilla nodes, because it lacks keyUsage"


def follow_page(directory: Path, heading: str, old: str = "", new: str = "") -> None:
    [code] = (block.code for block in blocks_of("operations/tls", "sh") if block.heading == heading)
    assert old in code
    commands = code.replace(old, new).replace("10.0.0.1", "127.0.0.1")
    subprocess.run(["sh", "-ec", commands], cwd=directory, check=True, capture_output=True)


def is_strictly_valid(directory: Path) -> bool:
    verify = ["openssl", "verify", "-x509_strict", "-CAfile", "ca.pem", "n1.pem"]
    return subprocess.run(verify, cwd=directory, capture_output=True, check=False).returncode == 0


def warnings_in(directory: Path, ca_file: str = "ca.pem") -> list[str]:
    return list(
        find_strictness_warnings_for_node(str(directory / "n1.pem"), "", str(directory / ca_file))
    )


@pytest.fixture
def non_strict_ca(tmp_path, monkeypatch) -> Path:
    """A directory with the non-strict CA from the 0.2.0 manual, and a certificate it issued."""
    follow_page(tmp_path, "Certificates of nodes", USAGE)
    monkeypatch.chdir(tmp_path)
    return tmp_path


def test_strict_clients_accept_certificates_made_by_following_the_manual(tmp_path):
    follow_page(tmp_path, "Certificates of nodes")

    assert is_strictly_valid(tmp_path)
    assert warnings_in(tmp_path) == []


@pytest.mark.parametrize(
    ("old", "new", "lacks"),
    [
        (USAGE, "", "keyUsage"),
        ("=critical,CA:TRUE", "=CA:TRUE", "critical basicConstraints"),
        ("-nodes", f"-nodes -config /dev/null {NO_OWN_ID} {NO_ISSUER_ID}", "subjectKeyIdentifier"),
        ("CA:FALSE", f"CA:FALSE {NO_ISSUER_ID}", "authorityKeyIdentifier"),
    ],
)
def test_warning_names_the_extension_that_strict_clients_require(tmp_path, old, new, lacks):
    follow_page(tmp_path, "Certificates of nodes", old, new)

    assert not is_strictly_valid(tmp_path)
    assert f"lacks {lacks}:" in warnings_in(tmp_path)[-1]


def test_the_documented_steps_make_a_ca_pass_strict_checks_without_reissuing_certificates(
    non_strict_ca,
):
    follow_page(non_strict_ca, "Strict clients")

    assert is_strictly_valid(non_strict_ca)
    assert warnings_in(non_strict_ca) == []


def test_repeating_the_commands_for_another_node_leaves_the_ca(tmp_path):
    follow_page(tmp_path, "Certificates of nodes")
    key = (tmp_path / "ca.key").read_text()

    follow_page(tmp_path, "Certificates of nodes", "n1", "n2")

    assert (tmp_path / "ca.key").read_text() == key
    assert is_strictly_valid(tmp_path)


def test_unused_older_ca_with_the_same_name_causes_no_warning(non_strict_ca):
    earlier = (non_strict_ca / "ca.pem").read_text()
    (non_strict_ca / "ca.key").unlink()
    follow_page(non_strict_ca, "Certificates of nodes")
    (non_strict_ca / "both.pem").write_text(earlier + (non_strict_ca / "ca.pem").read_text())

    assert warnings_in(non_strict_ca, "both.pem") == []


@pytest.mark.parametrize(
    "command",
    [
        "init n1=10.0.0.1 --ca-cert ca.pem",
        "init n1=10.0.0.1 --ca-cert ca.pem --ca-key ca.key",
        "certificate n2 --ca-cert ca.pem --ca-key ca.key",
    ],
)
def test_issuing_with_a_non_strict_ca_prints_a_warning(non_strict_ca, capsys, command):
    assert main(command.split()) == 0
    assert NO_USAGE in capsys.readouterr().err


def test_check_config_reports_a_non_strict_ca_and_an_indented_certificate(non_strict_ca, capsys):
    (non_strict_ca / "ca.pem").write_text(
        f"{(non_strict_ca / 'ca.pem').read_text()} {(non_strict_ca / 'n1.pem').read_text()}"
    )
    (non_strict_ca / "cluster.toml").write_text(
        'member = [{name = "n1", http = "127.0.0.1:1", peer = "127.0.0.1:2"}]\n'
        'tls = {cert_file = "n1.pem", key_file = "n1.key", peer_ca_file = "ca.pem"}\n'
    )

    assert main(["check-config", "--config", "cluster.toml"]) == 0
    said = capsys.readouterr().out
    assert NO_USAGE in said
    assert said.count("note: ca.pem: 1 of 2 certificates is not used") == 1


async def test_node_accepts_a_non_strict_ca_and_logs_a_warning(non_strict_ca, caplog):
    files = TlsSection(cert_file="n1.pem", key_file="n1.key", peer_ca_file="ca.pem")

    load_node_certificate(files, SystemClock()).stop()

    assert NO_USAGE in caplog.text


def shake_hands(listener: socket.socket, times: int) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("n1.pem", "n1.key")
    for _ in range(times):
        with contextlib.suppress(OSError), listener.accept()[0] as plain:
            context.wrap_socket(plain, server_side=True).close()


def test_doctor_reports_a_non_strict_ca_on_any_python_version(non_strict_ca):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=shake_hands, args=(listener, 2), daemon=True).start()
        url = f"https://127.0.0.1:{listener.getsockname()[1]}"
        seen = fetch_server_certificate(url, ClientSettings(ca_file="ca.pem"), 30)

    told = found(check_endpoints(evidence(balancer("n1", certificate=seen))), CheckCategory.TLS)

    is_strict = ssl.create_default_context().verify_flags & ssl.VERIFY_X509_STRICT
    assert told[0][0] == ("bad" if is_strict else "warning")
    assert "Python 3.13" in told[0][2]
    assert "key usage" in told[0][2]
