"""The retry logic: repeats a call until its outcome is definite or its deadline passes.

An attempt has one of four outcomes: a success; a definite refusal; nothing was done, so another
node may be tried; or the outcome is unknown. In the last case, the call may be retried only because
every attempt is the same request under the same idempotency key. From then on, a failure counts as
definite only if the cluster reports it under that key.

A 503 means that nothing was done only if it has a Gorilla problem document: proxies also respond
with 503 to requests that they have forwarded. Any other response of status 500 or more, and any
garbled or truncated response, leaves the outcome unknown. A change without a key is not retried
then.

A 401 is the verdict of one node, whose clock or settings may be wrong, so other nodes are tried
too.

A cluster stores a limited number of keys. When its key table is full, writes that would need a new
slot omit their key for a while. After an attempt with an unknown outcome, only a success is
definite then.

:class:`Requester` is the entry point, and :func:`send_with_retries` is the retry loop.
"""

import random
import threading
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Any, Final, Generic, NoReturn, TypeVar

import msgspec
from msgspec.structs import replace

from gorilla import keep_old_names
from gorilla.client.calls import Call
from gorilla.client.core import limits
from gorilla.client.core.limits import ConcurrencyLimit, ConcurrencyLimits, Permit, WaitingStarts
from gorilla.client.core.ports import AttemptFailed, HttpResponse, Io, NotSent, ResponseLost
from gorilla.client.core.refusals import (
    UNEXPECTED_RESPONSE_CODE,
    describe_non_gorilla_response,
    explain_missing_feature,
    format_refusal,
    make_error,
    parse_refusal,
    require_empty_success,
)
from gorilla.client.errors import (
    Conflict,
    CoolingDown,
    LockHeld,
    OutcomeUnknown,
    Refusal,
    Silence,
    Unavailable,
    WaitTimeout,
)
from gorilla.client.log import log
from gorilla.client.settings import ATTEMPT_TIMEOUT_S_DEFAULT, ClientSettings, validate_endpoint
from gorilla.wire.idempotency import REPLAYED_HEADER
from gorilla.wire.problems import ProblemCode

T = TypeVar("T")

LAST_ATTEMPT_RESERVE_S_MAX: Final = 0.5
LAST_ATTEMPT_DEADLINE_FRACTION: Final = 0.1
"""Maximum fraction of the deadline that is reserved for a final attempt; the reserve is also capped
at ``LAST_ATTEMPT_RESERVE_S_MAX`` seconds."""

BACKOFF_S_FLOOR: Final = 0.001
"""Minimum backoff; without it, virtual time would not advance when nodes refuse at once."""

DURATION_IN_ERROR_MESSAGE_S_MIN: Final = 0.1
"""An error message includes the call's duration if the call took at least this many seconds."""

INTERNAL_ERRORS_MAX: Final = 3
"""Number of internal errors of nodes (``internal``) after which a call gives up."""

AUTH_FAILURES_BEFORE_GIVING_UP: Final = 3
"""Minimum number of 401 responses before a call gives up, because one endpoint may be a load
balancer in front of several nodes."""

AUTH_FAILURE_COUNT_HEADER: Final = "Gorilla-Denials"
"""Request header with the number of 401 responses so far; a load balancer can use it to choose
another node."""

LOCK_WAIT_S_MIN: Final = 0.001
"""Minimum wait of an acquire request (seconds). It is requested once the caller's wait has elapsed,
so that the call still fails with ``WaitTimeout``."""

REFUSALS_STORED_UNDER_IDEMPOTENCY_KEY: Final = frozenset({
    ProblemCode.LOCK_NOT_FOUND,
    ProblemCode.SESSION_NOT_FOUND,
    ProblemCode.NOT_FOUND,
    ProblemCode.LOCK_HELD,
    ProblemCode.NOT_OWNER,
    ProblemCode.TIMEOUT_TOO_SHORT,
    ProblemCode.WAIT_TIMEOUT,
    ProblemCode.DEADLOCK,
    ProblemCode.IDEMPOTENCY_CONFLICT,
    ProblemCode.MODE_CONFLICT,
    ProblemCode.COOLING_DOWN,
    ProblemCode.POLICY_REFUSED,
    ProblemCode.ALREADY_DONE,
    ProblemCode.OVERDUE,
    ProblemCode.ATTEMPTS_EXHAUSTED,
    ProblemCode.JOB_PAUSED,
})  # fmt: skip
"""Refusals that the lock table stores under the idempotency key; they apply to all attempts."""

IDEMPOTENCY_KEY_QUOTAS: Final = frozenset({"idempotency_keys_max", "idempotency_keys_bytes_max"})
"""Cluster quotas on idempotency keys; when they are reached, writes without a key are still
accepted."""

NON_RETRYABLE_QUOTAS: Final = frozenset({
    "checkpoints_max",
    "checkpoints_bytes_max",
    "access.max_checkpoints",
    "access.max_jobs",
    "labelled_locks_max",
})  # fmt: skip
"""Cluster quotas where only an operator can free capacity, so a refused call is not retried."""

PERMANENT_REFUSALS: Final = frozenset({ProblemCode.ARCHIVE_UNAVAILABLE, ProblemCode.NOT_LEADER})
"""Node-specific refusals that a retry would not change, so every node is tried only once."""

RESPONSE_TIME_SAFETY_FACTOR: Final = 1.5
"""A node is retried only if the time left is at least this multiple of its earlier response
time."""

DEADLINE_FRACTION_RESERVED_FOR_SENDING: Final = 0.2
"""A call stops queueing in the client when only this fraction of its deadline is left."""

LOCK_POLL_INTERVAL_S_MIN: Final = 1.0
LOCK_POLLS_PER_S: Final = 100
"""Total rate at which lock waits beyond the concurrency limit poll the cluster; each wait polls at
most once every ``LOCK_POLL_INTERVAL_S_MIN`` seconds."""

BACKOFF_S_INITIAL: Final = 0.05
BACKOFF_S_MAX: Final = 1.0
"""Upper bound in seconds for the random backoff between rounds of all endpoints; the first round's
bound is ``BACKOFF_S_INITIAL``."""

OMIT_IDEMPOTENCY_KEYS_FOR_S: Final = 30.0
"""Seconds for which writes in new slots omit their key after the cluster's key table was full."""

OMIT_KEEP_PLACE_FIELD_FOR_S: Final = 30.0
"""Seconds for which requests omit ``keepPlace`` after a node rejected the field as unknown."""

OUTAGE_WARNING_DELAY_S: Final = 3.0
"""Seconds of outage after which a wait for a lock logs a warning; longer than a failover."""

OUTAGE_WARNING_INTERVAL_S: Final = 60.0
"""Minimum time between two outage warnings of one client (seconds)."""

_BACKOFF_DOUBLINGS_MAX: Final = 16

SendAttempt = Callable[[str, Call[Any], float], Awaitable[HttpResponse]]
"""A function that makes one attempt, like :meth:`Io.send`."""


class CallResult(msgspec.Struct, Generic[T], frozen=True, kw_only=True):
    """The result of a successful call, with when and where it was sent.

    Attributes:
        value: The decoded response.
        sent_s: When the successful attempt was sent, on the client's own clock.
        endpoint: The endpoint that responded.
        replayed: Whether the cluster replayed its response to an earlier attempt.

    """

    value: T
    sent_s: float
    endpoint: str
    replayed: bool = False


class EndpointSelector:
    """A client's endpoints in order of preference, and related state that all calls share."""

    def __init__(self, urls: Sequence[str], rng: random.Random) -> None:
        """Shuffle the endpoints, so that clients spread over all nodes.

        Args:
            urls: The endpoints; at least one.
            rng: Source of the initial order and of the backoff jitter.

        """
        self._rng = rng
        self._mutex = threading.Lock()
        self._urls = rng.sample(urls, len(urls))
        self._keys_again_s = float("-inf")
        self._places_again_s = float("-inf")
        self._warns_again_s = float("-inf")
        self.warn: Callable[[str], object] | None = None
        """If set, receives the warnings about outages and schedules instead of the log."""
        self.may_warn_of_outage: Callable[[], bool] | None = None
        """If set, is asked before each warning about an outage."""
        self.hold_off = ""
        """The message of the latest refusal due to the hold-off (the pause in granting after a
        restore)."""

    def __len__(self) -> int:
        """Return the number of endpoints."""
        return len(self._urls)

    def order(self) -> list[str]:
        """Return all endpoints, with the latest to respond first and the latest to fail last."""
        return list(self._urls)  # the list is replaced, never mutated

    def mark_good(self, url: str) -> None:
        """Move an endpoint that responded to the front of the order."""
        if self._urls[0] != url:
            self._move_to_position(url, 0)

    def failed(self, url: str) -> None:
        """Move an endpoint that is unreachable or can't serve to the end of the order."""
        self._move_to_position(url, len(self._urls))

    def _move_to_position(self, url: str, place: int) -> None:
        with self._mutex:
            if url in self._urls:
                # One assignment, because a signal handler may raise between any two steps.
                others = [one for one in self._urls if one != url]
                self._urls = [*others[:place], url, *others[place:]]

    def omits_keys(self, now_s: float) -> bool:
        """Return whether writes in new slots omit their key: the key table was just full."""
        return now_s < self._keys_again_s

    def start_omitting_keys(self, now_s: float) -> None:
        """Make writes omit their idempotency key for a while: the cluster's key table is full."""
        self._keys_again_s = now_s + OMIT_IDEMPOTENCY_KEYS_FOR_S

    def omits_keep_place(self, now_s: float) -> bool:
        """Return whether requests omit ``keepPlace``, because a node recently rejected it."""
        return now_s < self._places_again_s

    def start_omitting_keep_place(self, now_s: float) -> None:
        """Make requests omit ``keepPlace`` for a while: a node does not support it."""
        self._places_again_s = now_s + OMIT_KEEP_PLACE_FIELD_FOR_S

    def note_outage(self, now_s: float, cause: str) -> None:
        """Log a rate-limited warning that a wait for a lock continues during an outage."""
        if now_s >= self._warns_again_s:
            self._warns_again_s = now_s + OUTAGE_WARNING_INTERVAL_S
            if self.may_warn_of_outage is None or self.may_warn_of_outage():
                self.show_warning(
                    f"still trying to acquire the lock, but the cluster does not serve: {cause}"
                )

    def show_warning(self, message: str) -> None:
        """Log a warning that the command line shows too."""
        (self.warn or partial(log.warning, "%s"))(message)

    def pause_s(self, rounds: int) -> float:
        """Return the backoff after ``rounds`` rounds (from 1): exponential, with full jitter."""
        doublings = min(rounds - 1, _BACKOFF_DOUBLINGS_MAX)
        return self._rng.uniform(0.0, min(BACKOFF_S_MAX, BACKOFF_S_INITIAL * 2**doublings))

    def only(self, url: str) -> "EndpointSelector":
        """Return a selector with only ``url``, which need not be a configured endpoint.

        Raises:
            ValueError: ``url`` is not a valid endpoint.

        """
        return EndpointSelector([validate_endpoint(url)], self._rng)


class Requester:
    """Sends a client's calls, with retries, deadlines and concurrency limits."""

    def __init__(
        self,
        io: Io,
        endpoints: EndpointSelector,
        settings: ClientSettings,
        watch: Callable[[float], AbstractContextManager[object]] = nullcontext,
    ) -> None:
        """``watch`` gets a call's wait (seconds), and returns a context manager to wrap it."""
        self.io = io
        self.now_s = io.now_s
        """Returns the current time on the client's own clock (seconds)."""
        self.settings = settings
        self.endpoints = endpoints
        self._watch = watch
        self._limits = ConcurrencyLimits(io)
        self.waiting_starts = WaitingStarts()
        self.before_first_wait: Callable[[], None] | None = None
        self.is_accepted_candidate = False
        """Whether the cluster has ever queued or elected this client in an election."""

    async def pause(self, seconds: float) -> None:
        """Sleep for ``seconds``.

        Raises:
            ClosedError: The client was closed meanwhile.

        """
        await self.io.pause(seconds)

    async def request(
        self,
        call: Call[T],
        *,
        deadline_s: float | None = None,
        attempt_s: float | None = None,
        endpoint: str | None = None,
        on_send: Callable[[Call[Any]], None] | None = None,
    ) -> CallResult[T]:
        """Send a call, and retry until its outcome is definite or the deadline passes.

        Args:
            call: The call to send.
            deadline_s: Time limit for all attempts (seconds), excluding the call's own wait; by
                default from the settings.
            attempt_s: Time limit for one attempt (seconds), excluding the call's own wait; by
                default from the settings.
            endpoint: Try only this endpoint, once; it need not be one of the client's.
            on_send: Called with each request just before it is sent, and may raise to prevent that.
                Until then, the call has only queued in the client.

        Raises:
            RequestRefused: The call was refused; nothing was done.
            Unavailable: Nothing was done, and nothing will be.
            OutcomeUnknown: The call may have taken effect, or may still do so.
            ValueError: ``endpoint`` is not a valid URL.

        """
        endpoints = self.endpoints if endpoint is None else self.endpoints.only(endpoint)
        deadline_s = self.settings.deadline_s if deadline_s is None else deadline_s
        attempt_s = self.settings.attempt_s if attempt_s is None else attempt_s
        once = endpoint is not None
        send = None if on_send is None else partial(self._send, on_send)
        if call.wait_s and (before_wait := self.before_first_wait) is not None:
            self.before_first_wait = None
            before_wait()
        with self._watch(call.wait_s):
            if call.wait_s and call.key is not None and not once:
                return await self._wait_for_lock(call, deadline_s, attempt_s, send)
            limit = self._limits.for_call(call)
            return await send_with_retries(
                self.io, endpoints, call, deadline_s, attempt_s, once=once, limit=limit, send=send
            )

    async def value(self, call: Call[T], endpoint: str | None = None) -> T:
        """Send a call with retries, and return only the decoded response."""
        return (await self.request(call, endpoint=endpoint)).value

    def _send(
        self, on_send: Callable[[Call[Any]], None], endpoint: str, call: Call[Any], timeout_s: float
    ) -> Awaitable[HttpResponse]:
        on_send(call)
        return self.io.send(endpoint, call, timeout_s)

    async def _wait_for_lock(
        self, call: Call[T], deadline_s: float, attempt_s: float, send: SendAttempt | None
    ) -> CallResult[T]:
        """Send an acquire with a wait, which occupies a connection for its whole duration.

        If many requests are already waiting, first try without the wait, so that a free lock needs
        no extra connection. Beyond the limit of waits, keep polling like this until a slot is free.
        """
        io, waits = self.io, self._limits.waits
        wait_until_s = io.now_s() + call.wait_s
        permit = Permit(wait_until_s + deadline_s)

        async def send_with_wait(wait_s: float, limit: ConcurrencyLimit | None) -> CallResult[T]:
            left_s = permit.until_s - io.now_s() - wait_s
            shorter = call.shortened(wait_s)
            return await send_with_retries(
                io, self.endpoints, shorter, left_s, attempt_s, limit=limit, send=send
            )

        send_unchanged = partial(
            send_with_retries, io, self.endpoints, call, deadline_s, attempt_s, send=send
        )
        is_beyond_limit = False
        try:
            if (
                self._limits.take_place(call.waiter, permit)
                or waits.granted < limits.REQUESTS_IN_FLIGHT_MAX
            ):
                waits.force(permit)
                return await send_unchanged()
            if call.with_wait is None:  # with the caller's own key, the body must not change
                return await send_unchanged(limit=waits)
            while True:
                try:
                    return await send_with_wait(0.0, self._limits.for_call(call))
                except (LockHeld, CoolingDown):
                    left_s = wait_until_s - io.now_s()
                except Conflict:
                    break  # only the original call reveals why it is refused
                poll_s = min(left_s, LOCK_POLL_INTERVAL_S_MIN + waits.queued / LOCK_POLLS_PER_S)
                if left_s > 0 and await waits.acquire(permit, poll_s):
                    break
                if poll_s == left_s:
                    is_beyond_limit = not waits.try_acquire(permit)
                    return await send_with_wait(LOCK_WAIT_S_MIN, self._limits.for_call(call))
            waits.force(permit)
            return await send_with_wait(max(LOCK_WAIT_S_MIN, wait_until_s - io.now_s()), None)
        except WaitTimeout as error:
            place = None if is_beyond_limit else error.place
            if place is not None and place.kept_for is not msgspec.UNSET:
                self._limits.keep_place(call.waiter, place.kept_for)
            raise
        finally:
            waits.release(permit)


async def send_with_retries(
    io: Io,
    endpoints: EndpointSelector,
    call: Call[T],
    deadline_s: float,
    attempt_s: float = ATTEMPT_TIMEOUT_S_DEFAULT,
    *,
    once: bool = False,
    limit: ConcurrencyLimit | None = None,
    send: SendAttempt | None = None,
) -> CallResult[T]:
    """Send a call to each endpoint in turn, with backoff, until its outcome is definite.

    Args:
        io: Sends the requests.
        endpoints: The endpoints to try.
        call: The call to send.
        deadline_s: Time limit for all attempts (seconds), excluding the call's own wait.
        attempt_s: Time limit for one attempt (seconds), excluding the call's own wait.
        once: Try every endpoint only once.
        limit: The concurrency limit that the call queues for, before each round of the endpoints.
        send: Makes the attempts instead of ``io``.

    Raises:
        RequestRefused: The call was refused; nothing was done.
        Unavailable: Nothing was done, and nothing will be.
        OutcomeUnknown: The call may have taken effect, or may still do so.

    """
    attempts = _CallAttempts(io, send or io.send, endpoints, call, deadline_s, attempt_s)
    rounds = 0
    while True:
        rounds += 1
        permit = Permit(attempts.until_s)
        try:
            if limit is not None and not limit.try_acquire(permit):
                await attempts.wait_for_permit(limit, permit)
            for endpoint in endpoints.order():
                result = await attempts.attempt(endpoint)
                if result is not None:
                    return result
                if attempts.is_throttled:
                    break
        finally:
            if limit is not None:
                limit.release(permit)
        if once or attempts.is_refused_permanently:
            attempts.give_up()
        await attempts.pause(endpoints.pause_s(rounds))


class _CallAttempts(Generic[T]):
    """Makes the attempts of one call, and tracks their outcomes."""

    def __init__(
        self,
        io: Io,
        send: SendAttempt,
        endpoints: EndpointSelector,
        call: Call[T],
        deadline_s: float,
        attempt_s: float,
    ) -> None:
        self.is_throttled = False
        self._io = io
        self._send = send
        self._endpoints = endpoints
        self._started_s = io.now_s()
        self._call = call.begin_sending(is_table_full=endpoints.omits_keys(self._started_s))
        self._attempt_s = attempt_s
        self._wait_s = call.wait_s
        self.until_s = self._started_s + deadline_s + call.wait_s
        self._deadline_s = deadline_s
        self._last_s = min(LAST_ATTEMPT_RESERVE_S_MAX, deadline_s * LAST_ATTEMPT_DEADLINE_FRACTION)
        self._first_pause_s = float("inf")
        self._attempts = 0
        self._internal_errors = 0
        self._denials: list[Refusal] = []
        self._uncertain = False
        self._times = ResponseTimes()
        self._late = 0
        self._last: Refusal | None = None
        self._retry_after_s: float | None = None
        self._failure_causes: dict[str, str] = {}
        self._silences: dict[str, Silence | None] = {}
        self._refused_permanently: set[str] = set()
        self._foreign_endpoints: set[str] = set()

    @property
    def is_refused_permanently(self) -> bool:
        """Whether every endpoint gave a refusal that a retry would not change."""
        return len(self._refused_permanently) == len(self._endpoints)

    async def wait_for_permit(self, limit: ConcurrencyLimit, permit: Permit) -> None:
        """Wait for a slot of ``limit``; give up when too little time is left for an attempt."""
        needed_s = self._wait_s + min(
            self._attempt_s, self._deadline_s * DEADLINE_FRACTION_RESERVED_FOR_SENDING
        )
        left_s = self.until_s - self._io.now_s() - needed_s
        if not await limit.acquire(permit, left_s, first=self._attempts > 0):
            why = f"{limit.size} other requests of its kind were in flight, which is the limit"
            self._failure_causes["this client"] = why
            self.give_up()

    async def attempt(self, endpoint: str) -> CallResult[T] | None:
        """Try one endpoint once; return None if the call should be retried."""
        now_s = self._io.now_s()
        if now_s >= self.until_s and self._attempts:
            self.give_up()
        if self.until_s - now_s < (self._time_needed_s([endpoint]) if self._attempts else 0.0):
            return None  # the attempt would time out, leaving the outcome unknown
        wait_left_s = max(0.0, self._wait_s - (now_s - self._started_s))
        if self._attempts and not self._uncertain and self._wait_s:
            # No node has received the request, so it is safe to shorten its wait to the time that
            # is left.
            self._call = self._call.shortened(max(LOCK_WAIT_S_MIN, wait_left_s)).begin_sending()
        self._attempts += 1
        # A retry may restart the wait at the node, and is then answered only after the full wait.
        extra_wait_s = self._wait_s if self._uncertain else wait_left_s
        if self._call.is_punctual and self._attempts == 1:
            extra_wait_s = max(0.0, extra_wait_s - self._attempt_s / 2)
        timeout_s = min(self.until_s - now_s, self._attempt_s + extra_wait_s)
        try:
            response = await self._send(endpoint, self._call, timeout_s)
        except NotSent as error:
            self._record_failure(endpoint, self._describe_failure(endpoint, error))
            return None
        except ResponseLost as error:
            self._last = None
            self._record_uncertain_attempt(endpoint, self._describe_failure(endpoint, error))
            return None
        # Ignore a slower response: it was delayed in a queue, and says nothing about the node's
        # speed.
        if response.status == 503 and (took_s := self._io.now_s() - now_s) <= self._attempt_s:  # noqa: PLR2004
            self._times.note(endpoint, took_s)
        return self._handle_response(endpoint, response, now_s)

    def _describe_failure(self, endpoint: str, error: AttemptFailed) -> str:
        """Describe why an attempt failed; keep the earlier cause if the deadline cut it short."""
        why = str(error)
        earlier = self._failure_causes.get(endpoint, why)
        is_cut_short = self.until_s - self._io.now_s() < self._last_s / 2
        if error.silence is not None or not is_cut_short:
            self._silences[endpoint] = error.silence
        return f"{earlier}, then {why}" if is_cut_short and why not in earlier else why

    def _time_needed_s(self, endpoints: list[str]) -> float:
        """Return the minimum time that another attempt at one of ``endpoints`` needs."""
        may_be_unknown = (
            self._uncertain or not self._call.writes or self._call.retries_until_deadline
        )
        return 0.0 if may_be_unknown else self._times.time_needed_s(endpoints)

    async def pause(self, seconds: float) -> None:
        """Back off after a round of all endpoints, honouring Retry-After and the deadline."""
        last_s = max(self._last_s, self._time_needed_s(self._endpoints.order()))
        now_s, is_for_lock = self._io.now_s(), self._call.waiter is not None
        # The wait for a lock may be used for retries during an outage. The wait of any other call
        # is reserved for the node to do the work.
        left_s = self.until_s - now_s - last_s - (0.0 if is_for_lock else self._wait_s)
        if left_s < BACKOFF_S_FLOOR:
            self.give_up()
        self._first_pause_s = min(self._first_pause_s, now_s)
        if is_for_lock and now_s - self._first_pause_s >= OUTAGE_WARNING_DELAY_S:
            self._endpoints.note_outage(now_s, self._describe_failures())
        wanted_s = max(seconds, self._retry_after_s or 0.0)
        self._retry_after_s = None
        self.is_throttled = False
        await self._io.pause(max(BACKOFF_S_FLOOR, min(wanted_s, left_s)))

    def give_up(self) -> NoReturn:
        """Stop retrying, and raise the error that the attempts so far justify."""
        took_s = self._io.now_s() - self._started_s
        took = f" after {took_s:.1f} s" if took_s >= DURATION_IN_ERROR_MESSAGE_S_MIN else ""
        causes = self._describe_failures()
        known = self._last, self._attempts, self._silences.values()
        if self._uncertain and self._call.writes:
            detail = f"no definite response{took}, so it may have been done ({causes})"
            raise OutcomeUnknown(detail, *known)
        self._call.mark_not_done()
        if self._last is not None and self._should_raise_refusal(self._last):
            raise make_error(self._last)
        if self._denials:
            raise make_error(self._denials[-1])
        raise Unavailable(f"no node could do it{took} ({causes})", *known)

    def _describe_failures(self) -> str:
        if self._last and self._last.code == ProblemCode.RECOVERING and not self._uncertain:
            return format_refusal(self._last).rstrip(".")  # every node gives the same refusal
        return "; ".join(f"{endpoint}: {why}" for endpoint, why in self._failure_causes.items())

    def _handle_response(
        self, endpoint: str, response: HttpResponse, sent_s: float
    ) -> CallResult[T] | None:
        if 200 <= response.status < 300:  # noqa: PLR2004  successes of HTTP
            try:
                if self._call.writes and not response.body:
                    require_empty_success(response)
                value = self._call.decode(response.body)
            except (msgspec.MsgspecError, ValueError) as error:
                self._last = describe_non_gorilla_response(response)
                self._record_uncertain_attempt(endpoint, f"{self._last.detail} ({error})")
                return None
            self._endpoints.mark_good(endpoint)
            replayed = response.headers.get(REPLAYED_HEADER.lower()) == "true"
            return CallResult(value=value, sent_s=sent_s, endpoint=endpoint, replayed=replayed)
        refusal = parse_refusal(response)
        if refusal is not None and self._call.feature is not None:
            refusal = explain_missing_feature(self._call.feature, endpoint, refusal)
        self._last = refusal or describe_non_gorilla_response(response)
        if self._drop_key_if_table_full(self._last):
            return None
        self._record_shortest_retry_after(self._last)
        if refusal is not None and response.status == 503:  # noqa: PLR2004  nothing was done
            self._record_failure(endpoint, format_refusal(refusal))
            if refusal.code == ProblemCode.RECOVERING:
                self._endpoints.hold_off = refusal.detail
            if refusal.code in PERMANENT_REFUSALS:
                self._refused_permanently.add(endpoint)
        elif response.status >= 500:  # noqa: PLR2004  whatever else failed there
            self._handle_server_error(endpoint, self._last)
        elif response.status == 429:  # noqa: PLR2004  too much of something
            self._handle_throttling(endpoint, self._last)
        elif self._last.code == ProblemCode.REQUEST_SUPERSEDED:
            self._handle_superseded(endpoint, self._last)
        else:
            self._handle_refusal(endpoint, self._last)
        return None

    def _drop_key_if_table_full(self, refusal: Refusal) -> bool:
        """Drop the call's key if only the key table is full; return whether it was dropped."""
        bound = refusal.problem.bound if refusal.problem is not None else None
        if (
            self._uncertain
            or self._call.retryable_without_key is None
            or bound not in IDEMPOTENCY_KEY_QUOTAS
        ):
            return False
        if not self._endpoints.omits_keys(self._io.now_s()):
            log.warning(
                "the cluster has no room for idempotency keys (%s): writes are sent without them",
                bound,
            )
        self._endpoints.start_omitting_keys(self._io.now_s())
        self._call.mark_not_done()
        self._call = self._call.without_key()
        return True

    def _record_shortest_retry_after(self, refusal: Refusal) -> None:
        asked_s = refusal.retry_after_s
        if asked_s is not None:
            known_s = self._retry_after_s
            self._retry_after_s = asked_s if known_s is None else min(known_s, asked_s)

    def _record_failure(self, endpoint: str, why: str) -> None:
        """Record a failed attempt, and move ``endpoint`` to the end of the preference order."""
        self._failure_causes[endpoint] = why
        self._refused_permanently.discard(endpoint)
        self._endpoints.failed(endpoint)

    def _record_uncertain_attempt(self, endpoint: str, why: str) -> None:
        """Record an attempt at ``endpoint`` that may have taken effect."""
        self._record_failure(endpoint, why)
        self._uncertain = True
        self._late += 1
        self._call = self._call.alone()  # a proxy may fail only for batches
        if not self._call.repeatable:
            self.give_up()

    def _handle_server_error(self, endpoint: str, refusal: Refusal) -> None:
        if refusal.code == ProblemCode.INTERNAL:
            self._internal_errors += 1
        self._record_uncertain_attempt(endpoint, format_refusal(refusal))
        if self._internal_errors >= INTERNAL_ERRORS_MAX:
            self.give_up()

    def _handle_throttling(self, endpoint: str, refusal: Refusal) -> None:
        """Handle a 429: back off before trying any endpoint, or give up if time is too short."""
        self.is_throttled = True
        self._failure_causes[endpoint] = format_refusal(refusal)
        left_s = self.until_s - self._io.now_s() - self._last_s
        is_refused_permanently = (
            refusal.problem is not None and refusal.problem.bound in NON_RETRYABLE_QUOTAS
        )
        if is_refused_permanently or (refusal.retry_after_s or 0.0) > left_s:
            self.give_up()

    def _handle_unauthenticated(self, endpoint: str, refusal: Refusal) -> None:
        """Handle a 401: try another node, unless enough nodes have rejected the credential."""
        self._record_failure(endpoint, format_refusal(refusal))
        self._denials.append(refusal)
        if len(self._denials) >= max(AUTH_FAILURES_BEFORE_GIVING_UP, len(self._endpoints)):
            self.give_up()
        # Some load balancers choose a node only for a new connection.
        added = {"Connection": "close", AUTH_FAILURE_COUNT_HEADER: str(len(self._denials))}
        self._call = replace(self._call, headers={**(self._call.headers or {}), **added})

    def _handle_superseded(self, endpoint: str, refusal: Refusal) -> None:
        """Move the call to a new slot, unless an earlier attempt may have taken effect."""
        self._failure_causes[endpoint] = format_refusal(refusal)
        call = self._call.renumbered(is_uncertain=self._uncertain)
        if call is None:
            self._uncertain = True
            self.give_up()
        self._call = call

    def _handle_refusal(self, endpoint: str, refusal: Refusal) -> None:
        if refusal.code == ProblemCode.UNAUTHENTICATED:
            self._handle_unauthenticated(endpoint, refusal)
            return
        if refusal.code == ProblemCode.WAIT_REPLACED and self._late:
            # An abandoned earlier attempt of this call arrived late and replaced the wait: retry.
            self._late -= 1
            self._record_failure(endpoint, format_refusal(refusal))
            return
        if refusal.code == UNEXPECTED_RESPONSE_CODE:
            # A server other than Gorilla is at that address: try the other endpoints, unless all
            # are foreign.
            self._foreign_endpoints.add(endpoint)
            if len(self._foreign_endpoints) < len(self._endpoints):
                self._record_failure(endpoint, format_refusal(refusal))
                return
        self._endpoints.mark_good(endpoint)
        self._failure_causes[endpoint] = format_refusal(refusal)
        is_stored = self._is_stored_under_key(refusal)
        if self._uncertain and self._call.writes and not is_stored:
            self.give_up()
        self._call.mark_not_done(is_final=is_stored)
        raise make_error(replace(refusal, lost=self._late))

    def _is_stored_under_key(self, refusal: Refusal) -> bool:
        """Return whether the cluster stores this refusal as the final response for the key."""
        if self._call.key is None:
            return False
        by_policy = refusal.problem is not None and bool(refusal.problem.policy)
        return refusal.code in REFUSALS_STORED_UNDER_IDEMPOTENCY_KEY or (
            refusal.code == ProblemCode.FORBIDDEN and by_policy
        )

    def _should_raise_refusal(self, refusal: Refusal) -> bool:
        """Return whether giving up should raise this refusal, rather than ``Unavailable``."""
        return refusal.status == 429 or refusal.code == ProblemCode.INTERNAL  # noqa: PLR2004


class ResponseTimes:
    """The fastest 503 response time of each node during the attempts of one call.

    An attempt with less time left is not worth making: it would time out before its response, and
    the outcome of the call would become unknown.
    """

    def __init__(self) -> None:
        self._least_s: dict[str, float] = {}

    def note(self, endpoint: str, took_s: float) -> None:
        """Record that an endpoint took ``took_s`` seconds to respond that it did nothing."""
        self._least_s[endpoint] = min(took_s, self._least_s.get(endpoint, took_s))

    def time_needed_s(self, endpoints: Iterable[str]) -> float:
        """Return the minimum time that an attempt needs at the fastest of ``endpoints``."""
        return RESPONSE_TIME_SAFETY_FACTOR * min(
            self._least_s.get(endpoint, 0.0) for endpoint in endpoints
        )


keep_old_names(__name__)
