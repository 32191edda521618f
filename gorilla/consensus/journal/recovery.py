"""Journal recovery: repairs what a crash can leave behind, and rejects any other damage.

A crash can leave only these: padding and a torn frame at the end of the last segment (the frame was
being written, so none of it was acknowledged); a newest segment without an intact header, or a
previous segment without its closing frame (both from an interrupted rotation); and segments that
should have been removed. Anything else is damage to data that was acknowledged.
"""

import logging
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from gorilla.consensus.journal.errors import CorruptJournalError, JournalInvariantError
from gorilla.consensus.journal.log import Log
from gorilla.consensus.journal.records import (
    FORMAT_VERSION,
    FRAME_MAGIC,
    HEADER_BYTES_MAX,
    HEADER_MAGIC,
    Append,
    Close,
    Frame,
    Header,
    MalformedRecordError,
    Record,
    decode_frame,
    decode_header,
    decode_records,
    find_frame,
    frame_checksum_seed,
)
from gorilla.consensus.journal.segments import ClosedSegment, segment_name, segment_numbers
from gorilla.consensus.ports import Disk, ReadableDisk
from gorilla.consensus.remedies import NEWER_RELEASE_ADVICE, SET_ASIDE_ADVICE

log = logging.getLogger(__name__)

_CLOSING_FRAME_RECORDS: Final[list[Record]] = [Close()]


class RecoveryReport(NamedTuple):
    """The result of opening a journal: what was found, and what was changed."""

    segments: int = 0
    """Segment files read."""
    frames: int = 0
    """Intact frames, headers not counted."""
    bytes_cut: int = 0
    """Length of the torn frame that was cut from the end; 0 if there was at most padding."""
    cut_file: str | None = None
    """Name of the file whose torn frame was truncated."""
    removed: tuple[str, ...] = ()
    """Files removed: unfinished or no longer needed."""


class SegmentSummary(NamedTuple):
    """Statistics of one segment file found during recovery."""

    name: str
    size: int
    """File size in bytes."""
    frames: int
    """Number of intact frames, excluding the header and the closing frame."""
    entries: int
    """Number of entries appended in this segment, including those dropped later."""


class TornFrame(NamedTuple):
    """What follows a segment's last intact frame, and is truncated by recovery."""

    name: str
    at: int
    """Offset at which the file is truncated (bytes)."""
    size: int
    """Length of the torn frame without the zeros after it (bytes); 0 for padding alone."""


@dataclass(slots=True)
class RecoveredJournal:
    """A journal as read from disk. ``number`` identifies its last segment, or is 0 if none."""

    log: Log
    found: list[SegmentSummary] = field(default_factory=list)
    cuts: list[TornFrame] = field(default_factory=list)
    """Torn frames that a crash left at the end of segments; the last may be in the newest one."""
    leftovers: list[str] = field(default_factory=list)
    """Segments that are unfinished, or no longer needed."""
    number: int = 0
    sequence: int = 0
    closed: list[ClosedSegment] = field(default_factory=list)
    close_sequence: int | None = None
    """Sequence number for the closing frame missing from the last closed segment, if it is
    missing."""
    report: RecoveryReport = field(default_factory=RecoveryReport)


@dataclass(slots=True)
class _ScannedSegment:
    """A segment file as read from disk: its header, its records, and where intact frames end."""

    name: str
    header: Header
    header_sequence: int
    frames: list[tuple[int, int, list[Record]]]
    """Offset, sequence and records of each frame; the closing frame is not among them."""
    end: int
    """Offset after the last intact frame."""
    size: int
    is_closed: bool
    torn_bytes: int = 0
    """Number of bytes after ``end``, without trailing zeros."""


def recover(disk: Disk, node: str, *, must_exist: bool) -> RecoveredJournal:
    """Read the journal of ``node`` from ``disk``, and repair any effects of a crash.

    Args:
        disk: The data directory.
        node: Id of this member.
        must_exist: Whether the node is already a member, so that a missing journal is data loss.

    Raises:
        CorruptJournalError: The journal can't be trusted.
    """
    result = read_journal(disk, node, must_exist=must_exist)
    _remove_leftovers(disk, result)
    for cut in result.cuts:
        if cut.size:
            log.warning("%s: cutting a torn frame of %d bytes", cut.name, cut.size)
        # Durable before the next write, so that no piece of a torn frame mixes with a new frame.
        disk.truncate(cut.name, cut.at)
    return result


def read_journal(disk: ReadableDisk, node: str, *, must_exist: bool) -> RecoveredJournal:
    """Read the journal like :func:`recover`, but change nothing.

    Raises:
        CorruptJournalError: The journal can't be trusted.
        OSError: A file can't be read.
    """
    numbers, stale = _split_off_stale_segments(segment_numbers(disk))
    scans, unfinished = _scan_segments(disk, node, numbers)
    if not scans and (must_exist or numbers[:1] > [1]):
        raise CorruptJournalError(
            unfinished or segment_name(1), 0, "the journal of a member that took part is missing"
        )
    result = _replay(scans)
    result.leftovers = stale + ([unfinished] if unfinished else [])
    open_ended = scans[-1:] if result.close_sequence is None else scans[-2:]
    result.cuts = [
        TornFrame(scan.name, scan.end, scan.torn_bytes)
        for scan in open_ended
        if scan.end < scan.size
    ]
    newest = next((cut for cut in result.cuts if cut.name == scans[-1].name), None)
    if newest is not None and newest.size:
        result.report = result.report._replace(bytes_cut=newest.size, cut_file=newest.name)
    return result


def _split_off_stale_segments(numbers: list[int]) -> tuple[list[int], list[str]]:
    """Return the newest consecutively numbered segments, and the file names of the older ones.

    Segments before a gap are leftovers of a removal that a power loss partly undid. If they are in
    fact needed, the replay detects that.
    """
    start = len(numbers)
    while start and (start == len(numbers) or numbers[start - 1] + 1 == numbers[start]):
        start -= 1
    return numbers[start:], [segment_name(number) for number in numbers[:start]]


def _scan_segments(
    disk: ReadableDisk, node: str, numbers: list[int]
) -> tuple[list[_ScannedSegment], str | None]:
    """Read all segments; also return the newest one's name if its creation was interrupted."""
    scans: list[_ScannedSegment] = []
    for number in numbers:
        scan = _scan_segment(disk, node, number)
        if scan is None:
            if number != numbers[-1] or (scans and _requires_next_segment(scans[-1])):
                raise CorruptJournalError(segment_name(number), 0, "the segment has no header")
            return scans, segment_name(number)
        scans.append(scan)
    if scans and scans[-1].is_closed:
        raise CorruptJournalError(
            segment_name(numbers[-1] + 1), 0, "the segment is missing: the one before says so"
        )
    return scans, None


def _requires_next_segment(scan: _ScannedSegment) -> bool:
    """Return whether a segment is closed or torn, so that its successor must have a header."""
    return scan.is_closed or scan.end < scan.size


def _scan_segment(disk: ReadableDisk, node: str, number: int) -> _ScannedSegment | None:
    """Read a segment; return None if it has neither an intact header nor an intact frame."""
    name, seed = segment_name(number), frame_checksum_seed(node)
    data = disk.read(name)
    first = decode_frame(HEADER_MAGIC, data, 0)
    if first is None:
        if len(data) > HEADER_BYTES_MAX or find_frame(data, 0, seed) is not None:
            raise CorruptJournalError(name, 0, "the header is damaged, but frames follow it")
        return None
    header = _check_header(name, node, number, first)
    scan = _ScannedSegment(name, header, first.sequence, [], first.end, len(data), is_closed=False)
    reread_to = 0
    while True:
        while not scan.is_closed and (frame := decode_frame(FRAME_MAGIC, data, scan.end, seed)):
            _add_frame(scan, frame)
        later = find_frame(data, scan.end, seed)
        if later is None:
            scan.torn_bytes = len(data[scan.end :].rstrip(b"\0"))
            return scan
        if later <= reread_to:
            raise CorruptJournalError(
                name, scan.end, "the frame is damaged, but intact ones follow it"
            )
        # A running node may have filled the padding while it was read. The node writes in order,
        # so whatever precedes an intact frame is complete by now.
        data = data[: scan.end] + disk.read(name, scan.end, later - scan.end) + data[later:]
        reread_to = later


def _check_header(name: str, node: str, number: int, frame: Frame) -> Header:
    try:
        header = decode_header(frame.payload)
    except MalformedRecordError as error:
        raise CorruptJournalError(name, 0, str(error)) from error
    if header.version > FORMAT_VERSION:
        raise CorruptJournalError(
            name,
            0,
            f"format version {header.version} is later than {FORMAT_VERSION}, the latest that "
            "this program knows",
            NEWER_RELEASE_ADVICE,
        )
    if header.node != node:
        raise CorruptJournalError(
            name,
            0,
            f"the segment belongs to member {header.node}, but this is {node}",
            "Put each member's own data directory back in its place; " + SET_ASIDE_ADVICE.lower(),
        )
    if header.segment != number:
        raise CorruptJournalError(
            name, 0, f"according to its header, the file is segment {header.segment}"
        )
    return header


def _add_frame(scan: _ScannedSegment, frame: Frame) -> None:
    """Add an intact frame to a scanned segment, after checking its sequence number."""
    offset = scan.end
    expected = scan.header_sequence + len(scan.frames) + 1
    if frame.sequence != expected:
        raise CorruptJournalError(
            scan.name, offset, f"frame {frame.sequence} is where frame {expected} belongs"
        )
    try:
        records = list(decode_records(frame.payload))
    except MalformedRecordError as error:
        raise CorruptJournalError(scan.name, offset, str(error)) from error
    scan.end = frame.end
    if records == _CLOSING_FRAME_RECORDS:
        scan.is_closed = True
    else:
        scan.frames.append((offset, frame.sequence, records))


def _replay(scans: list[_ScannedSegment]) -> RecoveredJournal:
    result = RecoveredJournal(Log())
    for position, scan in enumerate(scans):
        if position == 0:
            result.log.restart(scan.header.log_state)
        else:
            _check_segment_follows(scans[position - 1], scan, result)
        for offset, _, records in scan.frames:
            _replay_frame(result.log, scan.name, offset, records)
        result.number = scan.header.segment
        result.sequence = scan.header_sequence + len(scan.frames)
        result.found.append(_summarize_segment(scan))
    if result.log.missing_to:
        raise CorruptJournalError(
            segment_name(scans[0].header.segment - 1),
            0,
            f"the segment is missing, entries {result.log.first_index} to {result.log.missing_to} "
            "were in it or before it",
        )
    frames = sum(len(scan.frames) for scan in scans)
    result.report = RecoveryReport(segments=len(scans), frames=frames)
    return result


def _summarize_segment(scan: _ScannedSegment) -> SegmentSummary:
    entries = sum(isinstance(record, Append) for frame in scan.frames for record in frame[2])
    return SegmentSummary(scan.name, scan.size, len(scan.frames), entries)


def _check_segment_follows(
    before: _ScannedSegment, scan: _ScannedSegment, result: RecoveredJournal
) -> None:
    """Check that segment ``scan`` continues ``before``, and record ``before`` as closed."""
    if scan.header_sequence != result.sequence + 1:
        raise CorruptJournalError(
            before.name, before.end, f"the last frames before {scan.name} are missing or damaged"
        )
    if scan.header.log_state != result.log.log_state():
        raise CorruptJournalError(scan.name, 0, "the header contradicts the segments before it")
    result.closed.append(
        ClosedSegment(before.header.segment, scan.header.log_state.last, before.size)
    )
    result.close_sequence = None if before.is_closed else scan.header_sequence


def _replay_frame(target: Log, name: str, offset: int, records: list[Record]) -> None:
    try:
        for record in records:
            target.replay(record)
    except JournalInvariantError as error:
        raise CorruptJournalError(name, offset, str(error)) from error


def _remove_leftovers(disk: Disk, result: RecoveredJournal) -> None:
    """Remove leftover segments. Opening the journal then syncs the directory."""
    for name in result.leftovers:
        log.warning("removing %s: unfinished, or its entries are in a snapshot", name)
        disk.remove(name)
    result.report = result.report._replace(removed=tuple(result.leftovers))
