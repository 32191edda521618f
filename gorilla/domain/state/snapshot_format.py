"""The encoding of snapshots. It is canonical: equal states give equal bytes on every node.

A snapshot is a sequence of frames, each a 4-byte big-endian length and a msgpack value:

1. the header: ``[magic, version, marks, counts]``, with the number of items in each section last;
2. sections of items, as many frames as needed, each item of a frame of the same kind: records by
   lock name, fencing tokens of free locks (oldest first), origins (longest idle first), their
   outcomes (by origin, in the order given), waiters (by ticket), sessions (by number), idempotency
   keys (oldest first), policies (by prefix), pauses between grants (by lock), the latest events,
   access tokens (by name), pending changes of gaps (oldest first), their gaps (by change and lock),
   policies with rules of level 3 (by prefix), lock delays (by lock),
   checkpoints (by lock), runs for labels (by lock), the work of present holds,
   policies with a limit (by prefix);
3. the trailer: a hash over everything before it.

The reader accepts the bytes in chunks of any size.

A release that does not support the cluster version rejects a snapshot only after reading all of it.
So data of later levels is written in shapes that every release of this format version can decode.
Access tokens have no such shape: a state that has any is written in format version 2, which
releases without tokens reject immediately, naming the remedy. Likewise, every state of cluster
version 3 is written in format version 3, the first with the sections and fields of level 3. Format
version 4, for cluster version 4, adds fields to waiters, checkpoints, runs and work. Format version
5 adds a slot and a number to idempotency keys, and fields to waiters, runs and schedules, and the
pauses of jobs. Format version 6 adds machines, users, descriptions and ended schedules. Format
version 7 adds the section of policies with a limit.
"""

from collections.abc import Callable, Collection, Iterable, Iterator
from hashlib import blake2b, sha256
from heapq import merge
from itertools import chain, islice, pairwise, repeat
from typing import Final, TypeVar

import msgspec
from msgspec.structs import astuple, force_setattr

from gorilla.domain.access import AccessToken
from gorilla.domain.codec import FormatError, UnknownVersionError
from gorilla.domain.commands import Policy, PolicyV3, PolicyV7
from gorilla.domain.events import Event, GapLifted, ReleaseAsked
from gorilla.domain.outcomes import Outcome, Session
from gorilla.domain.state.idempotency_keys import KeyRecord
from gorilla.domain.state.leases import LockRecord
from gorilla.domain.state.origins import Origin
from gorilla.domain.state.results import (
    Checkpoint,
    JobRun,
    RunHistory,
    RunInProgress,
    Schedule,
    Starter,
)
from gorilla.domain.state.timers import GapChange, GapEnds, LockDelay
from gorilla.domain.state.waiters import Waiter
from gorilla.domain.structs import ReplicatedStruct
from gorilla.domain.versions import NUMBERED_REQUESTS_LEVEL

SNAPSHOT_VERSION: Final = 7
"""The latest version of the format; see :attr:`FrozenTable.format_version`."""

_FORMAT_V3_FEATURE_LEVEL: Final = 3
_OLDER_FIELD_COUNTS: Final[dict[type, tuple[int, ...]]] = {
    Waiter: (17, 17, 20, 22, 25),
    Checkpoint: (5, 5, 5, 6, 6),
    RunHistory: (4, 4, 4, 7, 9),
    JobRun: (7, 7, 7, 10, 12),
    Schedule: (8, 8, 8, 8, 12),
    Starter: (0, 0, 0, 0, 6),
    RunInProgress: (3, 3, 3, 5, 5),
}
"""Number of fields of each struct in format versions 1, 2, …; later formats have all its fields."""
_FIRST_FORMAT_WITH_ALL_FIELDS: Final = 1 + max(map(len, _OLDER_FIELD_COUNTS.values()))
_MAGIC: Final = "gorilla-table"
_CHUNK_BYTES: Final = 256 * 1024
_ITEMS_BETWEEN_PAUSES: Final = 1_000
_PIECE_BYTES_MAX: Final = 1024 * 1024
"""The largest piece that the file of a local snapshot takes."""
_FRAME_BYTES_MAX: Final = 4 * 1024 * 1024
"""An item is in one frame, and a job with all its machines and users can exceed 2 MiB."""
_LENGTH_BYTES: Final = 4
_DECODE_ERRORS: Final = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)

_Item = TypeVar("_Item")


class MalformedSnapshotError(FormatError):
    """The bytes are damaged, truncated or not a snapshot. No part of them may be used."""


class StateScalars(ReplicatedStruct, frozen=True, gc=True):
    """The scalar fields of the state; :class:`LockTable` describes them."""

    term: int
    now_ms: int
    wall_offset_ms: int
    fencing_counter: int
    event_counter: int
    hold_until_ms: int
    chain: bytes
    cluster_version: int = 1
    members_index: int = 0
    session_counter: int = 0
    members: tuple[str, ...] = ()


class _Preamble(msgspec.Struct, frozen=True, array_like=True):
    """The first fields of the header in every version."""

    magic: str
    version: int


class _Header(ReplicatedStruct, frozen=True, gc=True):
    magic: str
    version: int
    marks: StateScalars
    counts: tuple[int, ...]
    """Item counts of the sections. Later sections are missing in a snapshot of an earlier build."""


class _OriginItem(ReplicatedStruct, frozen=True, gc=True):
    """An origin as stored in a snapshot; ``outcomes`` is the number of its outcomes."""

    origin: str
    confirmed: int
    used_ms: int
    outcomes: int


_FencingTokenItem = tuple[str, int]
_OutcomeItem = tuple[int, Outcome]
_GapItem = tuple[str, int]

_encoder: Final = msgspec.msgpack.Encoder()
_preamble_decoder: Final = msgspec.msgpack.Decoder(_Preamble)
_header_decoder: Final = msgspec.msgpack.Decoder(_Header)
_records_decoder: Final = msgspec.msgpack.Decoder(list[LockRecord])
_fencing_tokens_decoder: Final = msgspec.msgpack.Decoder(list[_FencingTokenItem])
_origins_decoder: Final = msgspec.msgpack.Decoder(list[_OriginItem])
_outcomes_decoder: Final = msgspec.msgpack.Decoder(list[_OutcomeItem])
_waiters_decoder: Final = msgspec.msgpack.Decoder(list[Waiter])
_sessions_decoder: Final = msgspec.msgpack.Decoder(list[Session])
_keys_decoder: Final = msgspec.msgpack.Decoder(list[KeyRecord])
_policies_decoder: Final = msgspec.msgpack.Decoder(list[Policy])
_policies_v3_decoder: Final = msgspec.msgpack.Decoder(list[PolicyV3])
_policies_v7_decoder: Final = msgspec.msgpack.Decoder(list[PolicyV7])
_delays_decoder: Final = msgspec.msgpack.Decoder(list[LockDelay])
_gaps_decoder: Final = msgspec.msgpack.Decoder(list[_GapItem])
_events_decoder: Final = msgspec.msgpack.Decoder(list[Event])
_access_decoder: Final = msgspec.msgpack.Decoder(list[AccessToken])
_gap_changes_decoder: Final = msgspec.msgpack.Decoder(list[tuple[GapChange, int]])
_checkpoints_decoder: Final = msgspec.msgpack.Decoder(list[Checkpoint])
_runs_decoder: Final = msgspec.msgpack.Decoder(list[RunHistory])
_runs_in_progress_decoder: Final = msgspec.msgpack.Decoder(list[RunInProgress])
_trailer_decoder: Final = msgspec.msgpack.Decoder(bytes)


class FrozenTable(msgspec.Struct, frozen=True, kw_only=True):
    """The whole state at one moment, independent of later changes to its table."""

    marks: StateScalars
    records: Collection[LockRecord]
    """The records of locks in use, in order."""
    fencing_tokens: list[tuple[str, int]]
    origins: list[tuple[str, Origin]]
    waiters: list[Waiter] = []
    sessions: list[Session] = []
    keys: list[KeyRecord] = []
    policies: list[Policy] = []
    cooling: GapEnds = ()
    """For each lock in a gap between grants: the cluster time at which the gap ends."""
    events: list[Event] = []
    """The latest events, the oldest first."""
    access: list[AccessToken] = []
    """The access tokens in order of their names."""
    gap_changes: list[tuple[GapChange, GapEnds]] = []
    """Pending policy changes, each with the gaps to which it and all later changes have yet to be
    applied."""
    delays: Collection[LockDelay] = ()
    checkpoints: Collection[Checkpoint] = ()
    runs: Collection[RunHistory] = ()
    work: list[RunInProgress] = []

    @property
    def format_version(self) -> int:
        """The version of the format that this state is written in."""
        if self.marks.cluster_version >= _FORMAT_V3_FEATURE_LEVEL:
            return min(self.marks.cluster_version, SNAPSHOT_VERSION)
        return 2 if self.access else 1

    def chunks(self) -> Iterator[bytes]:
        """Yield the canonical encoding in pieces of about 256 KiB, and never above 1 MiB."""
        return (chunk for chunk in self.steps() if chunk is not None)

    def steps(self) -> Iterator[bytes | None]:
        """Like :meth:`chunks`, but also yield None after every millisecond or two of work."""
        running = blake2b(digest_size=32)
        for chunk in chain([self._encode_header()], *self._encode_sections()):
            if chunk is None:
                yield None
                continue
            framed = _add_length_prefix(chunk)
            running.update(framed)
            for start in range(0, len(framed), _PIECE_BYTES_MAX):
                yield framed[start : start + _PIECE_BYTES_MAX]
        yield _add_length_prefix(_encoder.encode(running.digest()))

    def digest(self) -> str:
        """Return the SHA-256 of the encoding, in hex: equal for equal states."""
        running = sha256()
        for chunk in self.chunks():
            running.update(chunk)
        return running.hexdigest()

    def _encode_header(self) -> bytes:
        counts: tuple[int, ...] = (
            len(self.records),
            len(self.fencing_tokens),
            len(self.origins),
            sum(len(origin.outcomes) for _, origin in self.origins),
            len(self.waiters),
            len(self.sessions),
            len(self.keys),
            len(self._policies_of_type(Policy)),
            len(self.cooling),
            len(self.events),
        )
        added_by_version: dict[int, tuple[int, ...]] = {
            2: (len(self.access),),
            3: (
                len(self.gap_changes),
                len(self._policies_of_type(PolicyV3)),
                len(self.delays),
                len(self.checkpoints),
                len(self.runs),
                len(self.work),
            ),
            7: (len(self._policies_of_type(PolicyV7)),),
        }
        for version, added in added_by_version.items():
            if version <= self.format_version:
                counts += added
        return _encoder.encode((_MAGIC, self.format_version, self.marks, counts))

    def _policies_of_type(self, kind: type[Policy]) -> list[Policy]:
        return [policy for policy in self.policies if type(policy) is kind]

    def _encode_sections(self) -> Iterator[Iterator[bytes | None]]:
        yield _encode_items(self.records)
        yield _encode_items(self.fencing_tokens)
        yield _encode_items(
            _OriginItem(name, origin.confirmed, origin.used_ms, len(origin.outcomes))
            for name, origin in self.origins
        )
        yield _encode_items(item for _, origin in self.origins for item in origin.outcomes.items())
        is_v3 = self.marks.cluster_version >= _FORMAT_V3_FEATURE_LEVEL
        yield self._encode_versioned_items(self.waiters)
        yield _encode_items(self.sessions)
        has_slots = self.marks.cluster_version >= NUMBERED_REQUESTS_LEVEL
        yield _encode_items(self.keys if has_slots else (astuple(one)[:-2] for one in self.keys))
        yield _encode_items(self._policies_of_type(Policy))
        yield _encode_sorted_items(self.cooling)
        yield _encode_items(map(_to_stored_event, self.events))
        yield _encode_items(self.access if is_v3 else (astuple(one)[:-1] for one in self.access))
        yield _encode_items((change, len(gaps)) for change, gaps in self.gap_changes)
        yield from (_encode_sorted_items(gaps) for _, gaps in self.gap_changes)
        yield _encode_items(self._policies_of_type(PolicyV3))
        yield _encode_sorted_items(self.delays)
        yield self._encode_versioned_items(self.checkpoints)
        yield self._encode_versioned_items(self.runs)
        yield self._encode_versioned_items(self.work)
        yield _encode_items(self._policies_of_type(PolicyV7))

    def _encode_versioned_items(self, items: Iterable[ReplicatedStruct]) -> Iterator[bytes | None]:
        """Like :func:`_encode_items`, but without the fields of later format versions."""
        version = self.format_version
        if version >= _FIRST_FORMAT_WITH_ALL_FIELDS:
            return _encode_items(items)
        return _encode_items(_fields_for_older_format(item, version) for item in items)


def _fields_for_older_format(item: ReplicatedStruct, version: int) -> tuple[object, ...]:
    fields = astuple(item)
    if isinstance(item, RunHistory):
        done, undone, schedules = (
            [_fields_for_older_format(one, version) for one in part]
            for part in (item.done, item.undone, item.schedules)
        )
        last = item.last and _fields_for_older_format(item.last, version)
        fields = (*fields[:2], done, last, undone, schedules, *fields[6:])
    elif isinstance(item, Schedule):
        starters = [_fields_for_older_format(starter, version) for starter in item.starters]
        fields = (*fields[:11], starters, *fields[12:])
    counts = _OLDER_FIELD_COUNTS[type(item)]
    return fields if version > len(counts) else fields[: counts[version - 1]]


def decode_snapshot(chunks: Iterable[bytes]) -> FrozenTable:
    """Decode a whole state from ``chunks``.

    Raises:
        UnknownVersionError: The snapshot has a later format version.
        MalformedSnapshotError: The bytes are truncated, damaged, or not a snapshot.

    """
    try:
        return _SnapshotDecoder(chunks).decode_table()
    except _DECODE_ERRORS as error:
        raise MalformedSnapshotError(f"not a snapshot: {error}") from error


def _add_length_prefix(payload: bytes) -> bytes:
    return len(payload).to_bytes(_LENGTH_BYTES, "big") + payload


def _encode_items(items: Iterable[object]) -> Iterator[bytes | None]:
    """Yield the items as msgpack arrays of at most one chunk, and None where work may pause."""
    pending: list[bytes] = []
    size = 0
    for number, item in enumerate(items, 1):
        encoded = _encoder.encode(item)
        if pending and size + len(encoded) > _CHUNK_BYTES:
            yield _encode_array(pending)
            pending, size = [], 0
        pending.append(encoded)
        size += len(encoded)
        if number % _ITEMS_BETWEEN_PAUSES == 0:
            yield None
    if pending:
        yield _encode_array(pending)


def _encode_sorted_items(items: GapEnds | Collection[LockDelay]) -> Iterator[bytes | None]:
    """Like :func:`_encode_items`, but sorted by lock, incrementally to avoid a long pause."""
    rest, runs = iter(items), []
    while run := sorted(islice(rest, _ITEMS_BETWEEN_PAUSES)):
        runs.append(run)
        yield None
    yield from _encode_items(merge(*runs))


def _encode_array(encoded: list[bytes]) -> bytes:
    """Return the msgpack array of encoded items."""
    count = len(encoded)
    if count < 1 << 4:
        head = bytes((0x90 | count,))
    elif count < 1 << 16:
        head = b"\xdc" + count.to_bytes(2, "big")
    else:
        head = b"\xdd" + count.to_bytes(4, "big")
    return head + b"".join(encoded)


class _SnapshotDecoder:
    """A snapshot decoder that accepts the bytes in chunks of any size."""

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._chunks = iter(chunks)
        self._buffer = bytearray()
        self._running = blake2b(digest_size=32)

    def decode_table(self) -> FrozenTable:
        header = self._read_header()
        counts = chain(header.counts, repeat(0))
        records = self._read_section(_records_decoder, next(counts), _deduplicate_values)
        fencing_tokens = self._read_section(_fencing_tokens_decoder, next(counts))
        origins = self._read_section(_origins_decoder, next(counts))
        outcomes = self._read_section(_outcomes_decoder, next(counts))
        waiters = self._read_section(_waiters_decoder, next(counts))
        sessions = self._read_section(_sessions_decoder, next(counts))
        keys = self._read_section(_keys_decoder, next(counts))
        policies = self._read_section(_policies_decoder, next(counts))
        cooling = self._read_section(_gaps_decoder, next(counts))
        events = self._read_section(_events_decoder, next(counts))
        access = self._read_section(_access_decoder, next(counts))
        gap_changes: list[tuple[GapChange, GapEnds]] = [
            (change, self._read_section(_gaps_decoder, count))
            for change, count in self._read_section(_gap_changes_decoder, next(counts))
        ]
        policies_v3 = self._read_section(_policies_v3_decoder, next(counts))
        delays = self._read_section(_delays_decoder, next(counts))
        checkpoints = self._read_section(_checkpoints_decoder, next(counts))
        runs = self._read_section(_runs_decoder, next(counts))
        work = self._read_section(_runs_in_progress_decoder, next(counts))
        policies_v7 = self._read_section(_policies_v7_decoder, next(counts))
        self._verify_trailer()
        by_lock: tuple[Iterable[LockRecord | Checkpoint | RunHistory], ...] = (
            records,
            checkpoints,
            runs,
        )
        if not all(one.lock < then.lock for items in by_lock for one, then in pairwise(items)):
            raise MalformedSnapshotError("the locks are not in order")
        if not all(record.holders for record in records):
            raise MalformedSnapshotError("a lock in use has no holder")
        return FrozenTable(
            marks=header.marks,
            records=records,
            fencing_tokens=fencing_tokens,
            origins=_attach_outcomes(origins, outcomes),
            waiters=waiters,
            sessions=sessions,
            keys=keys,
            policies=sorted(
                [*policies, *policies_v3, *policies_v7], key=lambda policy: policy.prefix
            ),
            cooling=cooling,
            events=[_from_stored_event(event) for event in events],
            access=access,
            gap_changes=gap_changes,
            delays=delays,
            checkpoints=checkpoints,
            runs=runs,
            work=work,
        )

    def _read_header(self) -> _Header:
        frame = self._read_frame()
        preamble = _preamble_decoder.decode(frame)
        if preamble.magic != _MAGIC:
            raise MalformedSnapshotError("not a snapshot of a lock table")
        if not 1 <= preamble.version <= SNAPSHOT_VERSION:
            raise UnknownVersionError("snapshot", preamble.version, SNAPSHOT_VERSION)
        return _header_decoder.decode(frame)

    def _read_section(
        self,
        decoder: "msgspec.msgpack.Decoder[list[_Item]]",
        count: int,
        on_decoded: Callable[[list[_Item]], None] = lambda _items: None,
    ) -> list[_Item]:
        items: list[_Item] = []
        while len(items) < count:
            decoded = decoder.decode(self._read_frame())
            on_decoded(decoded)
            items += decoded
        if len(items) != count:
            raise MalformedSnapshotError("a section is longer than the header says")
        return items

    def _verify_trailer(self) -> None:
        expected = self._running.digest()
        if _trailer_decoder.decode(self._read_frame()) != expected:
            raise MalformedSnapshotError("the snapshot is damaged: its hash does not match")
        if self._buffer or any(self._chunks):
            raise MalformedSnapshotError("bytes after the end of the snapshot")

    def _read_frame(self) -> bytes:
        length = int.from_bytes(self._read_bytes(_LENGTH_BYTES), "big")
        if length > _FRAME_BYTES_MAX:
            raise MalformedSnapshotError("a frame is longer than any that is ever written")
        payload = self._read_bytes(length)
        self._running.update(_add_length_prefix(payload))
        return payload

    def _read_bytes(self, size: int) -> bytes:
        while len(self._buffer) < size:
            chunk = next(self._chunks, None)
            if chunk is None:
                raise MalformedSnapshotError("the snapshot is cut short")
            self._buffer += chunk
        taken = bytes(self._buffer[:size])
        del self._buffer[:size]
        return taken


def _deduplicate_values(records: list[LockRecord]) -> None:
    """Deduplicate equal values in decoded records, as in a table that granted the leases itself.

    The freed memory is reused for the records that are decoded next.
    """
    moments: dict[int, int] = {}
    for record in records:
        for lease in record.holders:
            force_setattr(lease, "lock", record.lock)
            if lease.fencing_token == record.largest_fencing_token:
                force_setattr(lease, "fencing_token", record.largest_fencing_token)
            for name in ("ttl_ms", "granted_ms", "created_wall_ms", "updated_wall_ms"):
                value = getattr(lease, name)
                force_setattr(lease, name, moments.setdefault(value, value))


def _to_stored_event(event: Event) -> Event:
    """Make an event decodable at level 1: store ``GapLifted`` as a holderless release request."""
    if not isinstance(event, GapLifted):
        return event
    fields = (event.number, event.now_ms, event.wall_ms, event.lock)
    return ReleaseAsked(*fields, "", event.fencing_token, event.holder, event.reason)


def _from_stored_event(event: Event) -> Event:
    """Reverse :func:`_to_stored_event`."""
    if not isinstance(event, ReleaseAsked) or event.holder:
        return event
    fields = (event.number, event.now_ms, event.wall_ms, event.lock)
    return GapLifted(*fields, event.by, event.fencing_token, event.reason)


def _attach_outcomes(
    origins: list[_OriginItem], outcomes: list[_OutcomeItem]
) -> list[tuple[str, Origin]]:
    """Return the origins with their outcomes, which are stored in the order of the origins."""
    if sum(origin.outcomes for origin in origins) != len(outcomes):
        raise MalformedSnapshotError("the outcomes are not those that the origins have")
    remaining = iter(outcomes)
    return [
        (item.origin, Origin(item.confirmed, item.used_ms, dict(islice(remaining, item.outcomes))))
        for item in origins
    ]
