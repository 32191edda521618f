"""Pytest setup: default signal handlers, the ``--long`` option and required programs."""

import gc
import os
import signal
import tempfile

import pytest
from hypothesis import HealthCheck, settings

from tests.support import accepting, needs, selection
from tests.support.conformance import attempts
from tools.programs import search_path

accepting.mend()
os.environ["PATH"] = search_path()

# A shell without job control starts what it puts in the background with SIGINT and SIGQUIT ignored,
# nohup ignores SIGHUP, and every process that a test starts would inherit that.
for _number, _usual in (
    (signal.SIGHUP, signal.SIG_DFL),
    (signal.SIGINT, signal.default_int_handler),
    (signal.SIGQUIT, signal.SIG_DFL),
):
    if signal.getsignal(_number) is signal.SIG_IGN:
        signal.signal(_number, _usual)


def pytest_addoption(parser):
    parser.addoption("--long", action="store_true", help="run the tests of `make ci-long`, too")


def pytest_configure(config):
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
        derandomize=not is_long,
        max_examples=selection.examples(100),
    )
    settings.load_profile("any machine")


@pytest.hookimpl(tryfirst=True)  # so that -k does not affect the in_turn selection
def pytest_collection_modifyitems(config, items):
    if not config.getoption("--long"):
        left_out = selection.left_out(items)
        config.hook.pytest_deselected(items=list(left_out))
        items[:] = [one for one in items if one not in left_out]


def pytest_collection_finish():
    gc.freeze()  # the garbage collector need not scan thousands of tests repeatedly
    gc.set_threshold(10_000)


def pytest_runtest_setup(item):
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
