"""Fixtures of the integration tests."""

from tests.support.cli.shell import served, shell
from tests.support.cluster.forking import fork_server
from tests.support.storage.postgres import (
    archive,
    database,
    empty_database,
    make_database,
    postgres_server,
)

__all__ = [
    "archive",
    "database",
    "empty_database",
    "fork_server",
    "make_database",
    "postgres_server",
    "served",
    "shell",
]
