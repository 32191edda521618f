"""Saved scenarios catch regressions, and a failing run shrinks to the faults that it needs."""

import logging
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest
from msgspec.structs import replace

from tests.support.sim import scenarios
from tests.support.sim.faults.nemesis import Fault
from tests.support.sim.mutants import search_for_mutant
from tests.support.sim.scenarios import first_violation, shrink

FILES = sorted(scenarios.DIRECTORY.glob("*.json"))
FAULTS = [Fault(number, float(number), "crash") for number in range(12)]


@pytest.fixture(autouse=True)
def _quiet() -> Iterator[None]:
    logging.disable(logging.CRITICAL)
    yield
    logging.disable(logging.NOTSET)


def numbers(faults: Sequence[Fault]) -> set[int]:
    return {fault.number for fault in faults}


def test_saved_scenarios_are_discovered():
    assert FILES


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_a_saved_scenario_causes_no_violation_in_the_current_code(path: Path):
    outcome = scenarios.load(path).run(with_bug=False)

    assert not outcome.violations, [path, *map(str, outcome.violations)]


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
@pytest.mark.long  # repeats each scenario with its planted bug, to test the checker
def test_saved_scenario_still_detects_its_planted_bug(path: Path):
    scenario = scenarios.load(path)

    assert scenario.mutant is None or first_violation(scenario.run(), scenario.checker)


@pytest.mark.parametrize("needed", [{3}, {0, 11}, {2, 5, 7}, set(range(12)), set()])
def test_shrinking_leaves_exactly_the_faults_needed_for_the_failure(needed: set[int]):
    left = shrink(FAULTS, lambda faults: needed <= numbers(faults))

    assert numbers(left) == needed


def test_shrinking_stops_at_its_run_limit_and_the_result_still_reproduces_the_failure():
    asked: list[int] = []

    def breaks(faults: Sequence[Fault]) -> bool:
        asked.append(len(faults))
        return {1, 10} <= numbers(faults)

    left = shrink(FAULTS, breaks, runs_max=3)

    assert len(asked) <= 4
    assert {1, 10} <= numbers(left)


@pytest.mark.long  # shrinking repeats a run many times
def test_failing_run_shrinks_to_a_replayable_file_with_a_minimal_set_of_faults(tmp_path: Path):
    caught = search_for_mutant("commit-index-beyond-proof").caught
    assert caught is not None

    found = scenarios.shrink_run(caught.profile, caught.seed, mutant="commit-index-beyond-proof")

    assert found is not None
    scenario = scenarios.load(found.save(tmp_path))
    assert scenario == found
    assert first_violation(scenario.run(), scenario.checker) == scenario.violation
    assert first_violation(scenario.run(with_bug=False), scenario.checker) is None
    for left_out in scenario.faults:
        fewer = tuple(fault for fault in scenario.faults if fault is not left_out)
        assert first_violation(replace(scenario, faults=fewer).run(), scenario.checker) is None
