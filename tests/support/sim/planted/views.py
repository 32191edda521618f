"""Bugs to plant in reads: holders, queues, explanations and release requests."""

from contextlib import AbstractContextManager
from typing import Any

from msgspec.structs import replace

from gorilla.domain import explanations as explaining
from gorilla.domain.rules import held_locks as holding
from gorilla.domain.state import blockers
from gorilla.service.locks.reads import LockReader, LockView
from tests.support.sim.patching import replaced


def shown_without_the_last_waiter() -> AbstractContextManager[None]:
    """Omit the last waiter from a lock's view."""

    async def show(self: Any, lock: str, *, stale: bool = False) -> LockView:
        view = await original(self, lock, stale=stale)
        return replace(view, waiters=view.waiters[:-1])

    original = LockReader.show
    return replaced(LockReader, show=show)


def wish_lost_at_extension() -> AbstractContextManager[None]:
    """Forget a release request when the holder extends its lease."""

    def extend_lease(*args: Any, **more: Any) -> Any:
        return replace(original(*args, **more), release_request=None)

    original = holding.extend_lease
    return replaced(holding, extend_lease=extend_lease)


def everybody_before_is_in_the_way() -> AbstractContextManager[None]:
    """Name a lock's holder as a waiter's blocker even if the lock has free slots."""

    def find_at_lock(self: Any, lock: str) -> Any:
        return self._first_blocker_per_owner(
            self._graph.holders(lock), includes_shared=True
        ) or original(self, lock)

    original = blockers.BlockerFinder.find_at_lock
    return replaced(blockers.BlockerFinder, find_at_lock=find_at_lock)


def chain_not_followed() -> AbstractContextManager[None]:
    """Never report that a holder is itself waiting."""
    return replaced(explaining, find_blocker_chain=lambda *_: ())


def stale_told_as_latest() -> AbstractContextManager[None]:
    """Serve a stale view of a lock even when a linearizable one was requested."""

    async def show(self: Any, lock: str, *, stale: bool = False) -> LockView:
        view = await original(self, lock, stale=True)
        return view if stale else replace(view, age_ms=None)

    original = LockReader.show
    return replaced(LockReader, show=show)
