"""The tables of snapshots and history. Migrations create them; a test compares the two."""

from sqlalchemy import (
    BigInteger,
    Boolean,
    CheckConstraint,
    Column,
    ColumnElement,
    DateTime,
    ForeignKey,
    FromClause,
    Identity,
    Index,
    Integer,
    LargeBinary,
    MetaData,
    Table,
    Text,
    UniqueConstraint,
    func,
    literal,
    select,
    text,
)

metadata = MetaData(
    naming_convention={
        "pk": "%(table_name)s_pkey",
        "fk": "%(table_name)s_%(column_0_name)s_fkey",
        "uq": "%(table_name)s_%(column_0_name)s_key",
        "ck": "%(table_name)s_%(constraint_name)s_check",
        "ix": "%(table_name)s_%(column_0_N_name)s_idx",
    }
)

_BYTEWISE_INDEX_OPS = {"resource": "text_pattern_ops"}
"""The operator class that indexes lock names bytewise, so that names with the same prefix are
adjacent under any collation."""

DURATION_BUCKET_BOUNDS_S = (1, 10, 100, 1_000, 10_000, 100_000, 1_000_000)
"""Boundaries of the duration buckets by which holds and waits are indexed (seconds). Bucket 0 is
below the first boundary; the last bucket has no upper bound, and includes open holds."""


def duration_bucket_sql(start_column: str) -> str:
    """Return SQL for the duration bucket of a row whose start time is in the given column."""
    lengths = f"'{{{','.join(map(str, DURATION_BUCKET_BOUNDS_S))}}}'::double precision[]"
    length = f"date_part('epoch', ended_at - {start_column})"
    return f"COALESCE(width_bucket({length}, {lengths}), {len(DURATION_BUCKET_BOUNDS_S)})"


def is_of_cluster(table: FromClause, cluster_id: str) -> "ColumnElement[bool]":
    """Return the condition for a cluster's rows, in a subquery that hides the id from the planner.

    PostgreSQL's statistics lack the id of a restored cluster for days. Given that id, the planner
    expects a single row, and takes any index that begins with it, reading all the cluster's rows.
    Without the id, it plans for a cluster of average size. This needs no right to ``ANALYZE``.
    """
    return table.c.cluster_id == select(literal(cluster_id, Text)).scalar_subquery()


def _partial_index(name: str, where: str, *columns: str) -> Index:
    return Index(name, "cluster_id", *map(text, columns), postgresql_where=text(where))


def _build_duration_bucket_index(name: str, start_column: str, id_column: str) -> Index:
    """Build the index, by duration bucket, that finds long holds or waits active at some time."""
    return _partial_index(
        name,
        f"{duration_bucket_sql(start_column)} > 0",
        duration_bucket_sql(start_column),
        start_column,
        id_column,
    )


clusters = Table(
    "clusters",
    metadata,
    Column("cluster_id", Text, primary_key=True),
    Column("name", Text, nullable=False),
)
"""The latest ``cluster.name`` of each cluster; rows are never deleted."""

snapshots = Table(
    "snapshots",
    metadata,
    Column("id", BigInteger, Identity(always=True), primary_key=True),
    Column("cluster_id", Text, nullable=False),
    Column("node", Text, nullable=False),
    Column("taken_at", DateTime(timezone=True), nullable=False),
    Column("stored_at", DateTime(timezone=True), nullable=False, server_default=func.now()),
    Column("term", BigInteger, nullable=False),
    Column("applied_index", BigInteger, nullable=False),
    Column("cluster_now_ms", BigInteger, nullable=False),
    Column("lock_count", BigInteger, nullable=False),
    Column("fencing_counter", BigInteger, nullable=False),
    Column("chain", Text, nullable=False),
    Column("format_version", Integer, nullable=False),
    Column("digest", Text, nullable=False),
    Column("size_bytes", BigInteger, nullable=False),
    # Within a cluster, states are ordered by log index; ids only tell when they were stored.
    Index(None, "cluster_id", "applied_index", "id"),
)
"""One row per snapshot. ``stored_at`` is the database's clock, which retention by age uses."""

snapshot_pieces = Table(
    "snapshot_pieces",
    metadata,
    Column(
        "snapshot_id",
        BigInteger,
        ForeignKey("snapshots.id", ondelete="CASCADE"),
        primary_key=True,
        autoincrement=False,
    ),
    Column("number", Integer, primary_key=True, autoincrement=False),
    Column("data", LargeBinary, nullable=False),
)
"""The bytes of snapshots, in rows of at most 8 MiB: PostgreSQL does not accept gigabyte values.
"""

restores = Table(
    "restores",
    metadata,
    Column("id", BigInteger, Identity(always=True), primary_key=True),
    # No foreign key: retention may delete the snapshot, but the floor must be kept.
    Column("snapshot_id", BigInteger, nullable=False),
    Column("cluster_id", Text, nullable=False),
    Column("node", Text, nullable=False),
    Column("restored_at", DateTime(timezone=True), nullable=False, server_default=func.now()),
    Column("hold_ms", BigInteger, nullable=False),
    Column("fencing_floor", BigInteger, nullable=False),
    UniqueConstraint("fencing_floor"),
)
"""Every restore and the fencing counter that it started from; rows are never deleted. A cluster
that started empty has snapshot 0, and in ``cluster_id`` the cluster that it replaced, or an empty
string. One restored from a member's data directory has snapshot -1."""

history_cursors = Table(
    "history_cursors",
    metadata,
    Column("cluster_id", Text, primary_key=True),
    Column("number", BigInteger, nullable=False),
    Column("at", DateTime(timezone=True), nullable=False),
    Column("term", BigInteger, nullable=False),
    Column("began_number", BigInteger, nullable=False),
    Column("began_at", DateTime(timezone=True)),
    Column("predecessor", Text),
    Column("unsettled_since", DateTime(timezone=True)),
    Column("hold_count", BigInteger, nullable=False, server_default="0"),
    Column("wait_count", BigInteger, nullable=False, server_default="0"),
    Column("written_at", DateTime(timezone=True), nullable=False, server_default=func.now()),
)
"""The position of each cluster's history. Every transaction that changes the cluster's rows also
updates this row, so the holder of its row lock is the only writer and sees all earlier writes."""

history_gaps = Table(
    "history_gaps",
    metadata,
    Column("cluster_id", Text, primary_key=True),
    Column("first_number", BigInteger, primary_key=True, autoincrement=False),
    Column("last_number", BigInteger, nullable=False),
    Column("from_at", DateTime(timezone=True), nullable=False),
    Column("to_at", DateTime(timezone=True), nullable=False),
)
"""Ranges of events that are missing in the history."""

history_holds = Table(
    "history_holds",
    metadata,
    Column("cluster_id", Text, primary_key=True),
    Column("fencing_token", BigInteger, primary_key=True, autoincrement=False),
    Column("resource", Text, nullable=False),
    Column("owner", Text, nullable=False),
    Column("granted_at", DateTime(timezone=True), nullable=False),
    Column("is_grant_known", Boolean, nullable=False),
    Column("slots", Integer),
    Column("session", BigInteger),
    Column("waited_ms", BigInteger),
    Column("reason", Text),
    Column("until_at", DateTime(timezone=True)),
    Column("extensions", Integer),
    Column("ended_at", DateTime(timezone=True)),
    Column("ended_by", Text),
    Column("end_reason", Text),
    Column("forced_by", Text),
    Column("held_ms", BigInteger),
    Column("last_seen_at", DateTime(timezone=True)),
    Column("identity", Text),
    Column("outcome", Text),
    Column("exit_code", BigInteger),
    Column("signal", Text),
    Column("once_for", Text),
    Column("checkpoint_at", DateTime(timezone=True)),
    Column("timeout_ms", BigInteger),
    Column("period_s", BigInteger),
    Column("due_at", DateTime(timezone=True)),
    Column("time_zone", Text),
    Column("grace_ms", BigInteger),
    CheckConstraint("(ended_at IS NULL) = (ended_by IS NULL)", name="ended"),
    # No index contains what an extension or a checkpoint changes, so these write only the row.
    Index(
        None,
        "cluster_id",
        "resource",
        "granted_at",
        "fencing_token",
        postgresql_ops=_BYTEWISE_INDEX_OPS,
    ),
    Index(None, "cluster_id", "owner", "granted_at", "fencing_token"),
    Index(None, "cluster_id", "granted_at", "fencing_token"),
    Index("history_holds_ended_idx", "cluster_id", "ended_at"),
    _build_duration_bucket_index("history_holds_long_idx", "granted_at", "fencing_token"),
    _partial_index(
        "history_holds_abnormal_idx",
        "ended_by <> 'released'",
        "ended_by",
        "granted_at",
        "fencing_token",
    ),
    _partial_index(
        "history_holds_outcome_idx", "outcome IS NOT NULL", "outcome", "granted_at", "fencing_token"
    ),
)
"""One row per hold; ``service.history.records.Hold`` explains the columns."""

history_waits = Table(
    "history_waits",
    metadata,
    Column("cluster_id", Text, primary_key=True),
    Column("number", BigInteger, primary_key=True, autoincrement=False),
    Column("resource", Text, nullable=False),
    Column("owner", Text, nullable=False),
    Column("ticket", BigInteger, nullable=False),
    Column("began_at", DateTime(timezone=True), nullable=False),
    Column("ended_at", DateTime(timezone=True), nullable=False),
    Column("waited_ms", BigInteger, nullable=False),
    Column("why", Text, nullable=False),
    Index(None, "cluster_id", "resource", "began_at", "number", postgresql_ops=_BYTEWISE_INDEX_OPS),
    Index(None, "cluster_id", "owner", "began_at", "number"),
    Index(None, "cluster_id", "began_at", "number"),
    Index("history_waits_ended_idx", "cluster_id", "ended_at"),
    _build_duration_bucket_index("history_waits_long_idx", "began_at", "number"),
)
"""One row per wait that ended without a grant; ``number`` is the number of its end event."""

history_audit = Table(
    "history_audit",
    metadata,
    Column("cluster_id", Text, primary_key=True),
    Column("id", BigInteger, primary_key=True, autoincrement=False),
    Column("node", Text, nullable=False),
    Column("kind", Text, nullable=False),
    Column("identity", Text, nullable=False),
    Column("address", Text, nullable=False),
    Column("operation", Text, nullable=False),
    Column("missing_right", Text, nullable=False),
    Column("target", Text),
    Column("said_by", Text, nullable=False),
    Column("reason", Text, nullable=False),
    Column("outcome", Text, nullable=False),
    Column("times", BigInteger, nullable=False),
    Column("first_at", DateTime(timezone=True), nullable=False),
    Column("last_at", DateTime(timezone=True), nullable=False),
    # No index contains the count or the last time, so writing them changes only the row itself.
    Index(None, "cluster_id", "first_at", "id"),
    _partial_index(
        "history_audit_incidents_idx",
        "kind IN ('election', 'member_lost', 'member_back', 'deadlock')",
        "first_at",
        "id",
    ),
)
"""One row per audited action, group of refusals or incident; ``service.audit.records`` explains the
columns."""

history_horizons = Table(
    "history_horizons",
    metadata,
    Column("cluster_id", Text, primary_key=True),
    Column("subject", Text, primary_key=True),
    Column("until_at", DateTime(timezone=True), nullable=False),
)
"""The latest end time among pruned rows, written by triggers and never deleted. The subject is
``entries`` for holds, waits and gaps, or a kind of audit record. For ``unrecorded``, it is the time
up to which the cluster may have pruned rows before the triggers existed."""
