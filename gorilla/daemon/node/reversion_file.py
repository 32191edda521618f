"""Stores the record of a ``ReversionDetector`` in the node's data directory."""

import msgspec

from gorilla.consensus.disk import write_atomically
from gorilla.consensus.identity import REVERSION_FILE
from gorilla.consensus.ports import Disk
from gorilla.service.snapshots.reversion import ReversionRecord


def load_reversion_record(disk: Disk) -> ReversionRecord:
    if REVERSION_FILE not in disk.names():
        return ReversionRecord()
    try:
        return msgspec.json.decode(disk.read(REVERSION_FILE), type=ReversionRecord)
    except msgspec.DecodeError as error:
        raise ValueError(
            f"{REVERSION_FILE} in the data directory is damaged ({error}). Delete the file, unless "
            "this machine was reverted to an old image "
            "(docs/operations/backup-and-restore.md#when-a-single-node-is-reverted)"
        ) from error


def save_reversion_record(disk: Disk, record: ReversionRecord) -> None:
    if record != ReversionRecord():
        write_atomically(disk, REVERSION_FILE, [msgspec.json.encode(record)])
    elif REVERSION_FILE in disk.names():
        disk.remove(REVERSION_FILE)
        disk.sync_directory()
