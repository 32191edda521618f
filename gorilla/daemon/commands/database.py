"""Access to the configured or embedded database for commands, and ``gorillad migrate``."""

import argparse
import contextlib
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from gorilla.config import ClusterConfig
from gorilla.daemon.commands.ports import is_on_this_machine
from gorilla.daemon.commands.settings import (
    CommandSettings,
    LocalClusterFallback,
    add_config_options,
)
from gorilla.daemon.failures import CommandError, ExitCode

EMBEDDED_DIRECTORY: Final = "postgresql"

NO_DATABASE_MESSAGE: Final = (
    "no database is configured, and `gorillad up` has not created one here: set "
    "GORILLA_DATABASE_URL (or database.url), or start `gorillad up` with a PostgreSQL installed"
)


def embedded_directory(config: ClusterConfig) -> Path:
    """Return the directory of the PostgreSQL that ``gorillad up`` starts."""
    return Path(config.node.data_dir) / EMBEDDED_DIRECTORY


def embedded_location_note(config: ClusterConfig) -> str | None:
    """Return a note on the embedded database's real location, if its directory is a symlink."""
    link = embedded_directory(config)
    if config.database.url or not link.is_symlink():
        return None
    return (
        f"PostgreSQL keeps its data in {link.resolve()}, which its account can access; {link} is a "
        "link to it"
    )


@contextlib.contextmanager
def database_url(
    config: ClusterConfig,
    *,
    may_create: bool = False,
    is_cancelled: Callable[[], bool] = lambda: False,
) -> Iterator[str]:
    """Provide the URL of the database for the duration of the block.

    If none is configured, this is the embedded database. It may be running under ``gorillad up``;
    otherwise it is started for the block.

    Args:
        config: The configuration, which may contain the database's URL.
        may_create: Whether to create an embedded database if there is none yet.
        is_cancelled: Returns whether to give up a start of the embedded database.

    Raises:
        CommandError: There is no database.

    """
    if config.database.url:
        yield config.database.url.reveal()
        return
    # Imported only here: they are slow to load, and a configured database needs neither.
    from gorilla.storage.embedded import EmbeddedPostgres, find_server_url  # noqa: PLC0415
    from gorilla.storage.embedded_programs import EmbeddedPostgresInUseError  # noqa: PLC0415

    directory = embedded_directory(config)
    if not may_create and not (directory / "data").exists():
        raise CommandError(NO_DATABASE_MESSAGE)
    server = EmbeddedPostgres(directory, is_cancelled=is_cancelled)
    try:
        # Try to start the server before looking for one: an orphaned server, whose supervisor
        # was killed, still responds but must be stopped.
        url = server.start()
    except EmbeddedPostgresInUseError:
        running = find_server_url(directory)
        if running is None:
            raise
        url = running
    try:
        yield url
    finally:
        server.stop()


def declare_migrate_command(command: argparse.ArgumentParser) -> None:
    add_config_options(command)
    command.epilog = "The only setting that it needs is GORILLA_DATABASE_URL."
    command.set_defaults(run=migrate)


def migrate(arguments: argparse.Namespace) -> int:
    settings = CommandSettings(arguments, needs_members=False, only_database=True)
    if not settings.config.database.url:
        settings = CommandSettings(
            arguments, needs_members=False, local=LocalClusterFallback.IF_CREATED
        )
        if settings.has_members:
            _require_embedded_database_is_meant(settings)
    settings.warn_about_altered_secrets()
    with database_url(settings.config, may_create=settings.has_members) as url:
        upgrade_tables(url)
    sys.stdout.write("the tables are up to date\n")
    return ExitCode.DONE


def _require_embedded_database_is_meant(settings: CommandSettings) -> None:
    """Refuse a cluster that ``gorillad up`` does not run: its nodes never use that database."""
    if settings.is_installed or not all(map(is_on_this_machine, settings.config.members)):
        raise CommandError(
            "no database is configured, so there is nothing to migrate: set "
            "GORILLA_DATABASE_URL (or database.url), or name the file that has it with --env-file"
        )


def upgrade_tables(url: str) -> None:
    from gorilla.storage.migrating import upgrade  # noqa: PLC0415 - Alembic is slow to load

    upgrade(url)
