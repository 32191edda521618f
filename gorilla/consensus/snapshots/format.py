"""Format version 1 of local snapshot files. Reading uses bounded memory and verifies everything.

Integers are little-endian::

    file     magic (8)  version u16  section...
    section  kind u8  raw length u32  stored length u32  crc32 u32  stored bytes
             first META (msgpack), then CHUNKs (zlib), last END (chunk count u64, raw bytes u64,
             sha256 of every byte of the file before the END section)

A section's checksum covers its kind, its lengths and its stored bytes.
"""

import hashlib
import struct
import zlib
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple, NoReturn

import msgspec

from gorilla.consensus.remedies import NEWER_RELEASE_ADVICE, SET_ASIDE_ADVICE

FORMAT_VERSION: Final = 1
CHUNK_BYTES_MAX: Final = 1024 * 1024
"""Maximum uncompressed size of one chunk of state."""
META_BYTES_MAX: Final = 4 * 1024 * 1024

KIND_META: Final = 1
KIND_CHUNK: Final = 2
KIND_END: Final = 3

_MAGIC: Final = b"\xf7gorsnap"
_FILE_HEADER_STRUCT: Final = struct.Struct("<8sH")
_SECTION_HEADER_STRUCT: Final = struct.Struct("<BIII")
_CHECKSUMMED_FIELDS: Final = struct.Struct("<BII")
_END_SECTION_STRUCT: Final = struct.Struct("<QQ32s")
_COMPRESSION_LEVEL: Final = 1
_READ_CHUNK_BYTES: Final = 1024 * 1024

BoundaryEntry = tuple[bytes, int, int]
"""A log entry: command, index, term."""

ReadFunction = Callable[[int, int], bytes]
"""A function that takes an offset and a size, and reads up to that many bytes."""


class SnapshotError(Exception):
    """Base class of local snapshot errors. Disk failures raise OSError instead."""


class CorruptSnapshotError(SnapshotError):
    """A snapshot file is damaged or can't be read by this version.

    Attributes:
        file: Its name in the data directory.
        offset: Where in the file the damage starts (bytes).
        problem: What is wrong with it.
        remedy: What the operator should do.
    """

    def __init__(
        self, file: str, offset: int, problem: str, remedy: str = SET_ASIDE_ADVICE
    ) -> None:
        super().__init__(f"{file} at byte {offset}: {problem}. {remedy}.")
        self.file = file
        self.offset = offset
        self.problem = problem
        self.remedy = remedy


class SnapshotMeta(msgspec.Struct, frozen=True, kw_only=True):
    index: int
    """Index of the last log entry that the snapshot includes."""
    term: int
    last: BoundaryEntry
    """The last log entry that the snapshot includes."""
    previous: BoundaryEntry
    """The log entry before ``last``."""
    members: bytes
    """The encoded membership as of ``index``; opaque to this module."""
    cluster_id: str
    format: int = FORMAT_VERSION

    def __post_init__(self) -> None:
        if self.last[1:] != (self.index, self.term) or self.previous[1] != self.index - 1:
            raise ValueError(f"the entries do not belong to snapshot {self.index}")


_meta_encoder = msgspec.msgpack.Encoder()
_meta_decoder = msgspec.msgpack.Decoder(SnapshotMeta)


class Section(NamedTuple):
    """One section of a snapshot file, with a verified checksum."""

    kind: int
    raw_length: int
    stored: bytes
    offset: int
    end: int


class Encoder:
    """Encodes a snapshot file, piece by piece."""

    def __init__(self, meta: SnapshotMeta) -> None:
        """Prepare to encode a file with metadata ``meta``; :meth:`start` returns its beginning."""
        self._meta = meta
        self._digest = hashlib.sha256()
        self._chunks = 0
        self._raw_bytes = 0

    def start(self) -> bytes:
        """Return the start of the file: its magic number, version and metadata section.

        Raises:
            ValueError: The metadata is too large.
        """
        meta = _meta_encoder.encode(self._meta)
        if len(meta) > META_BYTES_MAX:
            raise ValueError(f"the meta data of a snapshot is too large ({len(meta)} bytes)")
        section = _encode_section(KIND_META, len(meta), meta)
        return self._add_to_digest(_FILE_HEADER_STRUCT.pack(_MAGIC, FORMAT_VERSION) + section)

    def chunk(self, raw: bytes) -> bytes:
        """Compress a chunk of state, and return its encoded section.

        Raises:
            ValueError: The chunk is too large.
        """
        if len(raw) > CHUNK_BYTES_MAX:
            raise ValueError(f"a chunk of {len(raw)} bytes is too large")
        self._chunks += 1
        self._raw_bytes += len(raw)
        stored = zlib.compress(raw, _COMPRESSION_LEVEL)
        return self._add_to_digest(_encode_section(KIND_CHUNK, len(raw), stored))

    def end(self) -> bytes:
        """Return the final section of the file, with the totals and the SHA-256 digest."""
        body = _END_SECTION_STRUCT.pack(self._chunks, self._raw_bytes, self._digest.digest())
        return _encode_section(KIND_END, len(body), body)

    def _add_to_digest(self, data: bytes) -> bytes:
        self._digest.update(data)
        return data


class Reader:
    """Reads a snapshot file section by section, raising CorruptSnapshotError on any damage."""

    def __init__(self, name: str, read: ReadFunction) -> None:
        self._name = name
        self._read = read
        self._buffer = b""
        self._start = 0
        self._digest = hashlib.sha256()
        self._chunks = 0
        self._raw_bytes = 0

    def verify(self, size: int) -> SnapshotMeta:
        """Verify every section of the file, and that the sections end at byte ``size``."""
        meta, end = self._verify_sections()
        if end != size:
            self._raise_corrupt(end, "there is more data after the end")
        return meta

    def verify_all(self) -> tuple[SnapshotMeta, int]:
        """Verify the whole file, and return its metadata and its size (bytes)."""
        meta, end = self._verify_sections()
        if self._read(end, 1):
            self._raise_corrupt(end, "there is more data after the end")
        return meta, end

    def _verify_sections(self) -> tuple[SnapshotMeta, int]:
        meta: SnapshotMeta | None = None
        end = 0
        for section in self.sections():
            if section.kind == KIND_META:
                meta = self._decode_meta(section)
            elif section.kind == KIND_CHUNK:
                self.inflate(section)
            end = section.end
        assert meta is not None, "the sections begin with META"
        return meta, end

    def sections(self) -> Iterator[Section]:
        """Yield the META, CHUNK and END sections. END is yielded only if all checksums match."""
        self._check_start()
        section = self._read_section(_FILE_HEADER_STRUCT.size)
        if section.kind != KIND_META:
            self._raise_corrupt(section.offset, "the meta data is missing")
        yield section
        while True:
            section = self._read_section(section.end)
            if section.kind == KIND_END:
                self._check_end(section)
                yield section
                return
            if section.kind != KIND_CHUNK:
                self._raise_corrupt(section.offset, f"a section of unknown kind {section.kind}")
            self._chunks += 1
            self._raw_bytes += section.raw_length
            yield section

    def inflate(self, section: Section) -> bytes:
        """Decompress a CHUNK section, enforcing the maximum chunk size."""
        if section.raw_length > CHUNK_BYTES_MAX:
            self._raise_corrupt(
                section.offset, f"a chunk of {section.raw_length} bytes is too large"
            )
        inflater = zlib.decompressobj()
        try:
            raw = inflater.decompress(section.stored, section.raw_length + 1)
        except zlib.error as error:
            self._raise_corrupt(section.offset, f"a chunk can't be decompressed ({error})")
        if len(raw) != section.raw_length or not inflater.eof:
            self._raise_corrupt(section.offset, "a chunk does not have the length that it states")
        return raw

    def _check_start(self) -> None:
        start = self._read_exactly(0, _FILE_HEADER_STRUCT.size)
        magic, version = _FILE_HEADER_STRUCT.unpack(start)
        if magic != _MAGIC:
            self._raise_corrupt(0, "it is not a snapshot file")
        if version > FORMAT_VERSION:
            raise CorruptSnapshotError(
                self._name,
                0,
                f"format version {version} is later than {FORMAT_VERSION}, the latest that this "
                "program knows",
                NEWER_RELEASE_ADVICE,
            )
        self._digest.update(start)

    def _check_end(self, section: Section) -> None:
        expected = _END_SECTION_STRUCT.pack(self._chunks, self._raw_bytes, self._digest.digest())
        if section.stored != expected:
            self._raise_corrupt(section.offset, "the digest of the whole file differs")

    def _decode_meta(self, section: Section) -> SnapshotMeta:
        try:
            meta = _meta_decoder.decode(section.stored)
        except (msgspec.MsgspecError, ValueError) as error:
            self._raise_corrupt(section.offset, f"the meta data can't be read ({error})")
        if meta.format > FORMAT_VERSION:
            self._raise_corrupt(section.offset, f"its contents have the later format {meta.format}")
        return meta

    def _read_section(self, offset: int) -> Section:
        head = self._read_exactly(offset, _SECTION_HEADER_STRUCT.size)
        kind, raw_length, stored_length, crc = _SECTION_HEADER_STRUCT.unpack(head)
        if stored_length > META_BYTES_MAX:
            self._raise_corrupt(offset, "a section is damaged")
        body_at = offset + _SECTION_HEADER_STRUCT.size
        stored = self._read_exactly(body_at, stored_length)
        if _checksum(kind, raw_length, stored) != crc:
            self._raise_corrupt(offset, "a section is damaged")
        if kind != KIND_END:
            self._digest.update(head)
            self._digest.update(stored)
        return Section(kind, raw_length, stored, offset, body_at + stored_length)

    def _read_exactly(self, offset: int, size: int) -> bytes:
        """Read exactly ``size`` bytes at ``offset``. Offsets must not decrease between calls."""
        at = offset - self._start
        if at + size > len(self._buffer):
            self._buffer = self._read(offset, max(size, _READ_CHUNK_BYTES))
            self._start, at = offset, 0
            if len(self._buffer) < size:
                self._raise_corrupt(offset, "the file ends too early")
        return self._buffer[at : at + size]

    def _raise_corrupt(self, offset: int, problem: str) -> NoReturn:
        raise CorruptSnapshotError(self._name, offset, problem)


def _encode_section(kind: int, raw_length: int, stored: bytes) -> bytes:
    crc = _checksum(kind, raw_length, stored)
    return _SECTION_HEADER_STRUCT.pack(kind, raw_length, len(stored), crc) + stored


def _checksum(kind: int, raw_length: int, stored: bytes) -> int:
    return zlib.crc32(stored, zlib.crc32(_CHECKSUMMED_FIELDS.pack(kind, raw_length, len(stored))))
