"""Format version 1 of the journal files: frames, records and the header. Pure functions.

A segment file is a header frame followed by frames; a frame is what one sync wrote::

    frame   magic (4)  sequence u64  length u32  crc32 u32  payload (length)
    header  a frame with its own magic; payload: version u16, segment u64, first u64, last u64,
            term u64, commit u64, vote flag u8, vote length u16, node length u16, vote, node
    record  length u32  kind u8  body (length); a payload is records end to end

All integers are little-endian. The checksum covers sequence, length and payload. A frame's checksum
is seeded from the node id, so that bytes inside a command can't be mistaken for a frame. The header
is not seeded and its layout never changes, so that every release can read the format version.
"""

import struct
import zlib
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

FORMAT_VERSION: Final = 1

FRAME_BYTES_MAX: Final = 64 * 1024 * 1024
"""Maximum payload size of a frame. The journal syncs early rather than exceed it."""

HEADER_BYTES_MAX: Final = 1024
"""Maximum size of a header frame. A longer file with an unreadable header must have held data."""

# 0xf7 never occurs in UTF-8 text, which makes up most of a command.
HEADER_MAGIC: Final = b"\xf7gjh"
FRAME_MAGIC: Final = b"\xf7gjf"

FRAME_HEADER_STRUCT: Final = struct.Struct("<4sQII")
_CHECKSUMMED_FIELDS: Final = struct.Struct("<QI")
_CRC_STRUCT: Final = struct.Struct("<I")
_SEGMENT_HEADER_STRUCT: Final = struct.Struct("<HQQQQQ?HH")
_RECORD_HEADER_STRUCT: Final = struct.Struct("<IB")
_ENTRY_HEADER_STRUCT: Final = struct.Struct("<IBQQ")
_COMMIT_RECORD_STRUCT: Final = struct.Struct("<IBQ")
_UINT64_PAIR_STRUCT: Final = struct.Struct("<QQ")
_UINT64_STRUCT: Final = struct.Struct("<Q")
_TERM_RECORD_STRUCT: Final = struct.Struct("<Q?")

_KIND_ENTRY: Final = 1
_KIND_TRUNCATE: Final = 2
_KIND_TERM: Final = 3
_KIND_COMMIT: Final = 4
_KIND_RESET: Final = 5
_KIND_COMPACT: Final = 6
_KIND_CLOSE: Final = 7

JournalEntry = tuple[bytes, int, int]
"""A log entry as PySyncObj has it: command, index, term."""


class MalformedRecordError(ValueError):
    """The bytes have a valid checksum, but are not a record in this format version."""


class Frame(NamedTuple):
    """A journal frame with a valid checksum."""

    sequence: int
    payload: bytes
    end: int
    """Offset of the first byte after the frame."""


class LogState(NamedTuple):
    """The log's state at the start of a segment: enough to replay without earlier segments."""

    first: int
    """Index of the first retained entry; 0 when the log is empty."""
    last: int
    """Index of the last entry, or 0 if the log is empty."""
    term: int
    vote: str | None
    commit: int


class Header(NamedTuple):
    """The first frame of a segment."""

    version: int
    segment: int
    log_state: LogState
    node: str


class Append(NamedTuple):
    """Record: an entry was appended to the log."""

    command: bytes
    at: int
    term: int


class Truncate(NamedTuple):
    """Record: the entries from ``first`` on conflicted with the leader's and were dropped."""

    first: int


class SetTerm(NamedTuple):
    """Record: a new term began, or a vote was cast."""

    term: int
    vote: str | None


class SetCommit(NamedTuple):
    """Record: the entries up to index ``at`` are committed."""

    at: int


class Reset(NamedTuple):
    """Record: all entries were dropped because a snapshot replaces them."""


class Compact(NamedTuple):
    """Record: the entries below ``first`` were compacted into a snapshot."""

    first: int


class Close(NamedTuple):
    """Record: this segment is complete, and the next segment exists."""


Record = Append | Truncate | SetTerm | SetCommit | Reset | Compact | Close


def frame_checksum_seed(node: str) -> int:
    """Return the initial value for the checksums of this node's frames."""
    return zlib.crc32(node.encode())


def encode_frame(magic: bytes, sequence: int, payload: bytes | bytearray, seed: int = 0) -> bytes:
    checked = _CHECKSUMMED_FIELDS.pack(sequence, len(payload))
    return magic + checked + _CRC_STRUCT.pack(zlib.crc32(checked + payload, seed)) + payload


def decode_frame(magic: bytes, data: bytes, offset: int, seed: int = 0) -> Frame | None:
    """Return the frame at ``offset``, or None if it is damaged or lacks the prefix ``magic``."""
    start = offset + FRAME_HEADER_STRUCT.size
    if start > len(data):
        return None
    found, sequence, length, crc = FRAME_HEADER_STRUCT.unpack_from(data, offset)
    if found != magic or length > len(data) - start:
        return None
    payload = data[start : start + length]
    if zlib.crc32(payload, zlib.crc32(_CHECKSUMMED_FIELDS.pack(sequence, length), seed)) != crc:
        return None
    return Frame(sequence, payload, start + length)


def find_frame(data: bytes, offset: int, seed: int) -> int | None:
    """Return the offset of the first intact frame at ``offset`` or later, or None."""
    at = data.find(FRAME_MAGIC, offset)
    while at >= 0:
        if decode_frame(FRAME_MAGIC, data, at, seed) is not None:
            return at
        at = data.find(FRAME_MAGIC, at + 1)
    return None


def encode_header(header: Header) -> bytes:
    state = header.log_state
    vote = (state.vote or "").encode()
    node = header.node.encode()
    assert (
        FRAME_HEADER_STRUCT.size + _SEGMENT_HEADER_STRUCT.size + len(vote) + len(node)
        <= HEADER_BYTES_MAX
    ), "ids too long"
    return (
        _SEGMENT_HEADER_STRUCT.pack(
            header.version,
            header.segment,
            state.first,
            state.last,
            state.term,
            state.commit,
            state.vote is not None,
            len(vote),
            len(node),
        )
        + vote
        + node
    )


def decode_header(payload: bytes) -> Header:
    """Decode a segment header from a payload whose checksum was verified.

    Raises:
        MalformedRecordError: The payload is too short, or its text is not UTF-8.
    """
    try:
        version, segment, first, last, term, commit, voted, votes, nodes = (
            _SEGMENT_HEADER_STRUCT.unpack_from(payload)
        )
        text = payload[_SEGMENT_HEADER_STRUCT.size : _SEGMENT_HEADER_STRUCT.size + votes + nodes]
        vote, node = text[:votes].decode(), text[votes:].decode()
    except (struct.error, UnicodeDecodeError) as error:
        raise MalformedRecordError(f"the header can't be read ({error})") from error
    log_state = LogState(first, last, term, vote if voted else None, commit)
    return Header(version, segment, log_state, node)


def encode_entry(command: bytes, index: int, term: int) -> bytes:
    """Encode a log entry's record without building an ``Append``, as a fast path."""
    return (
        _ENTRY_HEADER_STRUCT.pack(len(command) + _UINT64_PAIR_STRUCT.size, _KIND_ENTRY, index, term)
        + command
    )


def encode_commit(index: int) -> bytes:
    return _COMMIT_RECORD_STRUCT.pack(_UINT64_STRUCT.size, _KIND_COMMIT, index)


def encode_record(record: Record) -> bytes:
    match record:
        case Append(command, index, term):
            return encode_entry(command, index, term)
        case SetCommit(index):
            return encode_commit(index)
        case Truncate(first):
            kind, body = _KIND_TRUNCATE, _UINT64_STRUCT.pack(first)
        case SetTerm(term, vote):
            kind, body = (
                _KIND_TERM,
                _TERM_RECORD_STRUCT.pack(term, vote is not None) + (vote or "").encode(),
            )
        case Compact(first):
            kind, body = _KIND_COMPACT, _UINT64_STRUCT.pack(first)
        case _:
            kind, body = _KIND_RESET if isinstance(record, Reset) else _KIND_CLOSE, b""
    return _RECORD_HEADER_STRUCT.pack(len(body), kind) + body


def _decode_append(body: bytes) -> Record:
    index, term = _UINT64_PAIR_STRUCT.unpack_from(body)
    return Append(body[_UINT64_PAIR_STRUCT.size :], index, term)


def _decode_term(body: bytes) -> Record:
    term, voted = _TERM_RECORD_STRUCT.unpack_from(body)
    return SetTerm(term, body[_TERM_RECORD_STRUCT.size :].decode() if voted else None)


_DECODERS: Final[dict[int, Callable[[bytes], Record]]] = {
    _KIND_ENTRY: _decode_append,
    _KIND_TRUNCATE: lambda body: Truncate(*_UINT64_STRUCT.unpack(body)),
    _KIND_TERM: _decode_term,
    _KIND_COMMIT: lambda body: SetCommit(*_UINT64_STRUCT.unpack(body)),
    _KIND_RESET: lambda _body: Reset(),
    _KIND_COMPACT: lambda body: Compact(*_UINT64_STRUCT.unpack(body)),
    _KIND_CLOSE: lambda _body: Close(),
}


def decode_records(payload: bytes) -> Iterator[Record]:
    """Yield the records of a frame.

    Raises:
        MalformedRecordError: A record is truncated, of an unknown kind, or malformed.
    """
    offset = 0
    while offset < len(payload):
        try:
            length, kind = _RECORD_HEADER_STRUCT.unpack_from(payload, offset)
            start = offset + _RECORD_HEADER_STRUCT.size
            offset = start + length
            if offset > len(payload):
                raise MalformedRecordError("a record reaches beyond its frame")
            record = _DECODERS[kind](payload[start:offset])
        except KeyError as error:
            raise MalformedRecordError(f"a record of unknown kind {error}") from error
        except (struct.error, UnicodeDecodeError) as error:
            raise MalformedRecordError(f"a record can't be read ({error})") from error
        yield record
