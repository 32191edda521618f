"""A node's certificate is reloaded when it changes, and never replaced by a broken one."""

import contextlib
import socket
import ssl
import textwrap
import threading
from datetime import UTC, datetime, timedelta

import pytest

from gorilla.tls.files import CertificateError, CertificateFiles
from tests.support.machine.open_files import out_of_files
from tests.support.security.certificates import Certificates


def handshake(server: ssl.SSLContext, client: ssl.SSLContext) -> str:
    """Connect two ends, and return the common name that the server showed."""
    ends = socket.socketpair()

    def serve() -> None:
        with (
            contextlib.suppress(ssl.SSLError, OSError),
            server.wrap_socket(ends[0], server_side=True) as accepted,
        ):
            accepted.recv(1)

    thread = threading.Thread(target=serve)
    thread.start()
    try:
        with client.wrap_socket(ends[1]) as connected:
            shown = connected.getpeercert()
            connected.send(b"x")
    finally:
        thread.join(5)
    return next(value for ((key, value),) in shown["subject"] if key == "commonName")


def test_a_renewed_certificate_is_used_for_new_connections(tmp_path):
    made = Certificates(tmp_path)
    cert, key = made.issue("n1", days=10)
    files = CertificateFiles(str(cert), str(key), str(made.ca))
    first_end = files.ends_at
    assert handshake(files.server, files.client) == "n1"
    assert not files.refresh(), "nothing has changed"

    made.issue("n1", days=20)
    assert files.refresh()
    assert files.ends_at > first_end
    assert handshake(files.server, files.client) == "n1"


def test_certificate_renewed_during_a_lack_of_open_files_is_loaded_afterwards(tmp_path):
    made = Certificates(tmp_path)
    cert, key = made.issue("n1", days=10)
    files = CertificateFiles(str(cert), str(key), str(made.ca))
    made.issue("n1", days=20)

    with out_of_files():
        assert not files.refresh()

    assert "Too many open files" in files.fault
    assert files.refresh()


def test_a_broken_certificate_never_replaces_one_in_use(tmp_path):
    made = Certificates(tmp_path)
    cert, key = made.issue("n1")
    files = CertificateFiles(str(cert), str(key), str(made.ca))
    whole = key.read_bytes()

    made.issue("n1")
    key.write_bytes(whole)  # as while the second of two files is still to be copied
    assert not files.refresh()
    assert "is not the key of the certificate" in files.fault
    assert handshake(files.server, files.client) == "n1"
    key.unlink()
    assert not files.refresh()
    made.issue("n1")
    assert files.refresh()
    assert files.fault is None


@pytest.mark.parametrize(
    "written",
    [
        pytest.param(lambda old, new: old.rstrip() + new, id="joined without a newline"),
        pytest.param(lambda old, new: textwrap.indent(old + new, "  "), id="indented"),
        pytest.param(lambda old, new: f"{old}\ufeff{new}", id="joined with a byte-order mark"),
        pytest.param(lambda old, new: f"old:\n{old}new:\n{new}".replace("\n", " \r\n"), id="CRLF"),
        pytest.param(lambda old, new: (old + new).replace("\n", " "), id="on one line"),
    ],
)
def test_every_ca_in_a_file_is_trusted_regardless_of_formatting(tmp_path, written):
    old, new = Certificates(tmp_path / "old"), Certificates(tmp_path / "new")
    files = CertificateFiles(*map(str, old.issue("n1")), str(old.ca))
    renewed = CertificateFiles(*map(str, new.issue("n2")))

    old.ca.write_text(written(old.ca.read_text(), new.ca.read_text()))

    assert files.refresh()
    assert handshake(files.server, files.client) == "n1"
    assert handshake(renewed.server, files.client) == "n2"


@pytest.mark.parametrize(
    "disabled",
    [
        pytest.param(lambda pem: textwrap.indent(pem, "  ").encode(), id="indented"),
        pytest.param(lambda pem: textwrap.indent(pem, "; ").encode(), id="; before each line"),
        pytest.param(lambda pem: f"// {pem}".encode(), id="text before it"),
        pytest.param(lambda pem: pem.replace("-\n", "- revoked\n", 1).encode(), id="text after it"),
        pytest.param(lambda pem: f"-{pem}".encode(), id="another dash"),
        pytest.param(lambda pem: pem.replace("\n", " ").encode() + b"\n", id="on one line"),
    ],
)
@pytest.mark.parametrize("is_first", [True, False])
def test_ca_certificate_that_openssl_skips_is_not_trusted_and_is_logged(
    tmp_path, caplog, disabled, is_first
):
    good, revoked = Certificates(tmp_path / "good"), Certificates(tmp_path / "revoked")
    parts = [good.ca.read_bytes(), disabled(revoked.ca.read_text())]
    files = CertificateFiles(*map(str, good.issue("n1")), str(good.ca))
    outsider = CertificateFiles(*map(str, revoked.issue("n2")))

    good.ca.write_bytes(b"".join(reversed(parts) if is_first else parts))

    assert files.refresh()
    assert len(files.client.get_ca_certs()) == 1
    assert files.client.get_ca_certs() == ssl.create_default_context(cafile=good.ca).get_ca_certs()
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(outsider.server, files.client)
    assert f"{good.ca}: 1 of 2 certificates is not used" in caplog.text


def test_indented_pem_blocks_in_certificate_and_key_files_are_ignored(tmp_path):
    made = Certificates(tmp_path)
    used = made.issue("n1")
    for old, new in zip(made.issue("old"), used, strict=True):
        new.write_text(textwrap.indent(old.read_text(), " ") + new.read_text())

    files = CertificateFiles(*map(str, used), str(made.ca))

    assert handshake(files.server, files.client) == "n1"


class ManualWallClock:
    """A wall clock that the test sets."""

    def __init__(self):
        self.now = datetime.now(UTC)

    def __call__(self):
        return self.now


def test_an_expired_certificate_never_replaces_a_valid_one(tmp_path, caplog):
    made, calendar = Certificates(tmp_path), ManualWallClock()
    cert, key = made.issue("n1", days=20)
    files = CertificateFiles(str(cert), str(key), str(made.ca), now=calendar)
    end = files.ends_at

    made.issue("n1", days=5)
    calendar.now += timedelta(days=10)
    for _ in range(3):
        assert not files.refresh()

    assert files.ends_at == end
    assert "n1.pem expired on" in files.fault
    assert caplog.text.count("the new certificate is not used, the earlier one is") == 1
    made.issue("n1", days=30)
    assert files.refresh()
    assert files.fault is None


def test_not_yet_valid_certificate_is_loaded_once_it_becomes_valid(tmp_path):
    made, calendar = Certificates(tmp_path), ManualWallClock()
    cert, key = made.issue("n1", days=20)
    files = CertificateFiles(str(cert), str(key), str(made.ca), now=calendar)
    end = files.ends_at

    made.issue("n1", days=30, begins=calendar.now + timedelta(days=2))
    assert not files.refresh()
    assert "n1.pem is valid only from" in files.fault
    assert files.ends_at == end
    calendar.now += timedelta(days=3)

    assert files.refresh()
    assert files.fault is None
    assert files.ends_at > end


def test_expired_ca_certificates_never_replace_valid_ones(tmp_path):
    made, calendar = Certificates(tmp_path), ManualWallClock()
    old = Certificates(tmp_path / "old", began=calendar.now - timedelta(days=20 * 365))
    cert, key = made.issue("n1")
    files = CertificateFiles(str(cert), str(key), str(made.ca), now=calendar)
    good = made.ca.read_bytes()

    made.ca.write_bytes(old.ca.read_bytes())
    assert not files.refresh()
    assert "ca.pem expired on" in files.fault
    assert handshake(files.server, files.client) == "n1"

    made.ca.write_bytes(old.ca.read_bytes() + good)
    assert files.refresh()


@pytest.mark.parametrize(
    ("cert", "key", "expected"),
    [
        ("missing.pem", "n1.key", "missing.pem can't be read: No such file"),
        ("n1.key", "n1.key", "n1.key has no certificate in PEM form"),
        ("n1.pem", "n2.key", "n2.key is not the key of the certificate"),
        ("n1.pem", "missing.key", "missing.key can't be read"),
        ("n1.pem", "n1.pem", "n1.pem has no private key"),
        ("/dev/zero", "n1.key", "/dev/zero can't be read: it is larger than 1 MiB"),
        ("n1.pem", "/dev/zero", "/dev/zero can't be read: it is larger than 1 MiB"),
    ],
)
@pytest.mark.parametrize("has_memfd", [True, False], ids=["memfd", "pipe, as on macOS"])
def test_unusable_certificate_or_key_file_raises_an_explanatory_error(
    tmp_path, monkeypatch, cert, key, expected, has_memfd
):
    if not has_memfd:
        monkeypatch.delattr("os.memfd_create", raising=False)
    made = Certificates(tmp_path)
    made.issue("n1")
    made.issue("n2")

    with pytest.raises(CertificateError, match=expected):
        CertificateFiles(str(tmp_path / cert), str(tmp_path / key))


def test_certificate_from_an_untrusted_ca_is_refused(tmp_path):
    ours, theirs = Certificates(tmp_path / "a"), Certificates(tmp_path / "b")
    server = CertificateFiles(*map(str, ours.issue("n1")), str(ours.ca)).server
    client = CertificateFiles(*map(str, theirs.issue("n1")), str(theirs.ca)).client

    with pytest.raises(ssl.SSLError):
        handshake(server, client)
