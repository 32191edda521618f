"""Stores the first outcome of each idempotency key for the promised retention time."""

from collections import OrderedDict
from collections.abc import Iterable
from typing import Final

import msgspec

from gorilla.domain.limits import Bounds
from gorilla.domain.outcomes import (
    InRestoreHoldOff,
    LimitReached,
    OriginForgotten,
    Queued,
    UnreplayedOutcome,
)
from gorilla.domain.structs import ReplicatedStruct

UNSTORED_OUTCOMES = (OriginForgotten, LimitReached, InRestoreHoldOff)
"""Outcomes that are not stored: nothing was done, and the same request may be retried."""

_encoder: Final = msgspec.msgpack.Encoder()

REQUEST_DIGEST_BYTES: Final = 16
"""Size of the request's digest in a fingerprint; a digest of the caller's identity may follow."""

_GRANT_OVERHEAD_BYTES: Final = 256
"""Encoded size of a grant, excluding the fields copied from its request."""


class KeyRecord(ReplicatedStruct, frozen=True, gc=True):
    """An idempotency key, with the fingerprint and the outcome of its request."""

    key: str
    fingerprint: bytes
    outcome: UnreplayedOutcome
    """The request's outcome, which is ``Queued`` while the request waits."""
    at_ms: int
    """Cluster time at which the outcome was stored."""
    size: int = 0
    """Encoded size of the outcome; for a waiting request, the largest size that its grant may
    have."""


def is_same_request(stored_fingerprint: bytes, new_fingerprint: bytes) -> bool:
    """Return whether two fingerprints are of the same request by the same caller.

    While access control is being turned on or off, only one of two attempts may have an identity.
    """
    if len(stored_fingerprint) == len(new_fingerprint):
        return stored_fingerprint == new_fingerprint
    shorter, longer = sorted((stored_fingerprint, new_fingerprint), key=len)
    return len(shorter) == REQUEST_DIGEST_BYTES and longer.startswith(shorter)


class IdempotencyKeyStore:
    """The idempotency keys in order of use. Keys expire by age, and are never evicted for room.

    Attributes:
        expires_incrementally: If true, expired keys are ignored until :meth:`remove_expired`
            removes them, a few at a time. Otherwise :meth:`find` removes all of them.

    """

    def __init__(self, bounds: Bounds, records: Iterable[KeyRecord] = ()) -> None:
        """Index ``records``, which must be in order of use, oldest first."""
        self._bounds = bounds
        self.expires_incrementally = False
        self._records = OrderedDict((record.key, record) for record in records)
        self._bytes = sum(record.size for record in self._records.values())

    def __len__(self) -> int:
        return len(self._records)

    @property
    def stored_bytes(self) -> int:
        """Encoded size of all outcomes."""
        return self._bytes

    def capacity_refusal(self) -> LimitReached | None:
        """Return a refusal if there is no room for another key, or None."""
        if len(self._records) >= self._bounds.keys:
            return LimitReached("idempotency_keys_max")
        if self._bytes >= self._bounds.keys_bytes:
            return LimitReached("idempotency_keys_bytes_max")
        return None

    def find(self, key: str, now_ms: int) -> KeyRecord | None:
        """Return the record of ``key``, or None if it is unknown or has expired at ``now_ms``.

        This also removes expired keys, at least enough to make room for a new one.
        """
        if self.expires_incrementally:
            self._make_room(now_ms)
        else:
            self.remove_expired(now_ms, len(self._records))
        return self.get(key, now_ms)

    def get(self, key: str, now_ms: int) -> KeyRecord | None:
        """Like :meth:`find`, but without removing expired keys."""
        record = self._records.get(key)
        if record is None or now_ms - record.at_ms > self._bounds.key_kept_ms:
            return None
        return record

    def remove_expired(self, now_ms: int, count_max: int) -> int:
        """Remove up to ``count_max`` keys that have expired at ``now_ms``; return how many."""
        forgotten = 0
        while self._records and forgotten < count_max:
            oldest = next(iter(self._records.values()))
            if now_ms - oldest.at_ms <= self._bounds.key_kept_ms:
                break
            self._forget(oldest.key)
            forgotten += 1
        return forgotten

    def next_expiry_ms(self) -> int | None:
        """Return the cluster time at which the oldest key expires; None if there are no keys."""
        for oldest in self._records.values():
            return oldest.at_ms + self._bounds.key_kept_ms + 1
        return None

    def _make_room(self, now_ms: int) -> None:
        while self.capacity_refusal() is not None and self.remove_expired(now_ms, 1):
            continue

    def store(
        self,
        key: str,
        fingerprint: bytes,
        outcome: UnreplayedOutcome,
        now_ms: int,
        *,
        granted_bytes: int = 0,
    ) -> None:
        """Store the outcome of a request, unless the outcome allows a retry.

        The outcome is also dropped if the store is full, because a wait that this request ended
        took the last free slot.

        Args:
            key: The idempotency key, for which there was room before the request was executed.
            fingerprint: The fingerprint of the request.
            outcome: The outcome of the request.
            now_ms: Cluster time.
            granted_bytes: For a queued request, the maximum size of its grant; see
                :func:`estimate_grant_bytes`.

        """
        self._forget(key)
        if self.expires_incrementally:
            self._make_room(now_ms)
        if isinstance(outcome, UNSTORED_OUTCOMES) or len(self._records) >= self._bounds.keys:
            return
        size = granted_bytes if isinstance(outcome, Queued) else len(_encoder.encode(outcome))
        self._records[key] = KeyRecord(key, fingerprint, outcome, now_ms, size)
        self._bytes += size

    def finish_wait(
        self, key: str, fingerprint: bytes, ticket: int, outcome: UnreplayedOutcome, now_ms: int
    ) -> None:
        """Store the final outcome of the wait with ``ticket``.

        A wait may outlast the retention of its key. Then the key is stored again if there is room,
        unless another request has used it meanwhile. If it is not stored, only the current caller
        gets the outcome, and a retry counts as a new request.
        """
        record = self.find(key, now_ms)
        if record is None:
            if self.capacity_refusal() is None:
                self.store(key, fingerprint, outcome, now_ms)
        elif _is_queued_with_ticket(record, ticket):
            self.store(key, fingerprint, outcome, now_ms)

    def forget_wait(self, key: str, ticket: int) -> None:
        """Forget ``key`` if it belongs to the wait of ``ticket``, which ended without a grant."""
        record = self._records.get(key)
        if record is not None and _is_queued_with_ticket(record, ticket):
            self._forget(key)

    def copy_records(self) -> list[KeyRecord]:
        """Return a copy of the records, oldest first."""
        return list(self._records.values())

    def _forget(self, key: str) -> None:
        record = self._records.pop(key, None)
        if record is not None:
            self._bytes -= record.size


def estimate_grant_bytes(request: msgspec.Struct, lock_count: int) -> int:
    """Return the maximum encoded size of a grant, in which each lease repeats the request."""
    return lock_count * (len(_encoder.encode(request)) + _GRANT_OVERHEAD_BYTES)


def _is_queued_with_ticket(record: KeyRecord, ticket: int) -> bool:
    return isinstance(record.outcome, Queued) and record.outcome.ticket == ticket
