"""Selects the account of the embedded PostgreSQL, which refuses to run as root."""

import contextlib
import os
import pwd
import stat
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any, Final

from gorilla.service.errors import GorillaError

ACCOUNTS: Final = ("postgres", "nobody")
"""Accounts that may run the server if the current user is root. The first that exists is used."""

REMEDY: Final = "or set GORILLA_DATABASE_URL to use your own PostgreSQL"


class EmbeddedPostgresError(GorillaError):
    """The embedded server can't be started or stopped; the message says what to do."""


class PostgresNotInstalledError(EmbeddedPostgresError):
    """There is no server on this machine, and no data that would need one."""


class EmbeddedPostgresInUseError(EmbeddedPostgresError):
    """Another process holds the directory; its server may be running already."""


def server_account(data: Path) -> pwd.struct_passwd | None:
    """Return the account that runs the server, or None for the current user.

    Existing data keeps its owner, because a server opens only its own data: a preferred account may
    have been created later, by an installation of PostgreSQL.

    Raises:
        EmbeddedPostgresError: The current user is root, and there is no other account.

    """
    if os.geteuid() != 0:
        return None
    account = _owner(data) or find_account(ACCOUNTS)
    if account is None:
        raise EmbeddedPostgresError(
            f"PostgreSQL can't run as root, and there is no account {' or '.join(ACCOUNTS)}: run "
            f"as another user, {REMEDY}"
        )
    return account


def _owner(data: Path) -> pwd.struct_passwd | None:
    """Return the owner of the data; None if there is no data, or for root or a lost account."""
    with contextlib.suppress(OSError, KeyError):
        owner = data.stat().st_uid
        return pwd.getpwuid(owner) if owner != 0 else None
    return None


def find_account(names: Sequence[str]) -> pwd.struct_passwd | None:
    """Return the first of these accounts that exists on the machine."""
    for name in names:
        with contextlib.suppress(KeyError):
            return pwd.getpwnam(name)
    return None


def popen_arguments(account: pwd.struct_passwd | None, directory: Path) -> dict[str, Any]:
    """Return the arguments that run a child as ``account``, without any PG variables."""
    environment = {"PATH": os.environ.get("PATH", os.defpath), "LC_ALL": "C", "TZ": "UTC"}
    arguments: dict[str, Any] = {"cwd": directory, "env": environment, "umask": 0o077}
    if account is not None:
        arguments |= {"user": account.pw_uid, "group": account.pw_gid, "extra_groups": []}
    return arguments


def give(path: Path, account: pwd.struct_passwd | None) -> None:
    """Make ``account`` the owner of ``path``; None changes nothing."""
    if account is not None:
        os.chown(path, account.pw_uid, account.pw_gid)


def first_closed(paths: Iterable[Path], account: pwd.struct_passwd) -> Path | None:
    """Return the first directory on the way to one of ``paths`` that ``account`` can't enter."""
    for path in paths:
        for step in (*reversed(path.parents), path):
            if not _may_enter(step.stat(), account):
                return step
    return None


def _may_enter(status: os.stat_result, account: pwd.struct_passwd) -> bool:
    if status.st_uid == account.pw_uid:
        return bool(status.st_mode & stat.S_IXUSR)
    if status.st_gid == account.pw_gid:
        return bool(status.st_mode & stat.S_IXGRP)
    return bool(status.st_mode & stat.S_IXOTH)
