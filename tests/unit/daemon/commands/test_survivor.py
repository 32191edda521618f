"""The state in a surviving member's data directory is its snapshot and its whole journal."""

import pytest
from msgspec.structs import replace

from gorilla.consensus.codec import NO_OP_ENTRY_TYPE, PAYLOAD_PREFIX
from gorilla.consensus.identity import DirectoryIdentity, save
from gorilla.consensus.snapshots.store import SnapshotStore
from gorilla.daemon.commands.survivor import read_surviving_member_state
from gorilla.daemon.failures import CommandError
from gorilla.domain import codec
from gorilla.domain.commands import Acquire, Batch, EntryStamp
from gorilla.domain.table import LockTable
from gorilla.domain.versions import ClusterVersionError
from gorilla.service.snapshots.restore import all_leases, plan_restore
from tests.support.consensus.journals import NODE, files_of, open_journal
from tests.support.consensus.simdisk import SimDisk
from tests.support.consensus.snapshot_files import meta_of, name_of


def payload(index: int) -> bytes:
    acquire = Acquire(f"lock-{index}", "anna", 60_000, f"secret-{index}")
    batch = codec.encode_batch(Batch(f"origin-{index}", 0, True, ((1, acquire),)))
    return codec.encode_entry(EntryStamp(1, index, index), [batch])


def entry(index: int) -> tuple[bytes, int, int]:
    return (bytes((NO_OP_ENTRY_TYPE,)) if index == 1 else PAYLOAD_PREFIX + payload(index), index, 1)


def write_member(directory, *, last: int, snapshot: int = 0) -> None:
    """Write a journal that knows only of entry 2 that it is committed."""
    disk, table = SimDisk(), LockTable()
    save(disk, DirectoryIdentity(node_id=NODE, name="n3", cluster_id="c0ffee"))
    journal = open_journal(disk)
    for index in range(1, last + 1):
        journal.add(*entry(index))
    journal.setRaftCommitIndex(min(2, last))
    journal.sync()
    if snapshot:
        for index in range(2, snapshot + 1):
            table.apply(codec.decode_entry(payload(index)))
        meta = meta_of(snapshot, 1)
        ends = {"last": entry(snapshot), "previous": entry(snapshot - 1)}
        writer = SnapshotStore(disk).begin(replace(meta, **ends))
        for chunk in table.freeze().chunks():
            writer.write(chunk)
        writer.commit_file()
        writer.publish()
    for name, content in files_of(disk).items():
        (directory / name).write_bytes(content)


@pytest.mark.parametrize(("last", "snapshot"), [(6, 0), (6, 4), (3, 6)])
def test_reading_a_surviving_nodes_log_applies_each_entry_once_even_if_uncommitted(
    tmp_path, last, snapshot
):
    write_member(tmp_path, last=last, snapshot=snapshot)
    before = {path: path.read_bytes() for path in tmp_path.iterdir()}

    found = read_surviving_member_state(tmp_path)

    assert [lease.lock for lease in all_leases(found.table)] == [f"lock-{n}" for n in range(2, 7)]
    assert (found.meta.node, found.meta.applied_index, found.meta.fencing_counter) == ("n3", 6, 5)
    assert {path: path.read_bytes() for path in tmp_path.iterdir()} == before


def test_damaged_survivor_directory_is_refused_with_an_alternative(tmp_path):
    write_member(tmp_path, last=6, snapshot=4)
    (tmp_path / name_of(4)).write_bytes(b"damage")

    with pytest.raises(CommandError, match=r"can't be read: .* leave out --from"):
        read_surviving_member_state(tmp_path)


def test_survivor_without_any_state_is_refused(tmp_path):
    write_member(tmp_path, last=1)

    with pytest.raises(CommandError, match="had not received any state"):
        read_surviving_member_state(tmp_path)


def plant_failure(monkeypatch, index: int, error: Exception) -> None:
    """Make an entry raise after it has changed the table."""
    apply = LockTable.apply

    def apply_and_fail(table, applied):
        apply(table, applied)
        if applied.stamp.now_ms == index:
            raise error

    monkeypatch.setattr(LockTable, "apply", apply_and_fail)


@pytest.mark.parametrize("snapshot", [0, 4])
async def test_failing_entry_and_all_later_ones_are_left_out_only_on_request(
    tmp_path, monkeypatch, snapshot
):
    write_member(tmp_path, last=7, snapshot=snapshot)
    plant_failure(monkeypatch, 5, KeyError(17))

    with pytest.raises(CommandError, match=r"entry 5 .* 3 entries, add --stop-at-failing-entry"):
        read_surviving_member_state(tmp_path)
    found = read_surviving_member_state(tmp_path, stop_at_failing_entry=True)

    assert [lease.lock for lease in all_leases(found.table)] == ["lock-2", "lock-3", "lock-4"]
    plan = await plan_restore(None, found, max_timeout_ms=600_000, wall_ms=2_000)
    assert "Entry 5 can't be applied, so the restore LOSES 3 entries" in plan.findings[0]
    assert plan.proposal_s is None
    assert plan.hold_off(None).ms >= 600_000


@pytest.mark.parametrize(
    ("error", "raised"),
    [
        (codec.MalformedEntryError("damaged"), CommandError),
        (ClusterVersionError(99, 7), CommandError),
        (MemoryError(), MemoryError),
    ],
)
def test_entry_that_another_release_or_machine_could_apply_is_never_left_out(
    tmp_path, monkeypatch, error, raised
):
    write_member(tmp_path, last=7)
    plant_failure(monkeypatch, 5, error)

    with pytest.raises(raised):
        read_surviving_member_state(tmp_path, stop_at_failing_entry=True)
