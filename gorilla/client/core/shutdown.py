"""Releases a client's locks and sessions when it is closed, in batches where possible.

A lock whose block is still open is not released, because its work may still be running. It is lost
instead, and the block releases it at its end. The end of a session follows the same rule.
"""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from typing import Final

from gorilla import keep_old_names
from gorilla.client.core.cleanup import CLEANUP_TIMEOUT_S, is_interruption
from gorilla.client.core.extension import (
    ATTEMPTS_PER_LEASE,
    MUTEX_POLL_INTERVAL_S,
    PENDING_EXTENSION_WAIT_S,
    RELEASE_TIMEOUT_S,
    HoldExtender,
)
from gorilla.client.core.hold import EndReason, HoldBase, HoldRegistry
from gorilla.client.core.keeper import UNBATCHED_CALLS_IN_FLIGHT_MAX
from gorilla.client.core.retry import Requester
from gorilla.client.errors import (
    ClosedError,
    GorillaError,
    LockLost,
    LossReason,
    NotFound,
    OutcomeUnknown,
    Unavailable,
)
from gorilla.client.log import log

PENDING_ACQUIRES_TIMEOUT_S: Final = CLEANUP_TIMEOUT_S + 0.5
"""Maximum wait for acquire calls that are in flight (seconds)."""

RELEASE_ALL_TIMEOUT_S: Final = 2 * RELEASE_TIMEOUT_S
RELEASE_TIMEOUT_PER_HOLD_S: Final = 0.002
"""Seconds that each hold adds to ``RELEASE_ALL_TIMEOUT_S``, the time limit for all releases."""


async def release_all(
    requester: Requester,
    registry: HoldRegistry,
    reconnect: Callable[[], AbstractAsyncContextManager[Requester]] | None = None,
) -> None:
    """Release all holds without an open block, including those that are just being granted.

    Open blocks use ``reconnect`` for their own release. In a forked process, nothing is done: the
    locks belong to its parent.
    """
    if registry.is_forked:
        return
    registry.is_closing = True
    registry.keeper.abandon_leftovers()
    await _wait_for_acquires(requester, registry)
    registry.is_closed, registry.reconnect = True, reconnect
    sessions = registry.sessions()
    for held in _find_holds_of_open_blocks(registry.locks(), sessions):
        await held._abandon(LossReason.CLOSED)
    releases = _BulkRelease(requester, registry, "its client was closed")
    await releases.run(registry.locks())
    # Ending a session releases its locks, so sessions come last, and never under an open block.
    for session in sessions:
        if session._has_lock_in_block:
            await session._abandon(LossReason.CLOSED)
    await releases.run(registry.sessions())
    await registry.cleanup.wait()  # these release locks that were granted during shutdown


async def release_locks_of_session(
    requester: Requester,
    registry: HoldRegistry,
    locks: Sequence[HoldExtender],
    silence_s_max: float,
) -> None:
    """Release locks of a session that can't end yet."""
    for extension in locks:
        extension.requester = requester
    releases = _BulkRelease(requester, registry, "its session ended", silence_s_max)
    await releases.release_locks(locks)


def _find_holds_of_open_blocks(
    locks: Sequence[HoldBase], sessions: Sequence[HoldBase]
) -> list[HoldBase]:
    """Return the holds that open blocks rely on; a session's block relies on all its locks."""
    found = [held for held in locks if held._has_open_block]
    for session in sessions:
        if session._has_open_block:
            found += [*session._held_locks(), session]
    return found


@contextmanager
def defer_cancellation_of_caller(registry: HoldRegistry) -> Iterator[None]:
    """Let a task that closes the client inside its own block finish that before it is cancelled."""
    holds = [] if registry.is_forked else registry.locks()
    resumers = [resume for held in holds if (resume := held._defer_cancellation_of_caller())]
    try:
        yield
    finally:
        for resume in resumers:
            resume()


async def _wait_for_acquires(requester: Requester, registry: HoldRegistry) -> None:
    # An acquire in flight can't be stopped, but finishes within one attempt.
    until_s = requester.now_s() + PENDING_ACQUIRES_TIMEOUT_S
    try:
        while registry.is_acquiring and requester.now_s() < until_s:
            await requester.pause(MUTEX_POLL_INTERVAL_S)
    except ClosedError:
        log.debug("the client was already closed: what it requested expires")
    await registry.cleanup.wait()


class _BulkRelease:
    """Releases many holds, until the time limit passes or no node responds any more."""

    def __init__(
        self,
        requester: Requester,
        registry: HoldRegistry,
        occasion: str,
        silence_s_max: float = RELEASE_TIMEOUT_S,
    ) -> None:
        self._requester = requester
        self._registry = registry
        self._occasion = occasion
        self._silence_s_max = silence_s_max
        self._answered_s = requester.now_s()
        self._until_s = self._answered_s + RELEASE_ALL_TIMEOUT_S
        self._pending: dict[HoldExtender, None] = {}
        """The unreleased holds, in order."""

    @property
    def _left_s(self) -> float:
        return min(self._answered_s + self._silence_s_max, self._until_s) - self._requester.now_s()

    async def run(self, holds: Sequence[HoldBase]) -> None:
        self._until_s += RELEASE_TIMEOUT_PER_HOLD_S * len(holds)
        is_late, started_s = self._left_s <= 0, self._requester.now_s()
        try:
            for held in holds:
                if (lost := held.lost) is not None:
                    log.debug("%s was lost before its client was closed: %s", held.resource, lost)
                    held._stop_and_unregister(EndReason.RELEASED)
                elif is_late:
                    log.warning(
                        "%s was still held when its client was closed: it expires", held.resource
                    )
                    held._stop_and_unregister(EndReason.CLOSED)
                elif not held._is_lost_or_released:
                    held._released_by = LossReason.CLOSED
                    self._pending[held._stop_and_unregister(EndReason.RELEASED)] = None
            # That takes seconds for very many holds, and is no silence of the cluster.
            self._answered_s += self._requester.now_s() - started_s
            await self._release_pending()
        except BaseException as error:
            if is_interruption(error):
                # Nothing else would release the pending holds now.
                self._silence_s_max, self._answered_s = CLEANUP_TIMEOUT_S, self._requester.now_s()
                self._registry.cleanup.start(self._release_pending(), frozenset())
            raise

    async def release_locks(self, locks: Sequence[HoldExtender]) -> None:
        self._until_s += RELEASE_TIMEOUT_PER_HOLD_S * len(locks)
        self._pending = dict.fromkeys(locks)
        await self._release_pending()

    async def _release_pending(self) -> None:
        with suppress(ClosedError):  # the single calls report the error
            await self._send_batches()
        queue = deque(self._pending)

        async def send_single_calls() -> None:
            while queue:
                await self._send_single_call(queue.popleft())

        await self._registry.keeper.gather(
            [send_single_calls] * min(len(queue), UNBATCHED_CALLS_IN_FLIGHT_MAX)
        )

    async def _send_batches(self) -> None:
        queue = deque(one for one in self._pending if one.kind.fits_batch)
        if len(queue) <= 1 or not self._registry.keeper.can_batch:
            return
        requester, batches = self._requester, self._registry.keeper.batches
        until_s = requester.now_s() + min(
            PENDING_EXTENSION_WAIT_S, self._left_s / ATTEMPTS_PER_LEASE
        )
        for one in queue:
            await one.wait_until_idle(until_s)
        failures = 0
        while queue and self._left_s > 0:
            failure = await self._send_batch(queue)
            failures = 0 if failure is None else failures + 1
            if failure is not None:
                await requester.pause(
                    max(0.0, min(batches.pause_s(failures, failure), self._left_s))
                )

    async def _send_batch(self, queue: deque[HoldExtender]) -> GorillaError | None:
        """Send the next calls of ``queue``; return the last error that calls for a backoff."""
        requester, batches = self._requester, self._registry.keeper.batches
        some = [queue.popleft() for _ in range(min(batches.SIZE, len(queue)))]
        extensions = [one.unanswered for one in some]
        calls = [call or one.release_call() for one, call in zip(some, extensions, strict=True)]
        timeout_s = min(requester.settings.attempt_s, self._silence_s_max / 2, self._left_s)
        outcomes = await batches.send(calls, max(MUTEX_POLL_INTERVAL_S, timeout_s))
        queue.extend(some[len(outcomes) :])
        failure = None
        for one, extension, outcome in zip(some, extensions, outcomes, strict=False):
            if outcome is None:
                continue
            if isinstance(outcome, Unavailable | OutcomeUnknown):
                one.record_error(failure := outcome)
                queue.append(one)
                continue
            self._answered_s = requester.now_s()
            if extension is None or isinstance(outcome, NotFound):
                one.record_release()
                del self._pending[one]
            else:
                one.apply_outcome(outcome)  # records the extension's new token
                queue.append(one)
        return failure

    async def _send_single_call(self, extension: HoldExtender) -> None:
        name = extension.hold.resource
        why: object = extension.hold.trouble or "no node responds"
        try:
            if self._left_s > 0:
                await extension.release(self._left_s)
                why = None
        except LockLost as error:
            log.debug("%s was lost before %s: %s", name, self._occasion, error)
            why = None
        except GorillaError as error:
            why = error
        self._pending.pop(extension, None)
        if why is None:
            self._answered_s = self._requester.now_s()
        else:
            extension.report_failed_release()
            log.warning("%s could not be released when %s: %s", name, self._occasion, why)


keep_old_names(__name__)
