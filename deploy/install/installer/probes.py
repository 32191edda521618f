"""Requests to nodes. They need no token, and work with every release."""

import hmac
import http.client
import json
import re
import secrets
import ssl
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final, NamedTuple, TypeVar

from installer.console import InstallError
from installer.settings import Cluster

T = TypeVar("T")

REQUEST_TIMEOUT_S: Final = 3
RESPONSE_BYTES_MAX: Final = 4 << 20
POLL_S: Final = 0.25


class CheckError(InstallError):
    """A check failed, but may pass later."""


class Readiness(NamedTuple):
    """A node's response to ``/_ready``; releases before 0.5.0 give no ``reason``."""

    is_up: bool
    is_ready: bool = False
    is_member: bool = True
    detail: str = ""
    reason: str = ""


def retry(check: Callable[[], T], seconds: float) -> T:
    """Repeat a check until it passes or the time is up."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            return check()
        except CheckError:
            if time.monotonic() >= deadline:
                raise
        time.sleep(POLL_S)


def fetch_readiness(address: str, context: ssl.SSLContext | None) -> Readiness:
    try:
        status, text = _get(address, "/_ready?verbose=1", context)
        body = json.loads(text)
        failed = {check["name"] for check in body["checks"] if not check["ok"]}
    except (OSError, ValueError, LookupError, TypeError) as error:
        return Readiness(is_up=False, detail=f"no response from a node at {address}: {error}")
    return Readiness(
        is_up=True,
        is_ready=status == http.client.OK,
        is_member="in_cluster" not in failed,
        detail=body.get("detail", ""),
        reason=body.get("reason", ""),
    )


def fetch_own_metrics(cluster: Cluster) -> dict[str, int]:
    """Return this node's metrics that have no labels, without their prefix."""
    text = _get_from_own_node(cluster, "/metrics", "metrics")
    return {name: int(value) for name, value in re.findall(r"(?m)^gorilla_(\w+) (\d+)", text)}


def fetch_cluster_version(cluster: Cluster, data_directory: Path) -> int:
    """Ask this node, with the credential of gorilla/daemon/node/local_operator.py."""
    try:
        key = (data_directory / "operator.key").read_bytes()
    except OSError as error:
        raise CheckError(f"the node's cluster version can't be read: {error}") from error
    message = f"{time.time_ns() // 1_000_000}-{secrets.token_hex(16)}"
    signature = hmac.digest(key, f"gorillad local operator: {message}".encode(), "sha256").hex()
    credential = f"gorillad-{message}-{signature}"
    text = _get_from_own_node(cluster, "/api/v1/cluster", "cluster version", credential)
    return int(json.loads(text).get("clusterVersion", 1))


def _get_from_own_node(cluster: Cluster, path: str, subject: str, credential: str = "") -> str:
    try:
        status, text = _get(cluster.local_address, path, cluster.context(), credential)
    except OSError as error:
        raise CheckError(f"the node's {subject} can't be read: {error}") from error
    if status != http.client.OK:
        raise CheckError(f"the node's {subject} can't be read: status {status}")
    return text


def _get(
    address: str, path: str, context: ssl.SSLContext | None, credential: str = ""
) -> tuple[int, str]:
    connection = (
        http.client.HTTPSConnection(address, timeout=REQUEST_TIMEOUT_S, context=context)
        if context
        else http.client.HTTPConnection(address, timeout=REQUEST_TIMEOUT_S)
    )
    try:
        headers = {"Authorization": f"Bearer {credential}"} if credential else {}
        connection.request("GET", path, headers=headers)
        response = connection.getresponse()
        return response.status, response.read(RESPONSE_BYTES_MAX).decode(errors="replace")
    except http.client.HTTPException as error:
        raise OSError(str(error)) from error
    finally:
        connection.close()
