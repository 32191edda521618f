"""Every wait that would deadlock is refused, and no other wait is refused as a deadlock.

The log is compared with a reference model that plays out what could still happen. A new waiter can
get its locks if every holder that is not waiting releases. A wait that is refused as a deadlock
could not, and the reported cycle exists. A policy change leaves nobody stuck, unless the cluster
version is too low to end such waits.
"""

from collections.abc import Iterator
from itertools import product

from msgspec.structs import replace

from gorilla.domain.commands import AcquireCommand, DropPolicy, SetPolicy, requested_locks
from gorilla.domain.holders import owner_of
from gorilla.domain.outcomes import Deadlock, Queued
from gorilla.domain.versions import POLICY_LIMITS_LEVEL
from tests.support.domain.wait_graphs import Plain, Wait, is_real_cycle
from tests.support.sim.record.history import History
from tests.support.sim.record.lock_log import Scene, State, scenes, unwrap_command

NEWEST = 1 << 60
"""Stands for the ticket of a wait that was refused."""


def check(history: History) -> Iterator[str]:
    """Yield every missed deadlock, and every falsely reported one."""
    for scene in scenes(history):
        if scene.step is None or scene.event is not None:
            continue
        if _is_checked_policy_change(scene) and (stuck := _graph(scene.state).stuck()):
            yield f"at {scene.entry.index} a policy leaves {sorted(stuck)} waiting for ever"
        match scene.step.outcome:
            case Queued(ticket=ticket) if scene.step.events:  # not merely a repeated request
                yield from _check_missed_deadlock(scene, ticket)
            case Deadlock() as refused:
                yield from _check_false_deadlock(scene, refused)


def _is_checked_policy_change(scene: Scene) -> bool:
    if scene.step is None or scene.step.command is None:
        return False
    is_change = isinstance(unwrap_command(scene.step.command), SetPolicy | DropPolicy)
    return is_change and scene.entry.cluster_version >= POLICY_LIMITS_LEVEL


def _check_missed_deadlock(scene: Scene, ticket: int) -> Iterator[str]:
    graph = _graph(scene.state)
    stuck = graph.stuck()
    if not stuck:
        return
    graph.waits = [wait for wait in graph.waits if wait.ticket != ticket]
    if not graph.stuck():
        yield f"at {scene.entry.index} ticket {ticket} waits for ever, with {sorted(stuck)}"


def _check_false_deadlock(scene: Scene, refused: Deadlock) -> Iterator[str]:
    assert scene.step is not None
    assert scene.step.command is not None
    command = unwrap_command(scene.step.command)
    assert isinstance(command, AcquireCommand)
    locks = requested_locks(command)
    session = scene.state.sessions.get(command.session)
    party = (command.holder, 0 if session is None else session.number)
    graph = _graph(scene.state)
    graph.waits.append(Wait(NEWEST, party, locks, command.slots))
    if party not in graph.stuck():
        yield f"at {scene.entry.index} {party} is refused {locks}, and could have got it: {refused}"
    elif not any(
        one.cycle[0].waiter == command.holder and is_real_cycle(graph, one)
        for one in _resolve_owners(graph, refused)
    ):
        yield f"at {scene.entry.index} {party} is told of a circle that is none: {refused}"


def _resolve_owners(graph: Plain, refused: Deadlock) -> Iterator[Deadlock]:
    """Yield every cycle of holders that a reported cycle may mean: it omits owners' instances."""
    links = refused.cycle
    waiting = sorted({wait.party[0] for wait in graph.waits})
    choices = [[one for one in waiting if owner_of(one) == link.waiter] for link in links]
    for waiters in product(*choices):
        holders = (*waiters[1:], waiters[0])
        if list(map(owner_of, holders)) == [link.holder for link in links]:
            yield Deadlock(
                tuple(
                    replace(link, waiter=waiter, holder=holder)
                    for link, waiter, holder in zip(links, waiters, holders, strict=True)
                )
            )


def _graph(state: State) -> Plain:
    holds = [
        ((one.holder, one.session), lock, one.slots)
        for lock, held in state.held.items()
        for one in held.values()
    ]
    waits = [
        Wait(one.ticket, (one.holder, one.session), one.locks, one.slots)
        for one in sorted(state.waits.values(), key=lambda one: one.ticket)
    ]
    touched = {lock for _, lock, _ in holds} | {lock for one in waits for lock in one.locks}
    most = {lock: state.policy(lock).holders_max for lock in touched}
    limits = {lock: state.policy(lock).limit for lock in touched}
    return Plain(holds, waits, {lock: number for lock, number in most.items() if number}, limits)
