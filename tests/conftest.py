"""Tests run as from a terminal, whatever started them, and close servers at any moment."""

import os
import signal

from hypothesis import HealthCheck, settings

from tests.support import accepting, forking
from tools.programs import search_path

accepting.mend()
os.environ["PATH"] = search_path()

# How long data takes to make tells how busy the machine is.
settings.register_profile("any machine", suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("any machine")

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
    parser.addoption("--long", action="store_true", help="also run the tests marked `long`")


def pytest_configure(config):
    config.addinivalue_line("markers", "long: left to `make ci-long`")
    if not config.getoption("--long"):
        forking.enable()


def pytest_collection_modifyitems(config, items):
    if not config.getoption("--long"):
        config.hook.pytest_deselected(
            items=[one for one in items if one.get_closest_marker("long")]
        )
        items[:] = [one for one in items if not one.get_closest_marker("long")]
