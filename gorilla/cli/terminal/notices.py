"""What a command says while no node answers, while it waits, and if it gets less than requested."""

import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from math import inf
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Self

from msgspec import UnsetType
from typing_extensions import override

from gorilla.cli.failures import explained
from gorilla.cli.terminal.output import Output
from gorilla.cli.terminal.times import between, duration, shown
from gorilla.client import Client
from gorilla.client.core.clock import now_s
from gorilla.client.errors import ClosedError, GorillaError

if TYPE_CHECKING:
    from gorilla.wire.bodies import LockBody
    from gorilla.wire.lock_views import ExplanationBody

SILENT_S: Final = 1.0
"""Time without an answer after which the message appears (seconds)."""


class AnnouncingClient(Client):
    """A client that reports if its first request gets no answer for a while."""

    def __init__(
        self,
        *endpoints: str,
        say: Callable[[str], object],
        **options: Any,  # noqa: ANN401 - of the client
    ) -> None:
        """Create the client; ``say`` receives the message."""
        super().__init__(*endpoints, **options)
        self._say = say
        self._is_over = self.settings.deadline_s <= 2 * SILENT_S

    @override
    @contextmanager
    def _watch(self, wait_s: float) -> Iterator[None]:
        """Watch one call. A call that waits for a lock may take its time."""
        if self._is_over or wait_s:
            yield
            return
        timer = threading.Timer(SILENT_S, self._tell)
        timer.daemon = True
        timer.start()
        try:
            yield
        finally:
            self._is_over = True
            timer.cancel()

    def _tell(self) -> None:
        if not self._is_over:
            settings = self.settings
            self._say(
                f"gorilla: no answer yet from {', '.join(settings.endpoints)}; trying for up to "
                f"{settings.deadline_s:g} s."
            )


# Logs why a command waits: at the beginning, and then once a minute.
#
# At a terminal this is not needed: its user can ask in another one.

BEGIN_S: Final = 0.5
"""Shorter waits are not logged (seconds)."""

AGAIN_S: Final = 60.0


class WaitNews:
    """A block of code that waits for locks, with messages about the wait."""

    def __init__(
        self,
        client: "Client",
        out: Output,
        resources: Sequence[str],
        owner: str,
        *,
        only_changes: bool = False,
    ) -> None:
        """Prepare; nothing is logged yet.

        Args:
            client: The client for the requests.
            out: The output for the messages.
            resources: The names of the locks.
            owner: The owner that waits.
            only_changes: Whether to log only changes of the holders, for candidates of an election:
                they are expected to wait.

        """
        self._client = client
        self._out = out
        self._resources = resources
        self._owner = owner
        self._only_changes = only_changes
        self._guard = threading.Lock()
        self._over = threading.Event()
        self._began_s = now_s()

    def __enter__(self) -> Self:
        """Start the messages."""
        threading.Thread(target=self._run, name="gorilla-tells", daemon=True).start()
        return self

    def __exit__(
        self,
        _kind: type[BaseException] | None,
        _error: BaseException | None,
        _trace: TracebackType | None,
    ) -> None:
        """End the messages."""
        with self._guard:
            self._over.set()

    def _run(self) -> None:
        pause_s, before = BEGIN_S, None
        while not self._over.wait(pause_s):
            pause_s = AGAIN_S
            try:
                found = [self._client.explain(one, self._owner) for one in self._resources]
            except ClosedError:
                return  # the waiting command gives up
            except GorillaError as error:
                found, why = [], f"The reason is unknown: {explained(error).sentence}"
            else:
                why = " ".join(_why(one) for one in found if _is_in_the_way(one))
            if not self._out.has_log:
                return  # the request only had to show whether a node answers
            holders = [one.fencing_token for each in found for one in each.holders]
            if why and not (self._only_changes and holders == before):
                self._tell(why)
            before = holders

    def _tell(self, why: str) -> None:
        waited_s = now_s() - self._began_s
        so_far = "" if waited_s < AGAIN_S else f", {duration(waited_s)} so far"
        with self._guard:
            if not self._over.is_set():
                self._out.say(f"gorilla: waiting for {', '.join(self._resources)}{so_far}. {why}")


def _is_in_the_way(one: "ExplanationBody") -> bool:
    return bool(one.holders or one.ahead or one.cooling)


def _why(one: "ExplanationBody") -> str:
    since = f"Held since {shown(one.holders[0].since)} UTC: " if one.holders else ""
    return f"{since}{one.sentence}"


SLACK_S: Final = 1.0
SLACK_SHARE: Final = 0.01
"""Tolerance for the time of the answer and for rounding (seconds, or a share of the request)."""


ROUNDED_S: Final = 2.0
"""Tolerance for timestamps of answers, which have whole seconds (seconds)."""


def is_lowered(asked_s: float, given_s: float) -> bool:
    """Return whether the granted time is shorter than the requested one."""
    return asked_s - given_s > min(SLACK_S, max(0.1, SLACK_SHARE * asked_s))


def tell_of_lock(client: "Client", out: Output, asked_s: float | None, lock: "LockBody") -> None:
    """Warn if the timeout of a lock was lowered when it was acquired or extended."""
    if asked_s is None:
        return
    # A repeated answer has only the remaining time; the timestamps still show the full length.
    given_s = max(lock.timeout, between(lock.updated_at, lock.expire_at))
    if is_lowered(asked_s, given_s):
        held_s = between(lock.created_at, lock.updated_at)
        rule = rule_of(client, lock.resource, given_s, held_s)
        out.warn(
            f"{lock.resource!r} is held for {duration(given_s)}, not {duration(asked_s)}: {rule}."
        )


def rule_of(client: "Client", resource: str, given_s: float, held_s: float = 0.0) -> str:
    """Return the rule that lowered the timeout of a lock, as far as it is known.

    Args:
        client: The client for the request.
        resource: The name of the lock.
        given_s: The granted time (seconds).
        held_s: How long the lock had already been held (seconds).

    """
    try:
        policies = client.policies.list(resource).policies
    except GorillaError:
        return "the cluster, or a policy, allows no more"
    for policy in policies:
        if _seconds(policy.max_timeout) <= given_s + ROUNDED_S:
            return f"the policy of {policy.prefix!r} allows no more (--max-timeout)"
        if _seconds(policy.max_lifetime) <= held_s + given_s + ROUNDED_S:
            return f"the policy of {policy.prefix!r} allows no more (--max-lifetime)"
    return "the cluster allows no more (locks.max_timeout_s)"


def _seconds(value: "float | UnsetType") -> float:
    return inf if isinstance(value, UnsetType) else value
