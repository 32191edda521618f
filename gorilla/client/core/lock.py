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
from gorilla.client.calls.call import convert_date_subclass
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
    """Options of a lock. Only ``timeout`` is required, and in a session it is optional too."""

    timeout: float | timedelta | None
    """Time from the last extension until the lock expires (seconds). In a session, you can omit it:
    the lock then lasts as long as the session."""
    wait: float | timedelta | None
    """How many seconds to wait for the lock. Waiters get the lock in the order of their arrival. 0
    means not to wait, and None means to wait indefinitely. The default is 0, or None if
    ``schedule``, ``once_for`` or ``once_per`` is set."""
    mode: str
    """The lock mode: ``exclusive`` (the default) or ``shared``."""
    limit: int | None
    """How many owners may hold the lock at once. All owners must give the same limit, unless a
    policy sets it."""
    owner: str | None
    """The name of the holder. By default, the client generates a name for each thread or task,
    and generates a new one whenever that thread or task acquires a lock while it holds no
    other. Locks in a session use the session's owner. The cluster treats requests with the same
    owner as one holder, and grants the lock to all of them. So programs that must exclude each
    other need different owners, or ``reuse=False``."""
    reuse: bool | None
    """What happens if another client or program already holds the lock under the same owner name.
    With True, this request takes over that hold. With False, the request waits or is refused, as
    if another owner held the lock. By default, the request takes over the hold, and the client
    logs a warning. Threads or tasks that use the same client never take over each other's
    holds."""
    metadata: Any
    """Data that others can read: any JSON value of at most 4 KiB."""
    reason: str | None
    """Human-readable reason for holding the lock, which waiters see. It is joined into one line,
    and truncated to 255 characters."""
    once_for: str | None
    """A label that names work to be done only once, such as a date. When the ``with`` block exits
    without an exception, the cluster records the label as done. Later requests with that label
    raise :class:`AlreadyDone`. If you also set ``owner`` or use a session, ``reuse`` defaults to
    False."""
    schedule: str | None
    """The cron expression by which the job is started, such as ``"0 22 * * *"`` or ``"@daily"``.
    Each time that matches the expression is a due time. A start belongs to the latest due time at
    or before it. That due time serves as the ``once_for`` label, so the work succeeds only once per
    due time. If a due time passes without a run, the cluster reports the job as missed. To set the
    time zone, you can begin the expression with a prefix like ``CRON_TZ=Europe/Berlin``."""
    description: str | None
    """What the job does, as shown on the web page, by ``gorilla job show`` and in notifications. It
    applies only to a lock with a schedule or a label. The text is joined into one line, and
    truncated to 200 characters. The job retains its latest description, and ``""`` removes it.
    Every start also sends the user's name and the machine's name, which is ``GORILLA_MACHINE`` or
    else the host name."""
    grace: str | float | timedelta | None
    """How long after a due time the cluster waits for a run before it reports the job as missed.
    The default is an hour, or half the time to the next due time if that is less."""
    started_at: datetime | None
    """The time that decides which due time of ``schedule``, or which period of ``once_per``, the
    run belongs to. It must have a time zone. The default is the current time at each acquire. Pass
    a past time to repeat a failed run. With this option, the cluster never warns that the start is
    far from its due time ("off schedule")."""
    skip_overdue: bool | None
    """Whether to stop waiting for the lock, and raise :class:`Overdue`, when the next due time of
    ``schedule`` comes. This keeps waiting starts from piling up while a run hangs or the cluster is
    down. False by default."""
    attempts: int | None
    """How often the job may run for one due time, from 1 to 10; by default there is no limit. If
    that many runs have started and none has succeeded, further requests for that due time raise
    :class:`AttemptsExhausted`."""
    once_per: str | float | timedelta | None
    """Do the work only once in each period of this length, such as ``"1d"`` or ``"15m"``. The
    period in which the lock is requested serves as the ``once_for`` label. The length must divide a
    day evenly, or be a whole number of days."""
    time_zone: str | tzinfo | None
    """The time zone of ``schedule`` or ``once_per``, such as ``"Europe/Berlin"``; by default this
    machine's."""
    failure_message: bool
    """If the lock has a schedule or a label and its ``with`` block raises an exception, the client
    sends the exception's type to the cluster as the cause of the failure. With True, it also sends
    the exception's message, which may contain secrets."""
    session: SessionBase | None
    """The session in which the lock is held."""
    extend: bool
    """Whether to extend the lock in the background; True by default."""
    max_lifetime: float | timedelta | None
    """Maximum total time for which the lock is extended (seconds); after that, the lock is lost.
    The first ``timeout``, and that of your own ``extend()``, always count in full."""
    on_lost: OnLost | None
    """A function that is called once, with the :class:`LockLost` error, if the lock is lost. It
    runs in a background thread or task of the client, or in your own if one of your calls detects
    the loss. A slow callback does not delay the extension of other locks. Exceptions from the
    callback are logged."""
    on_extended: OnExtended | None
    """A function that is called with the held lock after every extension. It runs in a background
    thread or task of the client, or in your own if you called ``extend()``. The callback may
    release the lock. A slow callback does not delay extensions. Exceptions from the callback are
    logged."""


class AsyncLockOptions(LockOptions, total=False):
    """Options of a lock of an ``AsyncClient``."""

    cancel_on_lost: bool
    """Whether to cancel the task that runs the ``async with`` block when the lock is lost. The
    block then raises :class:`LockLost`."""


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


def _convert_name(value: object) -> object:
    """Convert a value as JSON does, or return None; programs often use UUIDs and dates as names."""
    try:
        return to_builtins(value, enc_hook=convert_date_subclass)
    except TypeError:
        return None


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
            given[name] = _convert_name(value) if kinds is str else None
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
        """Return whether the lock was acquired through this object and is still held.

        This sends no request to the cluster. To see whether somebody else holds the lock, use
        ``client.show``.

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
        if session is not None and session._registry is not registry:
            session._hold.is_disclosed = True  # its own client does not know of this hold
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

    def _refuse_wait_for_own_hold(
        self, acquisition: PendingAcquisition, error: AlreadyHeld, *, can_share: bool
    ) -> None:
        """Raise ``error`` if the hold that is in the way can't end before this call does.

        ``can_share`` says that the request needn't wait for a hold that admits other holders.
        """
        registry, keys = acquisition.registry, acquisition.keys
        choices = [frozenset({key}) for key in keys] if self._spec.is_any else [keys]
        if all(map(registry.is_inside_block, choices)):
            raise error

        def is_own_obstacle(held: HoldBase) -> bool:
            is_own = held._caller == acquisition.caller.number and not held._is_lost_or_released
            return is_own and (held._is_exclusive or not can_share)

        if self._spec.wait_s is not None or not registry.owners.would_block_event_loop():
            return
        obstacles = [list(filter(is_own_obstacle, registry.find_holds(one))) for one in choices]
        if all(any(held._has_open_block for held in holds) for holds in obstacles):
            error._remedy = "a wait would block this thread's event loop for ever; use AsyncClient"
            raise error
        if all(obstacles):  # the program may have handed the hold to another thread
            log.warning(
                "this thread waits for %r, which it has acquired itself: its event loop is blocked "
                "until another thread releases that hold; use AsyncClient",
                error.resource,
            )

    async def _reserve_for_generated_owner(self, acquisition: PendingAcquisition) -> str:
        """Reserve the locks, and return the owner name; a new name queues behind the caller.

        A thread or task may serve several requests, and begin one in the middle of another.
        """
        owner = acquisition.identity
        try:
            await self._reserve_in_registry(acquisition, owner)
        except AlreadyHeld as error:
            if self._spec.is_exclusive and self._spec.wait_s == 0:
                raise
            can_share = not self._spec.is_exclusive
            self._refuse_wait_for_own_hold(acquisition, error, can_share=can_share)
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
            self._refuse_wait_for_own_hold(acquisition, error, can_share=False)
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
