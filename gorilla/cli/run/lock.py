"""Acquires and releases the lock of ``gorilla run``, with or without a session of its own."""

import contextlib
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from gorilla.cli.failures import CommandError, Exit, explained
from gorilla.cli.run.plan import timing_of
from gorilla.cli.run.wrapper import Lease
from gorilla.cli.terminal.notices import WaitNews, is_lowered, rule_of
from gorilla.cli.terminal.output import Output
from gorilla.cli.terminal.times import duration
from gorilla.client.core.lock import LockOptions, parse_options
from gorilla.client.core.owners import instance_of
from gorilla.client.errors import (
    CoolingDown,
    GorillaError,
    LockHeld,
    LockLost,
    OutcomeUnknown,
    RequestRefused,
    Unavailable,
)
from gorilla.client.outer_holds import (
    VARIABLE,
    OuterHold,
    holds_of,
    outer_holds,
    refuse_endless,
    with_inner,
)

if TYPE_CHECKING:
    from gorilla.client import Client
    from gorilla.client._sync.factory import HeldSession
    from gorilla.client._sync.locks import HeldLock

FRESH_SHARE: Final = 0.9
FRESH_S: Final = 10.0
"""A lease is extended before the command starts if less than this share of it is left, or if more
than this time of it has passed (seconds)."""

AGAIN_S: Final = 1.0
"""Pause before another attempt to open a session (seconds)."""

LONG_S: Final = 10 * 365 * 24 * 3_600.0
"""A wait without limit, which still ends if the cluster can't be reached (seconds)."""

OnLost = Callable[[LockLost], object]


@dataclass(frozen=True, slots=True, kw_only=True)
class LockRequest:
    """A requested lock with its conditions.

    Attributes:
        resource: The name of the lock.
        timeout_s: The length of its lease.
        wait_s: The longest time in the queue; None for no limit.
        outlives_outages: Whether to keep trying while no node can be reached.
        owner: The owner of the hold.
        in_session: Whether to acquire the lock in a session of its own.
        kill_after_s: Time between SIGTERM and SIGKILL; None to derive it from the lease.
        is_quiet: Whether not to report who is in the way.

    """

    resource: str
    timeout_s: float
    wait_s: float | None
    outlives_outages: bool = False
    owner: str
    in_session: bool = False
    mode: str
    limit: int | None = None
    reason: str | None = None
    kill_after_s: float | None = None
    is_quiet: bool = False

    def lease(self) -> Lease:
        """Return the lease with its timing.

        Raises:
            CommandError: The lease is too short.

        """
        try:
            return Lease(self.timeout_s, timing_of(self.timeout_s, self.kill_after_s))
        except ValueError as error:
            raise CommandError(f"--timeout: {error}.") from error

    def options(self, wait_s: float | None, on_lost: OnLost) -> LockOptions:
        """Return the options for the client."""
        return LockOptions(
            timeout=None if self.in_session else self.timeout_s,
            wait=wait_s,
            mode=self.mode,
            limit=self.limit,
            owner=self.owner,
            reason=self.reason,
            on_lost=on_lost,
        )


class AcquiredLock:
    """A lock that is held, with its session if it has one."""

    def __init__(
        self, held: "HeldLock", session: "HeldSession | None", wish: LockRequest, session_s: float
    ) -> None:
        """Wrap an acquired lock; call :meth:`freshen` to adapt its lease.

        Args:
            held: The acquired lock.
            session: The session of the lock, if it has one.
            wish: The request.
            session_s: The time that the session lasts after each heartbeat.

        """
        self._held = held
        self._session = session
        self._session_s = session_s
        self._fencing_token = held.fencing_token
        self.lease = wish.lease()
        self._wish = wish

    @property
    def lost(self) -> LockLost | None:
        """The reason why the lock is lost, if it is."""
        return self._held.lost

    @property
    def trouble(self) -> Exception | None:
        """Why the lock could not be extended lately; None: nothing is wrong."""
        return (self._session or self._held).trouble

    @property
    def fencing_token(self) -> int:
        """The fencing token of the grant."""
        return self._fencing_token

    def remaining(self) -> float:
        """Return for how many more seconds the lock is certainly held. Raises LockLost."""
        return self._held.remaining()

    def freshen(self) -> None:
        """Extend the lease if part of it has passed, and adapt the timing to its granted length.

        Raises:
            GorillaError: The lock could not be extended, or is lost.
            CommandError: The cluster allows only leases that are too short for the request.

        """
        if self._session is None and self._is_short(self.remaining()):
            self._held.extend()
        # A session is kept alive while its lock is waited for, so its initial length counts.
        granted_s = self.remaining() if self._session is None else self._session_s
        if self._is_short(granted_s):
            try:
                self.lease = replace(self._wish, timeout_s=granted_s).lease()
            except CommandError as error:
                message = (
                    f"The cluster grants this lock for only {granted_s:.0f} s at a time, which is "
                    "too short to end a command in time."
                )
                raise CommandError(message, Exit.REFUSED) from error

    def _is_short(self, seconds: float) -> bool:
        wanted_s = self._wish.timeout_s
        return seconds < max(FRESH_SHARE * wanted_s, wanted_s - FRESH_S)

    def release(self, *, failed: bool = False) -> None:
        """Release the lock and end its session; ``failed`` says that the command has failed.

        Raises:
            LockLost: The lock was lost before.
            GorillaError: The release has failed, or its outcome is unknown.

        """
        try:
            self._held.release(failed=failed)
        except GorillaError:
            with contextlib.suppress(GorillaError):  # the first error is the one that is reported
                self._end_session()
            raise
        self._end_session()

    def _end_session(self) -> None:
        if self._session is not None:
            self._session.end()

    def facts(self, *, with_token: bool) -> dict[str, str]:
        """Return the variables about the lock for the command's environment. Raises LockLost."""
        facts = {
            "GORILLA_LOCK_RESOURCE": self._held.resource,
            "GORILLA_LOCK_OWNER": self._held.owner,
            "GORILLA_FENCING_TOKEN": str(self.fencing_token),
            VARIABLE: with_inner(outer_holds(), self._as_outer()),
        }
        if self._session is not None:
            facts["GORILLA_SESSION"] = self._session.id
        if with_token:
            facts["GORILLA_LOCK_TOKEN"] = self._held.token
        return facts

    def _as_outer(self) -> OuterHold:
        """Return this hold as an outer hold of the processes below."""
        return OuterHold(
            resource=self._held.resource,
            owner=self._held.owner,
            fencing_token=self.fencing_token,
            granted_at=self._held.granted_at,
        )


class Acquirer:
    """Acquires the lock in its own thread; another thread may give up the wait."""

    def __init__(self, client: "Client", wish: LockRequest, on_lost: OnLost, out: Output) -> None:
        """Prepare; nothing is requested yet.

        Args:
            client: The client for the requests.
            wish: The requested lock.
            on_lost: Called when the lock is lost.
            out: The output for messages on who is in the way, and on what differs from the request.

        """
        self._client = client
        self._wish = wish
        self._on_lost = on_lost
        self._out = out
        self._session: HeldSession | None = None
        self._session_s = 0.0
        self._over = threading.Event()
        self._instance = ""
        """That of the thread that asks: under a policy without reuse, only it finds its hold."""

    def take(self) -> AcquiredLock:
        """Acquire the lock, and wait for it as long as requested.

        Raises:
            GorillaError: The lock can't be acquired.
            CommandError: The cluster allows only leases that are too short.
            HeldOutside: It is held around this program, so the wait would never end.

        """
        wish = self._wish
        self._instance = instance_of(self._client._registry.owners.current())  # noqa: SLF001  it is not public
        if wish.in_session:
            self._session = self._opened()
            self._session_s = self._session.remaining()
        try:
            return self._fresh(self._waited())
        except BaseException as error:
            self._end_session()
            if isinstance(error, OutcomeUnknown) and not wish.in_session:
                self._out.say(
                    f"If {wish.resource!r} was granted to this run after all, nobody else can get "
                    f"it for up to {wish.timeout_s:g} s."
                )
            raise

    def give_up(self, anew: "Callable[[], Client]") -> bool:
        """End the wait, and release what may have been granted meanwhile.

        Args:
            anew: Creates another client, because the waiting one hangs up.

        Returns:
            Whether it is certain that nothing is held.

        """
        self._over.set()
        if self._wish.in_session:
            return self._end_session()
        self._client.hang_up()
        wish = self._wish
        options = LockOptions(timeout=wish.timeout_s, mode=wish.mode, limit=wish.limit)
        call = parse_options((wish.resource,), options)[0].call(wish.owner, self._instance)
        try:
            client = anew()
            lock = client._value(call)  # noqa: SLF001  only this names an instance
            client.release(wish.resource, lock.token, failed=True)
        except RequestRefused:
            return True
        except GorillaError:
            return False
        return True

    def _fresh(self, held: "HeldLock") -> AcquiredLock:
        grip = AcquiredLock(held, self._session, self._wish, self._session_s)
        try:
            grip.freshen()
        except BaseException:
            with contextlib.suppress(GorillaError):  # the first error is the one that is reported
                held.release(failed=True)
            raise
        self._tell_if_lowered(grip.lease.timeout_s)
        return grip

    def _tell_if_lowered(self, given_s: float) -> None:
        """Warn if the lock outlives its last extension by less time than requested."""
        wish = self._wish
        if is_lowered(wish.timeout_s, given_s):
            rule = rule_of(self._client, wish.resource, given_s)
            self._out.warn(
                f"{wish.resource!r} is held for {duration(given_s)} after each extension, not "
                f"{duration(wish.timeout_s)}: {rule}."
            )

    def _opened(self) -> "HeldSession":
        wish = self._wish
        wanted = self._client.session(wish.timeout_s, owner=wish.owner, on_lost=self._on_lost)
        while True:
            try:
                return wanted.open()
            except (Unavailable, OutcomeUnknown):
                if not wish.outlives_outages:
                    raise
                self._over.wait(AGAIN_S)

    def _waited(self) -> "HeldLock":
        wish = self._wish
        around = holds_of([wish.resource], outer_holds())
        if wish.wait_s == 0:
            return self._acquire(0)
        # First without a wait, to report soon if there is no cluster, or who is in the way.
        while around or not wish.outlives_outages:
            try:
                return self._acquire(0)
            except (LockHeld, CoolingDown) as error:
                self._refuse_endless(around)
                until = "" if wish.wait_s is None else f" up to {wish.wait_s:g} s"
                if not wish.is_quiet:
                    self._out.remark(f"Waiting{until}. {explained(error).sentence}")
                break
            except (Unavailable, OutcomeUnknown):
                if not wish.outlives_outages:
                    raise
                self._over.wait(AGAIN_S)
        wait_s = LONG_S if wish.wait_s is None and not wish.outlives_outages else wish.wait_s
        if wish.is_quiet:
            return self._acquire(wait_s)
        changes = wish.outlives_outages
        with WaitNews(self._client, self._out, [wish.resource], wish.owner, only_changes=changes):
            return self._acquire(wait_s)

    def _refuse_endless(self, around: Sequence[OuterHold]) -> None:
        """Refuse to wait for a lock that is held until this program ends."""
        if around:
            refuse_endless(around, self._client.show(self._wish.resource), self._wish.mode)

    def _acquire(self, wait_s: float | None) -> "HeldLock":
        maker = self._client if self._session is None else self._session
        return maker.lock(
            self._wish.resource, **self._wish.options(wait_s, self._on_lost)
        ).acquire()

    def _end_session(self) -> bool:
        if self._session is not None:
            try:
                self._session.end()
            except LockLost:
                return True
            except GorillaError:
                return False
        return True
