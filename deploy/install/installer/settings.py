"""The few settings of a node that the installer needs, from a directory like /etc/gorilla."""

import re
import ssl
import tomllib
from pathlib import Path
from typing import Any, Final

from installer.console import InstallError
from installer.environment_file import Assignment, parse_assignments
from installer.machine import read_if_present

_DEFAULT_DATA_DIRECTORY: Final = ".gorilla"


def read_assignments(directory: Path) -> list[Assignment]:
    """Return the assignments of the file ``env``, or none if the file is missing."""
    text = (read_if_present(directory / "env") or b"").decode("utf-8-sig", "surrogateescape")
    return list(parse_assignments(text))


def read_variables(directory: Path) -> dict[str, str]:
    return {name: value for name, value, _ in read_assignments(directory)}


def read_node_name(directory: Path) -> str | None:
    return read_variables(directory).get("GORILLA_NODE")


def read_secrets(directory: Path) -> set[bytes]:
    """Return the cluster secrets; there are two while the secret is replaced."""
    return {file.read_bytes().strip() for file in directory.glob("cluster.secret*")}


def read_toml(file: Path) -> dict[str, Any]:
    try:
        return tomllib.loads(file.read_text(encoding="utf-8-sig"))
    except ValueError as error:
        raise InstallError(f"{file}: {error}") from error


def read_members(directory: Path) -> dict[str, dict[str, str]]:
    try:
        return {one["name"]: one for one in read_toml(directory / "cluster.toml")["member"]}
    except (KeyError, TypeError) as error:
        raise InstallError(f"{directory}/cluster.toml lacks its [[member]] tables") from error


def read_data_directory(directory: Path, node: str, working_directory: Path) -> Path:
    """Return the directory in which the node stores its journal, with links resolved."""
    parent: str = read_variables(directory).get("GORILLA_NODE_DATA_DIR") or (
        read_toml(directory / "cluster.toml").get("node", {}).get("data_dir")
        or _DEFAULT_DATA_DIRECTORY
    )
    return (working_directory / parent / node).resolve()


class Cluster:
    """The members that a configuration lists, and the TLS settings with which to reach them."""

    def __init__(self, node: str, directory: Path) -> None:
        members = read_members(directory)
        if node not in members:
            raise InstallError(f"{directory}/cluster.toml has no member {node}")
        self.own = members.pop(node)
        self.others = {name: member["http"] for name, member in members.items()}
        self._tls = read_toml(directory / "cluster.toml").get("tls", {})
        self._ca_file = self._tls.get("peer_ca_file") or None
        if self._ca_file and not Path(self._ca_file).exists():  # a folder that is not installed
            self._ca_file = directory / Path(self._ca_file).name

    def context(self, *, with_certificate: bool = False) -> ssl.SSLContext | None:
        if not self._tls.get("cert_file"):
            return None
        context = ssl.create_default_context(cafile=self._ca_file)
        # Verify as the nodes do, not as strictly as Python 3.13.
        context.verify_flags = ssl.VERIFY_DEFAULT
        # Behind NAT, this node is reached at an address that its certificate does not name.
        context.check_hostname = False
        if with_certificate:
            context.load_cert_chain(self._tls["cert_file"], self._tls["key_file"])
        return context

    @property
    def local_address(self) -> str:
        """Where this machine reaches its node; a wildcard is replaced with loopback."""
        address = self.own.get("bind_http") or self.own["http"]
        host, _, port = address.strip().rpartition(":")
        if re.fullmatch(r"\[[0:]+\]", host):
            return f"[::1]:{port}"
        return f"{'127.0.0.1' if host in {'*', '0.0.0.0'} else host}:{port}"  # noqa: S104
