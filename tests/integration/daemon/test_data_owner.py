"""A node and ``gorillad doctor`` notice data that the node's user can't use, and nothing else."""

import contextlib
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from gorilla.consensus.disk import LOCK_FILE_NAME, DirectoryDisk, count_denied_paths
from gorilla.consensus.examination import Severity
from gorilla.consensus.identity import IDENTITY_FILE, load_or_create
from gorilla.daemon import data_owner
from gorilla.daemon.commands.doctor import examine_data_directory
from tests.support import needs
from tests.support.consensus.journals import open_journal, synced
from tests.support.storage.postgres import reachable_directory

NODE, OTHER, GROUP = 54321, 54322, 54323


@pytest.fixture
def directory() -> Iterator[Path]:
    if os.geteuid() != 0:
        needs.lacks("root, to give files to other users", "run as root")
    with reachable_directory() as parent:
        parent.chmod(0o755)
        with DirectoryDisk(parent / "n1") as disk:
            synced(open_journal(disk, node=load_or_create(disk, "n1").node_id), 1, 2)
        change(disk.directory, f"chown -R {NODE}:{NODE} .")
        yield disk.directory


def change(directory: Path, line: str) -> None:
    subprocess.run(["sh", "-c", line], cwd=directory, check=True)


@contextlib.contextmanager
def running_as(uid: int, directory: Path) -> Iterator[None]:
    """Run a process that has the lock file open, as a node has."""
    with (
        (directory / LOCK_FILE_NAME).open("w") as lock,
        subprocess.Popen(
            ["cat"], stdin=subprocess.PIPE, stdout=lock, user=uid, group=uid, extra_groups=[GROUP]
        ) as process,
    ):
        print(process.pid, file=lock, flush=True)
        yield


def count_as(uid: int, directory: Path) -> int:
    groups = os.getgroups()
    os.setgroups([GROUP])
    os.setresuid(uid, uid, 0)
    try:
        return count_denied_paths(directory)
    finally:
        os.setresuid(0, 0, 0)
        os.setgroups(groups)


def troubles(directory: Path) -> list:
    return [one for one in examine_data_directory(directory) if one.grade is Severity.TROUBLE]


@pytest.mark.parametrize(
    "line",
    [
        "chown -R 0:0 .",
        "chown 0 .. && chmod 700 ..",
        "chown -R 0:0 .. && chmod 700 ..",
        f"chown -R {OTHER}:{GROUP} .",
        f"chown {OTHER} . && chmod 755 .",
        f"chown {OTHER} {IDENTITY_FILE}",
    ],
)
def test_data_of_another_user_is_reported_with_a_command_that_repairs_it(directory, line):
    with running_as(NODE, directory):
        change(directory, line)
        assert count_as(NODE, directory) == 1
        [finding] = troubles(directory)
        assert f"the node's user is {NODE}" in finding.text
        assert "StateDirectory" in finding.remedy

        change(directory, finding.remedy.rpartition("Run: ")[2])

        assert (count_as(NODE, directory), troubles(directory)) == (0, [])


FS_GROUP = f"chown -R {OTHER}:{GROUP} . && chmod -R g+rwX . && chmod g+s ."


@pytest.mark.parametrize(
    ("uid", "line"),
    [
        (0, f"chown {OTHER} {IDENTITY_FILE}"),
        (NODE, FS_GROUP),
        (NODE, f"{FS_GROUP} && chown {NODE} {IDENTITY_FILE} && chmod 600 {IDENTITY_FILE}"),
        (NODE, "mkdir -m 700 lost+found"),
    ],
)
def test_root_a_volume_of_the_group_and_lost_and_found_are_no_problem(directory, uid, line):
    with running_as(uid, directory):
        change(directory, line)

        assert (count_as(uid, directory), troubles(directory)) == (0, [])


def test_process_that_only_has_the_number_in_the_lock_file_is_not_the_node(directory):
    (directory / LOCK_FILE_NAME).write_text(f"{os.getpid()}\n")
    change(directory, f"chown {OTHER} {IDENTITY_FILE}")

    [finding] = troubles(directory)

    assert finding.text == f"belongs to user {OTHER}, but the directory belongs to user {NODE}"


def test_stopped_node_has_the_user_of_its_unit(directory, tmp_path, monkeypatch):
    unit = tmp_path / "gorillad.service"
    monkeypatch.setattr(data_owner, "_UNIT", unit)
    unit.write_text("[Service]\nUser=nobody\nStateDirectory=elsewhere\n")
    assert troubles(directory) == []

    unit.write_text(f"[Service]\nUser=nobody\nStateDirectory={directory.parent}\n")
    [finding] = troubles(directory)
    assert "the node's user is nobody" in finding.text

    (tmp_path / "gorillad.service.d").mkdir()
    (tmp_path / "gorillad.service.d/override.conf").write_text("[Service]\nUser=\n")
    assert troubles(directory) == []
