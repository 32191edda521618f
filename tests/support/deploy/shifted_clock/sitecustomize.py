"""Shifts the wall clock of ``init`` or a notifier that has this directory on its ``PYTHONPATH``."""

import os
import sys
import time
from datetime import UTC, datetime

if any(word.endswith(("/gorilla", "/gorillad")) for word in sys.orig_argv):
    from gorilla.cli.terminal import times

    _SHIFT_NS = int(os.environ["CLOCK_SHIFT_S"]) * 10**9
    _real_time_ns = time.time_ns
    time.time_ns = lambda: _real_time_ns() + _SHIFT_NS
    times.wall_clock_now = lambda: datetime.fromtimestamp(time.time_ns() / 1e9, UTC)
