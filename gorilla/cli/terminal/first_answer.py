"""Reports soon that no node answers, while the client is still trying."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from gorilla.client import Client

SILENT_S: Final = 1.0
"""Time without an answer after which the message appears (seconds)."""


class AnnouncingClient(Client):
    """A client that reports if its first request gets no answer for a while."""

    def __init__(
        self,
        *endpoints: str,
        say: Callable[[str], object],
        **options: Any,  # noqa: ANN401 - of the client
    ) -> None:
        """Create the client; ``say`` receives the message."""
        super().__init__(*endpoints, **options)
        self._say = say
        self._is_over = self.settings.deadline_s <= 2 * SILENT_S
        self._requester.watch = self._watch

    @contextmanager
    def _watch(self, wait_s: float) -> Iterator[None]:
        """Watch one call. A call that waits for a lock may take its time."""
        if self._is_over or wait_s:
            yield
            return
        timer = threading.Timer(SILENT_S, self._tell)
        timer.daemon = True
        timer.start()
        try:
            yield
        finally:
            self._is_over = True
            timer.cancel()

    def _tell(self) -> None:
        if not self._is_over:
            settings = self.settings
            self._say(
                f"gorilla: no answer yet from {', '.join(settings.endpoints)}; trying for up to "
                f"{settings.deadline_s:g} s."
            )
