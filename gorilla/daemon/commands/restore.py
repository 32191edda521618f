"""``gorillad restore`` and ``begin-anew``: prepare the first member's empty directory."""

import argparse
import contextlib
import sys
import textwrap
import time
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from gorilla.config import MemberConfig
from gorilla.daemon.commands.ports import check_addresses_free
from gorilla.daemon.commands.settings import LOCAL_NODES, Local, Settings
from gorilla.daemon.commands.snapshots import chosen, with_archive
from gorilla.daemon.failures import CommandError, Exit

if TYPE_CHECKING:
    from gorilla.service.snapshots.restore import PreparedAnew, PreparedRestore
    from gorilla.storage.snapshots import PostgresSnapshots

WIDTH: Final = 98


def restore(arguments: argparse.Namespace) -> int:
    """Prepare a restore, ask for confirmation, and write it to the data directory."""
    settings = Settings(arguments, local=Local.IF_CREATED)
    if settings.is_local and not _is_in_use(settings.config.data_dir(LOCAL_NODES[0])):
        settings = Settings(arguments)  # only a waiting node shows that the local cluster is meant
    member = _first_member(arguments, settings)
    prepared, cluster = _prepare(arguments, settings, member.name)
    _tell(prepared, cluster)
    _tell_access(prepared, settings)
    _finish(arguments, settings, member.name, prepared.genesis)
    return Exit.DONE


def begin_anew(arguments: argparse.Namespace) -> int:
    """Let empty nodes form a cluster without the locks of the earlier one."""
    from gorilla.service.snapshots.known_clusters import (  # noqa: PLC0415
        listed,
        of_name,
    )
    from gorilla.service.snapshots.restore import (  # noqa: PLC0415
        hold_anew,
        prepare_anew,
    )

    settings = Settings(arguments, local=Local.IF_CREATED)
    member = _first_member(arguments, settings)
    try:
        hold = hold_anew(arguments.hold, int(settings.config.locks.max_timeout_s * 1_000))
    except ValueError as error:
        raise CommandError(str(error), Exit.USAGE) from error

    async def work(archive: "PostgresSnapshots") -> "PreparedAnew":
        name = settings.config.cluster.name
        if earlier := of_name(await archive.clusters(), name):
            sys.stdout.write(f"Nothing is taken over from:{listed(earlier)}\n")
        return await prepare_anew(
            archive, name, hold_ms=hold.ms, node=member.name, wall_ms=_wall_ms()
        )

    prepared = with_archive(settings, work)
    _say(f"The cluster begins without locks, sessions, policies and access tokens. {hold.reason}")
    _say(f"New fencing tokens are greater than {prepared.fencing_floor}.")
    _finish(arguments, settings, member.name, prepared.genesis)
    return Exit.DONE


def _first_member(arguments: argparse.Namespace, settings: Settings) -> MemberConfig:
    """Return the member to prepare, if it can be."""
    member = settings.member(arguments.node)
    _check_first(settings, member)
    data_dir = settings.config.data_dir(member.name)
    _check_empty(data_dir)
    if not _is_in_use(data_dir):
        check_addresses_free([member])
    return member


def _finish(
    arguments: argparse.Namespace, settings: Settings, node: str, genesis: Sequence[bytes]
) -> None:
    data_dir = settings.config.data_dir(node)
    if not arguments.yes:
        _confirm(data_dir)
    _write(data_dir, node, genesis)
    _tell_next(settings, node)


def _check_first(settings: Settings, member: MemberConfig) -> None:
    first = settings.config.members[0]
    if member.name != first.name:
        raise CommandError(
            f"run the restore on {first.name}, the first member in the list: it forms the new "
            f"cluster and sends the restored state to the others ({member.name} starts empty)",
            Exit.USAGE,
        )


def _check_empty(data_dir: Path) -> None:
    """Refuse early what :func:`write_genesis` would.

    An interrupted restore may be repeated, and a node that waited for a cluster has no data.
    """
    from gorilla.consensus.disk import LOCK_NAME, DirectoryDisk, DiskInUseError  # noqa: PLC0415
    from gorilla.consensus.identity import (  # noqa: PLC0415 - loads the journal
        GENESIS_FILE,
        IDENTITY_FILE,
        PART_SUFFIX,
        IdentityError,
        load,
    )

    unfinished = {LOCK_NAME, IDENTITY_FILE, IDENTITY_FILE + PART_SUFFIX, GENESIS_FILE + PART_SUFFIX}
    names = {path.name for path in data_dir.iterdir()} if data_dir.exists() else set()
    if names <= unfinished:
        return
    if IDENTITY_FILE in names and GENESIS_FILE not in names:
        with (
            contextlib.suppress(IdentityError, DiskInUseError),
            DirectoryDisk(data_dir, beside_node=True) as disk,
        ):
            if not load(disk).formed:
                return
    raise CommandError(
        f"{data_dir} holds the data of a node. This command creates a NEW cluster, so the old "
        "one must be gone: stop all nodes, move their data directories away (keep them until "
        "everything works), and then run it again"
    )


def _is_in_use(data_dir: Path) -> bool:
    """Return whether a node runs with this directory."""
    from gorilla.consensus.disk import LOCK_NAME, DirectoryDisk, DiskInUseError  # noqa: PLC0415

    try:
        if (data_dir / LOCK_NAME).exists():
            DirectoryDisk(data_dir).close()
    except DiskInUseError:
        return True
    return False


def _prepare(
    arguments: argparse.Namespace, settings: Settings, node: str
) -> tuple["PreparedRestore", str]:
    """Return the restore, and how its cluster is named."""
    from gorilla.service.snapshots.restore import prepare_restore  # noqa: PLC0415 - the lock table

    longest_ms = int(settings.config.locks.max_timeout_s * 1_000)

    async def work(archive: "PostgresSnapshots") -> tuple["PreparedRestore", str]:
        wanted = await chosen(archive, arguments, settings)
        prepared = await prepare_restore(
            archive,
            wanted.snapshot_id,
            hold_s=arguments.hold,
            max_timeout_ms=longest_ms,
            node=node,
            wall_ms=_wall_ms(),
        )
        return prepared, wanted.cluster(prepared.source)

    try:
        return with_archive(settings, work)
    except ValueError as error:
        raise CommandError(str(error), Exit.USAGE) from error


def _wall_ms() -> int:
    return time.time_ns() // 1_000_000  # for display only


def _tell(prepared: "PreparedRestore", cluster: str) -> None:
    source = prepared.source
    sys.stdout.write(f"snapshot {source.id} of cluster {cluster}, taken by {source.node}: intact\n")
    for paragraph in (prepared.reason, *prepared.tokens):
        _say(paragraph)
    _say(f"New fencing tokens are greater than {prepared.fencing_floor}.")


def _tell_access(prepared: "PreparedRestore", settings: Settings) -> None:
    from gorilla.domain.versions import ACCESS_LEVEL  # noqa: PLC0415 - the lock table

    config = settings.config
    version = max(prepared.cluster_version, config.cluster.finalise_level)
    if config.access.mode == "enforce" and version < ACCESS_LEVEL:
        _say(
            f"The snapshot has cluster version {prepared.cluster_version}, at which nodes that"
            f" enforce access grant no locks. Set cluster.finalise_level to {ACCESS_LEVEL} on every"
            " node, and create the first token with `gorillad token bootstrap`."
        )


def _say(paragraph: str) -> None:
    # Names and options stay whole.
    text = textwrap.fill(paragraph, WIDTH, break_on_hyphens=False, break_long_words=False)
    sys.stdout.write(f"{text}\n")


def _confirm(data_dir: Path) -> None:
    if not sys.stdin.isatty():
        raise CommandError(
            "can't ask for confirmation without a terminal: add --yes to continue", Exit.USAGE
        )
    sys.stdout.write(
        "No node of the old cluster may run, or start again, with its old data.\n"
        f"Prepare {data_dir}? Type yes: "
    )
    sys.stdout.flush()
    if sys.stdin.readline().strip().lower() != "yes":
        raise CommandError("cancelled; nothing was changed")


def _write(data_dir: Path, node: str, genesis: Sequence[bytes]) -> None:
    # Imported only here: consensus loads all of the replication.
    from gorilla.consensus.disk import DiskInUseError  # noqa: PLC0415
    from gorilla.consensus.identity import IdentityError  # noqa: PLC0415
    from gorilla.consensus.restored_state import write_genesis  # noqa: PLC0415

    try:
        write_genesis(data_dir, node, genesis)
    except (IdentityError, DiskInUseError) as error:
        raise CommandError(str(error)) from error


def _tell_next(settings: Settings, node: str) -> None:
    others = [member.name for member in settings.config.members if member.name != node]
    empty = (
        f" The other nodes ({', '.join(others)}) must have empty data directories."
        if others
        else ""
    )
    is_waiting = _is_in_use(settings.config.data_dir(node))
    then = "The cluster forms as soon as all nodes run." if is_waiting else "Now start all nodes."
    sys.stdout.write(f"{node} is prepared.{empty} {then}\n")
