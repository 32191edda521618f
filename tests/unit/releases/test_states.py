"""What each release wrote: its logs give the state that they gave there, and its snapshots open.

``tests/released/VERSION.bin`` holds logs drawn as in ``test_domain_queue_model``, each with the
running digest and the snapshot that the release's own code made of it. Those of 0.2.0 also have
access tokens and holders with an identity; later ones come from ``table_streams``. The files
never change: if a test here fails, the change needs a new feature level. The failure names the
rule that was broken, and the first entry and field that differ.
"""

import re
import typing
import zlib

import msgspec
import pytest

from gorilla.domain import codec
from gorilla.domain.commands import Command, DropPolicy, ForceReleaseOne, LiftGap, Policy, SetPolicy
from gorilla.domain.events import (
    Acquired,
    Expired,
    Extended,
    ForceReleasedEvent,
    GapLifted,
    LeftEvent,
    MembersChanged,
    QueuedEvent,
    ReleaseAsked,
    ReleasedEvent,
)
from gorilla.domain.limits import Bounds
from gorilla.domain.outcomes import Done, Held
from gorilla.domain.rules import held_locks
from gorilla.domain.state import snapshot_format
from gorilla.domain.table import LockTable
from gorilla.domain.versions import COMMAND_LEVELS, FIRST_LEVEL, ClusterVersionError
from tests.support.domain.builders import Caller, acquire, raising, release, reloaded
from tests.support.releases.builds import NEWEST, RELEASES, is_in_history, released_build
from tests.support.releases.differences import (
    APPLY_AS_BEFORE,
    LEVEL_OF_NEW_COMMAND,
    NO_NEW_FIELD,
    SNAPSHOT_AS_BEFORE,
    Difference,
    as_stored,
    compare_replay,
    compare_snapshot,
    compare_value,
)
from tests.support.tree import ROOT

RELEASED = ROOT / "tests" / "released"


class Kept(msgspec.Struct):
    bounds: Bounds
    runs: list[tuple[list[bytes], bytes, bytes]]
    """The entries of a log, and the running digest and the snapshot after them."""


def kept(version: str) -> Kept:
    packed = (RELEASED / f"{version}.bin").read_bytes()
    return msgspec.msgpack.decode(zlib.decompress(packed), type=Kept)


def snapshot_of(table: LockTable) -> bytes:
    return b"".join(table.freeze().chunks())


def find_replay_difference(version: str, temporary: pytest.TempPathFactory) -> Difference | None:
    """Replay a release's logs. Only after a difference is its code unpacked, to find the entry."""
    released = kept(version)
    assert len(released.runs) == 16

    for number, (entries, chain, snapshot) in enumerate(released.runs):
        table = LockTable(bounds=released.bounds)
        for data in entries:
            table.apply(codec.decode_entry(data))
        if (at_end := compare_snapshot(snapshot_of(table), snapshot)) is None:
            assert (table.cluster_version, table.chain) == (RELEASES[version].level, chain)
            continue
        if not is_in_history(version):
            return at_end.within(f"the end of log {number} (the git history would show the entry)")
        release = released_build(version, temporary)
        first = compare_replay(release, released.bounds, entries) or at_end
        return first.within(f"log {number} of {version}")
    return None


def fail_if(difference: Difference | None) -> None:
    if difference is not None:
        pytest.fail(str(difference), pytrace=False)


@pytest.mark.parametrize("version", RELEASES)
def test_log_of_an_earlier_release_replays_to_the_same_state(version, tmp_path_factory):
    fail_if(find_replay_difference(version, tmp_path_factory))


@pytest.mark.needs("git")
def test_a_changed_rule_is_reported_with_its_entry_and_outcome(monkeypatch, tmp_path_factory):
    released_build(NEWEST, tmp_path_factory)  # skips the test without the git history
    monkeypatch.setattr(held_locks, "_NOT_FOUND", Done())

    difference = find_replay_difference(NEWEST, tmp_path_factory)

    assert difference.rule == APPLY_AS_BEFORE
    assert re.search(r"entry \d+, .*outcomes.* is Done\(.*, not NotFound", difference.where)


def test_an_added_field_is_reported_by_name():
    class LongerDone(Done, frozen=True, tag=Done.__struct_config__.tag):
        note: str = ""

    difference = compare_value("outcomes", [Done(), LongerDone()], as_stored([Done(), Done()]))

    assert difference.rule == NO_NEW_FIELD
    assert re.fullmatch(r"outcomes\[1\] is a LongerDone .* note", difference.where)


def test_a_changed_snapshot_format_is_told_from_a_changed_state(monkeypatch):
    released = kept("0.5.0")
    tables = [LockTable.load([data], released.bounds) for _, _, data in released.runs]
    table = next(table for table in tables if table.waiters)
    before = snapshot_of(table)
    monkeypatch.setattr(snapshot_format, "_FIRST_FORMAT_WITH_ALL_FIELDS", 5)

    assert compare_snapshot(snapshot_of(table), before).rule == SNAPSHOT_AS_BEFORE
    assert compare_snapshot(snapshot_of(LockTable()), before).rule == APPLY_AS_BEFORE


@pytest.mark.parametrize("version", RELEASES)
def test_entries_of_an_earlier_release_are_re_encoded_to_the_same_bytes(version):
    for entries, _, _ in kept(version).runs:
        for data in entries:
            entry = codec.decode_entry(data)
            batches = [codec.encode_batch(batch) for batch in entry.batches]
            encoded = codec.encode_entry(entry.stamp, batches, entry.raises_to)
            if encoded != data:
                fail_if(compare_value("batches", entry.batches, msgspec.msgpack.decode(data)[2]))
            assert encoded == data, NO_NEW_FIELD


def test_no_command_is_added_to_a_released_cluster_version():
    release = RELEASES[NEWEST]
    entries = [codec.decode_entry(data) for log, _, _ in kept(NEWEST).runs for data in log]

    written = {type(one) for e in entries for batch in e.batches for _, one in batch.commands}

    levels = {kind: COMMAND_LEVELS.get(kind, FIRST_LEVEL) for kind in typing.get_args(Command)}
    of_released_levels = {kind for kind, level in levels.items() if level <= release.level}
    assert of_released_levels - written == set(), LEVEL_OF_NEW_COMMAND
    assert written - of_released_levels == set(), APPLY_AS_BEFORE


@pytest.mark.parametrize("version", RELEASES)
def test_snapshot_of_an_earlier_release_loads_completely(version):
    released = kept(version)

    for _, chain, snapshot in released.runs:
        table = LockTable.load([snapshot], released.bounds)
        fail_if(compare_snapshot(snapshot_of(table), snapshot))
        assert table.chain == chain


def test_the_newest_release_fixture_covers_every_section_of_its_snapshot_format():
    released = kept(NEWEST)
    tables = [LockTable.load([data], released.bounds).freeze() for _, _, data in released.runs]

    for part in ("checkpoints", "runs", "work", "delays", "gap_changes", "keys", "access"):
        assert any(getattr(table, part) for table in tables), part
    assert any(key.slot for table in tables for key in table.keys)
    assert any(getattr(policy, "limit", 0) for table in tables for policy in table.policies)
    jobs = [job for table in tables for job in table.runs]
    assert any(job.pauses for job in jobs)
    assert any(run.failure for job in jobs for run in job.undone)
    assert any(job.description for job in jobs)
    schedules = [schedule for job in jobs for schedule in (*job.schedules, *job.ended)]
    for field in ("starters", "attempts", "off_starts_wall_ms", "registered_wall_ms"):
        assert any(getattr(schedule, field) for schedule in schedules), field
    assert any(job.ended for job in jobs)
    starters = [starter for schedule in schedules for starter in schedule.starters]
    for field in ("users", "sharing", "left_wall_ms"):
        assert any(getattr(starter, field) for starter in starters), field


def test_release_0_1_0_refuses_a_newer_snapshot_with_a_cluster_version_error(monkeypatch):
    table = LockTable()
    table.apply(raising(1, 2))
    caller = Caller(table)
    caller.ask(2, SetPolicy(Policy("db", gap_ms=-60_000)))
    lease = caller.granted(3, acquire())
    assert caller.ask(4, LiftGap("db", "ann", "again")) == Done()
    caller.ask(5, release())
    caller.granted(6, acquire(secret="s2"))
    assert isinstance(caller.ask(7, ForceReleaseOne("db", lease.fencing_token, "why")), Held)
    assert any(isinstance(event, GapLifted) for event in table.recent_events)
    assert list(reloaded(table).recent_events) == list(table.recent_events)

    # What it knows of events; the other shapes are those that it has.
    known = (
        Acquired | Extended | ReleasedEvent | Expired | ForceReleasedEvent | QueuedEvent | LeftEvent
        | ReleaseAsked | MembersChanged
    )  # fmt: skip
    decoder = msgspec.msgpack.Decoder(list[known])  # type: ignore[valid-type]
    monkeypatch.setattr(snapshot_format, "_events_decoder", decoder)
    assert len(Policy.__struct_fields__) == 7
    with pytest.raises(ClusterVersionError, match="supports level 2"):
        LockTable.load(table.freeze().chunks(), supported=1)


def test_policy_changes_apply_to_existing_minimum_gaps_once_the_cluster_is_upgraded():
    table = LockTable()
    caller = Caller(table)
    for lock, gap_ms in {"dropped": 60_000, "shorter": 60_000, "longer": 60_000}.items():
        caller.ask(1, SetPolicy(Policy(lock, gap_ms=gap_ms)))
        caller.granted(1, acquire(lock, secret=lock))
    caller.ask(2, DropPolicy("dropped"))
    caller.ask(2, SetPolicy(Policy("shorter", gap_ms=1_000)))
    caller.ask(2, SetPolicy(Policy("longer", gap_ms=90_000)))
    assert {lock: table.cooling_until_ms(lock) for lock in ("dropped", "shorter", "longer")} == {
        "dropped": 60_001,
        "shorter": 60_001,
        "longer": 60_001,
    }

    table.apply(raising(10, 2))

    assert table.cooling_until_ms("dropped") == 0
    assert table.cooling_until_ms("shorter") == 1_010
    assert table.cooling_until_ms("longer") == 60_001
