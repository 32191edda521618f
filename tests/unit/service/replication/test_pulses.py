"""The pulses of a leader when more is due than one entry ends."""

from gorilla.domain.commands import DropPolicy, Once, Policy, Release, SetPolicy
from gorilla.domain.lease_clock import deadline_ms
from gorilla.domain.limits import Bounds
from gorilla.domain.table import LockTable
from gorilla.service.replication.replica import REST_MS
from tests.support.domain.builders import raised
from tests.support.service.replicas import Stand, acquire


def test_what_one_entry_leaves_over_is_due_at_once_and_holds_up_reads_until_it_has_ended():
    stand = Stand()
    stand.replica.adopt(0, LockTable(raised().freeze(), Bounds(entry_ends=2)))
    stand.replica.lead(1)
    stand.propose(*(acquire(f"db{n}", ttl_ms=1_000) for n in range(5)))
    stand.pass_ms(deadline_ms(0, 1_000) + 0.5)

    held = []
    while stand.replica.pulse_due():
        assert stand.replica.next_pulse_in_s() == 0
        pulse = stand.compose()
        assert pulse is not None
        assert stand.compose() is None, "one is on its way"
        stand.apply(pulse)
        held.append(stand.replica.table.held)

    assert held == [3, 1, 0]
    assert stand.compose() is None


def test_nodes_rest_between_portions_of_what_is_due_unless_a_read_waits():
    stand = Stand()
    stand.replica.table = LockTable(raised().freeze(), Bounds(entry_ends=1))
    stand.replica.lead(1)
    stand.propose(*(acquire(f"l{n}") for n in range(4)))
    stand.pass_ms(11_000)
    first = stand.compose()
    assert first is not None
    stand.apply(first)

    assert stand.replica.next_pulse_in_s() == REST_MS / 1_000
    assert stand.compose() is None
    assert stand.replica.pulse_due(), "what is over would be seen"
    assert stand.replica.next_pulse_in_s() == 0
    second = stand.compose()
    assert second is not None
    stand.apply(second)
    stand.pass_ms(REST_MS + 1)
    assert stand.replica.next_pulse_in_s() == 0
    assert stand.replica.table.held == 2


def cleaned_up(stand: Stand) -> int:
    """Apply pulses until the next cleanup is none; return their number. No read waits for them."""
    pulses = 0
    while stand.replica.table.next_cleanup_ms() is not None:
        assert not stand.replica.pulse_due()
        assert stand.compose() is None, "nodes rest between portions"
        stand.pass_ms(stand.replica.next_pulse_in_s() * 1_000 + 0.5)
        pulse = stand.compose()
        assert pulse is not None
        assert stand.compose() is None, "one is on its way"
        stand.apply(pulse)
        pulses += 1
    return pulses


def test_an_idle_leader_has_old_keys_forgotten_and_then_writes_nothing():
    stand = Stand()
    stand.replica.table = LockTable(raised().freeze(), Bounds(entry_ends=2))
    stand.replica.lead(1)
    stand.propose(*(Once(f"k{n}", b"f", Release("db", "s")) for n in range(5)))

    assert cleaned_up(stand) == 3

    assert stand.replica.table.key_count == 0
    assert stand.replica.next_pulse_in_s() is None


def test_an_idle_leader_has_all_gaps_follow_a_changed_policy():
    stand = Stand()
    stand.replica.table = LockTable(raised().freeze(), Bounds(entry_ends=2))
    stand.replica.lead(1)
    policy = SetPolicy(Policy("", gap_ms=60_000))
    stand.propose(policy, *(acquire(f"db{n}") for n in range(7)), DropPolicy(""))

    assert cleaned_up(stand) == 3

    assert stand.replica.table.gap_count == 0
