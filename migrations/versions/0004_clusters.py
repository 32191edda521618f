"""The names of clusters, how the work of holds ended, and indexes that find every prefix.

Revision: 0004, after 0003. Adds a table and columns that may be null, and replaces two indexes by
ones that serve the same queries, so the previous release runs on it as before.
"""

import sqlalchemy as sa
from alembic import op

revision = "0004"
down_revision = "0003"
branch_labels = None
depends_on = None

_INDEXES = {
    "history_holds": ["cluster_id", "resource", "granted_at", "fencing_token"],
    "history_waits": ["cluster_id", "resource", "began_at", "number"],
}

_HOLD_COLUMNS = {
    "outcome": sa.Text(),
    "exit_code": sa.BigInteger(),
    "signal": sa.Text(),
    "once_for": sa.Text(),
    "checkpoint_at": sa.DateTime(timezone=True),
}


def upgrade() -> None:
    op.create_table(
        "clusters",
        sa.Column("cluster_id", sa.Text, nullable=False),
        sa.Column("name", sa.Text, nullable=False),
        sa.PrimaryKeyConstraint("cluster_id", name="clusters_pkey"),
    )
    _replace_indexes({"resource": "text_pattern_ops"})
    for name, kind in _HOLD_COLUMNS.items():
        op.add_column("history_holds", sa.Column(name, kind))


def downgrade() -> None:
    _replace_indexes({})
    for name in _HOLD_COLUMNS:
        op.drop_column("history_holds", name)
    op.drop_table("clusters")


def _replace_indexes(operators: dict[str, str]) -> None:
    # Every writer begins with its cursor, so none is left halfway with a lock that is needed here.
    op.execute("LOCK TABLE history_cursors IN EXCLUSIVE MODE")
    for table, columns in _INDEXES.items():
        op.create_index(f"{table}_new_idx", table, columns, postgresql_ops=operators)
    # Only this keeps readers out.
    for table, columns in _INDEXES.items():
        name = f"{table}_{'_'.join(columns)}_idx"
        op.drop_index(name, table)
        op.execute(f"ALTER INDEX {table}_new_idx RENAME TO {name}")
