"""Installs the packages of a lock file, and the project, into the environment that runs this.

    .venv/bin/python -m tools.install.packages deploy/lock/runtime.txt

pip needs most of a minute to read the index pages of these packages, and uv a second. So pip
installs only uv, which then gets pip's settings. Both check the hashes (docs/adr/0020).
"""

import ast
import compileall
import contextlib
import functools
import os
import re
import subprocess
import sys
import sysconfig
import tempfile
import zipfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from tools.install import InstallError, say

ROOT: Final = Path(__file__).parents[2]
LOCK_FILES_DIRECTORY: Final = ROOT / "deploy" / "lock"
UV: Final = Path(sys.executable).with_name("uv")

_PIP: Final = (sys.executable, "-m", "pip", "--disable-pip-version-check")
_UV_VARIABLES: Final = {
    "cert": "SSL_CERT_FILE",
    "client-cert": "SSL_CLIENT_CERT",
    "default-timeout": "UV_HTTP_TIMEOUT",
    "extra-index-url": "UV_EXTRA_INDEX_URL",
    "find-links": "UV_FIND_LINKS",
    "index-url": "UV_INDEX_URL",
    "no-cache-dir": "UV_NO_CACHE",
    "proxy": "HTTPS_PROXY HTTP_PROXY",
    "retries": "UV_HTTP_RETRIES",
    "timeout": "UV_HTTP_TIMEOUT",
    "trusted-host": "UV_INSECURE_HOST",
}
"""The uv variable for each pip setting. Not command-line options, as a URL may contain a
password."""
_IGNORED_PIP_SETTINGS: Final = {
    "break-system-packages",
    "cache-dir",
    "disable-pip-version-check",
    "no-input",
    "progress-bar",
    "require-virtualenv",
    "root-user-action",
}
_SEPARATORS: Final = {"extra-index-url": " ", "find-links": ",", "trusted-host": " "}
_CLI_PACKAGES: Final = ("gorilla", "click", "msgspec", "wcwidth", "yaml")


def main(lock: Path) -> None:
    """Install uv, the packages of ``lock`` and the project into the current environment."""
    wheel = _unpack_pip()
    if not UV.exists():
        say("installing uv, which installs the rest")
        _install_uv()
    say(f"installing the packages of {lock}")
    _build_pysyncobj(lock)
    install_locked(lock)
    say("installing Gorilla")
    # A proper installation of the unpacked pip also creates the ``pip`` command.
    also = ["--force-reinstall", str(wheel)] if wheel else []
    _install("--quiet", "--no-build-isolation", "--editable", str(ROOT), *also)
    _compile_command_line()


def install_locked(lock: Path, *options: str) -> None:
    """Install the packages of a lock file.

    Raises:
        InstallError: Both uv and pip failed.

    """
    _install("--require-hashes", "--requirement", str(lock), *options)


def uv_variables(listed: str) -> dict[str, str] | None:
    """Translate ``pip config list`` output to uv's variables; None if uv lacks a setting."""
    found = re.findall(r"(?m)^(global|install|:env:)\.([\w-]+)=(.*)$", listed)
    found.sort(key=lambda one: ("global", "install", ":env:").index(one[0]))
    variables: dict[str, str] = {}
    for _, name, text in found:
        value = ast.literal_eval(text)
        if name in _IGNORED_PIP_SETTINGS or not value:
            continue
        if name == "constraint" and not any(map(_constrains_locked_package, value.split())):
            continue
        if name not in _UV_VARIABLES:
            return None
        if name in _SEPARATORS:
            value = _SEPARATORS[name].join(value.split())
        variables |= dict.fromkeys(_UV_VARIABLES[name].split(), value)
    return variables


def _constrains_locked_package(file: str) -> bool:
    """Return whether constraints may affect a locked package; uv can't combine them with hashes."""
    try:
        lines = Path(file).read_text().lower().replace("_", "-")
    except (OSError, ValueError):
        return True
    names = set(re.findall(r"(?m)^\s*([\w.-]+)", lines))
    locked = "".join(lock.read_text() for lock in LOCK_FILES_DIRECTORY.glob("*.txt"))
    return any(name.startswith("-") or f"\n{name}==" in locked for name in names)


@functools.cache
def uv_environment() -> Mapping[str, str] | None:
    """Return environment variables that make uv behave like pip; None if that is impossible."""
    listed = subprocess.run([*_PIP, "config", "list"], capture_output=True, text=True, check=False)  # noqa: S603
    variables = uv_variables(listed.stdout)
    if listed.returncode != 0 or variables is None:
        return None
    return {
        **{name: value for name, value in os.environ.items() if not name.startswith("UV_")},
        "UV_NO_CONFIG": "1",
        "UV_SYSTEM_CERTS": "1",
        "UV_INDEX_STRATEGY": "unsafe-best-match",  # all indexes have equal priority, as in pip
        "UV_LINK_MODE": "copy",  # the cache may be on another file system
        **variables,
    }


def _install(*arguments: str) -> None:
    environment = uv_environment() if UV.exists() else None
    if environment is not None:
        command = [str(UV), "pip", "install", "--python", sys.executable, "--no-deps", *arguments]
        if subprocess.run(command, env=environment, check=False).returncode == 0:  # noqa: S603
            return
        say("uv has failed, so pip tries it")
    _pip_install(*arguments)


def _pip_install(*arguments: str) -> None:
    command = [*_PIP, "install", "--no-deps", "--no-compile", *arguments]
    if subprocess.run(command, check=False).returncode != 0:  # noqa: S603
        raise InstallError(
            "the packages could not be installed; see pip's messages above (is the package index "
            "reachable?)"
        )


@contextlib.contextmanager
def _single_package_lock(package: str, lock: Path) -> Iterator[Path]:
    """Provide a lock file with only the entry that ``lock`` has for ``package``."""
    [entry] = re.findall(rf"(?m)^{package}==.*\n(?: .*\n)*", lock.read_text())
    with tempfile.NamedTemporaryFile("w", suffix=".txt") as file:
        file.write(entry)
        file.flush()
        yield Path(file.name)


def _build_pysyncobj(lock: Path) -> None:
    """Install the package that has no wheel; an isolated build would fetch unlocked tools.

    The other packages keep their isolation: where one has no wheel, it needs other tools.
    """
    install_locked(LOCK_FILES_DIRECTORY / "build.txt", "--quiet", "--only-binary=:all:")
    with _single_package_lock("pysyncobj", lock) as entry:
        install_locked(entry, "--quiet", "--no-build-isolation")


def _install_uv() -> None:
    with _single_package_lock("uv", LOCK_FILES_DIRECTORY / "dev.txt") as lock:
        try:
            _pip_install("--quiet", "--only-binary=uv", "--require-hashes", "-r", str(lock))
        except InstallError:
            say("uv can't be installed, so pip installs the rest")


def _unpack_pip() -> Path | None:
    """Bootstrap pip from Python's bundled wheel; return the wheel if it was only unpacked.

    ``ensurepip`` takes seconds, because it compiles all of pip and setuptools.
    """
    if Path(sys.executable).with_name("pip").exists():
        return None
    bundled = Path(sysconfig.get_path("stdlib"), "ensurepip", "_bundled")
    # Linux distributions keep the wheel elsewhere.
    for place in filter(None, (sysconfig.get_config_var("WHEEL_PKG_DIR"), bundled)):
        for wheel in Path(place).glob("pip-*.whl"):
            with zipfile.ZipFile(wheel) as archive:
                archive.extractall(sysconfig.get_path("purelib"))
            return wheel
    subprocess.run([sys.executable, "-m", "ensurepip", "--default-pip"], check=True)
    return None


def _compile_command_line() -> None:
    """Byte-compile the CLI's imports: it runs outside make, where Python may write no bytecode.

    Everything else is compiled when it is first imported, which most modules never are.
    """
    for name in _CLI_PACKAGES:
        top = ROOT if name == "gorilla" else Path(sysconfig.get_path("purelib"))
        compileall.compile_dir(top / name, quiet=2, workers=0)


if __name__ == "__main__":
    try:
        main(Path(sys.argv[1]))
    except InstallError as error:
        sys.exit(f"gorilla: {error}.")
