"""Generates random commands for a lock table, biased towards existing leases and waits."""

import random
from hashlib import blake2b

from msgspec.structs import astuple, replace

from gorilla.domain import commands as c
from gorilla.domain.holders import make_holder
from gorilla.domain.state.idempotency_keys import REQUEST_DIGEST_BYTES
from gorilla.domain.versions import LEAVE_GROUP_LEVEL, OWNER_INSTANCES_LEVEL, POLICY_LIMITS_LEVEL
from tests.support.domain.builders import entry
from tests.support.domain.queue_state import State, Wait

ORIGINS = ["n1", "n2", "n3"]
HOLDERS = ["ann", "bob", "cay", "dan"]
SLOTS = {"a": 1, "a/b": 1, "b": 1, "p": 2, "q": 3}
"""The slots usually requested for each lock; those with one slot are also requested as shared."""

SESSIONS = {"S1": "ann", "S2": "ann", "S3": "bob", "S4": "cay"}
TTLS_MS = [1, 1_000, 8_000, 20_000, 60_000]
WAITS_MS = [0, 500, 8_000, 30_000, 30_000]
PASSED_MS = [0, 0, 0, 1, 1, 1, 2, 20, 100, 500, 1_000, 4_000]
PREFIXES = ["", "a", "a/", "a/b", "p", "b"]
KEYS = ["k1", "k2", "k3", "k4", "k5", "k6"]


class Draw:
    """A seeded generator of entries, which inspects the model's state to choose commands."""

    def __init__(self, seed: int, state: State) -> None:
        self.chance = random.Random(seed)
        self.rivals = random.Random(f"rivals {seed}")
        """Decides which requests must not reuse their owner's hold."""
        self.state = state
        self.counted = 0
        self.numbers = dict.fromkeys(ORIGINS, 0)
        self.requests: dict[str, c.UnkeyedCommand] = {}
        """The latest request made with each key."""

    def entry(self) -> c.Entry:
        """Return the next entry: time advances, and some nodes send commands or empty batches."""
        chance, state = self.chance, self.state
        now_ms = state.now_ms + chance.choice(PASSED_MS)
        next_ms = state.next_ms()
        if next_ms is not None and chance.random() < 1 / 5:
            now_ms = max(state.now_ms, next_ms + chance.choice([-1, 0, 1]))
        speaking = [origin for origin in ORIGINS if chance.random() < 3 / 4]
        said = entry(now_ms, *(self.batch(origin) for origin in speaking))
        if state.version == 1 and chance.random() < 1 / 15:
            # What its batches ask for was drawn at the former version.
            return replace(said, raises_to=2 + said.stamp.now_ms % 2)
        return said

    def batch(self, origin: str) -> c.Batch:
        confirmed = self.numbers[origin]
        commands = [self.command(origin) for _ in range(self.chance.choice([0, 0, 1, 1, 2]))]
        self.numbers[origin] += len(commands)
        return c.Batch(origin, confirmed, True, tuple(enumerate(commands, start=confirmed + 1)))

    def command(self, origin: str) -> c.Command:
        if self.chance.random() < 1 / 4:
            return self.under_a_key()
        return self.plain()

    def under_a_key(self) -> c.IdempotentCommand:
        waiting = [wait.key for wait in self.state.waits if wait.key]
        key = self.chance.choice([*KEYS, *waiting, *waiting])
        if key in self.requests and self.chance.random() < 2 / 3:
            request = self.requests[key]
            if isinstance(request, c.Acquire | c.AcquireAll):
                request = self.again(request)
            return c.IdempotentCommand(key, _fingerprint(self.requests[key]), request)
        kinds = [self.plain, self.acquire, self.acquire_all]
        self.requests[key] = request = self.chance.choice(kinds)()
        return c.IdempotentCommand(key, _fingerprint(request), request)

    def again(self, request: c.UnkeyedCommand) -> c.UnkeyedCommand:
        """Return a request as another node would pass it on: with a secret of its own."""
        fields = {name: getattr(request, name) for name in request.__struct_fields__}
        return type(request)(**(fields | {"secret": self.secret()}))

    def plain(self) -> c.UnkeyedCommand:
        chance, state = self.chance, self.state
        turns = [wait for wait in state.waits if wait.claim_by_ms]
        kinds = [self.acquire] * 10 + [self.acquire_all] * 4 + [self.hold] * 4 + [self.session] * 2
        kinds += [self.repair, self.repair] * (state.version > 1)
        kinds += [self.policy, self.policy, self.look] + [self.claim] * (8 * bool(turns) + 1)
        return chance.choice(kinds)()

    # One kind each

    def secret(self) -> str:
        self.counted += self.chance.random() < 9 / 10
        return f"s{self.counted}"

    def asked(self, first: str) -> dict[str, object]:
        chance = self.chance
        there = [session.id for session in self.state.sessions]
        session = chance.choice(["", "", "", *there, *there])
        if chance.random() < 1 / 30:
            session = chance.choice(list(SESSIONS))
        holder = SESSIONS.get(session, chance.choice(HOLDERS))
        if chance.random() < 1 / 30:
            holder = chance.choice(HOLDERS)
        if self.state.version >= OWNER_INSTANCES_LEVEL and self.rivals.random() < 1 / 3:
            holder = make_holder(holder, "", self.rivals.choice(["one", "two"]))
        slots = SLOTS[first]
        if slots == 1 and chance.random() < 1 / 3:
            slots = c.SHARED
        if chance.random() < 1 / 30:
            slots = chance.choice([0, 1, 2, 3])
        ttls = [*TTLS_MS, 0, 0] if session or chance.random() < 1 / 10 else TTLS_MS
        return {
            "holder": holder,
            "ttl_ms": chance.choice(ttls),
            "secret": self.secret(),
            "slots": slots,
            "wait_ms": chance.choice(WAITS_MS),
            "session": session,
        }

    def acquire(self) -> c.UnkeyedCommand:
        waits = self.state.waits
        if waits and self.chance.random() < 1 / 5:
            ready = [wait for wait in waits if wait.claim_by_ms]
            return self.repeat_request(self.chance.choice(ready or waits))
        lock = self.chance.choice(list(SLOTS))
        return c.Acquire(lock, **self.asked(lock))  # type: ignore[arg-type]

    def repeat_request(self, wait: Wait) -> c.UnkeyedCommand:
        """Repeat the request of an existing wait, or request one of its locks."""
        session = next((s.id for s in self.state.sessions if s.number == wait.session), "")
        rest = (wait.holder, 3_000, self.secret(), b"[]", wait.slots)
        wait_ms = self.chance.choice(WAITS_MS)
        if wait.is_group and self.chance.random() < 2 / 3:
            return c.AcquireAll(wait.locks, *rest, wait_ms, session)
        return c.Acquire(self.chance.choice(wait.locks), *rest, wait_ms, session)

    def acquire_all(self) -> c.UnkeyedCommand:
        locks = self.chance.sample(list(SLOTS), self.chance.choice([1, 2, 2, 3]))
        asked = self.asked(locks[0])
        if self.chance.random() < 9 / 10:
            locks = [lock for lock in locks if SLOTS[lock] == SLOTS[locks[0]]]
        return c.AcquireAll(tuple(locks), **asked)  # type: ignore[arg-type]

    def claim(self) -> c.UnkeyedCommand:
        chance, waits = self.chance, self.state.waits
        ready = [wait for wait in waits if wait.claim_by_ms]
        if not waits:
            return c.ClaimTurn(1, "none")
        wait = chance.choice(ready if ready and chance.random() < 4 / 5 else waits)
        secret = wait.secret if chance.random() < 19 / 20 else "wrong"
        return chance.choice([c.ClaimTurn] * 4 + [c.LeaveQueue])(wait.ticket, secret)

    def hold(self) -> c.UnkeyedCommand:
        chance, holds = self.chance, self.state.holds
        if not holds:
            return c.Release("a", "none")
        hold = chance.choice(holds)
        secret = hold.secret if chance.random() < 19 / 20 else "wrong"
        holder = chance.choice([None, None, hold.holder, chance.choice(HOLDERS)])
        ttl_ms = chance.choice([1_000, 8_000, 30_000, 30_000])
        alone: list[c.UnkeyedCommand] = [
            c.Release(hold.lock, secret),
            c.Release(hold.lock, secret),
            c.Renew(hold.lock, secret, self.secret(), ttl_ms, holder),
            c.Renew(hold.lock, secret, self.secret(), ttl_ms, holder),
            c.UndoGrant(hold.lock, secret),
            chance.choice([c.ForceRelease(hold.lock, "why"), c.AskRelease(hold.lock, "eve")]),
        ]
        if self.state.version >= LEAVE_GROUP_LEVEL:
            leaving = c.RenewAndLeaveGroup(hold.lock, secret, self.secret(), ttl_ms, holder)
            alone += [leaving] * (4 if hold.group else 1)
        group = hold.group or secret
        together: list[c.UnkeyedCommand] = [
            c.ReleaseAll(group),
            c.RenewAll(group, self.secret(), ttl_ms, holder),
            c.UndoGrant("", group),
        ]
        return chance.choice(alone + together * (2 * bool(hold.group)))

    def session(self) -> c.UnkeyedCommand:
        session = self.chance.choice(list(SESSIONS))
        ttl_ms = self.chance.choice([2_000, 6_000, 40_000])
        kinds: list[c.UnkeyedCommand] = [
            *[c.OpenSession(session, SESSIONS[session], ttl_ms)] * 3,
            *[c.KeepSessionAlive(session)] * 3,
            c.EndSession(session),
        ]
        return self.chance.choice(kinds)

    def policy(self) -> c.UnkeyedCommand:
        chance = self.chance
        waited = [lock for wait in self.state.waits for lock in wait.locks]
        prefix = chance.choice([*PREFIXES, *waited, *waited])
        if chance.random() < 2 / 5:
            there = [policy.prefix for policy in self.state.policies]
            return c.DropPolicy(chance.choice([prefix, *there, *there]))
        rules: dict[str, object] = {
            "ttl_ms_max": 2_000,
            "lifetime_ms_max": 5_000,
            "wait_ms_max": 1_000,
            "holders_max": chance.choice([1, 1, 2]),
            "gap_ms": chance.choice([600, 6_000, 6_000]),
            "owners": chance.choice([("ann",), ("b*", "ann")]),
        }
        chosen = chance.sample(list(rules), chance.choice([0, 1, 1, 2]))
        policy = c.Policy(prefix, **{name: rules[name] for name in chosen})  # type: ignore[arg-type]
        if self.state.version > 1 and chance.random() < 1 / 2:
            policy = replace(policy, gap_ms=-policy.gap_ms)
        if self.state.version >= OWNER_INSTANCES_LEVEL and self.rivals.random() < 1 / 2:
            return c.SetPolicyV3(c.PolicyV3(*astuple(policy), reuse=False))
        return c.SetPolicy(policy)

    def repair(self) -> c.UnkeyedCommand:
        """Return a ``LiftGap``, ``ForceReleaseOne`` or ``ReleaseAfterFailure`` (version 2)."""
        chance, state = self.chance, self.state
        if not state.holds or (state.cooling and chance.random() < 1 / 2):
            return c.LiftGap(chance.choice([*state.cooling, "a"]), "eve", "why")
        hold = chance.choice(state.holds)
        if chance.random() < 1 / 3:
            token = hold.token + chance.choice([0, 0, -1])
            return c.ForceReleaseOne(hold.lock, max(1, token), "why")
        if hold.group and chance.random() < 1 / 2:
            return c.ReleaseAfterFailure("", hold.group)
        return c.ReleaseAfterFailure(hold.lock, hold.secret)

    def look(self) -> c.UnkeyedCommand:
        members = tuple(self.chance.sample(ORIGINS, 2))
        return c.RecordMembers(self.state.members_index + self.chance.choice([0, 1]), members)


class FleetDraw(Draw):
    """Entries for counted locks whose users disagree about the limit, which policies change."""

    LOCKS = ("p", "p2", "q")

    def entry(self) -> c.Entry:
        if self.state.version < POLICY_LIMITS_LEVEL:
            return replace(entry(0), raises_to=POLICY_LIMITS_LEVEL)
        now_ms = self.state.now_ms + self.chance.choice([0, 1, 20, 300])
        return entry(now_ms, *(self.batch(origin) for origin in ORIGINS))

    def plain(self) -> c.UnkeyedCommand:
        has_turns = any(wait.claim_by_ms for wait in self.state.waits)
        kinds = [self.acquire] * 6 + [self.acquire_all] * 3 + [self.policy] * 4
        kinds += [self.hold, self.hold, self.session] + [self.claim] * (6 * has_turns)
        return self.chance.choice(kinds)()

    def asked(self, first: str) -> dict[str, object]:
        slots = self.chance.choice([2, 2, 2, 2, 3, 3, 3, 3, 3, 1, c.SHARED])
        return super().asked("p") | {"slots": slots}

    def acquire(self) -> c.UnkeyedCommand:
        if self.state.waits and self.chance.random() < 1 / 6:
            return self.repeat_request(self.chance.choice(self.state.waits))
        lock = self.chance.choice(self.LOCKS)
        return c.Acquire(lock, **self.asked(lock))

    def acquire_all(self) -> c.UnkeyedCommand:
        return c.AcquireAll(tuple(self.chance.sample(self.LOCKS, 2)), **self.asked("p"))

    def policy(self) -> c.UnkeyedCommand:
        prefix = self.chance.choice(["", "p"])
        if self.chance.random() < 2 / 5:
            return c.DropPolicy(prefix)
        if self.chance.random() < 1 / 8:
            return c.SetPolicy(c.Policy(prefix, holders_max=self.chance.choice([1, 2])))
        return c.SetPolicyV7(c.PolicyV7(prefix, limit=self.chance.choice([1, 2, 3, 3])))


def _fingerprint(request: c.UnkeyedCommand) -> bytes:
    """Return the fingerprint of a request without an identity."""
    return blake2b(repr(request).encode(), digest_size=REQUEST_DIGEST_BYTES).digest()
