"""Admission control: a bound on new acquires, set by the latency of recent commands.

Commands queue in many places: in the event loop, in the batch to the leader, at the leader, on its
disk. All these queues show in one measure, the time from a command to its outcome. As in CoDel, the
minimum of an interval counts: after a burst some commands are quick again, behind a standing queue
none is. While a queue stands, no more commands may be under way than are answered in the target
time.

Only new acquires are ever refused. A holder must always be able to extend and release its lock.
"""

from typing import Final

LONG_S: Final = 0.5
"""Latency limit: a queue stands when even the quickest command takes longer."""

IMPATIENT_S: Final = 0.1
"""The same limit while clients hang up on their requests."""

IMPATIENT_FROM: Final = 8
"""Hang-ups within a second that show impatient clients; fewer mean nothing: some always hang up."""

IMPATIENCE_KEPT_S: Final = 30.0
"""Time for which clients then count as impatient."""

INTERVAL_S: Final = 0.1
"""Length of a measuring interval. A queue is gone after so long without work."""

STANDING: Final = 7
"""Score from which a queue stands and is no burst. Each interval in a row with too long a wait adds
one for every multiple of the limit, three at most, so a fast-growing queue is noticed sooner."""

LIMIT_MIN: Final = 16
"""Smallest bound, however slow the commands are."""

CROWDED_S: Final = 1.0
"""Time for which a crowd counts: ``IMPATIENT_FROM`` clients at once that hung up before
their requests were read. Such requests are no commands yet, so latency does not show them."""

CROWDED_LIMIT: Final = 64
"""First bound of an overrun node; it grows as long as no queue stands."""

PATIENCE: Final = 10
"""Factor on the bound for an acquire that is ready to wait for its lock."""

_GROWTH: Final = 1.1
"""Factor by which the bound grows after each interval without too long a wait."""


class Admission:
    """The bound on commands under way that new acquires must respect.

    Attributes:
        most: The bound while no queue stands. The rest of the node's bound is for other commands.
        limit: The present bound.
        reserved: Places for acquires that have arrived and have not been proposed yet.

    """

    __slots__ = (
        "_begun_s",
        "_count",
        "_crowded_until_s",
        "_emptied_s",
        "_gone",
        "_gone_since_s",
        "_idle_s",
        "_impatient_until_s",
        "_least_s",
        "_long",
        "limit",
        "most",
        "reserved",
    )

    def __init__(self, pending_max: int) -> None:
        """Start with nine tenths of ``pending_max``, the node's bound on commands under way."""
        self.most = self.limit = pending_max - pending_max // 10
        self.reserved = 0
        self._begun_s = 0.0
        self._idle_s = 0.0
        self._emptied_s: float | None = 0.0
        self._count = 0
        self._least_s = float("inf")
        self._long = 0
        self._crowded_until_s = float("-inf")
        self._gone = 0
        self._gone_since_s = 0.0
        self._impatient_until_s = float("-inf")

    @property
    def is_limiting(self) -> bool:
        """Whether a queue stands, or stood a moment ago."""
        return self.limit < self.most

    def has_room(self, pending: int, now_s: float, *, waits: bool = False) -> bool:
        """Return whether another acquire may join ``pending`` commands.

        An acquire that is ready to wait for its lock may also wait longer here.
        """
        if not pending:
            self._begin(now_s)
        limit = min(self.limit * PATIENCE, self.most) if waits else self.limit
        return pending + self.reserved < limit

    def is_patient(self, now_s: float) -> bool:
        """Return whether clients have lately waited for their answers (loop time, seconds)."""
        return now_s >= self._impatient_until_s

    def record_hang_up(self, now_s: float) -> None:
        """Record that a client hung up before its answer (loop time, seconds)."""
        if now_s - self._gone_since_s > 1:
            self._gone, self._gone_since_s = 0, now_s
        self._gone += 1
        if self._gone >= IMPATIENT_FROM or not self.is_patient(now_s):
            self._impatient_until_s = now_s + IMPATIENCE_KEPT_S

    def record_unread_hang_ups(self, now_s: float, count: int) -> None:
        """Record that ``count`` clients hung up before their requests were read (loop time)."""
        self.record_hang_up(now_s)
        if count >= IMPATIENT_FROM:
            self._crowded_until_s = now_s + CROWDED_S
            if not self.is_limiting:
                self.limit = CROWDED_LIMIT

    def learn(self, now_s: float, took_s: float, pending: int) -> None:
        """Record the latency of a command that got its outcome.

        Args:
            now_s: Loop time (seconds).
            took_s: Seconds since it was submitted.
            pending: Commands without an outcome, this one included.

        """
        if self._emptied_s is not None:
            self._begin(now_s - took_s)
            self._idle_s += max(0.0, now_s - took_s - max(self._emptied_s, self._begun_s))
            self._emptied_s = None
        passed_s = now_s - self._begun_s
        if passed_s >= INTERVAL_S:
            self._judge(now_s, passed_s - self._idle_s, pending)
            self._begun_s = now_s
            self._idle_s = 0.0
            self._count = 0
            self._least_s = took_s
        self._count += 1
        self._least_s = min(self._least_s, took_s)
        if pending <= 1:
            self._emptied_s = now_s

    def _begin(self, now_s: float) -> None:
        """Reset the measurement after an idle interval: what comes now is no old queue."""
        since_s = self._emptied_s
        if since_s is None or now_s - max(since_s, self._crowded_until_s) < INTERVAL_S:
            return
        self.limit = self.most
        self._long = 0
        self._begun_s = now_s
        self._idle_s = 0.0
        self._count = 0
        self._least_s = float("inf")

    def _judge(self, now_s: float, busy_s: float, pending: int) -> None:
        """Adjust the bound. A queue shows in the least latency, or in that of the last command."""
        if not self._count:
            return
        long_s = LONG_S if self.is_patient(now_s) else IMPATIENT_S
        times_too_long = int(max(self._least_s, pending * busy_s / self._count) / long_s)
        self._long = self._long + min(times_too_long, 3) if times_too_long else 0
        if self._long >= STANDING:
            answered_in_time = int(self._count / max(busy_s, INTERVAL_S) * long_s)
            self.limit = min(self.limit, max(LIMIT_MIN, answered_in_time))
        elif not self._long and self.limit < self.most:
            self.limit = min(self.most, int(self.limit * _GROWTH) + 1)
