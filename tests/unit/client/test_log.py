"""The client logs at any moment, even from a finalizer in the middle of an import."""

import subprocess
import sys

FAILING = """
from gorilla.client.log import log
log.info("not shown")
try:
    1 / 0
except ZeroDivisionError:
    log.exception("%s failed", "on_lost")
"""
DURING_IMPORT = """
import sys
from gorilla.client.log import log

def trace(frame, event, _argument):
    if frame.f_globals.get("__name__") == "logging" and frame.f_code.co_name == "<module>":
        log.warning("%d%% done", 50)
        steps.append(event)
        return trace

steps = []
assert "logging" not in sys.modules
sys.settrace(trace)
import logging
sys.settrace(None)
print(len(steps))
"""


def python(program):
    command = [sys.executable, "-c", program]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=True)


def test_a_warning_is_printed_even_while_the_logging_module_is_partly_imported():
    ran = python(DURING_IMPORT)

    assert int(ran.stdout) > 100
    assert ran.stderr == "50% done\n" * int(ran.stdout)


def test_without_the_logging_module_an_error_is_printed_with_its_traceback():
    lines = python(FAILING).stderr.splitlines()

    assert lines[:2] == ["on_lost failed", "Traceback (most recent call last):"]
    assert lines[-1] == "ZeroDivisionError: division by zero"
