"""Decides which start of a job prints about an outage, because cron mails every start's output.

The first start that meets an outage marks a file, and prints as usual; the others find the mark and
print nothing about that outage. Any start that the cluster serves removes all of the cluster's
marks, and a mark expires after a day. If a mark can't be read or written, the start prints.
"""

import contextlib
import fcntl
import os
from collections.abc import Sequence
from math import inf
from pathlib import Path
from typing import Final
from urllib.parse import quote

from gorilla.cli.local_state import find_state_directory
from gorilla.client.core.clock import now_s
from gorilla.client.errors import (
    Conflict,
    GorillaError,
    LockLost,
    OutcomeUnknown,
    Overdue,
    Unavailable,
)
from gorilla.client.origins import read_machine_name

OUTAGE_GAP_S_MAX: Final = 15 * 60
"""If no start of the job has met the outage for this long, the next one may be another outage."""

OUTAGE_SILENCE_S_MAX: Final = 24 * 60 * 60
"""A wrong endpoint or an expired certificate looks like an outage, and never ends by itself."""

OVERDUE_DELAY_S_MAX: Final = 120.0
"""An outage explains an overdue start for this long. A wait notes an outage every minute."""

_DIGEST_BYTES: Final = 12
_MARK_BYTES_MAX: Final = 20
_OUTAGE_ERRORS: Final = (Unavailable, OutcomeUnknown, LockLost)


class OutageMessages:
    """One start's right to print about an outage, before its command has started."""

    def __init__(self, endpoints: Sequence[str], resource: str) -> None:
        # Machines may share a home directory.
        self._directory = find_state_directory() / f"outages-{quote(read_machine_name(), safe='')}"
        self._cluster = " ".join(sorted(endpoints))
        self._resource = resource
        self._is_reporter = False
        self._outage_s = -inf

    def note_outage(self) -> bool:
        """Record that the cluster does not serve; return whether this start may say so."""
        self._outage_s = now_s()
        try:
            self._is_reporter |= self._mark_outage()
        except BlockingIOError:
            pass  # another start is marking it just now
        except OSError:
            self._is_reporter = True
        return self._is_reporter

    def note_service(self) -> None:
        """Record that the cluster serves, so that the next outage is printed again."""
        with contextlib.suppress(OSError):
            for mark in list(self._directory.iterdir()):
                if mark.name.startswith(_digest(self._cluster)):
                    mark.unlink(missing_ok=True)
            self._directory.rmdir()

    def note_failure(self, error: GorillaError) -> bool:
        """Record the error that has ended the wait; return whether this start may print it."""
        # The client refuses a start itself if a newer one waits for the cluster too.
        if isinstance(error, _OUTAGE_ERRORS) or isinstance(error.__cause__, _OUTAGE_ERRORS):
            return self.note_outage()
        if isinstance(error, Conflict):
            self.note_service()
        is_explained = now_s() - self._outage_s <= OVERDUE_DELAY_S_MAX
        return self._is_reporter or not (isinstance(error, Overdue) and is_explained)

    def _mark_outage(self) -> bool:
        """Touch the job's mark, which has the time of its last message; return if one is due."""
        self._directory.mkdir(0o700, parents=True, exist_ok=True)
        if not os.access(self._directory, os.W_OK):
            return True  # nobody could remove the mark after the outage
        path = Path(self._directory, f"{_digest(self._cluster)}-{_digest(self._resource)}")
        with path.open("a+b", buffering=0) as mark:
            fcntl.flock(mark, fcntl.LOCK_EX | fcntl.LOCK_NB)
            # All times come from the file system, whose clock may differ from ours.
            met_s = os.fstat(mark.fileno()).st_mtime
            os.utime(mark.fileno())
            touched_s = os.fstat(mark.fileno()).st_mtime
            content = os.pread(mark.fileno(), _MARK_BYTES_MAX, 0)
            silence_s = abs(touched_s - int(content)) if content.isdigit() else inf
            if abs(touched_s - met_s) <= OUTAGE_GAP_S_MAX and silence_s < OUTAGE_SILENCE_S_MAX:
                return False
            mark.truncate(0)
            mark.write(b"%d" % touched_s)
            os.utime(mark.fileno())
        return True


def _digest(text: str) -> str:
    from hashlib import blake2b  # noqa: PLC0415 - most starts find no mark

    return blake2b(text.encode(errors="replace"), digest_size=_DIGEST_BYTES).hexdigest()
