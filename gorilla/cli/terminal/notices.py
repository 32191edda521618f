"""Notices on stderr: no node responds, a lock is being waited for, or a timeout was lowered."""

import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from math import inf
from typing import TYPE_CHECKING, Any, Final, Self

from msgspec import UnsetType
from typing_extensions import override

from gorilla.cli.failures import explain_error
from gorilla.cli.terminal.output import Output
from gorilla.cli.terminal.times import format_timestamp, seconds_between
from gorilla.client import Client
from gorilla.client._sync.keeper import ThreadLeaseKeeper
from gorilla.client.core import wait
from gorilla.client.core.clock import now_s
from gorilla.client.core.ports import run_now
from gorilla.client.errors import ClosedError, GorillaError
from gorilla.text.quantities import format_duration
from gorilla.wire.bodies import LockBody

if TYPE_CHECKING:
    from gorilla.wire.lock_views import ExplanationBody

# -- waiting for a node

NO_RESPONSE_NOTICE_DELAY_S: Final = 1.0
"""Seconds without a response after which the notice appears."""


_LAZY_MODULES: Final = (
    "gorilla.client._sync.areas",
    "gorilla.client.core.events",
    "gorilla.text.prefixes",
    "gorilla.wire.access",
    "gorilla.wire.events",
)
"""What commands need during a wait or a hold, beyond the modules of every client."""


class SlowResponseNoticeClient(Client):
    """A client that prints a notice if its first request gets no response for a while."""

    def __init__(
        self,
        *endpoints: str,
        say: Callable[[str], object],
        output_modules: Sequence[str] = (),
        **options: Any,
    ) -> None:
        """Create the client; ``say`` receives the message, and the output needs the modules."""
        ThreadLeaseKeeper.preloads_at_once = False
        super().__init__(*endpoints, **options)
        self._say = say
        self._requester.endpoints.warn = lambda message: say(f"gorilla: warning: {message}")
        self._is_first_call_over = self.settings.deadline_s <= 2 * NO_RESPONSE_NOTICE_DELAY_S
        self._keeper.more_lazy_modules = (*_LAZY_MODULES, *output_modules)

    @property
    def _keeper(self) -> ThreadLeaseKeeper:
        keeper = self._registry.keeper
        assert isinstance(keeper, ThreadLeaseKeeper)
        return keeper

    def preload_soon(self) -> None:
        """Prepare a command that may run for long: an upgrade may remove its files meanwhile."""
        self._keeper.preload_soon()

    def omit_notice(self) -> None:
        """Print no notice, because cron would mail it although nothing is wrong."""
        self._is_first_call_over = True

    @override
    def _watch(self, wait_s: float) -> AbstractContextManager[object]:
        """Print a notice if the first call is slow, unless that call waits for a lock."""
        return nullcontext() if self._is_first_call_over or wait_s else self._print_notice_if_slow()

    @contextmanager
    def _print_notice_if_slow(self) -> Iterator[None]:
        timer = threading.Timer(NO_RESPONSE_NOTICE_DELAY_S, self._print_no_response_notice)
        timer.daemon = True
        timer.start()
        try:
            yield
        finally:
            self._is_first_call_over = True
            timer.cancel()

    def _print_no_response_notice(self) -> None:
        if not self._is_first_call_over:
            settings = self.settings
            silence = f"no response yet from {', '.join(settings.endpoints)}; trying"
            hold_off = self._requester.endpoints.hold_off
            why = f"{hold_off} Trying" if hold_off else silence
            self._say(f"gorilla: {why} for up to {settings.deadline_s:g} s.")


# -- waiting for a lock

FIRST_LOG_DELAY_S: Final = 0.5
"""Seconds before a wait is first logged; shorter waits are not logged."""

LOG_INTERVAL_S: Final = 60.0

ALTERNATIVES_EXPLAINED_MAX: Final = 3
"""Maximum number of alternative locks (``--or``) whose blockers are logged. All alternatives are
blocked, so a few are enough."""


class LockWaitLogger:
    """Logs why the enclosed block is waiting for locks: at the start, and then once a minute.

    Nothing is logged to a terminal, whose user can run ``lock explain`` in another terminal.
    """

    def __init__(
        self,
        client: Client,
        out: Output,
        resources: Sequence[str],
        owner: str,
        *,
        is_any: bool = False,
        only_changes: bool = False,
    ) -> None:
        """With ``only_changes``, log only when the holder changes, to keep long waits quiet."""
        self.name = (" or " if is_any else ", ").join(resources)
        self._client = client
        self._out = out
        self._resources = resources[:ALTERNATIVES_EXPLAINED_MAX] if is_any else resources
        self._owner = owner
        self._only_changes = only_changes
        self._thread_lock = threading.Lock()
        self._stopped = threading.Event()
        self._began_s = now_s()

    def __enter__(self) -> Self:
        threading.Thread(target=self._run, name="gorilla-wait-log", daemon=True).start()
        return self

    def __exit__(self, *_error: object) -> None:
        with self._thread_lock:
            self._stopped.set()

    def _run(self) -> None:
        pause_s, before = FIRST_LOG_DELAY_S, None
        while not self._stopped.wait(pause_s):
            pause_s = LOG_INTERVAL_S
            try:
                found = [self._client.explain(one, self._owner) for one in self._resources]
            except ClosedError:
                return  # the waiting command gives up
            except GorillaError as error:
                found, why = [], f"The reason is unknown: {explain_error(error).sentence}"
            else:
                why = " ".join(_describe_blocker(one) for one in found if _is_blocked(one))
            if not self._out.is_stderr_redirected:
                return  # on a terminal, the request only checked that a node responds
            holders = [holder.fencing_token for each in found for holder in each.holders]
            if why and not (self._only_changes and holders == before):
                self._log_wait_reason(why)
            before = holders

    def _log_wait_reason(self, reason: str) -> None:
        waited_s = now_s() - self._began_s
        so_far = "" if waited_s < LOG_INTERVAL_S else f", {format_duration(waited_s)} so far"
        with self._thread_lock:
            if not self._stopped.is_set():
                self._out.say(f"gorilla: waiting for {self.name}{so_far}. {reason}")


def refuse_endless_wait(
    client: Client, resources: Sequence[str], mode: str, *, is_any: bool
) -> None:
    """Raise HeldOutside if an enclosing ``gorilla run`` holds a lock that blocks the wait."""
    run_now(wait.refuse_endless_wait(client._requester, resources, mode, is_any=is_any))  # noqa: SLF001  not for programs


def _is_blocked(explanation: "ExplanationBody") -> bool:
    return bool(
        explanation.holders or explanation.ahead or explanation.cooling or explanation.hold_off
    )


def _describe_blocker(explanation: "ExplanationBody") -> str:
    since = (
        f"Held since {format_timestamp(explanation.holders[0].since)} UTC: "
        if explanation.holders
        else ""
    )
    return f"{since}{explanation.sentence}"


# -- timeouts that were lowered

TIMEOUT_TOLERANCE_S: Final = 1.0
TIMEOUT_TOLERANCE_FRACTION: Final = 0.01
"""How much shorter than requested a timeout may seem, through latency and rounding, before it
counts as lowered: in seconds, and as a fraction of the requested timeout."""


TIMESTAMP_TOLERANCE_S: Final = 2.0
"""Tolerance in seconds for timestamps in responses, which are rounded to whole seconds."""


def is_timeout_lowered(requested_s: float, given_s: float) -> bool:
    return requested_s - given_s > min(
        TIMEOUT_TOLERANCE_S, max(0.1, TIMEOUT_TOLERANCE_FRACTION * requested_s)
    )


def warn_if_timeout_lowered(
    client: Client, out: Output, requested_s: float | None, lock: LockBody
) -> None:
    """Warn if the timeout of a lock was lowered when it was acquired or extended."""
    if requested_s is None:
        return
    # In a response replayed for a retry, ``timeout`` is only the remaining time; the timestamps
    # still give the full timeout.
    given_s = max(lock.timeout, seconds_between(lock.updated_at, lock.expire_at))
    if is_timeout_lowered(requested_s, given_s):
        held_s = seconds_between(lock.created_at, lock.updated_at)
        rule = describe_limiting_rule(client, lock.resource, given_s, held_s)
        out.warn(
            f"{lock.resource!r} is held for {format_duration(given_s)}, "
            f"not {format_duration(requested_s)}: {rule}."
        )


def describe_limiting_rule(
    client: Client, resource: str, given_s: float, held_s: float = 0.0
) -> str:
    """Return the rule that lowered the timeout of a lock, as far as it is known.

    ``held_s`` is how long the lock had been held when it received the timeout ``given_s``.
    """
    try:
        policies = client.policies.list(resource).policies
    except GorillaError:
        return "the cluster, or a policy, allows no more"
    for policy in policies:
        if _limit_or_infinity(policy.max_timeout) <= given_s + TIMESTAMP_TOLERANCE_S:
            return f"the policy of {policy.prefix!r} allows no more (--max-timeout)"
        if _limit_or_infinity(policy.max_lifetime) <= held_s + given_s + TIMESTAMP_TOLERANCE_S:
            return f"the policy of {policy.prefix!r} allows no more (--max-lifetime)"
    return "the cluster allows no more (locks.max_timeout_s)"


def _limit_or_infinity(value: float | UnsetType) -> float:
    return inf if isinstance(value, UnsetType) else value
