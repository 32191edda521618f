"""Positions in long queues come from an index, and equal those found by counting."""

from collections.abc import Iterator

from hypothesis import given, strategies as st
from typing_extensions import override

from gorilla.domain.state.waiters import UNINDEXED_QUEUE_LENGTH_MAX, Waiter, WaitQueues

LONG = 2_000
ASKED = 500


def waiter(ticket: int, holder: str) -> Waiter:
    return Waiter(ticket, "n1", ("db",), holder, 0, f"s{ticket}", 1, 1, b"[]", "", False, 0, 0, 1)


class Counted(dict[int, Waiter]):
    """A queue that counts how often it is iterated."""

    walks = 0

    @override
    def __iter__(self) -> Iterator[int]:
        self.walks += 1
        return super().__iter__()

    @override
    def items(self):  # type: ignore[no-untyped-def,override]
        self.walks += 1
        return super().items()

    @override
    def values(self):  # type: ignore[no-untyped-def,override]
        self.walks += 1
        return super().values()


@given(
    steps=st.lists(st.tuples(st.integers(0, 200), st.booleans()), max_size=150),
    asked_first=st.booleans(),
)
def test_indexed_queue_positions_match_those_found_by_counting(
    steps: list[tuple[int, bool]], *, asked_first: bool
) -> None:
    queue = [waiter(ticket, f"o{ticket % 7}") for ticket in range(UNINDEXED_QUEUE_LENGTH_MAX + 20)]
    waiters = WaitQueues(queue)
    if asked_first:
        waiters.position("db", 0)
    next_ticket = len(queue)
    for chosen, is_new in steps:
        if is_new or not queue:
            queue.append(waiter(next_ticket, f"o{chosen % 7}"))
            waiters.add(queue[-1])
            next_ticket += 1
        else:
            waiters.remove(queue.pop(chosen % len(queue)))
        ticket = chosen % next_ticket
        assert waiters.position("db", ticket) == 1 + sum(w.ticket < ticket for w in queue)
        holder = f"o{chosen % 8}"
        first = next((w for w in queue if w.holder == holder), None)
        assert waiters.first_for_holder("db", holder) == first


def test_a_long_queue_is_scanned_once_for_all_position_queries_and_removals() -> None:
    waiters = WaitQueues(waiter(ticket, f"o{ticket}") for ticket in range(LONG))
    queue = waiters.queues["db"] = Counted(waiters.queue("db"))

    for number in range(ASKED):
        assert waiters.first_for_holder("db", "newcomer") is None
        assert waiters.position("db", LONG - 1) == LONG - number
        waiters.remove(queue[number])

    assert queue.walks == 1
