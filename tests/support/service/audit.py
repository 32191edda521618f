"""An in-memory fake of the audit store in PostgreSQL."""

from collections.abc import Sequence

from gorilla.service.audit.records import AuditPage, AuditQuery, AuditRecord
from gorilla.service.errors import StorageUnavailableError
from gorilla.service.snapshots.archive import StoreOutcomeUnknownError


class MemoryAudit:
    """An in-memory ``AuditStore`` for one cluster.

    Attributes:
        down: Makes every call fail with that text, before anything was done.
        lost_responses: How many of the next writes take effect but still raise an error.

    """

    def __init__(self) -> None:
        self.down = ""
        self.lost_responses = 0
        self.records: dict[int, AuditRecord] = {}

    async def add(self, cluster_id: str, records: Sequence[AuditRecord]) -> None:
        assert cluster_id
        self._raise_if_down()
        self.records |= {record.id: record for record in records}
        if self.lost_responses:
            self.lost_responses -= 1
            raise StoreOutcomeUnknownError("the answer was lost")

    async def find(self, cluster_id: str, question: AuditQuery) -> AuditPage:
        assert cluster_id
        self._raise_if_down()
        found = sorted(filter(question.matches, self.records.values()), key=AuditRecord.sort_key)
        return AuditPage(tuple(found[::-1][: question.limit]), len(found) > question.limit)

    def _raise_if_down(self) -> None:
        if self.down:
            raise StorageUnavailableError(self.down)
