"""Decides which start of a job prints about an outage, because cron mails every start's output.

The first start that meets an outage marks a file, and prints as usual; the others find the mark and
print nothing about that outage. Any start that the cluster serves removes all of the cluster's
marks, and a mark expires after a day. If a mark can't be read or written, the start prints.

A long run that blocks the job's starts has a mark too, which the job's next such run replaces.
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
    LockHeld,
    LockLost,
    OutcomeUnknown,
    Overdue,
    Unavailable,
    WaitTimeout,
)
from gorilla.client.provenance import read_machine_name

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
    """One start's right to print about an outage or a long run, before its command starts."""

    def __init__(self, endpoints: Sequence[str], resource: str) -> None:
        # Machines may share a home directory.
        state, machine = find_state_directory(), quote(read_machine_name(), safe="")
        self._directory = state / f"outages-{machine}"
        self._long_runs_directory = state / f"long-runs-{machine}"
        self._cluster = " ".join(sorted(endpoints))
        self._resource = resource
        self._is_reporter = False
        self._outage_s = -inf
        self._blocking_token: int | None = None

    def note_outage(self) -> bool:
        """Record that the cluster does not serve; return whether this start may say so."""
        self._outage_s = now_s()
        self._is_reporter |= _claim_message(self._directory / self._name_mark(), OUTAGE_GAP_S_MAX)
        return self._is_reporter

    def note_conflict(self, error: Conflict) -> None:
        """Record which hold is in the way; the refusal of an overdue start does not name it."""
        if isinstance(error, LockHeld | WaitTimeout) and error.holder is not None:
            self._blocking_token = error.holder.fencing_token
        self.note_service()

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
            self.note_conflict(error)
        if isinstance(error, Overdue) and now_s() - self._outage_s <= OVERDUE_DELAY_S_MAX:
            return self._is_reporter
        if isinstance(error, LockHeld | WaitTimeout) and self._blocking_token is not None:
            return self._note_long_run(self._blocking_token)
        return True

    def _note_long_run(self, fencing_token: int) -> bool:
        """Record that a hold has blocked this start; return whether this start may say so."""
        job = self._name_mark()
        path = self._long_runs_directory / f"{job}-{fencing_token}"
        with contextlib.suppress(OSError):
            for earlier in set(path.parent.glob(f"{job}-*")) - {path}:
                earlier.unlink(missing_ok=True)
        return _claim_message(path, inf)

    def _name_mark(self) -> str:
        return f"{_digest(self._cluster)}-{_digest(self._resource)}"


def _claim_message(path: Path, gap_s_max: float) -> bool:
    """Return whether this start is the one to print; a mark unused for ``gap_s_max`` is void."""
    try:
        return _touch_mark(path, gap_s_max)
    except BlockingIOError:
        return False  # another start is marking it just now
    except OSError:
        return True


def _touch_mark(path: Path, gap_s_max: float) -> bool:
    """Touch a mark, which has the time of its last message; return whether another is due."""
    path.parent.mkdir(0o700, parents=True, exist_ok=True)
    if not os.access(path.parent, os.W_OK):
        return True  # nobody could remove the mark later
    with path.open("a+b", buffering=0) as mark:
        fcntl.flock(mark, fcntl.LOCK_EX | fcntl.LOCK_NB)
        # All times come from the file system, whose clock may differ from ours.
        met_s = os.fstat(mark.fileno()).st_mtime
        os.utime(mark.fileno())
        touched_s = os.fstat(mark.fileno()).st_mtime
        content = os.pread(mark.fileno(), _MARK_BYTES_MAX, 0)
        silence_s = abs(touched_s - int(content)) if content.isdigit() else inf
        if abs(touched_s - met_s) <= gap_s_max and silence_s < OUTAGE_SILENCE_S_MAX:
            return False
        mark.truncate(0)
        mark.write(b"%d" % touched_s)
        os.utime(mark.fileno())
    return True


def _digest(text: str) -> str:
    from hashlib import blake2b  # noqa: PLC0415 - most starts find no mark

    return blake2b(text.encode(errors="replace"), digest_size=_DIGEST_BYTES).hexdigest()
