"""The client's view of a lease: until when it is guaranteed, and when to extend it.

This module is pure: it receives the time as an argument, and does no I/O. Every point in time
(``…_s``) is on the client's own clock (``gorilla.client.core.clock``). No other owner gets the lock
before ``until_s``: each lease is counted from when its request was sent, so the cluster's count
ends later.
"""

import enum
from math import inf
from typing import Final

from msgspec import Struct, field

from gorilla import keep_old_names
from gorilla.client.errors import LockLost, LossReason, SessionLost

EXTEND_AFTER_LEASE_FRACTION: Final = 1 / 3
"""Fraction of the lease after which a hold is extended; this leaves time for two more attempts."""

SESSION_EXPIRY_TOLERANCE_FRACTION: Final = 0.1
"""A lock counts as expiring together with its session if its lease ends earlier by less than this
fraction of the session's lease."""


class LeaseState(enum.Enum):
    HELD = "held"
    LOST = "lost"
    RELEASED = "released"


class RemoteHold(Struct, eq=False):
    """A lock, group or session that the cluster may hold for this client.

    A thread or task retains its identity while it has an open remote hold.

    Attributes:
        until_s: When the cluster has let it expire, if nothing else is sent.
        session: The remote hold of the session with which it ends, if any.
        fencing_token: The grant's number (for a group, the largest); 0 for an unresolved acquire.
        requested_by: The identity that sent the unresolved acquire.
        has_label: Whether the unresolved acquire had a run-once label.
        lock_count: How many of its locks no later request has resolved or replaced.
        is_given_up: Whether a release was attempted.
        is_settled: Whether it no longer matters: it was released, replaced or forgotten.

    """

    until_s: float = inf
    session: "RemoteHold | None" = None
    fencing_token: int = 0
    requested_by: str = ""
    has_label: bool = False
    lock_count: int = 0
    is_given_up: bool = False
    is_settled: bool = False

    def is_open(self, now_s: float) -> bool:
        if self.is_settled or now_s >= self.until_s:
            return False
        return self.session is None or self.session.is_open(now_s)

    def settle_one_lock(self) -> None:
        """Record that one of its locks no longer matters; the others may still be held."""
        self.lock_count -= 1
        if self.lock_count <= 0:
            self.is_settled = True


class Hold(Struct):
    """The lease state of a single lock, a group of locks, or a session.

    Attributes:
        resource: The name to show in messages and errors.
        secret: The secret that identifies the holder; an extension may replace it.
        fencing_token: The grant's number (for a group, the largest); 0 for a session.
        timeout_s: The timeout that the next extension requests; ``inf`` if only the session's
            heartbeats extend the hold.
        sent_s: The send time of the request from which ``expires_s`` is counted.
        expires_s: Until when the cluster has confirmed the lease.
        ends_s: The end of the maximum lifetime, at which the hold is lost even if its lease lasts.
        session: The lease state of the session that the lock is held in.
        is_disclosed: Whether the program has read this session's id, and may have passed it on.
        remote: Outlives this object, because the cluster may still have a hold that has ended here.
        session_number: This session's public number; 0 for a lock or group.

    """

    resource: str
    secret: str
    fencing_token: int
    timeout_s: float
    sent_s: float
    expires_s: float
    ends_s: float = inf
    session: "Hold | None" = None
    is_session: bool = False
    standing: LeaseState = LeaseState.HELD
    error: LockLost | None = None
    trouble: Exception | None = None
    """Why the last extension failed; it becomes the cause of the error if the lease expires."""
    is_disclosed: bool = False
    remote: RemoteHold = field(default_factory=RemoteHold)
    session_number: int = 0
    _ends: list[LockLost | None] = field(default_factory=list)
    """The losses and releases (None) that threads have reported; the first counts."""

    def __post_init__(self) -> None:
        session = None if self.session is None else self.session.remote
        self.remote = RemoteHold(self.expires_s + self.timeout_s, session, self.fencing_token)

    @property
    def until_s(self) -> float:
        """The time until which the hold is guaranteed, considering its lifetime and session."""
        until_s = self.expires_s if self.ends_s == inf else min(self.expires_s, self.ends_s)
        return until_s if self.session is None else min(until_s, self.session.until_s)

    @property
    def is_held(self) -> bool:
        """Whether the hold is neither known to be lost nor released."""
        return self.standing is LeaseState.HELD

    @property
    def ends_with_session(self) -> bool:
        """Whether the lease is confirmed for about as long as its session, or longer."""
        if (session := self.session) is None:
            return False
        slack_s = SESSION_EXPIRY_TOLERANCE_FRACTION * (session.expires_s - session.sent_s)
        return self.expires_s > session.expires_s - slack_s

    def confirmed(self, secret: str, left_s: float, sent_s: float) -> None:
        """Record that a request sent at ``sent_s`` confirmed the lease for ``left_s`` from then.

        Earlier confirmations stay valid: a lease is never shortened.
        """
        self.secret = secret
        self.trouble = None
        self.expires_s = max(self.expires_s, sent_s + left_s)
        self.sent_s = max(self.sent_s, sent_s)
        self.remote.until_s = self.expires_s + self.timeout_s  # a response may get lost

    def limit_lifetime(self, ends_s: float) -> None:
        """End the hold at ``ends_s``, but not within the timeout that the program has requested."""
        self.ends_s = max(ends_s, min(self.expires_s, self.sent_s + self.timeout_s))

    def remaining_s(self, now_s: float) -> float:
        """Return the seconds for which the hold is still guaranteed; 0 once it has ended."""
        return max(0.0, self.until_s - now_s) if self.standing is LeaseState.HELD else 0.0

    def next_extension_s(self) -> float:
        """Return when the next extension is due; ``inf`` if an extension would gain nothing.

        The holder's own timeout sets the pace even if it has taken over a longer lease. The cluster
        refuses to shorten that lease, but its response reveals a loss.
        """
        until_s = self.sent_s + self.timeout_s
        if self.expires_s < until_s:  # noqa: PLR1730  ``min`` would add a call to every hold
            until_s = self.expires_s
        if until_s >= self.ends_s or self.timeout_s == inf:
            return inf
        return self.sent_s + (until_s - self.sent_s) * EXTEND_AFTER_LEASE_FRACTION

    def extension_timeout_s(self, now_s: float) -> float:
        """Return the timeout to request now (seconds), capped by the maximum lifetime."""
        return min(self.timeout_s, self.ends_s - now_s)

    def lose(self, reason: LossReason) -> LockLost | None:
        """Mark the hold as lost and return the error; None if it was already released."""
        if self.standing is LeaseState.HELD:
            kind = SessionLost if self.is_session else LockLost
            error = kind(self.resource, self.fencing_token, reason)
            error.__cause__ = self.trouble
            self._end(error)
        return self.error

    def _end(self, error: LockLost | None) -> None:
        """End the hold as lost or, without ``error``, as released; all threads agree on which.

        There is no mutex, because signal handlers and the garbage collector end holds too.
        """
        self._ends.append(error)
        if (first := self._ends[0]) is None:
            self.standing = LeaseState.RELEASED
        else:
            self.error = first  # before the state, so that a lost hold always has its error
            self.standing = LeaseState.LOST

    def look(self, now_s: float) -> LockLost | None:
        """Detect a loss as of ``now_s``, and return its error; None if held or released."""
        if self.standing is not LeaseState.HELD:
            return self.error
        if self.session is not None and self.session.look(now_s) is not None:
            return self.lose(LossReason.SESSION)
        if self.session is not None and self.session.standing is LeaseState.RELEASED:
            return self.lose(LossReason.SESSION)
        if now_s >= self.expires_s or now_s >= self.ends_s:
            if self.timeout_s == inf and self.ends_with_session:
                return self.lose(LossReason.SESSION)
            had_its_time = self.expires_s >= self.ends_s
            return self.lose(LossReason.LIFETIME if had_its_time else LossReason.EXPIRED)
        return None

    def released(self) -> None:
        if self.standing is LeaseState.HELD:
            self._end(None)

    def check(self, now_s: float) -> None:
        """Check that the lease is still held at ``now_s``.

        Raises:
            LockLost: The hold is lost, or was released.

        """
        error = self.look(now_s)
        if error is None and self.standing is LeaseState.RELEASED:
            kind = SessionLost if self.is_session else LockLost
            error = kind(self.resource, self.fencing_token, LossReason.RELEASED)
        if error is not None:
            raise error


keep_old_names(__name__)
