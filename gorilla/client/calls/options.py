"""The keyword arguments that several methods of a client take, or that programs fill in."""

from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta, tzinfo
from math import isfinite
from typing import TYPE_CHECKING, Any, Final, Literal, Required, TypedDict, cast

from gorilla.client.errors import wrong_type
from gorilla.client.slips import warn_of_label, warn_of_name
from gorilla.wire.fields import NAME_CHARS_MAX

if TYPE_CHECKING:
    from gorilla.client.recurrence import Recurrence

Moment = str | datetime

SUCCEEDED: Final = "succeeded"
FAILED: Final = "failed"

_RECURRENCE: Final = frozenset({"schedule", "once_per", "time_zone", "grace", "started_at"})

_UNSENDABLE: Final = dict.fromkeys([*range(0x20), *range(0x7F, 0xA0)], " ")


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
    once_for: str | None
    """A label, such as a date: it is refused with ``AlreadyDone`` if a hold for this label was
    released with the outcome ``succeeded``."""
    schedule: str | None
    """A cron expression: the label is that of the latest due time, as in :class:`LockOptions`."""
    once_per: str | float | timedelta | None
    """A period: the label is that of the current one, as in :class:`LockOptions`."""
    time_zone: str | tzinfo | None
    """The time zone of ``schedule`` or ``once_per``; by default this machine's."""
    grace: str | float | timedelta | None
    """How long after a due time a job without a run is missed."""
    started_at: datetime | None
    """The moment that decides the due time or the period; by default that of the call."""
    reuse: bool | None
    """False: a hold of the same owner counts as somebody else's. True: get that hold again. By
    default it is returned too, with a warning in the log."""


def recurrence_in(options: dict[str, Any]) -> "Recurrence | None":
    """Remove the options of recurring work from ``options``; raises as ``take_recurrence``."""
    for name in _RECURRENCE & options.keys():
        if options[name] is not None:
            from gorilla.client.recurrence import take_recurrence  # noqa: PLC0415  not for a plain lock

            return take_recurrence(options)
        del options[name]
    return None


def request_of(options: AcquireOptions, key: str | None) -> tuple[dict[str, Any], int | None]:
    """Return the fields of a request's body, and the period of ``once_per`` (seconds)."""
    given: dict[str, Any] = {**options}
    warn_of_label(options.get("once_for"))
    if (recurrence := recurrence_in(given)) is not None:
        given |= recurrence.start(is_keyed=key is not None)
    return fields_of(cast("AcquireOptions", given)), recurrence.period_s if recurrence else None


def fields_of(options: AcquireOptions) -> dict[str, Any]:
    """Return the fields of a request's body.

    Raises:
        ValueError: A time is not a number of seconds, 0 or more.

    """
    given = {**options, "reason": tidy_reason(options.get("reason"))}
    fields = {name: value for name, value in given.items() if value is not None}
    if fields.get("reuse") is True and "once_for" not in fields and "schedule" not in fields:
        del fields["reuse"]  # the default, which nodes of earlier releases would refuse
    for name in ("timeout", "wait", "keep_place"):
        value = fields.get(name, 0.0)
        if not (isinstance(value, int | float) and isfinite(value) and value >= 0):
            raise ValueError(f"{name}: must be 0 or more seconds")
    return fields


def urls_of(endpoints: Iterable[str | Iterable[str]]) -> list[str]:
    """Return the endpoints that a client was given, one by one or as a list.

    Raises:
        TypeError: One is no string.
        ValueError: The list is empty; the default would be another cluster than was meant.

    """
    urls: list[str] = []
    for one in endpoints:
        several = [one] if isinstance(one, str | bytes) or not isinstance(one, Iterable) else [*one]
        if not several:
            raise ValueError("endpoints: the list is empty")
        for url in several:
            if not isinstance(url, str):
                raise wrong_type("endpoints", "URLs as strings", url)
            urls.append(url)
    return urls


def names_of(resources: Iterable[str]) -> tuple[str, ...]:
    """Return the argument that names several locks.

    Raises:
        TypeError: It is no list of strings.

    """
    if isinstance(resources, str):
        raise TypeError("resources: must be a list of names, not one name")
    if not isinstance(resources, Iterable):
        raise wrong_type("resources", "a list of names", resources)
    names = tuple(resources)
    for name in names:
        if not isinstance(name, str):
            raise wrong_type("resources", "strings", name)
        warn_of_name(name)
    return names


def tidy_reason(reason: object) -> str | None:
    """Return a reason in the form that a cluster takes: one line, cut to length; None: it is empty.

    A reason is only a note for people, so nothing in it may stop a job.
    """
    if reason is None:
        return None
    text = reason.decode(errors="replace") if isinstance(reason, bytes) else str(reason)
    if not text.isprintable():
        # Arguments and variables in another encoding have surrogates, which JSON can't carry.
        whole = text.encode("utf-16", "surrogatepass").decode("utf-16", "replace")
        text = " ".join(whole.translate(_UNSENDABLE).split())
    text = text.strip()
    if len(text) > NAME_CHARS_MAX:
        return f"{text[: NAME_CHARS_MAX - 1].rstrip()}…"
    return text or None


class ReleaseOptions(TypedDict, total=False):
    """How the work under a lock ended. The history keeps it, from cluster version 3 on."""

    failed: bool
    """True: the same as ``outcome="failed"``."""
    outcome: Literal["succeeded", "failed"] | None
    """Only ``succeeded`` records a label or a due time as done. Under some policies, a hold that
    ``failed`` does not count."""
    exit_code: int | None
    """The exit code of the work; a negative one names a signal, as in ``subprocess``. Without an
    ``outcome``, 0 means ``succeeded``, and any other ``failed``."""
    signal: str | int | None
    """The signal that ended the work, such as ``"SIGTERM"``; without an ``outcome``, it means
    ``failed``."""


def outcome_of(options: ReleaseOptions) -> dict[str, str | int | bool | None]:
    """Return the query of a release; nodes of earlier releases read only ``failed`` of it.

    Raises:
        TypeError: There is no such option, or its value has a wrong type.
        ValueError: A value is invalid; the message names it.

    """
    if not options:
        return {}
    if unknown := options.keys() - ReleaseOptions.__optional_keys__:
        raise TypeError(f"unknown options of a release: {', '.join(sorted(unknown))}")
    outcome, code, signal = options.get("outcome"), options.get("exit_code"), options.get("signal")
    if outcome not in (None, SUCCEEDED, FAILED):
        raise ValueError(f"outcome: must be {SUCCEEDED!r} or {FAILED!r}")
    if options.get("failed"):
        if outcome == SUCCEEDED:
            raise ValueError(f"outcome: can't be {SUCCEEDED!r} with failed=True")
        outcome = FAILED
    if code is None and signal is None:
        return {"failed": True} if outcome == FAILED else {"outcome": outcome}
    code, signal = _exit_of(code, signal)
    outcome = outcome or (FAILED if code or signal else SUCCEEDED)
    failed = outcome == FAILED or None
    return {"failed": failed, "outcome": outcome, "exitCode": code, "signal": signal}


def _exit_of(code: int | None, signal: str | int | None) -> tuple[int | None, str | None]:
    """Check them here: a release that the cluster refuses would leave the lock held."""
    if type(code) is int and code == 0 and signal is None:
        return 0, None
    from signal import Signals  # noqa: PLC0415  only few releases need these

    from gorilla.wire.results import EXIT_CODE_MAX, signal_of  # noqa: PLC0415

    if isinstance(code, bool) or not isinstance(code, int | None):
        raise wrong_type("exit_code", "an integer", code)
    if not isinstance(signal, str | int | None):
        raise wrong_type("signal", "a name or a number", signal)
    if code is not None and code < 0:
        signal = signal or -code
        code = None
    if code is not None and code > EXIT_CODE_MAX:
        raise ValueError(f"exit_code: must be at most {EXIT_CODE_MAX}")
    if isinstance(signal, int):
        signal = {one.value: one.name for one in Signals}.get(signal, f"SIG{signal}")
    try:
        return code and int(code), None if signal is None else signal_of(signal)
    except ValueError as error:
        raise ValueError(f"signal: {error}") from None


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
    outcome: str | None
    """``succeeded`` or ``failed``: holds whose release said so. Nodes of 0.2 ignore it."""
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
    lock_delay: float | None
    """Time without a grant after a hold has expired or was forced to end; an hour at most."""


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
