"""Splits a long wait into long polls ("slices"), which keep the waiter's place in the queue.

One request can't last as long as users want to wait: a cluster limits the wait, and most
intermediaries (load balancers, proxies, NAT gateways) close a connection that is idle for a minute.
So a wait is split into long polls of at most ``ClientSettings.wait_slice_s``. All but the last send
``keepPlace``, and the last ends when the whole wait does.

A node may go silent just after it has claimed the lock, and only a missing response reveals that.
So the polls are short near the front of a queue (docs/adr/0017-places-kept-between-requests.md).
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, Final, TypeVar

from msgspec import UNSET, Struct
from msgspec.structs import replace

from gorilla import keep_old_names
from gorilla.client.calls import Call, locks
from gorilla.client.core.cleanup import (
    CLEANUP_TIMEOUT_S,
    CleanupRunner,
    is_interruption,
    lock_keys,
    undo_interrupted_call,
)
from gorilla.client.core.extension import HoldCallBuilder, make_hold_call_builder
from gorilla.client.core.grant_warnings import warn_if_start_is_doubtful
from gorilla.client.core.retry import LOCK_WAIT_S_MIN, CallResult, Requester
from gorilla.client.errors import (
    Conflict,
    GorillaError,
    InvalidRequest,
    NotFound,
    OutcomeUnknown,
    Overdue,
    RequestRefused,
    Unauthenticated,
    Unavailable,
    UnexpectedAnswer,
    WaitReplaced,
    WaitTimeout,
)
from gorilla.client.outer_holds import (
    HeldOutside,
    OuterHold,
    filter_holds_by_resource,
    outer_holds,
    read_exported_lock_token,
    refuse_if_blocked_by_outer_hold,
)
from gorilla.wire.bodies import LockBody
from gorilla.wire.fields import KEPT_PLACE_S_MAX
from gorilla.wire.lock_requests import AcquireAllBody, AcquireAnyBody, AcquireBody, GroupBody
from gorilla.wire.names import ELECTION_LOCK_PREFIX

if TYPE_CHECKING:
    from gorilla.client.core.start_queue import QueuedStart
    from gorilla.client.recurrence import Recurrence

T = TypeVar("T")
G = TypeVar("G", LockBody, GroupBody)
B = TypeVar("B", AcquireBody, AcquireAllBody, AcquireAnyBody)

WAIT_S_MAX: Final = 300.0
"""Maximum wait of a request without ``keepPlace``: the cluster's default limit (seconds)."""

OUTAGE_BACKOFF_S_MIN: Final = 0.1
OUTAGE_BACKOFF_S_MAX: Final = 5.0
"""Maximum backoff in seconds between the calls of a wait during an outage."""

KEEP_PLACE_FIELD: Final = "keepPlace"

WAIT_END_TOLERANCE_S: Final = 0.1
"""A wait with at most this many seconds left counts as elapsed."""

LONG_POLL_S_MIN: Final = 1.0
"""Minimum length of a long poll (seconds), even if the cluster times out waits sooner."""

GRANT_PROBE_LEASE_S_MAX: Final = 5.0
"""Maximum lease, in seconds, requested by a probe: a repeated acquire that finds out whether an
interrupted acquire was granted."""

_SHORT_POLL_S: Final = 4.0
"""Length of a long poll near the front of a queue (seconds)."""

_FIRST_CAMPAIGN_POLL_S: Final = 0.2
"""Length of a candidate's first long poll, whose response shows that the cluster has accepted the
candidate (seconds)."""

_WAITERS_PER_POLL_S: Final = 25
"""Each poll costs the cluster a command, so it lasts a second longer for every so many places in
the queue, or waits of this client."""

_BACK_OF_QUEUE: Final = 1_000_000
"""A position at which a poll has the maximum length."""


class LongPoll(Struct, frozen=True):
    """One long poll: the part of a wait that a single request covers.

    Attributes:
        wait_s: How long to wait in the queue (seconds).
        keep_s: How many seconds the cluster then reserves the waiter's place, or 0 to give it up.
        outage_s: Extra time for retries, each of which may restart the wait (seconds).

    """

    wait_s: float
    keep_s: int = 0
    outage_s: float = 0.0


NO_WAIT: Final = LongPoll(0.0)
"""A request that does not wait."""

LEAVE_QUEUE: Final = LongPoll(LOCK_WAIT_S_MIN)
"""A request that takes over the holder's place in the queue, and gives it up at once."""


class LongPolls:
    """Splits one wait for a lock into consecutive long polls."""

    def __init__(
        self, requester: Requester, wait_s: float | None, *, is_polling: bool = False
    ) -> None:
        """Start a wait of ``wait_s`` seconds, or an indefinite wait if ``wait_s`` is None.

        With ``is_polling``, the long polls have the minimum length.
        """
        self._requester = requester
        self._is_wait = wait_s != 0
        self._poll_started_s = requester.now_s()
        self.until_s = inf if wait_s is None else self._poll_started_s + wait_s
        """When the whole wait times out, on the client's own clock."""
        self._most_s = min(requester.settings.wait_slice_s, LONG_POLL_S_MIN if is_polling else inf)
        self._slice = NO_WAIT
        self._position = 0
        """The place in the queue at the end of the latest poll; 0 if it is unknown."""
        self._lost = 0
        """Number of attempts of earlier long polls that got no response, and may arrive late."""
        self._has_kept_place = False
        self._queued: QueuedStart | None = None
        self._is_campaign = False

    @property
    def may_have_kept_place(self) -> bool:
        """Whether the cluster may reserve a place for this wait, which no disconnect gives up."""
        end_s = self._poll_started_s + self._slice.wait_s - WAIT_END_TOLERANCE_S
        return self._has_kept_place or (self._slice.keep_s > 0 and self._requester.now_s() >= end_s)

    def coordinate_with_other_starts(self, resource: str, start: "Recurrence") -> None:
        """During an outage, let the other starts of a scheduled job end or delay this wait."""
        if self._is_wait and start.schedule_fields:
            from gorilla.client.core.start_queue import QueuedStart  # noqa: PLC0415  not for a plain lock

            wait_s = self.until_s - self._poll_started_s
            self._queued = QueuedStart(self._requester, resource, start, wait_s)

    def next(self) -> LongPoll:
        """Return the next long poll to send."""
        if self._slice.keep_s:
            self._has_kept_place = self.may_have_kept_place
        self._poll_started_s = self._requester.now_s()
        self._slice = self._plan_long_poll(self.until_s - self._poll_started_s)
        return self._slice

    def _plan_long_poll(self, left_s: float) -> LongPoll:
        if not self._is_wait:
            return NO_WAIT
        if self._requester.endpoints.omits_keep_place(self._poll_started_s):
            return LongPoll(max(LOCK_WAIT_S_MIN, min(left_s, WAIT_S_MAX)))
        waits = self._requester._limits.waits
        waiters = max(self._position, waits.granted + waits.queued)
        poll_s = min(self._most_s, _SHORT_POLL_S + waiters // _WAITERS_PER_POLL_S)
        if self._is_campaign and not self._requester.is_accepted_candidate:
            poll_s = min(poll_s, _FIRST_CAMPAIGN_POLL_S)
        if left_s <= poll_s:
            return LongPoll(max(LOCK_WAIT_S_MIN, left_s))
        # A job's starts look at each other only between two calls, so those must end soon.
        outage_s = 0.0 if self._queued else max(0.0, min(left_s, WAIT_S_MAX) - poll_s)
        return LongPoll(poll_s, KEPT_PLACE_S_MAX, outage_s)

    async def retry_through_outages(
        self, request: Callable[[], Awaitable[T]], resource: str = ""
    ) -> T:
        """Retry ``request`` while no node can serve it, until the wait times out.

        If ``resource`` is an election's lock, the refusals of :func:`campaign_continues_after`
        count as an outage too.

        Raises:
            OutcomeUnknown: Any of the requests may have taken effect.
            Unavailable: None of the requests has taken effect.
            Overdue: The same, and a newer start of the job waits instead.

        """
        unknown, pause_s, queued = None, OUTAGE_BACKOFF_S_MIN, self._queued
        self._is_campaign = resource.startswith(ELECTION_LOCK_PREFIX)
        try:
            while True:
                if queued is not None:
                    await queued.wait_for_older_starts(self.until_s)
                try:
                    granted = await request()
                except (Unavailable, OutcomeUnknown, RequestRefused) as error:
                    if not self._is_outage(error):
                        raise
                    unknown = error if isinstance(error, OutcomeUnknown) else unknown
                    await self._back_off(error, unknown or error, pause_s)
                else:
                    self._record_acceptance()
                    return granted
                pause_s = min(OUTAGE_BACKOFF_S_MAX, 2 * pause_s)
        finally:
            if queued is not None:
                queued.leave()

    def _is_outage(self, error: GorillaError) -> bool:
        if isinstance(error, RequestRefused):
            return self._is_campaign and campaign_continues_after(self._requester, error)
        return True

    def _record_acceptance(self) -> None:
        if self._is_campaign:
            self._requester.is_accepted_candidate = True

    async def _back_off(self, error: GorillaError, outcome: GorillaError, pause_s: float) -> None:
        """Pause after ``error``, or raise the ``outcome`` of all requests if the wait is over."""
        now_s = self._requester.now_s()
        if now_s >= self.until_s:
            raise outcome from None
        if self._queued is not None:
            self._lost += error.attempts if isinstance(error, OutcomeUnknown) else 0
            self._queued.enter_or_yield(outcome)
        self._requester.endpoints.note_outage(now_s, str(error))
        await self._requester.pause(min(pause_s, self.until_s - now_s))

    def continues_after(self, error: GorillaError) -> bool:
        """Return whether ``error`` ends only the current long poll, and not the whole wait."""
        if isinstance(error, WaitTimeout) and not isinstance(error, Overdue):
            self._record_timeout(error)
            # If the cluster still reserves this waiter's place in the queue, send one more long
            # poll without ``keepPlace`` to give it up.
            left_s = self.until_s - self._requester.now_s()
            return left_s > WAIT_END_TOLERANCE_S or self._slice.keep_s > 0
        if isinstance(error, WaitReplaced) and self._lost:
            # An abandoned attempt of an earlier long poll arrived late.
            self._lost -= 1
            return True
        if isinstance(error, InvalidRequest) and self._slice.keep_s:
            # If the error names the field, the node runs an earlier release that does not know it.
            is_unknown = any(problem.field == KEEP_PLACE_FIELD for problem in error.errors)
            if is_unknown:
                self._requester.endpoints.start_omitting_keep_place(self._poll_started_s)
            return is_unknown
        return False

    def _record_timeout(self, error: WaitTimeout) -> None:
        """Record what the end of a long poll shows about the queue and the cluster's limits."""
        self._record_acceptance()
        if self._queued is not None:
            self._queued.leave()  # the cluster orders the starts that it has queued
        self._lost += error.refusal.lost
        self._has_kept_place = self._slice.keep_s > 0
        if (place := error.place) is not None:
            # A short poll that loses its place would never reach the front.
            self._position = _BACK_OF_QUEUE if place.kept_for is UNSET else place.position
        took_s = self._requester.now_s() - self._poll_started_s
        if took_s < self._slice.wait_s - WAIT_END_TOLERANCE_S:
            # The cluster, or a policy, has a lower limit for waits.
            self._most_s = min(self._most_s, max(LONG_POLL_S_MIN, took_s))


def campaign_continues_after(requester: Requester, error: RequestRefused) -> bool:
    """Return whether a candidate keeps trying after a refusal.

    A proxy without a backend, or a token that is renewed late, hits all candidates at once. But
    until the cluster has accepted the client, a wrong address or token is the likelier cause.
    """
    awaits_new_token = isinstance(error, Unauthenticated) and requester.io.can_token_change()
    may_be_temporary = awaits_new_token or isinstance(error, UnexpectedAnswer)
    return may_be_temporary and requester.is_accepted_candidate


async def acquire_by_long_polls(
    requester: Requester,
    build_call: Callable[[B, str | None], Call[G]],
    body: B,
    key: str | None,
    resources: Sequence[str] = (),
    start: "Recurrence | None" = None,
    cleanup: CleanupRunner | None = None,
) -> G:
    """Send the acquire that ``build_call`` builds for ``body``, split into long polls if it waits.

    If the caller gave a key or ``keep_place``, there is only one request. ``start`` describes
    recurring work. With ``cleanup``, an interrupted wait leaves the queues of ``resources``.
    Nothing undoes the grant of an interrupted call, so it joins no batch, where it can't hang up.
    """
    keys, slices = lock_keys(map(str, resources), str(body.owner)), None
    if cleanup is not None:
        await cleanup.wait(keys)
    grant: G
    try:
        if key is not None or body.wait is UNSET or body.keep_place is not UNSET:
            grant = await requester.value(build_call(body, key).alone())
        else:
            slices = LongPolls(requester, float(body.wait))
            if start is not None and resources:
                slices.coordinate_with_other_starts(resources[0], start)
            poll = partial(_poll_until_granted, requester, slices, build_call, body)
            grant = await slices.retry_through_outages(poll)
    except BaseException as error:
        if start is not None and isinstance(error, Conflict):
            warn_if_start_is_doubtful(requester, start, error)
        if cleanup and slices and slices.may_have_kept_place and is_interruption(error):
            probe = build_call(with_long_poll(with_probe_lease(body), LEAVE_QUEUE), None)
            cleanup.start(leave_queue(requester, probe), keys)
        raise
    if start is not None:
        warn_if_start_is_doubtful(requester, start, grant)
    return grant


async def _poll_until_granted(
    requester: Requester, slices: LongPolls, build_call: Callable[[B, str | None], Call[G]], body: B
) -> G:
    while True:
        poll = slices.next()
        call = build_call(with_long_poll(body, poll), None).alone()
        try:
            return (await send_long_poll(requester, poll, call)).value
        except (WaitTimeout, WaitReplaced, InvalidRequest) as error:
            if not slices.continues_after(error):
                raise


async def leave_queue(requester: Requester, probe: Call[Any]) -> None:
    """Give up a place in the queue for an owner that other programs may have too.

    If the probe is granted the lock, only a new grant is released: another may be in use.
    """

    async def release_if_new(grant: LockBody | GroupBody) -> None:
        if grant.repeated is False:
            kind = make_hold_call_builder(grant)
            has_label = bool(kind.locks[0].once_for)
            await release_unwanted_grant(requester, kind, returns_attempt=has_label)

    await undo_interrupted_call(requester, [unmark_wait(probe)], release_if_new)


async def release_unwanted_grant(
    requester: Requester,
    kind: HoldCallBuilder[Any],
    deadline_s: float = CLEANUP_TIMEOUT_S,
    *,
    returns_attempt: bool,
) -> None:
    """Release a grant; with ``returns_attempt``, its run-once work counts as never started."""
    release = kind.release({"started": False} if returns_attempt else None)
    with suppress(NotFound):
        await requester.request(release, deadline_s=deadline_s, attempt_s=deadline_s / 2)


def with_probe_lease(body: B) -> B:
    """Return the request with a short lease, so that an unwanted grant soon expires by itself."""
    if isinstance(body.timeout, int | float):
        body = replace(body, timeout=min(body.timeout, GRANT_PROBE_LEASE_S_MAX))
    return body


def unmark_wait(probe: Call[T]) -> Call[T]:
    """Return a probe that does not count as a wait, because a closing client sends no waits."""
    return replace(probe, wait_s=0.0, with_wait=None, waiter=None)


async def send_long_poll(
    requester: Requester,
    poll: LongPoll,
    call: Call[T],
    on_send: Callable[[Call[Any]], None] | None = None,
) -> CallResult[T]:
    """Send one long poll with retries, allowing extra time for an outage."""
    deadline_s = requester.settings.deadline_s + poll.outage_s
    if poll.keep_s and poll.wait_s <= _SHORT_POLL_S:
        # The node ends such a poll by its own timer, even while the cluster has no leader.
        call = replace(call, is_punctual=True)
    return await requester.request(call, deadline_s=deadline_s, on_send=on_send)


async def refuse_endless_wait(
    requester: Requester, resources: Sequence[str], mode: str, *, is_any: bool
) -> None:
    """Refuse to wait for locks that can't become free until this program exits.

    Raises:
        HeldOutside: An enclosing process, such as ``gorilla run``, holds one of the locks; with
            ``is_any``, all of them.

    """
    token, endless = read_exported_lock_token(), []
    for name in resources:
        around = filter_holds_by_resource([name], outer_holds())
        if token and not around:
            with suppress(RequestRefused):  # the token belongs to another lock
                lock = await requester.value(locks.status(name, token))
                around = [OuterHold.of(lock)]
        try:
            if around:
                refuse_if_blocked_by_outer_hold(
                    around, await requester.value(locks.show(name)), mode
                )
        except HeldOutside as error:
            endless.append(error)
    if len(endless) >= (len(resources) if is_any else 1):
        raise endless[0]


def with_long_poll(body: B, poll: LongPoll) -> B:
    return replace(body, wait=poll.wait_s or UNSET, keep_place=poll.keep_s or UNSET)


keep_old_names(__name__)
