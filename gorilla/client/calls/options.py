"""The keyword arguments that several methods of a client take, or that programs fill in."""

from collections.abc import Sequence
from datetime import datetime
from math import isfinite
from typing import Any, Required, TypedDict

Moment = str | datetime


class AcquireOptions(TypedDict, total=False):
    """Options of a request for a lock; for one that is left out or None, the cluster's default."""

    owner: Required[str]
    """The owner that asks. If the same owner asks again, it gets the same lock (see ``reuse``)."""
    timeout: float | None
    """Seconds; may be left out with ``session``."""
    wait: float | None
    """Seconds to queue for it. A long wait is split into several requests, unless the caller chose
    the idempotency key."""
    keep_place: float | None
    """For how many seconds, 5 at most, the owner's place in the queue is kept after a
    ``WaitTimeout``, in case it asks again. With this option, the wait is not split."""
    mode: str | None
    """``exclusive`` or ``shared``."""
    limit: int | None
    """How many owners may hold it at once; all of them must give the same number."""
    session: str | None
    """Id of the session in which it is held."""
    metadata: Any
    """Data that others can read: any JSON value of at most 4 KiB."""
    reason: str | None
    """What it is held for, in words."""
    reuse: bool | None
    """False: a hold of the same owner counts as somebody else's. True: get that hold again. By
    default it is returned too, with a warning in the log."""


def fields_of(options: AcquireOptions) -> dict[str, Any]:
    """Return the fields of a request's body.

    Raises:
        ValueError: A time is not a number of seconds, 0 or more.

    """
    fields = {name: value for name, value in options.items() if value is not None}
    if fields.get("reuse") is True:
        del fields["reuse"]  # the default, which nodes of earlier releases would refuse
    for name in ("timeout", "wait", "keep_place"):
        value = fields.get(name, 0.0)
        if not (isinstance(value, int | float) and isfinite(value) and value >= 0):
            raise ValueError(f"{name}: must be 0 or more seconds")
    return fields


class HistoryQuery(TypedDict, total=False):
    """Filters of the history; one that is left out or None does not restrict it.

    A moment is a string like ``2025-05-04T10:11:12``, in UTC unless it says its offset, or a
    ``datetime`` that has a time zone.
    """

    resource: str | None
    """The lock's name."""
    owner: str | None
    """The owner that held it, or waited."""
    prefix: str | None
    """Prefix of the locks' names."""
    at: Moment | None
    """Only entries that were going on at this moment."""
    since: Moment | None
    """Only entries that had not ended before this moment."""
    until: Moment | None
    """Only entries that had begun by this moment."""
    ended: str | None
    """``no``, ``yes``, or how it ended: ``released``, ``expired``, ``forced``, ``session`` or
    ``unknown``."""
    kind: str | None
    """``hold``, the default, or ``wait``: waits that ended without the lock."""


def moment_text(name: str, moment: Moment | None) -> str | None:
    """Return a moment as the API reads it; ``name`` is that of the argument.

    Raises:
        ValueError: It has no time zone.

    """
    if not isinstance(moment, datetime):
        return moment
    if moment.tzinfo is None:
        raise ValueError(f"{name}: a datetime must have a time zone")
    return moment.isoformat()


class Rules(TypedDict, total=False):
    """The rules of a policy; one that is left out or None does not apply. Times are seconds."""

    max_timeout: float | None
    """Longer timeouts are lowered to this."""
    max_lifetime: float | None
    """Longest time of a hold from its grant on, however often it is extended."""
    max_wait: float | None
    """Longer waits are lowered to this."""
    max_holders: int | None
    """How many owners may hold a lock at once."""
    min_gap: float | None
    """Least time from one grant of a lock to its next."""
    failed_runs_count: bool | None
    """Whether a hold that was released as failed begins a ``min_gap`` like any other."""
    owners: Sequence[str] | None
    """The owners that may acquire the locks: names, or prefixes of names followed by ``*``."""
    reuse: bool | None
    """False: every request counts as one with ``reuse=False``."""


class ChangeOptions(TypedDict, total=False):
    """Options of a change of the cluster."""

    dry_run: bool
    """Change nothing: say what would be done, or why it would be refused."""
    force: bool
    """Skip the checks that members are up and have caught up. It can leave the cluster without a
    quorum."""
    timeout: float | None
    """How long to wait for it (seconds); 30 by default."""


class Grant(TypedDict, total=False):
    """Some rights to some locks."""

    may: Required[Sequence[str]]
    """Any of ``look``, ``lock``, ``break`` and ``operate``; each includes ``look``."""
    prefixes: Sequence[str]
    """The rights apply to locks whose names begin with one of these. By default to all locks."""
    owners: Sequence[str]
    """The owners as which locks may be acquired: names, or prefixes of names followed by ``*``. By
    default any."""
