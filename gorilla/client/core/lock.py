"""The base class of ``Lock`` and ``AsyncLock``: parses the options, and chooses the owner."""

from abc import abstractmethod
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime, timedelta, tzinfo
from math import inf
from typing import Any, Final, NoReturn, TypedDict, TypeVar

from msgspec import to_builtins
from msgspec.structs import replace
from typing_extensions import override

from gorilla import keep_old_names
from gorilla.client.calls.options import normalise_reason, pop_recurrence_options
from gorilla.client.core.acquire import LockAcquirer, LockSpec, PendingAcquisition
from gorilla.client.core.cleanup import lock_keys
from gorilla.client.core.extension import HoldExtender
from gorilla.client.core.hold import HoldBase, HoldCallbacks, HoldRegistry, OnExtended, OnLost
from gorilla.client.core.holder import HoldContextManagerBase, RuntimeBinding
from gorilla.client.core.owners import OwnerNameGenerator, extract_instance_id
from gorilla.client.core.retry import Requester
from gorilla.client.core.runtime import RuntimeProvider
from gorilla.client.core.session import SessionBase
from gorilla.client.errors import AlreadyHeld, ForkedError, make_type_error
from gorilla.client.log import log
from gorilla.wire.lock_requests import EXCLUSIVE, SHARED, AcquireBody
from gorilla.wire.names import ELECTION_LOCK_PREFIX, to_nfc

H = TypeVar("H", bound=HoldBase)

RESERVATION_RETRY_INTERVAL_S: Final = 0.05
"""Seconds between retries while this client already holds the lock under the same owner name."""


class LockOptions(TypedDict, total=False):
    """Options of a lock; all are optional, except for ``timeout`` outside of a session."""

    timeout: float | timedelta | None
    """Time from the last extension until the lock expires (seconds). Optional in a session: the
    lock then lasts as long as the session."""
    wait: float | timedelta | None
    """How many seconds to wait for the lock, first come, first served. 0 means not to wait, and
    None to wait indefinitely. By default 0, but None with ``schedule``, ``once_for`` or
    ``once_per``."""
    mode: str
    """The lock mode: ``exclusive`` (the default) or ``shared``."""
    limit: int | None
    """How many owners may hold the lock at once; all owners must give the same limit."""
    owner: str | None
    """The owner name. By default, every thread or task has its own, which changes whenever it
    holds nothing, and locks in a session use the session's owner. An owner that requests a lock
    twice gets the same hold, so programs that must exclude each other need different owners, or
    ``reuse=False``."""
    reuse: bool | None
    """Whether to take over a hold of the same owner in another thread, task or program (True), or
    to treat it as another owner's hold (False). By default the hold
    is taken over, but a warning is logged."""
    metadata: Any
    """Data that others can read: any JSON value of at most 4 KiB."""
    reason: str | None
    """Human-readable reason for holding the lock, which waiters see. It is joined into one line,
    and truncated to 255 characters."""
    once_for: str | None
    """A label, such as a date. A block that exits without an exception records the label as done;
    later requests with the label raise :class:`AlreadyDone`. With ``owner`` or in a session, this
    option makes ``reuse`` default to False."""
    schedule: str | None
    """The cron expression by which the job is started, such as ``"0 22 * * *"`` or ``"@daily"``.
    Like ``once_for``, with a label for the latest due time at or before the start. The cluster
    reports a due time without a run as missed. A prefix like ``CRON_TZ=Europe/Berlin`` gives the
    time zone."""
    description: str | None
    """With a schedule or a label: what the job does, for the web page, ``gorilla job show`` and
    notifications. It is joined into one line, and truncated to 200 characters. The job retains its
    latest description, and ``""`` removes it. Every start also names its user and its machine: the
    host name, or the variable ``GORILLA_MACHINE``. Clusters before version 6 ignore all three."""
    grace: str | float | timedelta | None
    """Time after a due time until a job that has not run counts as missed; by default an hour, or
    half the time to the next due time if that is less."""
    started_at: datetime | None
    """The start time that determines the due time or period, with a time zone; by default the time
    of each acquire. Use a past time to repeat a failed run. A start with this option is never
    reported as off schedule."""
    skip_overdue: bool | None
    """Whether to give up with :class:`Overdue` when the next due time of ``schedule`` comes, so
    that starts don't pile up behind a hung run or an outage. False by default."""
    attempts: int | None
    """How many runs of one due time may start, 1 to 10; by default any number. Further requests
    raise :class:`AttemptsExhausted`."""
    once_per: str | float | timedelta | None
    """A period length, such as ``"1d"`` or ``"15m"``: the label names the period in which the lock
    is requested. The length must divide a day, or be whole days."""
    time_zone: str | tzinfo | None
    """The time zone of ``schedule`` or ``once_per``, such as ``"Europe/Berlin"``; by default this
    machine's."""
    failure_message: bool
    """With a schedule or a label, a block that raises an exception reports the exception's type as
    the cause of the failed run. True adds its message, which may contain secrets."""
    session: SessionBase | None
    """The session in which the lock is held."""
    extend: bool
    """Whether to extend the lock in the background; True by default."""
    max_lifetime: float | timedelta | None
    """Maximum total time for which the lock is extended (seconds); after that, the lock is lost."""
    on_lost: OnLost | None
    """Called once with the :class:`LockLost` when the lock is lost, by a thread or task of the
    client or by the caller that detects the loss. The callback delays no other hold, and its
    exceptions are logged."""
    on_extended: OnExtended | None
    """Called with the held lock after every extension, by a thread or task of the client or by the
    caller of ``extend()``. The callback may release the lock and delays no extension; its
    exceptions are logged."""


class AsyncLockOptions(LockOptions, total=False):
    """Options of a lock of an ``AsyncClient``."""

    cancel_on_lost: bool
    """Whether the task that entered the block is cancelled when the lock is lost; the block then
    ends with :class:`LockLost`."""


ELECTION_LEASE_S_DEFAULT: Final = 10.0
"""Default number of seconds from the last extension until an election's leadership expires."""


def election_lock_name(name: str) -> str:
    """Return the name of the lock behind an election.

    Raises:
        ValueError: The name begins with white space, which is invisible when it is displayed.

    """
    if not isinstance(name, str):
        raise make_type_error("name", "a string", name)
    if name[:1].isspace():
        raise ValueError("name: must not begin with white space")
    return ELECTION_LOCK_PREFIX + name


_SECONDS_OPTION_TYPE: Final = ((int, float), "a number of seconds or a timedelta")
_CALLBACK_OPTION_TYPE: Final = (Callable, "a function")
_OPTION_TYPES: Final[dict[str, tuple[Any, str]]] = {
    "timeout": _SECONDS_OPTION_TYPE,
    "wait": _SECONDS_OPTION_TYPE,
    "max_lifetime": _SECONDS_OPTION_TYPE,
    "mode": (str, "a string"),
    "limit": ((int, float), "a number"),
    "owner": (str, "a string"),
    "reuse": (bool, "True, False or None"),
    "failure_message": (bool, "True or False"),
    "once_for": (str, "a string"),
    "session": (SessionBase, "an open session"),
    "on_lost": _CALLBACK_OPTION_TYPE,
    "on_extended": _CALLBACK_OPTION_TYPE,
}
"""The allowed types of each option besides None, and their description for error messages."""


def _validate_options(options: LockOptions | AsyncLockOptions) -> dict[str, Any]:
    """Validate the names and types of ``options``, and return them as a dict."""
    if unknown := options.keys() - AsyncLockOptions.__optional_keys__:
        known = ", ".join(sorted(LockOptions.__optional_keys__))
        raise TypeError(f"unknown options of a lock: {', '.join(sorted(unknown))} (valid: {known})")
    given: dict[str, Any] = dict(options)
    for name, value in options.items():
        kinds, words = _OPTION_TYPES.get(name, (object, ""))
        if value is not None and not isinstance(value, kinds):
            if isinstance(value, timedelta) and _OPTION_TYPES[name] is _SECONDS_OPTION_TYPE:
                given[name] = value.total_seconds()
                continue
            # JSON encodes a UUID or a date as a string, and programs often use those as names.
            given[name] = to_builtins(value, enc_hook=bool) if kinds is str else None
            if not isinstance(given[name], str) or isinstance(value, bytes):
                raise make_type_error(name, words, value)
    return given


def parse_options(
    resources: tuple[str, ...],
    options: LockOptions | AsyncLockOptions,
    within: SessionBase | None = None,
    *,
    is_group: bool = False,
    is_any: bool = False,
) -> tuple[LockSpec, HoldCallbacks, SessionBase | None]:
    """Return the request that ``options`` describe, the program's callbacks, and the session.

    Raises:
        TypeError: An option is unknown, or has the wrong type.
        ValueError: A value is invalid; the message names it.

    """
    given = _validate_options(options)
    recurrence = pop_recurrence_options(given)
    if recurrence is not None:
        given |= recurrence.start().build_fields()
    is_once = recurrence is not None
    callbacks = HoldCallbacks(
        given.pop("on_lost", None),
        given.pop("on_extended", None),
        bool(given.pop("cancel_on_lost", False)),
        given.pop("failure_message", None) is True,
    )
    session: SessionBase | None = given.pop("session", None) or within
    # With a label, wait by default, so that a waiter takes over if the first holder fails.
    wait_s, extends = given.pop("wait", None if is_once else 0.0), given.pop("extend", True)
    max_lifetime_s = given.pop("max_lifetime", None)
    if session is not None and given.get("timeout") is None and max_lifetime_s is not None:
        # Without a timeout, session heartbeats would keep the lock alive for ever. With a timeout,
        # only the lock's own extensions do, and those stop at ``max_lifetime``.
        given["timeout"], extends = max_lifetime_s, True
    reuse, mode = given.pop("reuse", None), given.pop("mode", EXCLUSIVE)
    if mode not in {EXCLUSIVE, SHARED}:
        raise ValueError(f"mode: must be {EXCLUSIVE!r} or {SHARED!r}")
    # All other options are fields of the request. Defaults are not sent: earlier releases would
    # refuse a field that they don't know.
    given["owner"] = given.get("owner") or ""
    given["mode"] = SHARED if mode == SHARED else None
    if is_once:
        reuse = given["reuse"] = _choose_reuse_for_job(given["owner"], session, chosen=reuse)
    elif reuse is False:
        given["reuse"] = False
    given["reason"] = normalise_reason(given.get("reason"))
    given["session"] = None if session is None else session._hold.secret
    spec = LockSpec(
        resources=resources,
        body=AcquireBody(**{name: value for name, value in given.items() if value is not None}),
        is_group=is_group,
        is_any=is_any,
        recurrence=recurrence,
        wait_s=wait_s,
        session=None if session is None else session._hold,
        extends=extends,
        max_lifetime_s=max_lifetime_s,
        accepts_reuse=reuse is True,
    )
    if is_once:
        _require_exclusive_lock(spec, options)
    return spec, callbacks, session


def _choose_reuse_for_job(owner: str, session: SessionBase | None, *, chosen: bool | None) -> bool:
    # Allow reuse only for a generated owner name, which is unique anyway. Without reuse, the
    # cluster would treat the owner's run-once hold as another holder's, and miss a deadlock that
    # involves it.
    is_owner_generated = not owner and session is None
    return is_owner_generated if chosen is None else chosen


def _require_exclusive_lock(spec: LockSpec, options: LockOptions) -> None:
    if spec.is_any or not spec.is_exclusive:
        name = next(one for one in ("schedule", "once_per", "once_for") if options.get(one))
        raise ValueError(f"{name}: needs an exclusive lock, without a limit and not of lock_any")


class LockBase(HoldContextManagerBase[H]):
    """The logic that ``Lock`` and ``AsyncLock`` share: reserve locally, then acquire."""

    def __init__(
        self,
        asker: Requester,
        owners: OwnerNameGenerator,
        registered: HoldRegistry,
        wanted: LockSpec,
        wishes: HoldCallbacks,
        within: SessionBase | None = None,
        runtimes: RuntimeProvider[Any] | None = None,
    ) -> None:
        # The parameter names are those of earlier releases, for compatibility.
        super().__init__(asker, owners, registered, runtimes, is_exclusive=wanted.is_exclusive)
        self._spec = wanted
        self._callbacks = wishes
        self._session = within

    def locked(self) -> bool:
        """Return whether a hold that was acquired through this object is still held.

        This sends no request; ``client.show`` reports the holds of others.

        Raises:
            ForkedError: The hold was acquired before a fork, and belongs to the parent process.

        """
        binding = self._current_binding()
        is_locked = any(not held._is_lost_or_released for held in binding.table.holds())
        is_inherited = binding.is_inherited and any(
            not held._is_lost_or_released for held in binding.earlier
        )
        if (is_inherited and not is_locked) or binding.registry.is_forked:
            raise ForkedError
        return is_locked

    def _caller_number(self) -> int | None:
        """Return the calling task's number; None in the blocking client, which needs none."""
        return None

    @abstractmethod
    def _hold_class(self) -> type[H]:
        """Return the class of the holds that the program gets."""

    @override
    async def _acquire_and_register(self, acquisition: PendingAcquisition) -> H:
        spec, session, registry = self._spec, self._session, acquisition.registry
        if spec.recurrence is not None:
            start = spec.recurrence.start()
            spec = replace(spec, recurrence=start, body=replace(spec.body, **start.build_fields()))
        # All locks of a session use its owner, whichever thread or task acquires them.
        named = spec.body.owner or (None if session is None else session.owner)
        instance = extract_instance_id(acquisition.identity)
        if named is None:
            owner = await self._reserve_for_generated_owner(acquisition)
        else:
            owner = holder = named
            if spec.body.reuse is False:
                # With ``reuse=False``, the cluster treats this request as a separate holder, so the
                # client need not make it wait for other local requests of the same owner.
                instance += "-rival"
                holder = f"{owner} ({instance})"
            spec = await self._reserve_for_named_owner(acquisition, spec, holder)
        if spec.is_any:
            extension = await _acquire_any(acquisition, spec, owner, instance, is_named=bool(named))
        else:
            extension = await LockAcquirer(acquisition, spec, owner, instance).acquire()
        held = self._hold_class()(
            extension, spec, owner, registry.keeper, registry, self._callbacks, acquisition.keys
        )
        if spec.recurrence is not None:
            held._zone = spec.recurrence.zone
        if session is not None:
            session._add_lock(held)  # first, so that ``close()`` finds the block in its session
        await acquisition.register(held)
        return held

    async def _reserve_in_registry(self, acquisition: PendingAcquisition, holder: str) -> None:
        """Reserve the locks in the registry, so that no other call requests them as ``holder``.

        Raises:
            AlreadyHeld: ``holder`` already holds one of the locks, or is requesting it.

        """
        acquisition.keys = lock_keys(self._spec.resources, holder)
        await acquisition.registry.cleanup.wait(acquisition.keys)
        is_any = self._spec.is_any
        acquisition.keys = acquisition.registry.reserve(
            acquisition.keys, acquisition, is_any=is_any
        )

    def _is_inside_block(self, acquisition: PendingAcquisition) -> bool:
        """Return whether a wait would never end: the lock's block can't exit before this call."""
        is_inside = acquisition.registry.is_inside_block
        if self._spec.is_any:
            return all(is_inside(frozenset({key})) for key in acquisition.keys)
        return is_inside(acquisition.keys)

    async def _reserve_for_generated_owner(self, acquisition: PendingAcquisition) -> str:
        """Reserve the locks, and return the owner name; a new name queues behind the caller.

        A thread or task may serve several requests, and begin one in the middle of another.
        """
        owner = acquisition.identity
        try:
            await self._reserve_in_registry(acquisition, owner)
        except AlreadyHeld as error:
            is_hopeless = self._spec.is_exclusive and self._spec.wait_s == 0
            if is_hopeless or self._is_inside_block(acquisition):
                raise
            owner = acquisition.registry.owners.new_name()
            log.debug("%s; it is now requested as %r", error, owner)
            await self._reserve_in_registry(acquisition, owner)
        return owner

    async def _reserve_for_named_owner(
        self, acquisition: PendingAcquisition, spec: LockSpec, holder: str
    ) -> LockSpec:
        """Reserve the locks, and return ``spec`` with the wait that is left after that."""
        try:
            await self._reserve_in_registry(acquisition, holder)
        except AlreadyHeld as error:
            if self._is_inside_block(acquisition):
                raise
            wait_s = await self._reserve_after_local_hold(acquisition, holder, error)
            return replace(spec, wait_s=wait_s)
        return spec

    async def _reserve_after_local_hold(
        self, acquisition: PendingAcquisition, holder: str, error: AlreadyHeld
    ) -> float | None:
        """Reserve the locks once the owner's local hold has ended; return the remaining wait.

        Until then, the cluster would return the existing hold.
        """
        spec, now_s = self._spec, acquisition.requester.now_s
        until_s = inf if spec.wait_s is None else now_s() + spec.wait_s
        while now_s() < until_s:
            await acquisition.requester.pause(min(RESERVATION_RETRY_INTERVAL_S, until_s - now_s()))
            try:
                await self._reserve_in_registry(acquisition, holder)
            except AlreadyHeld:
                continue
            return None if spec.wait_s is None else max(0.0, until_s - now_s())
        raise error


async def _acquire_any(
    acquisition: PendingAcquisition, spec: LockSpec, owner: str, instance: str, *, is_named: bool
) -> HoldExtender:
    """Acquire any one of the reserved locks; this skips locks that the owner already holds.

    The cluster would return such a hold again. With a named owner, another thread or task may
    release one of the skipped locks during the wait.
    """
    [(_, holder), *_] = acquisition.keys
    registry, every_key = acquisition.registry, lock_keys(spec.resources, holder)

    def reserve_more() -> tuple[str, ...]:
        with suppress(AlreadyHeld):
            others = every_key - acquisition.keys
            acquisition.keys |= registry.reserve(others, acquisition, is_any=True)
        return tuple(one for one in spec.resources if (to_nfc(one), holder) in acquisition.keys)

    reserved = replace(spec, resources=reserve_more())
    may_grow = is_named and acquisition.keys != every_key
    acquirer = LockAcquirer(
        acquisition, reserved, owner, instance, reserve_more if may_grow else None
    )
    extension = await acquirer.acquire()
    granted = lock_keys([extension.hold.resource], holder)
    registry.unreserve(acquisition.keys - granted, acquisition)
    acquisition.keys = granted
    return extension


def raise_not_acquired_error(binding: RuntimeBinding[Any]) -> NoReturn:
    if binding.is_inherited:
        raise ForkedError
    raise RuntimeError(
        "this thread or task has acquired nothing through this object: keep the result of "
        "acquire(), and call its release(); a block releases its lock at its end"
    )


keep_old_names(__name__)
