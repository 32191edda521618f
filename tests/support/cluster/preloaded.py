"""The modules that the fork server of ``forking`` preloads for ``gorillad`` and ``gorilla``."""

import gc
import importlib
import os
import secrets
from itertools import count

from gorilla.daemon.command_line import parser
from gorilla.service.audit import records

for _name in (
    "gorilla.cli.app",
    "gorilla.client._sync.client",
    "gorilla.daemon.node.process",
    "gorilla.storage.history",
    "gorilla.storage.migrating",
    "gorilla.storage.snapshots",
    "sqlalchemy.dialects.postgresql.psycopg",
    "tests.support.cluster.forking",
):
    importlib.import_module(_name)
parser()  # loads every command


def _reseed_record_numbers() -> None:
    """Reseed a counter that is randomized at import, so that no two forks share it."""
    records._record_ids = count(secrets.randbits(52))


os.register_at_fork(after_in_child=_reseed_record_numbers)
gc.freeze()  # a collection in a fork would copy every page
