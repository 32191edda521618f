"""The history schema revisions that a node supports, and the data that older ones can't store."""

from typing import Final

from sqlalchemy import case, func
from sqlalchemy.ext.asyncio import AsyncConnection

AUDIT_REVISION: Final = 3
OUTCOMES_REVISION: Final = 4
HORIZONS_REVISION: Final = 5

SCHEMA_REVISION_SQL: Final = case(
    (func.to_regclass("history_horizons").is_not(None), HORIZONS_REVISION),
    (func.to_regclass("clusters").is_not(None), OUTCOMES_REVISION),
    (func.to_regclass("history_audit").is_not(None), AUDIT_REVISION),
    else_=2,
).label("gorilla_revision")
"""An SQL expression that detects the schema revision from the tables that exist."""

_DATA_ADDED_BY_REVISION: Final = {
    AUDIT_REVISION: "identities and the audit trail are not stored",
    OUTCOMES_REVISION: "outcomes, labels and the names of clusters are not stored",
    HORIZONS_REVISION: "pruning, timeouts and the schedules of runs are not recorded; "
    "searches read the whole history",
}


def schema_revision(connection: AsyncConnection) -> int:
    """Return the schema revision that was detected at the start of the current transaction."""
    return int(connection.info[SCHEMA_REVISION_SQL.name])


def missing_migration(revision: int) -> str | None:
    """Describe the data that this schema revision does not record; None if it is current."""
    lost = "; ".join(
        what for added_in, what in _DATA_ADDED_BY_REVISION.items() if revision < added_in
    )
    return f"the database's tables were not migrated, so {lost}" if lost else None
