"""The certificate files of a client, which are read again when a request has failed.

A program that holds a lock for weeks outlives certificates and authorities. It must not lose the
lock because others have replaced them.
"""

import threading
from collections.abc import Callable
from http import HTTPStatus
from pathlib import Path
from typing import TYPE_CHECKING

from gorilla.client.core.ports import HttpAnswer, NotSent
from gorilla.client.transports.common import tls_of

if TYPE_CHECKING:
    import ssl

    from gorilla.client.settings import ClientSettings


class TlsFiles:
    """The TLS context of a client, made from its files. Threads may share one.

    Attributes:
        context: For new connections. It is replaced when the files have changed.

    """

    def __init__(self, settings: "ClientSettings", replaced: Callable[[], None]) -> None:
        """Read the files.

        Args:
            settings: The client's settings, which name them.
            replaced: Called when there is another context: connections that exist are outdated.

        Raises:
            ValueError: A file can't be used; the message begins with the field's name.

        """
        self._settings = settings
        self._replaced = replaced
        self._guard = threading.Lock()
        self._state = self._present_state()
        self.context: ssl.SSLContext = tls_of(settings)

    def follow(self) -> None:
        """Read the files again if they have changed; call this when a request has failed."""
        with self._guard:
            state = self._present_state()
            if state == self._state:
                return
            try:
                self.context = tls_of(self._settings)
            except ValueError:
                return  # they are being written, or can't be used: the earlier ones still count
            self._state = state
        self._replaced()

    def check(self, answer: HttpAnswer, used: "ssl.SSLContext") -> None:
        """Check that a request was not refused only because the client's certificate had ended.

        Args:
            answer: The answer to the request.
            used: The context when the request was sent.

        Raises:
            NotSent: The certificate was renewed meanwhile. Nothing was done, and another attempt
                will show the new one.

        """
        if answer.status != HTTPStatus.UNAUTHORIZED or self._settings.cert_file is None:
            return
        self.follow()
        if self.context is not used:
            raise NotSent("its connection had an earlier certificate of this client")

    def _present_state(self) -> tuple[object, ...]:
        """Return what changes with the content of the files, also if they are links."""
        settings, found = self._settings, list[object]()
        for name in filter(None, (settings.ca_file, settings.cert_file, settings.key_file)):
            try:
                status = Path(name).stat()
            except OSError as error:
                found.append(error.errno)
            else:
                found.append((status.st_ino, status.st_mtime_ns, status.st_size))
        return tuple(found)
