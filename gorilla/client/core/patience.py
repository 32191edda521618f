"""Decides whether a lock is asked for again after an answer that did not grant it."""

from typing import TYPE_CHECKING, Final

from gorilla.client.core.retry import Requester
from gorilla.client.core.wait import Slice, Slices
from gorilla.client.errors import (
    GorillaError,
    ModeConflict,
    OutcomeUnknown,
    Unavailable,
    WaitReplaced,
)
from gorilla.wire.lock_requests import RESOURCES_MAX

if TYPE_CHECKING:
    from gorilla.client.core.acquire import Wanted

PAUSE_S_MAX: Final = 5.0
"""Longest pause of a wait without a limit while no node can serve (seconds)."""

REPLACED_MAX: Final = 8
"""How often late requests of earlier calls may end a wait."""


class Patience:
    """The wait of one acquisition: whether to ask again, and how."""

    def __init__(self, requester: Requester, wanted: "Wanted") -> None:
        """Begin the wait."""
        self._wanted = wanted
        self._is_unique = wanted.owner is None or wanted.reuse is False
        """Whether no other thread, task or program counts as the same holder."""
        self._slices = Slices(requester, wanted.wait_s)
        self._replaced = 0
        self._cleared = 0
        self._pause_s = 0.1

    def slice(self) -> Slice:
        """Return how long to queue with the next request, and whether to keep the place then."""
        return self._slices.next()

    def is_left(self, error: GorillaError) -> bool:
        """Return whether to ask again after ``error``."""
        if self._slices.go_on(error):
            return True
        if isinstance(error, WaitReplaced):
            # For a unique holder it was a late request of an earlier call, whose answer nobody
            # waits for any more.
            self._replaced += 1
            return self._is_unique and self._replaced <= REPLACED_MAX
        is_outage = isinstance(error, Unavailable | OutcomeUnknown)
        return is_outage and self._wanted.wait_s is None

    def is_own(self, error: ModeConflict) -> bool:
        """Return whether only something left over from this very owner is in the way.

        The client knows what it holds, and nobody else counts as a unique holder.
        """
        self._cleared += 1
        conflict = error.conflict
        is_own = conflict is not None and conflict.why != "slots"
        return is_own and self._is_unique and self._cleared <= RESOURCES_MAX

    def pause_s(self) -> float:
        """Return how long to pause while no node can serve."""
        pause_s, self._pause_s = self._pause_s, min(PAUSE_S_MAX, 2 * self._pause_s)
        return pause_s
