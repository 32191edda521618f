"""Read-only check of a data directory: reports its contents and any damage.

It uses the same code as a starting node, so both reach the same verdict on the journal and the
snapshots. A directory in use can be checked too: if the caller says so, the transient files of a
running node are not reported as errors.
"""

import hashlib
import re
from collections.abc import Callable, Iterator
from enum import StrEnum
from typing import Final, NamedTuple

import msgspec

from gorilla.consensus.disk import PARTIAL_FILE_SUFFIX
from gorilla.consensus.identity import (
    GENESIS_FILE,
    IDENTITY_FILE,
    OPERATOR_KEY_FILE,
    REVERSION_FILE,
    DirectoryIdentity,
    GenesisRef,
    IdentityError,
    load,
)
from gorilla.consensus.journal import CorruptJournalError
from gorilla.consensus.journal.log import Log
from gorilla.consensus.journal.losses import (
    LOSSES_FILE,
    SYNC_MARKS_FILE,
    DataLossRecord,
    count_missing_frames,
    is_missing_data,
    load_losses,
    read_last_synced_position,
)
from gorilla.consensus.journal.recovery import RecoveredJournal, read_journal
from gorilla.consensus.journal.segments import segment_numbers
from gorilla.consensus.ports import ReadableDisk
from gorilla.consensus.raft.membership import decode_membership
from gorilla.consensus.remedies import (
    CHECK_DISK_ADVICE,
    REPLACE_MEMBER_ADVICE,
    SET_ASIDE_ADVICE,
    disk_error_advice,
    is_out_of_files,
)
from gorilla.consensus.snapshots.format import CorruptSnapshotError, Reader, SnapshotMeta
from gorilla.consensus.snapshots.store import read_state_chunks, undecodable_snapshot_error
from gorilla.domain.codec import FormatError

_SNAPSHOT_NAME_PATTERN: Final = re.compile(r"snapshot-\d{16}\.snap")
_SEGMENT_NAME_PATTERN: Final = re.compile(r"journal-\d{16}\.log")
_READ_CHUNK_BYTES: Final = 1024 * 1024


class Severity(StrEnum):
    OK = "ok"
    NOTE = "note"
    """Informational; no action is needed now."""
    TROUBLE = "TROUBLE"
    """The node can't start from this directory, or will soon fail."""


class DirectoryFinding(NamedTuple):
    grade: Severity
    place: str
    """The file or component that the finding is about."""
    text: str
    remedy: str = ""
    """What the operator should do; always set for an error."""


class DirectoryExamination:
    """Examines one data directory and collects findings."""

    def __init__(
        self,
        disk: ReadableDisk,
        *,
        name: str | None = None,
        in_use: bool = False,
        decode: Callable[[Iterator[bytes]], object] | None = None,
    ) -> None:
        """Configure the examination.

        Args:
            disk: The data directory.
            name: The configured name of the node that should own the directory; None if unknown.
            in_use: Whether a node is currently running on the directory.
            decode: Decodes a state from a snapshot's chunks; None to check only checksums.

        """
        self._disk = disk
        self._name = name
        self._in_use = in_use
        self._decode = decode
        self.findings: Final[list[DirectoryFinding]] = []

    def run(self) -> list[DirectoryFinding]:
        """Run all checks and return the findings.

        Raises:
            FileNotFoundError: A file disappeared meanwhile: a node is running. Try again.
            OSError: The directory itself can't be read.

        """
        names = self._disk.names()
        identity = self._check_identity(names)
        recovered = self._check_journal(identity)
        newest = self._check_snapshots(names, identity)
        if recovered is not None and not isinstance(newest, DirectoryFinding):
            self._check_log_matches_snapshot(recovered.log, newest)
        self._check_genesis(names, identity, has_snapshot=newest is not None)
        self._report_leftover_files(names)
        return self.findings

    def _add_finding(
        self, severity: Severity, place: str, text: str, remedy: str = ""
    ) -> DirectoryFinding:
        finding = DirectoryFinding(severity, place, text, remedy)
        self.findings.append(finding)
        return finding

    def _report_unreadable(self, place: str, error: OSError) -> DirectoryFinding:
        text = f"can't be read: {error.strerror or error}"
        return self._add_finding(Severity.TROUBLE, place, text, disk_error_advice(error))

    # -- identity

    def _check_identity(self, names: list[str]) -> DirectoryIdentity | None:
        if IDENTITY_FILE not in names:
            self._report_missing_identity(names)
            return None
        try:
            identity = load(self._disk)
        except IdentityError as error:
            self._add_finding(Severity.TROUBLE, IDENTITY_FILE, error.problem, error.remedy)
            return None
        except FileNotFoundError:
            raise
        except OSError as error:
            self._report_unreadable(IDENTITY_FILE, error)
            return None
        if self._name not in (None, identity.name):
            self._add_finding(
                Severity.TROUBLE,
                IDENTITY_FILE,
                f"the directory belongs to node {identity.name}, not to {self._name}",
                "Correct the node's name or its data directory",
            )
        else:
            self._add_finding(Severity.OK, IDENTITY_FILE, _describe_identity(identity))
        return identity

    def _report_missing_identity(self, names: list[str]) -> None:
        held = [
            name
            for name in names
            if _SEGMENT_NAME_PATTERN.fullmatch(name) or _SNAPSHOT_NAME_PATTERN.fullmatch(name)
        ]
        if held:
            self._add_finding(
                Severity.TROUBLE,
                IDENTITY_FILE,
                f"is missing, although the directory holds {held[0]}: the node has lost its "
                "identity",
                f"Bring back the whole directory; if it is lost, {REPLACE_MEMBER_ADVICE}",
            )
        else:
            self._add_finding(
                Severity.NOTE, IDENTITY_FILE, "is missing: this directory has never been used"
            )

    # -- journal

    def _check_journal(self, identity: DirectoryIdentity | None) -> RecoveredJournal | None:
        if identity is None:
            if segment_numbers(self._disk):
                self._add_finding(
                    Severity.NOTE, "journal", "not examined, because this needs the identity"
                )
            return None
        try:
            mark = read_last_synced_position(
                self._disk, identity.node_id
            )  # read first: a running node keeps writing
            losses = load_losses(self._disk)
            found = read_journal(self._disk, identity.node_id, must_exist=identity.formed)
        except CorruptJournalError as error:
            place = f"{error.file} at byte {error.offset}"
            self._add_finding(Severity.TROUBLE, place, error.problem, error.remedy)
            return None
        except FileNotFoundError:
            raise
        except OSError as error:
            self._report_unreadable(error.filename or "journal", error)
            return None
        self._report_journal(found)
        self._report_losses(losses, count_missing_frames(losses, mark, found.sequence))
        return found

    def _report_losses(self, losses: DataLossRecord, missing_frames: int) -> None:
        """Report synced journal frames that are missing now or were lost earlier."""
        if missing_frames:
            text = (
                f"{missing_frames} frames are missing that the disk had confirmed: after its "
                "start, the node gets them from the other members, and does not vote until then"
            )
            self._add_finding(Severity.TROUBLE, "journal", text, CHECK_DISK_ADVICE)
        elif losses.count:
            state = "is recovering it" if is_missing_data(losses.life) else "has recovered it"
            text = f"the disk lost confirmed data {losses.count}x; the node {state}"
            self._add_finding(Severity.NOTE, LOSSES_FILE, text, CHECK_DISK_ADVICE)

    def _report_journal(self, recovered: RecoveredJournal) -> None:
        for segment in recovered.found:
            text = f"{segment.entries} entries in {segment.frames} frames, {segment.size} bytes"
            self._add_finding(Severity.OK, segment.name, text)
        state = recovered.log
        if state.first_index:
            kept = f"entries {state.first_index} to {state.last_index}"
        else:
            kept = "no entries"
        vote = "no vote given" if state.vote is None else f"vote given to {state.vote}"
        self._add_finding(
            Severity.OK,
            "journal",
            f"{kept}, committed up to {state.commit} at least; term {state.term}, {vote}",
        )
        why = (
            "the node is writing it, or was killed while writing it"
            if self._in_use
            else "a crash cut it off; none of it was acknowledged, and the next start removes it"
        )
        for cut in recovered.cuts:
            if cut.size:
                text = f"an unfinished frame of {cut.size} bytes at the end: {why}"
                self._add_finding(Severity.NOTE, f"{cut.name} at byte {cut.at}", text)
        for name in recovered.leftovers:
            self._add_finding(
                Severity.NOTE, name, "unfinished, or no longer needed: the next start removes it"
            )

    # -- snapshots

    def _check_snapshots(
        self, names: list[str], identity: DirectoryIdentity | None
    ) -> SnapshotMeta | DirectoryFinding | None:
        """Check every snapshot; return the newest one's metadata, or a finding if it is invalid."""
        newest: SnapshotMeta | DirectoryFinding | None = None
        for name in sorted(filter(_SNAPSHOT_NAME_PATTERN.fullmatch, names)):
            newest = self._check_snapshot(name, identity)
        if newest is None:
            self._add_finding(Severity.OK, "snapshot", "none yet: the journal contains everything")
        return newest

    def _check_snapshot(
        self, name: str, identity: DirectoryIdentity | None
    ) -> SnapshotMeta | DirectoryFinding:
        try:
            meta, size = self._open_snapshot(name).verify_all()
            self._check_snapshot_decodes(name, meta)
        except CorruptSnapshotError as error:
            place = f"{name} at byte {error.offset}"
            return self._add_finding(Severity.TROUBLE, place, error.problem, error.remedy)
        except FileNotFoundError:
            raise
        except OSError as error:
            return self._report_unreadable(name, error)
        problem = _find_snapshot_mismatch(name, meta, identity)
        if problem:
            return self._add_finding(Severity.TROUBLE, name, problem, SET_ASIDE_ADVICE)
        text = f"the state as of entry {meta.index} (term {meta.term}), {size} bytes, intact"
        self._add_finding(Severity.OK, name, text)
        return meta

    def _open_snapshot(self, name: str) -> Reader:
        return Reader(name, lambda offset, size: self._disk.read(name, offset, size))

    def _check_snapshot_decodes(self, name: str, meta: SnapshotMeta) -> None:
        if self._decode is None:
            return
        try:
            decode_membership(meta.members)
            self._decode(read_state_chunks(self._open_snapshot(name)))
        except (FormatError, msgspec.MsgspecError) as error:
            raise undecodable_snapshot_error(name, error) from error

    def _check_log_matches_snapshot(self, state: Log, newest: SnapshotMeta | None) -> None:
        pair = None if newest is None else (newest.previous, newest.last)
        problem = state.find_snapshot_mismatch(pair)
        if problem is not None:
            self._add_finding(Severity.TROUBLE, "journal", problem, SET_ASIDE_ADVICE)

    # -- the rest

    def _check_genesis(
        self, names: list[str], identity: DirectoryIdentity | None, *, has_snapshot: bool
    ) -> None:
        """Check the cluster's initial state (genesis), which is needed until a snapshot exists."""
        ref = identity.genesis if identity is not None else None
        if ref is None:
            if GENESIS_FILE in names:
                self._add_finding(
                    Severity.NOTE,
                    GENESIS_FILE,
                    "a restored state, from which a new cluster can be formed",
                )
            return
        problem = self._find_genesis_error(ref) if GENESIS_FILE in names else "is missing"
        if problem is None:
            self._add_finding(
                Severity.OK,
                GENESIS_FILE,
                f"the state from which the cluster started, {ref.size} bytes",
            )
        elif has_snapshot:
            self._add_finding(
                Severity.NOTE, GENESIS_FILE, f"{problem}; a local snapshot has replaced it"
            )
        else:
            self._add_finding(
                Severity.TROUBLE, GENESIS_FILE, problem, f"Restore again: {REPLACE_MEMBER_ADVICE}"
            )

    def _find_genesis_error(self, ref: GenesisRef) -> str | None:
        try:
            found = self._digest_file(GENESIS_FILE)
        except OSError as error:
            if is_out_of_files(error):
                raise  # it says nothing about this file
            return f"can't be read: {error.strerror or error}"
        if found != (ref.size, ref.sha256):
            return "is damaged: its checksum differs from the one that the cluster started with"
        return None

    def _digest_file(self, name: str) -> tuple[int, str]:
        digest, size = hashlib.sha256(), 0
        while piece := self._disk.read(name, size, _READ_CHUNK_BYTES):
            digest.update(piece)
            size += len(piece)
        return size, digest.hexdigest()

    def _report_leftover_files(self, names: list[str]) -> None:
        for name in names:
            if name.endswith(PARTIAL_FILE_SUFFIX):
                why = (
                    "being written"
                    if self._in_use
                    else "left by a crash; the next start removes it"
                )
                self._add_finding(Severity.NOTE, name, f"an unfinished file, {why}")
            elif name not in (IDENTITY_FILE, GENESIS_FILE) and not _is_gorilla_file(name):
                self._add_finding(Severity.NOTE, name, "not a Gorilla file: it is ignored")


def _is_gorilla_file(name: str) -> bool:
    return name in {LOSSES_FILE, SYNC_MARKS_FILE, OPERATOR_KEY_FILE, REVERSION_FILE} or bool(
        _SEGMENT_NAME_PATTERN.fullmatch(name) or _SNAPSHOT_NAME_PATTERN.fullmatch(name)
    )


def _describe_identity(identity: DirectoryIdentity) -> str:
    who = f"node {identity.name}, member {identity.node_id}"
    if not identity.formed:
        return f"{who}; it belongs to no cluster yet"
    return f"{who} of cluster {identity.cluster_id}, formed with {len(identity.members)} members"


def _find_snapshot_mismatch(
    name: str, meta: SnapshotMeta, identity: DirectoryIdentity | None
) -> str | None:
    if name != f"snapshot-{meta.index:016d}.snap":
        return f"the file contains snapshot {meta.index}"
    if identity is not None and identity.cluster_id not in (None, meta.cluster_id):
        return (
            f"it belongs to cluster {meta.cluster_id}, but the directory belongs to "
            f"{identity.cluster_id}"
        )
    return None
