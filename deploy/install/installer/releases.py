"""The installed releases: a virtual environment for each, and a link to the current one."""

import contextlib
import os
import shutil
import time
from hashlib import sha256
from pathlib import Path
from typing import Final

from installer.console import Console, InstallError
from installer.launchers import write_launchers
from installer.machine import ProgramError, put_file, put_link, run
from installer.options import Options

RUNTIME_LOCK_FILE: Final = "runtime.txt"
BUILD_LOCK_FILE: Final = "build.txt"
WHEELHOUSE: Final = "wheelhouse"

_COMPLETE: Final = "complete"
_PINNING_FILE: Final = "gorilla-release.pth"
_PINNING_CODE: Final = b"""\
# A Python that was started through the link keeps this release when the link changes.
import os, sys; link = sys.prefix; real = os.path.realpath(link); \
exec("sys.path[:] = [real + p[len(link):] if p.startswith(link + '/') else p for p in sys.path]", \
dict(sys=sys, link=link, real=real)); \
sys.executable = sys.executable.replace(link, real, 1); sys.prefix = sys.exec_prefix = real
"""


class Releases:
    """The environments in ``home``, one of which ``link`` points to."""

    def __init__(self, folder: Path, home: Path, link: Path, console: Console) -> None:
        wheels = list(folder.glob("*.whl"))
        if len(wheels) != 1:
            raise InstallError("the folder must have exactly one wheel")
        self.home, self.link = home.resolve(), link
        self._folder, self._wheel, self._console = folder, wheels[0], console
        self._version = self._wheel.name.split("-")[1]
        digest = sha256(self._wheel.read_bytes() + (folder / RUNTIME_LOCK_FILE).read_bytes())
        self._offered = f"{self._version}-{digest.hexdigest()[:12]}"
        self._previous = self.home / "previous"

    @property
    def current(self) -> Path | None:
        return self.link.resolve() if self.link.exists() else None

    @property
    def can_roll_back(self) -> bool:
        return self._runs_offered_release() and self._previous.exists()

    def _runs_offered_release(self) -> bool:
        """Return whether this machine runs the folder's release, with whichever Python."""
        return self.current is not None and self.current.name.startswith(f"{self._offered}-")

    def prepare(self, options: Options) -> Path:
        """Return the complete environment to switch to; build it if necessary."""
        if not options.rollback:
            return self._build(options.python)
        # On a machine that was never upgraded, the previous release would be one too far back.
        if self.current is not None and not self._runs_offered_release():
            self._console.say(
                "nothing to roll back: this machine does not run the folder's release"
            )
            return self.current
        if not self._previous.exists():
            raise InstallError("this machine has no previous release")
        if not _can_start(self._previous.resolve()):
            raise InstallError(
                "the previous release can't start, probably because its Python was replaced; "
                "nothing was changed. To go back, run gorillad init --refresh --wheel FILE with "
                "that release's wheel from _previous/, and then this line without --rollback"
            )
        return self._previous.resolve()

    def _build(self, python: str) -> Path:
        # An upgrade of the system points the link python3 to a Python that lacks our packages.
        python = _find_interpreter(python)
        # An environment can't be moved, so it is built in place.
        release = self.home / f"{self._offered}-python{run(python, '-V').split()[1]}"
        for built in (*sorted(self.home.glob(f"{release.name}-*"), reverse=True), release):
            if (built / _COMPLETE).is_file() and _can_start(built):
                return built
        while (release / _COMPLETE).is_file():  # its Python is gone, but processes may still use it
            release = release.with_name(f"{release.name}-rebuilt")
        self._console.say(f"installing Gorilla {self._version}")
        shutil.rmtree(release, ignore_errors=True)
        pip: list[str | Path] = [release / "bin/python", "-I", "-m", "pip", "install", "--quiet"]
        pip += ["--disable-pip-version-check"]
        if (self._folder / WHEELHOUSE).is_dir():
            pip += ["--no-index", "--find-links", (self._folder / WHEELHOUSE).as_uri()]
        locked = [*pip, "--require-hashes", "--requirement"]
        try:
            run(python, "-I", "-m", "venv", release)
            run(*locked, self._folder / BUILD_LOCK_FILE, "--only-binary", ":all:")
            # An isolated build would fetch its tools again, without hashes.
            run(*locked, self._folder / RUNTIME_LOCK_FILE, "--use-pep517", "--no-build-isolation")
            run(*pip, "--no-index", "--no-deps", self._wheel)
        except ProgramError as error:
            shutil.rmtree(release, ignore_errors=True)
            raise InstallError(
                f"{error}\nThe packages could not be installed, and nothing was changed. For a "
                "machine without a package index, use gorillad init --refresh --wheelhouse"
            ) from error
        write_launchers(release)
        run("sync", "--file-system", release)
        (release / _COMPLETE).touch()
        return release

    def switch(self, release: Path) -> None:
        """Point the link at ``release``; processes that already run keep their own."""
        for packages in release.glob("lib/python*/site-packages"):
            put_file(packages / _PINNING_FILE, _PINNING_CODE, 0o644)
        current = self.current
        if current == release:
            return
        if current is not None and not self.link.is_symlink():
            # An environment that was made by hand works again whenever the link points to it.
            manual = self.home / f"manual-{time.strftime('%Y%m%d%H%M%S')}"
            put_link(self._previous, manual)
            shutil.move(self.link, manual)
        elif current is not None and not self._runs_offered_release():
            put_link(self._previous, current)
        put_link(self.link, release)

    def remove_unused(self, spared: Path | None) -> None:
        """Delete the releases that no link points to and no process uses.

        Args:
            spared: The release that was current a moment ago. A process that has just started from
                it may not be visible yet.

        """
        for release in self.installed():
            if release in {self.current, self._previous.resolve(), spared}:
                continue
            if processes := find_processes(release):
                self._console.say(f"keeping {release}, because {describe_processes(processes)} it")
                continue
            (release / _COMPLETE).unlink(missing_ok=True)
            shutil.rmtree(release)

    def installed(self) -> list[Path]:
        """Return the environments that an installer has built."""
        return sorted(self.home.glob("[0-9]*"))

    def remove_all(self) -> None:
        """Remove the links, and the releases that no process uses."""
        if self.link.is_symlink():
            self.link.unlink()
        self._previous.unlink(missing_ok=True)
        self.remove_unused(None)


def _find_interpreter(python: str) -> str:
    """Ask Python for its real path, because the command may be a version manager's shim."""
    return os.path.realpath(run(python, "-I", "-c", "import sys; print(sys.executable)").strip())


def _can_start(release: Path) -> bool:
    try:
        run(release / "bin/python", "-I", "-c", "import gorilla")
    except (ProgramError, OSError):
        return False
    return True


def find_processes(directory: Path, *, except_user: int | None = None) -> list[int]:
    """Return the processes that were started from ``directory``, or have a file of it mapped."""
    path, found = os.fsencode(f"{directory}/"), []
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # it has exited, or belongs to another container
            if process.stat().st_uid != except_user and any(
                path in (process / name).read_bytes() for name in ("cmdline", "maps")
            ):
                found.append(int(process.name))
    return sorted(found)


def describe_processes(processes: list[int]) -> str:
    """Return "process 7 uses", or "3 processes, such as 7, use"."""
    if len(processes) == 1:
        return f"process {processes[0]} uses"
    return f"{len(processes)} processes, such as {processes[0]}, use"
