"""Downloads locked packages for other machines with pip, which knows the operator's index."""

import importlib.util
import os
import shutil
import subprocess
import sys
import zipfile
from collections.abc import Sequence
from functools import cached_property
from pathlib import Path
from typing import Final

from gorilla.daemon.commands.init.locked_packages import (
    SOURCE_PACKAGE,
    LockedPackage,
    MachineType,
    describe_machine_types,
)
from gorilla.daemon.failures import CommandError

DOWNLOAD_TIMEOUT_S: Final = 1_800

# pip prefers the first that a package offers, and the oldest glibc suits the most machines.
_PLATFORMS: Final = ("manylinux2014", *(f"manylinux_2_{minor}" for minor in range(17, 35)))
_REMEDY: Final = "name a directory that was prepared on another machine, with --wheelhouse DIR"


class PackageDownloader:
    """Downloads packages into the directory ``packages``, which is in a scratch directory."""

    def __init__(self, scratch: Path) -> None:
        self._scratch = scratch
        self._build_tools = scratch / "build-tools"
        self.packages = scratch / "packages"

    def unpack_build_tool(self, wheel: Path) -> None:
        """Provide a locked build tool: pip runs one even to download a source package."""
        with zipfile.ZipFile(wheel) as archive:
            archive.extractall(self._build_tools)

    def download(self, packages: Sequence[LockedPackage], machine: MachineType) -> None:
        requirements = self._scratch / "requirements.txt"
        requirements.write_text(
            "".join(
                f"{package.pin}{''.join(f' --hash=sha256:{one}' for one in package.hashes)}\n"
                for package in packages
            )
        )
        command = [
            *self._pip,
            *("download", "--quiet", "--disable-pip-version-check", "--no-input", "--no-deps"),
            *("--require-hashes", f"--requirement={requirements}", f"--dest={self.packages}"),
            *("--only-binary=:all:", f"--no-binary={SOURCE_PACKAGE}", "--no-build-isolation"),
            *("--implementation=cp", f"--python-version={machine.python}"),
            f"--abi=cp{machine.python.replace('.', '')}",
            *(f"--platform={platform}_{machine.processor}" for platform in _PLATFORMS),
        ]
        if failure := self._run(command):
            raise CommandError(
                f"the packages for {describe_machine_types([machine])} can't be downloaded:\n"
                f"{failure}\n"
                f"Check pip's index, name only your machines with --wheelhouse-for, or {_REMEDY}"
            )

    @cached_property
    def _pip(self) -> list[str]:
        """The command that runs pip; an environment that uv made has none of its own."""
        if importlib.util.find_spec("pip"):
            return [sys.executable, "-m", "pip"]
        if not self._run([sys.executable, "-m", "venv", str(self._scratch / "venv")]):
            return [str(self._scratch / "venv/bin/python"), "-m", "pip"]
        if found := shutil.which("pip3") or shutil.which("pip"):
            return [found]
        raise CommandError(
            f"there is no pip: install it (Debian: apt-get install python3-venv), or {_REMEDY}"
        )

    def _run(self, command: Sequence[str]) -> str:
        """Run a command; return the end of its error output if it fails."""
        try:
            subprocess.run(  # noqa: S603
                command,
                env=os.environ | {"PYTHONPATH": str(self._build_tools), "PYTHONSAFEPATH": "1"},
                stdin=subprocess.DEVNULL,
                capture_output=True,
                timeout=DOWNLOAD_TIMEOUT_S,
                check=True,
            )
        except subprocess.TimeoutExpired:
            return f"  no result after {DOWNLOAD_TIMEOUT_S} s"
        except subprocess.CalledProcessError as error:
            lines = error.stderr.decode(errors="replace").strip().splitlines() or [str(error)]
            return "\n".join(f"  {line[:200]}" for line in lines[-6:])
        return ""
