"""Stores the first outcome of each idempotency key for the promised retention time.

A *plain* key has a record of its own. A *numbered* key ends with a slot and a number, and only the
slot's highest number has a record (docs/adr/0033-numbered-requests.md).
"""

import re
from collections import OrderedDict
from collections.abc import Iterable
from typing import Final

import msgspec

from gorilla.domain.holders import HOLDER_PART_SEPARATOR
from gorilla.domain.limits import IDENTITY_KEYS_PER_FREE_KEY, KEY_BYTES_RESERVE_DIVISOR, Bounds
from gorilla.domain.outcomes import (
    InRestoreHoldOff,
    LimitReached,
    OriginForgotten,
    Queued,
    UnreplayedOutcome,
)
from gorilla.domain.structs import ReplicatedStruct
from gorilla.domain.versions import KEY_EXPIRY_LEVEL, NUMBERED_REQUESTS_LEVEL

UNSTORED_OUTCOMES = (OriginForgotten, LimitReached, InRestoreHoldOff)
"""Outcomes that are not stored: nothing was done, and the same request may be retried."""

_encode: Final = msgspec.msgpack.Encoder().encode

_find_slot_and_number: Final = re.compile(r";slot=([\w-]{16,64});seq=(\d{1,15})\Z", re.ASCII).search

REQUEST_DIGEST_BYTES: Final = 16
"""Size of the request's digest in a fingerprint; a digest of the caller's identity may follow."""

_LARGE_PART_MIN: Final = 0.05
"""The part of the table from which an identity is reported as a cause of its filling."""

_GRANT_OVERHEAD_BYTES: Final = 256
"""Encoded size of a grant, excluding the fields copied from its request."""


class KeyRecord(ReplicatedStruct, frozen=True):
    """An idempotency key, with the fingerprint and the outcome of its request."""

    key: str
    fingerprint: bytes
    outcome: UnreplayedOutcome | None
    """The request's outcome, which is ``Queued`` while the request waits. None in a slot whose
    request did nothing, and may be retried."""
    at_ms: int
    """Cluster time at which the outcome was stored."""
    size: int = 0
    """Encoded size of the outcome; for a waiting request, the largest size that its grant may
    have."""
    # The following fields were added in cluster version 5.
    slot: str = ""
    """The name under which a numbered key is stored, or empty for a plain key."""
    number: int = 0


def is_same_request(stored_fingerprint: bytes, new_fingerprint: bytes) -> bool:
    """Return whether two fingerprints are of the same request by the same caller.

    While access control is being turned on or off, only one of two attempts may have an identity.
    """
    if len(stored_fingerprint) == len(new_fingerprint):
        return stored_fingerprint == new_fingerprint
    shorter, longer = sorted((stored_fingerprint, new_fingerprint), key=len)
    return len(shorter) == REQUEST_DIGEST_BYTES and longer.startswith(shorter)


def scope_to_identity(name: str, identity: bytes) -> str:
    """Return the name under which a key or slot is stored if another identity already uses it."""
    return f"{name}{HOLDER_PART_SEPARATOR}{identity.hex()}"


class _IdentityUsage(msgspec.Struct, gc=False):
    count: int = 0
    size: int = 0


_NO_USAGE: Final = _IdentityUsage()


class IdempotencyKeyStore:
    """The keys and slots in order of use. They expire by age, and are never evicted for room.

    Attributes:
        expires_incrementally: If true, expired keys are ignored until :meth:`remove_expired`
            removes them, a few at a time. Otherwise :meth:`find` removes all of them.

    """

    def __init__(self, bounds: Bounds, records: Iterable[KeyRecord] = ()) -> None:
        """Index ``records``, which must be in order of use, oldest first."""
        self._bounds = bounds
        self.expires_incrementally = self._has_slots = False
        self._records: OrderedDict[str, KeyRecord] = OrderedDict()
        self._bytes = 0
        self._usage: dict[bytes, _IdentityUsage] = {}
        """The records of each identity, by its digest."""
        for record in records:
            self._records[record.slot or record.key] = record
            self._bytes += record.size
            self._count_for_identity(record, 1)

    def __len__(self) -> int:
        return len(self._records)

    @property
    def stored_bytes(self) -> int:
        """Encoded size of all outcomes."""
        return self._bytes

    def set_cluster_version(self, cluster_version: int) -> None:
        self.expires_incrementally = cluster_version >= KEY_EXPIRY_LEVEL
        self._has_slots = cluster_version >= NUMBERED_REQUESTS_LEVEL

    def capacity_refusal(
        self, fingerprint: bytes = b"", *, is_slot_in_use: bool = False
    ) -> LimitReached | None:
        """Return a refusal if the table or the caller's share has no room for an outcome, or None.

        A slot that is in use needs no further record, and has some bytes in reserve.
        """
        bytes_max = self._bounds.keys_bytes
        if is_slot_in_use:
            if 2 * self._bytes < bytes_max:
                return None  # the common case: no share can be full
            bytes_max += bytes_max // KEY_BYTES_RESERVE_DIVISOR
        own = _NO_USAGE
        if self._usage and self._has_slots:
            own = self._usage.get(fingerprint[REQUEST_DIGEST_BYTES:], own)
        if not is_slot_in_use and own.count >= IDENTITY_KEYS_PER_FREE_KEY * (
            self._bounds.keys - len(self)
        ):
            return LimitReached("idempotency_keys_max")
        if own.size >= IDENTITY_KEYS_PER_FREE_KEY * (bytes_max - self._bytes):
            return LimitReached("idempotency_keys_bytes_max")
        return None

    def used_shares(self) -> dict[bytes, float]:
        """Return the used fraction of each large identity's share, and under ``b""`` of the table.

        Below cluster version 5, an identity's share is the whole table.
        """
        count_max, bytes_max = self._bounds.keys, self._bounds.keys_bytes
        shares = {b"": max(len(self) / count_max, self._bytes / bytes_max)}
        for identity, own in self._usage.items():
            uses = (
                self._used_share(own.count, len(self), count_max),
                self._used_share(own.size, self._bytes, bytes_max),
            )
            if any(uses):
                shares[identity] = max(uses)
        return shares

    def _used_share(self, own: int, total: int, limit: int) -> float:
        if own < _LARGE_PART_MIN * limit:
            return 0.0  # in a full table every share is used up, also that of a bystander
        if not self._has_slots:
            return own / limit
        room = own + max(0, limit - total)
        return min(1.0, (own + own / IDENTITY_KEYS_PER_FREE_KEY) / room)

    def find(self, key: str, now_ms: int) -> KeyRecord | None:
        """Return the record of ``key``, or None if it is unknown or has expired at ``now_ms``.

        This also removes expired keys, at least enough to make room for a new one.
        """
        if self.expires_incrementally:
            self.make_room(now_ms)
        else:
            self.remove_expired(now_ms, len(self._records))
        return self.get(key, now_ms)

    def get(self, key: str, now_ms: int) -> KeyRecord | None:
        """Like :meth:`find`, but without removing expired keys."""
        record = self._records.get(key)
        if record is None or now_ms - record.at_ms > self._bounds.key_kept_ms:
            return None
        return record

    def find_slot(
        self, key: str, fingerprint: bytes, now_ms: int
    ) -> tuple[str, int, KeyRecord | None]:
        """Return the slot and number of a key, and the slot's record; no slot for a plain key.

        A numbered key stays plain if it was stored before the cluster had slots.
        """
        found = _find_slot_and_number(key) if self._has_slots else None
        if found is None or (key in self._records and self.get(key, now_ms) is not None):
            return "", 0, None
        slot = HOLDER_PART_SEPARATOR + found[1]  # no plain key has this character
        record = self._records.get(slot)  # inlined ``get``, because every request comes here
        if record is not None and now_ms - record.at_ms > self._bounds.key_kept_ms:
            record = None
        if len(fingerprint) > REQUEST_DIGEST_BYTES:
            identity = fingerprint[REQUEST_DIGEST_BYTES:]
            if self.get(scope_to_identity(key, identity), now_ms) is not None:
                return "", 0, None
            # As with a plain key, only the second identity's name is scoped.
            scoped = scope_to_identity(slot, identity)
            own = self.get(scoped, now_ms)
            if own is not None or is_of_another_identity(record, identity):
                slot, record = scoped, own
        return slot, int(found[2]), record

    def remove_expired(self, now_ms: int, count_max: int) -> int:
        """Remove up to ``count_max`` keys that have expired at ``now_ms``; return how many."""
        forgotten = 0
        while self._records and forgotten < count_max:
            oldest = next(iter(self._records.values()))
            if now_ms - oldest.at_ms <= self._bounds.key_kept_ms:
                break
            self._forget(oldest.slot or oldest.key)
            forgotten += 1
        return forgotten

    def next_expiry_ms(self) -> int | None:
        """Return the cluster time at which the oldest key expires; None if there are no keys."""
        for oldest in self._records.values():
            return oldest.at_ms + self._bounds.key_kept_ms + 1
        return None

    def make_room(self, now_ms: int) -> None:
        """Remove expired keys until the table has room for another record."""
        while self.capacity_refusal() is not None and self.remove_expired(now_ms, 1):
            continue

    def store(
        self,
        key: str,
        fingerprint: bytes,
        outcome: UnreplayedOutcome | None,
        now_ms: int,
        slot: str = "",
        number: int = 0,
        granted_bytes: int = 0,
    ) -> None:
        """Store the outcome of a request, unless the outcome allows a retry.

        The outcome of a new plain key is also dropped if the store is full, because a wait that
        this request ended took the last room. A slot always retains its number.

        Args:
            key: The idempotency key, for which there was room before the request was executed.
            fingerprint: The fingerprint of the request.
            outcome: The outcome of the request.
            now_ms: Cluster time.
            slot: The key's slot, from :meth:`find_slot`.
            number: The key's number, likewise.
            granted_bytes: For a queued request, the maximum size of its grant; see
                :func:`estimate_grant_bytes`.

        """
        records = self._records
        if type(outcome) in UNSTORED_OUTCOMES:
            outcome = None
        if not slot:
            is_new = key not in records
            self._forget(key)
            if self.expires_incrementally:
                self.make_room(now_ms)
            if outcome is None or (is_new and len(records) >= self._bounds.keys):
                return
        size = granted_bytes or len(_encode(outcome))
        earlier = records.get(slot)
        record = records[slot or key] = KeyRecord(
            key, fingerprint, outcome, now_ms, size, slot, number
        )
        self._bytes += size
        if len(fingerprint) > REQUEST_DIGEST_BYTES:
            self._count_for_identity(record, 1)
        if earlier is not None:
            records.move_to_end(slot)
            self._bytes -= earlier.size
            if self._usage:
                self._count_for_identity(earlier, -1)

    def finish_wait(
        self, key: str, fingerprint: bytes, ticket: int, outcome: UnreplayedOutcome, now_ms: int
    ) -> None:
        """Store the final outcome of the wait with ``ticket``.

        A wait may outlast the retention of its key. Then the key is stored again if there is room,
        unless another request has used it or its slot meanwhile. If it is not stored, only the
        current caller gets the outcome, and a retry counts as a new request or is superseded.
        """
        slot, number, record = self.find_slot(key, fingerprint, now_ms)
        if not slot:
            record = self.find(key, now_ms)
        if record is None or record.number < number:
            may_store = self.capacity_refusal(fingerprint) is None
        else:
            may_store = _is_waiting(record, key, ticket)
        if may_store:
            self.store(key, fingerprint, outcome, now_ms, slot, number)

    def move_wait(
        self, key: str, fingerprint: bytes, ticket: int, queued: Queued, now_ms: int
    ) -> None:
        """Record that the wait with ``ticket`` continues under the ticket of ``queued``."""
        slot, number, record = self.find_slot(key, fingerprint, now_ms)
        record = record if slot else self._records.get(key)
        if record is not None and _is_waiting(record, key, ticket):
            self.store(key, fingerprint, queued, now_ms, slot, number, record.size)

    def forget_wait(self, key: str, fingerprint: bytes, ticket: int, now_ms: int) -> None:
        """Let ``key`` be executed again if it belongs to the wait of ``ticket``, which failed."""
        slot, number, record = self.find_slot(key, fingerprint, now_ms)
        if _is_waiting(record if slot else self._records.get(key), key, ticket):
            if slot:
                self.store(key, fingerprint, None, now_ms, slot, number)
            else:
                self._forget(key)

    def copy_records(self) -> list[KeyRecord]:
        """Return a copy of the records, oldest first."""
        return list(self._records.values())

    def _forget(self, name: str) -> None:
        record = self._records.pop(name, None)
        if record is not None:
            self._bytes -= record.size
            self._count_for_identity(record, -1)

    def _count_for_identity(self, record: KeyRecord, sign: int) -> None:
        """Add a record to the usage of its identity, or with -1 subtract it."""
        if identity := record.fingerprint[REQUEST_DIGEST_BYTES:]:
            usage = self._usage.get(identity) or self._usage.setdefault(identity, _IdentityUsage())
            usage.count += sign
            usage.size += sign * record.size
            if not usage.count:
                del self._usage[identity]


def estimate_grant_bytes(request: msgspec.Struct, lock_count: int) -> int:
    """Return the maximum encoded size of a grant, in which each lease repeats the request."""
    return lock_count * (len(_encode(request)) + _GRANT_OVERHEAD_BYTES)


def is_of_another_identity(record: KeyRecord | None, identity: bytes) -> bool:
    return record is not None and record.fingerprint[REQUEST_DIGEST_BYTES:] not in {b"", identity}


def _is_waiting(record: KeyRecord | None, key: str, ticket: int) -> bool:
    """Return whether ``record`` is that of the request under ``key`` that waits with ``ticket``."""
    if record is None or not isinstance(record.outcome, Queued):
        return False
    return (record.key, record.outcome.ticket) == (key, ticket)
