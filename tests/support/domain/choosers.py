"""Random any-lock requests, nested holds and lost holds, checked against a reference model.

The reference follows the events, and shares no rule with the table. For deadlocks, it explores
every possible continuation.
"""

import random
from collections import Counter
from dataclasses import dataclass

from gorilla.domain import commands as c, events as e, outcomes as o
from gorilla.domain.limits import Bounds
from gorilla.domain.state.waiters import Waiter
from gorilla.domain.table import LockTable
from tests.support.domain.builders import Caller, raised, reloaded

LOCKS = {"a": 1, "b": 1, "c": 1, "d": 1, "p": 2, "q": 2}
"""The slots of each lock; those with one slot are also requested in shared mode."""
OWNERS = ("ann", "bob", "cay", "dan", "eve", "fay", "gus")
DELAY_MS, GAP_MS, LONG_MS = 300, 200, 10_000_000


@dataclass(frozen=True)
class Hold:
    owner: str
    lock: str
    slots: int
    token: int = 0


def fits(slots: int, others: list[int]) -> bool:
    return not any(others) if slots == c.SHARED else len(others) < slots


def has_room(wait: Waiter, lock: str, holds, waits) -> bool:
    before = [one.slots for one in holds if one.lock == lock]
    before += [one.slots for one in waits if lock in one.locks and one.ticket < wait.ticket]
    return fits(wait.slots, before)


def collect_reachable_states(holds: frozenset[Hold], waits: frozenset[Waiter], seen: set) -> None:
    """Add to ``seen`` every state reachable if all holds that no wait blocks are released."""
    owners = {wait.holder for wait in waits}
    inside = {token for wait in waits for _, token in wait.outer}
    holds = frozenset(one for one in holds if one.owner in owners or one.token in inside)
    if (holds, waits) in seen:
        return
    seen.add((holds, waits))
    for wait in waits:
        for locks in [wait.locks] if wait.is_group else [(lock,) for lock in wait.locks]:
            if all(has_room(wait, lock, holds, waits) for lock in locks):
                more = {Hold(wait.holder, lock, wait.slots) for lock in locks}
                collect_reachable_states(holds | more, waits - {wait}, seen)


def can_be_served(wait: Waiter, holds, waits) -> bool:
    seen: set = set()
    collect_reachable_states(frozenset(holds), frozenset({*waits, wait}), seen)
    return any(wait not in left for _, left in seen)


class AnyLockScenario:
    """One random run, in which every entry is checked against the reference.

    Attributes:
        seen: How often each kind of outcome occurred.

    """

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        # With so few ends in an entry, the rest is overdue and ends when it is looked at.
        bounds = Bounds(entry_ends=1) if seed % 3 == 0 else Bounds()
        self.caller, self.twin = (Caller(LockTable(raised().freeze(), bounds)) for _ in range(2))
        self.now_ms = 0
        self.seen: Counter[str] = Counter()
        self.holds: dict[int, Hold] = {}
        self.rules: dict[str, c.Policy] = {}
        self.gaps: dict[str, int] = {}
        self.delays: dict[str, int] = {}
        # An owner with two waits may be stuck by a choice that is made later.
        self.one_wait_each = seed % 2 == 0
        for lock in self.rng.sample(list(LOCKS), 3):
            gap_ms, delay_ms = self.rng.choice([(0, DELAY_MS), (GAP_MS, DELAY_MS), (GAP_MS, 0)])
            self.rules[lock] = c.PolicyV3(lock, gap_ms=gap_ms, lock_delay_ms=delay_ms)
            self.ask(c.SetPolicyV3(self.rules[lock]))

    @property
    def waits(self) -> list[Waiter]:
        return self.caller.table.waiters.copy_waiters()

    def play(self, steps: int) -> Counter[str]:
        acts = [*[self.want] * 7, *[self.claim] * 3, self.release, self.release, self.disturb]
        for _ in range(steps):
            self.rng.choice(acts)()
        return self.seen

    def ask(self, command: c.Command, after_ms: int = 1) -> o.Outcome:
        self.now_ms += after_ms
        before = self.waits
        applied = self.caller.at(self.now_ms, command)
        assert self.twin.at(self.now_ms, command) == applied, "a snapshot lost something"
        for event in applied.events:
            self.follow(event, before)
        if (self.caller.table.next_expiry_ms() or LONG_MS) > self.now_ms:
            self.check_nothing_is_idle()
        return applied.outcomes[0][2]

    def is_paused(self, lock: str) -> bool:
        return max(self.gaps.get(lock, 0), self.delays.get(lock, 0)) > self.now_ms

    def follow(self, event: e.Event, waits: list[Waiter]) -> None:
        rule = self.rules.get(event.lock, c.Policy(""))
        if isinstance(event, e.Acquired):
            self.check_grant(event, waits)
            hold = Hold(event.holder, event.lock, event.slots, event.fencing_token)
            self.holds[hold.token] = hold
            self.gaps[event.lock] = self.now_ms + rule.gap_ms
        elif isinstance(event, e.ReleasedEvent):
            del self.holds[event.fencing_token]
        elif isinstance(event, e.Expired | e.ForceReleasedEvent):
            del self.holds[event.fencing_token]
            self.delays[event.lock] = self.now_ms + rule.lock_delay_ms
        elif isinstance(event, e.GapLifted):
            self.gaps[event.lock] = self.delays[event.lock] = 0
        elif isinstance(event, e.LeftEvent):
            self.seen[f"left: {event.why}"] += 1
            if event.why is not e.WaitEndReason.GOT_ANOTHER:
                waits[:] = [one for one in waits if one.ticket != event.ticket]

    def check_grant(self, event: e.Acquired, waits: list[Waiter]) -> None:
        assert not self.is_paused(event.lock), "granted within a gap or a delay"
        others = [one.slots for one in self.holds.values() if one.lock == event.lock]
        assert fits(event.slots, others), "granted twice"
        # Turns may have come in this entry; only a waiter that has one elsewhere can be passed.
        turns = {one.ticket: one.turn_at for one in self.waits}
        others += [
            one.slots
            for one in waits
            if event.lock in one.locks
            and one.ticket < (event.ticket or LONG_MS)
            and {one.turn_at, turns.get(one.ticket, "")} <= {"", event.lock}
        ]
        assert fits(event.slots, others), "an earlier waiter was passed over"

    def check_nothing_is_idle(self) -> None:
        waits = self.waits
        for wait in waits:
            free = [
                lock
                for lock in wait.locks
                for wanting in [[one for one in waits if one.turn_at in {"", lock}]]
                if not self.is_paused(lock) and has_room(wait, lock, self.holds.values(), wanting)
            ]
            is_next = len(free) == len(wait.locks) if wait.is_group else bool(free)
            assert wait.claim_by_ms or not is_next, f"a lock is idle while {wait} waits"

    # The owners' actions

    def want(self) -> None:
        rng, waits = self.rng, self.waits
        owner, slots = rng.choice(OWNERS), rng.choice([1, 1, 1, 2])
        kin = [lock for lock in LOCKS if LOCKS[lock] == slots]
        locks = tuple(rng.sample(kin, min(len(kin), rng.choice([1, 1, 2, 2, 3]))))
        slots = c.SHARED if slots == 1 and rng.random() < 0.2 else slots
        is_group = rng.random() < 0.2
        held = self.caller.table.leases()
        around = rng.sample(held, min(len(held), rng.choice([0, 0, 1, 2])))
        own = [one for one in waits if one.holder == owner]
        if own and (self.one_wait_each or rng.random() < 0.3):
            locks, slots, is_group, around = own[0].locks, own[0].slots, own[0].is_group, []
        outer = tuple((x.lock, x.fencing_token, x.created_wall_ms // 1_000) for x in around)
        ttl_ms, wait_ms = rng.choice([400, LONG_MS, LONG_MS]), rng.choice([0, *[LONG_MS] * 5])
        terms = (ttl_ms, f"s{self.now_ms}", b"[]", slots, wait_ms, "", "", is_group, outer)
        command = c.AcquireV3(locks, owner, *terms)
        self.judge(command, self.ask(command), {one.ticket for one in waits})

    def judge(self, asked: c.AcquireV3, outcome: o.Outcome, tickets: set[int]) -> None:
        kind = "all" if asked.is_group else "any" if len(asked.locks) > 1 else "one"
        self.seen[f"{kind}: {type(outcome).__name__}"] += 1
        holds = list(self.holds.values())
        outer = tuple((lock, token) for lock, token, _ in asked.outer if token in self.holds)
        terms = (asked.holder, 0, "", asked.slots, 0, b"", "", asked.is_group, 0, 0, 0)
        newcomer = Waiter(LONG_MS, "", asked.locks, *terms, outer=outer)
        if isinstance(outcome, o.Deadlock):
            assert not can_be_served(newcomer, holds, self.waits), "a false deadlock"
            links = outcome.cycle
            assert [x.holder for x in links] == [x.waiter for x in (*links[1:], links[0])]
            assert links[0].lock in asked.locks
            self.seen["deadlock through an outer hold"] += links[0].waiter != asked.holder
        elif isinstance(outcome, o.Queued) and outcome.ticket not in tickets and self.one_wait_each:
            assert can_be_served(self.waits[-1], holds, self.waits), "a deadlock was missed"
        elif isinstance(outcome, o.InLockDelay):
            assert self.delays[outcome.lock] - self.now_ms == outcome.remaining_ms > 0
        elif isinstance(outcome, o.Granted) and kind == "any":
            mine = [x for x in holds if x.owner == asked.holder and x.lock in asked.locks]
            assert len(mine) == 1 or not outcome.is_new, "a repeated request got another lock"
        if (
            isinstance(outcome, o.Held | o.ReservedForWaiter | o.CoolingDown | o.InLockDelay)
            and kind == "any"
        ):
            for lock in asked.locks:
                waits = [one for one in self.waits if one.turn_at in {"", lock}]
                assert self.is_paused(lock) or not has_room(newcomer, lock, holds, waits)

    def claim(self) -> None:
        if ready := [one for one in self.waits if one.claim_by_ms]:
            wait = self.rng.choice(ready)
            self.seen[
                "claim: " + type(self.ask(c.ClaimTurn(wait.ticket, wait.secret))).__name__
            ] += 1

    def release(self) -> None:
        if held := self.caller.table.leases():
            lease = self.rng.choice(held)
            self.ask(c.Release(lease.lock, lease.secret))

    def disturb(self) -> None:
        rng, lock = self.rng, self.rng.choice(list(LOCKS))
        self.twin.table = reloaded(self.twin.table)
        leaving = [c.LeaveQueue(one.ticket, one.secret) for one in self.waits[:1]]
        commands = [
            c.ForceRelease(lock, "test"),
            c.ForceRelease(lock, "test"),
            c.LiftGap(lock, "op", "test"),
        ]
        self.ask(rng.choice([*commands, *leaving]), rng.choice([1, 1, 150, 450]))
