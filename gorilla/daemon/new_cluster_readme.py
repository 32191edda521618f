"""The README of a new cluster: what to copy where, and how to use it."""

from datetime import datetime
from pathlib import Path
from typing import Final

import msgspec

from gorilla.shell import command, quoted

INSTALLED: Final = "/etc/gorilla"
"""The directory on a machine that the files are for."""

_README: Final = """\
# Cluster {name}
{signing}
Each machine first needs the program and the user `gorilla`: see docs/operations/production.md.
Then copy its folder and start the node:

{copies}
The first start needs all nodes. On your own machine, use the cluster with:

    export GORILLA_ENDPOINTS={endpoints}
    export GORILLA_CA_FILE={here}/ca.pem
    export GORILLA_TOKEN=$(cat {here}/operator.token)
    gorilla cluster status

`operator.token` may do everything. Create tokens for people and programs with it:

    gorilla token create anna --may operate --may break --may lock
    gorilla token create ci-shop --may lock --prefix deploy/

When there is another token with all these rights, like anna's, remove the table `[[access.token]]`
from `cluster.toml` on each machine and restart the nodes one by one. After that, `operator.token`
is worthless. A token can only give the rights that it has.

{renewing}"""

_SIGNING: Final = """
Let your authority sign `node.csr` in each folder, for servers and clients. Save the certificate
beside it as `node.pem`, followed by the certificates between it and the root.
"""

_RENEWING_REQUESTED: Final = f"""\
`gorilla doctor` warns 30 days before a certificate ends. Then let your authority sign `node.csr`
again, and replace {INSTALLED}/node.pem. No restart is needed.
"""

_RENEWING: Final = """\
The certificates end on {ends}, and `gorilla doctor` warns 30 days before. To renew one, issue it
and copy it to its machine; no restart is needed:

    gorillad certificate {names} \\
        --ca-cert {cert} --ca-key {key}
    scp {node}.pem {to}/node.pem
    scp {node}.key {to}/node.key
"""

_KEEPING: Final = """
`authority/ca.key` signs all certificates. Keep it safe, and off the machines of the cluster.
"""


class Machine(msgspec.Struct, frozen=True):
    """A machine of the new cluster."""

    name: str
    host: str
    http: str
    peer: str


class NewCluster(msgspec.Struct, frozen=True, kw_only=True):
    """What is to be made.

    Attributes:
        hosts: More names for the certificates.
        ca_cert: The certificates of the company's authority; None: a new one is made.
        ca_key: Its key; None: others have it, and sign requests.

    """

    name: str
    directory: Path
    machines: tuple[Machine, ...]
    hosts: tuple[str, ...]
    ca_cert: Path | None
    ca_key: Path | None


def readme(cluster: NewCluster, ends_at: datetime | None) -> str:
    """Return the README; ``ends_at`` is when the certificates end, if they are issued already."""
    folder = _path(cluster.directory)
    return _README.format(
        name=cluster.name,
        signing="" if ends_at else _SIGNING,
        copies="".join(_copying(folder, machine) for machine in cluster.machines),
        endpoints=quoted(",".join(f"https://{machine.http}" for machine in cluster.machines)),
        here=quoted(cluster.directory.resolve()),
        renewing=_renewing(cluster, folder, ends_at) if ends_at else _RENEWING_REQUESTED,
    )


def _copying(folder: str, machine: Machine) -> str:
    login = quoted(f"root@{machine.host}")
    return (
        f"    scp -r {folder}/{machine.name}/. {_place(machine)}/\n"
        f"    ssh {login} 'chgrp -R gorilla {INSTALLED} && chmod -R g+rX {INSTALLED} &&"
        f" mv {INSTALLED}/gorillad.service /etc/systemd/system/ && systemctl daemon-reload &&"
        " systemctl enable --now gorillad'\n"
    )


def _renewing(cluster: NewCluster, folder: str, ends_at: datetime) -> str:
    first = cluster.machines[0]
    cert, key = cluster.ca_cert, cluster.ca_key
    text = _RENEWING.format(
        ends=f"{ends_at:%Y-%m-%d}",
        names=command(first.name, first.host, *cluster.hosts),
        cert=_path(cert) if cert else f"{folder}/authority/ca.pem",
        key=_path(key) if key else f"{folder}/authority/ca.key",
        node=first.name,
        to=_place(first),
    )
    return text if cert else text + _KEEPING


def _place(machine: Machine) -> str:
    host = f"[{machine.host}]" if ":" in machine.host else machine.host
    return quoted(f"root@{host}:{INSTALLED}")


def _path(path: Path) -> str:
    """Return a path that no program takes for an option, and scp not for another machine."""
    text = str(path)
    is_misread = text.startswith("-") or ":" in text.partition("/")[0]
    return quoted(f"./{text}" if is_misread else text)
