"""The client's TLS context, whose certificate files are reloaded after a failed request.

A program that holds a lock for weeks outlives certificates, even those of the CA. It must not lose
the lock when they are rotated.
"""

from __future__ import annotations

import os
import threading
from typing import TYPE_CHECKING

from gorilla.client.core.ports import HttpResponse, NotSent
from gorilla.client.transports.common import HTTP_UNAUTHORIZED

if TYPE_CHECKING:
    import ssl

    from gorilla.client.settings import ClientSettings


class TlsFiles:
    """The TLS context of a client, built from its certificate files. Thread-safe.

    If no endpoint uses TLS, nothing is read until a call needs TLS: loading the system's CA
    certificates takes a tenth of a second.

    Raises:
        ValueError: A file can't be used; the message begins with the field's name.

    """

    def __init__(self, settings: ClientSettings) -> None:
        self._settings = settings
        self._mutex = threading.Lock()
        self._state: tuple[object, ...] = ()
        self._context: ssl.SSLContext | None = None
        if any(endpoint.startswith("https:") for endpoint in settings.endpoints):
            self.context()

    def context(self) -> ssl.SSLContext:
        """Return the context for new connections; connections with another context are outdated."""
        if self._context is None:
            with self._mutex:
                if self._context is None:
                    self._state = self._file_state()
                    self._context = make_tls_context(self._settings)
        return self._context

    def reload(self) -> None:
        """Read the files again if they have changed; call this when a request has failed."""
        with self._mutex:
            if self._context is None or (state := self._file_state()) == self._state:
                return
            try:
                self._context = make_tls_context(self._settings)
            except ValueError:
                return  # being written, or invalid: keep using the earlier files
            self._state = state

    def check(self, response: HttpResponse, used_context: ssl.SSLContext | None) -> None:
        """Check that a 401 was not caused by a client certificate that has since been replaced.

        Args:
            response: The response to the request.
            used_context: The TLS context of the request's connection; None without TLS.

        Raises:
            NotSent: The certificate was renewed meanwhile. Nothing was done, and a retry will
                present the new certificate.

        """
        if used_context is None or self._settings.cert_file is None:
            return
        if response.status == HTTP_UNAUTHORIZED:
            self.reload()
            if self._context is not used_context:
                raise NotSent("its connection had an earlier certificate of this client")

    def _file_state(self) -> tuple[object, ...]:
        from gorilla.values.files import file_change_signature  # noqa: PLC0415 - only with TLS

        settings = self._settings
        return file_change_signature(settings.ca_file, settings.cert_file, settings.key_file)


def make_tls_context(settings: ClientSettings) -> ssl.SSLContext:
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
            with pem.normalized_ca_file(settings.ca_file) as file:
                context = ssl.create_default_context(cafile=file)
        except FileError as error:
            raise ValueError(f"ca_file: {error}") from error
    if settings.cert_file is not None:
        # OpenSSL prompts for a key's password; without a terminal, it would read the password from
        # stdin.
        may_prompt_for_password = os.isatty(0) or os.isatty(2)
        key_file = settings.key_file or settings.cert_file
        try:
            pem.load_certificate_and_key(
                context,
                settings.cert_file,
                key_file,
                may_prompt_for_password=may_prompt_for_password,
            )
        except FileError as error:
            field = "cert_file" if error.file == settings.cert_file else "key_file"
            raise ValueError(f"{field}: {error}") from error
    context.set_alpn_protocols(["http/1.1"])
    return context
