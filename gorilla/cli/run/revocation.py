"""Notices that a lock was revoked before the next extension would show it.

This only saves time: no promise of ``gorilla run`` depends on it. If the stream breaks, or if no
node has room for it, the hold continues.
"""

import threading
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from gorilla.client.errors import GorillaError, Unavailable
from gorilla.wire.events import ForcedEventBody, ReleasedEventBody, StreamBody
from gorilla.wire.problems import ProblemCode

if TYPE_CHECKING:
    from gorilla.client import Client
    from gorilla.client._sync.calls import Events

TIMEOUT_S_MIN: Final = 6.0
"""Length of the shortest leases for which this is used (seconds). Shorter ones are extended so
often that a stream would not be faster."""

AGAIN_S: Final = 5.0
"""Pause before another attempt if no node could serve a stream (seconds)."""

_TYPES: Final = ("forced", "released")
"""Types of events by which others end a hold; ending its session releases it."""


class RevocationWatcher:
    """Watches one hold in its own thread.

    Attributes:
        told: A message about the revocation; None if there was none.

    """

    def __init__(self, client: "Client", resource: str, owner: str, fencing_token: int) -> None:
        """Prepare; nothing is watched yet.

        Args:
            client: A client that is not used for extensions, so that neither delays the other.
            resource: The name of the lock.
            owner: The owner of the hold.
            fencing_token: The fencing token of the grant.

        """
        self._client = client
        self._what = (resource, owner, fencing_token)
        self._guard = threading.Lock()
        self._over = threading.Event()
        self._stream: Events | None = None
        self.told: str | None = None

    def follow(self, on_lost: Callable[[], object]) -> None:
        """Start watching, and call ``on_lost`` once if the cluster has ended the hold."""
        threading.Thread(
            target=self._follow, args=(on_lost,), name="gorilla-news", daemon=True
        ).start()

    def end(self) -> None:
        """Stop watching; ``on_lost`` is not called after this."""
        with self._guard:
            self._over.set()
            stream = self._stream
        if stream is not None:
            stream.close()

    def _follow(self, on_lost: Callable[[], object]) -> None:
        resource, owner, _ = self._what
        with self._guard:
            if self._over.is_set():
                return
            stream = self._stream = self._client.events(resource, owner, _TYPES)
        while not self._over.is_set():
            try:
                for event in stream:
                    if self._is_end(event):
                        self._tell(event, on_lost)
                        return
            except Unavailable as error:
                if error.code == ProblemCode.OVERLOADED:
                    return  # the nodes have as many watchers as they allow
                self._over.wait(AGAIN_S)
            except GorillaError:
                return  # the request was refused, or the client was closed

    def _is_end(self, event: StreamBody) -> bool:
        resource, _, fencing_token = self._what
        return (
            isinstance(event, ForcedEventBody | ReleasedEventBody)
            and event.resource == resource
            and event.fencing_token == fencing_token
        )

    def _tell(self, event: StreamBody, on_lost: Callable[[], object]) -> None:
        with self._guard:
            if self._over.is_set():
                return
            if isinstance(event, ForcedEventBody):
                by = f" by {event.by}" if isinstance(event.by, str) else ""
                reason = event.reason.rstrip(".")
                self.told = f"{event.resource!r} was force-released{by}: {reason}"
            on_lost()
