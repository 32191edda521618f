"""How the doctor parses responses and certificates."""

import base64
import subprocess
from datetime import UTC, datetime, timedelta

import msgspec
import pytest

from gorilla.cli.cluster.certificates import (
    CertificateError,
    parse_certificate,
    read_certificate_file,
)
from gorilla.cli.cluster.doctor import (
    _find_member_at,
    _format_detail_suffix,
    _merge_findings,
    _resolve_url,
    _response_detail,
    parse_metrics,
)
from gorilla.cli.cluster.probe import _parse_date_header
from gorilla.cli.failures import error_code
from gorilla.client.core.ports import HttpResponse
from gorilla.client.errors import OutcomeUnknown, Refusal, RequestRefused, Unavailable
from gorilla.diagnosis.findings import CheckCategory, ok_finding, warning_finding
from tests.support.daemon.parts import NodeParts


async def test_metrics_parser_reads_only_samples_without_labels():
    async with NodeParts(free_bytes=lambda: 5 * 10**9) as node:
        node.raft.syncs.observe(0.25)
        found = parse_metrics(node.scrape())

    assert found["gorilla_data_free_bytes"] == 5e9
    assert found["gorilla_journal_sync_seconds_sum"] == 0.25
    assert found["process_open_fds"] > 0
    assert not any("{" in name for name in found)
    assert parse_metrics("garbage\n# HELP x\nx y\n\n") == {}


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("Sun, 04 May 2025 10:11:12 GMT", 1746353472.0),
        ("yesterday", None),
        ("", None),
        (None, None),
    ],
)
def test_date_header_is_parsed_or_ignored_if_invalid(text, seconds):
    assert _parse_date_header(text) == seconds


def test_error_detail_of_a_response_is_passed_on():
    said = HttpResponse(503, {}, msgspec.json.encode({"detail": "Not ready: no leader."}))
    strange = HttpResponse(502, {}, b"<html>")

    assert _response_detail(said) == "Not ready: no leader."
    assert _format_detail_suffix(said) == ": Not ready: no leader"
    assert _response_detail(strange) == "it responds with 502"
    assert _format_detail_suffix(strange) == ""


def test_different_names_of_one_host_match_the_same_member():
    members = {_resolve_url("http://127.0.0.1:4000"): "n1"}

    assert _find_member_at(_resolve_url("http://localhost:4000"), members) == "n1"
    assert _find_member_at(_resolve_url("http://localhost:4001"), members) is None
    assert _find_member_at(_resolve_url("http://no.such.host.invalid:4000"), members) is None


def test_every_kind_of_client_error_has_an_error_code():
    refused = RequestRefused(Refusal(code="forbidden", status=403, detail="No."))

    assert error_code(refused) == "forbidden"
    assert error_code(OutcomeUnknown("?")) == "outcome_unknown"
    assert error_code(Unavailable("nobody")) == "unavailable"
    told = Refusal(code="no_quorum", status=503, detail="No leader.")
    assert error_code(Unavailable("nobody", told)) == "no_quorum"


def test_findings_with_the_same_text_are_merged_into_one_row():
    findings = [
        ok_finding(CheckCategory.READY, "n1", "It is ready."),
        ok_finding(CheckCategory.READY, "n2", "It is ready."),
        warning_finding(CheckCategory.READY, "n3", "It is drained.", "Undrain it."),
        ok_finding(CheckCategory.DISK, "n1", "It is ready."),
    ]

    assert [(one.check.value, about) for one, about in _merge_findings(findings)] == [
        ("ready", "n1, n2"),
        ("ready", "n3"),
        ("disk", "n1"),
    ]


pytestmark = pytest.mark.needs("openssl")


def make_certificate(directory, *more, name="cert", days=9):
    """Create a self-signed certificate, and return it as PEM."""
    path = directory / f"{name}.pem"
    subprocess.run(
        [
            "openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1",
            "-nodes", "-keyout", str(directory / f"{name}.key"), "-out", str(path),
            "-days", str(days), "-subj", "/CN=gorilla", *more,
        ],
        check=True,
        capture_output=True,
    )  # fmt: skip
    return path.read_text()


def expiry_in_file(place, text):
    (place / "shown.pem").write_text(text)
    return read_certificate_file(str(place / "shown.pem")).ends


def expiry_by_openssl(text):
    shown = subprocess.run(
        ["openssl", "x509", "-noout", "-enddate"],
        input=text.encode(),
        capture_output=True,
        check=True,
    )
    stamp = shown.stdout.decode().strip().removeprefix("notAfter=")
    return datetime.strptime(stamp, "%b %d %H:%M:%S %Y GMT").replace(tzinfo=UTC)


@pytest.mark.parametrize("days", [1, 9, 400, 365 * 60])  # the last one is a GeneralizedTime
def test_parsed_certificate_expiry_matches_openssl(tmp_path, days):
    text = make_certificate(tmp_path, days=days)

    assert expiry_in_file(tmp_path, text) == expiry_by_openssl(text)


def test_expiry_is_read_from_the_first_certificate_in_a_file(tmp_path):
    first, second = (
        make_certificate(tmp_path, days=3),
        make_certificate(tmp_path, name="other", days=30),
    )
    key = (tmp_path / "cert.key").read_text()

    assert expiry_in_file(tmp_path, key + first + second) == expiry_by_openssl(first)
    assert expiry_in_file(tmp_path, second) - expiry_in_file(tmp_path, first) >= timedelta(days=26)


@pytest.mark.parametrize(
    "text",
    [
        "",
        "no certificate",
        "-----BEGIN CERTIFICATE-----\n%%%%\n-----END CERTIFICATE-----\n",
        "-----BEGIN CERTIFICATE-----\nMAA=\n-----END CERTIFICATE-----\n",
        "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n",
    ],
)
def test_invalid_certificate_file_has_no_expiry(tmp_path, text):
    assert expiry_in_file(tmp_path, text) is None


def test_truncated_or_corrupted_certificate_raises_only_certificate_error(tmp_path):
    text = make_certificate(tmp_path)
    body = "".join(text.splitlines()[1:-1])
    der = base64.b64decode(body)
    whole = parse_certificate(der)

    for size in range(len(der)):
        with pytest.raises(CertificateError):
            parse_certificate(der[:size])
    for place in range(len(der)):
        for bit in (0x01, 0x80):
            changed = bytearray(der)
            changed[place] ^= bit
            try:
                parse_certificate(bytes(changed))
            except CertificateError:
                continue
    assert parse_certificate(der) == whole
