"""Database failures are reported in one line with a remedy, and never with a password."""

import os
import signal
import socket
from urllib.parse import quote

import psycopg
import pytest

from gorilla.service.errors import SchemaOutdatedError, StorageUnavailableError
from gorilla.service.history.queries import HistoryService
from gorilla.service.history.records import HistoryQuery
from gorilla.storage import migrating
from gorilla.storage.database import format_url, mask_secrets, parse_url, to_archive_error
from gorilla.storage.embedded import EmbeddedPostgres
from gorilla.storage.history import PostgresHistory
from gorilla.storage.snapshots import PostgresSnapshots
from tests.support.service.history_events import EventMaker, HistoryNode
from tests.support.storage.postgres import FAST, execute, reachable_directory, with_parts

pytestmark = pytest.mark.integration

PASSWORD = "s3cret/w@rd"


async def ask(url: str) -> None:
    archive = PostgresSnapshots(url)
    try:
        await archive.latest()
    finally:
        await archive.close()


async def refusal(url: str, error: type[Exception] = StorageUnavailableError) -> str:
    """Query the archive at ``url``; return the error message, checked to contain no secret."""
    with pytest.raises(error) as asked:
        await ask(url)
    said = str(asked.value)
    chain = [said]
    cause: BaseException | None = asked.value.__cause__
    while cause is not None:
        chain.append(str(cause))
        cause = cause.__cause__
    everything = "\n".join(chain)
    assert "\n" not in said
    for secret in (PASSWORD, quote(PASSWORD, safe=""), "s3cret", "w@rd"):
        assert secret not in everything
    return said


@pytest.mark.parametrize(
    "url",
    [
        "mysql://root@localhost/gorilla",
        "not a url",
        "postgresql://localhost",
        f"postgresql://me:{PASSWORD}@localhost/gorilla",
        f"postgresql://me:{PASSWORD}@localhost:port/gorilla",
    ],
)
async def test_a_url_that_can_not_be_read_is_refused_without_repeating_it(url):
    said = await refusal(url)

    assert "postgresql://" in said


async def test_refused_connection_is_reported_with_a_remedy():
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        port = taken.getsockname()[1]

        said = await refusal(f"postgresql://me:{quote(PASSWORD, safe='')}@127.0.0.1:{port}/locks")

    assert said == (
        f"database me@127.0.0.1:{port}/locks refuses the connection: is PostgreSQL running there?"
    )


@pytest.mark.parametrize(
    ("option", "reason"),
    [
        ("dbname=nowhere", "does not exist on the server: create it first"),
        ("target_session_attrs=standby", "server is not in hot standby mode"),
    ],
)
async def test_each_host_is_reported_with_its_own_reason(database, option, reason):
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        port = taken.getsockname()[1]

        said = await refusal(f"{behind_dead_host(database, port)}&{option}")

    first, second = said.split("; ")
    assert first.endswith(
        f": 127.0.0.1:{port} refuses the connection: is PostgreSQL running there?"
    )
    assert second.startswith(parse_url(database).query["host"])
    assert second.endswith(reason)


def behind_dead_host(url: str, dead_port: int) -> str:
    """Return a URL that lists a host on which nothing listens, and then the server of ``url``."""
    server = parse_url(url)
    return (
        f"postgresql://{server.username}@/?dbname={server.database}"
        f"&host=127.0.0.1,{server.query['host']}&port={dead_port},{server.query.get('port', 5432)}"
    )


async def test_standby_behind_a_dead_primary_is_reported_as_a_standby():
    with reachable_directory() as directory, socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        server = EmbeddedPostgres(directory / "postgres", settings=FAST)
        url = behind_dead_host(server.start(), taken.getsockname()[1])
        try:
            (server.data / "standby.signal").touch()
            server.stop()
            server.start()

            read_write = await refusal(f"{url}&target_session_attrs=read-write")
            primary = await refusal(f"{url}&target_session_attrs=primary")
        finally:
            server.stop()

    assert "refuses the connection" in read_write
    assert "is read-only: it is a standby" in read_write
    assert primary.endswith("is a standby: promote it, or wait for the failover")


def test_unresolved_host_and_each_address_of_a_host_are_reported():
    # Written as psycopg does, because a real attempt would send the name to a name server.
    error = psycopg.OperationalError(
        "connection timeout expired\nMultiple connection attempts failed. All failures were:\n"
        "- host: 'b', port: None, hostaddr: '::1': connection failed: Connection refused\n"
        "\tIs the server running on that host?\n"
        "- host: 'b', port: None, hostaddr: '127.0.0.1': connection timeout expired"
    )

    said = str(to_archive_error(error, parse_url("postgresql://me@a,b/locks")))

    assert said == (
        "database me@a,b/locks: a has a host name that can't be resolved; "
        "b (::1) refuses the connection: is PostgreSQL running there?; "
        "b (127.0.0.1) does not respond in time: can it be reached from here?"
    )


def test_timeout_of_the_only_resolved_host_also_reports_the_unresolved_names():
    error = psycopg.errors.ConnectionTimeout("connection timeout expired")

    said = str(to_archive_error(error, parse_url("postgresql://me@a,b/locks")))

    assert said == (
        "database me@a,b/locks: only one host name can be resolved, "
        "and that host does not respond in time: can it be reached from here?"
    )


async def test_search_that_meets_the_statement_timeout_gets_advice(database, monkeypatch):
    monkeypatch.setattr("gorilla.storage.history.FIND_TIMEOUT_MS", 200)
    monkeypatch.setattr("gorilla.service.history.queries.QUERY_TIMEOUT_S", 120)
    execute(
        database,
        "ALTER TABLE history_cursors RENAME TO fast;"
        " CREATE VIEW history_cursors AS SELECT * FROM fast WHERE (SELECT pg_sleep(60)) IS NULL",
    )
    history, node = PostgresHistory(database), HistoryNode(EventMaker())

    with pytest.raises(StorageUnavailableError, match="statement timeout; a query is faster if"):
        await HistoryService(history, node, node).run_query(HistoryQuery())

    await history.close()


async def test_unresponsive_host_times_out():
    with socket.socket() as deaf:
        deaf.bind(("127.0.0.1", 0))
        deaf.listen(1)
        port = deaf.getsockname()[1]

        said = await refusal(f"postgresql://me@127.0.0.1:{port}/locks?connect_timeout=2")

    assert "does not respond in time" in said


async def test_wrong_password_is_reported_without_revealing_it(database, postgres_server):
    rules = postgres_server.data / "pg_hba.conf"
    rules.write_text("local all guarded scram-sha-256\n" + rules.read_text())
    execute(database, "CREATE ROLE guarded LOGIN PASSWORD 'another'")
    execute(database, "SELECT pg_reload_conf()")
    guarded = with_parts(database, username="guarded")

    wrong = await refusal(with_parts(guarded, password=PASSWORD))
    none = await refusal(guarded)
    in_query = await refusal(f"{guarded}&password={quote(PASSWORD, safe='')}")
    execute(database, "DROP ROLE guarded")

    assert wrong.endswith("refuses the user or password: check GORILLA_DATABASE_URL")
    assert none.endswith("requires a password: set it in GORILLA_DATABASE_URL")
    assert in_query == wrong


async def test_missing_database_and_missing_user_have_distinct_messages(database):
    no_database = await refusal(with_parts(database, database="nowhere"))
    no_user = await refusal(with_parts(database, username="nobody-here"))

    assert no_database.endswith("/nowhere does not exist on the server: create it first")
    assert "nobody-here@" in no_user
    assert no_user.endswith("has no such user: check GORILLA_DATABASE_URL")


async def test_unmigrated_database_is_reported_with_the_migrate_command(empty_database):
    said = await refusal(empty_database, SchemaOutdatedError)

    assert "make migrate" in said


def test_migration_translates_connection_errors_too():
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        port = taken.getsockname()[1]

        with pytest.raises(StorageUnavailableError, match="refuses the connection"):
            migrating.upgrade(f"postgresql://127.0.0.1:{port}/locks")


async def test_a_user_without_rights_on_the_tables_says_so(database):
    execute(database, "CREATE ROLE powerless LOGIN")

    said = await refusal(with_parts(database, username="powerless"))
    execute(database, "DROP ROLE powerless")

    assert said.endswith("does not give this user the required rights on the tables")


async def test_snapshot_archive_reconnects_after_a_database_restart():
    with reachable_directory() as directory:
        server = EmbeddedPostgres(directory / "postgres", settings=FAST)
        migrating.upgrade(server.start())
        archive = PostgresSnapshots(server.url())
        try:
            assert await archive.latest() is None
            server.stop()
            with pytest.raises(StorageUnavailableError):
                await archive.latest()
            server.start()

            found = await archive.latest()
        finally:
            await archive.close()
            server.stop()

    assert found is None


async def test_connection_to_a_frozen_server_times_out():
    with reachable_directory() as directory, EmbeddedPostgres(directory / "postgres") as server:
        pid = int((server.data / "postmaster.pid").read_text().splitlines()[0])
        os.kill(pid, signal.SIGSTOP)
        try:
            said = await refusal(f"{server.url()}&connect_timeout=2")
        finally:
            os.kill(pid, signal.SIGCONT)

    assert "does not respond in time" in said


def test_secrets_in_any_form_are_redacted_from_driver_error_messages():
    url = parse_url(f"postgresql://me:{quote(PASSWORD, safe='')}@db/locks?sslpassword=k%20y")

    text = mask_secrets(f"could not use {PASSWORD} with key 'k y' at db", url)

    assert text == "could not use *** with key '***' at db"
    assert format_url(url) == "me@db/locks"
