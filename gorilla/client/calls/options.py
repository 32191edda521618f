"""Keyword arguments that several client methods share, and their validation."""

from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta, tzinfo
from math import isfinite
from typing import TYPE_CHECKING, Any, Final, Literal, Required, TypedDict, cast

from gorilla import keep_old_names
from gorilla.client.calls.call import FAILURE_PARAMETER
from gorilla.client.errors import make_type_error
from gorilla.client.name_warnings import warn_if_suspicious_lock_name
from gorilla.text.quantities import convert_timedelta
from gorilla.wire.fields import NAME_CHARS_MAX
from gorilla.wire.lock_requests import SCHEDULE_OPTIONS

if TYPE_CHECKING:
    from gorilla.client.recurrence import Recurrence

TimeArgument = str | datetime

SUCCEEDED: Final = "succeeded"
FAILED: Final = "failed"

_RECURRENCE_OPTIONS: Final = frozenset(
    {"schedule", "once_per", "once_for", "description", *SCHEDULE_OPTIONS}
)

_CONTROL_TO_SPACE: Final = dict.fromkeys([*range(0x20), *range(0x7F, 0xA0)], " ")


class AcquireOptions(TypedDict, total=False):
    """Options of an acquire request. If an option is omitted or None, its default applies."""

    owner: Required[str]
    """The name of the holder. If this owner already holds the lock, the request succeeds and
    returns the existing hold (see ``reuse``)."""
    timeout: float | timedelta | None
    """Duration of the lease (seconds); optional with ``session``."""
    wait: float | timedelta | None
    """How many seconds to wait for the lock. The client splits a long wait into several requests,
    unless you pass ``idempotency_key``."""
    keep_place: float | timedelta | None
    """For how many seconds (at most 5) the cluster reserves the owner's position in the queue after
    a ``WaitTimeout``, so that the owner's next request continues from there. With this option, the
    client does not split a long wait into several requests."""
    mode: str | None
    """The lock mode: ``exclusive`` or ``shared``."""
    limit: int | None
    """How many owners may hold the lock at once. All owners must give the same limit, unless a
    policy sets it."""
    session: str | None
    """Id of the session in which the lock is held."""
    metadata: Any
    """Data that others can read: any JSON value of at most 4 KiB."""
    reason: str | None
    """Human-readable reason for holding the lock."""
    once_for: str | None
    """A label that names work to be done only once, such as a date. The request raises
    ``AlreadyDone`` if an earlier holder with this label released the lock with the outcome
    ``succeeded``."""
    schedule: str | None
    """The cron expression by which the job is started. Its latest due time serves as the
    ``once_for`` label; see :class:`LockOptions`."""
    description: str | None
    """What the job does, as in :class:`LockOptions`."""
    once_per: str | float | timedelta | None
    """Do the work only once in each period of this length. The current period serves as the
    ``once_for`` label; see :class:`LockOptions`."""
    time_zone: str | tzinfo | None
    """The time zone of ``schedule`` or ``once_per``; by default this machine's."""
    grace: str | float | timedelta | None
    """How long after a due time the cluster waits for a run before it reports the job as missed."""
    started_at: datetime | None
    """The time that decides which due time of ``schedule``, or which period of ``once_per``, the
    run belongs to. The default is the time of the call."""
    skip_overdue: bool | None
    """Whether to stop waiting for the lock, and raise ``Overdue``, when the next due time of
    ``schedule`` comes."""
    attempts: int | None
    """How often the job may run for one due time. If that many runs have started and none has
    succeeded, further requests for that due time raise ``AttemptsExhausted``."""
    reuse: bool | None
    """What happens if the same owner already holds the lock. With True, the request returns the
    existing hold. With False, the request waits or is refused, as if another owner held the lock.
    By default, the request returns the existing hold, and the client logs a warning."""


def pop_recurrence_options(options: dict[str, Any]) -> "Recurrence | None":
    """Remove and parse the options of recurring work; None if all are unset."""
    if "skip_overdue" in options and options["skip_overdue"] is False:
        del options["skip_overdue"]  # the default; nodes of earlier releases reject the field
    for name in _RECURRENCE_OPTIONS & options.keys():
        if options[name] is not None:
            from gorilla.client.recurrence import pop_and_parse_recurrence  # noqa: PLC0415  not for a plain lock

            return pop_and_parse_recurrence(options)
        del options[name]
    return None


def build_acquire_fields(
    options: AcquireOptions, key: str | None
) -> tuple[dict[str, Any], "Recurrence | None"]:
    """Return the fields of an acquire request's body, and the start of recurring work, if any."""
    given: dict[str, Any] = {**options}
    if (recurrence := pop_recurrence_options(given)) is not None:
        recurrence = recurrence.start(is_keyed=key is not None)
        given |= recurrence.build_fields()
    return validate_acquire_options(cast("AcquireOptions", given)), recurrence


def validate_acquire_options(options: AcquireOptions) -> dict[str, Any]:
    """Validate ``options``, and return the fields of an acquire request's body.

    Raises:
        ValueError: A duration is not a non-negative number of seconds.

    """
    given = {**options, "reason": normalise_reason(options.get("reason"))}
    fields = {name: value for name, value in given.items() if value is not None}
    if fields.get("reuse") is True and "once_for" not in fields and "schedule" not in fields:
        del fields["reuse"]  # the default; nodes of earlier releases reject the field
    for name in ("timeout", "wait", "keep_place"):
        value = fields.get(name, 0.0)
        if not isinstance(value, int | float):
            value = fields[name] = convert_timedelta(value)
        if not (isinstance(value, int | float) and isfinite(value) and value >= 0):
            raise ValueError(f"{name}: must be 0 or more seconds")
    return fields


def flatten_endpoints(endpoints: Iterable[str | Iterable[str]]) -> list[str]:
    """Flatten the ``endpoints`` arguments of a client, each a URL or a list of URLs.

    Raises:
        TypeError: An endpoint is not a string.
        ValueError: A list is empty; falling back to the default could reach the wrong cluster.

    """
    urls: list[str] = []
    for one in endpoints:
        several = [one] if isinstance(one, str | bytes) or not isinstance(one, Iterable) else [*one]
        if not several:
            raise ValueError("endpoints: the list is empty")
        for url in several:
            if not isinstance(url, str):
                raise make_type_error("endpoints", "URLs as strings", url)
            urls.append(url)
    return urls


def validate_resources(resources: Iterable[str]) -> tuple[str, ...]:
    """Validate a ``resources`` argument, and return its lock names.

    Raises:
        TypeError: The argument is not a list of strings.

    """
    if isinstance(resources, str):
        raise TypeError("resources: must be a list of names, not one name")
    if not isinstance(resources, Iterable):
        raise make_type_error("resources", "a list of names", resources)
    names = tuple(resources)
    for name in names:
        if not isinstance(name, str):
            raise make_type_error("resources", "strings", name)
        warn_if_suspicious_lock_name(name)
    return names


def normalise_reason(reason: object) -> str | None:
    """Normalise a reason to one line of limited length; return None if it is empty.

    A reason is only informational, so its content must never make a job fail.
    """
    if reason is None:
        return None
    text = reason.decode(errors="replace") if isinstance(reason, bytes) else str(reason)
    if not text.isprintable():
        # Arguments and variables in another encoding have surrogates, which JSON can't carry.
        whole = text.encode("utf-16", "surrogatepass").decode("utf-16", "replace")
        text = " ".join(whole.translate(_CONTROL_TO_SPACE).split())
    text = text.strip()
    if len(text) > NAME_CHARS_MAX:
        return f"{text[: NAME_CHARS_MAX - 1].rstrip()}…"
    return text or None


class ReleaseOptions(TypedDict, total=False):
    """The outcome of the work done under a lock. The cluster records it in the lock's history."""

    failed: bool
    """True is shorthand for ``outcome="failed"``."""
    outcome: Literal["succeeded", "failed"] | None
    """The outcome of the work. Only ``succeeded`` records a label or a due time as done. If the
    lock's policy has ``failed_runs_count=False``, the next grant after a ``failed`` hold does not
    have to wait for the policy's ``min_gap``."""
    exit_code: int | None
    """The exit code of the work; as in ``subprocess``, a negative code means that the signal with
    that number killed the work. Without an ``outcome``, 0 means ``succeeded``, and any other code
    means ``failed``."""
    signal: str | int | None
    """The signal that killed the work, such as ``"SIGTERM"``. If you pass a signal without an
    ``outcome``, the outcome is ``failed``."""
    failure: str | bytes | None
    """A text that says why the work failed, for a lock with a schedule or a label. The client sends
    the last 1,024 bytes, and masks Gorilla's tokens and any passwords in URLs. If no other option
    gives the outcome, this text makes it ``failed``. If the outcome is ``succeeded``, the text is
    ignored."""
    started: bool
    """False if the work never began, so that this run does not count as one of the ``attempts``."""


def build_release_query(options: ReleaseOptions) -> dict[str, str | int | bool | None]:
    """Return the query parameters of a lock release; older nodes read only ``failed``.

    Raises:
        TypeError: An option is unknown, or has the wrong type.
        ValueError: A value is invalid; the message names it.

    """
    if not options:
        return {}
    if unknown := options.keys() - ReleaseOptions.__optional_keys__:
        raise TypeError(f"unknown options of a release: {', '.join(sorted(unknown))}")
    outcome = _validate_outcome(options)
    failure = options["failure"] if "failure" in options else None  # noqa: SIM401  no call on the hot path
    if failure is not None and not isinstance(failure, str | bytes):
        raise make_type_error("failure", "a string or bytes", failure)
    code, signal = options.get("exit_code"), options.get("signal")
    outcome, query = _resolve_outcome(outcome, code, signal, has_failure=failure is not None)
    if "started" in options and options["started"] is False:
        if outcome == SUCCEEDED:
            raise ValueError("started: can't be False if the work has succeeded")
        query["started"] = False
    if failure and outcome == FAILED:
        from gorilla.wire.failure_text import clean_failure_text  # noqa: PLC0415  not for a success

        query[FAILURE_PARAMETER] = clean_failure_text(failure)
    return query


def _validate_outcome(options: ReleaseOptions) -> str | None:
    """Return the outcome that ``outcome`` or ``failed`` states, if any."""
    outcome = options.get("outcome")
    if outcome not in (None, SUCCEEDED, FAILED):
        raise ValueError(f"outcome: must be {SUCCEEDED!r} or {FAILED!r}")
    if not options.get("failed"):
        return outcome
    if outcome == SUCCEEDED:
        raise ValueError(f"outcome: can't be {SUCCEEDED!r} with failed=True")
    return FAILED


def _resolve_outcome(
    stated: str | None, code: int | None, signal: str | int | None, *, has_failure: bool
) -> tuple[str | None, dict[str, str | int | bool | None]]:
    """Return the outcome and its query parameters; an exit status or a failure text implies one."""
    if code is None and signal is None:
        outcome = stated or (FAILED if has_failure else None)
        return outcome, {"failed": True} if outcome == FAILED else {"outcome": outcome}
    code, signal = _validate_exit_status(code, signal)
    outcome = stated or (FAILED if code or signal else SUCCEEDED)
    failed = outcome == FAILED or None
    return outcome, {"failed": failed, "outcome": outcome, "exitCode": code, "signal": signal}


def _validate_exit_status(
    code: int | None, signal: str | int | None
) -> tuple[int | None, str | None]:
    """Validate an exit code and signal locally: a refused release would leave the lock held."""
    if type(code) is int and code == 0 and signal is None:
        return 0, None
    from signal import Signals  # noqa: PLC0415  only few releases need these

    from gorilla.wire.results import EXIT_CODE_MAX, validate_signal_name  # noqa: PLC0415

    if isinstance(code, bool) or not isinstance(code, int | None):
        raise make_type_error("exit_code", "an integer", code)
    if not isinstance(signal, str | int | None):
        raise make_type_error("signal", "a name or a number", signal)
    if code is not None and code < 0:
        signal = signal or -code
        code = None
    if code is not None and code > EXIT_CODE_MAX:
        raise ValueError(f"exit_code: must be at most {EXIT_CODE_MAX}")
    if isinstance(signal, int):
        signal = {one.value: one.name for one in Signals}.get(signal, f"SIG{signal}")
    try:
        return code and int(code), None if signal is None else validate_signal_name(signal)
    except ValueError as error:
        raise ValueError(f"signal: {error}") from None


class HistoryQuery(TypedDict, total=False):
    """History filters; a filter that is omitted or None matches every entry.

    A time is a string like ``2025-05-04T10:11:12``, in UTC unless it has an offset, or a
    ``datetime`` with a time zone.
    """

    resource: str | None
    """The lock's name."""
    owner: str | None
    """The owner that held the lock, or waited for it."""
    prefix: str | None
    """Prefix of the locks' names."""
    at: TimeArgument | None
    """Only entries that were in progress at this time."""
    since: TimeArgument | None
    """Only entries that had not ended before this time."""
    until: TimeArgument | None
    """Only entries that had begun by this time."""
    ended: str | None
    """``no`` selects entries that are still in progress, and ``yes`` those that have ended. The
    other values select how a hold ended: ``released``, ``expired``, ``forced`` (force-released),
    ``session`` (its session ended) or ``unknown`` (the history is missing the events of that
    time)."""
    outcome: str | None
    """Only holds released with this outcome: ``succeeded`` or ``failed``."""
    kind: str | None
    """The kind of entry: ``hold`` (the default), or ``wait`` for waits that ended without the
    lock."""


def format_time_argument(name: str, moment: TimeArgument | None) -> str | None:
    """Format a time for the API; ``name`` is the argument's name, for the error message.

    Raises:
        ValueError: The ``datetime`` has no time zone.

    """
    if not isinstance(moment, datetime):
        return moment
    if moment.tzinfo is None:
        raise ValueError(f"{name}: a datetime must have a time zone")
    return moment.isoformat()


class Rules(TypedDict, total=False):
    """The rules of a policy; an omitted or None rule does not apply. Durations are in seconds."""

    max_timeout: float | timedelta | None
    """Maximum timeout; a longer timeout is reduced to this value."""
    max_lifetime: float | timedelta | None
    """Maximum total duration of a hold, counted from its grant, including all extensions."""
    max_wait: float | timedelta | None
    """The longest time that one HTTP request waits for a lock. This does not limit the ``wait`` of
    ``client.lock``, which sends further requests until its own wait is over."""
    max_holders: int | None
    """How many owners may hold a lock at once."""
    limit: int | None
    """The limit of the counted locks, which replaces every requested ``limit`` of 2 or more."""
    min_gap: float | timedelta | None
    """Minimum time between two consecutive grants of a lock."""
    failed_runs_count: bool | None
    """Whether ``min_gap`` also applies after a hold that was released with the outcome ``failed``;
    True by default."""
    owners: Sequence[str] | None
    """The owners that may acquire the locks: names, or prefixes of names followed by ``*``."""
    reuse: bool | None
    """If False, every request is treated as if it had ``reuse=False``."""
    lock_delay: float | timedelta | None
    """Delay before the next grant after a hold expired or was force-released; at most an hour."""


class ChangeOptions(TypedDict, total=False):
    """Options of a membership or leadership change."""

    dry_run: bool
    """Change nothing; only report what would be done, or why the change would be refused."""
    force: bool
    """Skip the checks that members are up and have caught up. A forced change can leave the cluster
    without a quorum."""
    timeout: float | timedelta | None
    """How long to wait for the change to complete (seconds); 30 by default."""


class Grant(TypedDict, total=False):
    """A set of permissions, and the locks and owners that they apply to."""

    may: Required[Sequence[str]]
    """The permissions: any of ``look``, ``lock``, ``break`` and ``operate``. ``look`` is read
    access, and each of the other three includes it."""
    prefixes: Sequence[str]
    """The permissions apply to locks whose names begin with one of these prefixes; by default to
    all locks."""
    owners: Sequence[str]
    """The owner names under which locks may be acquired: names, or prefixes followed by ``*``. By
    default any name."""


keep_old_names(__name__)
