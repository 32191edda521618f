"""Submission of a request's command, with its idempotency key and its deadline."""

import math
import secrets
from collections.abc import Callable, Iterator
from typing import Final, TypeVar

import msgspec
from msgspec.structs import replace

from gorilla.domain import limits
from gorilla.domain.commands import Command, IdempotentCommand, UnkeyedCommand
from gorilla.domain.lease_clock import deadline_ms
from gorilla.domain.outcomes import (
    Granted,
    GrantedAll,
    Outcome,
    Released,
    Renewed,
    RenewedAll,
    Replayed,
    SessionAlive,
)
from gorilla.service.replication.proposals import IsCallerGone, Proposals
from gorilla.service.replication.replica import LockReplica
from gorilla.service.replication.upgrade import require_command_supported
from gorilla.service.settings import LockSettings
from gorilla.service.time import CLOCK_SLEW_FRACTION_MAX, EventLoop

SECRET_BYTES: Final = 18
"""Random bytes of a secret: 144 bits, 24 characters that need no escaping in a path."""
SECRET_CHARS: Final = SECRET_BYTES * 4 // 3
_SECRETS_PER_BATCH: Final = 64

T = TypeVar("T")


class IdempotencyKey(msgspec.Struct, frozen=True):
    """The idempotency key of a request, and a fingerprint of its content."""

    key: str
    """The idempotency key, as chosen by the client."""
    fingerprint: bytes
    """Digest of the request as sent; reusing a key for a different request is an error."""


def with_idempotency_key(command: UnkeyedCommand, key: IdempotencyKey | None) -> Command:
    """Wrap ``command`` so that it is applied once per idempotency key; unchanged without a key."""
    return command if key is None else IdempotentCommand(key.key, key.fingerprint, command)


def new_secrets() -> Iterator[str]:
    """Yield unguessable secrets; one system call supplies the random bytes for many."""
    while True:
        text = secrets.token_urlsafe(_SECRETS_PER_BATCH * SECRET_BYTES)
        yield from [text[at : at + SECRET_CHARS] for at in range(0, len(text), SECRET_CHARS)]


def has_secret_length(secret: str) -> bool:
    """Return whether ``secret`` has a length that is valid in a command."""
    return 1 <= len(secret) <= limits.SECRET_CHARS_MAX


class CommandSubmitter:
    """Submits commands with the request deadline, and holds the services' shared dependencies."""

    def __init__(
        self,
        proposals: Proposals,
        replica: LockReplica,
        loop: EventLoop,
        settings: LockSettings,
        make_secret: Callable[[], str] | None = None,
    ) -> None:
        self.proposals = proposals
        self.replica = replica
        self.loop = loop
        self.settings = settings
        self.make_secret = make_secret or new_secrets().__next__

    async def submit(
        self,
        command: UnkeyedCommand,
        key: IdempotencyKey | None,
        is_gone: IsCallerGone | None = None,
    ) -> Outcome:
        """Submit a command that every cluster version supports, and return its outcome.

        Args:
            command: The command.
            key: The idempotency key, if there is one.
            is_gone: Returns whether the caller has disconnected; an unsent command is then dropped.

        Raises:
            NotServedError: Nothing was done, and nothing will be.
            OutcomeUnknownError: The command may have been applied.

        """
        asked_s = self.loop.time()
        deadline_s = asked_s + self.settings.request_deadline_s
        proposed = command if key is None else with_idempotency_key(command, key)
        outcome = await self.proposals.submit(proposed, deadline_s, is_gone)
        return deduct_elapsed_time(outcome, self.loop.time() - asked_s)

    async def submit_if_supported(
        self,
        command: UnkeyedCommand,
        key: IdempotencyKey | None,
        is_gone: IsCallerGone | None = None,
    ) -> Outcome:
        """Like :meth:`submit`, for a command that may need a later cluster version.

        Raises:
            UpgradeUnfinishedError: The cluster version is too low. Nothing was done.

        """
        require_command_supported(command, self.replica)
        return await self.submit(command, key, is_gone)


def deduct_elapsed_time(outcome: T, elapsed_s: float) -> T:
    """Return ``outcome`` with ``elapsed_s`` deducted from its lease's or session's time left."""
    match outcome:
        case Released():
            pass  # half of all outcomes, and each failing pattern is slow
        case Granted() | Renewed() | GrantedAll() | RenewedAll() | SessionAlive():
            left_ms = _remaining_at_response_ms(outcome.remaining_ms, elapsed_s)
            if left_ms != outcome.remaining_ms:
                return replace(outcome, remaining_ms=left_ms)
        case Replayed():
            return replace(outcome, outcome=deduct_elapsed_time(outcome.outcome, elapsed_s))
        case _:
            pass
    return outcome


def _remaining_at_response_ms(remaining_ms: int, elapsed_s: float) -> int:
    """Return a lease's remaining time at the moment when the response is sent (milliseconds).

    ``remaining_ms`` counts from the entry's stamp. The stamp came after the request, so at most the
    time since the request has passed (``elapsed_s``, by the event loop's clock, which may be
    slewed). A lease lasts a little longer than promised. Half of that surplus covers a prompt
    response, so that it shows exactly the requested time.
    """
    passed_ms = math.ceil(elapsed_s / (1 - CLOCK_SLEW_FRACTION_MAX) * 1_000)
    spare_ms = (deadline_ms(0, remaining_ms) - remaining_ms) // 2
    return remaining_ms if passed_ms <= spare_ms else max(0, remaining_ms - passed_ms)
