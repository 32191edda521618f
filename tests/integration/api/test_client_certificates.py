"""Client certificates over real connections: a caller with a certificate needs no token."""

import asyncio
import contextlib
import socket
import ssl

import pytest

from gorilla.domain.access import AccessGrant, Right
from gorilla.service.access.authentication import AccessMode, CertificateRule, CertificateRules
from tests.support.api.access import ALL, grant, guarded_api
from tests.support.api.secured import TlsFixture
from tests.support.api.server import RawResponse, raw_connection, read_raw
from tests.support.security.certificates import Certificates
from tests.support.service.node import Node
from tests.support.waiting import eventually

BODY = b'{"owner":"anna","timeout":30}'
RULES = CertificateRules(
    [
        CertificateRule("ci-*", AccessGrant(Right.LOCK, ("deploy/",))),
        CertificateRule("boss", grant(ALL)),
    ]
)


@pytest.fixture
def secured(tmp_path):
    return TlsFixture(tmp_path, asks=True)


@contextlib.asynccontextmanager
async def api_for(secured, mode=AccessMode.ENFORCE):
    node = Node()
    access = node.access(mode, authenticate=RULES.authenticate)
    async with guarded_api(mode, node, access=access, tls=secured.tls) as api:
        yield api


async def ask(secured, api, name, method, path, token="", body=BODY, more="") -> RawResponse:
    context = secured.client(name)
    async with secured.connection(api.api.port, context) as (reader, writer):
        proof = f"Authorization: Bearer {token}\r\n" if token else ""
        head = f"{method} {path} HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body)}\r\n{proof}"
        writer.write(f"{head}{more}\r\n".encode() + body)
        return await read_raw(reader)


async def test_client_certificate_gets_the_rights_configured_for_its_name(secured):
    async with api_for(secured) as api:

        async def status(name, lock):
            return (await ask(secured, api, name, "POST", f"/api/v1/locks/{lock}")).status

        assert await status("ci-1", "deploy%2Fshop") == 200
        assert await status("ci-1", "other") == 403
        assert await status("stranger", "deploy%2Fshop") == 403
        assert await status("", "deploy%2Fshop") == 401
        refused = await ask(secured, api, "stranger", "POST", "/api/v1/locks/a")
        assert "'cert:stranger' does not have the right 'lock'" in refused.json["detail"]


async def test_a_token_takes_precedence_over_the_certificate_even_if_it_is_invalid(secured):
    async with api_for(secured) as api:
        token = api.tokens["root"]
        path = "/api/v1/access"
        assert (await ask(secured, api, "ci-1", "GET", path)).json["identity"] == "cert:ci-1"
        assert (await ask(secured, api, "ci-1", "GET", path, token)).json["identity"] == "root"
        assert (await ask(secured, api, "ci-1", "GET", path, "gorilla_wrong")).status == 401


async def test_a_resumed_tls_session_has_the_same_identity(secured):
    def asked(port: int) -> list[tuple[bool, bool]]:
        context, session, found = secured.client("ci-1"), None, []
        for _ in range(3):
            plain = socket.create_connection(("127.0.0.1", port), 5)
            with context.wrap_socket(plain, server_hostname="127.0.0.1", session=session) as out:
                out.sendall(b"GET /api/v1/access HTTP/1.1\r\nHost: x\r\n\r\n")
                is_known = b'"identity":"cert:ci-1"' in out.recv(4_096)
                session = out.session
                found.append((bool(out.session_reused), is_known))
        return found

    async with api_for(secured) as api:
        found = await asyncio.to_thread(asked, api.api.port)
    assert found == [(False, True), (True, True), (True, True)]


async def test_client_certificate_with_the_required_right_can_create_access_tokens(secured):
    async with api_for(secured, AccessMode.WARN) as api:
        path, body = "/api/v1/access/tokens", b'{"name":"t","grants":[{"may":["lock"]}]}'
        assert (await ask(secured, api, "boss", "POST", path, body=body)).status == 201
        assert (await ask(secured, api, "ci-1", "POST", path, body=body)).status == 403
        assert (await ask(secured, api, "", "POST", path, body=body)).status == 401


async def test_other_websites_can_not_use_the_certificate_of_a_browser(secured):
    """A browser presents its certificate with every request, whichever page sends it."""
    async with api_for(secured) as api:
        token = api.tokens["root"]

        async def status(origin, path="/api/v1/locks/a", body=BODY, **options):
            more = f"Origin: {origin}\r\nContent-Type: application/json\r\n"
            asked = await ask(secured, api, "boss", "POST", path, body=body, more=more, **options)
            return asked.status

        made = b'{"name":"t","grants":[{"may":["operate"]}]}'
        for origin in ("https://elsewhere.example", "null", "https://x:4000", "http://x"):
            assert await status(origin) == 401
            assert await status(origin, "/api/v1/access/tokens", made) == 401
            assert await status(origin, token=token) in {200, 409}
        assert await status("https://x", "/api/v1/access/tokens", made) == 201


async def test_a_certificate_from_an_untrusted_ca_gets_no_connection(secured, tmp_path):
    async with api_for(secured) as api:
        context = secured.client()
        context.load_cert_chain(*Certificates(tmp_path / "other").issue("ci-1"))
        with pytest.raises((OSError, asyncio.IncompleteReadError)):
            async with secured.connection(api.api.port, context) as (reader, writer):
                writer.write(b"GET /_health HTTP/1.1\r\nHost: x\r\n\r\n")
                await read_raw(reader)


async def test_forwarded_certificate_headers_do_not_authenticate(secured):
    async with (
        api_for(secured) as api,
        raw_connection(api.api.port) as (reader, writer),
    ):
        claims = b"X-SSL-Client-CN: boss\r\nX-Forwarded-Client-Cert: Subject=boss\r\n"
        writer.write(b"GET /api/v1/locks HTTP/1.1\r\nHost: x\r\n%b\r\n" % claims)
        assert (await read_raw(reader)).status == 401


def trust(secured, *authorities: Certificates) -> None:
    """Replace the server's file of client CAs, which is also the file that the clients trust."""
    secured.made.ca.write_bytes(b"".join(each.ca.read_bytes() for each in authorities))
    assert secured.files.refresh()


@pytest.fixture
def two_cas(secured, tmp_path):
    """Return the CAs ``old`` and ``new``, each with the TLS context of a client."""
    found = []
    for name in ("old", "new"):
        authority, context = Certificates(tmp_path / name, name), secured.client()
        context.load_cert_chain(*authority.issue("boss"))
        found.append((authority, context))
    trust(secured, *(authority for authority, _ in found))
    return found


WHOAMI = b"GET /api/v1/access HTTP/1.1\r\nHost: x\r\n\r\n"


async def test_removing_a_ca_ends_the_connections_and_waits_of_its_clients_only(secured, two_cas):
    (_, old_client), (new, new_client) = two_cas
    body = b'{"owner":"anna","timeout":30,"wait":60}'
    head = f"POST /api/v1/locks/db HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body)}\r\n\r\n"
    async with (
        api_for(secured) as api,
        secured.connection(api.api.port, old_client) as (old_reader, old_writer),
        secured.connection(api.api.port, new_client) as (new_reader, new_writer),
    ):
        table = api.node.replica.table
        await api.acquire("root", "db")
        old_writer.write(head.encode() + body)
        await eventually(lambda: bool(table.waiters))

        trust(secured, new)
        new_writer.write(WHOAMI)

        assert (await read_raw(new_reader)).json["identity"] == "cert:boss"
        await eventually(lambda: not table.waiters)
        with pytest.raises((asyncio.IncompleteReadError, ConnectionError)):
            await read_raw(old_reader)


async def test_a_handshake_that_began_before_its_ca_was_removed_gives_no_rights(secured, two_cas):
    (_, old_client), (new, _) = two_cas
    received, to_send = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = old_client.wrap_bio(received, to_send, server_hostname="127.0.0.1")
    async with api_for(secured) as api, raw_connection(api.api.port) as (reader, writer):

        async def complete(step):
            while True:
                with contextlib.suppress(ssl.SSLWantReadError):
                    return step()
                writer.write(to_send.read())
                received.write(await asyncio.wait_for(reader.read(65_536), 5))

        await complete(client.do_handshake)  # the client's certificate is not sent yet
        trust(secured, new)
        client.write(WHOAMI)

        assert (await complete(client.read)).startswith(b"HTTP/1.1 401")


async def test_a_resumed_session_is_trusted_as_long_as_its_ca_is(secured, two_cas):
    def resume(port: int, context: ssl.SSLContext) -> ssl.SSLSocket:
        def connect(session):
            plain = socket.create_connection(("127.0.0.1", port), 5)
            return context.wrap_socket(plain, server_hostname="127.0.0.1", session=session)

        with connect(None) as first:
            assert is_served(first)
            second = connect(first.session)
        assert second.session_reused
        return second

    def is_served(connection: ssl.SSLSocket) -> bool:
        with contextlib.suppress(OSError):
            connection.sendall(WHOAMI)
            return connection.recv(65_536).startswith(b"HTTP/1.1 200")
        return False

    (_, old_client), (new, new_client) = two_cas
    async with api_for(secured) as api:
        with (
            await asyncio.to_thread(resume, api.api.port, old_client) as removed,
            await asyncio.to_thread(resume, api.api.port, new_client) as kept,
        ):
            trust(secured, new)

            assert not await asyncio.to_thread(is_served, removed)
            assert await asyncio.to_thread(is_served, kept)
