"""Grants, extensions and waits obey the policy with the longest matching prefix.

This is judged by the log. A grant goes to an allowed owner, within the limit on holders and the
strictest limit on time. It does not come before the gap after the lock's previous grant is over;
the gap follows the current policy, and ends early if it was lifted or if the work failed and does
not count. No request is refused for a gap that is over. An extension ends no later than the rules
allow, counted from the grant or from now, unless the hold would have lasted that long anyway. Every
hold ends by its promised time plus the allowance for clock drift. No wait is longer than the policy
allowed.
"""

import math
from collections.abc import Iterator
from dataclasses import dataclass, field

from gorilla.domain.commands import Policy
from gorilla.domain.events import (
    Acquired,
    Expired,
    Extended,
    ForceReleasedEvent,
    QueuedEvent,
    ReleasedEvent,
)
from gorilla.domain.holders import owner_of
from gorilla.domain.limits import CLOCK_DRIFT_PPM
from gorilla.domain.outcomes import CoolingDown, Outcome
from tests.support.sim.record.history import History
from tests.support.sim.record.lock_log import Scene, State, scenes

_MILLION = 1_000_000


@dataclass(slots=True)
class _HoldLifetimes:
    """The start and the end (cluster time) of every current hold, according to its events."""

    since_ms: dict[int, int] = field(default_factory=dict)
    until_ms: dict[int, float] = field(default_factory=dict)

    def begin(self, event: Acquired, now_ms: int) -> None:
        """Record a grant."""
        self.since_ms[event.fencing_token] = now_ms
        self.until_ms[event.fencing_token] = _end_ms(now_ms, event.ttl_ms)

    def extend(self, event: Extended, policy: Policy, now_ms: int) -> Iterator[str]:
        """Record an extension, and yield a violation if the policy does not allow it."""
        number = event.fencing_token
        if number not in self.until_ms:
            yield f"extended, and by its events not held: {event}"
            return
        until_ms, before_ms = _end_ms(now_ms, event.ttl_ms), self.until_ms[number]
        allowed = [math.inf]
        if policy.lifetime_ms_max:
            allowed.append(_end_ms(self.since_ms[number], policy.lifetime_ms_max))
        if policy.ttl_ms_max and event.ttl_ms:
            allowed.append(_end_ms(now_ms, policy.ttl_ms_max))
        if until_ms > max(before_ms, min(allowed)):
            yield f"until {until_ms} (before: {before_ms}) under {policy}: {event}"
        self.until_ms[number] = max(before_ms, until_ms)

    def end(self, number: int) -> None:
        """Record the end of a hold."""
        self.since_ms.pop(number, None)
        self.until_ms.pop(number, None)

    def over(self, now_ms: int) -> Iterator[str]:
        """Yield a violation for every hold that should have ended by now."""
        for number, until_ms in self.until_ms.items():
            if until_ms <= now_ms:
                yield f"{number} is held at {now_ms}, and was to end at {until_ms}"


def check(history: History) -> Iterator[str]:
    """Yield every violation of a policy in force."""
    lives = _HoldLifetimes()
    for scene in scenes(history):
        for text in _check_scene(scene, lives):
            yield f"at {scene.entry.index} {text}"


def _check_scene(scene: Scene, lives: _HoldLifetimes) -> Iterator[str]:
    state, now_ms = scene.state, scene.entry.now_ms
    match scene.event:
        case Acquired() as event:
            yield from _check_grant(state, event)
            lives.begin(event, now_ms)
        case Extended() as event:
            yield from lives.extend(event, state.policy(event.lock), now_ms)
        case QueuedEvent() as event:
            most_ms = state.policy(event.lock).wait_ms_max
            if most_ms and event.wait_ms > most_ms:
                yield f"may wait for {most_ms}: {event}"
        case ReleasedEvent() | Expired() | ForceReleasedEvent() as event:
            lives.end(event.fencing_token)
        case None if scene.step is not None:
            yield from _check_refusal(state, scene.step.outcome)
        case None if not scene.entry.leaves_over:
            yield from lives.over(now_ms)


def _check_refusal(state: State, outcome: Outcome | None) -> Iterator[str]:
    if isinstance(outcome, CoolingDown):
        left_ms = state.cooling.get(outcome.lock, 0) - state.now_ms
        if outcome.remaining_ms != left_ms:
            yield f"refused for a gap that has {left_ms} ms left: {outcome}"


def _check_grant(state: State, event: Acquired) -> Iterator[str]:
    policy, others = state.policy(event.lock), len(state.holders(event.lock))
    if state.cooling.get(event.lock, 0) > state.now_ms:
        yield f"granted before {state.cooling[event.lock]}: {event}"
    if policy.owners and not any(
        _matches_owner(owner_of(event.holder), one) for one in policy.owners
    ):
        yield f"not one of {policy.owners}: {event}"
    if policy.holders_max and others >= policy.holders_max:
        yield f"beside {others} under {policy}: {event}"
    ttl_ms = event.ttl_ms or math.inf
    if policy.lifetime_ms_max and ttl_ms > policy.lifetime_ms_max:
        yield f"for longer than it may live under {policy}: {event}"
    # A hold that lasts as long as its session has no timeout that could be too long.
    is_as_session = event.session and event.ttl_ms == policy.lifetime_ms_max
    if policy.ttl_ms_max and event.ttl_ms > policy.ttl_ms_max and not is_as_session:
        yield f"for longer than {policy}: {event}"


def _matches_owner(owner: str, pattern: str) -> bool:
    beginning = pattern.removesuffix("*")
    return owner == pattern or (beginning != pattern and owner.startswith(beginning))


def _end_ms(now_ms: int, ttl_ms: int) -> float:
    """Return when a lease of ``ttl_ms`` is over on every clock; 0 lasts with its session."""
    return now_ms + ttl_ms + math.ceil(ttl_ms * CLOCK_DRIFT_PPM / _MILLION) if ttl_ms else math.inf
