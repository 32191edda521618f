"""Where a node is installed on a machine, and how commands find its settings."""

import os
import pwd
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import gorilla
from gorilla.config import ConfigError
from gorilla.config.dotenv import EnvFile, read_env_file
from gorilla.daemon.failures import CommandError, ExitCode

INSTALLED_CONFIG: Final = Path("/etc/gorilla/cluster.toml")
ENV_FILE_NAME: Final = "env"

SERVICE_USER: Final = "gorilla"
SERVICE_DIRECTORY: Final = Path("/var/lib/gorilla")
"""The working directory of the systemd unit."""

_SERVICE_VARIABLES: Final = (
    "INVOCATION_ID",
    "GORILLA_NODE",
    "GORILLA_NODE_DATA_DIR",
    "GORILLA_CLUSTER_SECRET",
    "GORILLA_DATABASE_URL",
)
"""Variables that show that a service manager has loaded the env file already."""

_USER_ADVICE: Final = f"run this command as root or as the user {SERVICE_USER}"


def find_installed_config() -> Path | None:
    """Return the configuration of this machine's node, or None if no node is installed.

    Raises:
        CommandError: This user may not read it, or this program runs from a source tree.

    """
    try:
        INSTALLED_CONFIG.lstat()
    except OSError as error:
        if not isinstance(error, PermissionError):
            return None
    # Unreleased code and its tests must not migrate or restore the real cluster by accident.
    if (Path(gorilla.__file__).parents[1] / "pyproject.toml").is_file():
        raise CommandError(
            "this gorillad runs from a source tree, so it does not use the installed "
            f"{INSTALLED_CONFIG} by itself: name a configuration with --config",
            ExitCode.USAGE,
        )
    if not os.access(INSTALLED_CONFIG, os.R_OK):
        raise CommandError(
            f"{INSTALLED_CONFIG} can't be read: {_USER_ADVICE}, or name another configuration "
            "with --config",
            ExitCode.USAGE,
        )
    return INSTALLED_CONFIG


def is_installed_config(config: Path | None) -> bool:
    try:
        return config is not None and config.samefile(INSTALLED_CONFIG)
    except OSError:
        return False


def find_env_file(config: Path | None) -> Path | None:
    """Return the file ``env`` that belongs to a ``cluster.toml``, or None if there is none."""
    if config is None:
        return None
    if is_installed_config(config):
        installed = INSTALLED_CONFIG.with_name(ENV_FILE_NAME)
        return installed if os.path.lexists(installed) else None
    if config.name != INSTALLED_CONFIG.name:
        return None
    beside = config.with_name(ENV_FILE_NAME)
    try:
        # In a shared directory, another user could have put the file there.
        return beside if beside.is_file() and beside.stat().st_uid == config.stat().st_uid else None
    except OSError:
        return None


def read_found_env_file(path: Path, environ: Mapping[str, str], *, may_be_loaded: bool) -> EnvFile:
    """Read an env file that no option named.

    Args:
        may_be_loaded: Whether a service manager may have read the file for this process. systemd
            does so as root and with its own syntax, so a node must start even if it can't.

    Raises:
        CommandError: This user may not read the file.
        ConfigError: The file is invalid.

    """
    try:
        return read_env_file(path, environ)
    except ConfigError as error:
        if may_be_loaded and any(environ.get(name) for name in _SERVICE_VARIABLES):
            return EnvFile({})
        if path.exists() and not os.access(path, os.R_OK):
            raise CommandError(
                f"{path} has settings of this node, but can't be read: {_USER_ADVICE}, or name "
                "another file with --env-file",
                ExitCode.USAGE,
            ) from error
        raise


def create_directory_for_service(directory: Path) -> None:
    """As root, give the installed node's user a data directory that is missing or empty."""
    try:
        user = pwd.getpwnam(SERVICE_USER)
    except KeyError:
        return
    if os.geteuid() != 0 or (directory.exists() and any(directory.iterdir())):
        return
    missing = [parent for parent in reversed(directory.parents) if not parent.exists()]
    for path in (*missing, directory):
        path.mkdir(mode=0o700, exist_ok=True)
        # Below a directory of another user, the unit runs as that user.
        above = path.parent.stat()
        owner = (above.st_uid, above.st_gid) if above.st_uid else (user.pw_uid, user.pw_gid)
        if path.lstat().st_uid == 0:
            os.chown(path, *owner, follow_symlinks=False)
