"""An event for threads in which a signal handler may raise at any moment.

``threading.Event`` stays locked for ever if an exception comes just after it has taken its lock, in
a function written in Python. A latch takes no such step.
"""

import threading


class Latch:
    """An event that happens once, for threads that wait for it."""

    def __init__(self) -> None:
        self._is_set = False
        self._lock = threading.Lock()
        self._lock.acquire()

    def is_set(self) -> bool:
        return self._is_set

    def set(self) -> None:
        """Make it happen; may be called again."""
        if not self._is_set:
            self._is_set = True
            self._lock.release()

    def wait(self, timeout_s: float) -> bool:
        """Wait for it, for ``timeout_s`` seconds at most; return whether it has happened."""
        if not self._is_set and self._lock.acquire(timeout=min(timeout_s, threading.TIMEOUT_MAX)):
            # Lets the next thread through that waits.
            self._lock.release()
        return self._is_set
