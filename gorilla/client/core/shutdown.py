"""Releases what a client holds before it is closed: one logic for both faces."""

from typing import Final

from gorilla.client.core.acquire import RELEASE_S
from gorilla.client.core.cleanup import ERRAND_S
from gorilla.client.core.hold import HoldBase, Registered, log
from gorilla.client.core.retry import Requester
from gorilla.client.core.session import SessionBase
from gorilla.client.errors import ClosedError, GorillaError, LockLost

ASKING_S: Final = ERRAND_S + 0.5
"""Longest wait for calls that are asking for a lock (seconds)."""

LOOK_S: Final = 0.01


async def let_all_go(requester: Requester, registered: Registered) -> None:
    """Release what is still held, and what is being granted, within a bound.

    In a forked process, nothing is done: the locks belong to its parent.
    """
    if registered.is_forked:
        return
    try:
        await _wait_for_acquires(requester, registered)
    except ClosedError:
        log.debug("the client was already closed: what it requested expires")
    until_s = requester.now_s() + RELEASE_S
    held = registered.all()
    # Sessions come last: the end of one releases what is held in it.
    for some in (
        [one for one in held if not isinstance(one, SessionBase)],
        [one for one in held if isinstance(one, SessionBase)],
    ):
        await requester.io.side_by_side([_let_go(requester, one, until_s) for one in some])


async def _let_go(requester: Requester, held: HoldBase, until_s: float) -> None:
    if requester.now_s() >= until_s:
        log.warning("%s was still held when its client was closed: it expires", held.name)
        held.drop()
        return
    try:
        await held.let_go(joins=True)
    except LockLost as error:
        log.debug("%s was lost before its client was closed: %s", held.name, error)
    except GorillaError as error:
        log.warning("%s could not be released when its client was closed: %s", held.name, error)


async def _wait_for_acquires(requester: Requester, registered: Registered) -> None:
    """Wait until no call is asking for a lock, within a bound."""
    until_s = requester.now_s() + ASKING_S
    # Each of these threads or tasks ends within an attempt, and none can be made to end sooner.
    while registered.is_asking and requester.now_s() < until_s:
        await requester.pause(LOOK_S)
    await registered.errands.wait()
