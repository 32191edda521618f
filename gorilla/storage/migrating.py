"""Migrates the schema up and down, from a checkout or from an installed wheel.

All functions block: call them from a program's main thread, or in a thread beside the event loop.
"""

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from alembic import command
from alembic.config import Config
from alembic.migration import MigrationContext
from alembic.script import ScriptDirectory
from alembic.util.exc import CommandError
from sqlalchemy import URL, Connection, create_engine, text
from sqlalchemy.pool import NullPool

from gorilla.service.errors import ArchiveError, SchemaOutdatedError
from gorilla.storage.database import (
    LOCK_TIMEOUT_MS,
    engine_options,
    format_url,
    make_foreign_database_error,
    parse_url,
    refuse_foreign_database,
    transaction_settings,
    translate_errors,
)
from gorilla.storage.rows import UNRESTRICTED_ENCODINGS

MIGRATE_LOCK: Final = 0x676F_7269_6C6C_6102
"""The PostgreSQL advisory lock key that serialises migrations: ASCII "gorilla", then byte 2."""

_SUITABILITY_QUERY: Final = text(
    "SELECT current_setting('server_encoding') AS encoding, quote_ident(current_user) AS me,"
    " quote_ident(current_schema()) AS schema,"
    " has_schema_privilege(current_schema(), 'CREATE') AS may_create"
)


def upgrade(url: str, revision: str = "head") -> None:
    """Migrate the schema up to ``revision``. Concurrent and repeated calls are safe.

    Raises:
        ArchiveError: The database is unreachable or unsuitable, belongs to another program, or has
            the schema of a later release.

    """
    with _migration_connection(url) as connection:
        now = _read_revision(connection)
        if now is not None and not re.fullmatch("[0-9]{4}", now):
            raise make_foreign_database_error(connection, now)
        if revision == "head" and _is_from_later_release(connection):
            raise SchemaOutdatedError(
                "the database was migrated by a later release of Gorilla: there is nothing to "
                "migrate"
            )
        if now != head_revision():
            _require_suitable_database(connection, parse_url(url), is_new=now is None)
        _run(lambda config: command.upgrade(config, revision), connection)


def downgrade(url: str, revision: str) -> None:
    """Migrate the schema down to ``revision``; ``base`` removes everything, including snapshots.

    Raises:
        ArchiveError: The database can't be reached, or does not know the revision.

    """
    with _migration_connection(url) as connection:
        _run(lambda config: command.downgrade(config, revision), connection)


def read_current_revision(url: str) -> str | None:
    """Return the database's schema revision, or None if it was never migrated.

    Raises:
        ArchiveError: The database can't be reached.

    """
    with _migration_connection(url) as connection:
        return _read_revision(connection)


def is_schema_current(url: str) -> bool:
    """Return whether the database has exactly this release's schema, not an earlier or later one.

    Raises:
        ArchiveError: The database can't be reached.

    """
    return read_current_revision(url) == head_revision()


def head_revision() -> str:
    """Return the schema revision of this release."""
    found = _load_migration_scripts().get_current_head()
    assert found is not None, "a release has at least one migration"
    return found


def migrations_directory() -> Path:
    """Return the directory of the migrations, in the installed package or in a checkout."""
    here = Path(__file__).resolve().parent
    for place in (here / "migrations", here.parent.parent / "migrations"):
        if (place / "env.py").is_file():
            return place
    raise ArchiveError(
        f"there are no migrations beside {here}: install Gorilla again from its source"
    )


def build_alembic_config(connection: Connection | None = None) -> Config:
    """Return Alembic's configuration, which replaces an alembic.ini."""
    config = Config()
    config.set_main_option("script_location", str(migrations_directory()).replace("%", "%%"))
    config.set_main_option("path_separator", "os")
    config.attributes["connection"] = connection
    return config


@contextmanager
def _migration_connection(url: str) -> Iterator[Connection]:
    """Open a connection and a transaction that holds the lock against concurrent migrations."""
    parsed = parse_url(url)
    engine = create_engine(parsed, poolclass=NullPool, **engine_options(parsed))
    with translate_errors(parsed), engine.begin() as connection:
        connection.execute(transaction_settings(lock_timeout=LOCK_TIMEOUT_MS))
        connection.execute(text("SELECT pg_advisory_xact_lock(:key)"), {"key": MIGRATE_LOCK})
        refuse_foreign_database(connection)
        yield connection


def _run(action: Callable[[Config], None], connection: Connection) -> None:
    try:
        action(build_alembic_config(connection))
    except CommandError as error:
        raise ArchiveError(f"migration failed: {str(error).splitlines()[0]}") from error


def _read_revision(connection: Connection) -> str | None:
    return MigrationContext.configure(connection).get_current_revision()


def _is_from_later_release(connection: Connection) -> bool:
    revision = _read_revision(connection)
    return revision is not None and revision not in {
        script.revision for script in _load_migration_scripts().walk_revisions()
    }


def _load_migration_scripts() -> ScriptDirectory:
    return ScriptDirectory.from_config(build_alembic_config())


def _require_suitable_database(connection: Connection, url: URL, *, is_new: bool) -> None:
    """Check that the user can create tables, and that a new database can store any lock name."""
    found = connection.execute(_SUITABILITY_QUERY).one()
    if is_new and found.encoding not in UNRESTRICTED_ENCODINGS:
        raise ArchiveError(
            f"database {format_url(url)} uses the encoding {found.encoding}, which can't store "
            "every lock name: create another one with CREATE DATABASE gorilla_utf8 TEMPLATE "
            "template0 ENCODING 'UTF8' LOCALE 'C', and set it in GORILLA_DATABASE_URL"
        )
    # Without the right to use the schema, there is no current schema either.
    if not found.may_create:
        raise ArchiveError(
            f"database {format_url(url)} does not let this user create tables: its owner must run "
            f"there: GRANT USAGE, CREATE ON SCHEMA {found.schema or 'public'} TO {found.me}"
        )
