"""The services and settings that the API is built from."""

from collections.abc import Sequence
from typing import Protocol

import msgspec
from prometheus_client import CollectorRegistry

from gorilla.api.events.feed import EventFeed
from gorilla.api.http.limits import HttpLimits
from gorilla.service.access.authentication import AccessControl
from gorilla.service.access.tokens import TokenService
from gorilla.service.audit.archive import AuditArchive
from gorilla.service.cluster import ClusterService
from gorilla.service.history.queries import HistoryService
from gorilla.service.locks.overviews import OverviewService
from gorilla.service.locks.service import LockService
from gorilla.service.locks.sessions import SessionService
from gorilla.service.membership import MembershipService
from gorilla.service.replication.read_points import ReadBarrier
from gorilla.service.replication.submission import CommandSubmitter
from gorilla.service.snapshots.archive import StoredSnapshot


class SnapshotOperations(Protocol):
    """The snapshot operations that the API uses; every failure is a ``GorillaError``."""

    async def list(self, limit: int) -> Sequence[StoredSnapshot]:
        """Return at most ``limit`` snapshots, newest first."""
        ...

    async def take(self) -> StoredSnapshot:
        """Store a snapshot of the current state, and return it."""
        ...


class HtmlPage(Protocol):
    """A self-contained HTML page."""

    @property
    def html(self) -> bytes:
        """The page's HTML, encoded as UTF-8."""
        ...

    @property
    def frame_style(self) -> str:
        """The CSS for the page's colours and header, which the node's other pages reuse."""
        ...


class ApiDependencies(msgspec.Struct, frozen=True, kw_only=True):
    """The services and settings that the handlers depend on, supplied when the node starts."""

    node: str
    """This node's name, for the ``X-Gorilla-Node`` header."""
    version: str
    """Release of this node, as the API document and the cluster view show it."""
    commands: CommandSubmitter
    reads: ReadBarrier
    locks: LockService
    overviews: OverviewService
    sessions: SessionService
    cluster: ClusterService
    registry: CollectorRegistry
    dashboard: HtmlPage
    snapshots: SnapshotOperations | None = None
    """The snapshot operations, or None if no database is configured."""
    history: HistoryService | None = None
    """The service that queries the lock history, or None if no database is configured."""
    membership: MembershipService | None = None
    """The service that changes the cluster's members, or None to omit its routes."""
    feed: EventFeed | None = None
    """The feed that streams events to watchers, or None to omit the events route."""
    limits: HttpLimits = HttpLimits()
    access: AccessControl | None = None
    """The access control, or None if callers are not authenticated."""
    tokens: TokenService | None = None
    """The service that manages access tokens, or None to omit the token routes."""
    audit: AuditArchive | None = None
    """The archive of audit records, or None to omit the routes that read it."""
