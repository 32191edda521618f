"""The manual's `gorillad` lines on an installed node: /etc/gorilla, in a mount namespace."""

import asyncio
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import needs
from tests.support.cluster.nodes import Nodes
from tests.support.docs.pages import text_of
from tests.support.machine import namespaces
from tests.support.storage.postgres import execute
from tests.support.tree import ROOT

pytestmark = pytest.mark.e2e

SERVICE_UID = 54_321


class Machine(Nodes):
    """A machine with one installed node, whose settings are only in /etc/gorilla."""

    def __init__(self, directory: Path, database: str | None) -> None:
        super().__init__(directory, 1)
        self.etc, self.home = directory / "etc", directory / "home"
        for made in (self.etc, self.home, directory / "data"):
            made.mkdir()
        (self.etc / "cluster.toml").write_text(
            f'[[member]]\nname = "n1"\nhttp = "127.0.0.1:{self.http["n1"]}"\n'
            f'peer = "127.0.0.1:{self.peer["n1"]}"\n'
        )
        (self.etc / "env").write_text(
            f"GORILLA_NODE=n1\nGORILLA_NODE_DATA_DIR={directory / 'data'}\n"
            + (f"GORILLA_DATABASE_URL='{database}'\n" if database else "")
        )
        del self.environment["GORILLA_MEMBERS"], self.environment["GORILLA_NODE_DATA_DIR"]
        self.environment["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        self.source_tree = namespaces.placed({Path("/etc/gorilla"): self.etc}, directory / "aside")
        # Without pyproject.toml, the package looks installed.
        hidden = namespaces.with_mounts(f"mount --bind /dev/null '{ROOT}/pyproject.toml'")
        self.installed = [*self.source_tree, *hidden]

    def command(self, name: str) -> list[str]:
        return [*super().command(name), "--config", str(self.etc / "cluster.toml")]

    def attempt(self, line: str, prefix=None) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [*(prefix or self.installed), "/bin/sh", "-c", line],
            cwd=self.home,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )

    def do(self, line: str) -> str:
        done = self.attempt(line)
        assert done.returncode == 0, (line, done.stdout, done.stderr)
        return done.stdout


def line_of(page: str, command: str) -> str:
    """Return the first line or quotation of the page that runs the command."""
    return re.search(rf"[$`] ?(gorillad {command}[^`#\n]*)", text_of(f"operations/{page}"))[1]


@pytest.fixture
def machine(request, tmp_path):
    has_database = getattr(request, "param", False)
    made = Machine(tmp_path, request.getfixturevalue("empty_database") if has_database else None)
    yield made
    made.close()


@pytest.mark.parametrize("machine", [True], indirect=True)
def test_lines_of_the_manual_use_the_installed_database_and_directory(machine, empty_database):
    data, is_root = machine.data("n1"), os.geteuid() == 0
    if is_root:
        os.chown(data.parent, SERVICE_UID, SERVICE_UID)

    def owners() -> set[int]:
        return {path.stat().st_uid for path in (data, *data.iterdir())}

    machine.do(line_of("database", "migrate"))
    assert execute(empty_database, "SELECT * FROM alembic_version")
    machine.start()
    asyncio.run(machine.until_ready())
    assert "stored snapshot" in machine.do(line_of("backup-and-restore", "snapshots take"))
    assert machine.do(line_of("backup-and-restore", "snapshots list")).startswith("ID")
    assert "is intact" in machine.do(line_of("backup-and-restore", "snapshots verify"))
    assert machine.do(line_of("disk-trouble", "doctor")).startswith(f"{data}\n")
    machine.stop()
    assert owners() == {data.parent.stat().st_uid}

    for command in ("restore", "begin-anew"):
        shutil.rmtree(data)
        assert "n1 is prepared" in machine.do(f"{line_of('backup-and-restore', command)} --yes")
        assert owners() == {data.parent.stat().st_uid}, "the node's user can use what root wrote"
    assert list(machine.home.iterdir()) == []


def test_installed_node_without_a_database_gets_no_embedded_one(machine):
    done = machine.attempt("gorillad migrate")

    assert (done.returncode, done.stdout) == (1, "")
    assert "no database is configured" in done.stderr
    assert list(machine.data("n1").parent.iterdir()) == []


def test_variables_options_and_a_local_cluster_win_over_the_installed_settings(machine):
    for name in ("cluster.toml", "env"):
        shutil.copy(machine.etc / name, machine.directory / name)
    (machine.directory / "env").write_text("GORILLA_CLUSTER_NAME=staged\n")
    with (machine.etc / "env").open("a") as file:
        file.write("GORILLA_CLUSTER_NAME=installed\nGORILLA_LOG_LEVEL=error\n")

    variable = machine.do("GORILLA_CLUSTER_NAME=variable gorillad check-config")
    staged = machine.do("cd .. && gorillad check-config --config cluster.toml --env-file env")
    local = machine.attempt("mkdir -p .gorilla/n1 .gorilla/n2 .gorilla/n3; gorillad check-config")

    assert "cluster variable," in variable
    assert "/etc/gorilla/env: GORILLA_LOG_LEVEL" in variable
    assert "cluster staged," in staged
    assert "/etc/gorilla" not in staged
    assert local.returncode == 2
    assert "/etc/gorilla" not in local.stdout + local.stderr


def test_program_of_a_source_tree_does_not_use_the_installed_node_by_itself(machine):
    done = machine.attempt("gorillad migrate", machine.source_tree)

    assert done.returncode == 2
    assert "runs from a source tree" in done.stderr


def test_unreadable_env_file_is_refused_unless_systemd_has_loaded_it(machine):
    (machine.etc / "env").chmod(0)
    limited = "unshare --user gorillad"  # without root's right to read every file
    if machine.attempt("unshare --user true").returncode != 0:
        needs.lacks("user namespaces", "allow unprivileged user namespaces")

    refused = machine.attempt(f"env -u INVOCATION_ID {limited} migrate")
    unit = f"GORILLA_NODE=n1 {limited} check-config --config /etc/gorilla/cluster.toml"

    assert refused.returncode == 2
    assert "/etc/gorilla/env has settings of this node, but can't be read" in refused.stderr
    assert "valid" in machine.do(unit)


def test_migrate_creates_no_embedded_database_for_members_on_other_machines(tmp_path):
    members = "n1=192.0.2.1:4000/192.0.2.1:4100"  # never contacted
    nodes = Nodes(tmp_path, 1, GORILLA_MEMBERS=members, GORILLA_CLUSTER_SECRET="5e" * 32)

    done = nodes.gorillad("migrate")

    assert (done.returncode, done.stdout) == (1, "")
    assert "no database is configured" in done.stderr
    assert not (tmp_path / "data").exists()
