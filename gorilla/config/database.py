"""Settings of what is kept in PostgreSQL: snapshots and the history."""

from typing import Annotated

import msgspec
from msgspec import Meta

from gorilla.config.secrets import Secret


class SnapshotsSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Snapshots in PostgreSQL, from which you can restore if all nodes are lost."""

    interval_s: Annotated[
        float,
        Meta(
            ge=1, le=86_400, description="How often the leader stores one, if anything has changed."
        ),
    ] = 60.0
    keep_count: Annotated[
        int, Meta(ge=1, le=100_000, description="Maximum number of snapshots kept per cluster.")
    ] = 100
    keep_days: Annotated[
        int, Meta(ge=0, le=36_500, description="Older ones are deleted, except the newest.")
    ] = 30


class HistorySection(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The history of locks in PostgreSQL: who held what, when, and why it ended."""

    enabled: Annotated[
        bool, Meta(description="Whether a history is kept. This needs a database.")
    ] = True
    keep_days: Annotated[
        int, Meta(ge=1, le=36_500, description="Holds and waits that ended longer ago are deleted.")
    ] = 30
    keep_rows: Annotated[
        int,
        Meta(
            ge=1_000,
            le=10_000_000_000,
            description="Maximum number of holds and waits kept per cluster; a million take about "
            "700 MiB. Locks that are still held always stay in the history.",
        ),
    ] = 1_000_000


class DatabaseSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Where snapshots and the history are stored. Only the first start waits for it."""

    url: Annotated[
        Secret,
        Meta(
            description="A URL like postgresql://user:password@host:5432/gorilla, or in the form "
            "that your provider uses (docs/operations/database.md). If it is empty, there are no "
            "snapshots and no history; only `gorillad up` (make run) then starts its own "
            "PostgreSQL."
        ),
    ] = Secret()
