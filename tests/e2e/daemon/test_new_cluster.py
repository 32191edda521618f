"""The output of gorillad init, copied to its machines and started, is a working, secure cluster."""

import re
import subprocess
import tomllib
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.support.cli.invoking import CommandResult, process
from tests.support.cluster.machines import HOSTS, MEMBERS, Machines, exported_settings, gorillad
from tests.support.security.company import Company
from tests.support.selection import long

pytestmark = pytest.mark.e2e

ACQUIRE = ("lock", "acquire", "cron/shop", "--timeout", "60", "--quiet")
AUTHORITIES = [
    "new",
    long("company's"),  # the next case again, but init has the CA's key
    "company's, which signs requests",
]


class InstalledCluster:
    """A running cluster, with the settings of its operator and of a caller without a token."""

    def __init__(self, directory: Path, authority: str) -> None:
        company = None if authority == "new" else Company(directory / "company")
        options = [f"--ca-cert={company.chain}"] if company else []
        if company and authority == "company's":
            options.append(f"--ca-key={company.key}")
        made = gorillad("init", *MEMBERS, "--name", "shop", *options, directory=directory)
        assert made.code == 0, made.err
        if company:
            for request in directory.glob("gorilla-shop/*/node.csr"):
                company.sign(request)
        self.operator = exported_settings(made.out, directory)
        self.stranger = {k: v for k, v in self.operator.items() if k != "GORILLA_TOKEN"}
        self.machines = Machines(directory, directory / "gorilla-shop")


@pytest.fixture(params=AUTHORITIES)
async def cluster(tmp_path, request) -> AsyncIterator[InstalledCluster]:
    made = InstalledCluster(tmp_path, request.param)
    try:
        made.machines.start()
        await made.machines.until_ready()
        yield made
    finally:
        made.machines.close()


def checked_output(ran: CommandResult) -> str:
    assert ran.code == 0, ran.out + ran.err
    return ran.out.strip()


def shell_exit_code(line: str) -> int:
    return subprocess.run(["sh", "-c", line], timeout=60, check=False).returncode


async def test_cluster_runs_from_the_unmodified_files_of_init(cluster):
    operator = cluster.operator
    status = checked_output(process("cluster", "status", **operator))
    assert all(f"{host}:4000" in status for host in HOSTS.values())

    # The printed command saves a token. When it is repeated, it fails and keeps that token.
    made = cluster.machines.made
    [save] = re.findall(r"(?m)^ +(.* token create cron .*)", (made / "README.md").read_text())
    assert shell_exit_code(save) == 0
    assert shell_exit_code(save) != 0
    assert (made / "_client/token").stat().st_mode & 0o777 == 0o600
    endpoints = tomllib.loads((made / "_client/client.toml").read_text())["endpoints"]
    job = {
        "GORILLA_ENDPOINTS": ",".join(endpoints),
        "GORILLA_CA_FILE": str(made / "_client/ca.pem"),
        "GORILLA_TOKEN_FILE": str(made / "_client/token"),
    }
    lock = checked_output(process(*ACQUIRE, **job))
    checked_output(process("lock", "release", "cron/shop", lock, **job))
    refused = process(*ACQUIRE, **cluster.stranger)
    assert (refused.code, refused.out) == (77, ""), refused.err

    found = checked_output(process("doctor", "--seconds", "1", **operator))
    assert "Requests without the right are refused." in found
    for name in HOSTS:
        assert checked_output(cluster.machines.at(name, "doctor")).endswith("\nhealthy")

    # If all tokens are lost, a new one can be created on any member's machine.
    again = checked_output(cluster.machines.at("n2", "token", "bootstrap", "--replace"))
    known = process("token", "whoami", **cluster.stranger, GORILLA_TOKEN=again)
    assert "You are 'operator'" in known.err
