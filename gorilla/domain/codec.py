"""The encoding of the log: batches, which nodes send to the leader, and entries.

Both are msgpack arrays. A batch has no version field, because the cluster version determines which
commands may be proposed. An entry records its format version.
"""

from collections.abc import Sequence
from typing import Final

import msgspec

from gorilla.domain.commands import ENTRY_VERSION, Batch, Entry, EntryStamp
from gorilla.domain.validation import find_validation_error

_DECODE_ERRORS: Final = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)


class FormatError(ValueError):
    """This release can't decode the bytes."""


class MalformedEntryError(FormatError):
    """The bytes are not an entry or a batch: they are damaged, truncated or in a foreign format."""


class UnknownVersionError(FormatError):
    """The bytes were written by a later version: this node has to be upgraded first."""

    def __init__(self, what: str, version: int, known: int) -> None:
        super().__init__(
            f"{what} of format version {version}; this node knows version {known}: a later release"
            " of Gorilla wrote it, start one that knows it (docs/operations/upgrading.md)"
        )
        self.version = version


class _EntryVersionPrefix(msgspec.Struct, frozen=True, array_like=True):
    """The first field of an entry of any version."""

    version: int


_encoder: Final = msgspec.msgpack.Encoder()
_batch_decoder: Final = msgspec.msgpack.Decoder(Batch)
_entry_decoder: Final = msgspec.msgpack.Decoder(Entry)
_version_decoder: Final = msgspec.msgpack.Decoder(_EntryVersionPrefix)


def encode_batch(batch: Batch) -> bytes:
    return _encoder.encode(batch)


def decode_batch(data: bytes) -> Batch:
    """Decode a whole batch from ``data``.

    Raises:
        MalformedEntryError: The bytes are not a batch.

    """
    try:
        return _batch_decoder.decode(data)
    except _DECODE_ERRORS as error:
        raise MalformedEntryError(f"not a batch: {error}") from error


def encode_entry(stamp: EntryStamp, batches: Sequence[bytes], raises_to: int = 0) -> bytes:
    """Encode an entry from already encoded batches.

    Args:
        stamp: The term and timestamps that the leader assigned to the entry.
        batches: Batches that have passed :func:`decode_batch`; anything else would produce an entry
            that no node can decode.
        raises_to: The cluster version from this entry on. With 0 the version is unchanged and the
            field is omitted, so the entry is encoded as in earlier releases.

    """
    fields = (ENTRY_VERSION, stamp, [msgspec.Raw(batch) for batch in batches])
    return _encoder.encode((*fields, raises_to) if raises_to else fields)


def decode_entry(data: bytes) -> Entry:
    """Decode a whole entry from ``data``.

    Raises:
        UnknownVersionError: The entry has another format version.
        MalformedEntryError: The bytes are not an entry.

    """
    try:
        entry = _entry_decoder.decode(data)
    except _DECODE_ERRORS as error:
        _reject_unknown_version(data)
        raise MalformedEntryError(f"not an entry: {error}") from error
    if entry.version != ENTRY_VERSION:
        raise UnknownVersionError("log entry", entry.version, ENTRY_VERSION)
    return entry


def _reject_unknown_version(data: bytes) -> None:
    """Raise :class:`UnknownVersionError` if ``data`` is an entry of another version."""
    try:
        version = _version_decoder.decode(data).version
    except _DECODE_ERRORS:
        return
    if version != ENTRY_VERSION:
        raise UnknownVersionError("log entry", version, ENTRY_VERSION)


def validate_batch(batch: Batch) -> str | None:
    """Return the validation error of ``batch``, or None if it may be proposed."""
    return find_validation_error(batch)
