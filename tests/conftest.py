"""Pytest setup: the environment, our options, and the programs that tests require."""

import gc
import os
import tempfile

import pytest
from hypothesis import HealthCheck, settings

from tests.support import accepting, environment, needs, progress, seeds, selection
from tests.support.conformance import attempts

accepting.mend()
environment.standardise()


def pytest_addoption(parser):
    parser.addoption("--long", action="store_true", help="run the tests of `make ci-long`, too")
    parser.addoption(
        "--part", choices=["basic", "rest"], help="run the tests of `make test`, or all others"
    )
    parser.addoption("--progress", action="store_true", help="print progress and failures at once")


def pytest_configure(config):
    if config.getoption("--progress"):
        progress.register(config)
    # The tests that run every command would leave a notifier's files in the user's home.
    state = tempfile.TemporaryDirectory(prefix="gorilla-state-")
    config.add_cleanup(state.cleanup)
    os.environ["XDG_STATE_HOME"] = state.name
    is_long = config.getoption("--long")
    os.environ[selection.SHORT] = "" if is_long else "1"
    settings.register_profile(
        "any machine",
        # The duration of an example only reflects how busy the machine is.
        deadline=None,
        suppress_health_check=[HealthCheck.too_slow],
        derandomize=not seeds.IS_SEARCH,
        max_examples=selection.examples(100),
    )
    settings.load_profile("any machine")
    seeds.seed_hypothesis()


def pytest_ignore_collect(collection_path, config):
    if config.getoption("--part") == "basic" and not selection.may_have_basic_tests(
        collection_path
    ):
        return True
    return None  # False would overrule pytest's own reasons to ignore a path


@pytest.hookimpl(tryfirst=True)  # so that -k does not affect the in_turn selection
def pytest_collection_modifyitems(config, items):
    left_out = set() if config.getoption("--long") else selection.left_out(items)
    if part := config.getoption("--part"):
        left_out |= {one for one in items if selection.is_basic(one) != (part == "basic")}
    config.hook.pytest_deselected(items=list(left_out))
    items[:] = [one for one in items if one not in left_out]
    selection.move_longest_files_to_front(items)


def pytest_collection_finish():
    gc.freeze()  # the garbage collector need not scan thousands of tests repeatedly
    gc.set_threshold(10_000)


def pytest_runtest_setup(item):
    needs.is_basic_test_running = selection.is_basic(item)
    for mark in item.iter_markers("needs"):
        for name in mark.args:
            needs.program(name)


@pytest.hookimpl(trylast=True)
def pytest_terminal_summary(terminalreporter):
    stats = terminalreporter.stats
    for line in attempts.summary([*stats.get("passed", ()), *stats.get("failed", ())]):
        terminalreporter.write_line(line)
    for line in needs.summary(stats.get("skipped", ())):
        terminalreporter.write_line(line, yellow=True)
