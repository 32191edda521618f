"""The certificate of a node, in its metrics and in its view of the cluster."""

import math
from datetime import UTC, datetime, timedelta

import pytest

from gorilla.tls.files import CertificateError
from tests.support.daemon.parts import NodeParts
from tests.support.security.certificates import Certificates

DAY_S = 24 * 3_600


class Watched(NodeParts):
    def shown(self, name: str) -> float | None:
        return self.metric(f"tls_{name}")

    def look(self) -> None:
        """Look at the files, as the node does every few seconds."""
        self.services.certificate.stop()
        self.services.certificate.start()


async def test_without_tls_there_is_no_end_to_be_seen():
    watched = Watched()
    try:
        assert watched.services.cluster.view().certificate is None
        assert math.isnan(watched.shown("certificate_end_seconds"))
        assert watched.shown("certificate_refused") == 0
    finally:
        await watched.services.close()


async def test_the_end_of_a_certificate_and_the_refusal_of_a_new_one_are_shown(tmp_path):
    made = Certificates(tmp_path)
    cert, key = made.issue("n1", days=10)
    watched = Watched(GORILLA_TLS_CERT_FILE=str(cert), GORILLA_TLS_KEY_FILE=str(key))
    try:
        health = watched.services.cluster.view().certificate
        assert 9.9 * DAY_S < health.left_s <= 10 * DAY_S
        assert health.refused_since is None
        assert watched.shown("certificate_end_seconds") == health.ends_at.timestamp()

        cert.write_text("nothing")
        watched.look()
        refused = watched.services.cluster.view().certificate
        assert refused.ends_at == health.ends_at
        assert refused.refused_since is not None
        assert watched.shown("certificate_refused") == 1
        watched.look()
        assert watched.services.cluster.view().certificate.refused_since == refused.refused_since

        made.issue("n1", days=20)
        watched.look()
        renewed = watched.services.cluster.view().certificate
        assert renewed.left_s > 19.9 * DAY_S
        assert renewed.refused_since is None
        assert watched.shown("certificate_refused") == 0
    finally:
        await watched.services.close()


@pytest.mark.parametrize("what", ["certificate", "authority of the nodes"])
async def test_what_has_expired_raises_the_alarm_and_is_not_used(tmp_path, what):
    long_ago = datetime.now(UTC) - timedelta(days=20 * 365)
    made, old = Certificates(tmp_path), Certificates(tmp_path / "old", began=long_ago)
    cert, key = made.issue("n1")
    files = {"CERT_FILE": cert, "KEY_FILE": key, "PEER_CA_FILE": made.ca}
    watched = Watched(**{f"GORILLA_TLS_{name}": str(path) for name, path in files.items()})
    good = made.ca.read_bytes()
    try:
        if what == "certificate":
            made.issue("n1", days=5, begins=datetime.now(UTC) - timedelta(days=10))
        else:
            made.ca.write_bytes(old.ca.read_bytes())
        watched.look()
        health = watched.services.cluster.view().certificate
        assert health.left_s > 29 * DAY_S
        assert health.refused_since is not None
        assert watched.shown("certificate_refused") == 1

        made.issue("n1")
        made.ca.write_bytes(good)
        watched.look()
        assert watched.services.cluster.view().certificate.refused_since is None
    finally:
        await watched.services.close()


async def test_a_node_does_not_start_with_files_that_it_cannot_use(tmp_path):
    cert, key = Certificates(tmp_path).issue("n1")
    key.unlink()
    with pytest.raises(CertificateError, match="can't be read"):
        Watched(GORILLA_TLS_CERT_FILE=str(cert), GORILLA_TLS_KEY_FILE=str(key))
