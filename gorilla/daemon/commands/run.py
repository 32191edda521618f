"""The commands of ``gorillad``. Rooms that are slow to load are imported on use."""

import argparse
import asyncio
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

from gorilla.daemon.commands.arguments import version_line
from gorilla.daemon.commands.check_config import check_config
from gorilla.daemon.commands.children import gorillad
from gorilla.daemon.commands.database import database_url
from gorilla.daemon.commands.examples import example_config
from gorilla.daemon.commands.ports import check_addresses_free
from gorilla.daemon.commands.restore import begin_anew, restore
from gorilla.daemon.commands.settings import Local, Settings
from gorilla.daemon.commands.snapshots import snapshots
from gorilla.daemon.commands.up import Supervisor
from gorilla.daemon.failures import Exit
from gorilla.daemon.node.tracing import take_over

BUILT_IN: Final = (
    "built in, three nodes on this machine (to change it: gorillad example-config > cluster.toml)"
)


def run(arguments: argparse.Namespace) -> int:
    """Run one node in the foreground and return its exit code."""
    settings = Settings(arguments)
    member = settings.member(arguments.node)
    from gorilla.observability import set_up_logging  # noqa: PLC0415 - loads the metrics

    set_up_logging(settings.config.log.level, settings.config.log.format, member.name)
    check_addresses_free([member])
    if arguments.stop_with_stdin:
        threading.Thread(target=_stop_with_stdin, name="parent", daemon=True).start()
    take_over(settings.environment)
    from gorilla.daemon.node.process import run_node  # noqa: PLC0415 - the whole server

    return run_node(settings.config, member.name, settings.notes)


def _stop_with_stdin() -> None:
    """Stop as at SIGTERM when stdin is closed: the supervisor has died."""
    while os.read(sys.stdin.fileno(), 4096):
        continue
    os.kill(os.getpid(), signal.SIGTERM)


def up(arguments: argparse.Namespace) -> int:
    """Run all nodes on this machine under one supervisor."""
    settings = Settings(arguments, local=Local.ALWAYS)
    _note(settings.altered)
    same = settings.for_children()

    def node_command(name: str) -> list[str]:
        return gorillad("run", *same, "--node", name, "--stop-with-stdin")

    supervisor = Supervisor(settings.config, settings.environment, node_command, _upgrade)
    source = BUILT_IN if settings.is_local else settings.path or "the environment"
    supervisor.say(f"configuration: {source}")
    supervisor.say(f"data: {Path(settings.config.node.data_dir).absolute()}")
    return asyncio.run(supervisor.run())


def doctor(arguments: argparse.Namespace) -> int:
    """Examine a data directory without changing it."""
    from gorilla.daemon.commands.doctor import doctor as examine  # noqa: PLC0415 - loads the journal

    return examine(arguments)


def migrate(arguments: argparse.Namespace) -> int:
    """Bring the tables of the database up to date."""
    settings = Settings(arguments, local=Local.IF_CREATED)
    _note(settings.altered)
    with database_url(settings.config, make=True) as url:
        _upgrade(url)
    _say("the tables are up to date")
    return Exit.DONE


def _note(notes: Iterable[str]) -> None:
    for note in notes:
        sys.stderr.write(f"gorillad: note: {note}\n")


def _upgrade(url: str) -> None:
    from gorilla.storage.migrating import upgrade  # noqa: PLC0415 - Alembic

    upgrade(url)


def token(arguments: argparse.Namespace) -> int:
    """Create the first access token."""
    from gorilla.daemon.commands.token import bootstrap  # noqa: PLC0415 - loads the HTTP client

    return bootstrap(arguments)


def init(arguments: argparse.Namespace) -> int:
    """Write the files of a new cluster."""
    from gorilla.daemon.commands.init import init as write  # noqa: PLC0415 - loads cryptography

    return write(arguments)


def certificate(arguments: argparse.Namespace) -> int:
    """Issue a certificate with a private authority."""
    from gorilla.daemon.commands.init import certificate as issue  # noqa: PLC0415 - loads cryptography

    return issue(arguments)


def version(_: argparse.Namespace) -> int:
    """Print the version."""
    _say(version_line())
    return Exit.DONE


def _say(line: str) -> None:
    sys.stdout.write(f"{line}\n")


COMMANDS: Final[dict[str, Callable[[argparse.Namespace], int]]] = {
    "run": run,
    "up": up,
    "example-config": example_config,
    "check-config": check_config,
    "doctor": doctor,
    "migrate": migrate,
    "snapshots": snapshots,
    "restore": restore,
    "begin-anew": begin_anew,
    "token": token,
    "init": init,
    "certificate": certificate,
    "version": version,
}
