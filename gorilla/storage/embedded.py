"""An embedded PostgreSQL for development and tests, from an installation or a Python wheel.

Only the server's executables are used (``embedded_programs`` selects them), never an installed
server's data or settings. No permissions are changed. By contrast, the wheel's own Python code, run
as root, creates a system account and opens every directory above the data to all users.

PostgreSQL refuses to run as root, so root runs it under an existing unprivileged account. That
account may be unable to enter the requested directory, such as one below ``/root``. The data then
goes into a *fallback directory*, and the requested path becomes a symbolic link to it. If the link
is removed (``make clean``), the database is gone too: the next one gets a new fallback directory.

The server listens on a Unix socket in a directory that only its account (and root) may enter.
"""

import contextlib
import fcntl
import os
import pwd
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, Self
from urllib.parse import quote

import psycopg

from gorilla.storage.embedded_programs import (
    EXTERNAL_SERVER_HINT,
    EmbeddedPostgresError,
    EmbeddedPostgresInUseError,
    ensure_programs_accessible,
    find_inaccessible_directory,
    find_programs,
    popen_arguments,
    remove_copied_programs,
    server_account,
    set_owner,
)

DATABASE_NAME: Final = "gorilla"
SOCKET_PATH_BYTES_MAX: Final = 100
"""Maximum length of a Unix socket's path; macOS allows 104 bytes, and Linux 108."""

_START_TIMEOUT_S: Final = 600.0
"""Only ends a start that hangs. On a busy machine, initdb can need minutes to sync its files."""

_STOP_TIMEOUT_S: Final = 60.0
_CONNECT_TIMEOUT_S: Final = 60
_POLL_INTERVAL_S: Final = 0.02

_PORT: Final = 5432  # only part of the socket file's name: nothing listens on TCP

FALLBACK_PARENT_DIRS: Final = (Path("/var/lib"), Path("/var/tmp"))  # noqa: S108 - mkdtemp makes what is inside
"""Where a fallback data directory can be created; the first suitable parent is used."""

FALLBACK_NAME_PREFIX: Final = "gorilla-embedded-"
SYMLINK_RECORD_FILE: Final = "linked-from"
"""The file in a fallback directory that contains the path of the link to it. ``make clean`` removes
only directories that name its own link."""


class EmbeddedPostgres:
    """A local PostgreSQL server whose data directory persists between starts.

    A lock on the directory is held from :meth:`start` to :meth:`stop`. If a process was killed and
    left its server running, that server is taken over. All methods block; call them in a thread
    beside the event loop.

    Args:
        directory: Contains the data, the socket and the server's log, or is a link to where
            they are. It is created if necessary.
        timeout_s: The longest time for each step of a start. A stop gets at most a minute of it
            before the shutdown is forced.
        settings: Additional server settings, such as ``{"fsync": "off"}``.
        parents: Directories for the data if the server's account can't enter ``directory``.
        is_cancelled: Polled during a start, which ends with an error once this returns True.

    """

    def __init__(
        self,
        directory: Path,
        *,
        timeout_s: float = _START_TIMEOUT_S,
        settings: Mapping[str, str] | None = None,
        parents: Sequence[Path] = FALLBACK_PARENT_DIRS,
        is_cancelled: Callable[[], bool] = lambda: False,
    ) -> None:
        self._is_cancelled = is_cancelled
        self._wanted = directory
        self._parents = parents
        self._set_directory(directory.resolve())
        self._timeout_s = timeout_s
        self._settings = dict(settings or {})
        self._lock: int | None = None
        self._process: subprocess.Popen[bytes] | None = None
        self._programs: Path | None = None
        self._account: pwd.struct_passwd | None = None

    def start(self) -> str:
        """Start (or take over) the server and create its database; return its SQLAlchemy URL.

        Raises:
            EmbeddedPostgresInUseError: Another process uses the directory.
            EmbeddedPostgresError: There are no server programs, their account can't reach the
                directory (nor any other), or the server did not come up in time.

        """
        assert self._lock is None, "started twice"
        self._account = account = server_account(self.data)
        programs = find_programs(self.data, account)
        try:
            self._set_directory(choose_data_directory(self._wanted, account, self._parents))
            self._lock = _lock(self.directory / "lock")
            runs = find_server_url(self.directory) is not None  # a server of an earlier run
            self._programs = ensure_programs_accessible(
                programs, self.directory, account, in_use=runs
            )
            if not runs:
                self._initialise()
                self._spawn(self._make_socket_directory())
            self._make_database()
        except BaseException as error:
            self.stop()
            if isinstance(error, OSError | psycopg.Error):
                reason = str(error).splitlines()[0]
                raise EmbeddedPostgresError(
                    f"the embedded PostgreSQL can't use {self.directory}: {reason} (see {self.log})"
                ) from error
            raise
        return self.url()

    def url(self, database: str = DATABASE_NAME) -> str:
        """Return the SQLAlchemy URL of a database of this server, which must be running."""
        host = _read_socket_directory(self.data)
        assert host is not None, "not running"
        return _url(host, database)

    def stop(self) -> None:
        """Stop the server and wait until all its processes have ended. Idempotent."""
        if self._lock is None:
            return
        try:
            if self._process is not None:
                _stop_process(self._process, min(self._timeout_s, _STOP_TIMEOUT_S))
            elif self._programs is not None and (self.data / "postmaster.pid").exists():
                self._run("pg_ctl", "stop", "-D", str(self.data), "-m", "fast", "-w")
        finally:
            self._process = None
            _remove_socket_directory(self.directory)
            remove_copied_programs(self.directory)
            os.close(self._lock)
            self._lock = None

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def _set_directory(self, directory: Path) -> None:
        self.directory = directory
        self.data = directory / "data"
        self.log = directory / "server.log"

    def _initialise(self) -> None:
        """Run initdb in ``data.new`` and rename the result, so that an interruption is harmless."""
        if (self.data / "PG_VERSION").exists():
            return
        fresh = self.directory / "data.new"
        shutil.rmtree(fresh, ignore_errors=True)
        fresh.mkdir(mode=0o700)
        set_owner(fresh, self._account)
        options = ["--no-locale", "--encoding=UTF8", "--auth=trust"]
        if self._settings.get("fsync") == "off":
            options.append("--no-sync")
        options += [f"--username={DATABASE_NAME}", f"--pgdata={fresh}"]
        self._run("initdb", *options, is_cancellable=True)
        fresh.rename(self.data)

    def _spawn(self, sockets: Path) -> None:
        assert self._programs is not None
        settings = {
            "listen_addresses": "",
            "port": str(_PORT),
            "unix_socket_directories": str(sockets),
            "unix_socket_permissions": "0700",
            **self._settings,
        }
        options = [f"-c{name}={value}" for name, value in settings.items()]
        with self.log.open("wb") as log:
            self._process = subprocess.Popen(  # noqa: S603 - a program of PostgreSQL
                [self._programs / "postgres", "-D", self.data, *options],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                # Ctrl-C in a terminal reaches only the supervisor, which stops everything in order.
                start_new_session=True,
                **popen_arguments(self._account, self.directory),
            )
        self._await_ready(self._process)

    def _make_socket_directory(self) -> Path:
        """Create the socket directory in the server's directory, or in ``/tmp`` if necessary.

        The path may be too long, or contain a comma, at which PostgreSQL would split it.
        """
        _remove_socket_directory(self.directory)
        link = self.directory / "socket"
        name = os.fsencode(link / f".s.PGSQL.{_PORT}")
        if len(name) <= SOCKET_PATH_BYTES_MAX and b"," not in name:
            link.mkdir(mode=0o700)
            set_owner(link, self._account)
            return link
        # mkdtemp creates a private directory atomically, under an unpredictable name.
        made = Path(tempfile.mkdtemp(prefix="gorilla-", dir="/tmp"))
        set_owner(made, self._account)
        link.symlink_to(made)
        return made

    def _await_ready(self, process: "subprocess.Popen[bytes]") -> None:
        deadline_s = time.monotonic() + self._timeout_s
        while not _is_ready(self.data, process.pid):
            with contextlib.suppress(subprocess.TimeoutExpired):
                code = process.wait(_POLL_INTERVAL_S)
                raise EmbeddedPostgresError(
                    f"the embedded PostgreSQL ended with code {code}: {_read_last_line(self.log)}"
                    f" (see {self.log})"
                )
            if self._is_cancelled():
                raise EmbeddedPostgresError("the start of the embedded PostgreSQL was cancelled")
            if time.monotonic() > deadline_s:
                raise EmbeddedPostgresError(
                    f"the embedded PostgreSQL was not ready after {self._timeout_s:.0f} s"
                    f" (see {self.log})"
                )

    def _make_database(self) -> None:
        host = _read_socket_directory(self.data)
        assert host is not None
        with _connect(host, "postgres") as connection:
            known = "SELECT 1 FROM pg_database WHERE datname = %s"
            if connection.execute(known, (DATABASE_NAME,)).fetchone() is None:
                connection.execute(f"CREATE DATABASE {DATABASE_NAME}")

    def _run(self, program: str, *arguments: str, is_cancellable: bool = False) -> None:
        """Run one of the server's programs and wait for it to exit."""
        assert self._programs is not None
        deadline_s = time.monotonic() + self._timeout_s
        with tempfile.TemporaryFile() as errors:
            process = subprocess.Popen(  # noqa: S603 - a program of PostgreSQL
                [self._programs / program, *arguments],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=errors,
                **popen_arguments(self._account, self.directory),
            )
            try:
                while process.poll() is None:
                    if is_cancellable and self._is_cancelled():
                        raise EmbeddedPostgresError(f"{program} was cancelled")
                    if time.monotonic() > deadline_s:
                        took = f"took longer than {self._timeout_s:.0f} s"
                        raise EmbeddedPostgresError(f"{program} {took} in {self.directory}")
                    time.sleep(_POLL_INTERVAL_S)
            finally:
                process.kill()
                process.wait()
            if process.returncode != 0:
                errors.seek(0)
                reason = errors.readline().decode(errors="replace").strip()
                raise EmbeddedPostgresError(
                    f"{program} failed: {reason or f'code {process.returncode}'}"
                )


def find_server_url(directory: Path) -> str | None:
    """Return the URL of the server running in ``directory``, or None if none responds."""
    data = directory.resolve() / "data"
    host = _read_socket_directory(data)
    if host is None:
        return None
    try:
        with _connect(host, "postgres") as connection:
            row = connection.execute("SHOW data_directory").fetchone()
    except psycopg.OperationalError:
        return None
    return _url(host, DATABASE_NAME) if row is not None and Path(row[0]) == data else None


def _url(host: str, database: str) -> str:
    # Every reader decodes %20 as a space. A plus stays a plus for libpq, but not for SQLAlchemy.
    return f"postgresql+psycopg://{DATABASE_NAME}@/{database}?host={quote(host, safe='')}"


def _connect(host: str, database: str) -> "psycopg.Connection[tuple[Any, ...]]":
    return psycopg.connect(
        host=host,
        port=_PORT,
        user=DATABASE_NAME,
        dbname=database,
        autocommit=True,
        connect_timeout=_CONNECT_TIMEOUT_S,
    )


def _lock(path: Path) -> int:
    """Lock the directory for this process; the kernel releases the lock when the process ends."""
    handle = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        os.close(handle)
        raise EmbeddedPostgresInUseError(
            f"{path.parent} is in use by another process: stop that process first, "
            f"{EXTERNAL_SERVER_HINT}"
        ) from error
    return handle


def _remove_socket_directory(directory: Path) -> None:
    link = directory / "socket"
    if link.is_symlink():
        shutil.rmtree(link.readlink(), ignore_errors=True)
        link.unlink()
    else:
        shutil.rmtree(link, ignore_errors=True)


def _read_pid_file(data: Path) -> list[str]:
    """Return the lines of ``postmaster.pid``: pid, data, start, port, sockets, …, status."""
    try:
        return (data / "postmaster.pid").read_text().splitlines()
    except FileNotFoundError:
        return []


def _read_socket_directory(data: Path) -> str | None:
    lines = _read_pid_file(data)
    return lines[4].strip() or None if len(lines) > 4 else None  # noqa: PLR2004 - see _read_pid_file


def _is_ready(data: Path, pid: int) -> bool:
    lines = [line.strip() for line in _read_pid_file(data)]
    return bool(lines) and lines[0] == str(pid) and lines[-1] == "ready"


def _read_last_line(log: Path) -> str:
    lines = log.read_text(errors="replace").strip().splitlines()
    return lines[-1] if lines else "it printed nothing"


def _stop_process(process: "subprocess.Popen[bytes]", timeout_s: float) -> None:
    """Stop a server: fast shutdown, then immediate shutdown, then kill, each after a timeout."""
    steps = ((signal.SIGINT, timeout_s), (signal.SIGQUIT, 5.0), (signal.SIGKILL, 5.0))
    for number, wait_s in steps:
        process.send_signal(number)
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(wait_s)
            return
    raise EmbeddedPostgresError(f"the embedded PostgreSQL (process {process.pid}) does not stop")


# Choosing the data directory


def choose_data_directory(
    wanted: Path, account: pwd.struct_passwd | None, parents: Sequence[Path]
) -> Path:
    """Create and return the data directory: ``wanted`` if possible, or else a fallback.

    Args:
        wanted: The requested directory. It may already be a link, created here or by the user.
        account: The account that must be able to enter the directory, or None for the current user.
        parents: Where a fallback directory can be created, such as :data:`FALLBACK_PARENT_DIRS`.

    Raises:
        EmbeddedPostgresError: The account can't enter ``wanted``, and either ``wanted`` is not
            empty or none of ``parents`` is suitable.
        OSError: The file system refuses an operation.

    """
    here = wanted.parent.resolve() / wanted.name
    if account is not None and here.is_symlink():
        _remove_stale_link(here)
    directory = here.resolve()
    directory.mkdir(parents=True, exist_ok=True)
    closed = None if account is None else find_inaccessible_directory([directory], account)
    if account is None or closed is None:
        return directory
    if here.is_symlink() or any(here.iterdir()):
        raise EmbeddedPostgresError(
            f"PostgreSQL can't run as root, account {account.pw_name} can't enter {closed}, and "
            f"{here} already exists: move it away (it contains the snapshots), "
            f"{EXTERNAL_SERVER_HINT}"
        )
    return _replace_with_link(here, _make_fallback_directory(account, parents))


def _remove_stale_link(link: Path) -> None:
    """Remove ``link`` if its fallback data directory is gone or belongs to another checkout."""
    place = link.resolve()
    if not place.name.startswith(FALLBACK_NAME_PREFIX):
        return  # not made here
    recorded = _read_recorded_symlink(place)
    if recorded == link:
        return
    if recorded is None or (recorded.is_symlink() and recorded.resolve() == place):
        link.unlink()
    else:  # this tree was moved
        (place / SYMLINK_RECORD_FILE).write_text(str(link))


def _read_recorded_symlink(fallback: Path) -> Path | None:
    """Return the symlink recorded in a fallback data directory; None if it is not ours."""
    with contextlib.suppress(OSError):
        if fallback.stat().st_uid == os.geteuid():
            return Path((fallback / SYMLINK_RECORD_FILE).read_text())
    return None


def _make_fallback_directory(account: pwd.struct_passwd, parents: Sequence[Path]) -> Path:
    for parent in parents:
        with contextlib.suppress(OSError):  # missing or read-only: the next one is tried
            # mkdtemp creates a private directory atomically, under an unpredictable name.
            made = Path(tempfile.mkdtemp(prefix=FALLBACK_NAME_PREFIX, dir=parent))
            made.chmod(0o711)
            # The programs of the server may have to be copied there too.
            if find_inaccessible_directory([made], account) is None and not _is_noexec(made):
                return made
            made.rmdir()
    tried = " or ".join(str(parent) for parent in parents)
    raise EmbeddedPostgresError(
        f"PostgreSQL can't run as root, account {account.pw_name} can't enter the data directory, "
        f"and there is no other place for it in {tried}: run as another user, "
        f"{EXTERNAL_SERVER_HINT}"
    )


def _is_noexec(directory: Path) -> bool:
    return bool(os.statvfs(directory).f_flag & getattr(os, "ST_NOEXEC", 0))  # macOS lacks it


def _replace_with_link(directory: Path, fallback: Path) -> Path:
    """Replace the empty ``directory`` with a link to ``fallback``."""
    try:
        (fallback / SYMLINK_RECORD_FILE).write_text(str(directory))
        directory.rmdir()
        directory.symlink_to(fallback)
    except BaseException:
        shutil.rmtree(fallback)
        raise
    return fallback
