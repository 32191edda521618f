"""The certificate files of a client, which are read again when a request has failed.

A program that holds a lock for weeks outlives certificates and authorities. It must not lose the
lock because others have replaced them.
"""

from __future__ import annotations

import os
import threading
from typing import TYPE_CHECKING

from gorilla.client.core.ports import HttpAnswer, NotSent
from gorilla.client.transports.common import UNAUTHORIZED

if TYPE_CHECKING:
    import ssl

    from gorilla.client.settings import ClientSettings


class TlsFiles:
    """The TLS context of a client, made from its files. Threads may share one.

    Without an endpoint that has TLS, nothing is read before a call names one: loading the system's
    authorities takes a tenth of a second.

    Raises:
        ValueError: A file can't be used; the message begins with the field's name.

    """

    def __init__(self, settings: ClientSettings) -> None:
        self._settings = settings
        self._guard = threading.Lock()
        self._state: tuple[object, ...] = ()
        self._context: ssl.SSLContext | None = None
        if any(endpoint.startswith("https:") for endpoint in settings.endpoints):
            self.context()

    def context(self) -> ssl.SSLContext:
        """Return the context for new connections; those made with another are outdated."""
        if self._context is None:
            with self._guard:
                if self._context is None:
                    self._state = self._present_state()
                    self._context = tls_of(self._settings)
        return self._context

    def reload(self) -> None:
        """Read the files again if they have changed; call this when a request has failed."""
        with self._guard:
            if self._context is None or (state := self._present_state()) == self._state:
                return
            try:
                self._context = tls_of(self._settings)
            except ValueError:
                return  # they are being written, or can't be used: the earlier ones still count
            self._state = state

    def check(self, answer: HttpAnswer, used: ssl.SSLContext | None) -> None:
        """Check that a request was not refused only because the client's certificate had ended.

        Args:
            answer: The answer to the request.
            used: The context of its connection; None: it had no TLS.

        Raises:
            NotSent: The certificate was renewed meanwhile. Nothing was done, and another attempt
                will show the new one.

        """
        if used is None or self._settings.cert_file is None:
            return
        if answer.status == UNAUTHORIZED:
            self.reload()
            if self._context is not used:
                raise NotSent("its connection had an earlier certificate of this client")

    def _present_state(self) -> tuple[object, ...]:
        from gorilla.values.files import state_of  # noqa: PLC0415 - only with TLS

        settings = self._settings
        return state_of(settings.ca_file, settings.cert_file, settings.key_file)


def tls_of(settings: ClientSettings) -> ssl.SSLContext:
    """Return the TLS context: the CA certificates to trust, and the client's own certificate.

    Raises:
        ValueError: A file can't be used; the message begins with the field's name.

    """
    import ssl  # noqa: PLC0415 - only with TLS

    from gorilla.values import pem  # noqa: PLC0415
    from gorilla.values.files import FileError  # noqa: PLC0415

    if settings.ca_file is None:
        context = ssl.create_default_context()
    else:
        try:
            with pem.authorities_in(settings.ca_file) as file:
                context = ssl.create_default_context(cafile=file)
        except FileError as error:
            raise ValueError(f"ca_file: {error}") from error
    if settings.cert_file is not None:
        # OpenSSL asks for the password of a key; without a terminal, it would read it from stdin.
        may_ask = os.isatty(0) or os.isatty(2)
        key_file = settings.key_file or settings.cert_file
        try:
            pem.load_pair(context, settings.cert_file, key_file, may_ask=may_ask)
        except FileError as error:
            field = "cert_file" if error.file == settings.cert_file else "key_file"
            raise ValueError(f"{field}: {error}") from error
    context.set_alpn_protocols(["http/1.1"])
    return context
