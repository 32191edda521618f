"""``gorillad snapshots``: lists, takes and verifies the snapshots in PostgreSQL."""

import argparse
import asyncio
import os
import sys
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Final, TypeVar

import msgspec

from gorilla.config import ClusterConfig, MemberConfig
from gorilla.daemon.commands.arguments import count_type, parse_count
from gorilla.daemon.commands.database import database_url
from gorilla.daemon.commands.local_client import (
    LocalClient,
    NodeUnreachableError,
    RequestRefusedError,
)
from gorilla.daemon.commands.settings import (
    CommandSettings,
    LocalClusterFallback,
    add_config_options,
)
from gorilla.daemon.failures import CommandError, ExitCode
from gorilla.service.snapshots.archive import (
    DEFAULT_CLUSTER_NAME,
    SeveralClustersError,
    StoredSnapshot,
)
from gorilla.service.snapshots.restore import ChosenSnapshot, choose_snapshot, load_and_verify
from gorilla.text.quantities import format_count
from gorilla.wire.problems import ProblemCode

if TYPE_CHECKING:
    from gorilla.storage.snapshots import PostgresSnapshots

TAKE_TIMEOUT_S: Final = 620.0
"""Timeout of the request to take a snapshot, slightly longer than the node's own timeout."""

HEADINGS: Final = ("ID", "TAKEN (UTC)", "CLUSTER", "TERM", "INDEX", "LOCKS", "SIZE")

ResultT = TypeVar("ResultT")


def declare_list_command(command: argparse.ArgumentParser) -> None:
    add_config_options(command)
    command.add_argument(
        "--limit",
        type=count_type,
        default=20,
        metavar="N",
        help="maximum number of snapshots to list (default 20)",
    )
    command.set_defaults(run=_list_snapshots)


def declare_take_command(command: argparse.ArgumentParser) -> None:
    add_config_options(command)
    command.add_argument(
        "--node",
        metavar="NAME",
        help="node to ask (default: the first that has a state, beginning on this machine)",
    )
    command.set_defaults(run=_take_snapshot)


def declare_verify_command(command: argparse.ArgumentParser) -> None:
    add_config_options(command)
    command.add_argument(
        "snapshot", type=parse_snapshot_id, metavar="ID", help="number of the snapshot, or latest"
    )
    add_cluster_option(command)
    command.set_defaults(run=_verify_snapshot)


def add_cluster_option(command: argparse.ArgumentParser) -> None:
    command.add_argument(
        "--cluster",
        metavar="ID|NAME",
        help="use the latest snapshot of this cluster (default: cluster.name)",
    )


def parse_snapshot_id(text: str) -> int | str:
    if text == "latest":
        return text
    try:
        return parse_count(text)
    except ValueError:
        raise argparse.ArgumentTypeError("must be a number or latest") from None


def with_archive(
    settings: CommandSettings, work: Callable[["PostgresSnapshots"], Awaitable[ResultT]]
) -> ResultT:
    """Run ``work`` on the configured (or embedded) archive, and close it."""
    from gorilla.storage.snapshots import PostgresSnapshots  # noqa: PLC0415 - SQLAlchemy

    async def run(url: str) -> ResultT:
        archive = PostgresSnapshots(url)
        try:
            return await work(archive)
        finally:
            await archive.close()

    with database_url(settings.config) as url:
        return asyncio.run(run(url))


async def select_snapshot(
    archive: "PostgresSnapshots", arguments: argparse.Namespace, settings: CommandSettings
) -> ChosenSnapshot:
    """Return the snapshot that the command line and the configuration select.

    Raises:
        CommandError: The selection is ambiguous, as when several clusters match.
        ArchiveError: There is no such snapshot, or the archive is unavailable.

    """
    snapshot = arguments.snapshot if isinstance(arguments.snapshot, int) else None
    if snapshot is not None and arguments.cluster is not None:
        raise CommandError("name a snapshot or a cluster, not both", ExitCode.USAGE)
    name = settings.config.cluster.name
    is_configured = settings.has_members or name != DEFAULT_CLUSTER_NAME
    try:
        return await choose_snapshot(
            archive, snapshot, arguments.cluster, name if is_configured else None
        )
    except SeveralClustersError as error:
        raise CommandError(str(error), ExitCode.USAGE) from error


def _list_snapshots(arguments: argparse.Namespace) -> int:
    settings = CommandSettings(arguments, local=LocalClusterFallback.IF_CREATED)
    found = with_archive(settings, lambda archive: archive.list(arguments.limit))
    if not found:
        sys.stdout.write("no snapshot yet\n")
    else:
        sys.stdout.write(_format_table([HEADINGS, *(_format_row(snapshot) for snapshot in found)]))
    return ExitCode.DONE


def _format_row(snapshot: StoredSnapshot) -> tuple[str, ...]:
    return (
        str(snapshot.id),
        f"{snapshot.taken_at:%Y-%m-%d %H:%M:%S}",
        snapshot.cluster_id[:8],
        str(snapshot.term),
        str(snapshot.applied_index),
        str(snapshot.lock_count),
        _format_size(snapshot.size_bytes),
    )


def _format_table(rows: Sequence[Sequence[str]]) -> str:
    """Lay out ``rows`` in columns, without padding the last cell."""
    widths = [max(len(cell) for cell in column) for column in zip(*rows, strict=True)]
    lines = ["  ".join(c.ljust(w) for c, w in zip(row, widths, strict=True)) for row in rows]
    return "".join(f"{line.rstrip()}\n" for line in lines)


def _format_size(size_bytes: int) -> str:
    value, unit = float(size_bytes), "B"
    for larger in ("KiB", "MiB", "GiB"):
        if value < 1_024:  # noqa: PLR2004 - what the units say
            break
        value, unit = value / 1_024, larger
    return f"{value:.0f} {unit}" if unit == "B" else f"{value:.1f} {unit}"


def _verify_snapshot(arguments: argparse.Namespace) -> int:
    settings = CommandSettings(arguments, local=LocalClusterFallback.IF_CREATED)

    async def read(archive: "PostgresSnapshots") -> tuple[StoredSnapshot, str]:
        wanted = await select_snapshot(archive, arguments, settings)
        meta = (await load_and_verify(archive, wanted.snapshot_id)).meta
        return meta, wanted.format_cluster(meta)

    meta, cluster = with_archive(settings, read)
    sys.stdout.write(
        f"snapshot {meta.id} is intact: {format_count(meta.lock_count, 'lock')}, "
        f"{_format_size(meta.size_bytes)}, SHA-256 {meta.digest}\n"
        f"it is of cluster {cluster}, taken at {meta.taken_at:%Y-%m-%d %H:%M:%S} UTC\n"
    )
    return ExitCode.DONE


def _take_snapshot(arguments: argparse.Namespace) -> int:
    settings = CommandSettings(arguments, local=LocalClusterFallback.IF_CREATED)
    config = settings.config
    # Try local nodes first: the others may reject a request without a token.
    members = sorted(config.members, key=lambda x: not os.access(config.data_dir(x.name), os.R_OK))
    if arguments.node:
        members = [settings.member(arguments.node)]
    response = asyncio.run(_take_on_any_member(settings.config, members))
    sys.stdout.write(
        f"stored snapshot {response.id}: {format_count(response.lock_count, 'lock')}\n"
    )
    return ExitCode.DONE


class _SnapshotResponse(msgspec.Struct, frozen=True, rename="camel"):
    """The fields that are read from the response to ``POST /api/v1/snapshots``."""

    id: int
    lock_count: int


async def _take_on_any_member(
    config: ClusterConfig, members: Sequence[MemberConfig]
) -> _SnapshotResponse:
    starting = None
    for member in members:
        try:
            return await LocalClient(config, member).request(
                "POST", "/api/v1/snapshots", _SnapshotResponse, timeout_s=TAKE_TIMEOUT_S
            )
        except NodeUnreachableError:
            continue  # not running: try the next member
        except RequestRefusedError as error:
            if error.problem != ProblemCode.STARTING:
                raise
            starting = error
    if starting is not None:
        raise starting
    names = ", ".join(member.name for member in members)
    raise CommandError(
        f"no node responds ({names}): start one first, because only a running node can take a "
        "snapshot"
    )
