"""Real-world databases: encodings, settings, privileges, standbys and addresses."""

import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from sqlalchemy import create_engine

from gorilla.service.errors import ArchiveError, StorageUnavailableError
from gorilla.service.history.records import HistoryQuery, WriterTerm, fold_events
from gorilla.storage import migrating
from gorilla.storage.history import PostgresHistory
from gorilla.storage.snapshots import PostgresSnapshots
from gorilla.storage.tables import metadata
from tests.integration.storage.test_snapshots import stored
from tests.support import needs
from tests.support.cluster.local_cluster import free_ports
from tests.support.network.tls import make_certificate
from tests.support.service.history_cases import WHOLE, every_valid_lock_name_can_be_stored
from tests.support.service.history_events import EventMaker
from tests.support.storage.postgres import execute
from tests.support.storage.servers import Server, every_version, running
from tests.support.waiting import until

pytestmark = pytest.mark.integration

CLAIM = WriterTerm("c1", 1)


def is_taken(port: int) -> bool:
    with socket.socket() as asking:
        return asking.connect_ex(("127.0.0.1", port)) == 0


@pytest.fixture(scope="module", params=every_version().items(), ids=lambda one: str(one[0]))
def server(request):
    with running(request.param[1]) as started:
        yield started


@contextmanager
def made(server: Server, *options: str) -> Iterator[str]:
    execute(server.url(), " ".join(["CREATE DATABASE locks TEMPLATE template0", *options]))
    yield server.url("locks")
    execute(server.url(), "DROP DATABASE locks WITH (FORCE)")


@pytest.fixture
def plain_database(server):
    """URL of an empty database with the encoding that a plain ``initdb`` chose."""
    with made(server) as url:
        yield url


@pytest.fixture
def latin_database(server):
    with made(server, "ENCODING 'LATIN1' LOCALE 'C'") as url:
        yield url


@pytest.fixture
def database(server):
    with made(server, "ENCODING 'UTF8' LOCALE 'C'") as url:
        yield url


@pytest.fixture
async def opened():
    """Opens an archive or a history, and closes it after the test."""
    kept = []

    def opening(kind, url):
        kept.append(kind(url))
        return kept[-1]

    yield opening
    for one in kept:
        await one.close()


async def test_sql_ascii_database_stores_every_valid_lock_name(plain_database, opened):
    migrating.upgrade(plain_database)

    await every_valid_lock_name_can_be_stored(opened(PostgresHistory, plain_database))
    snapshot = await stored(opened(PostgresSnapshots, plain_database))

    assert execute(plain_database, "SHOW server_encoding") == [("SQL_ASCII",)]
    assert snapshot.cluster_id == "c1"


def test_unsuitable_encoding_is_refused_with_a_working_remedy(server, latin_database):
    with pytest.raises(ArchiveError) as refused:
        migrating.upgrade(latin_database)
    said = str(refused.value)
    execute(server.url(), said[said.index("CREATE DATABASE") : said.index(", and set it")])
    migrating.upgrade(server.url("gorilla_utf8"))
    execute(server.url(), "DROP DATABASE gorilla_utf8")

    assert "uses the encoding LATIN1, which can't store every lock name" in said
    assert "\n" not in said
    assert migrating.read_current_revision(latin_database) is None


async def test_existing_latin1_database_stores_every_lock_name(latin_database, opened):
    engine = create_engine(latin_database.replace("postgresql:", "postgresql+psycopg:"))
    metadata.create_all(engine)
    engine.dispose()
    history = opened(PostgresHistory, latin_database)
    names = ["büro", "漢字", "🔒\\u0041", "plain"]
    maker = EventMaker()
    for name in names:
        maker.acquired(name, f"{name} owner")

    await history.begin(CLAIM, WHOLE)
    state = await history.append(CLAIM, 0, fold_events(maker.made))
    found = [await history.find("c1", HistoryQuery(resource=name)) for name in names]
    found += [await history.find("c1", HistoryQuery(prefix=name)) for name in names]
    held = await history.open_holds("c1", 0, 10)

    assert state.number == 4
    assert [one.owner for answer in found for one in answer.entries] == [
        f"{name} owner" for name in names + names
    ]
    assert [name for _, name in held] == names


@pytest.mark.parametrize("style", ["German, DMY", "SQL, MDY", "Postgres, DMY"])
async def test_dates_are_read_whatever_style_the_database_writes_them_in(database, opened, style):
    migrating.upgrade(database)
    execute(database, f"ALTER DATABASE locks SET datestyle = '{style}'")

    snapshot = await stored(opened(PostgresSnapshots, database))
    state = await opened(PostgresHistory, database).begin(CLAIM, WHOLE)

    assert snapshot.taken_at.isoformat() == "2031-05-06T07:08:09.123000+00:00"
    assert state.at_ms == WHOLE.at_ms


def test_user_without_create_privilege_gets_a_working_grant_statement(server, database):
    # As PostgreSQL 15 and later do by themselves.
    execute(database, "REVOKE ALL ON SCHEMA public FROM PUBLIC")
    execute(database, 'CREATE ROLE "my locks" LOGIN')
    mine = server.url("locks", user="my%20locks")

    with pytest.raises(ArchiveError) as refused:
        migrating.upgrade(mine)
    said = str(refused.value)
    execute(database, said[said.index("GRANT") :])
    migrating.upgrade(mine)
    is_schema_current = migrating.is_schema_current(mine)
    execute(database, 'REVOKE CREATE ON SCHEMA public FROM "my locks"')
    migrating.upgrade(mine)
    execute(database, 'DROP OWNED BY "my locks"; DROP ROLE "my locks"')

    assert said.endswith('GRANT USAGE, CREATE ON SCHEMA public TO "my locks"')
    assert "\n" not in said
    assert is_schema_current


async def test_connections_to_a_server_that_takes_no_writes_are_dropped(database, server, opened):
    migrating.upgrade(database)
    archive = opened(PostgresSnapshots, database)
    history = opened(PostgresHistory, database)
    await stored(archive)
    await history.begin(CLAIM, WHOLE)
    ours = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'gorilla'"
    before = execute(server.url(), ours)
    # This also affects open connections; a standby refuses writes in the same way.
    execute(server.url(), "ALTER SYSTEM SET default_transaction_read_only = on")
    execute(server.url(), "SELECT pg_reload_conf()")
    # Open connections get the new setting before any new connection is accepted.
    is_set = "SHOW default_transaction_read_only"
    until(lambda: execute(server.url(), is_set) == [("on",)], "the server reads its settings")

    said = []
    for write in (stored(archive), history.begin(CLAIM, WHOLE)):
        with pytest.raises(StorageUnavailableError) as refused:
            await write
        said.append(str(refused.value))
    after = execute(server.url(), ours)
    execute(server.url(), "ALTER SYSTEM RESET default_transaction_read_only")
    execute(server.url(), "SELECT pg_reload_conf()")
    until(lambda: execute(server.url(), is_set) == [("off",)], "the server reads its settings")
    again = await stored(archive)

    assert (before, after) == ([(2,)], [(0,)])
    assert all("is read-only: it is a standby" in one for one in said)
    assert again.cluster_id == "c1"


async def test_writable_server_is_chosen_among_several_hosts(server, opened):
    with running(max(every_version().items())[1]) as other:
        migrating.upgrade(other.url())
        other.become_standby()
        (nobody,) = free_ports(1)
        hosts = f"127.0.0.1:{nobody},127.0.0.1:{other.port},127.0.0.1:{server.port}"
        url = f"POSTGRESQL://gorilla@{hosts}/postgres?target_session_attrs=read-write"
        migrating.upgrade(url)

        snapshot = await stored(opened(PostgresSnapshots, url))
        with pytest.raises(StorageUnavailableError, match="it is a standby"):
            await stored(opened(PostgresSnapshots, other.url()))

    assert execute(server.url(), "SELECT id FROM snapshots") == [(snapshot.id,)]
    migrating.downgrade(url, "base")


async def test_socket_path_is_accepted_as_the_host_of_a_url(postgres_server):
    place = str(postgres_server.directory / "socket").replace("/", "%2F")

    assert (
        migrating.read_current_revision(f"postgresql://gorilla@{place}/gorilla_migrated")
        == migrating.head_revision()
    )


def test_sslrootcert_system_verifies_against_the_system_cas(server, tmp_path, monkeypatch):
    certificate = make_certificate(tmp_path, "server", 2)
    both = tmp_path / "both.pem"
    both.write_text(certificate.read_text() + certificate.with_suffix(".key").read_text())
    (port,) = free_ports(1)
    settings = tmp_path / "haproxy.cfg"
    settings.write_text(
        "defaults\n  mode tcp\n  timeout connect 5s\n  timeout client 30s\n  timeout server 30s\n"
        f"listen tls\n  bind 127.0.0.1:{port} ssl crt {both} alpn postgresql\n"
        f"  server postgres 127.0.0.1:{server.port}\n"
    )
    url = f"postgresql://gorilla@127.0.0.1:{port}/postgres?sslnegotiation=direct"
    with subprocess.Popen([needs.program("haproxy"), "-db", "-f", str(settings)]) as proxy:
        try:
            until(lambda: is_taken(port), "HAProxy listens")
            monkeypatch.setenv("SSL_CERT_FILE", str(certificate))
            trusted = migrating.read_current_revision(f"{url}&sslrootcert=system")
            monkeypatch.delenv("SSL_CERT_FILE")
            with pytest.raises(StorageUnavailableError, match="certificate verify failed"):
                migrating.read_current_revision(f"{url}&sslrootcert=system")
        finally:
            proxy.terminate()

    assert trusted is None
