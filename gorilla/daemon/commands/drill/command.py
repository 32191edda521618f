"""The restore drill: restores a snapshot into a scratch cluster, and verifies the result.

It only reads from the database and from the real cluster.
"""

import argparse
import asyncio
import contextlib
import math
import os
import sys
import tempfile
import time
from collections.abc import AsyncIterable
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import msgspec

from gorilla.api.presentation import held_lock_body
from gorilla.config import ClusterConfig
from gorilla.daemon.commands.arguments import (
    add_output_option,
    count_type,
    directory_path_type,
    seconds_type,
)
from gorilla.daemon.commands.database import database_url
from gorilla.daemon.commands.drill.report import (
    JSON_LOCKS_MAX,
    DrillReport,
    FailedDrillReport,
    MissingLock,
    MissingLocksSummary,
    RestoreSummary,
    SnapshotSummary,
    format_json,
    format_text,
)
from gorilla.daemon.commands.drill.scratch import (
    ScratchCluster,
    check_free_space,
    scratch_directory,
)
from gorilla.daemon.commands.drill.time_limit import TimeLimitError, time_limit
from gorilla.daemon.commands.local_client import LocalClient
from gorilla.daemon.commands.settings import CommandSettings, add_config_options
from gorilla.daemon.commands.snapshots import add_cluster_option, parse_snapshot_id, select_snapshot
from gorilla.daemon.failures import CommandError, ExitCode
from gorilla.domain.state.snapshot_format import FrozenTable
from gorilla.domain.table import LockTable
from gorilla.service.errors import ArchiveError
from gorilla.service.locks.reads import LeaseView
from gorilla.service.snapshots.archive import (
    SnapshotCorruptError,
    SnapshotFromLaterReleaseError,
    SnapshotNotFoundError,
    StoredSnapshot,
)
from gorilla.service.snapshots.drill import (
    GrantsSinceSnapshot,
    build_drill_state,
    find_grants_since_snapshot,
    find_part_changed_by_restore,
)
from gorilla.service.snapshots.restore import (
    VerifiedSnapshot,
    all_leases,
    decode_and_verify,
    hold_off_for_restore,
)
from gorilla.service.time import SystemClock, wall_time
from gorilla.storage.history import PostgresHistory
from gorilla.storage.snapshots import PostgresSnapshots
from gorilla.text.quantities import format_count, format_duration
from gorilla.wire.bodies import HeldLockBody

STATUS_TIMEOUT_S: Final = 3.0
NICENESS: Final = 10
DEFAULT_MAX_AGE_S: Final = 24 * 3600.0
"""The default of ``--max-age``, which applies only when the latest snapshot is tested."""

TIMEOUT_S_MAX: Final = 86_400.0
EPILOG: Final = """\
The drill changes nothing in the database or the real cluster, and removes the scratch cluster
afterwards. The only setting that it needs is GORILLA_DATABASE_URL.

exit codes, besides those of gorillad: 10 the database can't be used, 11 there is no snapshot,
12 it is damaged, 13 a later release stored it, 14 it is too old, 15 the restored cluster does not
work or differs from it, 16 not enough disk space or free ports, 17 the drill timed out
"""

_EXIT_CODES: Final = (
    (SnapshotNotFoundError, ExitCode.NO_SNAPSHOT),
    (SnapshotCorruptError, ExitCode.DAMAGED),
    (SnapshotFromLaterReleaseError, ExitCode.LATER_RELEASE),
)


class _SnapshotStatus(msgspec.Struct, frozen=True, rename="camel"):
    configured: bool
    failing_since: str | None


class _ClusterStatus(msgspec.Struct, frozen=True, rename="camel"):
    """The fields that are read from the real cluster's ``GET /api/v1/cluster``."""

    cluster_id: str
    fencing_counter: int
    snapshots: _SnapshotStatus

    def is_idle_since(self, snapshot: StoredSnapshot) -> bool:
        """Return whether snapshots are succeeding and no lock was granted since ``snapshot``."""
        are_stored = self.snapshots.configured and self.snapshots.failing_since is None
        return are_stored and self.fencing_counter == snapshot.fencing_counter


class _Backup(msgspec.Struct, frozen=True, kw_only=True):
    """A verified snapshot, and what the history and the live cluster report about later grants."""

    snapshot: VerifiedSnapshot
    cluster_name: str | None
    read_s: float
    at: datetime
    """When the snapshot was read."""
    since: GrantsSinceSnapshot | None
    live: _ClusterStatus | None

    @property
    def age_s(self) -> float:
        """The snapshot's age; approximate, because it compares the clocks of two machines."""
        return max(0.0, (self.at - self.snapshot.meta.taken_at).total_seconds())


def declare_command(command: argparse.ArgumentParser) -> None:
    add_config_options(command)
    command.formatter_class = argparse.RawDescriptionHelpFormatter
    command.epilog = EPILOG
    command.add_argument(
        "snapshot",
        type=parse_snapshot_id,
        nargs="?",
        default="latest",
        metavar="ID",
        help="number of the snapshot, or latest (default)",
    )
    add_cluster_option(command)
    command.add_argument(
        "--max-age",
        type=seconds_type,
        metavar="SECONDS",
        help="fail if the snapshot is older, unless the cluster says that no lock was granted "
        "since; default: 24 hours for the latest, no limit for one that you name",
    )
    command.add_argument(
        "--nodes",
        type=count_type,
        choices=(1, 3, 5),
        default=3,
        metavar="N",
        help="number of scratch nodes: 1, 3 (default) or 5",
    )
    command.add_argument(
        "--scratch",
        type=directory_path_type,
        metavar="DIR",
        help="where the scratch cluster stores its data during the drill (default: the "
        "directory for temporary files)",
    )
    command.add_argument(
        "--timeout",
        type=_parse_timeout,
        default=1800.0,
        metavar="SECONDS",
        help="give up after this time (default 30 minutes)",
    )
    add_output_option(command)
    command.set_defaults(run=drill)


def _parse_timeout(text: str) -> float:
    timeout_s = seconds_type(text)
    if not 0 < timeout_s <= TIMEOUT_S_MAX:
        raise argparse.ArgumentTypeError("must be more than 0, and at most a day")
    return timeout_s


def drill(arguments: argparse.Namespace) -> int:
    try:
        report = _run_drill(arguments)
    except CommandError as error:
        if arguments.output == "json":
            failed = FailedDrillReport(
                exit_code=error.code, reason=error.code.name.lower(), detail=str(error)
            )
            sys.stdout.write(format_json(failed))
        raise
    sys.stdout.write(format_json(report) if arguments.output == "json" else format_text(report))
    return ExitCode.DONE


def _run_drill(arguments: argparse.Namespace) -> DrillReport:
    settings = CommandSettings(arguments, needs_members=False)
    _lower_priority()
    try:
        with time_limit(arguments.timeout):
            backup = _read_backup(arguments, settings)
            return _restore_and_compare(arguments, settings.config, backup)
    except TimeLimitError:
        raise CommandError(
            f"the drill did not finish within {format_duration(arguments.timeout)}, and was "
            "stopped; set a longer limit with --timeout",
            ExitCode.OVERDUE,
        ) from None
    except ArchiveError as error:
        codes = (code for kind, code in _EXIT_CODES if isinstance(error, kind))
        code = next(codes, ExitCode.NO_DATABASE)
        raise CommandError(str(error), code) from error


def _print_progress(step: str) -> None:
    """Print a progress line if stderr is a terminal; redirected output gets only the result."""
    if sys.stderr.isatty():
        sys.stderr.write(f"gorillad: {step}\n")


def _lower_priority() -> None:
    """Lower the CPU priority in favour of real nodes, and become the OOM killer's first choice."""
    os.nice(NICENESS)
    with contextlib.suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("1000")


# -- the backup


def _read_backup(arguments: argparse.Namespace, settings: CommandSettings) -> _Backup:
    with contextlib.ExitStack() as stack:
        try:
            url = stack.enter_context(database_url(settings.config))
        except CommandError as error:
            raise CommandError(str(error), ExitCode.NO_DATABASE) from error
        backup = asyncio.run(_load_backup(url, arguments, settings))
    limit_s, meta = arguments.max_age, backup.snapshot.meta
    if limit_s is None:
        limit_s = DEFAULT_MAX_AGE_S if arguments.snapshot == "latest" else math.inf
    is_idle = backup.live is not None and backup.live.is_idle_since(meta)
    if backup.age_s > limit_s and not is_idle:
        raise CommandError(
            f"snapshot {meta.id} is {format_duration(backup.age_s)} old, which is more than "
            f"{format_duration(limit_s)}: gorilla doctor shows whether snapshots are failing; to "
            "allow this age, set --max-age",
            ExitCode.TOO_OLD,
        )
    return backup


async def _load_backup(
    url: str, arguments: argparse.Namespace, settings: CommandSettings
) -> _Backup:
    archive, history = PostgresSnapshots(url), PostgresHistory(url)
    try:
        start_s = time.monotonic()
        wanted = await select_snapshot(archive, arguments, settings)
        _print_progress(f"reading snapshot {wanted.snapshot_id}")
        snapshot = decode_and_verify(await archive.load(wanted.snapshot_id))
        read_s = time.monotonic() - start_s
        since = None
        with contextlib.suppress(ArchiveError):
            since = await find_grants_since_snapshot(
                history, snapshot.meta, snapshot.table.event_counter
            )
    finally:
        await archive.close()
        await history.close()
    live = await _fetch_cluster_status(settings.config) if settings.has_members else None
    is_same = live is not None and live.cluster_id == snapshot.meta.cluster_id
    return _Backup(
        snapshot=snapshot,
        cluster_name=wanted.names.get(snapshot.meta.cluster_id),
        read_s=read_s,
        at=wall_time(SystemClock()),
        since=since,
        live=live if is_same else None,
    )


async def _fetch_cluster_status(config: ClusterConfig) -> _ClusterStatus | None:
    """Return the real cluster's status, or None if no member responds."""
    responses = await asyncio.gather(
        *(
            LocalClient(config, member).try_get("/api/v1/cluster", _ClusterStatus, STATUS_TIMEOUT_S)
            for member in config.members
        )
    )
    known = [response for response in responses if response is not None]
    return max(known, key=lambda response: response.fencing_counter, default=None)


# -- the scratch cluster


def _restore_and_compare(
    arguments: argparse.Namespace, config: ClusterConfig, backup: _Backup
) -> DrillReport:
    snapshot = backup.snapshot
    longest_ms = max(int(config.locks.max_timeout_s * 1_000), snapshot.longest_ttl_ms)
    left_ms = max(0, snapshot.table.hold_until_ms - snapshot.table.now_ms)
    hold_ms = hold_off_for_restore(None, longest_ms, left_ms).ms
    taken = {
        address.port
        for member in config.members
        for address in (
            member.http_bind,
            member.peer_bind,
            member.http_address,
            member.peer_address,
        )
    }
    with scratch_directory(arguments.scratch or Path(tempfile.gettempdir())) as place:
        cluster = ScratchCluster(place, arguments.nodes, taken)
        _print_progress(
            f"restoring {format_count(snapshot.table.lease_count, 'lock')} into {place.directory}"
        )
        start_s = time.monotonic()
        first = build_drill_state(snapshot.table, hold_ms, SystemClock().wall_ms())
        check_free_space(place.directory, 2 * arguments.nodes * sum(map(len, first)))
        cluster.restore(first)
        del first
        prepared_s = time.monotonic()
        with cluster.run_nodes():
            asyncio.run(cluster.wait_until_ready())
            ready_s = time.monotonic()
            _print_progress("comparing the locks")
            # The last node received its state by replication from the first, as in a real cluster.
            locks = cluster.iterate_locks(cluster.names[-1])
            count = asyncio.run(compare_locks(snapshot.table, locks))
        state = _compare_non_lock_state(snapshot.table, cluster)
    meta = snapshot.meta
    return DrillReport(
        snapshot=SnapshotSummary(
            id=meta.id,
            cluster_id=meta.cluster_id,
            cluster_name=backup.cluster_name,
            node=meta.node,
            taken_at=meta.taken_at.astimezone(UTC),
            age_seconds=round(backup.age_s, 3),
            locks=meta.lock_count,
            size_bytes=meta.size_bytes,
        ),
        restore=RestoreSummary(
            nodes=arguments.nodes,
            compared_locks=count,
            compared_sessions=len(state.sessions),
            compared_policies=len(state.policies),
            compared_access_tokens=len(state.access),
            read_seconds=round(backup.read_s, 3),
            prepare_seconds=round(prepared_s - start_s, 3),
            start_seconds=round(ready_s - prepared_s, 3),
            total_seconds=round(backup.read_s + ready_s - start_s, 3),
            hold_seconds=hold_ms / 1_000,
        ),
        missing=_find_missing_locks(backup),
    )


def _compare_non_lock_state(table: LockTable, cluster: ScratchCluster) -> FrozenTable:
    """Compare the snapshot's non-lock state with the last node's, and return the snapshot's.

    Raises:
        CommandError: There is a difference.

    """
    state = table.freeze()
    if changed := find_part_changed_by_restore(
        state, cluster.read_snapshot_state(cluster.names[-1])
    ):
        raise CommandError(
            f"the {changed} of the restored cluster differ from those of the snapshot",
            ExitCode.NOT_RESTORED,
        )
    return state


async def compare_locks(table: LockTable, locks: AsyncIterable[HeldLockBody]) -> int:
    """Compare every lock of a restored cluster with the snapshot, and return their number.

    Raises:
        CommandError: There is a difference.

    """
    expected = iter(all_leases(table))
    count = 0
    async for lock in locks:
        lease = next(expected, None)
        wanted = None if lease is None else held_lock_body(LeaseView(lease, 0, 0))
        if wanted is None or _fields_preserved_by_restore(lock) != _fields_preserved_by_restore(
            wanted
        ):
            raise _lock_mismatch_error(lock.resource)
        count += 1
    lease = next(expected, None)
    if lease is not None:
        raise _lock_mismatch_error(lease.lock)
    return count


def _fields_preserved_by_restore(lock: HeldLockBody) -> tuple[object, ...]:
    """Return the fields that a restore must not change."""
    return (
        lock.resource,
        lock.fencing_token,
        lock.owner,
        lock.identity,
        bytes(lock.metadata),
        lock.created_at_ms,
        lock.mode,
        lock.limit,
        lock.session,
        lock.reason,
    )


def _lock_mismatch_error(lock: str) -> CommandError:
    return CommandError(
        f"the restored cluster differs from the snapshot, first at the lock {lock!a}",
        ExitCode.NOT_RESTORED,
    )


def _find_missing_locks(backup: _Backup) -> MissingLocksSummary:
    live, since, meta = backup.live, backup.since, backup.snapshot.meta
    grants = None if live is None else max(0, live.fencing_counter - meta.fencing_counter)
    if grants == 0:
        return MissingLocksSummary(
            known_from="cluster", until=backup.at, held_locks=0, is_complete=True, grants=0
        )
    if since is None:
        if live is None:
            return MissingLocksSummary(known_from=None)
        return MissingLocksSummary(known_from="cluster", until=backup.at, grants=grants)
    return MissingLocksSummary(
        known_from="history",
        until=max(meta.taken_at, datetime.fromtimestamp(since.until_ms / 1_000, UTC)),
        held_locks=len(since.holds),
        is_complete=since.is_complete,
        grants=grants,
        locks=[
            MissingLock(
                resource=hold.resource,
                owner=hold.owner,
                granted_at=datetime.fromtimestamp(hold.granted_ms / 1_000, UTC),
                fencing_token=hold.fencing_token,
            )
            for hold in since.holds[:JSON_LOCKS_MAX]
        ],
    )
