"""What the process has loaded from which ``forking`` makes ``gorillad`` and ``gorilla``."""

import gc
import importlib
import os
import secrets
from itertools import count

from gorilla.service.audit import records

for _name in (
    "gorilla.cli.app",
    "gorilla.client._sync.client",
    "gorilla.daemon.command_line",
    "gorilla.daemon.commands",
    "gorilla.daemon.node",
    "gorilla.storage.history",
    "gorilla.storage.migrating",
    "gorilla.storage.snapshots",
    "sqlalchemy.dialects.postgresql.psycopg",
    "tests.support.cluster.forking",
):
    importlib.import_module(_name)


def _draw_again() -> None:
    """Each process draws this number as it loads, and no two may have the same."""
    records._numbers = count(secrets.randbits(52))


os.register_at_fork(after_in_child=_draw_again)
gc.freeze()  # a collection in a fork would copy every page
