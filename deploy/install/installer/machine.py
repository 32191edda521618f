"""The machine that the installer runs on: its accounts, programs and files."""

import contextlib
import fcntl
import grp
import os
import pwd
import shlex
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from installer.console import InstallError

PROGRAM_TIMEOUT_S: Final = 1_800
"""Long enough for pip on a slow line."""


class ProgramError(InstallError):
    """A program failed; the message is its output."""

    def __init__(self, message: str, exit_code: int | None = None) -> None:
        super().__init__(message)
        self.exit_code = exit_code


@dataclass(frozen=True)
class Machine:
    """The file system and the accounts. Tests use a directory, and their own account.

    Attributes:
        user: The account of the node.
        admin: The account that the installer needs.

    """

    root: Path = Path("/")
    user: str = "gorilla"
    group: str = "gorilla"
    admin: str = "root"

    @property
    def config(self) -> Path:
        return self.root / "etc/gorilla"

    @property
    def unit(self) -> Path:
        return self.root / "etc/systemd/system/gorillad.service"

    @property
    def state(self) -> Path:
        """The unit's working directory, and the only one that it may write by default."""
        return self.root / "var/lib/gorilla"

    def require(self, *programs: str) -> None:
        """Raise ``InstallError`` unless we are the administrator, and have these programs."""
        if os.geteuid() != pwd.getpwnam(self.admin).pw_uid:
            raise InstallError(f"run this as {self.admin}")
        for program in programs:
            if shutil.which(program) is None:
                raise InstallError(f"this machine lacks the program {program}")

    def create_account(self) -> None:
        """Create whichever of the node's group and user is missing."""
        try:
            grp.getgrnam(self.group)
        except KeyError:
            run("groupadd", "--system", self.group)
        if find_user(self.user) is None:
            account = ("--system", "--gid", self.group, "--shell", "/usr/sbin/nologin")
            run("useradd", *account, "--no-create-home", "--home-dir", self.state, self.user)

    def run_as_node(
        self,
        *command: str | Path,
        directory: Path | None = None,
        variables: Mapping[str, str] | None = None,
    ) -> str:
        # The variables go through a pipe, because other users can read a command line.
        exports = (["export", f"{name}={value}"] for name, value in (variables or {}).items())
        script = "\n".join(map(shlex.join, [*exports, ["exec", *map(str, command)]]))
        return run_as(
            self.user, "/bin/sh", group=self.group, directory=directory, stdin=os.fsencode(script)
        )


def find_user(name: str) -> pwd.struct_passwd | None:
    try:
        return pwd.getpwnam(name)
    except KeyError:
        return None


def run(*command: str | Path, directory: Path | None = None, stdin: bytes = b"") -> str:
    """Run a program, and return its standard output.

    Raises:
        ProgramError: It did not exit with 0.

    """
    try:
        done = subprocess.run(  # noqa: S603
            command,
            cwd=directory,
            input=stdin,
            capture_output=True,
            timeout=PROGRAM_TIMEOUT_S,
            check=False,
        )
    except subprocess.TimeoutExpired as error:
        raise ProgramError(f"{command[0]} did not end within {PROGRAM_TIMEOUT_S} s") from error
    if done.returncode != 0:
        output = os.fsdecode(done.stdout + done.stderr).strip()
        raise ProgramError(output or f"{command[0]} exited with {done.returncode}", done.returncode)
    return os.fsdecode(done.stdout)


def run_as(
    user: str,
    *command: str | Path,
    group: str | None = None,
    variables: Mapping[str, str] | None = None,
    directory: Path | None = None,
    stdin: bytes = b"",
) -> str:
    """Run a program as another user, with no variables but these."""
    settings = (f"{name}={value}" for name, value in (variables or {}).items())
    account = (f"--user={user}", *([f"--group={group}"] if group else []))
    command = ("runuser", *account, "--", "env", "-i", *settings, *command)
    return run(*command, directory=directory or Path("/"), stdin=stdin)


def read_if_present(path: Path) -> bytes | None:
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return None


def put_file(path: Path, content: bytes | None, mode: int, group: str | None = None) -> None:
    """Replace a file atomically and durably, or remove it if ``content`` is None."""
    if content is None:
        path.unlink(missing_ok=True)
        return
    path.parent.mkdir(parents=True, exist_ok=True)
    handle, partial = tempfile.mkstemp(prefix=f".{path.name}.", dir=path.parent)
    try:
        with os.fdopen(handle, "wb") as file:
            os.fchown(handle, -1, grp.getgrnam(group).gr_gid if group else -1)
            os.fchmod(handle, mode)
            file.write(content)
            file.flush()
            os.fsync(handle)
        Path(partial).replace(path)
    finally:
        Path(partial).unlink(missing_ok=True)


def put_link(path: Path, target: Path) -> None:
    """Make ``path`` a symbolic link atomically."""
    partial = path.with_name(f".{path.name}.part")
    partial.unlink(missing_ok=True)
    partial.symlink_to(target)
    partial.replace(path)


def make_group_directory(path: Path, group: str) -> None:
    """Create a directory that, apart from its owner, only ``group`` may read."""
    path.mkdir(parents=True, exist_ok=True)
    shutil.chown(path, group=group)
    path.chmod(0o750)


def keep_copies(paths: Iterable[Path], home: Path) -> Path:
    """Copy files and directories into a new private directory in ``home``, and return it."""
    copies = Path(tempfile.mkdtemp(prefix=f"replaced-{time.strftime('%Y%m%d')}-", dir=home))
    run("cp", "-RPp", "--", *paths, copies)
    return copies


@contextlib.contextmanager
def exclusive_use(home: Path) -> Iterator[None]:
    """Create the installer's directory, and keep other installers out of it during the block."""
    home.mkdir(parents=True, exist_ok=True)
    with os.fdopen(os.open(home / "lock", os.O_WRONLY | os.O_CREAT, 0o600), "wb") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise InstallError("another install.sh is running on this machine") from None
        yield
