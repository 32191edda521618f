"""Errors raised by the service layer. Refusals are return values (``domain.outcomes``).

A *definite* failure guarantees that the operation did not and never will take effect. The only
*indefinite* failure is :class:`OutcomeUnknownError`. The terms come from Maelstrom.
"""

from enum import StrEnum


class GorillaError(Exception):
    """Base class of all errors that may be reported to a caller."""


class SharedCauseError(GorillaError):
    """An error that affects several components of a node at once, and is logged only once."""


class NotServedError(GorillaError):
    """Definite failure: nothing was done. The caller may retry after ``retry_after_s``."""

    def __init__(self, message: str, retry_after_s: float = 1.0) -> None:
        super().__init__(message)
        self.retry_after_s = retry_after_s


class NoLeaderError(NotServedError):
    """This node has no known leader with a majority, or can't reach the leader."""


class StartingError(NotServedError):
    """The node has not caught up with the cluster yet."""


class DrainingError(NotServedError):
    """The node is stopping and takes no new requests."""


class OverloadedError(NotServedError):
    """A bounded queue is full, so the request is rejected."""


class ChangeRefusalReason(StrEnum):
    """Reasons to refuse a change of the cluster; the docs explain them to operators."""

    UNDER_WAY = "under_way"
    NOT_NOW = "not_now"
    EXISTS = "exists"
    REMOVED = "removed"
    NEWCOMER_NOT_UP = "newcomer_not_up"
    NEWCOMER_DECLINED = "newcomer_declined"
    NEWCOMER_TOO_OLD = "newcomer_too_old"
    NOT_CAUGHT_UP = "not_caught_up"
    NO_QUORUM = "no_quorum"
    UNREACHABLE = "unreachable"
    NOT_TAKEN_OVER = "not_taken_over"
    LAST_MEMBER = "last_member"
    LAST_SERVING = "last_serving"
    UNSUPPORTED = "unsupported"


class ChangeRefusedError(GorillaError):
    """Definite failure: a cluster change was refused; the message says which steps were done."""

    def __init__(self, reason: str, message: str) -> None:
        """``reason`` is a machine-readable code; ``message`` explains it and names the remedy."""
        super().__init__(message)
        self.reason = reason


class UpgradeUnfinishedError(GorillaError):
    """Definite failure: the command needs a higher cluster version than the current one."""

    def __init__(self, needed: int, cluster_version: int) -> None:
        super().__init__(
            f"This needs cluster version {needed}, but the cluster has version {cluster_version}; "
            "nothing was done. Finalise the upgrade: when every member runs the new release, run "
            "`gorilla cluster finalise` (docs/operations/upgrading.md)."
        )


class MemberNotFoundError(GorillaError):
    """Definite failure: no member has this id or name."""


class OutcomeUnknownError(GorillaError):
    """Indefinite failure: the command was proposed, but no outcome arrived before the deadline.

    The command may still take effect. A retry is safe: for acquire if the owner is the same, and
    for release and extend because the token identifies the lease.
    """

    def __init__(self, waited_s: float) -> None:
        super().__init__(
            f"no outcome after {waited_s:.1f} s: the command may or may not take effect"
        )
        self.waited_s = waited_s


class AccessError(GorillaError):
    """Definite failure: the caller is not authenticated or not authorised; nothing was done."""

    right = ""
    """The right that the caller lacks, or an empty string if the caller has no valid credential."""
    lock: str | None = None
    """The lock or prefix for which the right is missing; None if it is missing for every lock."""


class ArchiveError(GorillaError):
    """A database call failed. The message is a single line and contains no password."""


class StorageUnavailableError(ArchiveError):
    """The database is unreachable, refused the connection or timed out; the message says which."""


class StatementTimeoutError(StorageUnavailableError):
    """The database cancelled a statement that took too long."""


class SchemaOutdatedError(ArchiveError, SharedCauseError):
    """The database schema is older or newer than the one that this release needs."""


class ForeignDatabaseError(ArchiveError):
    """The database contains another program's migrations, so Gorilla does not modify it."""


class ArchiveNotConfiguredError(ArchiveError):
    """No database is configured on this node."""
