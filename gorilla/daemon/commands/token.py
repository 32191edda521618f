"""``gorillad token bootstrap``: creates the first access token, on a member's machine."""

import argparse
import asyncio
import sys
from typing import Final

import msgspec

from gorilla.daemon.commands.local_client import (
    LocalClient,
    NodeUnreachableError,
    RequestRefusedError,
)
from gorilla.daemon.commands.settings import (
    CommandSettings,
    LocalClusterFallback,
    add_config_options,
    add_node_option,
)
from gorilla.daemon.failures import CommandError, ExitCode
from gorilla.daemon.node.local_operator import load_key

_TOKENS_PATH: Final = "/api/v1/access/tokens"
_ALL_PERMISSIONS: Final = [{"may": ["look", "lock", "break", "operate"]}]


class _CreatedToken(msgspec.Struct, frozen=True):
    token: str


def declare_command(command: argparse.ArgumentParser) -> None:
    add_config_options(command)
    add_node_option(command, "the member that runs on this machine")
    command.add_argument(
        "--name", default="operator", metavar="NAME", help="name of the token (default operator)"
    )
    command.add_argument(
        "--replace",
        action="store_true",
        help="replace the token of this name, which is lost: the old one is refused at once",
    )
    command.set_defaults(run=bootstrap)


def bootstrap(arguments: argparse.Namespace) -> int:
    """Create a token with all permissions, and print only the token on stdout."""
    settings = CommandSettings(arguments, local=LocalClusterFallback.IF_CREATED)
    member = settings.member(arguments.node)
    directory = settings.config.data_dir(member.name)
    try:
        key = load_key(directory)
    except OSError as error:
        raise CommandError(
            f"{error.filename} can't be read ({error.strerror}): run this command as the user that"
            " runs gorillad, for example with sudo -u"
        ) from error
    if key is None:
        raise CommandError(
            f"no node has run with the data directory {directory}: start {member.name} on this"
            " machine first, or run this command where it runs"
        )
    client = LocalClient(settings.config, member)
    try:
        created = asyncio.run(
            _create_or_rotate_token(client, arguments.name, replace=arguments.replace)
        )
    except NodeUnreachableError as error:
        raise CommandError(f"{member.name} does not run on this machine: {error}") from error
    sys.stderr.write(
        f"gorillad: {arguments.name!r} may do everything. This is its token; it is not shown"
        " again:\n"
    )
    sys.stdout.write(f"{created.token}\n")
    return ExitCode.DONE


async def _create_or_rotate_token(
    client: LocalClient, name: str, *, replace: bool
) -> _CreatedToken:
    try:
        body = {"name": name, "grants": _ALL_PERMISSIONS}
        return await client.request("POST", _TOKENS_PATH, _CreatedToken, body)
    except RequestRefusedError as error:
        if error.problem != "token_exists":
            raise
        if not replace:
            raise CommandError(
                f"there is a token {name!r} already. If it is lost, replace it with --replace: the"
                " old one is then refused at once. Or create another one with --name."
            ) from error
    return await client.request(
        "POST", f"{_TOKENS_PATH}/{name}/rotate", _CreatedToken, {"overlap": 0}
    )
