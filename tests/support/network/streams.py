"""An asyncio stream server that leaks no connection or task, whenever it is closed."""

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator, Callable, Coroutine

Handler = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Coroutine[object, object, None]]


@contextlib.asynccontextmanager
async def serving(
    handler: Handler, tls: ssl.SSLContext | None = None, host: str = "127.0.0.1", port: int = 0
) -> AsyncIterator[int]:
    """Serve each connection until ``handler`` returns; yield the listening port."""
    writers: dict[asyncio.Task[None], asyncio.StreamWriter] = {}

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            await handler(reader, writer)
        finally:
            writer.close()
        with contextlib.suppress(OSError):
            await writer.wait_closed()  # with TLS, until the other side agrees

    def connected(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if not server.is_serving():  # accepted just before the end
            writer.transport.abort()
            return
        task = asyncio.create_task(serve(reader, writer))
        writers[task] = writer
        task.add_done_callback(writers.pop)

    server = await asyncio.start_server(connected, host, port, ssl=tls, start_serving=False)
    try:
        await server.start_serving()
        yield server.sockets[0].getsockname()[1]
    finally:
        server.close()
        # A handler that is cancelled before it began can't close its connection itself.
        for task, writer in writers.items():
            task.cancel()
            with contextlib.suppress(AttributeError):  # Python 3.11, if TLS has just ended
                writer.transport.abort()
        await asyncio.gather(*writers, return_exceptions=True)
