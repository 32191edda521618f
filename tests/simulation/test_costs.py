"""A lock's cost does not grow: messages, syncs, iterations and calls are counted, not timed.

``make costs`` shows the figures; ``tests/support/costs/allowed.txt`` is the table to change.
"""

import functools
import time

import pytest

from gorilla.consensus.raft.engine import Engine
from tests.support.costs import allowed, planted
from tests.support.costs.counting import count
from tests.support.costs.loads import LOADS
from tests.support.sim.patching import replaced


@functools.cache
def present(load: str) -> dict[str, float]:
    return count(LOADS[load]).figures


def test_the_cost_budget_table_lists_exactly_the_defined_workloads():
    assert list(allowed.read()) == list(LOADS)


@pytest.mark.parametrize("load", LOADS)
def test_the_measured_costs_of_each_workload_stay_within_their_budget(load: str):
    risen = allowed.excess(load, present(load), allowed.read())

    assert not risen, allowed.format_failure(risen)


@pytest.mark.parametrize("loss", planted.LOSSES, ids=lambda loss: loss.__name__)
def test_a_planted_performance_regression_is_found(loss):
    load, figure = planted.LOSSES[loss]

    with loss():
        figures = count(LOADS[load]).figures

    risen = allowed.excess(load, figures, {load: present(load)})
    assert any(line.startswith(f"{load}: {figure} rose from ") for line in risen), risen


def test_the_counted_costs_do_not_depend_on_the_machines_speed():
    turn = Engine.run_iteration

    def slow_turn(self):
        time.sleep(0.0005)
        return turn(self)

    with replaced(Engine, run_iteration=slow_turn):
        slow = count(LOADS["one client"]).figures

    # The slow iterations are test code, so they are not counted as Gorilla's.
    usual = present("one client") | {"turns of the engine": slow["turns of the engine"]}
    assert slow == usual
