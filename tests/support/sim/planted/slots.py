"""Bugs to plant in numbered requests and in extensions that keep tokens or leave groups."""

from contextlib import AbstractContextManager
from typing import Any

from msgspec.structs import replace

from gorilla.domain.commands import IdempotentCommand, RenewAndLeaveGroup
from gorilla.domain.outcomes import Superseded
from gorilla.domain.rules import held_locks, idempotency
from gorilla.domain.state.idempotency_keys import REQUEST_DIGEST_BYTES, IdempotencyKeyStore
from gorilla.domain.versions import FEATURE_LEVEL
from gorilla.service.locks import service
from gorilla.service.locks.waits import Waits
from tests.support.sim.patching import replaced


def instance_from_the_slot() -> AbstractContextManager[None]:
    """Derive the instance of a ``"reuse": false`` acquire from its slot, which jobs share."""

    def extract_key_instance(key: str) -> str:
        _, is_numbered, rest = key.rpartition(";slot=")
        return rest.partition(";seq=")[0] if is_numbered else original(key)

    original = service.extract_key_instance
    return replaced(service, extract_key_instance=extract_key_instance)


def numbered_grant_undone() -> AbstractContextManager[None]:
    """Undo an undelivered grant with a numbered key, as if it had no key."""

    def propose(self: Any, command: Any, *args: Any) -> None:
        if isinstance(command, IdempotentCommand) and ";slot=" in command.key:
            self._calls[command.command.secret].has_key = False
        original(self, command, *args)

    original = Waits._propose
    return replaced(Waits, _propose=propose)


def slot_evicted_for_room() -> AbstractContextManager[None]:
    """Evict the least recently used slot when the table is full."""

    def make_room(self: Any, now_ms: int) -> None:
        original(self, now_ms)
        oldest = next((one.slot for one in self.copy_records() if one.slot), None)
        if oldest is not None and self.capacity_refusal() is not None:
            self._forget(oldest)

    original = IdempotencyKeyStore.make_room
    return replaced(IdempotencyKeyStore, make_room=make_room)


def slot_expires_while_in_use() -> AbstractContextManager[None]:
    """Count the retention of a slot from its first use instead of its last."""

    def store(
        self: Any, key: str, fingerprint: bytes, outcome: Any, at: int, slot: str = "", *more: int
    ) -> None:
        earlier = self.get(slot, at)
        first_use_ms = at if earlier is None else earlier.at_ms
        original(self, key, fingerprint, outcome, first_use_ms, slot, *more)

    original = IdempotencyKeyStore.store
    return replaced(IdempotencyKeyStore, store=store)


def numbers_lost_at_snapshot() -> AbstractContextManager[None]:
    """Leave the slots' numbers out of every snapshot."""

    def copy_records(self: Any) -> list[Any]:
        return [replace(record, number=0) for record in original(self)]

    original = IdempotencyKeyStore.copy_records
    return replaced(IdempotencyKeyStore, copy_records=copy_records)


def late_wait_overwrites_number() -> AbstractContextManager[None]:
    """Store the outcome of a wait in its slot, even if that has a higher number by now."""

    def finish_wait(
        self: Any, key: str, fingerprint: bytes, ticket: int, outcome: Any, at: int
    ) -> None:
        slot, number, _ = self.find_slot(key, fingerprint, at)
        if slot:
            self.store(key, fingerprint, outcome, at, slot, number)
        else:
            original(self, key, fingerprint, ticket, outcome, at)

    original = IdempotencyKeyStore.finish_wait
    return replaced(IdempotencyKeyStore, finish_wait=finish_wait)


def failed_wait_forgets_number() -> AbstractContextManager[None]:
    """Remove the slot of a wait that ends without an outcome, as a plain key is removed."""

    def forget_wait(self: Any, key: str, fingerprint: bytes, ticket: int, at: int) -> None:
        original(self, key, fingerprint, ticket, at)
        slot, _, record = self.find_slot(key, fingerprint, at)
        if record is not None and record.key == key and record.outcome is None:
            self._forget(slot)

    original = IdempotencyKeyStore.forget_wait
    return replaced(IdempotencyKeyStore, forget_wait=forget_wait)


def skipped_number_refused() -> AbstractContextManager[None]:
    """Refuse a number that is more than one above its slot's, as NFS does."""

    def execute_once(state: Any, command: Any, *args: Any) -> Any:
        _, number, record = state.keys.find_slot(command.key, command.fingerprint, state.now_ms)
        is_skipping = record is not None and number > record.number + 1
        return Superseded() if is_skipping else original(state, command, *args)

    original = idempotency.execute_once
    return replaced(idempotency, execute_once=execute_once)


def lower_number_executed() -> AbstractContextManager[None]:
    """Take every number that differs from its slot's for a new one."""

    def execute_once(state: Any, command: Any, *args: Any) -> Any:
        slot, number, record = state.keys.find_slot(command.key, command.fingerprint, state.now_ms)
        if record is not None and number < record.number:
            state.keys._forget(slot)
        return original(state, command, *args)

    original = idempotency.execute_once
    return replaced(idempotency, execute_once=execute_once)


def slot_shared_by_identities() -> AbstractContextManager[None]:
    """Let all identities that name a slot use the same record."""

    def find_slot(self: Any, key: str, fingerprint: bytes, at: int) -> Any:
        return original(self, key, fingerprint[:REQUEST_DIGEST_BYTES], at)

    original = IdempotencyKeyStore.find_slot
    return replaced(IdempotencyKeyStore, find_slot=find_slot)


def key_lost_at_finalisation() -> AbstractContextManager[None]:
    """Look for a numbered key only in its slot, although it was stored as a plain key before."""

    def find_slot(self: Any, key: str, fingerprint: bytes, at: int) -> Any:
        if self._has_slots and ";slot=" in key:
            self._forget(key)
        return original(self, key, fingerprint, at)

    original = IdempotencyKeyStore.find_slot
    return replaced(IdempotencyKeyStore, find_slot=find_slot)


def kept_group_renumbered() -> AbstractContextManager[None]:
    """Renumber the members' tokens when a partly released group is extended with ``keepToken``."""
    return replaced(held_locks, KEPT_GROUP_SECRETS_LEVEL=FEATURE_LEVEL + 1)


def lock_stays_in_its_group() -> AbstractContextManager[None]:
    """Confirm an extension with ``leaveGroup``, but leave the lock in its group."""
    return replaced(RenewAndLeaveGroup, leaves_group=False)
