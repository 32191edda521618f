"""The encoding of the log: round trips, golden bytes, malformed input and validation."""

import msgspec
import pytest
from hypothesis import given, settings, strategies as st
from msgspec.structs import replace

from gorilla.domain import codec, limits
from gorilla.domain.codec import MalformedEntryError, UnknownVersionError
from gorilla.domain.commands import (
    ENTRY_VERSION,
    Acquire,
    AcquireAll,
    AcquireV4,
    Batch,
    ClaimTurn,
    Command,
    DueTime,
    Entry,
    EntryStamp,
    IdempotentCommand,
    Policy,
    Release,
    ReleaseAfterFailure,
    Renew,
    SetPolicy,
)
from gorilla.domain.table import LockTable
from gorilla.domain.validation import is_plain_batch
from tests.support.domain.builders import acquire, batch, over_the_wire, release, reloaded, renew
from tests.support.selection import examples

GOLDEN_ENTRY = Entry(
    1,
    EntryStamp(7, 1_000, 1_700_000_000_000),
    (
        Batch(
            "n1",
            4,
            True,
            (
                (5, Acquire("db", "ann", 30_000, "s1", b'["x"]')),
                (6, Renew("db", "s1", "s2", 60_000)),
                (7, Renew("db", "s2", "s3", 60_000, "ann")),
                (8, Release("db", "s3")),
            ),
        ),
        Batch("é", 0, False, ()),
    ),
)
EARLIER_BYTES = bytes.fromhex(
    "93019307cd03e8cf0000018bcfe568009294a26e3104c39492059601a26462a3616e6ecd7530a27331c4055b"
    "2278225d92069603a26462a27331a27332cdea60c092079603a26462a27332a27333cdea60a3616e6e920893"
    "02a26462a2733394a2c3a900c290"
)
"""The same entry by a build without modes, waits and sessions: fields that it lacks are absent."""

GOLDEN_BYTES = bytes.fromhex(
    "93019307cd03e8cf0000018bcfe568009294a26e3104c39492059a01a26462a3616e6ecd7530a27331c4055b"
    "2278225d0100a0a092069603a26462a27331a27332cdea60c092079603a26462a27332a27333cdea60a3616e"
    "6e92089302a26462a2733394a2c3a900c290"
)

text = st.text(max_size=20)
number = st.integers(-(1 << 63), (1 << 64) - 1)
commands = st.one_of(
    st.builds(Acquire, text, text, number, text, st.binary(max_size=20)),
    st.builds(Release, text, text),
    st.builds(Renew, text, text, text, number, st.none() | text),
)
numbered = st.lists(st.tuples(number, commands), max_size=5).map(tuple)
batches = st.builds(Batch, text, number, st.booleans(), numbered)
entries = st.builds(
    Entry,
    st.just(ENTRY_VERSION),
    st.builds(EntryStamp, number, number, number),
    st.lists(batches, max_size=3).map(tuple),
)


def test_the_bytes_of_an_entry_of_version_1_never_change():
    joined = codec.encode_entry(
        GOLDEN_ENTRY.stamp, [codec.encode_batch(each) for each in GOLDEN_ENTRY.batches]
    )

    assert joined.hex() == GOLDEN_BYTES.hex()
    assert codec.decode_entry(GOLDEN_BYTES) == GOLDEN_ENTRY
    assert codec.decode_entry(EARLIER_BYTES) == GOLDEN_ENTRY


@settings(max_examples=examples(50))
@given(entries)
def test_an_entry_survives_an_encoding_round_trip(entry: Entry):
    assert over_the_wire(entry) == entry


@settings(max_examples=examples(50))
@given(batches)
def test_a_batch_survives_an_encoding_round_trip(asked: Batch):
    assert codec.decode_batch(codec.encode_batch(asked)) == asked


@settings(max_examples=examples(50))
@given(entries)
def test_joining_encoded_batches_equals_encoding_the_whole_entry(entry: Entry):
    parts = [codec.encode_batch(each) for each in entry.batches]

    raising = msgspec.structs.replace(entry, raises_to=2)
    assert codec.encode_entry(entry.stamp, parts, 2) == msgspec.msgpack.encode(raising)


@settings(max_examples=examples(40))
@given(st.lists(entries, max_size=6))
def test_any_decodable_entry_applies_without_error_and_leaves_a_loadable_state(
    log: list[Entry],
):
    table = LockTable()
    for entry in log:
        table.apply(entry)

    assert reloaded(table).digest() == table.digest()


@given(st.integers(0, len(GOLDEN_BYTES) - 1))
def test_a_truncated_entry_is_malformed(size: int):
    with pytest.raises(MalformedEntryError):
        codec.decode_entry(GOLDEN_BYTES[:size])


@given(st.binary(max_size=40) | st.binary(max_size=40).map(lambda tail: b"\x93\x01" + tail))
def test_arbitrary_bytes_either_decode_or_raise_a_format_error(data: bytes):
    for decode in (codec.decode_entry, codec.decode_batch):
        try:
            decoded = decode(data)
        except codec.FormatError:
            continue
        assert isinstance(decoded, Entry | Batch)


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\xc0",
        GOLDEN_BYTES + b"\x00",
        b"\x94" + GOLDEN_BYTES[1:] + b"\xc0",
        b"\x91" * 100_000,
        GOLDEN_BYTES.replace(b"\xa3ann", b"\xa3a\xffn"),
        b"\x93\x01" + b"\x91" * 100_000 + b"\xc0",
    ],
    ids=["empty", "nil", "trailing", "one field more", "deep", "not utf-8", "deep inside"],
)
def test_damaged_entries_are_malformed(data: bytes):
    with pytest.raises(MalformedEntryError):
        codec.decode_entry(data)


@pytest.mark.parametrize("data", [b"", b"\xc0", b"\x90", GOLDEN_BYTES, b"\x94\xa1\xff\x00\xc3\x90"])
def test_damaged_batches_are_malformed(data: bytes):
    with pytest.raises(MalformedEntryError):
        codec.decode_batch(data)


def test_a_command_with_a_field_that_this_version_does_not_know_is_malformed():
    longer = msgspec.msgpack.encode(["n1", 0, True, [[1, [2, "db", "s1", "new"]]]])

    with pytest.raises(MalformedEntryError, match="at most length"):
        codec.decode_batch(longer)


@pytest.mark.parametrize("fields", [[], [[1, 2, 3], []], ["another", "shape", 3, 4]])
def test_an_entry_of_another_version_raises_unknown_version_whatever_its_shape(fields: list):
    data = msgspec.msgpack.encode([ENTRY_VERSION + 1, *fields])

    with pytest.raises(UnknownVersionError, match="version 2; this node knows version 1") as caught:
        codec.decode_entry(data)

    assert caught.value.version == 2


@pytest.mark.parametrize(
    "command",
    [
        acquire(
            "x" * 255, "x" * 255, limits.TTL_MS_MAX, "x" * 64, b"x" * limits.METADATA_BYTES_MAX
        ),
        acquire("é" * 255, ttl_ms=1),
        release("x" * 255, "x" * 64),
        renew("x", "x", "x" * 64, 1, "x" * 255),
        renew(holder=None),
    ],
)
def test_commands_within_the_limits_are_valid(command: Command):
    assert codec.validate_batch(batch((1, command), origin="n" * 128)) is None
    assert is_plain_batch(codec.encode_batch(batch((1, command), origin="n" * 128)))


@pytest.mark.parametrize(
    ("command", "field", "limit"),
    [
        (acquire(lock=""), "lock", ">= 1"),
        (acquire(lock="x" * 256), "lock", "<= 255"),
        (acquire(holder=""), "holder", ">= 1"),
        (acquire(holder="x" * 537), "holder", "<= 536"),
        (acquire(secret=""), "secret", ">= 1"),
        (acquire(metadata=b"x" * (limits.METADATA_BYTES_MAX + 1)), "metadata", "<= 4098"),
        (acquire(ttl_ms=limits.TTL_MS_MAX + 1), "ttl_ms", f"<= {limits.TTL_MS_MAX}"),
        (replace(acquire(), slots=-1), "slots", ">= 0"),
        (replace(acquire(), wait_ms=limits.WAIT_MS_MAX + 1), "wait_ms", f"<= {limits.WAIT_MS_MAX}"),
        (replace(acquire(), session="x" * 65), "session", "<= 64"),
        (replace(acquire(), reason="x" * 256), "reason", "<= 255"),
        (ClaimTurn(1, ""), "secret", ">= 1"),
        (IdempotentCommand("", b"f", release()), "key", ">= 1"),
        (IdempotentCommand("k", b"", release()), "fingerprint", ">= 1"),
        (IdempotentCommand("k", b"f", release(lock="")), "command.lock", ">= 1"),
        (release(lock=""), "lock", ">= 1"),
        (release(secret="x" * 65), "secret", "<= 64"),
        (renew(new_secret=""), "new_secret", ">= 1"),
        (renew(ttl_ms=-1), "ttl_ms", ">= 1"),
        (renew(holder=""), "holder", ">= 1"),
        (SetPolicy(Policy("p", owners=("a", ""))), "policy.owners[1]", ">= 1"),
    ],
)
def test_the_error_for_an_invalid_command_names_the_field_and_its_limit(
    command: Command, field: str, limit: str
):
    invalid = batch((1, release()), (2, command))

    error = codec.validate_batch(invalid) or ""

    assert error.startswith(f"Batch.commands[1][1].{field}: ")
    assert error.endswith(limit)
    assert not is_plain_batch(codec.encode_batch(invalid))


@pytest.mark.parametrize(
    ("command", "error"),
    [
        (acquire(ttl_ms=0), "ttl_ms must not be 0 without a session"),
        (IdempotentCommand("k", b"f", acquire(ttl_ms=0)), "ttl_ms must not be 0 without a session"),
        (AcquireAll(("a", "a"), "ann", 1, "s"), "locks must be distinct"),
        (AcquireV4(("a", "a"), "ann", 1, "s"), "locks must be distinct"),
        (
            AcquireV4(("a", "b"), "ann", 1, "s", once_for="x"),
            "a label needs an exclusive lock, or a group of them",
        ),
        (
            AcquireV4(
                ("a",), "ann", 1, "s", once_for="x", due=DueTime("0 * * * *", "UTC", 0, 1, 1, 0)
            ),
            "the label must name the schedule",
        ),
    ],
)
def test_a_command_with_inconsistent_fields_is_invalid(command: Command, error: str):
    invalid = batch((1, release()), (2, command))

    assert codec.validate_batch(invalid) == f"command 2: {error}"
    assert not is_plain_batch(codec.encode_batch(invalid))


@pytest.mark.parametrize(
    ("invalid", "error"),
    [
        (batch(origin=""), "Batch.origin: Expected `str` of length >= 1"),
        (batch(confirmed=-1), "Batch.confirmed: Expected `int` >= 0"),
        (batch((0, release())), "Batch.commands[0][0]: Expected `int` >= 1"),
        (
            batch(*((i, release()) for i in range(1, limits.COMMANDS_PER_BATCH_MAX + 2))),
            "Batch.commands: Expected `array` of length <= 4096",
        ),
    ],
)
def test_the_error_for_an_invalid_batch_names_the_field_and_its_limit(invalid: Batch, error: str):
    assert codec.validate_batch(invalid) == error
    assert not is_plain_batch(codec.encode_batch(invalid))


def test_batch_with_a_later_version_command_or_trailing_bytes_skips_the_fast_path():
    later = ReleaseAfterFailure("db", "s1")

    assert not is_plain_batch(codec.encode_batch(batch((1, later))))
    assert not is_plain_batch(codec.encode_batch(batch((1, IdempotentCommand("k", b"f", later)))))
    assert not is_plain_batch(codec.encode_batch(batch((1, release()))) + b"\0")
