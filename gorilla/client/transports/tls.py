"""The certificate files of a client, which are read again when a request has failed.

A program that holds a lock for weeks outlives certificates and authorities. It must not lose the
lock because others have replaced them.
"""

import ssl
import threading
from http import HTTPStatus
from pathlib import Path

from gorilla.client.core.ports import HttpAnswer, NotSent
from gorilla.client.settings import ClientSettings
from gorilla.text import bytes_in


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
        if answer.status == HTTPStatus.UNAUTHORIZED:
            self.reload()
            if self._context is not used:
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


def tls_of(settings: ClientSettings) -> ssl.SSLContext:
    """Return the TLS context: the CA certificates to trust, and the client's own certificate.

    Raises:
        ValueError: A file can't be used; the message begins with the field's name.

    """
    for field in ("ca_file", "cert_file", "key_file"):
        if (name := getattr(settings, field)) is not None:
            try:
                bytes_in(Path(name))  # OpenSSL would read a file of any size
            except OSError as error:
                raise ValueError(f"{field}: {name} can't be read: {error.strerror}") from error
    try:
        context = ssl.create_default_context(cafile=settings.ca_file)
    except (ssl.SSLError, OSError) as error:
        raise ValueError(
            f"ca_file: {settings.ca_file} has no usable certificates: {error}"
        ) from error
    if settings.cert_file is not None:
        try:
            context.load_cert_chain(settings.cert_file, settings.key_file)
        except (ssl.SSLError, OSError) as error:
            where = f"{settings.cert_file}, key_file: {settings.key_file}"
            raise ValueError(f"cert_file: {where} can't be used: {error}") from error
    context.set_alpn_protocols(["http/1.1"])
    return context
