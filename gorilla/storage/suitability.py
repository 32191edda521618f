"""Checks whether Gorilla's tables can be created in a database."""

from typing import Final

from sqlalchemy import URL, Connection, text

from gorilla.service.snapshots.keeper import ArchiveError
from gorilla.storage.encodings import WHOLE
from gorilla.storage.urls import shown

_LOOK: Final = text(
    "SELECT current_setting('server_encoding') AS encoding, quote_ident(current_user) AS me,"
    " quote_ident(current_schema()) AS schema,"
    " has_schema_privilege(current_schema(), 'CREATE') AS may_create"
)


def check(connection: Connection, url: URL, *, is_new: bool) -> None:
    """Refuse a database in which the tables can't be created.

    Args:
        connection: A connection to the database.
        url: The URL of the database, for the message.
        is_new: Whether it has none of our tables yet. Only then is its encoding checked.

    Raises:
        ArchiveError: The database is unsuitable; the message has the remedy.

    """
    found = connection.execute(_LOOK).one()
    if is_new and found.encoding not in WHOLE:
        raise ArchiveError(
            f"database {shown(url)} uses the encoding {found.encoding}, which can't store every "
            "lock name: create another one with CREATE DATABASE gorilla_utf8 TEMPLATE template0 "
            "ENCODING 'UTF8' LOCALE 'C', and set it in GORILLA_DATABASE_URL"
        )
    # Without the right to use the schema, there is no current schema either.
    if not found.may_create:
        raise ArchiveError(
            f"database {shown(url)} does not let this user create tables: its owner must run "
            f"there: GRANT USAGE, CREATE ON SCHEMA {found.schema or 'public'} TO {found.me}"
        )
