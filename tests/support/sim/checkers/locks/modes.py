"""A lock has one exclusive holder, only shared holders, or counted holders up to its limit.

In the log: every grant is compatible with the holders at that point. At the clients: at no instant
do more clients rely on a lock than may hold it. A client relies on a lock from the response until
the remaining time has passed on its own clock, it requests the release, or the release is forced;
the hold does not end before that. Two jobs of one owner that don't reuse holds are two holders.
"""

import math
from collections.abc import Iterator

from gorilla.domain.events import Acquired, Expired, ForceReleasedEvent, ReleasedEvent
from tests.support.sim.record.history import History, Hold
from tests.support.sim.record.lock_log import is_compatible, scenes


def check(history: History) -> Iterator[str]:
    """Yield every grant, and every client's hold, that conflicts with other holders."""
    yield from _check_log(history)
    yield from _check_client_holds(history)


def _check_log(history: History) -> Iterator[str]:
    for scene in scenes(history):
        event = scene.event
        if isinstance(event, Acquired):
            holders = scene.state.holders(event.lock)
            limit = scene.state.policy(event.lock).limit
            if not is_compatible(event.slots, [one.slots for one in holders], limit):
                beside = ", ".join(f"{one.holder} ({one.slots})" for one in holders)
                yield (
                    f"at {scene.entry.index} {event.holder} gets {event.lock} ({event.slots})"
                    f" beside {beside}"
                )
        elif isinstance(event, ReleasedEvent | Expired | ForceReleasedEvent):
            held = scene.state.held.get(event.lock, {}).get(event.fencing_token)
            if held is None or held.holder != event.holder:
                yield f"at {scene.entry.index} ends what nobody holds: {event}"


def _ends(history: History) -> dict[int, tuple[float, bool]]:
    """Map each fencing token to when its hold ended (true seconds), and whether by force."""
    return {
        event.fencing_token: (entry.at, isinstance(event, ForceReleasedEvent))
        for entry in history.effects
        for step in entry.steps
        for event in step.events
        if isinstance(event, ReleasedEvent | Expired | ForceReleasedEvent)
    }


def _check_client_holds(history: History) -> Iterator[str]:
    ends = _ends(history)
    by_lock: dict[str, list[tuple[float, Hold]]] = {}
    for hold in history.holds:
        until, (at, is_forced) = hold.until, ends.get(hold.fencing, (math.inf, False))
        if is_forced:
            until = min(until, at)
        if until > hold.since:
            by_lock.setdefault(hold.lock, []).append((until, hold))
        if until > max(at, hold.since):
            yield f"{hold} ended at {at:.4f}"
    limit = _highest_limit_if_policies_set_any(history)
    for holds in by_lock.values():
        yield from _find_conflicting_holds(sorted(holds, key=lambda one: one[1].since), limit)


def _highest_limit_if_policies_set_any(history: History) -> int:
    """Return a bound for the clients, whose holds outlast policies; the log is checked exactly."""
    policies = [ask.spec.policy for ask in history.asks if ask.spec.policy is not None]
    limits = [policy.limit for policy in policies if policy.limit]
    return max([*limits, *(hold.slots for hold in history.holds)]) if limits else 0


def _find_conflicting_holds(holds: list[tuple[float, Hold]], limit: int) -> Iterator[str]:
    open_holds: list[tuple[float, Hold]] = []
    for until, hold in holds:
        open_holds = [one for one in open_holds if one[0] > hold.since]
        for _, one in open_holds:
            if one.fencing == hold.fencing and one.job != hold.job:
                yield f"two jobs rely on one hold: {one} and {hold}"
        others = {one.fencing: one.slots for _, one in open_holds if one.fencing != hold.fencing}
        if not is_compatible(hold.slots, list(others.values()), limit):
            beside = "; ".join(f"{one} until {end:.4f}" for end, one in open_holds)
            yield f"{hold} until {until:.4f} is relied on beside {beside}"
        open_holds.append((until, hold))
