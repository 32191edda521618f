"""Lets disk work wait while the process or the machine has run out of open files."""

import logging
import math
import time
from typing import Final

from gorilla.consensus.remedies import describe_disk_error, is_out_of_files

_WARNING_INTERVAL_S: Final = 10.0


class FileShortage:
    """Tolerates a lack of open files in one kind of work, which its caller retries."""

    def __init__(self, log: logging.Logger, work: str) -> None:
        """Write warnings to ``log``, in which ``work`` is the subject of "is postponed"."""
        self._log = log
        self._work = work
        self._next_warning_s = -math.inf

    def tolerate(self, error: BaseException) -> None:
        """Warn of a lack of open files, though not at every retry; raise any other error."""
        if not (isinstance(error, OSError) and is_out_of_files(error)):
            raise error
        now_s = time.monotonic()  # this clock decides nothing but the log
        if now_s >= self._next_warning_s:
            self._next_warning_s = now_s + _WARNING_INTERVAL_S
            self._log.warning("%s is postponed: %s", self._work, describe_disk_error(error))
