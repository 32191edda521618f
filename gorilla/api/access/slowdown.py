"""Brute-force protection: delays refusals to addresses that send many invalid tokens.

Valid tokens are never delayed, even from an address that sends invalid ones: all clients behind a
load balancer share one address.
"""

import asyncio
from typing import Final

from gorilla.service.access.quotas import RateExceededError

UNDELAYED_FAILURES_MAX: Final = 10
"""Number of invalid tokens per address that are refused without delay."""

FAILURE_COUNT_RESET_S: Final = 60.0
"""Time without an invalid token after which an address's count is reset."""

DELAY_STEP_S: Final = 0.05
DELAY_S_MAX: Final = 2.0
DELAYED_REFUSALS_MAX: Final = 256
"""Maximum number of refusals delayed at once; further requests get a 429 immediately."""

TRACKED_ADDRESSES_MAX: Final = 4_096
"""Maximum number of tracked addresses; beyond it, all counts are reset."""


class FailedAuthSlowdown:
    """Counts failed authentications per address, and delays their refusals."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._failed: dict[str, tuple[int, float]] = {}
        self._waiting = 0

    async def delay_after_failure(self, address: str) -> None:
        """Record an invalid token from ``address``, and sleep for the resulting delay.

        Raises:
            RateExceededError: Too many refusals are delayed already.

        """
        now_s = self._loop.time()
        count, last_s = self._failed.get(address, (0, now_s))
        count = 1 if now_s - last_s > FAILURE_COUNT_RESET_S else count + 1
        if len(self._failed) >= TRACKED_ADDRESSES_MAX and address not in self._failed:
            self._failed.clear()
        self._failed[address] = (count, now_s)
        if count <= UNDELAYED_FAILURES_MAX:
            return
        if self._waiting >= DELAYED_REFUSALS_MAX:
            raise RateExceededError("Too many wrong tokens; nothing was done.", "", DELAY_S_MAX)
        self._waiting += 1
        try:
            future = self._loop.create_future()
            delay_s = min(DELAY_S_MAX, DELAY_STEP_S * (count - UNDELAYED_FAILURES_MAX))
            timer = self._loop.call_later(delay_s, _resolve_future_if_pending, future)
            try:
                await future
            finally:
                timer.cancel()
        finally:
            self._waiting -= 1


def _resolve_future_if_pending(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)
