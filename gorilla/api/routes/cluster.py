"""Routes that inspect the cluster and its snapshots; they also work without a quorum."""

import asyncio
from collections.abc import Iterator
from itertools import islice
from typing import Final

import msgspec
from msgspec.structs import replace

from gorilla.api.calls import ApiCall
from gorilla.api.declaration import (
    OPERATE_PERMISSION,
    READ_SOME_LOCKS_PERMISSION,
    PermissionScope,
    RequiredPermission,
    RouteGroup,
    route,
)
from gorilla.api.dependencies import ApiDependencies, SnapshotOperations
from gorilla.api.fingerprints import identity_digest
from gorilla.api.key_shares import find_fullest_shares, name_identity
from gorilla.api.parameters import page_size_parameter
from gorilla.diagnosis.checks import (
    LIMIT_USAGE_WARNING_FRACTION,
    NAMES_WITH_SPELLINGS_LISTED_MAX,
    KeyShareUsage,
    LimitUsage,
    NodeReport,
    diagnose_node,
)
from gorilla.domain.access import Right
from gorilla.service.access.rights import Caller
from gorilla.service.errors import ArchiveNotConfiguredError
from gorilla.service.locks.prefixes import largest_prefix
from gorilla.service.snapshots.archive import StoredSnapshot
from gorilla.wire.cluster import AccessHealthBody, ClusterBody, SnapshotBody, SnapshotListBody
from gorilla.wire.findings import FindingsBody
from gorilla.wire.problems import ProblemCode as Code, ProblemError
from gorilla.wire.times import datetime_to_ms, datetime_to_timestamp

TAKE_SNAPSHOT_S_MAX: Final = 120.0
"""How long a request waits for its snapshot to be stored (seconds)."""

_HEALTH_CHECK_METRICS: Final = (
    "gorilla_background_failing",
    "gorilla_data_denied_paths",
    "gorilla_data_free_bytes",
    "gorilla_http_files_needed",
    "gorilla_http_max_connections",
    "gorilla_http_max_connections_configured",
    "gorilla_journal_sync_seconds_count",
    "gorilla_journal_sync_seconds_sum",
    "process_open_fds",
    "process_max_fds",
)
"""The metrics that the health checks use."""

_KEY_SHARES_LISTED_MAX: Final = 5

_CHECKPOINT_BYTES_LIMIT_NAME: Final = "checkpoint bytes"


class ClusterRoutes(RouteGroup):
    tag = "cluster"

    def __init__(self, deps: ApiDependencies) -> None:
        self._cluster = deps.cluster
        self._access = deps.access
        self._registry = deps.registry
        self._replica = deps.commands.replica
        self._snapshots = deps.snapshots
        self._spellings = deps.overviews.spellings

    @route("GET", "/api/v1/cluster", "getCluster", READ_SOME_LOCKS_PERMISSION, while_starting=True)
    async def get_cluster(self, _call: ApiCall) -> ClusterBody:
        """Get the cluster's status.

        Members, leader, term and progress, as this node sees them. This also works without a
        quorum.

        Returns:
            The cluster.
        """
        return self._cluster_body()

    @route(
        "GET",
        "/api/v1/snapshots",
        "listSnapshots",
        OPERATE_PERMISSION,
        query=(page_size_parameter("snapshots"),),
        while_starting=True,
        problems=(Code.ARCHIVE_UNAVAILABLE,),
    )
    async def list_snapshots(self, _call: ApiCall, limit: int) -> SnapshotListBody:
        """List snapshots.

        Snapshots in the database, the latest first.

        Returns:
            Snapshots.
        """
        found = await self._require_snapshots().list(limit)
        return SnapshotListBody(snapshots=tuple(map(_snapshot_body, found)))

    @route(
        "POST",
        "/api/v1/snapshots",
        "takeSnapshot",
        RequiredPermission(Right.OPERATE, PermissionScope.ALL, skips_revocation_check=True),
        status=201,
        problems=(Code.ARCHIVE_UNAVAILABLE, Code.STARTING, Code.OUTCOME_UNKNOWN),
    )
    async def take_snapshot(self, _call: ApiCall) -> SnapshotBody:
        """Take a snapshot.

        Stores this node's state in the database now. Takes no body.

        Returns:
            The stored snapshot.
        """
        try:
            async with asyncio.timeout(TAKE_SNAPSHOT_S_MAX):
                return _snapshot_body(await self._require_snapshots().take())
        except TimeoutError as error:
            detail = (
                f"The snapshot was not stored within {TAKE_SNAPSHOT_S_MAX:.0f} s, but it may "
                "still be stored."
            )
            raise ProblemError(Code.OUTCOME_UNKNOWN, detail) from error

    @route(
        "GET",
        "/api/v1/cluster/findings",
        "listFindings",
        READ_SOME_LOCKS_PERMISSION,
        while_starting=True,
    )
    async def list_findings(self, call: ApiCall) -> FindingsBody:
        """Run the health checks.

        Returns the findings of gorilla doctor that the responding node can determine by itself,
        about its own state and its view of the cluster. The gorilla doctor command also queries the
        other nodes, and compares them.

        Returns:
            The findings.
        """
        readiness, view = self._cluster.readiness(), self._cluster_body()
        failed = [check.detail for check in readiness.checks if not check.ok]
        spellings = self._spellings.iter_spellings(call.caller.may_see)
        table_fraction, shares = find_fullest_shares(self._replica.table, _KEY_SHARES_LISTED_MAX)
        report = NodeReport(
            about=view.node,
            view=view,
            ready=readiness.ready,
            unready=f"{'; '.join(failed)}.",
            figures=dict(self._metric_values()),
            near_limits=tuple(self._find_nearly_reached_limits(call.caller.visible_prefixes)),
            key_table_fraction=table_fraction,
            near_key_shares=tuple(
                KeyShareUsage(self._name_if_visible(digest, call.caller), fraction)
                for digest, fraction in shares
                if fraction >= LIMIT_USAGE_WARNING_FRACTION
            ),
            spellings=tuple(islice(spellings, NAMES_WITH_SPELLINGS_LISTED_MAX + 1)),
        )
        return msgspec.convert(diagnose_node(report), FindingsBody, from_attributes=True)

    def _cluster_body(self) -> ClusterBody:
        view, access = self._cluster.view(), self._access
        if access is None:
            return view
        mode = access.mode
        health = AccessHealthBody(
            mode=mode.value, setting=mode.value, exposed=access.is_public_without_auth
        )
        return replace(view, access=health)

    def _metric_values(self) -> Iterator[tuple[str, float]]:
        for metric in self._registry.restricted_registry(_HEALTH_CHECK_METRICS).collect():
            yield from ((one.name, one.value) for one in metric.samples if not one.labels)

    def _find_nearly_reached_limits(
        self, visible_prefixes: tuple[str, ...] | None
    ) -> Iterator[LimitUsage]:
        results, bounds = self._replica.table.results, self._replica.table.bounds
        runs, saved = results.runs, results.checkpoints
        for name, of, used, most in (
            ("locks with labels", runs, len(runs.items), bounds.labelled_locks),
            ("checkpoints", saved, len(saved.items), bounds.checkpoints),
            (
                _CHECKPOINT_BYTES_LIMIT_NAME,
                saved,
                results.checkpoint_bytes,
                bounds.checkpoints_bytes,
            ),
        ):
            if used < LIMIT_USAGE_WARNING_FRACTION * most:
                continue
            size_of = self._checkpoint_size if name == _CHECKPOINT_BYTES_LIMIT_NAME else None
            prefix, share = largest_prefix(of.names, size_of)
            is_hidden = (
                prefix and visible_prefixes is not None and not prefix.startswith(visible_prefixes)
            )
            yield LimitUsage(
                name=name,
                noun="job" if of is runs else "checkpoint",
                used=used,
                most=most,
                prefix=None if is_hidden else prefix,
                prefix_share=share,
            )

    def _name_if_visible(self, digest: bytes, caller: Caller) -> str | None:
        """Name an identity to itself, and to callers who see every lock and so every holder."""
        if digest == identity_digest(caller.holder_identity):
            return caller.holder_identity
        return name_identity(self._replica.table, digest) if caller.may_see is None else None

    def _checkpoint_size(self, lock: str) -> int:
        return len(self._replica.table.results.checkpoints.items[lock].value)

    def _require_snapshots(self) -> SnapshotOperations:
        if self._snapshots is None:
            message = "no database is configured, so there are no snapshots"
            raise ArchiveNotConfiguredError(message)
        return self._snapshots


def _snapshot_body(snapshot: StoredSnapshot) -> SnapshotBody:
    return SnapshotBody(
        id=snapshot.id,
        cluster_id=snapshot.cluster_id,
        node=snapshot.node,
        created_at=datetime_to_timestamp(snapshot.taken_at),
        created_at_ms=datetime_to_ms(snapshot.taken_at),
        term=snapshot.term,
        applied_index=snapshot.applied_index,
        lock_count=snapshot.lock_count,
        fencing_counter=snapshot.fencing_counter,
        format_version=snapshot.format_version,
        size_bytes=snapshot.size_bytes,
        digest=snapshot.digest,
    )
