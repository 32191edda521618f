"""The memory of idempotency keys: the first outcome of each, kept for as long as promised."""

from collections import OrderedDict
from collections.abc import Iterable
from typing import Final

import msgspec

from gorilla.domain.limits import Bounds
from gorilla.domain.outcomes import Forgotten, Fresh, Full, Queued, Recovering
from gorilla.domain.structs import Record

NOT_KEPT = (Forgotten, Full, Recovering)
"""Outcomes that are not remembered: nothing was done, and the same request may be tried again."""

_encoder: Final = msgspec.msgpack.Encoder()

REQUEST_BYTES: Final = 16
"""Size of the digest of a request in a fingerprint; that of the caller's identity may follow."""

_GRANT_BYTES: Final = 256
"""Encoded size of a grant, beside the fields of its request."""


class KeyRecord(Record, frozen=True, gc=True):
    key: str
    fingerprint: bytes
    outcome: Fresh
    """``Queued`` while the request waits."""
    at_ms: int
    """Cluster time of its use."""
    size: int = 0
    """Encoded size of the outcome; for a waiting request, the largest size that its grant may
    have."""


def is_same_request(known: bytes, asked: bytes) -> bool:
    """Return whether two fingerprints are of the same request by the same caller.

    While access control is being turned on or off, a request may have an identity only the first,
    or only the second time.
    """
    if len(known) == len(asked):
        return known == asked
    shorter, longer = sorted((known, asked), key=len)
    return len(shorter) == REQUEST_BYTES and longer.startswith(shorter)


class KeyMemory:
    """The keys in order of use. Only age makes a key forgotten, never a lack of room.

    Attributes:
        is_portioned: Whether old keys are removed in portions, by :meth:`forget_old`, and count as
            forgotten until then. Otherwise :meth:`find` removes all of them.

    """

    def __init__(self, bounds: Bounds, records: Iterable[KeyRecord] = ()) -> None:
        """Take records in order of use, the oldest first."""
        self._bounds = bounds
        self.is_portioned = False
        self._records = OrderedDict((record.key, record) for record in records)
        self._bytes = sum(record.size for record in self._records.values())

    def __len__(self) -> int:
        return len(self._records)

    @property
    def bytes_kept(self) -> int:
        """Encoded size of all outcomes."""
        return self._bytes

    def full(self) -> Full | None:
        """Return the bound that prevents another key, or None."""
        if len(self._records) >= self._bounds.keys:
            return Full("idempotency_keys_max")
        if self._bytes >= self._bounds.keys_bytes:
            return Full("idempotency_keys_bytes_max")
        return None

    def find(self, key: str, now_ms: int) -> KeyRecord | None:
        """Return the record of ``key``, or None if it is unknown or too old at ``now_ms``.

        Afterwards, no old key takes the room that another one needs.
        """
        if self.is_portioned:
            self._make_room(now_ms)
        else:
            self.forget_old(now_ms, len(self._records))
        return self.get(key, now_ms)

    def get(self, key: str, now_ms: int) -> KeyRecord | None:
        """Do as :meth:`find`, but change nothing."""
        record = self._records.get(key)
        if record is None or now_ms - record.at_ms > self._bounds.key_kept_ms:
            return None
        return record

    def forget_old(self, now_ms: int, most: int) -> int:
        """Forget up to ``most`` keys that are too old at ``now_ms``; return how many."""
        forgotten = 0
        while self._records and forgotten < most:
            oldest = next(iter(self._records.values()))
            if now_ms - oldest.at_ms <= self._bounds.key_kept_ms:
                break
            self._forget(oldest.key)
            forgotten += 1
        return forgotten

    def next_old_ms(self) -> int | None:
        """Return the cluster time from which the oldest key is too old; None without keys."""
        for oldest in self._records.values():
            return oldest.at_ms + self._bounds.key_kept_ms + 1
        return None

    def _make_room(self, now_ms: int) -> None:
        while self.full() is not None and self.forget_old(now_ms, 1):
            continue

    def keep(
        self, key: str, fingerprint: bytes, outcome: Fresh, now_ms: int, *, granted_bytes: int = 0
    ) -> None:
        """Remember the outcome of a request, unless the request is to be tried again.

        It is also not remembered if the last room was taken since, by a wait that the request
        ended.

        Args:
            key: Its key, for which there was room before the request was done.
            fingerprint: The fingerprint of the request.
            outcome: Its outcome.
            now_ms: Cluster time.
            granted_bytes: The size that the grant of a wait may have; see :func:`granted_bytes`.

        """
        self._forget(key)
        if self.is_portioned:
            self._make_room(now_ms)
        if isinstance(outcome, NOT_KEPT) or len(self._records) >= self._bounds.keys:
            return
        size = granted_bytes if isinstance(outcome, Queued) else len(_encoder.encode(outcome))
        self._records[key] = KeyRecord(key, fingerprint, outcome, now_ms, size)
        self._bytes += size

    def finish_wait(
        self, key: str, fingerprint: bytes, ticket: int, outcome: Fresh, now_ms: int
    ) -> None:
        """Remember the final outcome of the wait with ``ticket``.

        A wait may last longer than its key is remembered. Then the key is remembered anew if there
        is room, unless it belongs to another request by now. If it is not remembered, only the
        present caller gets the outcome, and the same request counts as a new one when it is sent
        again.
        """
        record = self.find(key, now_ms)
        if record is None:
            if self.full() is None:
                self.keep(key, fingerprint, outcome, now_ms)
        elif _is_wait(record, ticket):
            self.keep(key, fingerprint, outcome, now_ms)

    def forget_wait(self, key: str, ticket: int) -> None:
        """Forget ``key`` if it belongs to the wait of ``ticket``, which ended without a grant."""
        record = self._records.get(key)
        if record is not None and _is_wait(record, ticket):
            self._forget(key)

    def copy_records(self) -> list[KeyRecord]:
        """Return the records as they are now, the oldest first."""
        return list(self._records.values())

    def _forget(self, key: str) -> None:
        record = self._records.pop(key, None)
        if record is not None:
            self._bytes -= record.size


def granted_bytes(request: msgspec.Struct, locks: int) -> int:
    """Return the largest encoded size of a grant of so many locks: each repeats the request."""
    return locks * (len(_encoder.encode(request)) + _GRANT_BYTES)


def _is_wait(record: KeyRecord, ticket: int) -> bool:
    return isinstance(record.outcome, Queued) and record.outcome.ticket == ticket
