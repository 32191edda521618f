"""Packed snapshots round-trip chunk by chunk, and any corruption is detected."""

import hashlib
import os
import zlib

import pytest
from hypothesis import given, strategies as st

from gorilla.service.snapshots.packing import (
    CHUNK_BYTES_MAX,
    FORMAT_VERSION,
    PIECE_BYTES_MAX,
    PackingError,
    pack,
    pack_chunks,
    unpack,
)
from tests.support.service.archive import ListedState

VERSION = FORMAT_VERSION


async def packed_pieces(*chunks: bytes) -> tuple[bytes, ...]:
    return (await pack(ListedState(chunks))).pieces


@given(st.lists(st.binary(max_size=500), max_size=8))
async def test_snapshot_chunks_round_trip_through_packing(chunks):
    packed = await pack(ListedState(chunks))

    assert list(unpack(packed.format_version, packed.pieces)) == chunks
    assert packed.digest == hashlib.sha256(b"".join(packed.pieces)).hexdigest()
    assert packed.size_bytes == sum(map(len, packed.pieces))


async def test_synchronous_and_asynchronous_packing_give_the_same_bytes():
    chunks = [b"one", b"", os.urandom(1_000)]

    assert pack_chunks(chunks) == await pack(ListedState(chunks))


async def test_packed_pieces_do_not_exceed_the_database_row_size_limit():
    chunks = [os.urandom(700_000) for _ in range(25)]

    pieces = await packed_pieces(*chunks)

    assert [len(piece) for piece in pieces[:-1]] == [PIECE_BYTES_MAX] * 2
    assert 0 < len(pieces[-1]) <= PIECE_BYTES_MAX
    assert list(unpack(VERSION, pieces)) == chunks


async def test_unpacking_does_not_depend_on_piece_boundaries():
    (whole,) = await packed_pieces(b"one", b"two")

    assert list(unpack(VERSION, [whole[:3], b"", whole[3:]])) == [b"one", b"two"]


async def test_a_snapshot_cut_at_any_byte_is_refused():
    (whole,) = await packed_pieces(b"one", os.urandom(50))

    for size in range(len(whole)):
        with pytest.raises(PackingError):
            list(unpack(VERSION, [whole[:size]]))


@pytest.mark.parametrize(
    ("stream", "reason"),
    [
        (b"no zlib stream", "can't be decompressed"),
        (zlib.compress(b"\0\0\0\5half"), "ends in the middle"),
        (zlib.compress(b"") + b"more", "has bytes after its end"),
        (zlib.compress((CHUNK_BYTES_MAX + 1).to_bytes(4, "big")), "is damaged"),
    ],
)
def test_corrupt_stream_is_refused_with_a_one_line_message(stream, reason):
    with pytest.raises(PackingError, match=reason) as refused:
        list(unpack(VERSION, [stream]))

    assert "\n" not in str(refused.value)


def test_unknown_format_version_is_refused_with_a_remedy():
    with pytest.raises(PackingError, match="restore with the release that stored it"):
        list(unpack(VERSION + 1, []))
