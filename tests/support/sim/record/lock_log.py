"""A reference model of holders, queues and sessions, replayed from the applied log.

It is independent of the product's rules: it only follows what events and outcomes state. Checkers
iterate over its scenes and report violations.
"""

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace

from gorilla.domain.commands import (
    AcquireCommand,
    ClaimTurn,
    Command,
    DropPolicy,
    IdempotentCommand,
    Policy,
    ReleaseAfterFailure,
    SetPolicy,
    UnkeyedCommand,
    is_for_group,
    requested_locks,
)
from gorilla.domain.events import (
    Acquired,
    Event,
    Expired,
    ForceReleasedEvent,
    GapLifted,
    LeftEvent,
    QueuedEvent,
    ReleasedEvent,
)
from gorilla.domain.outcomes import (
    Done,
    Granted,
    GrantedAll,
    Lease,
    Queued,
    Released,
    ReleasedAll,
    Session,
    SessionAlive,
    SessionEnded,
)
from tests.support.sim.record.history import Effects, History, Step

EXCLUSIVE = 1
SHARED = 0
NO_POLICY = Policy("")
"""The empty policy, for locks that no policy covers."""


@dataclass(slots=True, frozen=True)
class Held:
    """A lock that is held."""

    lock: str
    holder: str
    session: int
    slots: int
    fencing: int


@dataclass(slots=True)
class Wait:
    """A queued request, as its owner last sent it."""

    ticket: int
    holder: str
    session: int
    locks: tuple[str, ...]
    slots: int
    secret: str
    origin: str
    key: str
    until_ms: int
    since: float
    """True seconds."""
    is_group: bool = False
    """Whether it was requested as a group."""

    def __str__(self) -> str:
        return f"ticket {self.ticket} of {self.holder} for {', '.join(self.locks)}"


@dataclass(slots=True)
class State:
    """Locks, queues and sessions at one point of the log."""

    now_ms: int = 0
    held: dict[str, dict[int, Held]] = field(default_factory=dict)
    """By lock and fencing number."""
    queues: dict[str, dict[int, Wait]] = field(default_factory=dict)
    """By lock and ticket, in the order of the log."""
    waits: dict[int, Wait] = field(default_factory=dict)
    left: Wait | None = None
    """The wait that left its queues last."""
    sessions: dict[str, Session] = field(default_factory=dict)
    policies: dict[str, Policy] = field(default_factory=dict)
    """By prefix."""
    cooling: dict[str, int] = field(default_factory=dict)
    """Cluster time before which a lock is not to be granted again."""
    latest: dict[str, int] = field(default_factory=dict)
    """By lock, the fencing number that was granted last."""

    def holders(self, lock: str) -> list[Held]:
        """Return who holds a lock."""
        return list(self.held.get(lock, {}).values())

    def ahead(self, lock: str, ticket: float = math.inf) -> list[Wait]:
        """Return the waiters for a lock whose tickets are smaller than ``ticket``."""
        return [one for one in self.queues.get(lock, {}).values() if one.ticket < ticket]

    def policy(self, lock: str) -> Policy:
        """Return the policy with the longest prefix that matches a lock."""
        fitting = [prefix for prefix in self.policies if lock.startswith(prefix)]
        return self.policies[max(fitting, key=len)] if fitting else NO_POLICY

    def rule(self, prefix: str, policy: Policy | None) -> None:
        """Set or drop (None) a policy, and recompute running gaps from their original grants."""
        began = {
            lock: until_ms - self.policy(lock).min_gap_ms
            for lock, until_ms in self.cooling.items()
            if until_ms > self.now_ms
        }
        self.policies.pop(prefix, None)
        if policy is not None:
            self.policies[prefix] = policy
        self.cooling = {
            lock: began_ms + self.policy(lock).min_gap_ms for lock, began_ms in began.items()
        }

    def is_eligible(self, wait: Wait) -> bool:
        """Return whether no holder, earlier waiter or policy blocks a wait."""
        return all(self._has_room(lock, wait) for lock in wait.locks)

    def _has_room(self, lock: str, wait: Wait) -> bool:
        before = [one.slots for one in (*self.holders(lock), *self.ahead(lock, wait.ticket))]
        is_cooling = self.cooling.get(lock, 0) > self.now_ms
        policy = self.policy(lock)
        is_below_cap = len(before) < (policy.holders_max or math.inf)
        return is_compatible(wait.slots, before, policy.limit) and is_below_cap and not is_cooling


def is_compatible(slots: int, others: Sequence[int], limit: int = 0) -> bool:
    """Return whether a hold with the mode ``slots`` fits beside others, under a policy's limit."""
    if slots == SHARED:
        return all(one == SHARED for one in others)
    if slots == 1:
        return not others
    return all(one > 1 for one in others) and len(others) < (limit or min([slots, *others]))


@dataclass(slots=True, frozen=True)
class Scene:
    """The model's state at one point of the log: before an event, or after a step or entry."""

    state: State
    entry: Effects
    step: Step | None
    event: Event | None
    granted: Wait | None = None
    """The wait that this step grants, if any."""
    over: tuple[int, ...] = ()
    """After a step: the sessions that ended with it, by number."""


def unwrap_command(command: Command) -> UnkeyedCommand:
    """Return a command without its idempotency wrapper."""
    return command.command if isinstance(command, IdempotentCommand) else command


def new_leases(step: Step) -> tuple[Lease, ...]:
    """Return the leases that a step newly granted."""
    match step.outcome:
        case Granted(lease=lease, is_new=True):
            return (lease,)
        case GrantedAll(leases=leases, is_new=True):
            return leases
    return ()


def scenes(history: History) -> Iterator[Scene]:
    """Replay the log as scenes; they share one state, which changes with each next scene."""
    state = State()
    for entry in history.effects:
        yield from _replay_entry(state, entry)


def _replay_entry(state: State, entry: Effects) -> Iterator[Scene]:
    state.now_ms = entry.now_ms
    steps = list(entry.steps)
    if not steps or steps[0].command is not None:
        steps.insert(0, Step(None, "", None, ()))
    for number, step in enumerate(steps):
        granted = _find_granted_wait(state, step)
        for event in step.events:
            yield Scene(state, entry, step, event, granted)
            _apply_event(state, entry, step, event)
        if granted is not None:
            _remove_wait(state, granted)
        over = _expire_sessions(state) if number == 0 else ()
        yield Scene(state, entry, step, None, granted, over + _apply_outcome(state, step))
    yield Scene(state, entry, None, None)


def _find_granted_wait(state: State, step: Step) -> Wait | None:
    """Return the wait that a step grants, by a claim or by its owner's repeated request."""
    leases = new_leases(step)
    if step.command is None or not leases:
        return None
    command = unwrap_command(step.command)
    if isinstance(command, ClaimTurn):
        return state.waits.get(command.ticket)
    mine, lock = (leases[0].holder, leases[0].session), leases[0].lock
    wanted = tuple(lease.lock for lease in leases)
    for wait in state.ahead(lock):
        is_same = wait.locks == wanted and wait.slots == leases[0].slots
        if is_same and (wait.holder, wait.session) == mine:
            return wait
    return None


def _apply_event(state: State, entry: Effects, step: Step, event: Event) -> None:
    match event:
        case Acquired():
            held = Held(event.lock, event.holder, event.session, event.slots, event.fencing_token)
            state.held.setdefault(event.lock, {})[held.fencing] = held
            state.latest[event.lock] = event.fencing_token
            if gap_ms := state.policy(event.lock).min_gap_ms:
                state.cooling[event.lock] = state.now_ms + gap_ms
        case GapLifted():
            state.cooling.pop(event.lock, None)
        case ReleasedEvent() | Expired() | ForceReleasedEvent():
            state.held.get(event.lock, {}).pop(event.fencing_token, None)
        case QueuedEvent():
            wait = state.waits.get(event.ticket) or _new_wait(state, entry, step, event)
            state.waits[event.ticket] = wait
            state.queues.setdefault(event.lock, {})[event.ticket] = wait
        case LeftEvent():
            state.queues.get(event.lock, {}).pop(event.ticket, None)
            state.left = state.waits.pop(event.ticket, state.left)


def _new_wait(state: State, entry: Effects, step: Step, event: QueuedEvent) -> Wait:
    assert step.command is not None
    command = unwrap_command(step.command)
    if isinstance(command, ClaimTurn):  # it gives way to an earlier due time
        assert state.left is not None
        return replace(state.left, ticket=event.ticket)
    assert isinstance(command, AcquireCommand)
    session = state.sessions.get(command.session)
    return Wait(
        event.ticket,
        command.holder,
        0 if session is None else session.number,
        requested_locks(command),
        command.slots,
        command.secret,
        step.origin,
        step.command.key if isinstance(step.command, IdempotentCommand) else "",
        entry.now_ms + event.wait_ms,
        entry.at,
        is_for_group(command),
    )


def _remove_wait(state: State, wait: Wait) -> None:
    state.waits.pop(wait.ticket, None)
    for lock in wait.locks:
        state.queues.get(lock, {}).pop(wait.ticket, None)


def _expire_sessions(state: State) -> tuple[int, ...]:
    """Remove the expired sessions, and return their numbers."""
    past = [one for one in state.sessions.values() if one.expires_at_ms <= state.now_ms]
    for session in past:
        del state.sessions[session.id]
    return tuple(session.number for session in past)


def _apply_outcome(state: State, step: Step) -> tuple[int, ...]:
    """Apply the effects of an outcome that have no event; return the sessions that ended."""
    if step.command is None:
        return ()
    command = unwrap_command(step.command)
    match step.outcome:
        case SessionAlive(session=session):
            state.sessions[session.id] = session
        case SessionEnded():
            session = state.sessions.pop(command.session, None)  # type: ignore[union-attr]
            return () if session is None else (session.number,)
        case Queued(ticket=ticket) if isinstance(command, AcquireCommand):
            wait = state.waits.get(ticket)
            if wait is not None and wait.secret != command.secret:
                _update_repeated_wait(state, step, wait, command)
        case Done() | Released() | ReleasedAll():
            _apply_policy_effects(state, command, step)
    return ()


def _apply_policy_effects(state: State, command: UnkeyedCommand, step: Step) -> None:
    """Apply policy changes, and end the gaps after failed work that does not count."""
    if isinstance(command, SetPolicy):
        state.rule(command.policy.prefix, command.policy)
    elif isinstance(command, DropPolicy):
        state.rule(command.prefix, None)
    elif isinstance(command, ReleaseAfterFailure):
        for event in step.events:
            assert isinstance(event, ReleasedEvent)
            is_latest = state.latest.get(event.lock) == event.fencing_token
            if is_latest and not state.policy(event.lock).has_gap_after_failure:
                state.cooling.pop(event.lock, None)


def _update_repeated_wait(state: State, step: Step, wait: Wait, command: AcquireCommand) -> None:
    """Update a wait whose owner repeated the request, perhaps at another node."""
    wait.secret, wait.origin = command.secret, step.origin
    wait.key = step.command.key if isinstance(step.command, IdempotentCommand) else ""
    allowed = [state.policy(lock).wait_ms_max for lock in wait.locks]
    wait.until_ms = state.now_ms + min(filter(None, (command.wait_ms, *allowed)), default=0)
