"""The command line of ``gorillad``."""

import argparse
import importlib.metadata
import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Final, TypeAlias

from typing_extensions import override

from gorilla.daemon.commands.examples import EXAMPLES

DESCRIPTION: Final = "gorillad runs the nodes of Gorilla, a distributed lock service."
EPILOG: Final = """\
Environment variables (GORILLA_...) override the --env-file, which overrides the --config file,
which overrides the defaults. gorillad example-config prints a configuration that explains all
settings.

exit codes: 0 success, 1 the command failed, 2 the command line or the configuration is wrong,
70 (run) the node stopped itself to avoid breaking a guarantee, 71 (run) the node was removed from
its cluster
"""

UP_EPILOG: Final = """\
Without a configuration, it runs three nodes on the ports 4000 to 4002, with their data in .gorilla.
If no PostgreSQL is configured or installed, they run without snapshots and history. SIGUSR1 starts
the nodes that have ended again.
"""

DRILL_S_MAX: Final = 86_400.0
DRILL_EPILOG: Final = """\
It changes nothing in the database and in the real cluster, and removes the scratch cluster at the
end. It needs no more of the configuration than GORILLA_DATABASE_URL.

exit codes, besides those of gorillad: 10 the database can't be used, 11 there is no snapshot,
12 it is damaged, 13 a later release stored it, 14 it is too old, 15 the restored cluster does not
work or differs from it, 16 too little room on this machine, 17 the time was up
"""


class _Help(argparse.RawDescriptionHelpFormatter):
    """Keeps each command and its description on one line."""

    def __init__(self, prog: str) -> None:
        super().__init__(prog)
        self._action_max_length = 20  # argparse ignores the indentation of commands


class _Version(argparse.Action):
    """Prints the version, which is looked up only when needed."""

    @override
    def __call__(self, parser: argparse.ArgumentParser, *_: object) -> None:
        sys.stdout.write(f"{version_line()}\n")
        parser.exit()


def version_line() -> str:
    """Return the output of ``gorillad --version``."""
    return f"gorillad {importlib.metadata.version('gorilla-lock')}"


def parser() -> argparse.ArgumentParser:
    """Return the parser of the whole command line.

    Among the parsed arguments, ``command`` names the command. ``incomplete`` is the parser that
    still expects a command, or None.
    """
    top = argparse.ArgumentParser(
        prog="gorillad",
        description=DESCRIPTION,
        epilog=EPILOG,
        formatter_class=_Help,
    )
    top.add_argument("--version", nargs=0, action=_Version, help="print the version")
    top.set_defaults(incomplete=top)
    commands = top.add_subparsers(title="commands", dest="command", metavar="COMMAND")
    _add_nodes(commands)
    _add_init(commands)
    _add_checks(commands)
    _add_snapshots(commands)
    _add_restore(commands)
    _add_begin_anew(commands)
    _add_token(commands)
    return top


Commands: TypeAlias = "argparse._SubParsersAction[argparse.ArgumentParser]"  # noqa: SLF001 - argparse has no other name


def _add_nodes(commands: Commands) -> None:
    run = _command(commands, "run", "run one node until SIGTERM or Ctrl-C")
    _add_node(run)
    # For the supervisor: its end of our stdin closes when it dies, and this node then stops.
    run.add_argument("--stop-with-stdin", action="store_true", help=argparse.SUPPRESS)
    up = _command(
        commands,
        "up",
        "run all nodes on this machine, with a PostgreSQL if none is configured",
    )
    up.epilog = UP_EPILOG


def _add_init(commands: Commands) -> None:
    text = "write all files for a new cluster: configuration, certificates, secret, first token"
    init = _plain(commands, "init", text)
    init.add_argument(
        "member",
        nargs="+",
        metavar="NAME=HOST",
        help="a node and the address of its machine, like n1=10.0.0.1; three or five of them",
    )
    init.add_argument("--name", default="gorilla", help="name of the cluster (default gorilla)")
    init.add_argument(
        "--directory",
        type=Path,
        default=None,
        metavar="DIR",
        help="a new directory for the files (default gorilla-NAME)",
    )
    init.add_argument(
        "--host",
        action="append",
        default=[],
        metavar="NAME",
        help="another name for the certificates, such as the load balancer's; repeat it",
    )
    text = (
        "certificates of your own authority, up to the root, to use instead of a new one; without "
        "--ca-key, requests are written for it to sign"
    )
    _add_authority(init, text, required=False)
    text = "issue a certificate for a node or a client with a private authority"
    certificate = _plain(commands, "certificate", text)
    certificate.add_argument("name", help="its name; for a node that of the member")
    certificate.add_argument("host", nargs="*", help="an address or name at which it is reached")
    certificate.add_argument(
        "--days", type=_count, default=825, metavar="N", help="how long it is valid (default 825)"
    )
    certificate.add_argument(
        "--directory",
        type=Path,
        default=Path(),
        metavar="DIR",
        help="where to write NAME.pem and NAME.key (default: here)",
    )
    _add_authority(certificate, "certificates of the authority, up to the root", required=True)


def _add_authority(command: argparse.ArgumentParser, text: str, *, required: bool) -> None:
    command.add_argument("--ca-cert", type=Path, required=required, metavar="FILE", help=text)
    command.add_argument(
        "--ca-key", type=Path, required=required, metavar="FILE", help="its private key"
    )


def _add_checks(commands: Commands) -> None:
    example = _plain(commands, "example-config", "print an example configuration")
    example.add_argument(
        "what",
        nargs="?",
        choices=EXAMPLES,
        default="cluster",
        metavar="WHAT",
        help="cluster (default): the TOML file of a cluster; env: the same settings as variables; "
        "service: the systemd unit; haproxy, nginx: the configuration of a load balancer; alerts: "
        "rules for Prometheus; dashboard: for Grafana",
    )
    text = "check the configuration without starting a node, and show non-default settings"
    check = _command(commands, "check-config", text)
    check.add_argument(
        "-o",
        "--output",
        choices=("text", "json"),
        default="text",
        help="text (the default) or json",
    )
    doctor = _command(commands, "doctor", "examine a data directory without changing it")
    _add_node(doctor, text="member whose data directory is examined (default $GORILLA_NODE)")
    doctor.add_argument(
        "directory",
        type=Path,
        nargs="?",
        default=None,
        metavar="DIRECTORY",
        help="data directory to examine, instead of that of a member",
    )
    _command(commands, "migrate", "bring the tables of the database up to date")
    _plain(commands, "version", "print the version")


def _add_snapshots(commands: Commands) -> None:
    text = "list, take, verify and try snapshots in PostgreSQL"
    group = _plain(commands, "snapshots", text)
    group.set_defaults(incomplete=group)
    actions = group.add_subparsers(title="actions", dest="action", metavar="ACTION")
    listing = _command(actions, "list", "list the snapshots, newest first")
    listing.add_argument(
        "--limit",
        type=_count,
        default=20,
        metavar="N",
        help="maximum number of snapshots to list (default 20)",
    )
    take = _command(actions, "take", "ask a running node to store a snapshot now")
    _add_node(take, required=False, text="node to ask (default: the first that answers)")
    verify = _command(actions, "verify", "read a snapshot and verify its digest")
    verify.add_argument(
        "snapshot", type=_snapshot, metavar="ID", help="number of the snapshot, or latest"
    )
    _add_cluster(verify)
    _add_drill(actions)


def _add_drill(actions: Commands) -> None:
    text = "restore a snapshot into a scratch cluster on this machine, and compare it"
    drill = _command(actions, "drill", text)
    drill.formatter_class = argparse.RawDescriptionHelpFormatter
    drill.epilog = DRILL_EPILOG
    drill.add_argument(
        "snapshot",
        type=_snapshot,
        nargs="?",
        default="latest",
        metavar="ID",
        help="number of the snapshot, or latest (default)",
    )
    _add_cluster(drill)
    drill.add_argument(
        "--max-age",
        type=_seconds,
        default=None,
        metavar="SECONDS",
        help="fail if the snapshot is older, unless the cluster says that no lock was granted "
        "since; default: 24 hours for the latest, no limit for one that you name",
    )
    drill.add_argument(
        "--nodes",
        type=int,
        choices=(1, 3, 5),
        default=3,
        metavar="N",
        help="number of scratch nodes: 1, 3 (default) or 5",
    )
    drill.add_argument(
        "--scratch",
        type=Path,
        default=None,
        metavar="DIR",
        help="where the scratch cluster keeps its data until the end (default: the directory for "
        "temporary files)",
    )
    drill.add_argument(
        "--timeout",
        type=_time_limit,
        default=1800.0,
        metavar="SECONDS",
        help="give up after this time (default 30 minutes)",
    )
    drill.add_argument(
        "-o",
        "--output",
        choices=("text", "json"),
        default="text",
        help="text (the default) or json",
    )


def _add_restore(commands: Commands) -> None:
    restore = _command(
        commands, "restore", "prepare an empty node to form a new cluster from a snapshot"
    )
    _add_node(restore, text="node to prepare: the first member (default $GORILLA_NODE)")
    restore.add_argument(
        "--snapshot",
        type=_snapshot,
        default="latest",
        metavar="ID",
        help="number of the snapshot, or latest (default)",
    )
    _add_cluster(restore)
    restore.add_argument(
        "--hold",
        type=_seconds,
        default=None,
        metavar="SECONDS",
        help="grant no new locks for this long after the start; default: the longest timeout of a "
        "lock that may have been granted after the snapshot (locks.max_timeout_s)",
    )
    restore.add_argument("--yes", action="store_true", help="do not ask for confirmation")


def _add_begin_anew(commands: Commands) -> None:
    text = "let empty nodes form a cluster without the locks of the one that was lost"
    anew = _command(commands, "begin-anew", text)
    _add_node(anew, text="node to prepare: the first member (default $GORILLA_NODE)")
    anew.add_argument(
        "--hold",
        type=_seconds,
        default=None,
        metavar="SECONDS",
        help="grant no locks for this long after the start; 0 if no earlier holder is at work; "
        "default: the longest timeout of a lock (locks.max_timeout_s)",
    )
    anew.add_argument("--yes", action="store_true", help="do not ask for confirmation")


def _add_cluster(command: argparse.ArgumentParser) -> None:
    command.add_argument(
        "--cluster",
        default=None,
        metavar="ID|NAME",
        help="the cluster whose latest snapshot is meant (default: the one of cluster.name)",
    )


def _add_token(commands: Commands) -> None:
    group = _plain(commands, "token", "create the first access token of a cluster")
    group.set_defaults(incomplete=group)
    actions = group.add_subparsers(title="actions", dest="action", metavar="ACTION")
    text = "create a token that may do everything, on the machine of a running member"
    create = _command(actions, "bootstrap", text)
    _add_node(create, text="the member that runs on this machine (default $GORILLA_NODE)")
    create.add_argument(
        "--name", default="operator", metavar="NAME", help="its name (default operator)"
    )
    create.add_argument(
        "--replace",
        action="store_true",
        help="replace the token of this name, which is lost: the old one is refused at once",
    )


def _plain(commands: Commands, name: str, text: str) -> argparse.ArgumentParser:
    made = commands.add_parser(name, help=text, description=_sentence(text))
    made.set_defaults(incomplete=None)
    return made


def _command(commands: Commands, name: str, text: str) -> argparse.ArgumentParser:
    made = _plain(commands, name, text)
    made.add_argument(
        "--config",
        type=Path,
        default=_from_environment("GORILLA_CONFIG", Path),
        metavar="FILE",
        help="TOML configuration file (default $GORILLA_CONFIG, otherwise cluster.toml)",
    )
    made.add_argument(
        "--env-file",
        type=Path,
        default=None,
        metavar="FILE",
        help="file with NAME=value lines, which are read like environment variables",
    )
    return made


def _add_node(
    command: argparse.ArgumentParser,
    *,
    required: bool = True,
    text: str = "name of the member to run (default $GORILLA_NODE)",
) -> None:
    default = os.environ.get("GORILLA_NODE", "").strip() or None
    command.add_argument("--node", default=default if required else None, metavar="NAME", help=text)


def _from_environment(name: str, kind: Callable[[str], Path]) -> Path | None:
    value = os.environ.get(name, "").strip()
    return kind(value) if value else None


def _sentence(text: str) -> str:
    return f"{text[0].upper()}{text[1:]}."


def _count(text: str) -> int:
    value = int(text)
    if value < 1:
        raise argparse.ArgumentTypeError("must be 1 or more")
    return value


def _seconds(text: str) -> float:
    from gorilla.client.lengths import seconds_of  # noqa: PLC0415 - loads the client

    try:
        return seconds_of(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def _time_limit(text: str) -> float:
    seconds = _seconds(text)
    if not 0 < seconds <= DRILL_S_MAX:
        raise argparse.ArgumentTypeError("must be more than 0, and at most a day")
    return seconds


def _snapshot(text: str) -> int | str:
    if text == "latest":
        return text
    try:
        return _count(text)
    except ValueError:
        raise argparse.ArgumentTypeError("must be a number or latest") from None
