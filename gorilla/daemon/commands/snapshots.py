"""``gorillad snapshots``: lists, takes, verifies and tries the snapshots in PostgreSQL."""

import argparse
import asyncio
import sys
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Final, TypeVar

import msgspec

from gorilla.config import ClusterConfig, MemberConfig
from gorilla.daemon.commands.database import database_url
from gorilla.daemon.commands.local_client import LocalClient, UnreachableError
from gorilla.daemon.commands.settings import Local, Settings
from gorilla.daemon.failures import CommandError, Exit

if TYPE_CHECKING:
    from gorilla.service.snapshots.keeper import StoredSnapshot
    from gorilla.service.snapshots.restore import Chosen
    from gorilla.storage.snapshots import PostgresSnapshots

TAKE_TIMEOUT_S: Final = 620.0
"""Time for taking one: slightly more than a node allows itself for storing it (seconds)."""

HEADINGS: Final = ("ID", "TAKEN (UTC)", "CLUSTER", "TERM", "INDEX", "LOCKS", "SIZE")

Result = TypeVar("Result")


def snapshots(arguments: argparse.Namespace) -> int:
    """Run the chosen action: list, take, verify or drill."""
    if arguments.action == "drill":
        from gorilla.daemon.commands.drill.command import drill  # noqa: PLC0415 - loads consensus and SQLAlchemy

        return drill(arguments)
    actions: dict[str, Callable[[argparse.Namespace, Settings], int]] = {
        "list": _list,
        "take": _take,
        "verify": _verify,
    }
    return actions[arguments.action](arguments, Settings(arguments, local=Local.IF_CREATED))


def with_archive(
    settings: Settings, work: Callable[["PostgresSnapshots"], Awaitable[Result]]
) -> Result:
    """Run ``work`` on the configured (or embedded) archive, and close it."""
    from gorilla.storage.snapshots import PostgresSnapshots  # noqa: PLC0415 - SQLAlchemy

    async def worked(url: str) -> Result:
        archive = PostgresSnapshots(url)
        try:
            return await work(archive)
        finally:
            await archive.close()

    with database_url(settings.config) as url:
        return asyncio.run(worked(url))


async def chosen(
    archive: "PostgresSnapshots", arguments: argparse.Namespace, settings: Settings
) -> "Chosen":
    """Return the snapshot that the command line and the configuration mean.

    Raises:
        CommandError: They may mean that of more than one cluster.
        ArchiveError: There is none, or the archive could not be asked.

    """
    from gorilla.service.snapshots.known_clusters import (  # noqa: PLC0415
        DEFAULT_NAME,
        SeveralClustersError,
    )
    from gorilla.service.snapshots.restore import choose  # noqa: PLC0415 - the lock table

    snapshot = arguments.snapshot if isinstance(arguments.snapshot, int) else None
    if snapshot is not None and arguments.cluster is not None:
        raise CommandError("name a snapshot or a cluster, not both", Exit.USAGE)
    name = settings.config.cluster.name
    is_said = settings.has_members or name != DEFAULT_NAME
    try:
        return await choose(archive, snapshot, arguments.cluster, name if is_said else None)
    except SeveralClustersError as error:
        raise CommandError(str(error), Exit.USAGE) from error


def _list(arguments: argparse.Namespace, settings: Settings) -> int:
    found = with_archive(settings, lambda archive: archive.list(arguments.limit))
    if not found:
        sys.stdout.write("no snapshot yet\n")
    else:
        sys.stdout.write(table([HEADINGS, *(_row(snapshot) for snapshot in found)]))
    return Exit.DONE


def _row(snapshot: "StoredSnapshot") -> tuple[str, ...]:
    return (
        str(snapshot.id),
        f"{snapshot.taken_at:%Y-%m-%d %H:%M:%S}",
        snapshot.cluster_id[:8],
        str(snapshot.term),
        str(snapshot.applied_index),
        str(snapshot.lock_count),
        size(snapshot.size_bytes),
    )


def table(rows: Sequence[Sequence[str]]) -> str:
    """Lay out ``rows`` in columns, without padding the last cell."""
    widths = [max(len(cell) for cell in column) for column in zip(*rows, strict=True)]
    lines = ["  ".join(c.ljust(w) for c, w in zip(row, widths, strict=True)) for row in rows]
    return "".join(f"{line.rstrip()}\n" for line in lines)


def size(count: int) -> str:
    """Format a number of bytes for people."""
    value, unit = float(count), "B"
    for larger in ("KiB", "MiB", "GiB"):
        if value < 1_024:  # noqa: PLR2004 - what the units say
            break
        value, unit = value / 1_024, larger
    return f"{value:.0f} {unit}" if unit == "B" else f"{value:.1f} {unit}"


def _verify(arguments: argparse.Namespace, settings: Settings) -> int:
    from gorilla.service.snapshots.restore import verify  # noqa: PLC0415 - the lock table

    async def read(archive: "PostgresSnapshots") -> tuple["StoredSnapshot", str]:
        wanted = await chosen(archive, arguments, settings)
        meta = (await verify(archive, wanted.snapshot_id)).meta
        return meta, wanted.cluster(meta)

    meta, cluster = with_archive(settings, read)
    sys.stdout.write(
        f"snapshot {meta.id} is intact: {meta.lock_count} locks, {size(meta.size_bytes)}, "
        f"SHA-256 {meta.digest}\n"
        f"it is of cluster {cluster}, taken at {meta.taken_at:%Y-%m-%d %H:%M:%S} UTC\n"
    )
    return Exit.DONE


def _take(arguments: argparse.Namespace, settings: Settings) -> int:
    members: Sequence[MemberConfig] = settings.config.members
    if arguments.node:
        members = [settings.member(arguments.node)]
    answer = asyncio.run(_ask_any(settings.config, members))
    sys.stdout.write(f"stored snapshot {answer.id}: {answer.lockCount} locks\n")
    return Exit.DONE


class _Stored(msgspec.Struct, frozen=True):
    """The fields that are read from the answer to ``POST /api/v1/snapshots``."""

    id: int
    lockCount: int  # noqa: N815 - as it is spelled in the answer


async def _ask_any(config: ClusterConfig, members: Sequence[MemberConfig]) -> _Stored:
    for member in members:
        try:
            return await LocalClient(config, member).ask(
                "POST", "/api/v1/snapshots", _Stored, timeout_s=TAKE_TIMEOUT_S
            )
        except UnreachableError:
            continue  # not running: the next one is asked
    names = ", ".join(member.name for member in members)
    raise CommandError(
        f"no node answers ({names}): start one first, because only a running node can take a "
        "snapshot"
    )
