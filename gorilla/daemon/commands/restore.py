"""``gorillad restore`` and ``begin-anew``: prepare a member's empty directory."""

import argparse
import asyncio
import contextlib
import sys
import textwrap
from collections.abc import Callable, Coroutine, Iterator
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypeVar

from gorilla.config import MemberConfig
from gorilla.consensus.disk import (
    LOCK_FILE_NAME,
    PARTIAL_FILE_SUFFIX,
    DirectoryDisk,
    DiskInUseError,
    is_in_use,
)
from gorilla.consensus.identity import GENESIS_FILE, IDENTITY_FILE, IdentityError, load
from gorilla.consensus.restored_state import write_genesis
from gorilla.daemon.commands.arguments import count_type, directory_path_type, seconds_type
from gorilla.daemon.commands.database import embedded_directory
from gorilla.daemon.commands.installation import create_directory_for_service
from gorilla.daemon.commands.ports import check_addresses_free
from gorilla.daemon.commands.settings import (
    LOCAL_NODES,
    CommandSettings,
    LocalClusterFallback,
    add_config_options,
    add_node_option,
)
from gorilla.daemon.commands.snapshots import (
    add_cluster_option,
    parse_snapshot_id,
    select_snapshot,
    with_archive,
)
from gorilla.daemon.commands.survivor import read_surviving_member_state
from gorilla.daemon.failures import CommandError, ExitCode
from gorilla.domain.limits import FENCING_EPOCH_SIZE, FENCING_TOKEN_MAX
from gorilla.domain.versions import ACCESS_LEVEL, HOLD_OFF_LEVEL
from gorilla.service.errors import SchemaOutdatedError, StorageUnavailableError
from gorilla.service.snapshots.archive import find_clusters_by_name, format_cluster_list
from gorilla.service.snapshots.restore import (
    HoldOff,
    InitialState,
    RestorePlan,
    build_empty_state,
    build_restored_state,
    hold_off_for_empty_state,
    load_and_verify,
    plan_restore,
)
from gorilla.service.time import SystemClock
from gorilla.text.quantities import format_duration
from gorilla.text.unicode import escape_invisible
from gorilla.values.durations import parse_duration_s
from gorilla.wire.times import format_timestamp

if TYPE_CHECKING:
    from gorilla.storage.snapshots import PostgresSnapshots

LINE_WIDTH: Final = 98

_CANCELLED_MESSAGE: Final = "cancelled; nothing was changed"

ResultT = TypeVar("ResultT")


def declare_restore_command(command: argparse.ArgumentParser) -> None:
    add_config_options(command)
    add_node_option(command, "member to prepare, on this machine")
    command.add_argument(
        "--snapshot",
        type=parse_snapshot_id,
        default="latest",
        metavar="ID",
        help="number of the snapshot, or latest (default)",
    )
    add_cluster_option(command)
    command.add_argument(
        "--from",
        dest="survivor",
        type=directory_path_type,
        metavar="DIRECTORY",
        help="restore from the data directory of a stopped member instead of a snapshot; it is "
        "only read",
    )
    command.add_argument(
        "--without-database",
        action="store_true",
        help="with --from: ignore the configured database, if it is lost too",
    )
    command.add_argument(
        "--stop-at-failing-entry",
        action="store_true",
        help="with --from: if a log entry can't be applied, restore the state before it, and lose "
        "that entry and all later ones",
    )
    command.add_argument(
        "--above",
        type=count_type,
        default=0,
        metavar="TOKEN",
        help="issue only fencing tokens above this one; needed only after a wrong clock",
    )
    command.add_argument(
        "--hold",
        type=seconds_type,
        metavar="SECONDS",
        help="grant no new locks for this long after the start; default: ask at a terminal, and "
        "with --yes the longest timeout that is possible (locks.max_timeout_s)",
    )
    command.add_argument("--yes", action="store_true", help="do not ask for confirmation")
    command.set_defaults(run=restore)


def restore(arguments: argparse.Namespace) -> int:
    """Plan a restore, prompt for the hold-off and confirmation, and write the initial state."""
    settings = CommandSettings(arguments, local=LocalClusterFallback.IF_CREATED)
    if settings.is_local and not is_in_use(settings.config.data_dir(LOCAL_NODES[0])):
        # No local node is running, so don't assume that cluster.
        settings = CommandSettings(arguments)
    _check_source_options(arguments)
    if arguments.above + FENCING_EPOCH_SIZE >= FENCING_TOKEN_MAX:
        raise CommandError(
            f"no fencing tokens are left above {arguments.above}: check the number", ExitCode.USAGE
        )
    member = _require_member_without_data(arguments, settings)
    plan = _with_database(arguments, settings, partial(_plan_restore, arguments, settings))
    for paragraph in (*plan.findings, *_config_warnings(plan, settings), plan.proposal_reason):
        _print_paragraph(paragraph)
    hold = _choose_hold_off(arguments, plan)
    _print_hold_off(hold, plan)
    _confirm(arguments, settings.config.data_dir(member.name))
    prepare = partial(
        build_restored_state,
        source=plan.source,
        hold_ms=hold.ms,
        node=member.name,
        wall_ms=SystemClock().wall_ms(),
        above=arguments.above,
    )
    _write_initial_state(settings, member.name, _with_database(arguments, settings, prepare))
    return ExitCode.DONE


def declare_begin_anew_command(command: argparse.ArgumentParser) -> None:
    add_config_options(command)
    add_node_option(command, "member to prepare, on this machine")
    command.add_argument(
        "--hold",
        type=seconds_type,
        metavar="SECONDS",
        help="grant no locks for this long after the start; 0 if no earlier holder is running; "
        "default: the longest timeout of a lock (locks.max_timeout_s)",
    )
    command.add_argument("--yes", action="store_true", help="do not ask for confirmation")
    command.set_defaults(run=begin_anew)


def begin_anew(arguments: argparse.Namespace) -> int:
    """Prepare an empty node to form a new cluster without the lost cluster's locks."""
    settings = CommandSettings(arguments, local=LocalClusterFallback.IF_CREATED)
    member = _require_member_without_data(arguments, settings)
    try:
        hold = hold_off_for_empty_state(
            arguments.hold, int(settings.config.locks.max_timeout_s * 1_000)
        )
    except ValueError as error:
        raise CommandError(str(error), ExitCode.USAGE) from error

    name = settings.config.cluster.name
    if earlier := find_clusters_by_name(
        with_archive(settings, lambda archive: archive.clusters()), name
    ):
        sys.stdout.write(f"Nothing is taken over from:{format_cluster_list(earlier)}\n")
    _print_paragraph(
        "The cluster begins without locks, sessions, policies, checkpoints, labels and access "
        f"tokens. {hold.reason}"
    )
    _confirm(arguments, settings.config.data_dir(member.name))
    prepare = partial(
        build_empty_state,
        name=name,
        hold_ms=hold.ms,
        node=member.name,
        wall_ms=SystemClock().wall_ms(),
    )
    _write_initial_state(settings, member.name, with_archive(settings, prepare))
    return ExitCode.DONE


def _require_member_without_data(
    arguments: argparse.Namespace, settings: CommandSettings
) -> MemberConfig:
    """Return the member to prepare, after checking its data directory and ports."""
    member = settings.member(arguments.node)
    data_dir = settings.config.data_dir(member.name)
    _check_directory_empty(data_dir)
    if not is_in_use(data_dir):
        check_addresses_free([member])
    elif member != settings.config.members[0]:
        raise CommandError(
            f"{member.name} is running: stop it, run this again, and then start it. Only "
            f"{settings.config.members[0].name}, the first member in the list, may keep running",
            ExitCode.USAGE,
        )
    return member


def _check_source_options(arguments: argparse.Namespace) -> None:
    if arguments.survivor is None:
        if arguments.without_database:
            raise CommandError("--without-database needs --from DIRECTORY", ExitCode.USAGE)
        if arguments.stop_at_failing_entry:
            raise CommandError("--stop-at-failing-entry needs --from DIRECTORY", ExitCode.USAGE)
    elif arguments.snapshot != "latest" or arguments.cluster is not None:
        raise CommandError("name a directory or a snapshot or a cluster, only one", ExitCode.USAGE)
    elif is_in_use(arguments.survivor):
        raise CommandError(f"a node is running on {arguments.survivor}: stop it first")


def _check_directory_empty(data_dir: Path) -> None:
    """Fail early if :func:`write_genesis` would reject the data directory.

    An interrupted restore may be repeated, and a node that waited for a cluster has no data.
    """
    unfinished = {
        LOCK_FILE_NAME,
        IDENTITY_FILE,
        IDENTITY_FILE + PARTIAL_FILE_SUFFIX,
        GENESIS_FILE + PARTIAL_FILE_SUFFIX,
    }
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
        "everything works), and then run it again. If this member survived, name its moved "
        "directory with --from: it usually has the latest state"
    )


def _with_database(
    arguments: argparse.Namespace,
    settings: CommandSettings,
    work: Callable[["PostgresSnapshots | None"], Coroutine[None, None, ResultT]],
) -> ResultT:
    """Run ``work`` with the snapshot archive, or with None for ``--from`` without a database."""
    if arguments.survivor is None:
        return with_archive(settings, work)
    config = settings.config
    has_database = config.database.url or (embedded_directory(config) / "data").exists()
    if arguments.without_database or not has_database:
        return asyncio.run(work(None))
    try:
        return with_archive(settings, work)
    except (StorageUnavailableError, SchemaOutdatedError) as error:
        raise CommandError(f"{error} (to restore without it, add --without-database)") from error


async def _plan_restore(
    arguments: argparse.Namespace, settings: CommandSettings, archive: "PostgresSnapshots | None"
) -> RestorePlan:
    if archive is None or arguments.survivor is not None:
        source = read_surviving_member_state(
            arguments.survivor, stop_at_failing_entry=arguments.stop_at_failing_entry
        )
        meta = source.meta
        what = f"data of {meta.node} in cluster {meta.cluster_id}, up to entry {meta.applied_index}"
    else:
        wanted = await select_snapshot(archive, arguments, settings)
        source = await load_and_verify(archive, wanted.snapshot_id)
        meta = source.meta
        what = f"snapshot {meta.id} of cluster {wanted.format_cluster(meta)}, taken by {meta.node}"
    sys.stdout.write(f"{what}: intact\n")
    longest_ms = int(settings.config.locks.max_timeout_s * 1_000)
    return await plan_restore(
        archive, source, max_timeout_ms=longest_ms, wall_ms=SystemClock().wall_ms()
    )


def _config_warnings(plan: RestorePlan, settings: CommandSettings) -> Iterator[str]:
    config, table = settings.config, plan.source.table
    names = [member.name for member in config.members]
    if table.members and set(table.members) != set(names):
        yield (
            f"The lost cluster had the members {', '.join(table.members)}, but the configuration "
            f"lists {', '.join(names)}. The new cluster forms only when all listed members run: "
            "if the list is outdated, correct it on every machine."
        )
    version = max(table.cluster_version, config.cluster.finalise_level)
    if config.access.mode == "enforce" and version < ACCESS_LEVEL:
        yield (
            f"The snapshot has cluster version {table.cluster_version}, at which nodes that"
            f" enforce access grant no locks. Set cluster.finalise_level to {ACCESS_LEVEL} on every"
            " node, and create the first token with `gorillad token bootstrap`."
        )


def _choose_hold_off(arguments: argparse.Namespace, plan: RestorePlan) -> HoldOff:
    """Return the hold-off (time without grants) from ``--hold``, a prompt, or the default."""
    if arguments.hold is not None or arguments.yes or not sys.stdin.isatty():
        try:
            return plan.hold_off(arguments.hold)
        except ValueError as error:
            raise CommandError(str(error), ExitCode.USAGE) from error
    safe = format_duration(plan.hold_off(None).ms / 1_000)
    while True:
        text = _prompt(
            f"Length of the hold-off, like 10m (Enter for {safe}, which is always safe): "
        )
        try:
            return plan.hold_off(parse_duration_s(text) if text else None)
        except ValueError as error:
            _print_paragraph(str(error))


def _print_hold_off(hold_off: HoldOff, plan: RestorePlan) -> None:
    _print_paragraph(
        f"No new lock is granted for {format_duration(hold_off.ms / 1_000)}: {hold_off.reason}."
    )
    if not hold_off.ms:
        return
    end = format_timestamp(SystemClock().wall_ms() + hold_off.ms)
    is_old = plan.source.table.cluster_version < HOLD_OFF_LEVEL
    sys.stdout.write(
        f"If the nodes start now, the hold-off ends at {end} UTC. To end it earlier:\n"
        + ("  gorilla cluster finalise\n" if is_old else "")
        + "  gorilla cluster end-hold-off --reason TEXT\n"
    )


def _print_paragraph(paragraph: str) -> None:
    # Don't break names and options across lines.
    text = textwrap.fill(
        escape_invisible(paragraph), LINE_WIDTH, break_on_hyphens=False, break_long_words=False
    )
    sys.stdout.write(f"{text}\n")


def _prompt(question: str) -> str:
    sys.stdout.write(question)
    sys.stdout.flush()
    line = sys.stdin.readline()
    if not line:
        raise CommandError(_CANCELLED_MESSAGE)
    return line.strip()


def _confirm(arguments: argparse.Namespace, data_dir: Path) -> None:
    if arguments.yes:
        return
    if not sys.stdin.isatty():
        raise CommandError(
            "can't ask for confirmation without a terminal: add --yes to continue", ExitCode.USAGE
        )
    sys.stdout.write("No node of the old cluster may run, or start again, with its old data.\n")
    if _prompt(f"Prepare {data_dir}? Type yes: ").lower() != "yes":
        raise CommandError(_CANCELLED_MESSAGE)


def _write_initial_state(settings: CommandSettings, node: str, state: InitialState) -> None:
    if settings.is_installed:
        create_directory_for_service(settings.config.data_dir(node))
    try:
        write_genesis(settings.config.data_dir(node), node, state.genesis)
    except (IdentityError, DiskInUseError) as error:
        raise CommandError(str(error)) from error
    _print_paragraph(f"New fencing tokens are greater than {state.fencing_floor}.")
    _print_next_steps(settings, node)


def _print_next_steps(settings: CommandSettings, node: str) -> None:
    others = [member.name for member in settings.config.members if member.name != node]
    empty = (
        f" The other nodes ({', '.join(others)}) must have empty data directories."
        if others
        else ""
    )
    is_waiting = is_in_use(settings.config.data_dir(node))
    then = "The cluster forms as soon as all nodes run." if is_waiting else "Now start all nodes."
    sys.stdout.write(f"{node} is prepared.{empty} {then}\n")
