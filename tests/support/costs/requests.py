"""The requests of the shipped clients, for ``make costs``, and Python's for every benchmark.

The client itself costs more than a node, so load generators build its requests here.
``tests/integration/deploy/test_benchmark_requests.py`` compares the two.
"""

import contextlib
import random
from collections.abc import Iterable, Iterator
from typing import Final, Literal, NamedTuple, get_args

import msgspec
from typing_extensions import override

from gorilla import __version__
from gorilla.client.core.wait import _SHORT_POLL_S, _WAITERS_PER_POLL_S
from gorilla.client.settings import LONG_POLL_S_DEFAULT
from gorilla.client.transports.http1 import encode_request
from gorilla.wire.fields import KEPT_PLACE_S_MAX

Keys = Literal["numbered", "plain", "none"]
"""The idempotency keys: as the clients send them, as they did up to 0.4.0, or none."""

KEYS: Final = get_args(Keys)
TIMEOUT_S: Final = 60
WAIT_S: Final = 60.0
"""How long a load's clients wait for a contended lock."""
HOST: Final = "127.0.0.1:4000"

_HEADERS: Final = {
    "Accept": "application/json",
    "Accept-Encoding": "identity",
    "User-Agent": f"gorilla-client/{__version__}",
}


class Request(NamedTuple):
    """An HTTP request, without the headers that a transport adds."""

    method: str
    target: str
    headers: dict[str, str]
    body: bytes | None

    def encode(self) -> bytes:
        """Return the request as it is sent."""
        return encode_request(self.method, self.target, HOST, self.headers, self.body)

    def as_operation(self) -> dict[str, object]:
        """Return the request as an operation of a batch."""
        operation = {
            "method": self.method,
            "path": self.target,
            "body": self.body and msgspec.Raw(self.body),
            "idempotencyKey": self.headers.get("Idempotency-Key"),
        }
        return {name: value for name, value in operation.items() if value}


class Requests:
    """Builds the requests of one thread of a client: one call at a time, so one slot."""

    def __init__(self, keys: Keys = "numbered", token: str = "", seed: int | None = None) -> None:
        """``token`` is an access token; with a ``seed``, the requests are always the same."""
        self._keys = keys
        self._random = random.Random(seed)
        self._headers = _HEADERS | ({"Authorization": f"Bearer {token}"} if token else {})
        self._instance = self._draw_instance()
        self._slot = f"{self._random.getrandbits(96):024x}"
        self._number = 0

    def acquire(self, lock: str, wait_s: float = 0.0, **fields: object) -> Request:
        """Return an acquire, or the next long poll of a wait that has ``wait_s`` left."""
        return self.acquire_at(f"locks/{lock}", wait_s, **fields)

    def acquire_at(
        self, route: str, wait_s: float = 0.0, position: int = 0, **fields: object
    ) -> Request:
        """Like :meth:`acquire`, at any route; ``position`` is the last known place in the queue."""
        instance = f"{self._instance}.1"
        body = {"owner": f"worker:12345/{instance}", "timeout": TIMEOUT_S, **fields}
        poll_s = min(LONG_POLL_S_DEFAULT, _SHORT_POLL_S + position // _WAITERS_PER_POLL_S)
        if wait_s:
            body["wait"] = min(float(wait_s), poll_s)
        if wait_s > poll_s:
            body["keepPlace"] = KEPT_PLACE_S_MAX
        return self.build("POST", route, body, self._next_key(f"instance={instance};"))

    def release(self, lock: str, token: str) -> Request:
        """Return a release."""
        return self.release_at(f"locks/{lock}/{token}")

    def release_at(self, route: str) -> Request:
        """Like :meth:`release`, at any route that releases. The next hold has a new owner."""
        self._instance = self._draw_instance()
        return self.build("DELETE", route, None, self._next_key(""))

    def build(self, method: str, route: str, body: object = None, key: str = "") -> Request:
        """Return any request; ``route`` follows ``/api/v1/``."""
        headers, content = self._headers.copy(), None
        if body is not None:
            headers["Content-Type"], content = "application/json", msgspec.json.encode(body)
        if key:
            headers["Idempotency-Key"] = key
        return Request(method, f"/api/v1/{route}", headers, content)

    def batch(self, requests: Iterable[Request]) -> Request:
        """Return a batch of the requests of other threads."""
        return self.build("POST", "batch", {"operations": [one.as_operation() for one in requests]})

    def encode(self, request: Request) -> bytes:
        """Return a request as this client's HTTP library sends it."""
        return request.encode()

    def _next_key(self, prefix: str) -> str:
        if self._keys == "none":
            return ""
        if self._keys == "plain":
            return f"{prefix}{self._random_text()}{self._random_text()}"
        return f"{prefix}{self._random_text()};slot={self._slot};seq={self._next_number()}"

    def _draw_instance(self) -> str:
        return f"{self._random.getrandbits(40):010x}"

    def _random_text(self) -> str:
        return f"{self._random.getrandbits(48):012x}"

    def _next_number(self) -> str:
        self._number += 1
        return str(self._number)


class JavaScriptRequests(Requests):
    """The requests of the JavaScript client in Node.js, for a lock that it does not wait for."""

    @override
    def acquire(self, lock: str, wait_s: float = 0.0, **fields: object) -> Request:
        body = {"owner": f"js/worker:12345/{self._draw_instance()}", "timeout": TIMEOUT_S}
        key = self._next_key(f"instance={self._instance};")
        return self.build("POST", f"locks/{lock}", body, key)

    @override
    def encode(self, request: Request) -> bytes:
        headers = {
            "host": HOST,
            "connection": "keep-alive",
            "Content-Type": request.headers.get("Content-Type"),
            "Idempotency-Key": request.headers.get("Idempotency-Key"),
            "accept": "*/*",
            "accept-language": "*",
            "sec-fetch-mode": "cors",
            "user-agent": "node",
            "accept-encoding": "gzip, deflate",
            "content-length": request.body and len(request.body),
        }
        return _encode_with_headers(request, headers)

    @override
    def _draw_instance(self) -> str:
        return f"{self._random.getrandbits(96):024x}"


class GoRequests(Requests):
    """The requests of the Go client, which is ready to wait for every lock."""

    def __init__(self, keys: Keys = "numbered", token: str = "", seed: int | None = None) -> None:
        super().__init__(keys, token, seed)
        self._slot = self._random_text()

    @override
    def acquire(self, lock: str, wait_s: float = 0.0, **fields: object) -> Request:
        owner = f"worker:12345/{self._random.getrandbits(64):016x}"
        body = {"owner": owner, "timeout": TIMEOUT_S, "reuse": False, "wait": 4, "keepPlace": 5}
        key = self._next_key(f"instance={self._instance};")
        return self.build("POST", f"locks/{lock}", body, key)

    @override
    def encode(self, request: Request) -> bytes:
        headers = {
            "Host": HOST,
            "User-Agent": "Go-http-client/1.1",
            "Content-Length": request.body and len(request.body),
            "Content-Type": request.headers.get("Content-Type"),
            "Idempotency-Key": request.headers.get("Idempotency-Key"),
        }
        return _encode_with_headers(request, headers)

    @override
    def _draw_instance(self) -> str:
        return self._random_text()

    @override
    def _random_text(self) -> str:
        return f"{self._random.getrandbits(104):026X}"


def _encode_with_headers(request: Request, headers: dict[str, object]) -> bytes:
    lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items() if value)
    return f"{request.method} {request.target} HTTP/1.1\r\n{lines}\r\n".encode() + (
        request.body or b""
    )


class Templates(Requests):
    """The same requests with placeholders, which ``benchmarks/peers/gorilla.c`` fills in."""

    def environment(self, *, is_contended: bool = False) -> dict[str, str]:
        """Return the variables that give the templates to a load generator in C."""
        requests = {
            "LOAD_ACQUIRE": self.acquire("bench-$l", WAIT_S if is_contended else 0.0),
            "LOAD_RELEASE": self.release("bench-$l", "$t"),
        }
        # Replaced after encoding, so that Content-Length is that of the real body.
        return {
            name: request.encode().decode().replace(self._slot, "$s").replace(self._instance, "$i")
            for name, request in requests.items()
        }

    def _draw_instance(self) -> str:
        return "<instance>"  # as long as a real one

    def _random_text(self) -> str:
        return "$r"

    def _next_number(self) -> str:
        return "$n"


class Threads:
    """For concurrent cycles: like the client, uses only as many slots as are needed at once."""

    def __init__(self) -> None:
        self._idle: list[Requests] = []

    @contextlib.contextmanager
    def borrow(self) -> Iterator[Requests]:
        """Reserve a thread's requests for the block."""
        requests = self._idle.pop() if self._idle else Requests()
        try:
            yield requests
        finally:
            self._idle.append(requests)
