"""Gives the members their database, and migrates it with nothing but what a member will have."""

import contextlib
import os
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from gorilla.config import Address, read_env_file
from gorilla.config.database_url import read_database_url
from gorilla.daemon.commands.database import upgrade_tables
from gorilla.daemon.commands.init.database_url import (
    COPY_NAMES,
    adapt_url_for_nodes,
    format_database_url,
    is_system_ca,
)
from gorilla.daemon.commands.init.directory import INSTALL_DIRECTORY, ClusterDirectory
from gorilla.daemon.commands.private_files import write_private_files
from gorilla.daemon.commands.settings import DATABASE_URL_VARIABLE
from gorilla.daemon.failures import CommandError, ExitCode
from gorilla.service.errors import GorillaError

_PATH_OPTIONS: Final = (*COPY_NAMES, "sslcrldir", "passfile")
_CONNECTION_VARIABLE_PREFIXES: Final = ("PG", "SSL_CERT_")
_HOME_FILES: Final = (".pgpass", ".postgresql")

_NO_DATABASE_WARNING: Final = (
    "there is no database, so there are no backups and no history: add one with --refresh "
    "--database-url URL"
)
_LOCAL_DATABASE_WARNING: Final = (
    "the database URL names this machine (loopback or a socket), so each node will look for the "
    "database on its own machine: correct it with --refresh --database-url URL"
)


def set_database_url(directory: ClusterDirectory, url: str, *, may_lack_files: bool) -> None:
    """Put the URL, and the files that it names, into every member's folder."""
    try:
        url, copies = adapt_url_for_nodes(url, may_lack_files=may_lack_files)
        used = read_database_url(url).values()
    except ValueError as error:
        raise CommandError(str(error), ExitCode.USAGE) from None
    for member in directory.folders:
        directory.set_variable(member, DATABASE_URL_VARIABLE, url)
        for name in COPY_NAMES.values():
            path = f"{INSTALL_DIRECTORY}/{name}"
            if path not in used and path.encode() not in directory.files[f"{member}/env"]:
                directory.files.pop(f"{member}/{name}", None)
        directory.files |= {f"{member}/{name}": content for name, content in copies.items()}


def migrate_as_member(url: str, folder: Mapping[str, bytes]) -> None:
    """Migrate with the files and variables of a member's folder, instead of this machine's."""
    with _temporary_installation(folder) as (place, variables):

        def relocate(values: Mapping[str, str]) -> dict[str, str]:
            return {k: v.replace(f"{INSTALL_DIRECTORY}/", f"{place}/") for k, v in values.items()}

        parts = read_database_url(url)
        parts |= relocate({name: parts[name] for name in _PATH_OPTIONS if name in parts})
        try:
            # libpq looks for a password, certificates and services in the home directory.
            with _connection_environment(relocate(variables) | {"HOME": place}):
                upgrade_tables(format_database_url(parts))
        except GorillaError as error:
            lines = [str(error).replace(place, INSTALL_DIRECTORY)]
            lines += _describe_missing_files(url, folder) + _describe_unused_settings(variables)
            raise CommandError("\n".join(lines)) from error


def find_database_warnings(
    url: str, folder: Mapping[str, bytes], *, is_untested: bool
) -> list[str]:
    """Return why the nodes may not reach the database; ``is_untested`` is for a new URL."""
    if not url:
        return [_NO_DATABASE_WARNING]
    warnings = _describe_missing_files(url, folder)
    if is_untested:
        with _temporary_installation(folder) as (_, variables):
            warnings += _describe_unused_settings(variables)
    hosts = read_database_url(url).get("host", "").split(",")
    if any(host[:1] in "/@" or Address(host, 0).is_loopback for host in hosts):
        warnings.append(_LOCAL_DATABASE_WARNING)
    return warnings


def _describe_missing_files(url: str, folder: Mapping[str, bytes]) -> list[str]:
    installed = {f"{INSTALL_DIRECTORY}/{name}" for name in folder}
    return [
        f"{option} in the database URL needs a file that is not in the members' folders: put it on "
        "every node, or name a file of this machine with --database-url URL, to have it copied"
        for option, value in read_database_url(url).items()
        if option in {*_PATH_OPTIONS, "service"}
        and not (value in installed or is_system_ca(option, value))
    ]


def _describe_unused_settings(member_variables: Mapping[str, str]) -> list[str]:
    names = sorted(k for k in os.environ if k.startswith("PG") and k not in member_variables)
    home = os.path.expanduser("~")  # noqa: PTH111 - never raises
    names += [f"~/{name}" for name in _HOME_FILES if os.path.lexists(f"{home}/{name}")]
    advice = (
        f"the nodes don't get this machine's {', '.join(names)}: if the database needs any of it, "
        "write that into the URL, for example as passfile=FILE or sslrootcert=FILE"
    )
    return [advice] if names else []


@contextlib.contextmanager
def _temporary_installation(folder: Mapping[str, bytes]) -> Iterator[tuple[str, dict[str, str]]]:
    """Provide a directory with the folder's files, and the variables of its ``env`` for libpq."""
    with tempfile.TemporaryDirectory() as place:
        write_private_files(Path(place), folder)
        yield place, _select_connection_variables(read_env_file(Path(place, "env")))


def _select_connection_variables(variables: Mapping[str, str]) -> dict[str, str]:
    return {k: v for k, v in variables.items() if k.startswith(_CONNECTION_VARIABLE_PREFIXES)}


@contextlib.contextmanager
def _connection_environment(variables: Mapping[str, str]) -> Iterator[None]:
    """Replace the process's connection variables; libpq has no option to ignore them."""
    before = dict(os.environ)
    try:
        for name in _select_connection_variables(before):
            del os.environ[name]
        os.environ.update(variables)
        yield
    finally:
        for name in variables:
            os.environ.pop(name, None)
        os.environ.update(before)
