"""Fuzz targets for the HTTP port: plain requests, TLS handshakes and an issuer's tokens."""

import asyncio
import json
import logging
import socket
import tempfile
from functools import partial
from pathlib import Path

from gorilla.api.app import Api
from gorilla.api.http.tls import ServerTlsConfig, TlsAcceptor
from gorilla.config.sections import IssuerConfig, IssuerRule
from gorilla.identity.issuers import CLOCK_LEEWAY_S, TrustedIssuer, TrustedIssuers
from gorilla.identity.keys import KeyCache
from gorilla.service.access.authentication import AccessMode
from gorilla.service.access.rights import UnauthenticatedError
from gorilla.service.errors import NotServedError
from gorilla.service.time import SystemClock
from gorilla.tls.files import CertificateFiles
from tests.support.api.server import dependencies
from tests.support.fuzz.fields import Fields
from tests.support.fuzz.http_requests import ISSUER, SECRET, Requests, Tokens
from tests.support.fuzz.hunt import damaged
from tests.support.fuzz.peer_port import tls_flights
from tests.support.security.certificates import Certificates
from tests.support.security.issuer import AUDIENCE
from tests.support.service.node import Node

RENEW_EVERY = 2_000
"""The number of inputs after which the node is replaced."""

PATIENT_EVERY = 50
"""One client in this many waits until the node closes the connection."""

TIMEOUT_S = 120.0
SETTLED_S = 0.001
"""Virtual time only passes when nothing is left to do."""


class ErrorCollector(logging.Handler):
    """Collects the node's logged errors, and any log record that contains a token."""

    def __init__(self):
        super().__init__(logging.WARNING)
        self.found = []
        logging.getLogger().addHandler(self)

    def emit(self, record):
        text = self.format(record)
        if record.levelno >= logging.ERROR or SECRET in text:
            self.found.append(text)


class Caller(asyncio.Transport):
    """A fake transport that collects the node's responses to one client."""

    def __init__(self, number):
        address = ".".join(map(str, (10, *number.to_bytes(3, "big"))))
        super().__init__({"peername": (address, 40_000)})
        self.answers = bytearray()
        self.protocol = None
        self.is_paused = False
        self._is_closing = False

    def write(self, data):
        self.answers += data

    def is_closing(self):
        return self._is_closing

    def close(self):
        if not self._is_closing:
            self._is_closing = True
            asyncio.get_running_loop().call_soon(self.protocol.connection_lost, None)

    abort = close

    def pause_reading(self):
        self.is_paused = True

    def resume_reading(self):
        self.is_paused = False

    def set_protocol(self, protocol):
        self.protocol = protocol

    def get_write_buffer_size(self):
        return 0

    def set_write_buffer_limits(self, high=None, low=None):
        return

    def can_write_eof(self):
        return True

    def write_eof(self):
        return


class RemoteLookingSocket(socket.socket):
    """The node's end of an in-process connection, which reports a remote peer address."""

    def getpeername(self):
        return ("10.0.0.1", 40_000)


class MemoryKeys:
    """An issuer's key set, served from memory."""

    refresh_s = retry_s = 3_600.0

    def __init__(self, tokens):
        self._content = json.dumps({"keys": [tokens.key.public]}).encode()

    async def read(self):
        return self._content


def make_verifier(tokens):
    """Return the verifier of the issuer's tokens."""
    clock, rule = SystemClock(), IssuerRule(claims={"iss": ISSUER}, may=("lock",))
    config = IssuerConfig(name="ci", issuer=ISSUER, audience=AUDIENCE, rule=(rule,))
    issuers = TrustedIssuers([], clock)
    keys = KeyCache("ci", MemoryKeys(tokens), clock)
    issuers._issuers[ISSUER] = TrustedIssuer(config, keys, CLOCK_LEEWAY_S)
    return issuers


class HttpPort:
    """Fuzz target: a node's HTTP server. If access is enforced, no request may change anything."""

    def __init__(self, name, mode, part):
        self.name, self.part = name, part
        self._mode = mode
        self._tokens = Tokens()
        self._requests = None
        self._count = 0
        self._complaints = ErrorCollector()

    def make(self, rng):
        if self._count % RENEW_EVERY == 0:
            self._renew()
        return self._requests.make(rng)

    def _renew(self):
        """Replace the node, whose state would otherwise grow without bound."""
        if self._count:
            self._server._sweeping.stop()
            self._node.consensus.lose_leader()
        self._node = Node()
        access = self._node.access(self._mode, verifiers=[make_verifier(self._tokens)])
        made = {"access": access, "tokens": self._node.tokens, "audit": self._node.audit(access)}
        api = Api(dependencies(self._node, **made))
        self._server = api.create_server()._connections
        self._server.start_deadline_checks()
        routes = [(route.method, route.template, route.example) for route in api.router.routes]
        self._requests = Requests(self._tokens, routes)

    async def take(self, data):
        self._count += 1
        index, tasks = self._node.consensus.index, len(asyncio.all_tasks())
        caller = Caller(self._count % 2**24)
        caller.protocol = self._server.new_protocol()
        caller.protocol.connection_made(caller)
        await self._send(caller, data)
        if self._mode is AccessMode.ENFORCE:
            assert self._node.consensus.index == index, "something was done for a stranger"
            if self._count % PATIENT_EVERY == 0:
                await wait_until(caller.is_closing, "the connection is never closed")
        caller.close()
        await asyncio.sleep(SETTLED_S)
        await wait_until(lambda: len(asyncio.all_tasks()) <= tasks, "a call never ends")
        assert not self._server.count
        assert caller.answers.startswith(b"HTTP/1.1 ") or not caller.answers
        assert not self._complaints.found, self._complaints.found[0]

    async def _send(self, caller, data):
        pieces = (1, 1, 1, 2, 5)[len(data) % 5]
        size = len(data) // pieces + 1
        for start in range(0, len(data), size):
            if caller.is_closing() or caller.is_paused:
                break
            caller.protocol.data_received(data[start : start + size])
            await asyncio.sleep(SETTLED_S)


class OverloadedHttpPort(HttpPort):
    """Fuzz target: the HTTP server while it sheds acquires because of overload."""

    async def take(self, data):
        self._server.shedding.admission.limit = 0
        await super().take(data)


async def wait_until(condition, otherwise):
    """Let virtual time pass until a condition holds."""
    loop = asyncio.get_running_loop()
    end_s = loop.time() + TIMEOUT_S
    while not condition():
        assert loop.time() < end_s, otherwise
        await asyncio.sleep(1.0)


class IssuerTokens:
    """Fuzz target: the verifier of an issuer's tokens, which must accept only signed ones."""

    name, part = "tokens", 1.0

    def __init__(self):
        self._tokens = Tokens()
        self._issuers = make_verifier(self._tokens)
        self._signed = {token.rpartition(".")[0] for token in self._tokens.valid}

    def make(self, rng):
        if rng.random() < 0.5:
            return self._tokens.odd(rng).encode()
        return damaged(rng.choice(self._tokens.valid + self._tokens.wrong).encode(), rng)

    async def take(self, data):
        proof = data.decode("ascii", "replace")
        if not self._issuers.accepts(proof):
            return
        why = ""
        try:
            proved = await self._issuers.verify(proof)
        except (UnauthenticatedError, NotServedError) as error:
            why = str(error)
        else:
            assert proof.rpartition(".")[0] in self._signed, f"it proves {proved.identity}"
        assert len(why) <= 1_024


class ConnectionStart(HttpPort):
    """Fuzz target: the first bytes of a connection, which distinguish HTTPS from HTTP."""

    def __init__(self, name, part, *, is_required):
        super().__init__(name, AccessMode.ENFORCE, part)
        with tempfile.TemporaryDirectory() as directory:
            made = Certificates(Path(directory))
            files = CertificateFiles(*map(str, made.issue("n1")), str(made.ca))
        self._tls = ServerTlsConfig(files, is_required=is_required)
        self._hello = b"".join(tls_flights(files.client, files.server)[0][:1])

    def make(self, rng):
        data = super().make(rng)
        return damaged(self._hello, rng) + data if rng.random() < 0.5 else data

    async def take(self, data):
        self._count += 1
        acceptor = TlsAcceptor(self._server, self._tls, partial(self._open, set()))
        mine, theirs = socket.socketpair()
        theirs = RemoteLookingSocket(fileno=theirs.detach())
        with mine:
            mine.setblocking(False)
            theirs.setblocking(False)
            acceptor.accept_socket(theirs)
            if data:
                mine.send(data[:100_000])
            await wait_until(partial(has_ended, mine), "the connection is never closed")
        await asyncio.sleep(SETTLED_S)
        await wait_until(lambda: not self._server.unopened, "a handshake never ends")
        await wait_until(lambda: not self._server.open, "a connection never ends")
        assert not self._complaints.found, self._complaints.found[0]

    def _open(self, kept, connected):
        loop = asyncio.get_running_loop()
        kept.add(
            loop.create_task(loop.connect_accepted_socket(self._server.new_protocol, connected))
        )


def has_ended(connected):
    try:
        return connected.recv(2**20) == b""
    except BlockingIOError:
        return False
    except ConnectionError:
        return True


def targets():
    """Return the targets that read from the HTTP port before the sender is authenticated."""
    return [
        HttpPort("http", AccessMode.ENFORCE, 1.0),
        HttpPort("http-open", AccessMode.OPEN, 0.2),
        OverloadedHttpPort("http-crowded", AccessMode.ENFORCE, 0.1),
        IssuerTokens(),
        Fields(),
        ConnectionStart("http-or-tls", 0.02, is_required=False),
        ConnectionStart("tls-only", 0.02, is_required=True),
    ]
