"""The slowdown of wrong tokens: an address that sends many waits longer for each refusal.

Valid tokens never wait, whatever else comes from their address: all clients behind a load balancer
have the same one.
"""

import asyncio
from typing import Final

from gorilla.service.access.quotas import RateExceededError

FREE: Final = 10
"""Wrong tokens of one address that are refused without delay."""

FORGET_S: Final = 60.0
"""Time without a wrong token after which an address begins anew."""

STEP_S: Final = 0.05
DELAY_S_MAX: Final = 2.0
WAITING_MAX: Final = 256
"""Refusals that are delayed at once; further ones are answered immediately, with 429."""

ADDRESSES_MAX: Final = 4_096
"""Addresses that are remembered; then all begin anew."""


class Slowdown:
    """The delays of refusals by address."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._failed: dict[str, tuple[int, float]] = {}
        self._waiting = 0

    async def wait(self, address: str) -> None:
        """Record a wrong token from ``address``, and wait as long as its refusal is delayed.

        Raises:
            RateExceededError: Too many refusals are delayed already.

        """
        now_s = self._loop.time()
        count, last_s = self._failed.get(address, (0, now_s))
        count = 1 if now_s - last_s > FORGET_S else count + 1
        if len(self._failed) >= ADDRESSES_MAX and address not in self._failed:
            self._failed.clear()
        self._failed[address] = (count, now_s)
        if count <= FREE:
            return
        if self._waiting >= WAITING_MAX:
            raise RateExceededError("Too many wrong tokens; nothing was done.", "", DELAY_S_MAX)
        self._waiting += 1
        try:
            over = self._loop.create_future()
            delay_s = min(DELAY_S_MAX, STEP_S * (count - FREE))
            timer = self._loop.call_later(delay_s, _finish, over)
            try:
                await over
            finally:
                timer.cancel()
        finally:
            self._waiting -= 1


def _finish(over: asyncio.Future[None]) -> None:
    if not over.done():
        over.set_result(None)
