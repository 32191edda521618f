"""An endpoint whose outage a test ends."""

import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import NamedTuple
from urllib.parse import urlsplit


class Gate(NamedTuple):
    """An endpoint that refuses connections until ``open`` is called."""

    url: str
    open: Callable[[], None]


@contextmanager
def gated_endpoint(url: str) -> Iterator[Gate]:
    """Yield a gate to the node at ``url``; afterwards, the gate refuses connections again."""

    def forward() -> None:
        with suppress(OSError):
            while True:
                near = sockets.enter_context(listener.accept()[0])
                far = socket.create_connection(("127.0.0.1", urlsplit(url).port))
                for pair in ((near, sockets.enter_context(far)), (far, near)):
                    threading.Thread(target=_pump, args=pair, daemon=True).start()

    def open_gate() -> None:
        listener.listen()
        threading.Thread(target=forward, daemon=True).start()

    with ExitStack() as sockets:
        listener = sockets.enter_context(socket.socket())
        listener.bind(("127.0.0.1", 0))
        yield Gate(f"http://127.0.0.1:{listener.getsockname()[1]}", open_gate)
        with suppress(OSError):
            listener.shutdown(socket.SHUT_RDWR)


def _pump(source: socket.socket, target: socket.socket) -> None:
    with suppress(OSError):
        while data := source.recv(65_536):
            target.sendall(data)
        target.shutdown(socket.SHUT_WR)
