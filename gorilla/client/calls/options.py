"""The options of the plain calls that acquire one or several locks."""

from math import isfinite
from typing import Any, Required, TypedDict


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
