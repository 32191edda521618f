"""The wall clock by which jobs are judged: the leader's, so that all nodes agree."""

from typing import Final

from gorilla.domain.commands import LeaveQueue
from gorilla.service.errors import NoLeaderError, OutcomeUnknownError
from gorilla.service.replication.submission import CommandSubmitter

AGREEMENT_MS_MAX: Final = 2_000
"""A node uses its own clock while the latest entry's stamp agrees with it this closely."""

STAMP_AGE_S_MAX: Final = 10.0
"""While they disagree, a node relies on a stamp for this long, and then asks for a new one."""

SETBACK_MS_MIN: Final = 250
REPEATED_MS_MAX: Final = 120_000
"""A setback of the stamps counts from the minimum, and makes at most this period ambiguous."""


class LeaderClock:
    """Reads the leader's wall time from the stamps of the log's entries.

    An idle cluster writes no entries, so a stamp that disagrees with this node's clock may be
    outdated, for example after an outage. Only a new entry shows which of the two is right.
    """

    def __init__(self, commands: CommandSubmitter) -> None:
        self._commands = commands
        self._confirmed_s: float | None = None
        """When this node last had an entry stamped, unless the clocks have agreed since."""
        self._last_seen: tuple[float, int] | None = None
        """When this node last looked for a setback, and the table's wall offset then."""
        self._repeated_ms = range(0)
        """The times that were stamped twice, because of the latest setback."""

    def estimate_ms(self) -> int:
        """Return the leader's wall time as far as it is known, without waiting."""
        stamped_ms = self._disagreeing_stamp_ms()
        if stamped_ms is None or self._confirmed_s is None:
            return self._commands.replica.wall_ms()
        return stamped_ms

    async def now_ms(self) -> int:
        """Return the leader's wall time.

        Raises:
            NotServedError: The time is in doubt, and no leader responds.

        """
        now_s = self._commands.loop.time()
        if self._disagreeing_stamp_ms() is None:
            self._confirmed_s = None
        elif self._confirmed_s is None or now_s - self._confirmed_s > STAMP_AGE_S_MAX:
            await self._cause_entry()
            self._confirmed_s = now_s
        return self.estimate_ms()

    async def settled_ms(self) -> int:
        """Return a recent time up to which this node has applied every entry.

        Later entries have later stamps, except after a setback.

        Raises:
            NotServedError: No leader responds.

        """
        await self._cause_entry()
        self.note_setback()
        table = self._commands.replica.table
        return table.now_ms + table.wall_offset_ms - 1  # the next entry may have the same stamp

    def note_setback(self) -> None:
        """Notice if the leader's clock was set back, or a new leader's clock is behind."""
        replica, now_s = self._commands.replica, self._commands.loop.time()
        offset_ms = replica.table.wall_offset_ms
        seen_s, seen_offset_ms = self._last_seen or (now_s, offset_ms)
        self._last_seen = now_s, offset_ms
        if (setback_ms := seen_offset_ms - offset_ms) >= SETBACK_MS_MIN:
            stamp_ms = replica.table.now_ms + offset_ms
            first_ms = stamp_ms - round(1_000 * (now_s - seen_s)) - 1
            self._repeated_ms = range(first_ms, stamp_ms + min(setback_ms, REPEATED_MS_MAX))

    def rewind_ms(self, settled_ms: int) -> int:
        """Return an earlier result of :meth:`settled_ms`, corrected for a setback since then."""
        return self._repeated_ms.start if settled_ms in self._repeated_ms else settled_ms

    async def _cause_entry(self) -> None:
        try:
            # No waiter has this ticket, so the command only causes an entry.
            await self._commands.submit(LeaveQueue(0, self._commands.make_secret()), None)
        except OutcomeUnknownError as error:
            raise NoLeaderError("the leader did not respond in time") from error

    def _disagreeing_stamp_ms(self) -> int | None:
        replica = self._commands.replica
        stamped_ms = replica.now_ms() + replica.table.wall_offset_ms
        agrees = replica.is_leading or abs(stamped_ms - replica.wall_ms()) <= AGREEMENT_MS_MAX
        return None if agrees else stamped_ms
