"""Checkpoints and runs in the lock table: when a label is done, and how long that is retained."""

import pytest
from msgspec.structs import replace

from gorilla.domain.commands import (
    AcquireV3,
    Command,
    DeleteCheckpoint,
    EndSession,
    ForceRelease,
    ForgetRuns,
    OpenSession,
    ReleaseAfterFailure,
    ReleaseWithOutcome,
    SaveCheckpoint,
    UndoGrant,
    WorkOutcome,
)
from gorilla.domain.events import LabelForgotten
from gorilla.domain.holders import make_holder
from gorilla.domain.limits import Bounds
from gorilla.domain.outcomes import (
    AlreadyDone,
    Done,
    Granted,
    LimitReached,
    Queued,
    RunEndStatus,
    StaleCheckpoint,
)
from gorilla.domain.restore import build_restored_table
from gorilla.domain.state.working_state import UsageKind
from gorilla.domain.table import LockTable
from gorilla.domain.validation import find_validation_error
from gorilla.domain.versions import WORK_RESULTS_LEVEL, command_level
from gorilla.service.snapshots.drill import find_part_changed_by_restore
from tests.support.domain.builders import Caller, acquire, pulse, raised, release, reloaded

SUCCESS = ReleaseWithOutcome("db", "s1", WorkOutcome(succeeded=True))


def once(label: str, lock: str = "db", holder: str = "ann", **more) -> AcquireV3:
    return replace(AcquireV3((lock,), holder, 1_000, "s1", once_for=label), **more)


def caller_with(**bounds: int) -> Caller:
    return Caller(LockTable(raised().freeze(), Bounds(**bounds)))


def do(caller: Caller, now_ms: int, label: str, lock: str = "db") -> None:
    caller.granted(now_ms, once(label, lock))
    caller.ask(now_ms, replace(SUCCESS, lock=lock))


@pytest.mark.parametrize(
    ("ending", "end"),
    [
        (release(), RunEndStatus.UNKNOWN),
        (ReleaseAfterFailure("db", "s1"), RunEndStatus.UNKNOWN),
        (UndoGrant("db", "s1"), RunEndStatus.UNKNOWN),
        (EndSession("session"), RunEndStatus.UNKNOWN),
        (SaveCheckpoint("db", "s1", b"1", releases=True), RunEndStatus.UNKNOWN),
        (ReleaseWithOutcome("db", "s1", WorkOutcome(succeeded=False)), RunEndStatus.FAILED),
        (ForceRelease("db", "why"), RunEndStatus.LOST),
        (None, RunEndStatus.LOST),
    ],
)
def test_only_a_successful_run_marks_its_label_as_done(ending: Command | None, end: RunEndStatus):
    caller = caller_with()
    caller.ask(0, OpenSession("session", "ann", 60_000))
    caller.granted(0, once("monday", session="session"))

    if ending is not None:
        caller.ask(1, ending)
    caller.ask(2_000, SUCCESS)

    results = caller.table.results
    assert results.runs.items["db"].last.end is end
    assert results.failed.count("") == (end is not RunEndStatus.UNKNOWN)
    assert isinstance(caller.ask(2_000, once("monday", holder="bob")), Granted)


def test_a_successful_run_without_a_label_does_not_clear_the_failure_of_a_labelled_run():
    caller = caller_with()
    caller.granted(0, once("monday"))
    caller.granted(2_000, acquire())
    caller.ask(2_000, SUCCESS)

    caller.granted(2_000, once("monday"))
    caller.ask(2_000, release())

    assert caller.table.results.failed_run("db").end is RunEndStatus.LOST


def test_a_lock_remembers_only_its_most_recent_run_labels():
    caller = caller_with(labels_per_lock=2)
    for label in "abc":
        do(caller, 0, label)

    outcomes = [type(caller.ask(0, once(label))) for label in "cba"]

    assert outcomes == [AlreadyDone, AlreadyDone, Granted]


def test_unused_labels_are_forgotten_with_an_event_and_make_room():
    caller = caller_with(labelled_locks=3, runs_kept_ms=100)
    do(caller, 0, "a", "unused")
    do(caller, 0, "a", "asked")
    caller.granted(0, once("a", "held"))
    assert caller.ask(50, once("a", "new")) == LimitReached("labelled_locks_max")
    do(caller, 50, "b", "asked")
    assert isinstance(caller.ask(99, once("a", "asked")), AlreadyDone)

    [event] = pulse(caller.table, 198).events

    assert (type(event), event.lock) == (LabelForgotten, "unused")
    assert list(caller.table.results.runs.items) == ["asked", "held"]
    caller.granted(198, once("a", "new"))


def test_forgetting_earlier_runs_does_not_forget_the_label_of_the_run_in_progress():
    caller = caller_with()
    do(caller, 0, "a")
    caller.granted(0, once("b"))

    assert caller.ask(0, ForgetRuns("db", "")) == Done()
    caller.ask(0, SUCCESS)

    assert [type(caller.ask(0, once(label))) for label in "ba"] == [AlreadyDone, Granted]


def busy() -> Caller:
    """Return the caller of a table with a checkpoint, a done label, a failure and a hold."""
    caller = caller_with()
    do(caller, 0, "sunday")
    caller.granted(0, once("monday", "failed"))
    caller.ask(0, ForceRelease("failed", "why"))
    caller.granted(0, once("monday", holder=make_holder("ann", "ci")))
    caller.ask(0, SaveCheckpoint("db", "s1", b"22", sequence=2))
    assert isinstance(caller.ask(0, once("monday", holder="bob", wait_ms=500)), Queued)
    return caller


@pytest.mark.parametrize("again", [reloaded, lambda table: build_restored_table(table, 0, 0)])
def test_checkpoints_and_runs_survive_a_snapshot_and_a_restore(again):
    before = busy().table
    table = again(before)
    caller = Caller(table, "another")

    assert find_part_changed_by_restore(before.freeze(), table.freeze()) == ""
    assert (table.results.checkpoint_bytes, table.usage.get_count(UsageKind.CHECKPOINTS, "ci")) == (
        2,
        1,
    )
    assert list(table.results.failed.starting_with("", "")) == ["failed"]
    assert caller.ask(1, SaveCheckpoint("db", "s1", b"1", sequence=1)) == StaleCheckpoint()
    caller.ask(1, SUCCESS)
    assert not table.waiters
    assert all(isinstance(caller.ask(1, once(x)), AlreadyDone) for x in ("sunday", "monday"))


def test_a_frozen_table_is_unaffected_by_later_label_and_checkpoint_changes_which_are_detected():
    caller = busy()
    frozen, digest = caller.table.freeze(), caller.table.digest()

    caller.ask(1, ForgetRuns("failed", ""))
    assert find_part_changed_by_restore(frozen, caller.table.freeze()) == "labels"
    caller.ask(1, DeleteCheckpoint("db"))
    assert find_part_changed_by_restore(frozen, caller.table.freeze()) == "checkpoints"

    assert frozen.digest() == digest
    assert reloaded(caller.table).digest() == caller.table.digest()


@pytest.mark.parametrize(
    ("good", "fault"),
    [
        (once("a"), {"once_for": "x" * 256}),
        (once("a"), {"slots": 0}),
        (once("a"), {"locks": ("a", "b")}),
        (SUCCESS, {"ending": WorkOutcome(succeeded=False, exit_code=1 << 32)}),
        (SUCCESS, {"ending": WorkOutcome(succeeded=False, signal="x" * 33)}),
        (SaveCheckpoint("db", "s1", b"1" * 4_096), {"value": b"1" * 4_097}),
        (DeleteCheckpoint("db"), {"lock": ""}),
        (ForgetRuns("db", ""), {"label": "x" * 256}),
    ],
)
def test_checkpoint_and_run_commands_are_validated_and_require_their_cluster_version(good, fault):
    assert (find_validation_error(good), command_level(good)) == (None, WORK_RESULTS_LEVEL)
    assert find_validation_error(replace(good, **fault)) is not None
