"""Builders of small lock logs for the tests of the queue checkers."""

from typing import Any

from gorilla.domain.commands import (
    Acquire,
    AcquireAll,
    ClaimTurn,
    Command,
    EndSession,
    IdempotentCommand,
    LeaveQueue,
    OpenSession,
    Release,
    UnkeyedCommand,
)
from gorilla.domain.events import (
    Acquired,
    Event,
    LeftEvent,
    QueuedEvent,
    ReleasedEvent,
    WaitEndReason,
)
from gorilla.domain.outcomes import (
    Done,
    Granted,
    GrantedAll,
    Lease,
    Outcome,
    Queued,
    Released,
    Session,
    SessionAlive,
    SessionEnded,
    WaiterNotification,
)
from gorilla.domain.versions import FEATURE_LEVEL
from tests.support.sim.record.history import (
    Effects,
    History,
    Hold,
    QueueOperation,
    RequestKind,
    RequestSpec,
    Result,
    Step,
)

AnyAcquire = Acquire | AcquireAll
TTL_MS = 1_000
"""The timeout of every grant."""


def acquire(holder: str, *locks: str, slots: int = 1, **more: Any) -> AnyAcquire:
    """Return an acquire command for one lock or a group."""
    more = {"wait_ms": 5_000} | more
    secret = more.pop("secret", f"s-{holder}")
    if len(locks) > 1:
        return AcquireAll(locks, holder, TTL_MS, secret, slots=slots, **more)
    return Acquire(locks[0] if locks else "r", holder, TTL_MS, secret, slots=slots, **more)


def requested_locks(command: AnyAcquire) -> tuple[str, ...]:
    return command.locks if isinstance(command, AcquireAll) else (command.lock,)


def make_lease(command: AnyAcquire, lock: str, number: int, session: int = 0) -> Lease:
    group = command.secret if isinstance(command, AcquireAll) else ""
    at = (9_000, b"[]", 0, 0, 0)
    more = {"slots": command.slots, "session": session, "group": group}
    return Lease(lock, command.holder, command.secret, number, TTL_MS, *at, **more)


class Log:
    """Builds a log entry by entry, by default one millisecond apart."""

    def __init__(self) -> None:
        self.cluster_version = FEATURE_LEVEL
        self.history = History()
        self.asked: dict[int, AnyAcquire] = {}
        self.number = 0

    def entry(self, *steps: Step, turns: tuple[int, ...] = (), after_ms: int = 1) -> None:
        effects = self.history.effects
        now_ms = after_ms + (effects[-1].now_ms if effects else 0)
        told = tuple(WaiterNotification("n0/1", ticket, f"s-{ticket}", None) for ticket in turns)
        heard = ("n0/1",) if steps and steps[0].command is not None else ()
        fields = (now_ms / 1_000, len(effects) + 1, now_ms, heard, steps, told)
        effects.append(Effects(*fields, cluster_version=self.cluster_version))

    def do(self, command: UnkeyedCommand, outcome: Outcome, *events: Event, **more: Any) -> None:
        key = more.pop("key", "")
        asked: Command = IdempotentCommand(key, b"f", command) if key else command
        self.entry(Step(asked, "n0/1", outcome, events), **more)

    def fields(self, lock: str, holder: str) -> tuple[int, int, int, str, str]:
        self.number += 1
        return (self.number, 0, 0, lock, holder)

    def grant(
        self,
        command: AnyAcquire,
        *numbers: int,
        by: UnkeyedCommand | None = None,
        session: int = 0,
        **more: Any,
    ) -> None:
        """Grant ``command`` with the fencing tokens ``numbers``, directly or by the claim
        ``by``."""
        leases = tuple(
            make_lease(command, lock, number, session)
            for lock, number in zip(requested_locks(command), numbers, strict=False)
        )
        begun = [
            Acquired(
                *self.fields(one.lock, one.holder), one.fencing_token, TTL_MS, one.slots, session
            )
            for one in leases
        ]
        outcome = (
            GrantedAll(leases, TTL_MS, is_new=True)
            if isinstance(command, AcquireAll)
            else Granted(leases[0], TTL_MS, is_new=True)
        )
        self.do(by or command, outcome, *begun, **more)

    def queue(
        self, command: AnyAcquire, ticket: int, position: int = 1, replaces: int = 0, **more: Any
    ) -> None:
        self.asked[ticket] = command
        queued: list[Event] = self._left(replaces, WaitEndReason.REPLACED) if replaces else []
        queued += [
            QueuedEvent(
                *self.fields(lock, command.holder),
                ticket,
                command.slots,
                position,
                command.wait_ms,
                (),
            )
            for lock in requested_locks(command)
        ]
        self.do(command, Queued(ticket, position), *queued, **more)

    def claim(self, ticket: int, *numbers: int, **more: Any) -> None:
        command = self.asked[ticket]
        self.grant(
            command, *numbers, by=ClaimTurn(ticket, more.pop("secret", command.secret)), **more
        )

    def leave(self, ticket: int, why: WaitEndReason = WaitEndReason.HUNG_UP, **more: Any) -> None:
        left = self._left(ticket, why)
        self.do(LeaveQueue(ticket, self.asked[ticket].secret), Done(), *left, **more)

    def again(self, command: AnyAcquire, ticket: int) -> None:
        """Add an entry in which a waiter repeats its request."""
        self.asked[ticket] = command
        self.do(command, Queued(ticket, 1))

    def _left(self, ticket: int, why: WaitEndReason) -> list[Event]:
        command = self.asked[ticket]
        return [
            LeftEvent(*self.fields(lock, command.holder), ticket, 0, why)
            for lock in requested_locks(command)
        ]

    def release(self, command: AnyAcquire, *numbers: int, session: int = 0, **more: Any) -> None:
        ended = [
            ReleasedEvent(*self.fields(lock, command.holder), number, 0, session)
            for lock, number in zip(requested_locks(command), numbers, strict=True)
        ]
        self.do(Release(requested_locks(command)[0], "s"), Released(numbers[0]), *ended, **more)

    def open(self, session_id: str, number: int, expires_at_ms: int = 9_000) -> None:
        session = Session(session_id, number, "ann", 1_000, expires_at_ms, b"[]", 0, 0, 0)
        self.do(OpenSession(session_id, "ann", 1_000), SessionAlive(session, 1_000))

    def end(self, session_id: str, *events: Event) -> None:
        self.do(EndSession(session_id), SessionEnded(len(events)), *events)

    # The clients' view

    def told(self, client: str, result: Result, *locks: str, **values: Any) -> QueueOperation:
        kind = RequestKind.SEVERAL if len(locks) > 1 else RequestKind.ACQUIRE
        spec = RequestSpec(kind, locks or ("r",), key=values.pop("key", ""))
        number = len(self.history.asks)
        values = {"invoked_at": 0.0, "returned_at": 1.0} | values
        ask = QueueOperation(
            number=number, client=client, spec=spec, node="n0", result=result, **values
        )
        self.history.asks.append(ask)
        return ask

    def hold(self, client: str, number: int, since: float, until: float, slots: int = 1) -> None:
        self.history.holds.append(Hold(client, "", "r", slots, number, since, until))
