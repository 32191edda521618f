"""Parses members from the command line, and edits their tables in ``cluster.toml``."""

import re
import tomllib
from typing import Final

from gorilla.config import Address, MemberConfig
from gorilla.config.sections import NAME_PATTERN
from gorilla.config.values import NAME_FORMAT_HINT
from gorilla.daemon.commands.certificate import parse_host_argument
from gorilla.daemon.failures import CommandError, ExitCode
from gorilla.text.unicode import trim_whitespace
from gorilla.values.addresses import parse_configured_address

HTTP_PORT: Final = 4_000
PEER_PORT: Final = 4_100

CA_FOLDER: Final = "authority"
"""The name of the certificate authority's folder, which is next to the members' folders."""

# A table ends with its last setting: the comments after that belong to the next table.
_MEMBER_TABLE_PATTERN: Final = re.compile(
    r"^[ \t]*\[\[ *member *\]\].*\n(?:(?:[ \t\r]*(?:#.*)?\n)*[ \t]*\w.*\n)+\n?", re.MULTILINE
)


def parse_name_argument(text: str, argument_label: str) -> str:
    name = trim_whitespace(text)
    if not re.fullmatch(NAME_PATTERN, name):
        raise CommandError(f"{argument_label} {text!r}: write {NAME_FORMAT_HINT}", ExitCode.USAGE)
    return name


def parse_member_argument(text: str) -> MemberConfig:
    """Parse ``name=host`` as a member with the default ports."""
    name, equals, written = text.partition("=")
    if not equals or not written:
        raise CommandError(
            f"{text!r}: write each member as name=host, like n1=10.0.0.1", ExitCode.USAGE
        )
    try:
        address = parse_configured_address(written)
    except ValueError:
        host = parse_host_argument(written, may_be_pattern=False)
    else:
        raise CommandError(
            f"{text!r}: leave out the port; write {address.host} (nodes get {HTTP_PORT} and "
            f"{PEER_PORT}, which you can change in cluster.toml)",
            ExitCode.USAGE,
        )
    http, peer = Address(host, HTTP_PORT), Address(host, PEER_PORT)
    if http.is_wildcard:
        raise CommandError(f"{text!r}: write the address that the others reach", ExitCode.USAGE)
    if trim_whitespace(name) == CA_FOLDER:
        raise CommandError(
            f"{text!r}: the CA's folder has this name; choose another", ExitCode.USAGE
        )
    return MemberConfig(
        name=parse_name_argument(name, "the member"), http=str(http), peer=str(peer)
    )


def format_member_table(member: MemberConfig) -> str:
    return f'[[member]]\nname = "{member.name}"\nhttp = "{member.http}"\npeer = "{member.peer}"\n\n'


def edit_members(text: str, add: MemberConfig | None, remove: MemberConfig | None) -> str:
    """Add and/or remove a member's table in TOML text, preserving comments and other settings."""
    text = text.removesuffix("\n") + "\n"
    tables = list(_MEMBER_TABLE_PATTERN.finditer(text))
    if len(tables) != len(tomllib.loads(text).get("member", ())) or not tables:
        raise CommandError("cluster.toml can't be edited: give each member a [[member]] table")
    if add:
        text = text[: tables[-1].end()] + format_member_table(add) + text[tables[-1].end() :]
    for table in tables:
        if remove and tomllib.loads(table[0])["member"][0]["name"] == remove.name:
            return text[: table.start()] + text[table.end() :]
    return text
