"""Shows the errors that no caller hears of: in the log, in the metrics, and so to the doctor."""

import asyncio
import logging
from collections.abc import Callable
from typing import Any, Final

from gorilla.observability import Metrics
from gorilla.service.background import WORK

log = logging.getLogger(__name__)

FAILING_S: Final = 600.0
"""Time after an error for which its work counts as failing (seconds)."""

LOG_EVERY_S: Final = 60.0
"""Work that keeps failing is logged once in this time (seconds)."""

OTHER: Final = "other"
"""Stands for what does not recur, such as the callbacks of one connection. A client may cause
these, so they raise no alarm."""


class BackgroundErrors:
    """The exception handler of a node's event loop."""

    def __init__(self, metrics: Metrics, monotonic: Callable[[], float]) -> None:
        """Count in ``metrics``."""
        self._metrics = metrics
        self._monotonic = monotonic
        self._failed_s: dict[str, float] = {}
        self._logged_s: dict[str, float] = {}
        metrics.background_errors.labels(OTHER)
        # Asked for when it is read: the task that copies the other gauges may be the failing one.
        metrics.background_failing.set_function(self._count_failing)

    def __call__(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        """Log and count an error."""
        work = context.get(WORK, OTHER)
        self._metrics.background_errors.labels(work).inc()
        if work == OTHER:
            loop.default_exception_handler(context)
            return
        self._failed_s[work] = now_s = self._monotonic()
        if now_s - self._logged_s.get(work, float("-inf")) >= LOG_EVERY_S:
            self._logged_s[work] = now_s
            error = context["exception"]
            log.error("background work failed and is tried again: %s", work, exc_info=error)

    def _count_failing(self) -> int:
        now_s = self._monotonic()
        return sum(now_s - failed_s < FAILING_S for failed_s in self._failed_s.values())
