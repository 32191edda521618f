"""The replica's cluster time, pulses, outcomes and digests, on a manual clock."""

import pytest

from gorilla.domain import codec
from gorilla.domain.codec import FormatError
from gorilla.domain.commands import (
    Batch,
    DropPolicy,
    Entry,
    EntryStamp,
    IdempotentCommand,
    Policy,
    Release,
    SetPolicy,
)
from gorilla.domain.events import Acquired, Event
from gorilla.domain.lease_clock import deadline_ms
from gorilla.domain.limits import Bounds
from gorilla.domain.outcomes import Granted
from gorilla.domain.table import LockTable
from gorilla.service.replication.replica import (
    EXPIRY_ENTRY_PAUSE_MS,
    RETAINED_DIGESTS_MAX,
    TIME_ENTRY_INTERVAL_MS,
)
from tests.support.domain.builders import raised
from tests.support.service.replicas import OURS, ReplicaHarness, acquire

# Cluster time


def test_a_new_leader_resumes_cluster_time_from_the_last_applied_entry():
    stand = ReplicaHarness()
    stand.apply(Entry(1, EntryStamp(3, 70_000, stand.clock.wall)))
    stand.pass_ms(60_000)

    stand.replica.start_leading(4)
    stand.pass_ms(1_234.5)

    assert stand.replica.now_ms() == 71_234
    assert stand.propose(acquire("db")).stamp == EntryStamp(4, 71_234, stand.clock.wall)


def test_cluster_time_never_goes_back_when_the_clock_does():
    stand = ReplicaHarness()
    stand.replica.start_leading(1)
    stand.pass_ms(5_000)
    before_ms = stand.replica.now_ms()

    stand.clock.seconds -= 3.0

    assert stand.replica.now_ms() == before_ms
    assert stand.propose(acquire("db")).stamp.now_ms == before_ms


def test_cluster_time_does_not_advance_without_a_leader():
    stand = ReplicaHarness()
    stand.replica.start_leading(1)
    stand.pass_ms(1_000)
    stand.propose(acquire("db", ttl_ms=10_000))
    stand.replica.stop_leading()

    stand.pass_ms(3_600_000)
    stand.replica.start_leading(2)

    assert stand.replica.now_ms() == 1_000
    assert not stand.replica.has_unapplied_expiry()
    assert stand.replica.table.lease("db") is not None


def test_a_follower_extrapolates_cluster_time_from_the_last_applied_entry():
    stand = ReplicaHarness()
    stand.apply(Entry(1, EntryStamp(1, 70_000, stand.clock.wall)))

    stand.pass_ms(250)

    assert stand.replica.now_ms() == 70_250


def test_replica_refuses_to_lead_a_term_older_than_its_state():
    stand = ReplicaHarness()
    stand.apply(Entry(1, EntryStamp(5, 100, stand.clock.wall)))

    with pytest.raises(AssertionError):
        stand.replica.start_leading(4)


# Pulses


def test_idle_leader_composes_no_log_entry():
    stand = ReplicaHarness()
    stand.replica.start_leading(1)
    stand.propose(acquire("db", ttl_ms=1_000))

    stand.pass_ms(deadline_ms(0, 1_000) - 0.5)

    assert stand.compose() is None
    assert not stand.replica.has_unapplied_expiry()
    assert stand.replica.next_timed_entry_in_s() == 0.001


def test_an_overdue_lease_produces_one_expiry_entry_and_counts_as_pending_until_it_is_applied():
    stand = ReplicaHarness()
    stand.replica.start_leading(1)
    stand.propose(acquire("db", ttl_ms=1_000))
    stand.pass_ms(deadline_ms(0, 1_000) + 0.5)

    pulse = stand.compose()
    again = stand.compose()

    assert pulse is not None
    assert pulse.batches == ()
    assert again is None
    assert stand.replica.has_unapplied_expiry()
    assert stand.replica.next_timed_entry_in_s() is None
    stand.apply(pulse)
    assert not stand.replica.has_unapplied_expiry()
    assert stand.replica.table.lease_count == 0


def test_periodic_time_entries_bound_how_much_a_leader_change_extends_a_lease():
    stand = ReplicaHarness()
    stand.replica.start_leading(1)
    stand.propose(acquire("db", ttl_ms=60_000))
    written = 0
    for _ in range(590):
        stand.pass_ms(100)
        mark = stand.compose()
        if mark is not None:
            written += 1
            stand.apply(mark)

    stand.replica.stop_leading()
    stand.replica.start_leading(2)

    assert 59_000 - TIME_ENTRY_INTERVAL_MS <= stand.replica.now_ms() <= 59_000
    assert written == 59_000 // TIME_ENTRY_INTERVAL_MS


def test_the_periodic_entry_that_advances_cluster_time_is_punctual_and_does_not_block_reads():
    stand = ReplicaHarness()
    stand.replica.start_leading(1)
    stand.propose(acquire("db", ttl_ms=60_000))
    stand.pass_ms(TIME_ENTRY_INTERVAL_MS - 500)
    soon_s = stand.replica.next_timed_entry_in_s()
    stand.pass_ms(500)

    due_s, held_up = stand.replica.next_timed_entry_in_s(), stand.replica.has_unapplied_expiry()
    mark = stand.compose()

    assert (soon_s, due_s, held_up) == (0.5, 0, False)
    assert mark is not None
    assert stand.compose() is None, "one is on its way"
    stand.apply(mark)
    assert stand.replica.next_timed_entry_in_s() == TIME_ENTRY_INTERVAL_MS / 1_000


def test_commands_in_flight_make_an_empty_time_entry_unnecessary():
    stand = ReplicaHarness()
    stand.replica.start_leading(1)
    stand.propose(acquire("db", ttl_ms=1_000))
    stand.pass_ms(2_000)

    entry = stand.compose(Batch(OURS, 1, False, ((2, acquire("other")),)))

    assert entry is not None
    assert stand.compose() is None


def test_a_lease_that_expires_after_the_previous_expiry_entry_gets_a_new_entry():
    stand = ReplicaHarness()
    stand.replica.start_leading(1)
    stand.propose(acquire("db", ttl_ms=1_000), acquire("other", ttl_ms=2_000))
    stand.pass_ms(deadline_ms(0, 1_000) + 0.5)
    first = stand.compose()
    stand.apply(first)
    stand.pass_ms(2_000)

    second = stand.compose()

    assert second is not None
    stand.apply(second)
    assert stand.replica.table.lease_count == 0


def test_time_entry_lost_in_a_leader_change_is_composed_again():
    stand = ReplicaHarness()
    stand.replica.start_leading(1)
    stand.propose(acquire("db", ttl_ms=1_000))
    stand.pass_ms(5_000)
    lost = stand.compose()
    stand.replica.stop_leading()

    stand.replica.start_leading(2)
    stand.pass_ms(5_000)

    assert lost is not None
    assert stand.compose() is not None


def test_only_the_leader_schedules_entries_that_advance_cluster_time():
    stand = ReplicaHarness()
    stand.replica.start_leading(1)
    stand.propose(acquire("db", ttl_ms=1_000))
    stand.pass_ms(5_000)

    stand.replica.stop_leading()

    assert not stand.replica.has_unapplied_expiry()
    assert stand.replica.next_timed_entry_in_s() is None


def test_no_time_entry_is_scheduled_while_no_lock_is_held():
    stand = ReplicaHarness()
    stand.replica.start_leading(1)

    assert stand.replica.next_timed_entry_in_s() is None
    assert not stand.replica.has_unapplied_expiry()


# Composing


def test_batches_of_all_proposers_are_joined_in_one_entry():
    stand = ReplicaHarness()
    stand.replica.start_leading(1)
    theirs = Batch("gorilla-2/b", 0, True, ((1, acquire("one")),))
    ours = Batch(OURS, 0, True, ((1, acquire("two")),))

    entry = stand.compose(theirs, ours)

    assert entry is not None
    assert entry.batches == (theirs, ours)


@pytest.mark.parametrize(
    "bad",
    [
        pytest.param(b"\xc1garbage", id="no msgpack"),
        pytest.param(b"", id="empty"),
        pytest.param(
            codec.encode_batch(Batch(OURS, 0, True, ((1, acquire("x" * 256)),))), id="name too long"
        ),
        pytest.param(
            codec.encode_batch(Batch(OURS, 0, True, ((0, acquire("db")),))), id="number 0"
        ),
    ],
)
def test_invalid_batch_is_dropped_and_counted_while_valid_ones_are_written(bad, caplog):
    stand = ReplicaHarness()
    stand.replica.start_leading(1)
    good = codec.encode_batch(Batch("gorilla-2/b", 0, True, ((1, acquire("db")),)))

    payload = stand.replica.compose_entry([bad, good])

    assert payload is not None
    assert [batch.origin for batch in codec.decode_entry(payload).batches] == ["gorilla-2/b"]
    assert stand.replica.batches_refused == 1
    assert "left a batch" in caplog.text
    assert stand.replica.compose_entry([bad]) is None


# Applying


def test_replica_reports_outcomes_only_for_commands_that_it_proposed():
    stand = ReplicaHarness()
    stand.replica.start_leading(1)
    stand.propose(acquire("theirs"), origin="gorilla-2/b")

    stand.propose(acquire("ours"), first=7)

    assert [number for number, _ in stand.resolved] == [7]
    assert isinstance(stand.resolved[0][1], Granted)


def test_an_undecodable_entry_raises_and_changes_nothing():
    stand = ReplicaHarness()
    stand.replica.start_leading(1)
    stand.propose(acquire("db"))
    before = stand.replica.table.digest()

    with pytest.raises(FormatError):
        stand.replica.apply(2, b"\xc1damage")

    assert stand.replica.table.digest() == before
    assert stand.replica.applied_index == 1


def test_an_index_is_never_applied_twice():
    stand = ReplicaHarness()
    stand.replica.start_leading(1)
    entry = stand.propose(acquire("db"))
    stand.index -= 1

    with pytest.raises(AssertionError):
        stand.apply(entry)


def test_watchers_receive_events_with_their_log_index():
    stand = ReplicaHarness()
    seen: list[tuple[int, list[type[Event]]]] = []
    stand.replica.subscribe_to_events(
        lambda index, events: seen.append((index, [type(e) for e in events]))
    )
    stand.replica.start_leading(1)

    stand.propose(acquire("db"))
    stand.propose(Release("nothing", "none"), first=2)

    assert seen == [(1, [Acquired])]


def test_a_refused_batch_is_reported_to_the_refusal_callback():
    stand = ReplicaHarness()

    stand.replica.on_batch_refused(17)

    assert stand.refused == [17]


# Digests and snapshots


def test_two_replicas_have_equal_digests_at_equal_indices():
    one, two = ReplicaHarness(), ReplicaHarness()
    one.replica.start_leading(1)
    entries = [one.propose(acquire(f"lock-{n}"), first=n) for n in range(1, 6)]

    for entry in entries:
        two.apply(entry)

    chains = [one.replica.state_digest_at(index) for index in range(1, 6)]
    assert chains == [two.replica.state_digest_at(index) for index in range(1, 6)]
    assert len(set(chains)) == 5


def test_an_index_without_an_entry_has_the_digest_of_the_previous_entry():
    stand = ReplicaHarness()
    stand.replica.start_leading(1)
    stand.propose(acquire("one"))
    stand.index = 4
    stand.propose(acquire("two"), first=2)

    assert stand.replica.state_digest_at(4) == stand.replica.state_digest_at(1)
    assert (
        stand.replica.state_digest_at(5)
        == stand.replica.state_digest_at(99)
        == stand.replica.table.chain
    )
    assert stand.replica.state_digest_at(0) is None


def test_the_oldest_digests_are_discarded():
    stand = ReplicaHarness()
    stand.replica.start_leading(1)
    for number in range(1, RETAINED_DIGESTS_MAX + 2):
        stand.propose(Release("nothing", "none"), first=number)

    assert stand.replica.state_digest_at(1) is None
    assert stand.replica.state_digest_at(2) is not None


def test_loading_a_snapshot_replaces_the_state():
    source, target = ReplicaHarness(), ReplicaHarness()
    source.replica.start_leading(3)
    source.pass_ms(9_000)
    source.propose(acquire("db", ttl_ms=60_000))
    frozen = source.replica.freeze()
    source.propose(acquire("later"), first=2)

    target.replica.load(12, frozen.chunks())

    assert target.replica.applied_index == 12
    assert target.replica.table.lease_count == 1
    assert target.replica.state_digest_at(12) == source.replica.state_digest_at(1)
    assert target.replica.state_digest_at(11) is None
    target.replica.start_leading(4)
    assert target.replica.now_ms() == 9_000


def test_a_damaged_snapshot_leaves_the_state_unchanged():
    stand = ReplicaHarness()
    stand.replica.start_leading(1)
    stand.propose(acquire("db"))
    stand.replica.stop_leading()
    before = stand.replica.table.digest()

    with pytest.raises(FormatError):
        stand.replica.load(9, iter([b"damage"]))

    assert stand.replica.table.digest() == before
    assert stand.replica.applied_index == 1


def test_age_of_the_last_entry_is_measured_by_the_wall_clock_and_is_never_negative():
    stand = ReplicaHarness()
    stand.replica.start_leading(1)
    stand.propose(acquire("db"))

    stand.pass_ms(4_000)
    later_ms = stand.replica.last_entry_age_ms()
    stand.clock.wall -= 60_000

    assert later_ms == 4_000
    assert stand.replica.last_entry_age_ms() == 0


def test_leases_too_many_for_one_entry_expire_over_several_and_block_reads_until_then():
    stand = ReplicaHarness()
    stand.replica.install_state(0, LockTable(raised().freeze(), Bounds(entry_ends=2)))
    stand.replica.start_leading(1)
    stand.propose(*(acquire(f"db{n}", ttl_ms=1_000) for n in range(5)))
    stand.pass_ms(deadline_ms(0, 1_000) + 0.5)

    held = []
    while stand.replica.has_unapplied_expiry():
        assert stand.replica.next_timed_entry_in_s() == 0
        pulse = stand.compose()
        assert pulse is not None
        assert stand.compose() is None, "one is on its way"
        stand.apply(pulse)
        held.append(stand.replica.table.lease_count)

    assert held == [3, 1, 0]
    assert stand.compose() is None


def test_leader_pauses_between_expiry_chunks_unless_a_read_is_waiting():
    stand = ReplicaHarness()
    stand.replica.table = LockTable(raised().freeze(), Bounds(entry_ends=1))
    stand.replica.start_leading(1)
    stand.propose(*(acquire(f"l{n}") for n in range(4)))
    stand.pass_ms(11_000)
    first = stand.compose()
    assert first is not None
    stand.apply(first)

    assert stand.replica.next_timed_entry_in_s() == EXPIRY_ENTRY_PAUSE_MS / 1_000
    assert stand.compose() is None
    assert stand.replica.has_unapplied_expiry(), "what is over would be seen"
    assert stand.replica.next_timed_entry_in_s() == 0
    second = stand.compose()
    assert second is not None
    stand.apply(second)
    stand.pass_ms(EXPIRY_ENTRY_PAUSE_MS + 1)
    assert stand.replica.next_timed_entry_in_s() == 0
    assert stand.replica.table.lease_count == 2


def cleaned_up(stand: ReplicaHarness) -> int:
    """Apply pulses until the cleanup is done; return their number. No read waits for them."""
    pulses = 0
    while stand.replica.table.next_cleanup_ms() is not None:
        assert not stand.replica.has_unapplied_expiry()
        assert stand.compose() is None, "nodes rest between portions"
        stand.pass_ms(stand.replica.next_timed_entry_in_s() * 1_000 + 0.5)
        pulse = stand.compose()
        assert pulse is not None
        assert stand.compose() is None, "one is on its way"
        stand.apply(pulse)
        pulses += 1
    return pulses


def test_idle_leader_cleans_up_old_idempotency_keys_and_then_writes_nothing():
    stand = ReplicaHarness()
    stand.replica.table = LockTable(raised().freeze(), Bounds(entry_ends=2))
    stand.replica.start_leading(1)
    stand.propose(*(IdempotentCommand(f"k{n}", b"f", Release("db", "s")) for n in range(5)))

    assert cleaned_up(stand) == 3

    assert stand.replica.table.idempotency_key_count == 0
    assert stand.replica.next_timed_entry_in_s() is None


def test_an_idle_leader_finishes_adjusting_all_minimum_gaps_after_a_policy_change():
    stand = ReplicaHarness()
    stand.replica.table = LockTable(raised().freeze(), Bounds(entry_ends=2))
    stand.replica.start_leading(1)
    policy = SetPolicy(Policy("", gap_ms=60_000))
    stand.propose(policy, *(acquire(f"db{n}") for n in range(7)), DropPolicy(""))

    assert cleaned_up(stand) == 3

    assert stand.replica.table.gap_count == 0
