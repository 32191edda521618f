"""The checks of the cluster before a node is stopped, and after it has been changed."""

import errno
import socket
import time
from ipaddress import ip_address
from typing import Final

from installer.console import InstallError
from installer.probes import CheckError, Readiness, fetch_own_metrics, fetch_readiness, retry
from installer.settings import Cluster

ELECTION_WAIT_S: Final = 10
"""How long to retry a check of the cluster: long enough for an election."""
LEGACY_REREAD_WAIT_S: Final = 7
"""Fixed wait for nodes before 0.4.0, which check certificate files every 5 s without a metric."""


def check_address(cluster: Cluster) -> None:
    """Fail if the node could not bind its address, or would listen only on loopback."""
    host, others = _extract_host(cluster.local_address), map(_extract_host, cluster.others.values())
    # Debian's /etc/hosts gives a machine's own name the address 127.0.1.1.
    if (
        not cluster.own.get("bind_http")
        and _is_loopback(host)
        and not all(map(_is_loopback, others))
    ):
        raise InstallError(
            f"{host} is a loopback address on this machine, so the others could not reach the "
            "node. Correct /etc/hosts or the member's host, or set bind_http and bind_peer in "
            "cluster.toml"
        )
    try:
        family, kind, _, _, address = socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM)[0]
        with socket.socket(family, kind) as listener:
            listener.bind(address)
    except OSError as error:
        reason = "is another machine" if error.errno == errno.EADDRNOTAVAIL else f"fails: {error}"
        raise InstallError(
            f"this folder is for {host}, which {reason}. Behind NAT, set bind_http and bind_peer "
            "in cluster.toml"
        ) from error


def is_for_this_machine(cluster: Cluster) -> bool:
    try:
        check_address(cluster)
    except InstallError:
        return False
    return True


def _extract_host(address: str) -> str:
    return address.strip().rpartition(":")[0].strip("[]")


def _is_loopback(host: str) -> bool:
    try:
        return all(ip_address(found[4][0]).is_loopback for found in socket.getaddrinfo(host, 0))
    except OSError:
        return False


def check_trust(present: Cluster, future: Cluster) -> None:
    """Fail if the new certificate files would make this node and a member reject each other."""
    for name, address in future.others.items():
        if fetch_readiness(address, present.context()).is_up:
            found = fetch_readiness(address, future.context(with_certificate=True))
            if not found.is_up:
                raise CheckError(
                    f"with the new certificate files, this node and {name} would not trust each "
                    f"other ({found.detail}). Finish each step of a new CA everywhere before the "
                    "next"
                )


def check_majority(present: Cluster, others: dict[str, str]) -> None:
    """Fail unless a majority is known to be ready without this node, which is about to stop.

    Args:
        others: The address of each other node that may be a member.

    """
    context = present.context()
    if not fetch_readiness(present.local_address, context).is_member:
        return
    # The log decides who is a member; the configured lists may be outdated.
    metrics = fetch_own_metrics(present)
    if not {"raft_members", "raft_peers_connected"} <= metrics.keys():
        raise CheckError("can't tell whether the cluster needs this node: its metrics don't say")
    members = metrics["raft_members"]
    unready = [
        name for name, where in others.items() if not fetch_readiness(where, context).is_ready
    ]
    ready = min(len(others) - len(unready), metrics["raft_peers_connected"])
    if ready <= members // 2:
        raise CheckError(
            f"stopping this node would leave {ready} of {members} members ready, which is no "
            "majority" + (f" (not ready: {', '.join(unready)})" if unready else "")
        )


def check_cluster_serves(cluster: Cluster) -> None:
    """Fail unless the cluster has a leader without this node, which is not running."""
    context = cluster.context()
    if not any(fetch_readiness(where, context).is_ready for where in cluster.others.values()):
        raise CheckError("no other member is ready, so the cluster may need this node's data")


def has_expired_certificate(cluster: Cluster, wait_s: float) -> bool:
    """Wait until this node responds; return whether its certificate or its CA has expired."""

    def check() -> bool:
        own = fetch_readiness(cluster.local_address, cluster.context())
        if not own.is_up and "certificate has expired" not in own.detail:
            raise CheckError(own.detail)
        return not own.is_up

    return retry(check, wait_s)


def wait_for_reread(cluster: Cluster, wait_s: float) -> None:
    """Wait until the node has checked the certificate files that were just replaced."""
    counter = "tls_file_checks_total"
    before = retry(lambda: fetch_own_metrics(cluster), wait_s).get(counter)
    if before is None:
        time.sleep(LEGACY_REREAD_WAIT_S)
        return

    def check() -> None:
        # Peer connections check at the same interval, so they do once between two counted checks.
        if fetch_own_metrics(cluster).get(counter, 0) < before + 2:
            raise CheckError("the node has not reread its certificate files")

    retry(check, wait_s)


def check_certificate(cluster: Cluster, wait_s: float) -> None:
    """Fail if the node rejects its new certificate files, and still uses the earlier ones."""
    if retry(lambda: fetch_own_metrics(cluster), wait_s).get("tls_certificate_refused"):
        raise CheckError("the node refuses its certificate files, and still uses the earlier ones")


def wait_until_ready(cluster: Cluster, wait_s: float, *, gives_reason: bool) -> str:
    """Return the node's state once it is ready, or needs the operator's next command.

    Args:
        gives_reason: Whether the node's release says that it waits to be added.

    Raises:
        CheckError: The time is up.
        InstallError: The cluster must be restored.

    """
    # Before 0.5.0, only the time tells a node that waits to be added from one that is joining.
    joined_by = time.monotonic() + min(wait_s, ELECTION_WAIT_S)

    def check() -> str:
        context = cluster.context()
        own = fetch_readiness(cluster.local_address, context)
        if own.is_ready:
            return "ready"
        if not own.is_up:
            raise CheckError(own.detail)
        others = {name: fetch_readiness(where, context) for name, where in cluster.others.items()}
        is_serving = any(other.is_ready for other in others.values())
        if not is_serving:
            _check_no_restore_needed([own, *others.values()])
        is_outside = not own.is_member and is_serving and time.monotonic() >= joined_by
        if own.reason == "waiting_to_be_added" or (is_outside and not gives_reason):
            return f"running. {own.detail}"
        if missing := _find_missing_members(others, is_formed=own.is_member or is_serving):
            return f"running, but not ready: it waits for {', '.join(missing)}"
        states = (f" {name}: {one.detail}" for name, one in others.items() if not one.is_ready)
        raise CheckError(own.detail + "".join(states))

    return retry(check, wait_s)


def _check_no_restore_needed(nodes: list[Readiness]) -> None:
    for node in nodes:
        if node.reason == "restore_needed":
            raise InstallError(
                "the node is installed and running, but the cluster must be restored "
                f"(docs/operations/backup-and-restore.md). {node.detail}"
            )


def _find_missing_members(others: dict[str, Readiness], *, is_formed: bool) -> list[str]:
    """Return the members that are down, if the cluster can't become ready without them."""
    down = [name for name, other in others.items() if not other.is_up]
    # Forming a cluster takes all members; after that, a majority will do.
    down_max = len(others) // 2 if is_formed else 0
    return down if len(down) > down_max else []
