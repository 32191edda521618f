"""Read rounds, the leader's queue of batches, and the membership derived from the log."""

import msgspec
import pytest

from gorilla.consensus.codec import LogCodec, MemberNode
from gorilla.consensus.raft.membership import (
    REMOVED_IDS_MAX,
    Membership,
    apply_membership_changes,
    change_in_flight,
    decode_membership,
    encode_members,
    encode_membership,
)
from gorilla.consensus.raft.offers import (
    ENTRY_BATCH_BYTES,
    QUEUE_BYTES_MAX,
    BatchQueue,
    SubmittedBatch,
)
from gorilla.consensus.raft.reads import (
    PENDING_READS_MAX,
    READ_RESEND_S,
    PendingReads,
    ReadIndexRounds,
)
from gorilla.service.ports import Member, ReadPoint


def member(name):
    return Member(id=name * 8, name=name, peer=f"{name}:1", http=f"{name}:2")


A, B, C, D = (member(name) for name in "abcd")


def change(kind, who, index, term=1):
    return (b"\x02" + LogCodec.dumps([kind, who.id, MemberNode(who)]), index, term)


def plain(index, term=1):
    return (b"\x00Px", index, term)


def test_latest_membership_in_the_log_applies_whether_committed_or_not():  # H13
    entries = [plain(2), change("add", D, 3), plain(4), change("rem", A, 5)]
    assert apply_membership_changes(Membership((A, B, C)), entries, since=1) == Membership(
        (B, C, D), (A.id,)
    )


def test_membership_can_be_computed_as_of_a_snapshots_index():  # H14
    entries = [change("add", D, 3), change("rem", A, 5)]
    assert apply_membership_changes(Membership((A, B, C)), entries, since=1, until=4) == Membership(
        (A, B, C, D)
    )
    assert apply_membership_changes(Membership((A, B, C, D)), entries, since=3) == Membership(
        (B, C, D), (A.id,)
    )


def test_address_change_updates_a_member_and_ignores_a_non_member():
    moved = Member(id=B.id, name="b", peer="b:7", http="b:8")
    entries = [change("set", moved, 3), change("set", D, 4)]
    assert apply_membership_changes(Membership((A, B, C)), entries, since=1) == Membership(
        (A, moved, C)
    )


def test_only_the_most_recently_removed_ids_are_remembered():
    membership = Membership((A, B))
    for number in range(REMOVED_IDS_MAX + 2):
        membership = membership.with_change("rem", member(f"x{number}"))
    assert len(membership.removed) == REMOVED_IDS_MAX
    assert membership.removed[-1] == member(f"x{REMOVED_IDS_MAX + 1}").id
    assert membership.members == (A, B)


def test_a_membership_change_is_in_flight_until_it_is_committed():  # H12
    entries = [plain(2), change("add", D, 3)]
    assert change_in_flight(entries, committed=2)
    assert not change_in_flight(entries, committed=3)


def test_membership_encoding_round_trips():
    assert decode_membership(encode_membership(Membership((A, B), (C.id,)))) == Membership(
        (A, B), (C.id,)
    )


def test_membership_without_removed_ids_uses_the_older_encoding():
    older = msgspec.msgpack.encode((A, B, C))
    assert encode_members([C, A, B]) == encode_membership(Membership((A, B, C))) == older
    assert decode_membership(older) == Membership((A, B, C))


def test_a_read_is_confirmed_once_a_majority_acknowledges_a_later_append():  # H24
    points, rounds = [], ReadIndexRounds()
    rounds.add_read(points.append)
    rounds.start_round(term=4, sent=10, index=7)

    rounds.record_ack("b", term=4, echo=10)
    rounds.record_ack("b", term=3, echo=99)
    rounds.confirm_acked_rounds(3, lambda: 50)
    assert points == []

    rounds.record_ack("b", term=4, echo=11)
    rounds.confirm_acked_rounds(3, lambda: 50)
    assert points == [ReadPoint(7, 50)]


def test_pending_reads_fail_when_leadership_is_lost():
    points, rounds = [], ReadIndexRounds()
    rounds.add_read(points.append)
    rounds.start_round(term=4, sent=10, index=7)
    rounds.add_read(points.append)
    rounds.abandon()
    assert points == [None, None]


def test_acknowledgement_from_a_removed_node_confirms_no_read():
    points, rounds = [], ReadIndexRounds()
    rounds.add_read(points.append)
    rounds.start_round(term=4, sent=10, index=7)
    rounds.record_ack("c", term=4, echo=11)
    rounds.forget("c")
    rounds.confirm_acked_rounds(2, lambda: 50)
    assert points == []


def test_a_confirmed_read_waits_until_its_index_is_applied_locally():
    points, reads = [], PendingReads(5)
    reads.add(points.append, deadline=9.0)
    reads.record_response(reads.mark_sent(1.0), ReadPoint(7, 50))
    reads.complete_applied(6)
    assert points == []
    reads.complete_applied(7)
    assert points == [ReadPoint(7, 50)]
    assert not reads.has_pending


def test_an_unanswered_read_is_resent_and_fails_at_its_deadline():
    points, reads = [], PendingReads(5)
    reads.add(points.append, deadline=2.0)
    reads.mark_sent(1.0)
    reads.requeue(1.0 + READ_RESEND_S / 2, everything=False)
    assert not reads.has_unsent
    reads.requeue(1.1 + READ_RESEND_S, everything=False)
    assert reads.has_unsent
    reads.mark_sent(1.1 + READ_RESEND_S)
    assert not reads.has_unsent
    reads.expire(2.0)
    assert points == [None]
    assert not reads.has_pending


@pytest.mark.parametrize(
    ("number", "expected"), [(5, []), (6, [1.0]), (7, [1.0, 2.0]), (8, [1.0, 2.0]), (9, [])]
)
def test_a_response_confirms_exactly_the_reads_that_began_before_its_request(number, expected):
    confirmed, reads = [], PendingReads(5)
    for now in (1.0, 2.0):
        reads.add(lambda _, began=now: confirmed.append(began), deadline=9.0)
        reads.mark_sent(now)
        reads.requeue(now + 1, everything=False)
    assert reads.mark_sent(3.0) == 8
    reads.add(confirmed.append, deadline=9.0)

    reads.record_response(number, ReadPoint(7, 50))
    reads.complete_applied(7)

    assert confirmed == expected


def test_the_total_of_sent_and_unsent_pending_reads_is_bounded():
    points, reads = [], PendingReads(5)
    for _ in range(PENDING_READS_MAX // 2):
        reads.add(points.append, deadline=9.0)
    reads.mark_sent(1.0)
    for _ in range(PENDING_READS_MAX // 2):
        reads.add(points.append, deadline=9.0)
    assert points == []
    reads.add(points.append, deadline=9.0)
    assert points == [None]


def test_batches_are_dequeued_in_order_up_to_the_entry_size_limit():
    queue = BatchQueue()
    batches = [bytes([i]) * (ENTRY_BATCH_BYTES // 3) for i in range(4)]
    assert all(queue.put(SubmittedBatch(None, i, batch)) for i, batch in enumerate(batches))
    assert [offer.batch for offer in queue.take_for_entry()] == batches[:3]
    assert [offer.batch for offer in queue.take_for_entry()] == batches[3:]
    assert [offer.batch for offer in queue.take_for_entry()] == []


def test_a_batch_is_refused_if_it_is_oversized_or_the_queue_is_full():
    queue = BatchQueue()
    assert not queue.put(SubmittedBatch(None, 1, b"x" * (ENTRY_BATCH_BYTES + 1)))
    batch = b"x" * ENTRY_BATCH_BYTES
    taken = 0
    while queue.put(SubmittedBatch("b", taken, batch)):
        taken += 1
    assert taken == QUEUE_BYTES_MAX // ENTRY_BATCH_BYTES
    assert len(queue.take_all()) == taken
    assert queue.put(SubmittedBatch("b", 0, batch))
