"""An unusable data directory: node and doctor report the same problem, and change nothing.

The directory is one that a node has worked in, with several segments and a snapshot.
"""

from pathlib import Path

import pytest

from gorilla.consensus.identity import IDENTITY_FILE, DirectoryIdentity, save
from gorilla.consensus.raft.settings import EngineSettings
from gorilla.service.ports import Member
from tests.support.cluster import forking
from tests.support.cluster.nodes import START_S_MAX, Nodes
from tests.support.consensus.engines import EngineCluster
from tests.support.consensus.journals import files_of, flipped, frame_starts
from tests.support.machine.namespaces import full, read_only
from tests.support.tree import ROOT

SET_ASIDE_ADVICE = "set its data directory aside"


@pytest.fixture(scope="module")
def files() -> dict[str, bytes]:
    """The files of a node that compacted and rotated its journal, and was stopped."""
    cluster = EngineCluster(1, settings=EngineSettings(compact_entries=8))
    node = cluster.nodes["a"]
    node.segment_bytes, node.retain_entries = 600, 12
    cluster.restart("a")
    cluster.run(0.1)
    cluster.fill(node, range(1, 30))
    node.journal.close()
    members = (Member(id="a", name="n1", peer="a:1", http="a:2"),)
    save(
        node.disk, DirectoryIdentity(node_id="a", name="n1", cluster_id="cluster", members=members)
    )
    found = files_of(node.disk)
    assert len([name for name in found if name.startswith("journal-")]) >= 3
    assert len([name for name in found if name.startswith("snapshot-")]) == 1
    return found


def segments(files):
    return sorted(name for name in files if name.startswith("journal-"))


def snapshot(files):
    return next(name for name in files if name.startswith("snapshot-"))


def nth_segment(number):
    """Choose a segment."""
    return lambda files: segments(files)[number]


def identity(_):
    return IDENTITY_FILE


def without_file(which):
    def spoil(files):
        name = which(files)
        return {other: data for other, data in files.items() if other != name}, name

    return spoil


def with_changed_file(which, change):
    def spoil(files):
        name = which(files)
        return files | {name: change(files[name])}, name

    return spoil


def empty(_data):
    return b""


def half(data):
    return data[: len(data) // 2]


def corrupt_second_frame(data):
    return flipped(data, frame_starts(data)[1] + 30)


def corrupt_middle_byte(data):
    return flipped(data, len(data) // 2)


DAMAGE = {
    "journal, damaged in the middle": (
        with_changed_file(nth_segment(0), corrupt_second_frame),
        "intact ones follow it",
    ),
    "journal, a file in the middle missing": (
        without_file(nth_segment(-2)),
        "the segment is missing",
    ),
    "journal, the newest file missing": (without_file(nth_segment(-1)), "the segment is missing"),
    "journal, a file in the middle empty": (
        with_changed_file(nth_segment(-2), empty),
        "has no header",
    ),
    "journal, the newest file empty": (with_changed_file(nth_segment(-1), empty), "has no header"),
    "journal, all files missing": (
        lambda files: ({IDENTITY_FILE: files[IDENTITY_FILE]}, "journal-0000000000000001.log"),
        "that took part is missing",
    ),
    "snapshot, damaged": (with_changed_file(snapshot, corrupt_middle_byte), "is damaged"),
    "snapshot, cut": (with_changed_file(snapshot, half), "ends too early"),
    "snapshot, empty": (with_changed_file(snapshot, empty), "ends too early"),
    "identity, damaged": (with_changed_file(identity, corrupt_middle_byte), "can't be read"),
    "identity, empty": (with_changed_file(identity, empty), "can't be read"),
    "identity, missing": (without_file(identity), "lost its identity"),
}


def run(directory, *command, prefix=()):
    """Run a command of ``gorillad`` as node n1 of ``directory``."""
    nodes = Nodes(directory.parent.parent, 1)
    return forking.run([*prefix, *forking.GORILLAD, *command], ROOT, nodes.environment, START_S_MAX)


def write_directory(tmp_path: Path, files: dict[str, bytes]) -> Path:
    directory = tmp_path / "data" / "n1"
    directory.mkdir(parents=True, mode=0o700)
    for name, data in files.items():
        (directory / name).write_bytes(data)
        (directory / name).chmod(0o600)
    return directory


def contents(directory):
    return {path.name: path.read_bytes() for path in directory.iterdir() if path.name != "lock"}


def only_line(ran):
    """Return the one line that says why it failed."""
    assert ran.returncode == 1, ran.stderr
    assert "Traceback" not in ran.stderr
    [line] = [line for line in ran.stderr.splitlines() if line.startswith("gorillad: ")]
    assert ran.stderr.splitlines()[-1] == line
    return line


def reported_problems(ran):
    """Return the doctor's TROUBLE lines, each mapped to its remedy."""
    lines = ran.stdout.splitlines()
    marked = [number for number, line in enumerate(lines) if line.startswith("TROUBLE")]
    assert ran.returncode == (1 if marked else 0), ran.stdout + ran.stderr
    return {lines[n].split(maxsplit=1)[1]: lines[n + 1].strip() for n in marked}


def test_doctor_finds_no_problem_in_an_intact_directory(tmp_path, files):
    directory = write_directory(tmp_path, files)

    assert reported_problems(run(directory, "doctor", str(directory))) == {}


@pytest.mark.parametrize("kind", DAMAGE)
def test_damage_is_reported_with_file_offset_and_remedy(tmp_path, files, kind):
    spoil, why = DAMAGE[kind]
    spoilt, name = spoil(files)
    directory = write_directory(tmp_path, spoilt)

    line = only_line(run(directory, "run", "--node", "n1"))
    told = reported_problems(run(directory, "doctor", str(directory)))

    assert name in line
    assert why in line
    remedies = (SET_ASIDE_ADVICE, "Bring it back from a copy", "Bring back the whole directory")
    assert any(remedy in line for remedy in remedies)
    [(place, remedy)] = told.items()
    assert place.startswith(name)
    assert why in place
    assert remedy.removeprefix("-> ") in line
    if name != IDENTITY_FILE:
        assert " at byte " in line
        assert f"{directory}/{name}" in line
    assert contents(directory) == spoilt


def test_a_directory_that_is_mounted_read_only_is_refused_with_the_remedy(tmp_path, files):
    directory = write_directory(tmp_path, files)
    prefix = read_only(directory)

    line = only_line(run(directory, "run", "--node", "n1", prefix=prefix))
    [(place, remedy)] = reported_problems(
        run(directory, "doctor", str(directory), prefix=prefix)
    ).items()

    assert f"{directory}/lock: Read-only file system" in line
    assert "mount the file system for writing" in line
    assert "node.data_dir" not in line, "elsewhere it would be another member"
    assert "mounted read-only" in place
    assert "mount the file system for writing" in remedy


def test_a_directory_on_a_full_disk_is_refused_with_the_remedy(tmp_path, files):
    directory = write_directory(tmp_path, files)
    prefix = full(directory)

    line = only_line(run(directory, "run", "--node", "n1", prefix=prefix))
    told = reported_problems(run(directory, "doctor", str(directory), prefix=prefix))

    assert "No space left on device" in line
    assert "Free some space on its file system, outside the data directory" in line
    [(_, remedy)] = [one for one in told.items() if one[0].startswith("disk: 0 MiB free")]
    assert remedy.startswith("-> Free some space")


def test_new_node_on_a_read_only_disk_suggests_another_data_directory(tmp_path):
    (tmp_path / "data").mkdir()

    line = only_line(
        run(tmp_path / "data" / "n1", "run", "--node", "n1", prefix=read_only(tmp_path / "data"))
    )

    assert "Read-only file system" in line
    assert "set node.data_dir (GORILLA_NODE_DATA_DIR)" in line
