"""``gorillad run``: one node in the foreground."""

import argparse
import os
import signal
import sys
import threading

from gorilla.daemon.commands.ports import check_addresses_free
from gorilla.daemon.commands.settings import CommandSettings, add_config_options, add_node_option
from gorilla.daemon.node.tracing import export_otel_variables
from gorilla.logs import set_up_logging


def declare_command(command: argparse.ArgumentParser) -> None:
    add_config_options(command)
    add_node_option(command, "name of the member to run")
    # Used by the supervisor: when it dies, this node's stdin closes and the node stops.
    command.add_argument("--stop-with-stdin", action="store_true", help=argparse.SUPPRESS)
    command.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    _ignore_hangup_without_terminal()
    settings = CommandSettings(arguments)
    member = settings.member(arguments.node)
    set_up_logging(settings.config.log.level, settings.config.log.format, member.name)
    check_addresses_free([member])
    if arguments.stop_with_stdin:
        threading.Thread(target=_stop_with_stdin, name="parent", daemon=True).start()
    export_otel_variables(settings.environment)
    from gorilla.daemon.node.process import run_node  # noqa: PLC0415 - slow, so refuse first

    return run_node(settings.config, member.name, settings.notes)


def _ignore_hangup_without_terminal() -> None:
    """For a service, SIGHUP means "reload", and a node rereads its certificates by itself."""
    try:
        os.close(os.open(os.ctermid(), os.O_RDONLY | os.O_NONBLOCK))
    except OSError:
        signal.signal(signal.SIGHUP, signal.SIG_IGN)


def _stop_with_stdin() -> None:
    """Send SIGTERM to this process when stdin closes, which means that the supervisor died."""
    while os.read(sys.stdin.fileno(), 4096):
        continue
    os.kill(os.getpid(), signal.SIGTERM)
