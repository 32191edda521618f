"""Random logs generated from a real table, covering what the reference model leaves out.

That is: entries that can't end all that is due, deadlines that tie, identities, access tokens,
batches that come twice, a wall clock that jumps, and what cluster version 3 added: checkpoints,
labels, outcomes, lock delays, any free lock and outer holds; the periods, schedules and bounded
dequeues of cluster version 4; and the numbered keys, shares of the key table, kept group secrets,
terms of starts, starters, failure texts and pauses of version 5; and the provenance and departures
of version 6.
"""

import random
from collections import Counter
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

from msgspec.structs import asdict, replace

from gorilla.domain import access, commands as c
from gorilla.domain.holders import instance_of, make_holder, owner_of
from gorilla.domain.labels import scheduled_label
from gorilla.domain.limits import Bounds
from gorilla.domain.rules import expiry
from gorilla.domain.table import LockTable
from gorilla.wire.idempotency import number_key
from tests.support.domain.queue_commands import ORIGINS, PREFIXES, SLOTS, Draw
from tests.support.domain.queue_state import BOUNDS

TEAMS = ["red", "blue", "green", "grey"]
LABELS = ["mon", "tue", "wed"]
MACHINES = ["web-1", "web-2"]
USERS = ["alice", "bob"]
SCHEDULES = ["0 22 * * *", "0 22 * * 0"]
ENDINGS = [
    c.WorkOutcome(True),
    c.WorkOutcome(True, 0),
    c.WorkOutcome(False, 3),
    c.WorkOutcome(False, None, "SIGKILL"),
]
IDENTITIES = [b"", b"r" * 16, b"b" * 16]
KEY_SLOTS = [f"slot-of-client-{number}" for number in range(3)]
PERIOD_MS = 20_000
STEP_MS = 500
"""In some logs all times are multiples of this, so that deadlines of all kinds tie."""


def bounds_of(seed: int) -> Bounds:
    chance = random.Random(f"bounds {seed}")
    return replace(
        BOUNDS,
        entry_ends=chance.choice([1, 1, 2, 500]),
        keys_bytes=chance.choice([400, BOUNDS.keys_bytes]),
        policies=chance.choice([3, 6]),
        waiters=chance.choice([5, 12]),
        gaps=chance.choice([2, 100]),
        gap_changes=chance.choice([1, 3]),
        access_tokens=3,
        lock_delays=chance.choice([1, 100]),
        checkpoints=chance.choice([1, 100]),
        checkpoints_bytes=chance.choice([300, BOUNDS.checkpoints_bytes]),
        labels_per_lock=chance.choice([1, 2, 100]),
        labelled_locks=chance.choice([2, 100]),
        runs_kept_ms=chance.choice([8_000, BOUNDS.runs_kept_ms]),
        entry_leaves=chance.choice([1, 3, BOUNDS.entry_leaves]),
        locks_with_failure_texts=chance.choice([1, 100]),
        keys=chance.choice([BOUNDS.keys, 6]),  # with 6, an identity's share is less than the table
    )


def stream(seed: int, table: LockTable, top: int, seen: Counter[str]) -> Iterator[c.Entry]:
    """Apply entries to ``table`` and yield each; the cluster version rises up to ``top``."""
    draw = _Draw(seed)
    chance = draw.chance
    while True:
        draw.state = _state_of(table)
        passed_ms = chance.choice([0, 0, 0, 0, 500, 500, 1_000, 1_000, 2_000, 6_000])
        now_ms = table.now_ms + passed_ms + draw.is_uneven * chance.choice([0, 1, -1])
        wall_ms = 1_700_000_000_000 + now_ms + chance.choice([0] * 9 + [-5_000, 90_000_000])
        batches = [draw.batch(origin) for origin in ORIGINS if chance.random() < 3 / 4]
        if chance.random() < 1 / 10:
            batches += batches[:1]
        rises = table.cluster_version < top and chance.random() < 1 / 8
        raises_to = chance.randint(table.cluster_version + 1, top) if rises else 0
        entry = c.Entry(
            c.ENTRY_VERSION, c.EntryStamp(1, now_ms, wall_ms), tuple(batches), raises_to
        )
        book = table._state
        seen["tie"] += book.timers.next_ms() in book.gaps.current.due_ms.values()
        applied = table.apply(entry)
        seen["overdue"] += expiry.has_due_expiries(book)
        seen["aside"] += bool(book.gaps.aside)
        seen["former"] += any(token.former for token in table.access)
        seen.update(type(outcome).__name__ for _, _, outcome in applied.outcomes)
        seen.update(type(command).__name__ for one in batches for _, command in one.commands)
        seen.update(type(event).__name__ for event in applied.events)
        yield entry


def _state_of(table: LockTable) -> Any:
    """Return the table's state in the form that ``Draw`` inspects."""
    frozen = table.freeze()
    leases = (lease for record in frozen.records for lease in record.holders)
    return SimpleNamespace(
        version=table.cluster_version,
        wall_ms=table.now_ms + table.wall_offset_ms,
        holds=[SimpleNamespace(**asdict(one), token=one.fencing_token) for one in leases],
        waits=frozen.waiters,
        sessions=frozen.sessions,
        policies=frozen.policies,
        cooling=sorted(dict(frozen.cooling)),
        members_index=frozen.marks.members_index,
    )


class _Draw(Draw):
    def __init__(self, seed: int) -> None:
        super().__init__(seed, _state_of(LockTable()))
        self.is_uneven = self.chance.random() < 1 / 3
        self.calls: dict[str, list[c.IdempotentCommand]] = {slot: [] for slot in KEY_SLOTS}
        """The numbered calls of each slot, oldest first."""

    def command(self, origin: str) -> c.Command:
        chance, has_access = self.chance, self.state.version > 1
        if has_access and chance.random() < 1 / 8:
            return self.token()
        if chance.random() < 1 / 8:
            return self.gap()
        if self.state.version >= 4 and chance.random() < 1 / 100:
            return c.EndHoldOff()
        if self.state.version >= 4 and chance.random() < 1 / 5:
            return self.numbered()
        command = super().command(origin)
        if has_access and isinstance(command, c.IdempotentCommand):
            identity = chance.choice(IDENTITIES)
            return c.IdempotentCommand(
                command.key[:2], command.fingerprint + identity, command.command
            )
        return command

    def numbered(self) -> c.IdempotentCommand:
        """Return a slot's next call, or a retry. Version 4 stores its key as a plain key."""
        chance, slot = self.chance, self.chance.choice(KEY_SLOTS)
        calls = self.calls[slot]
        if calls and chance.random() < 1 / 2:
            return chance.choice([calls[-1], *calls[-2:]])
        keyed = self.under_a_key()
        identity = chance.choice([*IDENTITIES, IDENTITIES[1], IDENTITIES[1]])
        key = number_key(keyed.key[:2], slot, len(calls) + chance.choice([0, 1, 1, 1]))
        calls.append(c.IdempotentCommand(key, keyed.fingerprint + identity, keyed.command))
        return calls[-1]

    def plain(self) -> c.UnkeyedCommand:
        if self.state.version < 3 or self.chance.random() < 1 / 2:
            return super().plain()
        kinds = [self.labelled] * 4 + [self.choice] * 2 + [self.result] * 5 + [self.delay]
        if self.state.version >= 5:
            kinds += [self.current_job] * 4 + [self.extension_with_same_secret]
        if self.state.version >= 7:
            kinds += [self.policy_with_limit]
        return self.chance.choice(kinds)()

    def policy_with_limit(self) -> c.UnkeyedCommand:
        prefix = self.chance.choice([*PREFIXES, *SLOTS])
        return c.SetPolicyV7(c.PolicyV7(prefix, limit=self.chance.randint(1, 3)))

    def extension_with_same_secret(self) -> c.UnkeyedCommand:
        holds = [hold for hold in self.state.holds if hold.group] or self.state.holds
        if not holds:
            return self.acquire_all()
        hold = self.chance.choice(holds)
        if hold.group:
            return c.RenewAll(hold.group, hold.group, 30_000, None)
        return c.Renew(hold.lock, hold.secret, hold.secret, 30_000, None)

    def current_job(self) -> c.UnkeyedCommand:
        """Return a start or a pause of a job whose due times follow the wall clock."""
        chance, wall_ms = self.chance, self.state.wall_ms
        if chance.random() < 1 / 6:
            return c.PauseJob("b", chance.choice([0, PERIOD_MS // 2, PERIOD_MS]), "eve", "why")
        if self.state.version >= 6 and chance.random() < 1 / 5:
            return self.departure()
        latest_ms = wall_ms - wall_ms % PERIOD_MS
        due_ms = latest_ms + PERIOD_MS * chance.choice([0, 0, 0, 0, -1, 1])
        zone = chance.choice(["UTC", "UTC", "Asia/Tokyo"])
        due = c.DueTime(SCHEDULES[0], zone, 0, wall_ms, due_ms, due_ms - PERIOD_MS)
        label = scheduled_label(str(due_ms), due.expression)
        terms = c.StartTerms(chance.random() < 1 / 3, 0, chance.choice([0, 1, 2]))
        fields = self.asked("b") | {"slots": 1, "once_for": label}
        if self.state.version < 6 or chance.random() < 1 / 5:
            return c.AcquireV5(("b",), **fields, due=due, terms=terms)
        names = (chance.choice(["", *MACHINES]), chance.choice(["", *USERS]))
        flags = (chance.random() < 1 / 2, chance.random() < 1 / 6)
        provenance = c.Provenance(*names, chance.choice([None, "", "größer"]), *flags)
        if chance.random() < 1 / 5:
            return c.RegisterJobV6("b", fields["holder"], due, provenance)
        return c.AcquireV6(("b",), **fields, due=due, terms=terms, provenance=provenance)

    def departure(self) -> c.UnkeyedCommand:
        chance = self.chance
        schedules = tuple((one, chance.choice([0, self.state.wall_ms])) for one in SCHEDULES)
        holder = chance.choice(["", self.asked("b")["holder"]])
        caller = (holder, chance.choice(USERS), "eve", "why")
        return c.LeaveJob("b", chance.choice(MACHINES), schedules, *caller)

    def labelled(self) -> c.UnkeyedCommand:
        locks = tuple(self.chance.sample(["a", "a/b", "b"], self.chance.choice([1, 1, 2])))
        fields = self.asked(locks[0]) | {"slots": 1, "once_for": self.chance.choice(LABELS)}
        fields["is_group"] = len(locks) > 1
        if self.state.version < 4 or self.chance.random() < 1 / 3:
            return c.AcquireV3(locks, **fields)
        if self.chance.random() < 1 / 2:
            return c.AcquireV4(locks, **fields, period_s=self.chance.choice([60, 3_600]))
        expression, day = self.chance.choice(SCHEDULES), self.chance.randint(1, 4)
        due = c.DueTime(
            expression, "UTC", 0, 10 * day + self.chance.randint(-1, 9), 10 * day, 10 * day - 10
        )
        fields["once_for"] = scheduled_label(str(day), expression)
        if self.state.version < 5 or self.chance.random() < 1 / 4:
            return c.AcquireV4(locks, **fields, due=due)
        if self.chance.random() < 1 / 8:
            return c.RegisterJob(locks[0], fields["holder"], due)
        overdue_ms = self.state.wall_ms + STEP_MS * self.chance.randint(0, 4)
        choices = ([False, True], [0, 0, overdue_ms], [0, 1, 1, 2])
        terms = c.StartTerms(*map(self.chance.choice, choices))
        return c.AcquireV5(locks, **fields, due=due, terms=terms)

    def choice(self) -> c.UnkeyedCommand:
        """Return a request for any of several locks, perhaps from inside other holds."""
        chance, holds = self.chance, self.state.holds
        locks = tuple(chance.sample(list(SLOTS), chance.choice([1, 2, 3])))
        around = chance.sample(holds, min(len(holds), chance.choice([0, 1, 2])))
        outer = tuple((one.lock, one.token, one.created_wall_ms // 1000) for one in around)
        return c.AcquireV3(locks, **self.asked(locks[0]), outer=outer)

    def result(self) -> c.UnkeyedCommand:
        chance, lock = self.chance, self.chance.choice(list(SLOTS))
        if self.state.version >= 5 and chance.random() < 1 / 12:
            return c.PauseJob(lock, STEP_MS * chance.choice([0, 0, 1, 8]), "eve", "why")
        if not self.state.holds or chance.random() < 1 / 5:
            forget = c.ForgetRuns(lock, chance.choice(["", *LABELS]), "eve", "why")
            if self.state.version >= 4 and chance.random() < 1 / 3:
                return c.RetireJob(lock, chance.choice(["", *SCHEDULES]), "eve", "why")
            return chance.choice([c.DeleteCheckpoint(lock, "eve", "why"), forget])
        hold, ending = chance.choice(self.state.holds), chance.choice(ENDINGS)
        if self.state.version >= 5 and chance.random() < 1 / 6:
            lock, secret = ("", hold.group) if hold.group else (hold.lock, hold.secret)
            return c.ReleaseUnstarted(lock, secret, chance.choice([None, ending]))
        if self.state.version >= 5 and chance.random() < 1 / 4:
            failure = c.ExplainedFailure(False, 3, "", chance.choice(["disk full", "größer"]))
            if chance.random() < 1 / 4:
                return c.SaveCheckpointWithFailure(hold.lock, hold.secret, b"1", 0, True, failure)
            lock, secret = ("", hold.group) if hold.group else (hold.lock, hold.secret)
            return c.ReleaseWithFailure(lock, secret, failure, chance.random() < 3 / 4)
        if chance.random() < 1 / 3:
            if hold.group and chance.random() < 1 / 2:
                return c.ReleaseWithOutcome("", hold.group, ending)
            return c.ReleaseWithOutcome(hold.lock, hold.secret, ending)
        value = chance.choice([b"", b"1", b'{"page":2}', b'"%b"' % (b"x" * 200)])
        save = c.SaveCheckpoint(hold.lock, hold.secret, value, chance.choice([0, 1, 5, 9]))
        if chance.random() < 1 / 5:
            return replace(save, releases=True, ending=chance.choice([None, ending]))
        return save

    def delay(self) -> c.UnkeyedCommand:
        delay_ms = STEP_MS * self.chance.choice([1, 4, 16])
        return c.SetPolicyV3(c.PolicyV3(self.chance.choice(PREFIXES), lock_delay_ms=delay_ms))

    def asked(self, first: str) -> dict[str, Any]:
        asked: dict[str, Any] = super().asked(first)
        if self.state.version > 1 and not asked["session"] and self.chance.random() < 1 / 3:
            holder, team = asked["holder"], self.chance.choice(TEAMS[:2])
            asked["holder"] = make_holder(owner_of(holder), team, instance_of(holder))
        return asked

    def gap(self) -> c.UnkeyedCommand:
        gap_ms = STEP_MS * self.chance.choice([1, 2, 4, 12, 16, 60])
        return c.SetPolicy(c.Policy(self.chance.choice(PREFIXES), gap_ms=gap_ms))

    def token(self) -> c.UnkeyedCommand:
        chance = self.chance
        name, digest = chance.choice(TEAMS), bytes([chance.randrange(12)]) * access.DIGEST_BYTES
        grants, time_ms = (access.AccessGrant(3, ("a",)),), chance.choice([0, 1_000, 8_000])
        kinds: list[c.UnkeyedCommand] = [
            *[access.CreateAccessToken(name, digest, grants, "root", time_ms)] * 3,
            *[access.RotateAccessToken(name, digest, time_ms)] * 4,
            access.RevokeAccessToken(name),
            access.RecordAccessTokenUse((name,)),
        ]
        return chance.choice(kinds)
