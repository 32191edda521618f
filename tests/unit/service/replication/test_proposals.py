"""Proposals against an in-memory consensus, on virtual time."""

import asyncio
from collections import Counter
from collections.abc import Sequence

import pytest
from hypothesis import given, settings, strategies as st
from typing_extensions import override

from gorilla.domain.commands import Acquire, Batch, Release
from gorilla.domain.events import Acquired, Event
from gorilla.domain.limits import ORIGIN_IDLE_MS_MAX, Bounds
from gorilla.domain.outcomes import Granted, Held, NotFound, Outcome, Released
from gorilla.domain.table import LockTable
from gorilla.service.errors import (
    DrainingError,
    GorillaError,
    NoLeaderError,
    NotServedError,
    OutcomeUnknownError,
    OverloadedError,
)
from gorilla.service.replication.proposals import BATCH_BYTES_MAX, ProposalLimits, Proposals
from tests.support.selection import examples
from tests.support.service.node import (
    Fate,
    MemoryConsensus,
    Node,
    VirtualTimeLoop,
    member,
    on_virtual_time,
    turns,
)


def acquire(lock: str, holder: str = "ann", metadata: bytes = b"[]") -> Acquire:
    return Acquire(lock, holder, 3_600_000, f"secret-{lock}-{holder}", metadata)


def submit(node: Node, command: Acquire | Release, within_s: float = 5.0) -> asyncio.Task[Outcome]:
    return asyncio.ensure_future(node.proposals.submit(command, node.loop.time() + within_s))


def applied(node: Node) -> list[int]:
    """Return the fencing tokens of every new grant: one for each command that had an effect."""
    return list(range(1, node.replica.table.fencing_counter + 1))


@on_virtual_time
async def test_a_submitted_command_is_applied_and_its_outcome_is_returned():
    node = Node()

    outcome = await submit(node, acquire("db"))

    assert isinstance(outcome, Granted)
    assert outcome.lease.lock == "db"
    assert node.proposals.pending == 0


@on_virtual_time
async def test_commands_of_one_loop_iteration_are_sent_in_one_ordered_batch():
    node = Node()

    outcomes = await asyncio.gather(*(submit(node, acquire(f"lock-{n}")) for n in range(5)))

    assert all(isinstance(outcome, Granted) for outcome in outcomes)
    assert [[number for number, _ in batch.commands] for batch in node.consensus.offered] == [
        [1, 2, 3, 4, 5]
    ]


@on_virtual_time
async def test_a_batch_acknowledges_the_outcomes_of_all_earlier_resolved_commands():
    node = Node()
    await submit(node, acquire("one"))
    await submit(node, acquire("two"))

    await submit(node, acquire("three"))

    assert [batch.confirmed for batch in node.consensus.offered] == [0, 1, 2]
    assert node.replica.table.count_stored_outcomes(node.proposals.origin) == 1


@on_virtual_time
async def test_acknowledgement_of_outcomes_does_not_advance_past_an_unresolved_command():
    node = Node()
    node.consensus.fates.extend([Fate.DROP])
    lost = submit(node, acquire("one"))
    await turns()
    await submit(node, acquire("two"))

    await submit(node, acquire("three"))

    assert [batch.confirmed for batch in node.consensus.offered] == [0, 0, 0]
    assert isinstance(await lost, Granted)


@on_virtual_time
async def test_batches_request_proposer_registration_only_until_the_first_outcome_arrives():
    node = Node()
    node.consensus.fates.append(Fate.DROP)
    lost = submit(node, acquire("one"))
    await turns()

    await submit(node, acquire("two"))
    await submit(node, acquire("three"))

    assert [batch.opens for batch in node.consensus.offered] == [True, True, False]
    assert isinstance(await lost, Granted)


@on_virtual_time
async def test_commands_beyond_the_batch_size_are_split_into_several_batches():
    node = Node()
    metadata = b'["' + b"x" * 4_000 + b'"]'
    count = 2 * BATCH_BYTES_MAX // len(metadata)

    outcomes = await asyncio.gather(
        *(submit(node, acquire(f"lock-{n}", metadata=metadata)) for n in range(count))
    )

    assert all(isinstance(outcome, Granted) for outcome in outcomes)
    numbers = [number for batch in node.consensus.offered for number, _ in batch.commands]
    assert numbers == list(range(1, count + 1))
    assert 2 < len(node.consensus.offered) <= 4


@on_virtual_time
async def test_commands_beyond_the_batch_count_are_split_into_several_batches():
    node = Node()

    await asyncio.gather(*(submit(node, Release(f"lock-{n}", "none")) for n in range(5_000)))

    assert sum(len(batch.commands) for batch in node.consensus.offered) == 5_000
    assert len(node.consensus.offered) > 1


@on_virtual_time
async def test_lost_proposal_is_resent_after_a_second_with_the_same_command_number():
    node = Node()
    node.consensus.fates.append(Fate.DROP)
    started_s = node.loop.time()

    outcome = await submit(node, acquire("db"))

    assert isinstance(outcome, Granted)
    assert node.loop.time() - started_s == pytest.approx(1.0, abs=0.01)
    first, second = node.consensus.offered
    assert first.commands == second.commands


@on_virtual_time
async def test_resend_interval_doubles_while_no_outcome_arrives():
    node = Node()
    node.consensus.fate = Fate.DROP
    task = submit(node, acquire("db"), within_s=14.5)
    offered_at_s = []
    started_s, seen = node.loop.time(), 0
    while not task.done():
        await asyncio.sleep(0.01)
        if len(node.consensus.offered) > seen:
            seen = len(node.consensus.offered)
            offered_at_s.append(round(node.loop.time() - started_s, 1))

    assert offered_at_s == [0.0, 1.0, 3.0, 7.0, 11.0]
    assert isinstance(task.exception(), OutcomeUnknownError)


@on_virtual_time
async def test_a_duplicate_that_arrives_after_the_release_grants_nothing():
    node = Node()
    node.consensus.fates.append(Fate.DUPLICATE)
    outcome = await submit(node, acquire("db"))
    await submit(node, Release("db", "secret-db-ann"))

    node.consensus.deliver_delayed()
    await turns()

    assert isinstance(outcome, Granted)
    assert applied(node) == [1]
    assert node.replica.table.lease("db") is None


@on_virtual_time
async def test_outcome_missed_during_a_snapshot_install_is_requested_again():
    node = Node()
    node.is_deaf = True
    task = submit(node, acquire("db"))
    await turns()
    node.is_deaf = False

    outcome = await task

    assert isinstance(outcome, Granted)
    assert outcome.is_new
    assert applied(node) == [1]


@on_virtual_time
async def test_a_delayed_proposal_that_arrives_after_its_resent_copy_is_not_applied_again():
    node = Node()
    node.consensus.fates.append(Fate.DELAY)
    first = await submit(node, acquire("db", "ann"))
    await submit(node, Release("db", "secret-db-ann"))

    node.consensus.deliver_delayed()
    await turns()

    assert isinstance(first, Granted)
    assert node.replica.table.lease("db") is None
    assert applied(node) == [1]


@on_virtual_time
async def test_refused_proposal_is_resent_and_applied_once():
    node = Node()
    node.consensus.fates.extend([Fate.REFUSE, Fate.REFUSE])
    started_s = node.loop.time()

    outcome = await submit(node, acquire("db"))

    assert isinstance(outcome, Granted)
    assert applied(node) == [1]
    assert node.loop.time() - started_s == pytest.approx(0.1, abs=0.01)


@on_virtual_time
async def test_pending_commands_are_resent_immediately_to_a_new_leader():
    node = Node()
    node.consensus.fates.append(Fate.DROP)
    task = submit(node, acquire("db"))
    await turns()
    started_s = node.loop.time()

    node.consensus.elect(member("gorilla-2"))
    outcome = await task

    assert isinstance(outcome, Granted)
    assert node.loop.time() == pytest.approx(started_s, abs=0.001)


@on_virtual_time
async def test_a_retry_trigger_does_not_resend_a_command_if_the_leader_is_unchanged():
    node = Node()
    node.consensus.fates.append(Fate.DROP)
    task = submit(node, acquire("db"))
    await turns()

    node.proposals.retry_now()
    await turns()

    assert len(node.consensus.offered) == 1
    assert isinstance(await task, Granted)


@on_virtual_time
async def test_a_command_succeeds_if_a_leader_is_elected_within_the_grace_period():
    node = Node(elected=False)
    task = submit(node, acquire("db"))
    await asyncio.sleep(1.9)

    node.consensus.elect()
    outcome = await task

    assert isinstance(outcome, Granted)


@on_virtual_time
async def test_new_leader_is_noticed_within_the_retry_interval_without_notification():
    node = Node(elected=False)
    task = submit(node, acquire("db"))
    await asyncio.sleep(1.0)
    node.consensus.on_change = lambda: None
    started_s = node.loop.time()

    node.consensus.elect()
    await task

    assert node.loop.time() - started_s <= 0.051


@on_virtual_time
async def test_resent_command_precedes_later_commands_in_its_batch():
    node = Node()
    node.consensus.fate = Fate.DROP
    early = submit(node, acquire("db", "ann"))
    await turns()
    node.consensus.fate = Fate.DELIVER
    node.consensus.lose_leader()
    late = submit(node, acquire("db", "bob"))
    await turns()

    node.consensus.elect(member("gorilla-2"))

    assert isinstance(await early, Granted)
    assert isinstance(await late, Held)


# Definite and indefinite failures


async def _failure(node: Node, within_s: float = 5.0) -> tuple[type[BaseException] | None, float]:
    started_s = node.loop.time()
    task = submit(node, acquire("db"), within_s)
    await asyncio.wait([task])
    error = task.exception()
    return (None if error is None else type(error)), round(node.loop.time() - started_s, 1)


@pytest.mark.parametrize(
    ("fates", "then", "expected", "after_s"),
    [
        pytest.param([], Fate.DROP, OutcomeUnknownError, 5.0, id="lost every time"),
        pytest.param([], Fate.DELAY, OutcomeUnknownError, 5.0, id="on its way"),
        pytest.param([], Fate.REFUSE, OverloadedError, 5.0, id="refused every time"),
        pytest.param([Fate.DROP], Fate.REFUSE, OutcomeUnknownError, 5.0, id="lost, then refused"),
        pytest.param([Fate.REFUSE], Fate.DROP, OutcomeUnknownError, 5.0, id="refused, then lost"),
        pytest.param([Fate.REFUSE] * 9, Fate.DELIVER, None, 0.5, id="refused, then taken"),
    ],
)
@on_virtual_time
async def test_failure_is_definite_only_when_no_copy_is_in_flight(fates, then, expected, after_s):
    node = Node()
    node.consensus.fates.extend(fates)
    node.consensus.fate = then

    failure, waited_s = await _failure(node)

    assert failure is expected
    assert waited_s == pytest.approx(after_s, abs=0.11)


@on_virtual_time
async def test_without_a_leader_a_command_fails_definitely_after_the_grace_period():
    node = Node(elected=False)

    failure, waited_s = await _failure(node)

    assert failure is NoLeaderError
    assert waited_s == 2.0


@on_virtual_time
async def test_without_a_leader_a_command_fails_at_a_deadline_shorter_than_the_grace_period():
    node = Node(elected=False)

    failure, waited_s = await _failure(node, within_s=0.5)

    assert failure is NoLeaderError
    assert waited_s == 0.5


@on_virtual_time
async def test_outcome_of_a_sent_command_stays_unknown_when_the_leader_is_lost():
    node = Node()
    node.consensus.fate = Fate.DROP
    task = submit(node, acquire("db"))
    await turns()

    node.consensus.lose_leader()
    await asyncio.wait([task])

    assert isinstance(task.exception(), OutcomeUnknownError)


@on_virtual_time
async def test_definitely_failed_command_is_never_applied_by_a_later_leader():
    node = Node(elected=False)
    failure, _ = await _failure(node)

    node.consensus.elect()
    await submit(node, Release("other", "none"))

    assert failure is NoLeaderError
    assert applied(node) == []


@on_virtual_time
async def test_a_delayed_command_reported_as_unknown_is_not_applied_after_a_later_batch():
    node = Node()
    await submit(node, acquire("first"))
    node.consensus.fate = Fate.DELAY
    failure, _ = await _failure(node)
    node.consensus.fate = Fate.DELIVER
    await submit(node, acquire("last"))

    node.consensus.deliver_delayed()
    await turns()

    assert failure is OutcomeUnknownError
    assert node.replica.table.lease("db") is None
    assert applied(node) == [1, 2]


@on_virtual_time
async def test_copies_of_a_failed_command_are_applied_at_most_once():
    node = Node()
    node.consensus.fate = Fate.DELAY
    failure, _ = await _failure(node)
    copies = len(node.consensus.offered)

    node.consensus.deliver_delayed()
    await turns()

    assert failure is OutcomeUnknownError
    assert copies > 1
    assert applied(node) == [1]


# Bounds


@on_virtual_time
async def test_command_beyond_the_pending_limit_is_refused_immediately():
    node = Node(elected=False, bounds=ProposalLimits(pending_max=3))
    waiting = [submit(node, acquire(f"lock-{n}")) for n in range(3)]
    await turns()

    with pytest.raises(OverloadedError):
        await submit(node, acquire("one-more"))

    node.consensus.elect()
    assert all(isinstance(outcome, Granted) for outcome in await asyncio.gather(*waiting))


@on_virtual_time
async def test_command_past_its_deadline_is_refused_immediately_and_definitely():
    node = Node()

    with pytest.raises(OverloadedError):
        await submit(node, acquire("db"), within_s=0.0)

    assert node.consensus.offered == []


@on_virtual_time
async def test_an_invalid_command_does_not_fail_the_other_commands_in_its_batch():
    node = Node()
    good = submit(node, acquire("db"))
    bad = submit(node, acquire("x" * 256))

    results = await asyncio.gather(good, bad, return_exceptions=True)

    assert isinstance(results[0], Granted)
    assert isinstance(results[1], ValueError)


@on_virtual_time
async def test_a_command_is_resent_a_limited_number_of_times_across_leader_changes():
    node = Node(bounds=ProposalLimits(copies_max=3))
    node.consensus.fate = Fate.DROP
    task = submit(node, acquire("db"), within_s=60.0)
    await turns()
    for name in "bcdef":
        node.consensus.elect(member(name))
        await turns()

    await asyncio.wait([task])

    assert len(node.consensus.offered) == 3
    assert isinstance(task.exception(), OutcomeUnknownError)


@on_virtual_time
async def test_new_commands_are_refused_when_too_many_have_overtaken_the_oldest_pending_one():
    node = Node(bounds=ProposalLimits(resend_after_s=100.0, ahead_max=4))
    node.consensus.fates.append(Fate.DROP)
    early = submit(node, acquire("early"), within_s=60.0)
    await turns()
    for _ in range(3):
        await submit(node, Release("x", "none"))

    with pytest.raises(OverloadedError):
        await submit(node, acquire("late"))

    early.cancel()
    await turns()
    assert isinstance(await submit(node, acquire("late")), Granted)


@on_virtual_time
async def test_without_a_leader_a_new_command_does_not_trigger_a_resend_of_the_queue():
    node = Node(elected=False)
    attempts = []
    offer = node.consensus.submit_batch

    def count(number: int, batch: bytes) -> bool:
        attempts.append(number)
        return offer(number, batch)

    node.consensus.submit_batch = count
    waiting = []
    for index in range(20):
        waiting.append(submit(node, acquire(f"lock-{index}")))
        await turns()

    assert len(attempts) == 1
    node.consensus.elect()
    assert all(isinstance(outcome, Granted) for outcome in await asyncio.gather(*waiting))


# Hanging up


@on_virtual_time
async def test_command_cancelled_before_sending_is_never_applied():
    node = Node(elected=False)
    task = submit(node, acquire("db"))
    await turns()

    task.cancel()
    await turns()
    node.consensus.elect()
    await submit(node, Release("other", "none"))

    assert node.proposals.pending == 0
    assert applied(node) == []


@on_virtual_time
async def test_cancelling_a_command_after_it_was_sent_leaves_no_pending_state():
    node = Node()
    node.consensus.fate = Fate.DELAY
    task = submit(node, acquire("db"))
    await turns()

    task.cancel()
    await turns()

    assert node.proposals.pending == 0
    assert node.proposals._offers == {}
    assert node.proposals._pending == {}
    node.consensus.deliver_delayed()
    await turns()
    assert applied(node) == [1]


@on_virtual_time
async def test_outcome_of_an_abandoned_command_is_still_confirmed():
    node = Node()
    node.consensus.fates.append(Fate.DELAY)
    task = submit(node, acquire("db"))
    await turns()
    task.cancel()
    await turns()
    node.consensus.deliver_delayed()
    await turns()

    held = await submit(node, acquire("db", "bob"))

    assert isinstance(held, Held)
    assert node.consensus.offered[-1].confirmed == 1


# Stopping


@on_virtual_time
async def test_draining_refuses_new_commands_and_waits_for_pending_ones():
    node = Node()
    node.consensus.fates.append(Fate.DROP)
    old = submit(node, acquire("db"))
    await turns()

    drained = asyncio.ensure_future(node.proposals.drain(timeout_s=4.0))
    await turns()
    with pytest.raises(DrainingError):
        await submit(node, acquire("new"))

    assert await drained == 0
    assert isinstance(await old, Granted)


@on_virtual_time
async def test_draining_stops_at_its_deadline_and_returns_the_pending_count():
    node = Node()
    node.consensus.fate = Fate.DROP
    old = submit(node, acquire("db"))
    await turns()
    started_s = node.loop.time()

    left = await node.proposals.drain(timeout_s=2.0)

    assert left == 1
    assert node.loop.time() - started_s == pytest.approx(2.0, abs=0.01)
    node.proposals.close()
    with pytest.raises(GorillaError):
        await old
    assert node.proposals.pending == 0


@on_virtual_time
async def test_draining_returns_immediately_if_nothing_is_pending():
    node = Node()

    assert await node.proposals.drain(timeout_s=1.0) == 0
    assert node.proposals.is_draining


@on_virtual_time
async def test_outcome_delivered_synchronously_while_proposing_is_accepted():
    node = Node()
    node.consensus.fate = Fate.DROP
    offer = node.consensus.submit_batch

    def answer_at_once(number: int, batch: bytes) -> bool:
        taken = offer(number, batch)
        for command_number, _ in node.consensus.offered[-1].commands:
            node.proposals.resolve(command_number, NotFound())
        return taken

    node.consensus.submit_batch = answer_at_once

    assert await submit(node, acquire("db")) == NotFound()
    assert node.proposals._offers == {}


class RecordingConsensus(MemoryConsensus):
    """A consensus that records the offer numbers, and accepts no offer."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(loop)
        self.numbers: list[int] = []

    @override
    def submit_batch(self, offer: int, batch: bytes) -> bool:
        self.numbers.append(offer)
        return False


async def first_offer_of(origin: str) -> int:
    loop = asyncio.get_running_loop()
    consensus = RecordingConsensus(loop)
    proposals = Proposals(consensus, loop, origin)
    proposals.propose(Release("db", "secret"), loop.time() + 5, lambda _: None)
    await turns()
    proposals.close()
    return consensus.numbers[0]


@on_virtual_time
async def test_restarted_process_does_not_reuse_its_predecessors_proposal_numbers():
    numbers = [await first_offer_of(f"process-{n}") for n in range(20)]

    assert len(set(numbers)) == 20
    assert min(abs(a - b) for a in numbers for b in numbers if a != b) > 1_000_000


@on_virtual_time
async def test_first_proposal_number_depends_only_on_the_proposer_id():
    assert await first_offer_of("process") == await first_offer_of("process")


def _forgetful() -> LockTable:
    return LockTable(bounds=Bounds(origins=1))


def _propose_from_another_origin(node: Node) -> None:
    """Propose from another origin, which evicts the node's origin from a table of size one."""
    node.consensus.write(Batch("stranger", 0, True, ((1, Release("other", "none")),)))


@on_virtual_time
async def test_proposer_registers_again_after_a_long_idle_period():
    node = Node()
    await submit(node, acquire("db"))
    await asyncio.sleep(2 * ORIGIN_IDLE_MS_MAX / 1_000)

    outcome = await submit(node, Release("db", "secret-db-ann"))

    assert isinstance(outcome, Released)
    assert [batch.opens for batch in node.consensus.offered] == [True, True]


@on_virtual_time
async def test_command_of_a_forgotten_proposer_is_proposed_again_with_a_new_number():
    node = Node(table=_forgetful())
    await submit(node, acquire("db"))
    _propose_from_another_origin(node)

    outcome = await submit(node, Release("db", "secret-db-ann"))

    assert isinstance(outcome, Released)
    assert node.proposals.counts.forgotten == 1
    assert [
        (batch.opens, batch.confirmed, batch.commands[0][0]) for batch in node.consensus.offered
    ] == [(True, 0, 1), (False, 1, 2), (True, 2, 3)]


@on_virtual_time
async def test_resent_command_of_a_forgotten_proposer_has_an_unknown_outcome():
    node = Node(table=_forgetful())
    await submit(node, acquire("db"))
    node.consensus.fates.append(Fate.DROP)
    doubtful = submit(node, Release("db", "secret-db-ann"))
    await turns()
    _propose_from_another_origin(node)

    await asyncio.wait([doubtful])

    assert isinstance(doubtful.exception(), OutcomeUnknownError)


@on_virtual_time
async def test_late_duplicate_from_before_the_proposer_was_forgotten_is_not_applied_again():
    node = Node(table=_forgetful())
    await submit(node, acquire("zero"))
    node.consensus.fates.append(Fate.DELAY)
    granted = await submit(node, acquire("db"))
    await submit(node, Release("db", "secret-db-ann"))
    _propose_from_another_origin(node)
    await submit(node, Release("nothing", "none"))

    node.consensus.deliver_delayed()
    await turns()

    assert isinstance(granted, Granted)
    assert node.replica.table.lease("db") is None
    assert applied(node) == [1, 2]


# Exactly once under any schedule of lost, doubled, refused and late offers and of leaders.
#
# Mutations that this test has caught: a refusal that clears every copy; a resend under a new
# number; a definite failure while a copy is in flight; an origin reopened while a command is in
# flight; an unsent offer that still counts. (The examples above catch mutations of the other
# rules.)

STEPS = st.one_of(
    st.tuples(st.just("submit"), st.floats(0.01, 6.0)),
    st.tuples(st.just("fates"), st.lists(st.sampled_from(Fate), min_size=1, max_size=4)),
    st.tuples(st.just("deliver"), st.randoms(use_true_random=False)),
    st.tuples(st.just("elect"), st.sampled_from("abc")),
    st.tuples(st.just("lose"), st.none()),
    st.tuples(st.just("wait"), st.floats(0.0, 3.0)),
    st.tuples(st.just("cancel"), st.integers(0, 20)),
    st.tuples(st.just("deaf"), st.booleans()),
    st.tuples(st.just("idle"), st.floats(200.0, 900.0)),
)


class ScheduleRun:
    """One schedule: every command acquires a lock of its own, which is soon released again.

    So a command that is applied a second time makes a second grant.
    """

    def __init__(self) -> None:
        self.node = Node(bounds=ProposalLimits(pending_max=8))
        self.tasks: list[asyncio.Task[object]] = []
        self.grants: Counter[str] = Counter()
        self._releases = 0
        self.node.replica.subscribe_to_events(self._count)

    def _count(self, _index: int, events: Sequence[Event]) -> None:
        self.grants.update(event.lock for event in events if isinstance(event, Acquired))

    async def step(self, kind: str, what: object) -> None:
        await getattr(self, f"_{kind}")(what)
        await turns()
        await self._release_everything()

    async def _release_everything(self) -> None:
        """Free every lock, by batches of another node."""
        leases = self.node.replica.table.leases(limit=100)
        if not leases or self.node.consensus.leader is None:
            return
        self._releases += 1
        commands = tuple(
            (number, Release(lease.lock, lease.secret)) for number, lease in enumerate(leases, 1)
        )
        self.node.consensus.write(Batch(f"other-{self._releases}", 0, True, commands))

    async def _submit(self, within_s: float) -> None:
        lock = f"lock-{len(self.tasks)}"
        command = Acquire(lock, "ann", 3_600_000, f"secret-{lock}")
        deadline_s = self.node.loop.time() + within_s
        self.tasks.append(asyncio.ensure_future(self.node.proposals.submit(command, deadline_s)))

    async def _fates(self, fates: list[Fate]) -> None:
        self.node.consensus.fates.extend(fates)

    async def _deliver(self, random) -> None:
        self.node.consensus.deliver_delayed(random.shuffle)

    async def _elect(self, name: str) -> None:
        self.node.consensus.elect(member(name))

    async def _lose(self, _: None) -> None:
        self.node.consensus.lose_leader()

    async def _wait(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def _cancel(self, index: int) -> None:
        if index < len(self.tasks):
            self.tasks[index].cancel()

    async def _deaf(self, is_deaf: bool) -> None:
        self.node.is_deaf = is_deaf

    async def _idle(self, seconds: float) -> None:
        # No copy stays in flight for minutes: delayed copies arrive first, if there is a leader.
        self.node.consensus.fates.clear()
        if self.tasks:
            await asyncio.wait(self.tasks)
        self.node.consensus.deliver_delayed()
        await turns()
        await asyncio.sleep(seconds)

    async def finish(self) -> None:
        """Wait for every outcome, then deliver all delayed copies."""
        if self.tasks:
            await asyncio.wait(self.tasks)
        self.node.consensus.elect()
        self.node.consensus.deliver_delayed()
        await turns()

    async def check(self) -> None:
        answers = await asyncio.gather(*self.tasks, return_exceptions=True)
        for index, answer in enumerate(answers):
            grants = self.grants[f"lock-{index}"]
            assert grants <= 1, f"command {index} was applied {grants} times"
            match answer:
                case NotServedError():
                    assert grants == 0, f"command {index} was applied in spite of {answer!r}"
                case Granted():
                    assert answer.is_new
                    assert grants == 1
                case _:
                    assert isinstance(answer, OutcomeUnknownError | asyncio.CancelledError)
        proposals = self.node.proposals
        assert proposals.pending == 0
        assert not proposals._offers
        assert not proposals._queue
        assert not proposals._in_flight


@settings(max_examples=examples(300))
@given(st.lists(STEPS, max_size=40))
def test_commands_apply_at_most_once_and_never_after_a_definite_failure_in_any_order(steps):
    async def scenario() -> None:
        run = ScheduleRun()
        for kind, what in steps:
            await run.step(kind, what)
        await run.finish()
        await run.check()

    with asyncio.Runner(loop_factory=VirtualTimeLoop) as runner:
        runner.run(scenario())
