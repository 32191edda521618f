"""A node that can open no more files postpones what needs one, and loses nothing."""

import errno
import math
import os

import pytest

from gorilla.consensus.disk import DirectoryDisk
from gorilla.consensus.journal import JournalFailedError
from gorilla.consensus.journal.segments import segment_numbers
from gorilla.consensus.raft.settings import EngineSettings
from gorilla.consensus.remedies import describe_disk_error
from tests.support.consensus.engines import EngineCluster, lagging_follower
from tests.support.consensus.journals import held, open_journal, synced
from tests.support.machine.open_files import out_of_files

ADVICE = "limit of open files; the disk and its data are intact"


def unfinished_files(disk):
    return [name for name in disk._names if name.endswith(".part")]


def single_node():
    cluster = EngineCluster(1, settings=EngineSettings(compact_entries=4))
    return cluster, cluster.elect()


@pytest.mark.parametrize("opens_left", [0, 1], ids=["creating", "publishing"])
def test_snapshot_is_postponed(opens_left, caplog):
    cluster, node = single_node()
    node.disk.opens_left = opens_left

    cluster.fill(node, range(1, 9))

    assert len(node.outcomes) == 8
    assert node.engine.view().snapshot_index == 0
    assert unfinished_files(node.disk) == []
    assert caplog.text.count(ADVICE) == 1
    node.disk.opens_left = math.inf
    cluster.run(11)
    assert node.engine.view().snapshot_index > 8


def test_grants_survive_a_power_loss_while_snapshots_and_new_segments_are_postponed():
    cluster, node = single_node()
    node.segment_bytes = 600
    cluster.restart(node.name)
    cluster.elect()
    node.disk.opens_left = 0
    cluster.fill(node, range(1, 30))
    node.disk.opens_left = math.inf

    cluster.restart(node.name, power=True)
    cluster.elect()

    assert node.replica.table.lease_count == 29


@pytest.mark.parametrize(
    ("side", "opens_left"),
    [("sending", 0), *(("receiving", opens_left) for opens_left in range(4))],
    ids=["reading", "creating", "verifying", "decoding", "publishing"],
)
def test_snapshot_transfer_waits_without_an_election_or_a_flood(side, opens_left, caplog):
    cluster, leader, away = lagging_follower()
    term, disk = leader.engine.view().term, (leader if side == "sending" else away).disk
    disk.opens_left = opens_left
    chunks = []

    def record_chunk(_sender, _receiver, message):
        if message["type"] == "install" and message["data"]:
            chunks.append(message)
        return True

    cluster.filter = record_chunk
    cluster.cut.clear()
    cluster.run(5)

    assert away.engine.view().snapshot_index == 0
    assert (cluster.leader(), leader.engine.view().term) == (leader, term)
    assert len(chunks) <= 1
    assert unfinished_files(disk) == []
    assert f"{side} a snapshot is postponed" in caplog.text
    disk.opens_left = math.inf
    cluster.run(1)
    assert len(cluster.digests()) == 1


def test_leader_that_cannot_verify_a_rejected_snapshot_again_keeps_running():
    cluster, leader, away = lagging_follower()

    def damage_the_first_chunk(_sender, _receiver, message):
        if message["type"] == "install" and message["data"]:
            message["data"] = bytes(len(message["data"]))
            leader.disk.opens_left = 0
        return True

    deliver_all, cluster.filter = cluster.filter, damage_the_first_chunk
    cluster.cut.clear()
    cluster.run(1)

    assert away.engine.view().snapshot_index == 0
    cluster.filter, leader.disk.opens_left = deliver_all, math.inf
    cluster.run(1)
    assert len(cluster.digests()) == 1


def test_real_journal_stays_in_its_segment_until_a_file_can_be_opened(tmp_path, caplog):
    with DirectoryDisk(tmp_path) as disk:
        journal = open_journal(disk, segment_bytes=200)
        with out_of_files():
            synced(journal, *range(1, 20))
            disk.sync_directory()
        assert segment_numbers(disk) == [1]
        assert caplog.text.count(ADVICE) == 1

        synced(journal, 20, 21)
        journal.close()

        assert segment_numbers(disk) == [1, 2]
        reopened = open_journal(disk)
        assert held(reopened) == list(range(1, 22))
        reopened.close()


def test_journal_that_cannot_be_opened_names_the_limit(tmp_path):
    with (
        DirectoryDisk(tmp_path) as disk,
        pytest.raises(JournalFailedError, match=ADVICE),
        out_of_files(),
    ):
        open_journal(disk)


@pytest.mark.parametrize(
    ("code", "setting"), [(errno.EMFILE, "LimitNOFILE"), (errno.ENFILE, "fs.file-max")]
)
def test_advice_names_the_limit_and_never_an_empty_directory(code, setting):
    message = describe_disk_error(OSError(code, os.strerror(code), "/data/journal"))

    assert setting in message
    assert "empty" not in message
