"""An API that serves HTTP and HTTPS on one port, and clients with and without certificates."""

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator
from pathlib import Path

from gorilla.api.http.tls import ServerTlsConfig
from gorilla.tls.files import CertificateFiles
from tests.support.security.certificates import Certificates

Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class TlsFixture:
    """A server's TLS files, and TLS contexts and connections for its clients.

    Attributes:
        made: The certificate authority that clients trust, and that signs their certificates.

    """

    def __init__(self, directory: Path, *, is_required: bool = False, asks: bool = False) -> None:
        """Issue the server's certificate; with ``asks``, it requests client certificates."""
        self.made = Certificates(directory)
        cert, key = self.made.issue("n1")
        self.files = CertificateFiles(str(cert), str(key), str(self.made.ca) if asks else "")
        self.tls = ServerTlsConfig(self.files, is_required=is_required)

    def client(self, name: str = "", days: int = 30) -> ssl.SSLContext:
        """Return a client TLS context, with a client certificate if ``name`` is given."""
        context = ssl.create_default_context(cafile=str(self.made.ca))
        if name:
            context.load_cert_chain(*self.made.issue(name, days=days))
        return context

    @contextlib.asynccontextmanager
    async def connection(
        self, port: int, context: ssl.SSLContext | None = None
    ) -> AsyncIterator[Streams]:
        """Open a TLS connection, and close it at the end of the block."""
        reader, writer = await asyncio.open_connection(
            "127.0.0.1", port, ssl=context or self.client()
        )
        try:
            yield reader, writer
        finally:
            writer.close()
            with contextlib.suppress(ConnectionError, ssl.SSLError):
                await writer.wait_closed()
