"""Admission control: an adaptive limit on new acquires, based on recent command latency.

Commands queue in many places: in the event loop, in the batch to the leader, at the leader and on
its disk. One measure reflects all these queues: the time from a command to its outcome. As in
CoDel, the minimum latency of an interval is used, because after a burst some commands are fast
again, whereas behind a standing queue none is. While there is a standing queue, the number of
commands in flight is limited to what completes within the target latency.

Only new acquires are ever refused. A holder must always be able to extend and release its lock.
"""

from typing import Final

TARGET_LATENCY_S: Final = 0.5
"""Target latency: there is a standing queue when even the fastest command takes longer."""

DISCONNECT_TARGET_LATENCY_S: Final = 0.1
"""The lower target latency that applies while clients disconnect before their responses."""

DISCONNECTS_PER_S_THRESHOLD: Final = 8
"""Disconnects per second that indicate clients timing out; a few disconnects are normal."""

DISCONNECT_TARGET_DURATION_S: Final = 30.0
"""How long the lower target latency stays in effect after clients started to time out."""

MEASUREMENT_INTERVAL_S: Final = 0.1
"""Length of a measurement interval; an idle period of this length resets the limit."""

OVERLOAD_SCORE_THRESHOLD: Final = 7
"""The score at which a queue counts as persistent overload rather than as a burst. Each consecutive
interval above the target latency adds one point per multiple of the target, at most three, so a
fast-growing queue is noticed sooner."""

ADMISSION_LIMIT_MIN: Final = 16
"""Lowest value of the admission limit, however slow the commands are."""

OVERLOAD_DURATION_S: Final = 1.0
"""How long a node counts as overloaded after ``DISCONNECTS_PER_S_THRESHOLD`` clients disconnected
at once before their requests were read. Such requests never become commands, so the measured
latency does not reflect them."""

OVERLOAD_INITIAL_ADMISSION_LIMIT: Final = 64
"""Initial admission limit of an overloaded node; the limit grows while latency stays low."""

WAITING_ACQUIRE_LIMIT_FACTOR: Final = 10
"""Multiplier of the admission limit for an acquire that is willing to wait for its lock."""

_LIMIT_GROWTH_FACTOR: Final = 1.1
"""Factor by which the limit grows after each interval within the target latency."""


class AdmissionControl:
    """The adaptive limit on in-flight commands, above which new acquires are refused.

    Attributes:
        most: The limit when there is no overload. The remaining capacity is reserved for other
            commands.
        limit: The current limit.
        reserved: Slots reserved for acquires that have arrived but are not proposed yet.

    """

    __slots__ = (
        "_begun_s",
        "_count",
        "_disconnect_mode_until_s",
        "_disconnects",
        "_disconnects_since_s",
        "_emptied_s",
        "_idle_s",
        "_min_latency_s",
        "_overrun_until_s",
        "_queue_score",
        "limit",
        "most",
        "reserved",
    )

    def __init__(self, pending_max: int) -> None:
        """Start at 90 % of ``pending_max``, the node's limit on in-flight commands."""
        self.most = self.limit = pending_max - pending_max // 10
        self.reserved = 0
        self._begun_s = 0.0
        self._idle_s = 0.0
        self._emptied_s: float | None = 0.0
        self._count = 0
        self._min_latency_s = float("inf")
        self._queue_score = 0
        self._overrun_until_s = float("-inf")
        self._disconnects = 0
        self._disconnects_since_s = 0.0
        self._disconnect_mode_until_s = float("-inf")

    @property
    def is_limiting(self) -> bool:
        """Whether the admission limit is currently lowered because of recent overload."""
        return self.limit < self.most

    def can_admit(self, pending_count: int, now_s: float, *, waits: bool = False) -> bool:
        """Return whether another acquire is admitted with ``pending_count`` commands in flight.

        An acquire that is willing to wait for its lock (``waits``) has a higher limit.
        """
        if not pending_count:
            self._reset_if_idle(now_s)
        limit = min(self.limit * WAITING_ACQUIRE_LIMIT_FACTOR, self.most) if waits else self.limit
        return pending_count + self.reserved < limit

    def clients_await_responses(self, now_s: float) -> bool:
        """Return whether clients are waiting for their responses rather than timing out."""
        return now_s >= self._disconnect_mode_until_s

    def record_hang_up(self, now_s: float) -> None:
        """Record that a client disconnected before its response, at loop time ``now_s``."""
        if now_s - self._disconnects_since_s > 1:
            self._disconnects, self._disconnects_since_s = 0, now_s
        self._disconnects += 1
        if self._disconnects >= DISCONNECTS_PER_S_THRESHOLD or not self.clients_await_responses(
            now_s
        ):
            self._disconnect_mode_until_s = now_s + DISCONNECT_TARGET_DURATION_S

    def record_disconnects_before_read(self, now_s: float, count: int) -> None:
        """Record that ``count`` clients disconnected before their requests were read."""
        self.record_hang_up(now_s)
        if count >= DISCONNECTS_PER_S_THRESHOLD:
            self._overrun_until_s = now_s + OVERLOAD_DURATION_S
            if not self.is_limiting:
                self.limit = OVERLOAD_INITIAL_ADMISSION_LIMIT

    def record_latency(self, now_s: float, latency_s: float, pending_count: int) -> None:
        """Record the latency of a command that got its outcome.

        Args:
            now_s: Loop time (seconds).
            latency_s: Seconds since the command was submitted.
            pending_count: Commands without an outcome, this one included.

        """
        if self._emptied_s is not None:
            self._reset_if_idle(now_s - latency_s)
            self._idle_s += max(0.0, now_s - latency_s - max(self._emptied_s, self._begun_s))
            self._emptied_s = None
        passed_s = now_s - self._begun_s
        if passed_s >= MEASUREMENT_INTERVAL_S:
            self._adjust_limit(now_s, passed_s - self._idle_s, pending_count)
            self._begun_s = now_s
            self._idle_s = 0.0
            self._count = 0
            self._min_latency_s = latency_s
        self._count += 1
        self._min_latency_s = min(self._min_latency_s, latency_s)
        if pending_count <= 1:
            self._emptied_s = now_s

    def _reset_if_idle(self, now_s: float) -> None:
        """Reset the measurement and the limit after an idle interval, as no queue can remain."""
        since_s = self._emptied_s
        if since_s is None or now_s - max(since_s, self._overrun_until_s) < MEASUREMENT_INTERVAL_S:
            return
        self.limit = self.most
        self._queue_score = 0
        self._begun_s = now_s
        self._idle_s = 0.0
        self._count = 0
        self._min_latency_s = float("inf")

    def _adjust_limit(self, now_s: float, busy_s: float, pending_count: int) -> None:
        """Lower or raise the admission limit according to the last interval's command latency."""
        if not self._count:
            return
        long_s = (
            TARGET_LATENCY_S if self.clients_await_responses(now_s) else DISCONNECT_TARGET_LATENCY_S
        )
        times_too_long = int(
            max(self._min_latency_s, pending_count * busy_s / self._count) / long_s
        )
        self._queue_score = self._queue_score + min(times_too_long, 3) if times_too_long else 0
        if self._queue_score >= OVERLOAD_SCORE_THRESHOLD:
            answered_in_time = int(self._count / max(busy_s, MEASUREMENT_INTERVAL_S) * long_s)
            self.limit = min(self.limit, max(ADMISSION_LIMIT_MIN, answered_in_time))
        elif not self._queue_score and self.limit < self.most:
            self.limit = min(self.most, int(self.limit * _LIMIT_GROWTH_FACTOR) + 1)
