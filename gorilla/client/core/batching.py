"""Gathers calls that are not urgent into one request; each gets its own answer.

This layer is below the retries: the outcome of a call is the same as if it had been sent by itself,
under the same idempotency key. A node that does not know batches gets single calls.
"""

import secrets
from abc import abstractmethod
from collections.abc import Sequence
from math import floor, frexp
from typing import TYPE_CHECKING, Any, Final

import msgspec
from typing_extensions import override

from gorilla.client.core.batch import Batch
from gorilla.client.core.ports import AnswerLost, HttpAnswer, Io, Opened, Wakeup

if TYPE_CHECKING:
    from gorilla.client.calls import Call

LOOK_S: Final = 0.005
"""Calls are gathered until none has come for so long (seconds)."""

LOOKS_MAX: Final = 10

GATHERED_S_LEAST: Final = 0.25
"""An attempt that has less time than this is sent at once, by itself."""

ALONE_S: Final = 60.0
"""How long an endpoint gets single calls after it refused a batch (seconds)."""

PHASES: Final = 1_000

LATE_SHARE: Final = 1 / 8
"""The share of a step by which a call may be late, in order to be sent with others."""

Place = tuple[str, int]
"""An endpoint, and the magnitude of the timeout: an urgent call must not shorten others' time."""


def place_of(endpoint: str, timeout_s: float) -> Place:
    """Return the place at which a call is gathered with others."""
    return endpoint, frexp(timeout_s)[1]


class Gathering(Io):
    """An :class:`Io` that sends calls in batches where it may, over another one."""

    def __init__(self, io: Io) -> None:
        """Send through ``io``."""
        self._io = io
        self._alone_until_s: dict[str, float] = {}
        # Random, so that programs that were started together don't all ask at the same time.
        self._phase = secrets.randbelow(PHASES) / PHASES

    @override
    def now_s(self) -> float:
        return self._io.now_s()

    @override
    async def pause(self, seconds: float) -> None:
        await self._io.pause(seconds)

    @override
    def wakeup(self) -> Wakeup:
        return self._io.wakeup()

    @override
    async def open(self, endpoint: str, call: "Call[Any]", timeout_s: float) -> Opened:
        return await self._io.open(endpoint, call, timeout_s)

    @override
    def shared_s(self, due_s: float, step_s: float) -> float:
        steps = due_s / step_s - self._phase
        return (floor(steps + LATE_SHARE) + self._phase) * step_s

    @override
    async def send(self, endpoint: str, call: "Call[Any]", timeout_s: float) -> HttpAnswer:
        if call.joins and timeout_s >= GATHERED_S_LEAST and self._takes_many(endpoint):
            answer = await self._send_with_others(endpoint, call, timeout_s)
            if answer is not None:
                return answer
        return await self._io.send(endpoint, call, timeout_s)

    @abstractmethod
    async def _send_with_others(
        self, endpoint: str, call: "Call[Any]", timeout_s: float
    ) -> HttpAnswer | None:
        """Send a call with others that come at the same time; None: it must be sent by itself.

        Raises as :meth:`send`.
        """

    def _takes_many(self, endpoint: str) -> bool:
        return self.now_s() >= self._alone_until_s.get(endpoint, 0.0)

    async def _until_all_came(self, batch: Batch) -> None:
        """Wait until no more calls are added to ``batch``, within a bound."""
        known = 0
        for _ in range(LOOKS_MAX):
            if len(batch) == known:
                return
            known = len(batch)
            await self._io.pause(LOOK_S)

    async def _answers(
        self, endpoint: str, batch: Batch, timeout_s: float
    ) -> Sequence[HttpAnswer | None]:
        """Send ``batch``, and return the answer to each call; None: it must be sent by itself."""
        alone = [None] * len(batch)
        if len(batch) == 1:
            return alone
        answer = await self._io.send(endpoint, batch.call(), timeout_s)
        if answer.status == 200:  # noqa: PLR2004  of HTTP
            try:
                return batch.answers(answer.body)
            except (msgspec.MsgspecError, ValueError) as error:
                raise AnswerLost(f"the answer does not fit the batch: {error}") from error
        if 400 <= answer.status < 500 and answer.status != 429:  # noqa: PLR2004  of HTTP
            # An older node, or a proxy in front of it that lets only known paths through.
            self._alone_until_s[endpoint] = self.now_s() + ALONE_S
            return alone
        return [answer] * len(batch)
