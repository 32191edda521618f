"""A webhook receiver on loopback, which can be told to fail or to hang."""

import json
import ssl
import threading
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from typing_extensions import override

SECRET = "T000-s3cret"
HANG_S_MAX = 120.0


class Receiver(ThreadingHTTPServer):
    """Responds with 200, after the ``script`` of statuses; 0 waits, and gives ``late_status``."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}/hooks/{SECRET}"
        self.script: deque[tuple[int, dict[str, str]]] = deque()
        self.late_status = 200
        self.response_body = b""
        self.requests: list[BaseHTTPRequestHandler] = []
        self.accepted: list[Any] = []
        self.is_hanging, self.may_respond = threading.Event(), threading.Event()

    def take(self) -> list[Any]:
        """Return the messages that were accepted since the last call."""
        taken, self.accepted = self.accepted, []
        return taken

    @override
    def handle_error(self, request: Any, client_address: Any) -> None:
        """Ignore senders that have left."""


class _Handler(BaseHTTPRequestHandler):
    server: Receiver

    def do_POST(self) -> None:
        self._respond(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))

    def do_GET(self) -> None:
        self._respond(None)

    def _respond(self, body: Any) -> None:
        self.server.requests.append(self)
        status, headers = self.server.script.popleft() if self.server.script else (200, {})
        if not status:
            self.server.is_hanging.set()
            self.server.may_respond.wait(HANG_S_MAX)
            status = self.server.late_status
        if status == 200:
            self.server.accepted.append(body)
        self.send_response(status, f"for {self.path}")
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(self.server.response_body)

    @override
    def log_message(self, format: str, *args: Any) -> None:
        """Log nothing."""


@contextmanager
def receiving(tls: ssl.SSLContext | None = None) -> Iterator[Receiver]:
    with Receiver() as receiver:
        if tls:
            receiver.socket = tls.wrap_socket(receiver.socket, server_side=True)
            receiver.url = receiver.url.replace("http:", "https:")
        thread = threading.Thread(target=receiver.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield receiver
        finally:
            receiver.may_respond.set()
            receiver.shutdown()
            thread.join()
