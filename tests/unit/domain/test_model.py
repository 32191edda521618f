"""The lock table against a small model of its own, a twin, and a replica that keeps restarting.

Planted by hand in a copy of the table, each of these was caught by this test. It draws at random:
one run misses some of them now and then, above all 22 and the bounds of 25, which the tests of
single rules (and of the expiry index) catch every time.

1.  expiry looks at ``expires_at_ms < now_ms`` instead of ``<=``;
2.  leases of one deadline end in another order than they were granted;
3.  expiry runs after the commands of the entry instead of before;
4.  time goes back when a stamp does;
5.  a holder's second acquire is a new grant (another fencing token);
6.  a holder's second acquire shortens its lease;
7.  a renewal keeps the old secret;
8.  a renewal with exactly the remaining time ends a rounding earlier;
9.  a renewal of a restored lease leaves it marked as restored;
10. release doesn't look at the secret;
11. a repeated command is applied again;
12. a repeated grant is answered from the present table instead of from memory;
13. a number that was confirmed is applied again;
14. an unknown origin is let in although its batch doesn't open it;
15. the origin dropped at the bound is the newest instead of the longest idle;
16. a snapshot forgets the outcomes, the order of origins, or the order of remembered tokens;
17. the freed lock's largest fencing token is not moved to the newest place;
18. freezing shares the outcomes of an origin with the table that moves on;
19. the hold-off after a restore also refuses a holder's second acquire, or is not in snapshots;
20. a removed name stays in the ordered index, or a page repeats the last name of the one before;
21. the clock rate allowance is rounded down;
22. a stale deadline in the expiry index is taken for a live one, or a new one isn't put in order;
23. an origin is forgotten a millisecond early, or late because the time to look was cached;
24. confirming forgets one outcome too many or too few;
25. any bound (locks, outcomes, remembered tokens) is off by one;
26. a restore ignores the fencing floor, or keeps the origins;
27. the chain takes in something that differs among nodes.
"""

from collections.abc import Iterable

from hypothesis import settings, strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    precondition,
    rule,
)

from gorilla.domain.commands import Acquire, Batch, Command, EndHoldOff, Entry, Release, Renew
from gorilla.domain.events import Event
from gorilla.domain.limits import FENCING_EPOCH_SIZE
from gorilla.domain.outcomes import Lease
from gorilla.domain.restore import build_restored_table
from gorilla.domain.table import LockTable
from tests.support.domain.builders import entry, over_the_wire, reloaded
from tests.support.domain.lock_model import BOUNDS, Happened, Model, shown_ms
from tests.support.selection import examples

LOCKS = ["a", "a/b", "a/c", "b", "é", "z"]
HOLDERS = ["ann", "bob", "cay"]
ORIGINS = ["n1", "n2", "n3"]
SECRETS = ["s0", "s1", "s2", "s3"]
TTLS_MS = [1, 2, 999, 1_000, 1_001, 3_000, 10_000]


def described(events: Iterable[Event]) -> list[Happened]:
    return [(type(e).__name__, e.lock, e.holder, e.fencing_token) for e in events]


@st.composite
def batches(draw: st.DrawFn, held: list[Lease], used: dict[str, int]) -> Batch:
    """Draw a batch: often about leases that are held, often with numbers used before."""
    lock_and_secret = st.tuples(st.sampled_from(LOCKS), st.sampled_from(SECRETS))
    if held:
        live = st.sampled_from([(lease.lock, lease.secret) for lease in held])
        guessed = st.tuples(live.map(lambda pair: pair[0]), st.sampled_from(SECRETS))
        lock_and_secret = st.one_of(live, live, guessed, lock_and_secret)
    commands: list[tuple[int, Command]] = []
    origin = draw(st.sampled_from(ORIGINS))
    highest = used.get(origin, 0)
    for _ in range(draw(st.integers(0, 3))):
        number = draw(st.integers(max(1, highest - 3), highest + 2))
        highest = max(highest, number)
        kind = draw(st.sampled_from(["acquire", "acquire", "release", "renew"]))
        ttl_ms = draw(st.sampled_from(TTLS_MS))
        lock, secret = draw(lock_and_secret)
        if kind == "acquire":
            holder, new = draw(st.sampled_from(HOLDERS)), draw(st.sampled_from(SECRETS))
            commands.append((number, Acquire(lock, holder, ttl_ms, new, b"[%d]" % number)))
        elif kind == "release":
            commands.append((number, Release(lock, secret)))
        else:
            claimed = draw(st.sampled_from([None, None, *HOLDERS]))
            fresh = draw(st.sampled_from(SECRETS))
            exact = [lease.ttl_ms for lease in held if lease.lock == lock]
            ttl_ms = draw(st.sampled_from([ttl_ms, *exact]))
            commands.append((number, Renew(lock, secret, fresh, ttl_ms, claimed)))
    used[origin] = highest
    confirmed = draw(st.sampled_from([0, max(0, highest - 4), max(0, highest - 1), highest]))
    return Batch(origin, confirmed, draw(st.sampled_from([True, True, False])), tuple(commands))


class Replicas(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.model = Model()
        self.table = LockTable(bounds=BOUNDS)
        self.twin = LockTable(bounds=BOUNDS)
        self.restarting = LockTable(bounds=BOUNDS)
        self.used: dict[str, int] = {}
        self.event_numbers = [0]
        self.last: Entry | None = None
        self.frozen = (self.table.freeze(), self.table.digest())

    @initialize(held=st.integers(0, 3))
    def some_are_held(self, held: int) -> None:
        commands = [
            (i + 1, Acquire(LOCKS[i], HOLDERS[i], 4_000 * (i + 1), SECRETS[i])) for i in range(held)
        ]
        self.used["n1"] = held
        self.apply(entry(10, Batch("n1", 0, True, tuple(commands))))

    @rule(data=st.data(), passed_ms=st.sampled_from([0, 0, 1, 2, 500, 1_000, 3_000, 5_000, 6_000]))
    def commands(self, data: st.DataObject, passed_ms: int) -> None:
        drawn = data.draw(st.lists(batches(self.model.held, self.used), max_size=3))
        self.apply(entry(self.model.now_ms + passed_ms, *drawn))

    @rule(data=st.data())
    @precondition(lambda self: self.model.held)
    def just_about_when_a_lease_ends(self, data: st.DataObject) -> None:
        lease = data.draw(st.sampled_from(self.model.held))
        at_ms = lease.expires_at_ms + data.draw(st.integers(-2, 1))
        drawn = data.draw(batches(self.model.held, self.used))
        self.apply(entry(at_ms, drawn))

    @rule(data=st.data(), left_ms=st.sampled_from([1, 2, 1_001, 1_002, 2_003, 3_003]))
    @precondition(lambda self: self.model.held)
    def a_holder_renews_for_exactly_what_remains(self, data: st.DataObject, left_ms: int) -> None:
        lease = data.draw(st.sampled_from(self.model.held))
        at_ms = max(self.model.now_ms, lease.expires_at_ms - left_ms)
        ttl_ms = max(1, shown_ms(lease.expires_at_ms - at_ms))
        secret = data.draw(st.sampled_from(SECRETS))
        number = self.used.get("n1", 0) + 1
        self.used["n1"] = number
        command = Renew(lease.lock, lease.secret, secret, ttl_ms)
        self.apply(entry(at_ms, Batch("n1", number - 1, True, ((number, command),))))

    @rule(data=st.data(), back_ms=st.integers(1, 5_000))
    def a_stamp_of_an_older_term(self, data: st.DataObject, back_ms: int) -> None:
        drawn = data.draw(batches(self.model.held, self.used))
        self.apply(entry(self.model.now_ms - back_ms, drawn, term=0))

    @rule(later_ms=st.sampled_from([0, 1, 1_000, 4_999, 5_000, 5_001]))
    @precondition(lambda self: self.last is not None)
    def the_last_entry_comes_once_more(self, later_ms: int) -> None:
        assert self.last is not None
        self.apply(entry(self.model.now_ms + later_ms, *self.last.batches))

    @rule()
    def one_replica_restarts_from_a_snapshot(self) -> None:
        self.restarting = reloaded(self.restarting)

    @rule()
    def one_replica_installs_the_snapshot_of_another(self) -> None:
        self.restarting = reloaded(self.table)

    @rule()
    def a_snapshot_begins(self) -> None:
        self.frozen = (self.table.freeze(), self.table.digest())

    @rule(prefix=st.sampled_from(["", "a", "a/", "é", "x"]), data=st.data())
    def somebody_lists(self, prefix: str, data: st.DataObject) -> None:
        after = data.draw(st.sampled_from(["", *LOCKS]))
        limit = data.draw(st.integers(0, 4))

        listed = self.table.leases(prefix, after, limit)

        matching = [
            lease
            for lease in sorted(self.model.held, key=lambda each: each.lock)
            if lease.lock.startswith(prefix) and lease.lock > after
        ]
        assert listed == matching[:limit]

    @rule(floor=st.sampled_from([0, 5, FENCING_EPOCH_SIZE]), hold_ms=st.sampled_from([0, 1_500]))
    @precondition(lambda self: self.model.counter < 20 * FENCING_EPOCH_SIZE and self.model.now_ms)
    def the_cluster_is_restored(self, floor: int, hold_ms: int) -> None:
        before = self.table.digest()
        after = build_restored_table(self.table, floor, hold_ms)
        assert self.table.digest() == before
        self.table, self.twin = after, build_restored_table(self.twin, floor, hold_ms)
        self.restarting = build_restored_table(self.restarting, floor, hold_ms)
        self.event_numbers.append(self.table.event_counter)
        self.model.restore(floor, hold_ms)

    @rule()
    @precondition(lambda self: self.model.hold_until_ms)
    def an_operator_ends_the_hold_off(self) -> None:
        number = self.used["n1"] = self.used.get("n1", 0) + 1
        batch = Batch("n1", number - 1, True, ((number, EndHoldOff()),))
        self.apply(entry(self.model.now_ms + 1, batch))

    def apply(self, of: Entry) -> None:
        self.last = of
        expected = self.model.apply(of)

        applied = self.table.apply(of)

        assert applied.outcomes == expected
        assert described(applied.events) == self.model.happened
        for event in applied.events:
            assert event.number == self.event_numbers[-1] + 1
            self.event_numbers.append(event.number)
        assert self.twin.apply(over_the_wire(of)) == applied
        assert self.restarting.apply(of) == applied

    @invariant()
    def replicas_are_equal(self) -> None:
        digest = self.table.digest()
        assert self.twin.digest() == digest
        assert self.restarting.digest() == digest

    @invariant()
    def the_table_is_as_the_model_says(self) -> None:
        model, table = self.model, self.table
        assert table.now_ms == model.now_ms
        assert table.fencing_counter == model.counter
        assert table.lease_count == len(model.held)
        assert table.next_expiry_ms() == min((x.expires_at_ms for x in model.held), default=None)
        for lock in LOCKS:
            held = [lease for lease in model.held if lease.lock == lock]
            assert table.lease(lock) == (held[0] if held else None)
            tokens = dict(model.freed) | {lease.lock: lease.fencing_token for lease in held}
            assert table.largest_fencing_token(lock) == tokens.get(lock)
            for secret in SECRETS:
                proven = held[0] if held and held[0].secret == secret else None
                assert table.find_lease(lock, secret) == proven
        assert table.freeze().fencing_tokens == model.freed
        for origin in ORIGINS:
            known = model.origins.get(origin)
            assert table.count_stored_outcomes(origin) == (
                0 if known is None else len(known.answers)
            )

    @invariant()
    def what_was_frozen_stays(self) -> None:
        frozen, digest_then = self.frozen
        assert frozen.digest() == digest_then


Replicas.TestCase.settings = settings(max_examples=examples(100), stateful_step_count=40)
TestReplicas = Replicas.TestCase
