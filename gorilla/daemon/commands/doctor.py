"""``gorillad doctor``: checks a data directory and the history database, read-only."""

import argparse
import asyncio
import os
import stat
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import msgspec

from gorilla.config import ClusterConfig, MemberConfig
from gorilla.consensus.disk import LOCK_FILE_NAME, is_in_use
from gorilla.consensus.examination import DirectoryExamination, DirectoryFinding, Severity
from gorilla.consensus.identity import IDENTITY_FILE, IdentityError, load
from gorilla.consensus.journal.records import FRAME_BYTES_MAX
from gorilla.consensus.ports import ReadableDisk
from gorilla.consensus.remedies import disk_error_advice
from gorilla.daemon.commands.arguments import directory_path_type
from gorilla.daemon.commands.database import embedded_directory
from gorilla.daemon.commands.local_client import LocalClient
from gorilla.daemon.commands.settings import (
    CommandSettings,
    LocalClusterFallback,
    add_config_options,
    add_node_option,
)
from gorilla.daemon.data_owner import NodeUser, find_node_user, format_user
from gorilla.daemon.failures import CommandError, ExitCode
from gorilla.domain.table import LockTable
from gorilla.service.errors import ArchiveError, ForeignDatabaseError, SchemaOutdatedError
from gorilla.service.events import RETAINED_EVENTS_MAX
from gorilla.service.history.queries import HISTORY_DISABLED_MESSAGE, NOT_CONFIGURED_MESSAGE
from gorilla.service.history.records import HistoryState
from gorilla.text.shell import shell_join, shell_quote

FREE_BYTES_MIN: Final = 4 * FRAME_BYTES_MAX
"""Minimum free disk space; with less, a journal segment and a snapshot may not fit."""

DIRECTORY_CHECK_ATTEMPTS: Final = 4
"""Number of times a directory is examined before a problem is reported, because a running node
changes its files during the check."""
RETRY_DELAY_S: Final = 0.25

_SHARED_DIRECTORY_REMEDY: Final = (
    "If another systemd unit has the node's StateDirectory, as the notifier's had in the manual of "
    "0.5.0, first give that unit a directory of its own "
    "(docs/operations/disk-trouble.md#data-that-belongs-to-another-user)"
)


class ReadOnlyDirectory:
    """Read-only access to a data directory (a ``consensus.ports.ReadableDisk``)."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def names(self) -> list[str]:
        """Return the sorted file names, excluding the lock file."""
        with os.scandir(self._directory) as entries:
            return sorted(
                entry.name
                for entry in entries
                if entry.name != LOCK_FILE_NAME and entry.is_file(follow_symlinks=False)
            )

    def read(self, name: str, offset: int = 0, size: int = -1) -> bytes:
        """Return up to ``size`` bytes from ``offset``, or all if ``size`` is negative."""
        with (self._directory / name).open("rb") as file:
            file.seek(offset)
            return file.read(size)


def declare_command(command: argparse.ArgumentParser) -> None:
    add_config_options(command)
    add_node_option(command, "member whose data directory is examined")
    command.add_argument(
        "directory",
        type=directory_path_type,
        nargs="?",
        metavar="DIRECTORY",
        help="data directory to examine, instead of a member's",
    )
    command.set_defaults(run=doctor)


def doctor(arguments: argparse.Namespace) -> int:
    """Examine a directory and print the findings; the exit code says whether anything is wrong."""
    settings, directory, name = _resolve_target(arguments)
    if not directory.is_dir():
        raise CommandError(f"{directory} is not a directory: there is nothing to examine")
    findings = examine_data_directory(directory, name)
    if settings is not None:
        member = settings.member(name)
        findings += _examine_history(settings.config, member, ReadOnlyDirectory(directory))
    sys.stdout.write(f"{directory}\n")
    for finding in findings:
        _print_finding(finding)
    trouble = sum(finding.grade is Severity.TROUBLE for finding in findings)
    sys.stdout.write(f"{trouble} to be fixed\n" if trouble else "healthy\n")
    return ExitCode.FAILED if trouble else ExitCode.DONE


def _resolve_target(
    arguments: argparse.Namespace,
) -> tuple[CommandSettings | None, Path, str | None]:
    """Return the settings, data directory and node name; with DIRECTORY, only the path is known."""
    if arguments.directory is not None:
        return None, arguments.directory, None
    settings = CommandSettings(arguments, local=LocalClusterFallback.IF_CREATED)
    name = settings.member(arguments.node).name
    return settings, settings.config.data_dir(name), name


def _print_finding(finding: DirectoryFinding) -> None:
    sys.stdout.write(f"{finding.grade:<8} {finding.place}: {finding.text}\n")
    if finding.remedy:
        sys.stdout.write(f"{'':<8} -> {finding.remedy}\n")


def examine_data_directory(directory: Path, name: str | None = None) -> list[DirectoryFinding]:
    """Return all findings about a data directory, those about the machine first.

    Args:
        directory: The data directory, which must exist.
        name: The node that should own the directory; None if unknown.

    """
    in_use, found = _examine_lock_file(directory)
    found += _examine_free_space(directory)
    found += _examine_permissions(directory)
    try:
        return found + _examine_with_retries(directory, name, in_use=in_use)
    except OSError as error:
        text = f"can't be read: {error.strerror or error}"
        place = error.filename or str(directory)
        return [*found, DirectoryFinding(Severity.TROUBLE, place, text, disk_error_advice(error))]


def _examine_with_retries(
    directory: Path, name: str | None, *, in_use: bool
) -> list[DirectoryFinding]:
    """Examine the files, and retry if a running node may have changed them meanwhile."""
    for _ in range(DIRECTORY_CHECK_ATTEMPTS - 1):
        try:
            found = _examine_files(directory, name, in_use=in_use)
            if not in_use or all(one.grade is not Severity.TROUBLE for one in found):
                return found
        except FileNotFoundError:
            if not in_use:
                raise
        time.sleep(RETRY_DELAY_S)
    return _examine_files(directory, name, in_use=in_use)


def _examine_files(directory: Path, name: str | None, *, in_use: bool) -> list[DirectoryFinding]:
    disk = ReadOnlyDirectory(directory)
    return DirectoryExamination(disk, name=name, in_use=in_use, decode=LockTable.load).run()


def _examine_lock_file(directory: Path) -> tuple[bool, list[DirectoryFinding]]:
    """Return whether a node is running on the directory, with a finding that says so."""
    try:
        if not is_in_use(directory):
            return False, [DirectoryFinding(Severity.OK, LOCK_FILE_NAME, "the node is not running")]
        pid = (directory / LOCK_FILE_NAME).read_text(errors="replace").strip() or "unknown"
    except OSError as error:
        remedy = "Run this command as the user that runs the node"
        text = f"can't be opened: {error.strerror or error}"
        return False, [DirectoryFinding(Severity.TROUBLE, LOCK_FILE_NAME, text, remedy)]
    text = f"the node is running (pid {pid}): files that it is writing may look unfinished"
    return True, [DirectoryFinding(Severity.NOTE, LOCK_FILE_NAME, text)]


def _examine_free_space(directory: Path) -> Iterator[DirectoryFinding]:
    place, space = "disk", os.statvfs(directory)
    if space.f_flag & os.ST_RDONLY:
        yield DirectoryFinding(
            Severity.TROUBLE,
            place,
            "the file system is mounted read-only",
            "Find the reason in the machine's log (usually disk errors), fix it, mount the file "
            "system for writing, and start the node",
        )
    free = space.f_bavail * space.f_frsize
    full = free < FREE_BYTES_MIN
    yield DirectoryFinding(
        Severity.TROUBLE if full else Severity.OK,
        place,
        f"{free // 1024 // 1024} MiB free",
        f"Free some space: at least {FREE_BYTES_MIN // 1024 // 1024} MiB must be free. Never "
        "remove files from the data directory"
        if full
        else "",
    )
    if space.f_files and space.f_favail == 0:
        yield DirectoryFinding(
            Severity.TROUBLE,
            place,
            "no file can be created: all inodes are used",
            "Remove files outside the data directory",
        )


def _examine_permissions(directory: Path) -> list[DirectoryFinding]:
    """Check owners and modes, because the files contain the tokens of locks."""
    try:
        statuses = dict(_list_statuses(directory))
    except OSError:
        return []  # reported when the contents are examined
    user, own = find_node_user(directory), statuses[directory]
    found = list(
        _compare_with_node_user(directory, statuses, user)
        if user
        else _compare_with_directory_owner(statuses, own)
    )
    for path, status in statuses.items():
        place = path.name if path != directory else str(directory)
        found += (
            DirectoryFinding(Severity.TROUBLE, place, problem, remedy)
            for problem, remedy in _find_mode_problems(path, status, own)
        )
    users = "the owner and the volume's group have" if _is_group_volume(own) else "the owner has"
    return found or [DirectoryFinding(Severity.OK, "permissions", f"only {users} access")]


def _list_statuses(directory: Path) -> Iterator[tuple[Path, os.stat_result]]:
    yield directory, directory.stat()
    for path in sorted(directory.iterdir()):
        with suppress(FileNotFoundError):  # a running node has removed it
            status = path.lstat()
            # A node reads only regular files, and a symlink's mode is meaningless.
            if path.name != "lost+found" and not stat.S_ISLNK(status.st_mode):
                yield path, status


def _compare_with_node_user(
    directory: Path, statuses: Mapping[Path, os.stat_result], user: NodeUser
) -> Iterator[DirectoryFinding]:
    name, place = format_user(user.uid), directory.resolve()
    foreign = {path: status for path, status in statuses.items() if user.is_locked_out(status)}
    commands = [shell_join("chown", "-R", name, place)] if foreign else []
    if not user.may_pass(above := place.parent.stat()):
        foreign = {place.parent: above, **foreign}
        commands.append(shell_join("chown", name, place.parent))
    if not foreign:
        return
    first, *others = foreign
    yield DirectoryFinding(
        Severity.TROUBLE,
        f"{first} and {len(others)} more" if others else str(first),
        f"the owner is {format_user(foreign[first].st_uid)}, but the node's user is {name}, so "
        "the node may exit at its next snapshot or start",
        f"{_SHARED_DIRECTORY_REMEDY}. Run: {' && '.join(commands)}",
    )


def _compare_with_directory_owner(
    statuses: Mapping[Path, os.stat_result], own: os.stat_result
) -> Iterator[DirectoryFinding]:
    for path, status in statuses.items():
        if status.st_uid != own.st_uid and not _is_shared_with_volume_group(status, own):
            yield DirectoryFinding(
                Severity.TROUBLE,
                path.name,
                f"belongs to user {status.st_uid}, but the directory belongs to user {own.st_uid}",
                f"chown {own.st_uid} {shell_quote(path)}",
            )


def _is_group_volume(directory: os.stat_result) -> bool:
    """Return whether a directory was given to a group, as Kubernetes does for ``fsGroup``."""
    marks = stat.S_ISGID | stat.S_IRWXG
    return directory.st_mode & marks == marks


def _is_shared_with_volume_group(status: os.stat_result, directory: os.stat_result) -> bool:
    rights = stat.S_IRGRP | stat.S_IWGRP
    has_rights = status.st_gid == directory.st_gid and status.st_mode & rights == rights
    return has_rights and _is_group_volume(directory)


def _find_mode_problems(
    path: Path, status: os.stat_result, directory: os.stat_result
) -> Iterator[tuple[str, str]]:
    mode = stat.S_IMODE(status.st_mode)
    needed, allowed = (0o700, 0o755) if stat.S_ISDIR(status.st_mode) else (0o600, 0o600)
    if _is_shared_with_volume_group(status, directory):
        allowed |= stat.S_IRWXG
    chmod_command = f"chmod {needed:o} {shell_quote(path)}"
    if mode & needed != needed:
        yield f"its owner can't write to it (mode {mode:o})", chmod_command
    if mode & ~allowed & 0o777:
        yield f"other users can access it (mode {mode:o})", chmod_command


# -- the history: its state in the database, and the node's view if the node is running

HISTORY_FINDING_SUBJECT: Final = "history"

DATABASE_TIMEOUT_S: Final = 15.0
"""Timeout for querying the database, about the same as a node uses."""

NODE_TIMEOUT_S: Final = 7.0
"""Timeout for the node's response, slightly longer than the node's own request deadline."""

HISTORY_LAG_EVENTS_MAX: Final = RETAINED_EVENTS_MAX // 8
"""The largest acceptable lag of the history, in events. Events that a node discards before they are
written leave a gap."""

_UNREACHABLE_REMEDY: Final = (
    "Check that the database runs and can be reached from this machine, with the URL, user and "
    "password of database.url (GORILLA_DATABASE_URL). Locks keep working, and the history catches "
    "up by itself if the failure does not last too long (docs/operations/history.md)"
)
_MIGRATE_REMEDY: Final = "Run gorillad migrate from the release that the nodes run"
_LAG_REMEDY: Final = (
    "Check the logs of the nodes, gorilla_history_failing and the load of the database. If the "
    f"history falls more than {RETAINED_EVENTS_MAX} events behind, it gets a gap "
    "(docs/operations/history.md)"
)


class _HistoryLag(msgspec.Struct, frozen=True):
    behind: int


class _HistoryResponse(msgspec.Struct, frozen=True, rename="camel"):
    """The fields that are read from ``GET /api/v1/history``."""

    gaps: list[msgspec.Raw]
    complete_up_to: _HistoryLag | None = None


def _examine_history(
    config: ClusterConfig, member: MemberConfig, directory: ReadableDisk
) -> Iterator[DirectoryFinding]:
    url, why_none = _find_database_url(config)
    switched_off = DirectoryFinding(
        Severity.NOTE, HISTORY_FINDING_SUBJECT, HISTORY_DISABLED_MESSAGE
    )
    if url is None:
        yield (
            DirectoryFinding(Severity.NOTE, HISTORY_FINDING_SUBJECT, why_none)
            if config.history.enabled
            else switched_off
        )
        return
    try:
        cluster_id = _read_cluster_id(directory)
        state, missing = asyncio.run(_fetch_history_state(url, cluster_id))
    except ForeignDatabaseError as error:
        problem, _, remedy = str(error).rpartition(": ")
        yield DirectoryFinding(Severity.TROUBLE, HISTORY_FINDING_SUBJECT, problem, remedy)
    except SchemaOutdatedError as error:
        yield DirectoryFinding(
            Severity.TROUBLE, HISTORY_FINDING_SUBJECT, str(error), _MIGRATE_REMEDY
        )
    except (ArchiveError, TimeoutError) as error:
        text = str(error) or f"the database did not respond within {DATABASE_TIMEOUT_S:.0f} s"
        failing = DirectoryFinding(
            Severity.TROUBLE, HISTORY_FINDING_SUBJECT, text, _UNREACHABLE_REMEDY
        )
        yield failing if config.history.enabled else switched_off
    else:
        if missing:
            yield DirectoryFinding(
                Severity.TROUBLE, HISTORY_FINDING_SUBJECT, missing, _MIGRATE_REMEDY
            )
        if not config.history.enabled:
            yield switched_off
            return
        request = LocalClient(config, member).try_get(
            "/api/v1/history?limit=1", _HistoryResponse, NODE_TIMEOUT_S
        )
        yield from _history_findings(cluster_id, state, asyncio.run(request))


def _find_database_url(config: ClusterConfig) -> tuple[str | None, str]:
    """Return the database's URL or None, and the message to report if it is None."""
    if config.database.url:
        return config.database.url.reveal(), ""
    directory = embedded_directory(config)
    if not (directory / "data").exists():
        return None, NOT_CONFIGURED_MESSAGE
    from gorilla.storage.embedded import find_server_url  # noqa: PLC0415 - psycopg

    return find_server_url(
        directory
    ), "the embedded PostgreSQL is not running: gorillad up starts it"


def _read_cluster_id(directory: ReadableDisk) -> str:
    """Return the cluster's id, or "" if there is none yet or the identity file is damaged."""
    try:
        return (load(directory).cluster_id or "") if IDENTITY_FILE in directory.names() else ""
    except (IdentityError, OSError):
        return ""  # the examination of the directory reports what is wrong with the file


async def _fetch_history_state(url: str, cluster_id: str) -> tuple[HistoryState | None, str | None]:
    """Return the history's state, and a description of the features that lack a migration."""
    from gorilla.storage.history import PostgresHistory  # noqa: PLC0415 - SQLAlchemy

    history = PostgresHistory(url)
    try:
        async with asyncio.timeout(DATABASE_TIMEOUT_S):
            return await history.state(cluster_id), await history.missing_migration()
    finally:
        await history.close()


def _history_findings(
    cluster_id: str, state: HistoryState | None, response: _HistoryResponse | None
) -> Iterator[DirectoryFinding]:
    if state is None:
        which = f"cluster {cluster_id}" if cluster_id else "this node: it belongs to no cluster yet"
        yield DirectoryFinding(
            Severity.NOTE,
            HISTORY_FINDING_SUBJECT,
            f"the database can be reached, but has no history of {which}",
        )
        return
    at = datetime.fromtimestamp(state.at_ms / 1_000, UTC)
    text = (
        f"the database can be reached; event {state.number} of {at:%Y-%m-%d %H:%M:%S} UTC is the "
        "last one in it"
    )
    behind = (
        response.complete_up_to.behind if response is not None and response.complete_up_to else None
    )
    if behind is None:
        unknown = "only a running node can say how many events are missing"
        yield DirectoryFinding(Severity.NOTE, HISTORY_FINDING_SUBJECT, f"{text}; {unknown}")
    else:
        is_lagging = behind > HISTORY_LAG_EVENTS_MAX
        grade = Severity.TROUBLE if is_lagging else Severity.OK
        yield DirectoryFinding(
            grade,
            HISTORY_FINDING_SUBJECT,
            f"{text}; events behind: {behind}",
            _LAG_REMEDY if is_lagging else "",
        )
    if state.unsettled_ms is not None:
        yield DirectoryFinding(
            Severity.NOTE, HISTORY_FINDING_SUBJECT, "current holds are being checked after a gap"
        )
    if response is not None and response.gaps:
        yield DirectoryFinding(
            Severity.NOTE,
            HISTORY_FINDING_SUBJECT,
            f"number of gaps with missing events: {len(response.gaps)}",
        )
