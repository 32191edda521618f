"""Test certificates, and a real HAProxy that terminates TLS in front of nodes."""

import subprocess
from pathlib import Path

from tests.support import needs
from tests.support.cluster.local_cluster import free_ports
from tests.support.cluster.nodes import Nodes
from tests.support.waiting import until

_CONFIG = """\
global
    maxconn 256
defaults
    mode http
    timeout connect 500ms
    timeout client 30s
    timeout server {answer_s}s
frontend tls
    bind 127.0.0.1:{port} ssl crt {both}
    default_backend nodes
backend nodes
    balance roundrobin
"""


def make_certificate(
    directory: Path, name: str, days: int, *more: str, names: str = "IP:127.0.0.1"
) -> Path:
    """Write a self-signed PEM certificate for ``names``, with its key beside it (``.key``)."""
    path = directory / f"{name}.pem"
    subprocess.run(
        [
            needs.program("openssl"), "req", "-x509",
            "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1",
            "-nodes", "-keyout", str(directory / f"{name}.key"), "-out", str(path),
            "-days", str(days), "-subj", f"/OU={name}/CN=gorilla",  # a subject of its own
            "-addext", f"subjectAltName={names}", *more,
        ],
        check=True,
        capture_output=True,
    )  # fmt: skip
    return path


class TlsBalancer:
    """HAProxy that terminates TLS, with a short timeout for responses."""

    def __init__(self, nodes: Nodes, certificate: Path, *, answer_s: int = 1) -> None:
        """Write the configuration; ``answer_s`` is the timeout for a node's response."""
        (port,) = free_ports(1)
        self.url = f"https://127.0.0.1:{port}"
        self.port = port
        both = certificate.with_suffix(".both")
        both.write_text(certificate.read_text() + certificate.with_suffix(".key").read_text())
        text = _CONFIG.format(port=port, both=both, answer_s=answer_s)
        for name in nodes.names:
            text += f"    server {name} 127.0.0.1:{nodes.http[name]}\n"
        self.path = certificate.with_suffix(".cfg")
        self.path.write_text(text)
        self.process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> "TlsBalancer":
        program = needs.program("haproxy")
        self.process = subprocess.Popen(
            [program, "-q", "-db", "-f", str(self.path)],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        until(self._listens, "the balancer listens")
        return self

    def __exit__(self, *_error: object) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def _listens(self) -> bool:
        assert self.process is not None
        assert self.process.poll() is None, self.path.read_text()
        done = subprocess.run(
            ["openssl", "s_client", "-connect", f"127.0.0.1:{self.port}"],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            check=False,
        )
        return done.returncode == 0
