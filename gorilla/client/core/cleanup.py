"""Releases the locks that interrupted calls leave behind, and tracks those that may remain.

A cancelled request may still take effect, and its unread response may grant a lock. So an
interrupted call is cleaned up: the client finds out whether a lock was granted, and releases it.
"""

import _thread
import contextlib
import threading
from collections.abc import Callable, Coroutine, Iterable, Sequence
from typing import Any, Final, TypeVar
from weakref import WeakValueDictionary, ref

from gorilla import keep_old_names
from gorilla.client.calls import Call
from gorilla.client.core.ports import WrongEventLoop, run_now
from gorilla.client.core.retry import Requester
from gorilla.client.errors import (
    ClosedError,
    GorillaError,
    OutcomeUnknown,
    RequestRefused,
    Unavailable,
)
from gorilla.client.log import log
from gorilla.wire.names import to_nfc

T = TypeVar("T")

CLEANUP_TIMEOUT_S: Final = 1.5
"""Seconds allowed for finding an interrupted call's grant, and again for releasing it; short, so
that Ctrl-C exits quickly."""

UNCERTAIN_RELEASES_MAX: Final = 1024
SEEN_FENCING_TOKENS_MAX: Final = 4096
UNCERTAIN_ACQUIRES_MAX: Final = 4096

JobCoroutine = Coroutine[Any, Any, None]
LockKeys = frozenset[tuple[str, str]]
"""A set of (lock name, owner) pairs."""


def lock_keys(resources: Iterable[str], owner: str) -> LockKeys:
    return frozenset([(to_nfc(resource), owner) for resource in resources])


class UncertainReleases:
    """Secrets of locks whose release is unconfirmed: it may still take effect, or be retried.

    The cluster grants the same owner the same lock again, with the same secret. A release that is
    still in flight would then release the new hold.
    """

    def __init__(self) -> None:
        self._guard = threading.Lock()
        self._secrets: dict[str, None] = {}

    def __contains__(self, secret: str) -> bool:
        return secret in self._secrets

    def add(self, secrets: Sequence[str]) -> None:
        with self._guard:
            self._secrets.update(dict.fromkeys(secrets))
            while len(self._secrets) > UNCERTAIN_RELEASES_MAX:
                del self._secrets[next(iter(self._secrets))]

    def discard(self, secrets: Sequence[str]) -> None:
        """Forget secrets whose release is confirmed; a delayed release can no longer do harm."""
        with self._guard:
            for secret in secrets:
                self._secrets.pop(secret, None)


class SeenFencingTokens:
    """The last fencing token that this client has held, for each lock and owner.

    The cluster returns the remainder of an old hold to the same owner. Writes of the old hold may
    still be in flight, and its release may be yet to come, so a new hold needs a new fencing token.
    """

    def __init__(self) -> None:
        self._guard = threading.Lock()
        self._last: dict[tuple[str, str], tuple[int, ref[object] | None]] = {}
        self._evicted_in_use: WeakValueDictionary[tuple[str, str, int], object] = (
            WeakValueDictionary()
        )
        self._forgotten_max = 0

    def is_old(self, resource: str, owner: str, fencing_token: int) -> bool:
        with self._guard:
            last, _ = self._last.get((resource, owner), (0, None))
            return fencing_token <= last or (resource, owner, fencing_token) in self._evicted_in_use

    def may_be_old(self, resource: str, owner: str, fencing_token: int) -> bool:
        """Like :meth:`is_old`, but also true if the token's entry may have been evicted."""
        last, _ = self._last.get((resource, owner), (self._forgotten_max, None))
        return fencing_token <= last

    def add(self, resource: str, owner: str, fencing_token: int, releaser: object = None) -> None:
        """Record a grant. Its token stays known while ``releaser``, which can end it, exists."""
        with self._guard:
            self._last.pop((resource, owner), None)
            self._last[resource, owner] = fencing_token, None if releaser is None else ref(releaser)
            while len(self._last) > SEEN_FENCING_TOKENS_MAX:
                key = next(iter(self._last))
                oldest, its_releaser = self._last.pop(key)
                self._forgotten_max = max(self._forgotten_max, oldest)
                if its_releaser is not None and (alive := its_releaser()) is not None:
                    self._evicted_in_use[*key, oldest] = alive


class UncertainAcquires:
    """Locks that an owner requested without a definite response, and may hold unknowingly."""

    def __init__(self) -> None:
        self._guard = threading.Lock()
        self._has_label: dict[tuple[str, str], bool] = {}

    def __contains__(self, key: tuple[str, str]) -> bool:
        return key in self._has_label

    def has_label(self, keys: LockKeys) -> bool:
        return any(map(self._has_label.get, keys))

    def add(self, keys: LockKeys, *, has_label: bool) -> None:
        with self._guard:
            for key in keys:
                self._has_label[key] = self._has_label.pop(key, False) or has_label
            while len(self._has_label) > UNCERTAIN_ACQUIRES_MAX:
                del self._has_label[next(iter(self._has_label))]


class CleanupRunner:
    """Runs the cleanups of interrupted calls; this base class blocks the calling thread."""

    def __init__(self) -> None:
        self.uncertain = UncertainReleases()
        self.seen = SeenFencingTokens()
        self.uncertain_acquires = UncertainAcquires()

    def start(self, work: JobCoroutine, _keys: LockKeys, /) -> None:
        """Run a cleanup of the given locks; if it fails, the locks expire instead."""
        run_now(run_and_log_errors(work))

    def start_from_finalizer(self, make: Callable[[], JobCoroutine], _keys: LockKeys, /) -> None:
        """Run a cleanup in the background, on behalf of a finalizer.

        The garbage collector may call this at any moment, so it takes no mutex, not even inside
        ``threading``.
        """
        with contextlib.suppress(RuntimeError):  # the program is ending, and its locks expire
            _thread.start_new_thread(lambda: run_now(run_and_log_errors(make())), ())

    async def wait(self, _keys: LockKeys | None = None, /) -> None:
        """Wait for pending cleanups (of the given locks only), which could undo a new acquire."""


async def run_and_log_errors(work: JobCoroutine) -> None:
    """Run a cleanup and log its errors, since no caller receives them."""
    try:
        await work
    except GorillaError as error:
        log.debug("cleanup failed, and what it should have released expires: %s", error)
    except Exception:
        log.exception("cleanup failed, and what it should have released expires")


def is_interruption(error: BaseException) -> bool:
    """Return whether ``error`` interrupted a call locally, so that its response goes unread."""
    return not isinstance(error, GorillaError | WrongEventLoop) or isinstance(error, ClosedError)


async def undo_interrupted_call(
    requester: Requester,
    calls: Sequence[Call[T]],
    release: Callable[[T], JobCoroutine],
    pause_s: float = 0.0,
) -> None:
    """Send ``calls`` to find out which grant an interrupted call received, and release it.

    The next call is sent only if the previous call gets no response. With ``pause_s``, during which
    a request in flight may take effect, all calls are sent.
    """
    share_s = CLEANUP_TIMEOUT_S / len(calls)
    for number, call in enumerate(calls):
        if number and pause_s:
            await requester.pause(pause_s)
        try:
            result = await requester.request(
                call, deadline_s=share_s, attempt_s=CLEANUP_TIMEOUT_S / 2
            )
        except (Unavailable, OutcomeUnknown) as error:
            log.debug("an interrupted request got no response, and is checked again: %s", error)
        except RequestRefused:
            if not pause_s:
                raise
        else:
            await release(result.value)
            if not pause_s:
                return


keep_old_names(__name__)
