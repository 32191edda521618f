"""Unpacks a Debian or Ubuntu package into a directory, without root privileges."""

import hashlib
import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

from tools.install import InstallError, write_wrapper_script

COMMAND_TIMEOUT_S: Final = 600.0
SOURCE: Final = (
    "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian"
)


def unpack(package: str, programs: Iterable[str], target: Path, suite: str | None = None) -> None:
    """Unpack a package and the libraries that the machine lacks; ``target/bin`` has ``programs``.

    With ``suite``, the package comes from that release of Debian, and without its libraries: that
    release's C library would not work with this machine's loader.

    Raises:
        InstallError: The package could not be downloaded or unpacked.

    """
    if shutil.which("apt-get") is None:
        raise InstallError("conda-forge does not have it, and there is no apt-get here")
    shutil.rmtree(target, ignore_errors=True)
    target.mkdir(parents=True)  # dpkg creates no parent directories
    with tempfile.TemporaryDirectory() as scratch:
        apt = _update_private_lists(scratch, suite)
        simulate = [*apt, "--simulate", "--no-install-recommends", "install", package]
        plan = "" if suite else _run(simulate, scratch)
        _run([*apt, "download", *{package, *re.findall(r"(?m)^Inst (lib\S+)", plan)}], scratch)
        for archive in Path(scratch).glob("*.deb"):
            _run(["dpkg", "--extract", str(archive), str(target)], scratch)
    if (target / "bin").is_dir():  # Debian 12 has some programs there, where the wrappers go
        shutil.copytree(target / "bin", target / "usr" / "bin", symlinks=True, dirs_exist_ok=True)
        shutil.rmtree(target / "bin")
    libraries = ":".join(sorted({str(path.parent) for path in target.rglob("lib*.so*")}))
    for program in programs:
        for real in target.glob(f"usr/*bin/{program}"):
            write_wrapper_script(target / "bin" / program, real, libraries)


def unpack_pinned(hashes: Mapping[str, str], target: Path, suite: str) -> None:
    """Unpack exactly these packages of a release; ``hashes`` has the SHA-256 of each NAME=VERSION.

    Raises:
        InstallError: A package could not be downloaded or unpacked, or has another hash.

    """
    if shutil.which("apt-get") is None:
        raise InstallError("it comes from Debian's packages, and there is no apt-get here")
    with tempfile.TemporaryDirectory() as scratch:
        _run([*_update_private_lists(scratch, suite), "download", *hashes], scratch)
        for archive in Path(scratch).glob("*.deb"):
            if hashlib.sha256(archive.read_bytes()).hexdigest() not in hashes.values():
                raise InstallError(f"{archive.name} does not have its pinned hash")
            _run(["dpkg", "--extract", str(archive), str(target)], scratch)


def _update_private_lists(scratch: str, suite: str | None) -> list[str]:
    """Download package lists into ``scratch``, and return the apt-get command that uses them.

    The machine's lists may be stale or absent, and only root can update them.
    """
    Path(scratch, "lists", "partial").mkdir(parents=True)
    apt = ["apt-get", "-q", f"-oDir::State::Lists={scratch}/lists", f"-oDir::Cache={scratch}"]
    if suite:
        Path(scratch, "sources.list").write_text(f"{SOURCE} {suite} main\n")
        apt += [f"-oDir::Etc::SourceList={scratch}/sources.list", "-oDir::Etc::SourceParts=-"]
    _run([*apt, "-oAcquire::Languages=none", "-oAcquire::Retries=0", "update"], scratch)
    return apt


def _run(command: list[str], directory: str) -> str:
    try:
        ran = subprocess.run(  # noqa: S603 - apt-get or dpkg
            command,
            cwd=directory,
            capture_output=True,
            text=True,
            timeout=COMMAND_TIMEOUT_S,
            check=False,
        )
    except subprocess.TimeoutExpired as error:
        raise InstallError(f"{command[0]} took too long") from error
    if ran.returncode != 0:
        raise InstallError(f"{command[0]}: {ran.stderr.strip().rpartition(chr(10))[2]}")
    return ran.stdout
