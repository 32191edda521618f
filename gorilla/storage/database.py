"""PostgreSQL connections: URL parsing, timeouts, and error messages with advice."""

import asyncio
import re
import ssl
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote

import psycopg
from sqlalchemy import (
    URL,
    ColumnElement,
    Connection,
    ExceptionContext,
    Select,
    Table,
    event,
    func,
    literal,
    select,
    text as sql,
)
from sqlalchemy.exc import DBAPIError, SQLAlchemyError, TimeoutError as PoolTimeoutError
from sqlalchemy.ext.asyncio import AsyncConnection, create_async_engine

from gorilla.config.database_url import SECRET_OPTIONS, read_database_url
from gorilla.service.errors import (
    ArchiveError,
    ForeignDatabaseError,
    SchemaOutdatedError,
    StatementTimeoutError,
    StorageUnavailableError,
)

CA_BUNDLE_PATHS: Final = (
    "/etc/ssl/certs/ca-certificates.crt",  # Debian, Alpine
    "/etc/pki/tls/certs/ca-bundle.crt",  # Fedora, Red Hat
    "/etc/ssl/ca-bundle.pem",  # SUSE
    "/etc/ssl/cert.pem",  # macOS, BSD
)
"""Locations of the system's CA bundle on common platforms."""

_READ_ONLY_REASON: Final = "is read-only: it is a standby, or default_transaction_read_only is on"
_STANDBY_REASON: Final = "is a standby: promote it, or wait for the failover"
_TIMEOUT_REASON: Final = "does not respond in time: can it be reached from here?"
_UNRESOLVED_REASON: Final = "has a host name that can't be resolved"

# Connection failures have no SQLSTATE, only libpq's message. The server's language is C or English
# in every deployment we ship; for any other message, the driver's own text is shown.
_REASONS_BY_MESSAGE: Final = (
    ("password authentication failed", "refuses the user or password: check GORILLA_DATABASE_URL"),
    ("no password supplied", "requires a password: set it in GORILLA_DATABASE_URL"),
    ("no pg_hba.conf entry", "does not accept this host: check pg_hba.conf on the server"),
    ("too many clients", "has no free connection: raise max_connections or close some"),
    ("server is in hot standby mode", _STANDBY_REASON),
    ("hot standby mode is disabled", _STANDBY_REASON),
    ("session is read-only", _READ_ONLY_REASON),
    ("the database system is", "is starting or stopping; another attempt follows"),
    ("connection refused", "refuses the connection: is PostgreSQL running there?"),
    ("no such file", "has no socket at this path: is PostgreSQL running?"),
    ("timeout", _TIMEOUT_REASON),
    ("could not translate host name", _UNRESOLVED_REASON),
    ("failed to resolve host", _UNRESOLVED_REASON),
    ("name or service not known", _UNRESOLVED_REASON),
)

_FAILED_ATTEMPT: Final = re.compile(
    r"^- host: '?(.*?)'?, port: '?(.*?)'?, hostaddr: '?(.*?)'?: ", re.MULTILINE
)
"""How psycopg introduces the error of each address that it tried, if it tried several."""

_MISSING_SCHEMA_SQLSTATES: Final = frozenset({"42P01", "42703", "3F000"})

POOL_SIZE: Final = 2
POOL_OVERFLOW: Final = 2
POOL_TIMEOUT_S: Final = 10
POOL_RECYCLE_S: Final = 1800
CONNECT_TIMEOUT_S: Final = 5
STATEMENT_TIMEOUT_MS: Final = 30_000
LOCK_TIMEOUT_MS: Final = 10_000
TCP_USER_TIMEOUT_MS: Final = 20_000
"""TCP user timeout: the kernel drops a connection whose data is unacknowledged this long."""

ISOLATION_LEVEL: Final = "READ COMMITTED"
"""The transaction isolation level. It overrides the database's default, so that a transaction that
waited for a lock sees the previous holder's writes."""

READ_ONLY_SQLSTATE: Final = "25006"
"""SQLSTATE of a write that a standby, or a server in read-only mode, refuses."""

LOCK_TIMEOUT_SQLSTATE: Final = "55P03"
_STATEMENT_TIMEOUT_SQLSTATE: Final = "57014"

DEDICATED_DATABASE_HINT: Final = (
    "create a database or a schema for Gorilla alone, and set it in GORILLA_DATABASE_URL "
    "(docs/operations/database.md#requirements)"
)

_HAS_FOREIGN_MIGRATIONS: Final = sql(
    "SELECT EXISTS (SELECT FROM pg_class AS versions WHERE oid = to_regclass('alembic_version')"
    " AND NOT EXISTS (SELECT FROM pg_class"
    " WHERE relnamespace = versions.relnamespace AND relname = 'snapshot_pieces'))"
)
"""A query for whether ``alembic_version`` belongs to another program. It looks for the table
``snapshot_pieces``, which every Gorilla schema has, whatever its revision."""


class Database:
    """A small PostgreSQL connection pool that connects on first use and after an outage."""

    def __init__(self, url: str) -> None:
        """Configure the pool for ``url``; raises the same errors as :func:`parse_url`."""
        self._url = parse_url(url)
        self._engine = create_async_engine(
            self._url,
            pool_size=POOL_SIZE,
            max_overflow=POOL_OVERFLOW,
            pool_timeout=POOL_TIMEOUT_S,
            pool_recycle=POOL_RECYCLE_S,
            pool_pre_ping=True,
            **engine_options(self._url),
        )
        event.listen(self._engine.sync_engine, "handle_error", _disconnect_if_read_only)
        self._is_checked = False

    async def close(self) -> None:
        await self._engine.dispose()

    @asynccontextmanager
    async def connect(self, timeout_s: float) -> AsyncIterator[AsyncConnection]:
        """Run statements as one transaction within ``timeout_s``; translate the driver's errors."""
        with translate_errors(self._url):
            async with asyncio.timeout(timeout_s), self._engine.begin() as connection:
                if not self._is_checked:
                    await connection.run_sync(refuse_foreign_database)
                    self._is_checked = True
                yield connection


def refuse_foreign_database(connection: Connection) -> None:
    """Raise :class:`ForeignDatabaseError` if ``alembic_version`` belongs to another program."""
    if not connection.scalar(_HAS_FOREIGN_MIGRATIONS):
        return
    # An empty ``alembic_version`` table is what remains after all migrations were undone.
    if revision := connection.scalar(sql("SELECT max(version_num) FROM alembic_version")):
        raise make_foreign_database_error(connection, revision)


def make_foreign_database_error(connection: Connection, revision: str) -> ForeignDatabaseError:
    return ForeignDatabaseError(
        f"database {format_url(connection.engine.url)} has another program's table alembic_version "
        f"(revision {revision!r}), and was not changed: {DEDICATED_DATABASE_HINT}"
    )


def engine_options(url: URL) -> dict[str, Any]:
    """Return the options for an SQLAlchemy engine, with a timeout on every blocking operation.

    Options in the URL itself (``?connect_timeout=10``) take precedence.
    """
    bounds: dict[str, object] = {
        "connect_timeout": CONNECT_TIMEOUT_S,
        "application_name": "gorilla",
        "tcp_user_timeout": TCP_USER_TIMEOUT_MS,
        "keepalives_idle": 10,
        "keepalives_interval": 5,
        "keepalives_count": 3,
        # Poolers between this node and the server don't keep prepared statements.
        "prepare_threshold": None,
    }
    arguments = {name: value for name, value in bounds.items() if name not in url.query}
    # Otherwise a database in SQL_ASCII, as a plain initdb creates, returns bytes instead of text.
    arguments["client_encoding"] = "utf8"
    return {"connect_args": arguments, "hide_parameters": True, "isolation_level": ISOLATION_LEVEL}


def transaction_settings(**values: str | int) -> "Select[Any]":
    """Return a statement that applies settings for the duration of the current transaction.

    Transaction-local settings also work through a pooler. The statement sets the date format that
    psycopg parses, whatever the database's ``DateStyle`` is. Its result has the server's
    ``encoding``.
    """
    wanted = {"datestyle": "ISO", **values}
    return select(
        func.current_setting("server_encoding").label("encoding"),
        *(func.set_config(name, str(value), literal(value=True)) for name, value in wanted.items()),
    )


def _disconnect_if_read_only(context: ExceptionContext) -> None:
    """Drop connections to a read-only server, as a new connection may reach a writable server."""
    if getattr(context.original_exception, "sqlstate", None) == READ_ONLY_SQLSTATE:
        context.is_disconnect = True


async def has_table(connection: AsyncConnection, table: Table) -> bool:
    """Return whether a migration has created the table."""
    return bool(await connection.scalar(select(func.to_regclass(table.name).is_not(None))))


def days_ago(days: float) -> "ColumnElement[Any]":
    """Return SQL for the time ``days`` ago by the database's clock, which all nodes share."""
    return func.now() - func.make_interval(0, 0, 0, 0, 0, 0, days * 86_400.0)


# URLs, and their form in messages: never with a password


def parse_url(text: str) -> URL:
    """Parse a PostgreSQL URL with any of the usual schemes; psycopg is always the driver.

    Raises:
        StorageUnavailableError: The URL is invalid. The message quotes no part of it, because any
            part may belong to an unescaped password.

    """
    try:
        options = read_database_url(text)
    except ValueError as error:
        raise StorageUnavailableError(str(error)) from None
    if options.get("sslrootcert") == "system":
        options |= {"sslrootcert": _find_ca_bundle(), "sslmode": "verify-full"}
    user, password, database = (options.pop(name, None) for name in ("user", "password", "dbname"))
    return URL.create(
        "postgresql+psycopg", username=user, password=password, database=database, query=options
    )


def format_url(url: URL) -> str:
    """Return the target of a URL for messages: user, hosts, ports and database."""
    hosts = str(url.query.get("host") or "localhost").split(",")
    ports = str(url.query.get("port") or "").split(",")
    ports += [""] * (len(hosts) - len(ports))
    places = [f"{host}:{port}" if port else host for host, port in zip(hosts, ports, strict=True)]
    user = f"{url.username}@" if url.username else ""
    return f"{user}{','.join(places)}/{url.database}"


def mask_secrets(text: str, url: URL) -> str:
    """Mask every form of the URL's secrets in a message from the driver."""
    hidden = [url.query.get(option) for option in SECRET_OPTIONS]
    hidden.append(str(url.password) if url.password else None)
    for secret in hidden:
        if isinstance(secret, str) and secret:
            text = text.replace(secret, "***").replace(unquote(secret), "***")
    return text


def _find_ca_bundle() -> str:
    """Return the path of the system's CA bundle, which libpq in psycopg's wheel can't find."""
    known = (ssl.get_default_verify_paths().cafile, *CA_BUNDLE_PATHS)
    return next((path for path in known if path and Path(path).is_file()), "system")


_REASONS_BY_SQLSTATE: Final = {
    READ_ONLY_SQLSTATE: _READ_ONLY_REASON,
    "28P01": "refuses the user or password: check GORILLA_DATABASE_URL",
    "3D000": "does not exist on the server: create it first",
    "42501": "does not give this user the required rights on the tables",
    "42P07": (
        f"has another program's table with the name of one of Gorilla's: {DEDICATED_DATABASE_HINT}"
    ),
    "53100": "has no disk space left",
    LOCK_TIMEOUT_SQLSTATE: "is waiting for a lock that another connection holds",
}


# Errors of psycopg and SQLAlchemy, as one line that says what to do


@contextmanager
def translate_errors(url: URL) -> Iterator[None]:
    """Translate all errors of the driver in the block into :class:`ArchiveError`."""
    try:
        yield
    except TimeoutError as error:
        raise StorageUnavailableError(
            f"database {format_url(url)} does not respond in time"
        ) from error
    except (SQLAlchemyError, psycopg.Error, OSError) as error:
        raise to_archive_error(error, url) from error


def to_archive_error(error: Exception, url: URL) -> ArchiveError:
    where = f"database {format_url(url)}"
    if isinstance(error, PoolTimeoutError):
        return StorageUnavailableError(f"{where}: all connections of this node are busy")
    cause = error.orig if isinstance(error, DBAPIError) and error.orig is not None else error
    state = getattr(cause, "sqlstate", None)
    if state in _MISSING_SCHEMA_SQLSTATES:
        return SchemaOutdatedError(
            f"{where} lacks this release's tables: run `make migrate` (or `gorillad migrate`)"
        )
    if state == _STATEMENT_TIMEOUT_SQLSTATE:
        return StatementTimeoutError(f"{where} took longer than the statement timeout")
    if state in _REASONS_BY_SQLSTATE:
        return StorageUnavailableError(f"{where} {_REASONS_BY_SQLSTATE[state]}")
    failures = _explain_failed_attempts(cause, url)
    if len({reason for _, reason in failures}) > 1:
        of_each = "; ".join(dict.fromkeys(place + reason for place, reason in failures))
        return StorageUnavailableError(f"{where}: {of_each}")
    has_several_hosts = "," in str(url.query.get("host"))
    if isinstance(cause, psycopg.errors.ConnectionTimeout) and has_several_hosts and not failures:
        # psycopg tried a single address, and does not say which.
        return StorageUnavailableError(
            f"{where}: only one host name can be resolved, and that host {_TIMEOUT_REASON}"
        )
    return StorageUnavailableError(
        where + _explain(str(cause).strip() or type(cause).__name__, url)
    )


def _explain_failed_attempts(error: BaseException, url: URL) -> list[tuple[str, str]]:
    """Return the place and the reason of each failed attempt to connect, if the error has any."""
    attempts = _split_attempts(error)
    hosts = str(url.query.get("host") or "").split(",")
    tried = {host for host, *_ in attempts}
    # psycopg silently leaves out a name that it can't resolve.
    failures = [
        (host, f" {_UNRESOLVED_REASON}")
        for host in hosts
        if attempts and host and host not in tried
    ]
    for host, port, address, message in attempts:
        place = host if port in {"", "None"} else f"{host}:{port}"
        has_other_addresses = sum(other[:2] == [host, port] for other in attempts) > 1
        failures.append(
            (f"{place} ({address})" if has_other_addresses else place, _explain(message, url))
        )
    return failures


def _split_attempts(error: BaseException) -> list[list[str]]:
    """Return the host, port, address and error message of each attempt to connect."""
    _, *fields = _FAILED_ATTEMPT.split(str(error))
    if fields:
        return [fields[start : start + 4] for start in range(0, len(fields), 4)]
    if isinstance(error, psycopg.Error) and error.pgconn is not None and error.pgconn.host:
        return [[error.pgconn.host.decode(), error.pgconn.port.decode(), "", str(error)]]
    return []


def _explain(message: str, url: URL) -> str:
    """Return what follows a server's name: the known reason, or else the driver's first line."""
    reason = _reason_from_message(message)
    return f" {reason}" if reason else ": " + mask_secrets(message.partition("\n")[0].strip(), url)


def _reason_from_message(text: str) -> str | None:
    low = text.lower()
    if 'database "' in low and "does not exist" in low:
        return _REASONS_BY_SQLSTATE["3D000"]
    if 'role "' in low and "does not exist" in low:
        return "has no such user: check GORILLA_DATABASE_URL"
    return next((reason for words, reason in _REASONS_BY_MESSAGE if words in low), None)
