"""Fixtures of the tests on real processes."""

from tests.support.cluster.forking import fork_server
from tests.support.storage.postgres import database, empty_database, make_database, postgres_server

__all__ = ["database", "empty_database", "fork_server", "make_database", "postgres_server"]
