"""Per-identity quotas: how much an identity may hold at once, and its request rate.

A node checks the quotas before it accepts a request, against its own copy of the state and its own
requests in flight. So an identity can exceed a quota through simultaneous requests to several
nodes, and through locks granted after a wait.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Container, Coroutine
from contextlib import asynccontextmanager
from typing import Any, Final, TypeVar

import msgspec

from gorilla.domain.state.working_state import IdentityUsage, UsageKind
from gorilla.service.errors import GorillaError
from gorilla.service.time import EventLoop

T = TypeVar("T")

IsRepeatedRequest = Callable[[], Awaitable[bool]]
"""A callback that returns whether a request is a retry with the same idempotency key. A retry needs
no quota: refusing it would wrongly report that nothing was done although the first attempt took
effect."""

RATE_LIMIT_BURST_S: Final = 1.0
"""Burst size of the rate limit, in seconds' worth of requests."""

IN_FLIGHT_WAIT_S_MAX: Final = 1.0
"""Maximum wait for in-flight requests whose outcomes decide whether a new one fits the quota."""

RATE_LIMITED_IDENTITIES_MAX: Final = 20_000
"""Maximum number of identities that the rate limiter tracks; beyond it, all counts are reset."""


class QuotaExceededError(GorillaError):
    """Definite failure: the identity has reached a quota."""

    def __init__(self, message: str, setting: str, retry_after_s: float) -> None:
        super().__init__(message)
        self.setting = setting
        self.retry_after_s = retry_after_s


class RateExceededError(QuotaExceededError):
    """Definite failure: the identity exceeded its request rate."""


class IdentityLimits(msgspec.Struct, frozen=True, kw_only=True):
    locks: int = 0
    waits: int = 0
    sessions: int = 0
    checkpoints: int = 0
    jobs: int = 0
    requests_per_s: int = 0


NO_LIMITS: Final = IdentityLimits()


class Quotas:
    """Enforces the per-identity quotas and the rate limit on one node.

    Attributes:
        has_usage_limits: Whether any quota other than the rate limit is set.
        has_job_limit: Whether the quota of jobs is set.

    """

    def __init__(
        self, limits: IdentityLimits, loop: EventLoop, usage: Callable[[], IdentityUsage]
    ) -> None:
        self._limits = {
            UsageKind.LOCKS: limits.locks,
            UsageKind.WAITS: limits.waits,
            UsageKind.SESSIONS: limits.sessions,
            UsageKind.CHECKPOINTS: limits.checkpoints,
            UsageKind.JOBS: limits.jobs,
        }
        self.has_usage_limits = any(self._limits.values())
        self.has_job_limit = bool(limits.jobs)
        self._requests_per_s = limits.requests_per_s
        self._loop = loop
        self._usage = usage
        self._in_flight: Counter[tuple[UsageKind, str]] = Counter()
        """The quota reserved by in-flight requests, per kind and identity. The replicated state may
        already count these requests too."""
        self._starting_jobs: dict[str, list[str]] = {}
        """For each identity, the lock of every in-flight request that may create a job."""
        self._next_completion: asyncio.Future[None] | None = None
        """Resolved when the next in-flight request completes."""
        self._refilled_at_s: dict[str, float] = {}
        """For each identity, the loop time at which its burst allowance is full again."""

    async def require_quota(
        self, kind: UsageKind, identity: str, extra_usage: int, is_repeat: IsRepeatedRequest
    ) -> None:
        """Check that the identity's current usage plus ``extra_usage`` fits its quota.

        Raises:
            QuotaExceededError: The quota would be exceeded.

        """
        most = self._limits[kind]
        is_full = (
            most and extra_usage and self._usage().get_count(kind, identity) + extra_usage > most
        )
        if is_full and not await is_repeat():
            raise self._make_limit_error((kind, identity))

    async def run_within_quota(
        self,
        kind: UsageKind,
        identity: str,
        extra_usage: Callable[[], int],
        request: Coroutine[Any, Any, T],
        is_repeat: IsRepeatedRequest,
    ) -> T:
        """Await ``request`` with quota reserved for it, and return its outcome.

        Args:
            extra_usage: Returns how much the request would add to the identity's usage.
            request: A coroutine, which is not started if the quota would be exceeded.

        Raises:
            QuotaExceededError: The quota would be exceeded.

        """
        key, amount = (kind, identity), 0
        try:
            if self._limits[kind]:
                amount = await self._wait_for_quota(key, extra_usage, is_repeat)
                self._in_flight[key] += amount
            return await request
        finally:
            request.close()
            if amount:
                self._release_reservation(key, amount)

    @asynccontextmanager
    async def reserve_job(
        self, identity: str, lock: str, jobs: Container[str], is_repeat: IsRepeatedRequest
    ) -> AsyncIterator[None]:
        """Reserve quota during a request that adds ``lock`` to ``jobs``.

        Several machines start the same job and may wait for hours, so reservations are by name.

        Raises:
            QuotaExceededError: The quota would be exceeded.

        """
        new = {one for one in self._starting_jobs.get(identity, ()) if one not in jobs}
        if lock not in new:
            await self.require_quota(UsageKind.JOBS, identity, len(new) + 1, is_repeat)
        self._starting_jobs.setdefault(identity, []).append(lock)
        try:
            yield
        finally:
            self._starting_jobs[identity].remove(lock)
            if not self._starting_jobs[identity]:
                del self._starting_jobs[identity]

    async def _wait_for_quota(
        self,
        key: tuple[UsageKind, str],
        extra_usage: Callable[[], int],
        is_repeat: IsRepeatedRequest,
    ) -> int:
        """Wait until the request is certain to fit the quota; return the amount to reserve."""
        most, until_s = self._limits[key[0]], self._loop.time() + IN_FLIGHT_WAIT_S_MAX
        while amount := extra_usage():
            has, asked = self._usage().get_count(*key), self._in_flight[key]
            if key[0] is UsageKind.WAITS:
                has, asked = max(has, asked), 0  # most waits are counted in both
            if has + asked + amount <= most:
                break
            left_s = until_s - self._loop.time()
            if has + amount > most or left_s <= 0:
                if await is_repeat():
                    return 0
                raise self._make_limit_error(key)
            self._next_completion = (
                self._next_completion or asyncio.get_running_loop().create_future()
            )
            await asyncio.wait((self._next_completion,), timeout=left_s)
        return amount

    def _make_limit_error(self, key: tuple[UsageKind, str]) -> QuotaExceededError:
        kind, identity = key
        setting = f"access.max_{kind}"
        message = (
            f"{identity!r} may have {self._limits[kind]} {kind} at once ({setting}); nothing was"
            " done."
        )
        if kind is UsageKind.JOBS:
            message += (
                " Retire jobs that are no longer used (gorilla job retire), or raise the limit."
            )
        return QuotaExceededError(message, setting, RATE_LIMIT_BURST_S)

    def _release_reservation(self, key: tuple[UsageKind, str], amount: int) -> None:
        self._in_flight[key] -= amount
        if not self._in_flight[key]:
            del self._in_flight[key]
        if self._next_completion is not None:
            self._next_completion.set_result(None)
            self._next_completion = None

    def require_within_rate(self, identity: str) -> None:
        """Count a request against the identity's rate limit.

        Raises:
            RateExceededError: The rate limit is exceeded.

        """
        if not self._requests_per_s:
            return
        now_s = self._loop.time()
        full_s = max(now_s, self._refilled_at_s.get(identity, 0.0)) + 1 / self._requests_per_s
        if full_s - now_s > RATE_LIMIT_BURST_S:
            setting = "access.max_requests_per_s"
            message = (
                f"{identity!r} may send {self._requests_per_s} requests a second to a node"
                f" ({setting}); nothing was done."
            )
            raise RateExceededError(message, setting, full_s - now_s - RATE_LIMIT_BURST_S)
        if len(self._refilled_at_s) >= RATE_LIMITED_IDENTITIES_MAX:
            self._refilled_at_s.clear()
        self._refilled_at_s[identity] = full_s
