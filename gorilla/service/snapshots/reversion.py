"""Detects that the machine of a sole member was reverted to an old image.

No other member remembers how far the journal reached, but the database's newest snapshot does.
"""

import logging
from collections.abc import Callable
from typing import Final

import msgspec

from gorilla.service.errors import ArchiveError
from gorilla.service.snapshots.archive import StoredSnapshot

_EARLIER_STARTS_MAX: Final = 100

log = logging.getLogger("gorilla.service.snapshots")


class NodeStart(msgspec.Struct, frozen=True):
    journal_end: int
    wall_ms: int


class ReversionRecord(msgspec.Struct, frozen=True, kw_only=True):
    """What must survive a restart, because a growing journal soon overtakes the snapshot."""

    unchecked_starts: tuple[NodeStart, ...] = ()
    """The starts since which the database has not responded."""
    later_snapshot: int | None = None
    """The id of the snapshot that has entries which this node has lost."""


class ReversionDetector:
    """Compares the journal's end with the newest snapshot. Create it before the journal grows.

    Args:
        save: Stores the record durably.
        journal_end: Returns the index of the last entry, or None unless this is the sole member.

    """

    def __init__(
        self,
        record: ReversionRecord,
        save: Callable[[ReversionRecord], None],
        journal_end: Callable[[], int | None],
        wall_ms: int,
    ) -> None:
        self._record = self._saved = record
        self._save, self._journal_end = save, journal_end
        self._unchecked_end = journal_end()
        if self._unchecked_end is not None and record.later_snapshot is None:
            start = NodeStart(self._unchecked_end, wall_ms)
            earlier = record.unchecked_starts[:_EARLIER_STARTS_MAX]
            self._update(ReversionRecord(unchecked_starts=(*earlier, start)))

    @property
    def later_snapshot(self) -> int | None:
        return self._record.later_snapshot

    def check(self, newest: StoredSnapshot | None) -> None:
        """Compare the journal with the cluster's newest snapshot.

        Raises:
            ArchiveError: The node was reverted, so its snapshots would displace the later state.

        """
        later = self.later_snapshot
        if later is None and newest is not None and self._is_behind(newest):
            later = newest.id
        self._unchecked_end = None
        self._update(ReversionRecord(later_snapshot=later))
        if later is not None:
            raise ArchiveError(
                f"this node has lost changes that snapshot {later} has, as after a return to an "
                "old disk image, so fencing tokens may repeat and a lock may have two holders; "
                "see docs/operations/backup-and-restore.md#when-a-single-node-is-reverted"
            )

    def _is_behind(self, newest: StoredSnapshot) -> bool:
        # The present end counts too: an image that includes the memory resumes without a start.
        end = self._journal_end()
        if end is None:
            return False
        if self._unchecked_end is not None:
            end = self._unchecked_end
        # After an earlier start, a release without this check may have stored snapshots.
        return newest.applied_index > end or any(
            newest.applied_index > start.journal_end and newest.taken_ms < start.wall_ms
            for start in self._record.unchecked_starts
        )

    def _update(self, record: ReversionRecord) -> None:
        self._record = record
        if record == self._saved:
            return
        try:
            self._save(record)
        except OSError as error:  # the next check tries again
            log.warning("the comparison with the newest snapshot can't be recorded: %s", error)
        else:
            self._saved = record
