"""The names of clusters, and indexes that find a prefix under every collation.

Revision: 0004, after 0003. Adds a table, and replaces two indexes by ones that serve the same
queries, so the previous release runs on it as before.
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


def upgrade() -> None:
    op.create_table(
        "clusters",
        sa.Column("cluster_id", sa.Text, nullable=False),
        sa.Column("name", sa.Text, nullable=False),
        sa.PrimaryKeyConstraint("cluster_id", name="clusters_pkey"),
    )
    _replace_indexes({"resource": "text_pattern_ops"})


def downgrade() -> None:
    _replace_indexes({})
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
