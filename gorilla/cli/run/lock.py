"""Acquires and releases the lock of ``gorilla run``, optionally within a dedicated session."""

import contextlib
import os
import threading
from collections.abc import Callable
from math import inf
from typing import TYPE_CHECKING, Any, Final, TypedDict, cast

import msgspec

from gorilla.cli.failures import CommandError, ExitCode, explain_error
from gorilla.cli.run.checkpoint_socket import CHECKPOINT_LOCK_VARIABLE, default_checkpoint_lock
from gorilla.cli.run.plan import TerminationTiming, compute_timing
from gorilla.cli.terminal.notices import (
    LockWaitLogger,
    describe_limiting_rule,
    is_timeout_lowered,
    refuse_endless_wait,
)
from gorilla.cli.terminal.output import Output
from gorilla.client import Client, HeldGroup, HeldLock, HeldSession, LockOptions
from gorilla.client.core.clock import now_s
from gorilla.client.core.extension import lock_timeouts
from gorilla.client.core.grant_warnings import grant_length_s
from gorilla.client.core.lock import parse_options
from gorilla.client.core.owners import extract_instance_id
from gorilla.client.core.ports import run_now
from gorilla.client.core.retry import LOCK_WAIT_S_MIN
from gorilla.client.core.wait import (
    NO_WAIT,
    OUTAGE_BACKOFF_S_MAX,
    LongPoll,
    campaign_continues_after,
)
from gorilla.client.errors import (
    CoolingDown,
    GorillaError,
    LockHeld,
    LockLost,
    NotFound,
    OutcomeUnknown,
    RequestRefused,
    Unavailable,
)
from gorilla.client.outer_holds import (
    OUTER_HOLDS_VARIABLE,
    TOKEN_VARIABLE,
    OuterHold,
    encode_outer_holds,
    outer_holds,
)
from gorilla.text.quantities import format_duration
from gorilla.wire.lock_requests import EXCLUSIVE

if TYPE_CHECKING:
    from gorilla.cli.run.outage_messages import OutageMessages
    from gorilla.client.core.start_queue import QueuedStart
    from gorilla.client.recurrence import Recurrence
    from gorilla.wire.sessions import SessionStateBody

DUE_AT_VARIABLE: Final = "GORILLA_DUE_AT"
CHECKPOINT_VARIABLES: Final = (
    "GORILLA_CHECKPOINT",
    "GORILLA_CHECKPOINT_IS_CURRENT",
    "GORILLA_CHECKPOINT_SAVED_AT",
    "GORILLA_CHECKPOINT_SAVED_BY",
)
OPTIONAL_ENVIRONMENT_VARIABLES: Final = (
    *CHECKPOINT_VARIABLES,
    CHECKPOINT_LOCK_VARIABLE,
    DUE_AT_VARIABLE,
    "GORILLA_FENCING_TOKENS",
    TOKEN_VARIABLE,
    "GORILLA_ONCE_FOR",
)
"""Environment variables that not every run sets. A command must not inherit their values from an
enclosing run with another lock."""

FRESH_LEASE_LEFT_FRACTION_MIN: Final = 0.9
FRESH_LEASE_AGE_S_MAX: Final = 10.0
"""A lease is extended before the command starts if less than ``FRESH_LEASE_LEFT_FRACTION_MIN`` of
it is left, or if more than ``FRESH_LEASE_AGE_S_MAX`` seconds of it have passed."""

ACQUIRE_RETRY_S: Final = 1.0
"""Seconds to pause before the acquisition is retried."""


class JobOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The options of ``gorilla run`` or ``gorilla elect``."""

    resource: str
    others: tuple[str, ...] = ()
    """The additional locks given with ``--and`` or ``--or``."""
    is_any: bool = False
    """Whether any one of the locks is enough (``--or``)."""
    once: dict[str, Any] = {}
    """The run-once arguments for the client: a schedule or a label, and the start time."""
    owner: str
    timeout: float
    wait: float | None = None
    """The longest wait for the lock in seconds, or None for no limit."""
    mode: str = EXCLUSIVE
    limit: int | None = None
    reason: str | None = None
    session: bool = False
    """Whether to acquire the lock in a session of its own."""
    outlives_outages: bool = False
    """Whether to keep retrying until the wait times out if the cluster is unavailable at the
    start."""
    is_election: bool = False
    is_line: bool = False
    """Whether the command is a shell with the line of ``-c``."""
    kill_after: float | None = None
    max_runtime: float | None = None
    wait_all: bool = False
    signal_command_only: bool = False
    log: str | None = None
    """The file to which the command's output and errors are appended."""
    failure_text: bool = False
    """Whether a failed run's release says why it failed."""
    skips_when_paused: bool = False
    """Whether a paused job is a skipped start with exit code 0, instead of a conflict."""
    is_mailed: bool = False
    """Whether cron mails this start's output, so that it omits what another start has said."""
    pass_token: bool = False
    quiet: bool = False
    conflict_exit_code: int = ExitCode.CONFLICT

    @property
    def scheduled_start(self) -> "Recurrence | None":
        return self.once.get("schedule")

    @property
    def resources(self) -> tuple[str, ...]:
        return (self.resource, *self.others)

    @property
    def is_group(self) -> bool:
        return bool(self.others) and not self.is_any

    @property
    def name(self) -> str:
        """The lock names for messages, joined by "and" or "or"."""
        return (" or " if self.is_any else " and ").join(self.resources)


class CommandResult(TypedDict, total=False):
    """The command's result, sent with the release; empty if the work may be unfinished."""

    exit_code: int
    signal: str
    failure: str
    started: bool


class UnconfirmedRelease(msgspec.Struct, frozen=True):
    """A release that failed or got no response, with the label that it should have recorded."""

    name: str
    error: GorillaError
    label: str | None = None


class AcquiredLock(msgspec.Struct, frozen=True):
    """A lock that is held, with its session if it has one."""

    held: HeldLock
    session: HeldSession | None
    holds: tuple[OuterHold, ...]
    """The details of each held lock; the command's environment describes the first. They are stored
    here because ``held`` no longer reports them once the lock is lost."""
    timeout_s: float
    """The length of the lease, which the cluster may have lowered."""
    timing: TerminationTiming

    @property
    def extension_error(self) -> Exception | None:
        """The error of the latest failed extension, or None if extensions are succeeding."""
        return (self.session and self.session.trouble) or self.held.trouble

    def save_checkpoint(self, resource: str, value: msgspec.Raw) -> None:
        """Save the checkpoint of one of the held locks; raises the client's errors."""
        if isinstance(self.held, HeldGroup):
            self.held.save_checkpoint(value, resource=resource)
        else:
            self.held.save_checkpoint(value)

    def release(self, result: CommandResult) -> UnconfirmedRelease | None:
        """Release the lock and end its session; return the first step that is not confirmed.

        Raises:
            LockLost: The lock was lost before.

        """
        held, session = self.held, self.session
        try:
            held.release(**result)
        except GorillaError as error:
            _end_session(session)
            if isinstance(error, LockLost):
                raise
            label = held.label if result.get("exit_code") == ExitCode.OK else None
            return UnconfirmedRelease(held.resource, error, label)
        if session is not None:
            try:
                session.end()
            except LockLost:
                raise
            except GorillaError as error:
                return UnconfirmedRelease(session.resource, error)
        return None

    def environment(self, options: JobOptions) -> dict[str, str]:
        """Return the command's environment variables that describe the lock. Raises LockLost."""
        held, holds = self.held, self.holds
        numbers = {hold.resource: hold.fencing_token for hold in holds}
        variables: dict[str, str | None] = {
            "GORILLA_LOCK_RESOURCE": holds[0].resource,
            "GORILLA_LOCK_OWNER": held.owner,
            "GORILLA_FENCING_TOKEN": str(holds[0].fencing_token),
            "GORILLA_FENCING_TOKENS": _to_json(numbers) if options.is_group else None,
            "GORILLA_CHECKPOINT": held.checkpoint_json,
            "GORILLA_CHECKPOINT_IS_CURRENT": "1" if held.checkpoint_is_current else None,
            "GORILLA_CHECKPOINT_SAVED_BY": held.checkpoint_saved_by,
            "GORILLA_CHECKPOINT_SAVED_AT": held.checkpoint_saved_at,
            "GORILLA_ONCE_FOR": held.label,
            DUE_AT_VARIABLE: None if held.due_at is None else held.due_at.isoformat(),
            "GORILLA_SESSION": None if self.session is None else self.session.id,
            OUTER_HOLDS_VARIABLE: encode_outer_holds([*outer_holds(), *holds[:-1]], holds[-1]),
        }
        if not options.once and DUE_AT_VARIABLE in os.environ:
            variables[DUE_AT_VARIABLE] = os.environ[DUE_AT_VARIABLE]
            if options.is_any:
                # Other jobs share these locks, and this job's next attempt may get a different
                # lock, so use the enclosing run's checkpoint.
                variables |= {name: os.environ.get(name) for name in CHECKPOINT_VARIABLES}
                variables[CHECKPOINT_LOCK_VARIABLE] = default_checkpoint_lock()
        if options.pass_token:
            first = held.locks[0] if isinstance(held, HeldGroup) else held
            variables[TOKEN_VARIABLE] = first.token
        return {name: value for name, value in variables.items() if value is not None}


def _to_json(value: object) -> str:
    return msgspec.json.encode(value).decode()


def _to_outer_holds(held_lock: HeldLock) -> tuple[OuterHold, ...]:
    if isinstance(held_lock, HeldGroup):
        found = [(lock.resource, lock.fencing_token, lock.created_at) for lock in held_lock.locks]
    else:
        found = [(held_lock.resource, held_lock.fencing_token, held_lock.granted_at)]
    return tuple(
        OuterHold(resource=resource, owner=held_lock.owner, fencing_token=number, granted_at=at)
        for resource, number, at in found
    )


class JobLockAcquirer:
    """Acquires the lock in a background thread; another thread may abort the wait."""

    def __init__(
        self,
        client: Client,
        options: JobOptions,
        on_lost: Callable[[LockLost], object],
        out: Output,
        outages: "OutageMessages | None" = None,
    ) -> None:
        """Store the arguments; ``out`` receives notices about waits and lowered timeouts.

        With ``outages``, only one start of the job prints about an outage.
        """
        self._client = client
        self._options = options
        self._on_lost = on_lost
        self._out = out
        self._outages = outages
        if outages is not None:
            client._requester.endpoints.may_warn_of_outage = outages.note_outage  # noqa: SLF001  not for programs
        self._session: HeldSession | None = None
        self._has_unended_session = False
        self._aborted = threading.Event()
        self._until_s = inf if options.wait is None else now_s() + options.wait
        self._instance = ""
        """The instance id of the acquiring thread. If a policy forbids an owner to reuse its hold,
        only a request with this id is granted the same hold again."""
        self._queued: QueuedStart | None = None
        if options.scheduled_start is not None and options.wait != 0:
            from gorilla.cli.run.start_directory import queue_start  # noqa: PLC0415 - most runs have no schedule

            start = options.scheduled_start
            self._queued = queue_start(
                client, self._warn_during_outage, options.resource, start, options.wait
            )

    def acquire(self) -> AcquiredLock:
        """Acquire the lock, and wait for it as long as requested.

        Raises:
            GorillaError: The lock can't be acquired.
            CommandError: The cluster allows only leases that are too short.
            HeldOutside: An enclosing run holds the lock, so the wait would never end.

        """
        self._instance = extract_instance_id(self._client._registry.owners.current())  # noqa: SLF001  it is not public
        try:
            lock = self._acquire_through_outages()
        finally:
            self._leave_local_queue()
        if self._outages is not None:
            self._outages.note_service()
        return lock

    def _note_outage(self) -> bool:
        """Record that the cluster does not serve; return whether this start may say so."""
        return self._outages is None or self._outages.note_outage()

    def _warn_during_outage(self, text: str) -> None:
        if self._note_outage():
            self._out.warn(text)

    def _leave_local_queue(self) -> None:
        if self._queued is not None:
            self._queued.leave()

    def _acquire_through_outages(self) -> AcquiredLock:
        unknown: OutcomeUnknown | None = None
        has_warned = False
        while True:
            if self._queued is not None:
                run_now(self._queued.wait_for_older_starts(self._until_s))
            try:
                return self._try_to_acquire()
            except OutcomeUnknown as error:
                failure: GorillaError = error
                unknown = error
            except (Unavailable, LockLost) as error:
                # LockLost too: during an outage, the session or a delayed grant may expire.
                failure = error
            except RequestRefused as error:
                self._pause_campaign_or_raise(error)
                continue
            # Prefer OutcomeUnknown: another error would claim that no attempt had an effect.
            self._give_up_unless_wait_continues(unknown or failure)
            if self._note_outage() and not has_warned:
                self._warn_of_outage(failure)
                has_warned = True
            if self._aborted.wait(ACQUIRE_RETRY_S):
                raise failure

    def _pause_campaign_or_raise(self, error: RequestRefused) -> None:
        """Apply the rule of a candidate's wait to its other requests, as for a new session."""
        if not self._options.is_election:
            raise error
        requester = self._client._requester  # noqa: SLF001  not for programs
        if not campaign_continues_after(requester, error):
            raise error
        requester.endpoints.note_outage(now_s(), str(error))
        if self._aborted.wait(OUTAGE_BACKOFF_S_MAX):
            raise error

    def _give_up_unless_wait_continues(self, error: GorillaError) -> None:
        """Raise ``error`` if no time is left for a retry, or yield to a newer start of the job."""
        options = self._options
        if not options.outlives_outages or now_s() + ACQUIRE_RETRY_S >= self._until_s:
            may_stay_held = not options.session or self._has_unended_session
            if isinstance(error, OutcomeUnknown) and may_stay_held and self._note_outage():
                self._out.say(
                    f"If {options.name!r} was granted to this run after all, nobody else "
                    f"can get it for up to {format_duration(options.timeout)}."
                )
            raise error
        if self._queued is not None:
            self._queued.enter_or_yield(error)

    def _warn_of_outage(self, error: GorillaError) -> None:
        options = self._options
        left = (
            "" if options.wait is None else f", up to {format_duration(self._remaining_wait_s())}"
        )
        self._out.warn(f"still trying to acquire {options.name!r}{left}: {error}")

    def _try_to_acquire(self) -> AcquiredLock:
        options = self._options
        if options.session:
            wanted = self._client.session(
                options.timeout, owner=options.owner, on_lost=self._on_lost
            )
            self._session = wanted.open()
        try:
            return self._refresh_lease_and_plan_timing(self._wait_for_lock())
        except BaseException:
            self._has_unended_session |= not _end_session(self._session)
            raise

    def _remaining_wait_s(self) -> float:
        """Return the remaining wait time, always positive so that the request still queues."""
        return max(LOCK_WAIT_S_MIN, self._until_s - now_s())

    def abort_wait(self, new_client: Callable[[], Client]) -> bool:
        """Abort the wait, leave the queue, and release the lock if it was granted meanwhile.

        Args:
            new_client: Creates another client, because the waiting client is disconnected.

        Returns:
            Whether it is certain that nothing is held.

        """
        self._aborted.set()
        self._leave_local_queue()
        if self._options.session:
            return _end_session(self._session)
        self._client.hang_up()
        options = self._options
        spec, _, _ = parse_options(
            options.resources,
            self._lock_options(0),
            is_group=options.is_group,
            is_any=options.is_any,
        )
        try:
            client = new_client()
            # Between two polls, the cluster reserves the place. Only another wait gives it up.
            poll = LongPoll(LOCK_WAIT_S_MIN) if self._is_in_queue(client) else NO_WAIT
            granted = client._send_call(spec.call(options.owner, self._instance, poll))  # noqa: SLF001  only this names an instance
        except GorillaError as error:
            return isinstance(error, RequestRefused)
        try:
            if options.is_group:
                client.release_group(granted.group, failed=True, started=not options.once)
            else:
                client.release(
                    granted.resource, granted.token, failed=True, started=not options.once
                )
        except GorillaError as error:
            return isinstance(error, NotFound)
        return True

    def _is_in_queue(self, client: Client) -> bool:
        """Return whether the run is listed as a waiter; a needless wait would enter the history."""
        options = self._options
        with contextlib.suppress(RequestRefused):
            waiters = () if options.wait == 0 else client.show(options.resource).waiters
            return any(waiter.owner == options.owner for waiter in waiters)
        return False

    def _refresh_lease_and_plan_timing(self, held_lock: HeldLock) -> AcquiredLock:
        """Compute the signal timing for the granted lease; release the lock if that fails."""
        options = self._options
        try:
            holds = _to_outer_holds(held_lock)
            timeout_s = self._refresh_lease(held_lock)
            timing = _compute_termination_timing(timeout_s, options.kill_after)
        except BaseException:
            with contextlib.suppress(GorillaError):  # the first error is the one that is reported
                held_lock.release(failed=True, started=not options.once)
            raise
        if is_timeout_lowered(options.timeout, timeout_s):
            rule = describe_limiting_rule(self._client, holds[0].resource, timeout_s)
            self._out.warn(
                f"{held_lock.resource!r} is held for {format_duration(timeout_s)} after each "
                f"extension, not {format_duration(options.timeout)}: {rule}."
            )
        if failed := held_lock._granted[0].failed_run:  # noqa: SLF001  only the grant names it
            self._out.warn(
                f"this run is for {held_lock.label!r}, so a later start in that period is skipped. "
                f"The run for {failed.label!r} failed and stays undone: repeat it with --once-for "
                f"{failed.label}. With --schedule, a repeat counts for the right run."
            )
        return AcquiredLock(held_lock, self._session, holds, timeout_s, timing)

    def _refresh_lease(self, held_lock: HeldLock) -> float:
        """Extend the lease if it is no longer fresh, and return its length in seconds."""
        wanted_s = self._options.timeout
        fresh_s = max(FRESH_LEASE_LEFT_FRACTION_MIN * wanted_s, wanted_s - FRESH_LEASE_AGE_S_MAX)
        try:
            if self._session is None:
                granted_s = _refresh_own_lease(held_lock, fresh_s)
            else:
                granted_s = _find_lease_length_in_session(held_lock, self._session)
        except Unavailable as error:  # Unavailable would claim that nothing was done
            detail = f"{held_lock.resource!r} was granted, but could not be extended: {error}"
            raise OutcomeUnknown(detail, error.refusal, error.attempts) from error
        return granted_s if granted_s < fresh_s else wanted_s

    def _wait_for_lock(self) -> HeldLock:
        options = self._options
        if options.wait == 0:
            return self._send_acquire_request(0)
        if not options.is_election:
            # Try without waiting first, to report an unreachable cluster or the current holder
            # early.
            try:
                return self._send_acquire_request(0)
            except (LockHeld, CoolingDown) as error:
                self._leave_local_queue()
                if self._outages is not None:
                    self._outages.note_conflict(error)
                refuse_endless_wait(
                    self._client, options.resources, options.mode, is_any=options.is_any
                )
                until = "" if options.wait is None else f" up to {format_duration(options.wait)}"
                if not options.quiet:
                    self._out.say_on_terminal(f"Waiting{until}. {explain_error(error).sentence}")
        wait_s = None if options.wait is None else self._remaining_wait_s()
        if options.quiet:
            return self._send_acquire_request(wait_s)
        with LockWaitLogger(
            self._client,
            self._out,
            options.resources,
            options.owner,
            is_any=options.is_any,
            only_changes=options.is_election,
        ):
            return self._send_acquire_request(wait_s)

    def _send_acquire_request(self, wait_s: float | None) -> HeldLock:
        options, scope = self._options, self._session or self._client
        if options.is_any:
            return scope.lock_any(options.resources, **self._lock_options(wait_s)).acquire()
        if options.is_group:
            return scope.locks(options.resources, **self._lock_options(wait_s)).acquire()
        return scope.lock(options.resource, **self._lock_options(wait_s)).acquire()

    def _lock_options(self, wait_s: float | None) -> LockOptions:
        options = self._options
        return LockOptions(
            timeout=None if options.session else options.timeout,
            wait=wait_s,
            mode=options.mode,
            limit=options.limit,
            owner=options.owner,
            reason=options.reason,
            on_lost=self._on_lost,
        ) | cast("LockOptions", options.once)


def _refresh_own_lease(held_lock: HeldLock, fresh_s: float) -> float:
    """Extend a lease that has less than ``fresh_s`` left, and return its length in seconds."""
    if held_lock.remaining() < fresh_s:
        held_lock.extend()
        # A slow response may have left too little of the new lease to start the command.
        run_now(held_lock._extend_if_due())  # noqa: SLF001  not for programs
    locks = held_lock._kind.locks  # noqa: SLF001  only the responses name the length
    return max(held_lock.remaining(), min(map(grant_length_s, locks)))


def _find_lease_length_in_session(held_lock: HeldLock, session: HeldSession) -> float:
    """Return the session's ttl, or the lock's remaining seconds if a policy ends it sooner."""
    if held_lock.remaining() < FRESH_LEASE_LEFT_FRACTION_MIN * session.remaining():
        # The session may only have been confirmed later, so compare both in one response.
        sent_s = now_s()
        state = cast("SessionStateBody", run_now(session._fetch_status()))  # noqa: SLF001  not for programs
        held_lock._confirm_lease_from_session(lock_timeouts(state), sent_s)  # noqa: SLF001  not for programs
        held_lock.check()
        left_s = min(lock.timeout for lock in state.locks)
        if left_s < FRESH_LEASE_LEFT_FRACTION_MIN * state.remaining:
            return left_s
    return float(session._kind.body.ttl)  # noqa: SLF001  only the grant names it


def _compute_termination_timing(timeout_s: float, kill_after_s: float | None) -> TerminationTiming:
    try:
        return compute_timing(timeout_s, kill_after_s)
    except ValueError as error:
        message = (
            f"The cluster grants this lock for only {timeout_s:.0f} s at a time, which is too "
            "short to end a command in time."
        )
        raise CommandError(message, ExitCode.REFUSED) from error


def _end_session(session: HeldSession | None) -> bool:
    """End a session, and return whether it certainly holds no locks any more."""
    if session is not None:
        try:
            session.end()
        except LockLost:
            return True
        except GorillaError:
            return False
    return True
