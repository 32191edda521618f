"""The expiry index and the name index, each compared with a naive implementation."""

import sys

import pytest
from hypothesis import given, strategies as st

from gorilla.domain.limits import Bounds
from gorilla.domain.outcomes import Lease
from gorilla.domain.state import leases as lock_names
from gorilla.domain.state.leases import ExpiryIndex, LockRecord, LockRecords, SortedNames


def lease(token: int, expires_at_ms: int) -> Lease:
    return Lease(f"lock-{token}", "ann", "s", token, 1, expires_at_ms, b"[]", 0, 0, 0)


def drained(index: ExpiryIndex, now_ms: int) -> list[Lease]:
    due = []
    while (first := index.first_due(now_ms)) is not None:
        index.remove(first)
        due.append(first)
    return due


deadlines = st.integers(0, 5_000) | st.sampled_from([1_023, 1_024, 1_025, 2_048])


@given(
    steps=st.lists(
        st.one_of(
            st.tuples(st.just("add"), deadlines),
            st.tuples(st.just("move"), deadlines),
            st.tuples(st.just("remove"), st.integers(0, 9)),
            st.tuples(st.just("pass"), deadlines),
        ),
        max_size=60,
    )
)
def test_the_expiry_index_behaves_like_a_sorted_list(steps: list[tuple[str, int]]):
    index, live = ExpiryIndex(), dict[int, Lease]()
    for token, (step, value) in enumerate(steps):
        chosen = live[list(live)[value % len(live)]] if live else None
        if step == "add":
            live[token] = lease(token, value)
            index.add(live[token])
        elif step == "pass":
            due = [x for x in live.values() if x.expires_at_ms <= value]
            due.sort(key=lambda x: (x.expires_at_ms, x.fencing_token))
            assert drained(index, value) == due
            live = {token: x for token, x in live.items() if x not in due}
        elif chosen is not None:
            index.remove(live.pop(chosen.fencing_token))
            if step == "move":
                live[chosen.fencing_token] = lease(chosen.fencing_token, value)
                index.add(live[chosen.fencing_token])
        assert index.next_ms() == min((x.expires_at_ms for x in live.values()), default=None)


def test_a_very_large_expiry_bucket_builds_its_heap_before_the_first_query():
    index = ExpiryIndex()
    for token in range(20_000, 0, -1):
        index.add(lease(token, 5_000))

    (bucket,) = index._buckets.values()
    assert bucket.heap is not None
    assert [one.fencing_token for one in drained(index, 5_000)] == list(range(1, 20_001))


def test_a_bucket_heap_is_rebuilt_when_most_of_its_entries_are_stale():
    index = ExpiryIndex()
    for token in range(10_000):
        index.add(lease(token, 5_000))
    (bucket,) = index._buckets.values()
    crowd = bucket.heap
    for token in range(1, 9_990):
        index.remove(lease(token, 5_000))

    assert [one.fencing_token for one in drained(index, 5_000)] == [0, *range(9_990, 10_000)]
    assert crowd is not None
    assert len(crowd) > 9_990  # the old heap was replaced, not drained


def test_a_lease_that_expires_on_a_bucket_boundary_is_due_at_that_millisecond():
    index = ExpiryIndex()
    index.add(lease(1, 2_048))

    assert drained(index, 2_047) == []
    assert drained(index, 2_048) == [lease(1, 2_048)]


def test_changing_a_deadline_within_one_expiry_bucket_reorders_the_leases():
    index = ExpiryIndex()
    index.add(lease(1, 100))
    index.add(lease(2, 200))
    assert index.next_ms() == 100

    index.remove(lease(1, 100))
    index.add(lease(1, 300))

    assert index.next_ms() == 200
    assert drained(index, 300) == [lease(2, 200), lease(1, 300)]


def test_stale_heap_entries_in_a_bucket_are_bounded():
    index = ExpiryIndex()
    index.add(lease(0, 100))
    for token in range(1, 1_000):
        index.add(lease(token, 101))
        assert index.next_ms() == 100
        index.remove(lease(token, 101))

    (bucket,) = index._buckets.values()
    assert bucket.heap is None or len(bucket.heap) < 200


def test_the_expiry_index_keeps_a_bounded_number_of_references_to_emptied_buckets():
    index = ExpiryIndex()
    for token in range(1_000):
        index.add(lease(token, token * 2_000))
        index.remove(lease(token, token * 2_000))

    assert len(index._order) < 200
    assert index.next_ms() is None


def ordered(index: SortedNames) -> list[str]:
    return [name for block in index.freeze() for name in block]


_LAST = chr(sys.maxunicode)
names = st.sampled_from(
    [
        "",
        "a",
        "a/",
        "a/1",
        "a/2",
        f"a{_LAST}",
        f"a{_LAST}b",
        "b",
        "é",
        "\U0001f98d",
        "\uffff",
        _LAST,
    ]
)


@given(changes=st.lists(names, max_size=40), looks=st.lists(st.tuples(names, names), max_size=3))
def test_the_name_index_behaves_like_a_sorted_set(changes: list[str], looks: list):
    index, present = SortedNames(["a", "b"]), {"a", "b"}
    for i, name in enumerate(changes):
        if name in present:
            present.remove(name)
            index.remove(name)
        else:
            present.add(name)
            index.add(name)
        if i % 7 == 0:
            assert ordered(index) == sorted(present)
    for prefix, after in looks:
        expected = [name for name in sorted(present) if name.startswith(prefix) and name > after]
        assert list(index.starting_with(prefix, after)) == expected
        assert index.count(prefix) == sum(name.startswith(prefix) for name in present)


@given(changes=st.lists(st.integers(0, 60), max_size=150), first=st.integers(0, 60))
def test_a_frozen_name_index_is_unaffected_by_later_insertions_and_removals(
    changes: list[int], first: int
):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(lock_names, "BLOCK_NAMES_MAX", 4)
        present = {f"{i:02}" for i in range(first)}
        index = SortedNames(sorted(present))
        frozen = []
        for i, change in enumerate(changes):
            name = f"{change:02}"
            (index.remove if name in present else index.add)(name)
            present ^= {name}
            if i % 3 == 0:
                frozen.append((index.freeze(), sorted(present)))
                assert max(map(len, frozen[-1][0]), default=0) <= 4

        assert list(index.starting_with("", "")) == sorted(present)
        for prefix in ("", "0", "1", "25", "6", "7"):
            assert index.count(prefix) == sum(name.startswith(prefix) for name in present)
        for blocks, expected in frozen:
            assert [name for block in blocks for name in block] == expected


def test_freezing_copies_no_record_and_a_later_change_copies_one_partition():
    leases = sorted((lease(n, 10) for n in range(5_000)), key=lambda each: each.lock)
    records = LockRecords(Bounds(), [LockRecord(each.lock, 1, (each,)) for each in leases])

    frozen = records.freeze()
    assert all(one is two for one, two in zip(frozen._parts, records._parts, strict=True))

    records.end_lease(leases[7])
    copied = [one for one, two in zip(frozen._parts, records._parts, strict=True) if one is not two]
    assert len(copied) == 1
    assert [record.holders[0] for record in frozen] == leases
    assert len(frozen) == 5_000 == records.held + 1


def test_the_name_index_defers_a_bounded_number_of_changes():
    index = SortedNames([])
    for i in range(10_000):
        index.add(f"{i:05}")
        assert len(index._added) < 5_000
    for i in range(10_000):
        index.remove(f"{i:05}")
        assert len(index._removed) < 5_000
    index.add("left")

    assert ordered(index) == ["left"]
