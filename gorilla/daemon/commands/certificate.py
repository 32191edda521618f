"""``gorillad certificate``, and the arguments that it shares with ``gorillad init``."""

import argparse
import re
import sys
from collections.abc import Sequence
from datetime import datetime
from pathlib import Path
from typing import Final

from gorilla.daemon.commands.arguments import (
    directory_path_type,
    file_path_type,
    make_argparse_type,
    parse_count,
)
from gorilla.daemon.commands.private_files import write_private_files
from gorilla.daemon.failures import CommandError, ExitCode
from gorilla.service.time import SystemClock, wall_time
from gorilla.text.quantities import DAY_S
from gorilla.text.unicode import trim_whitespace
from gorilla.tls.authority import CertificateAuthority
from gorilla.tls.strict import find_strictness_warnings_for_cas
from gorilla.values.addresses import parse_host
from gorilla.values.durations import parse_duration_s
from gorilla.values.expiry import EXPIRY_WARNING_PERIOD
from gorilla.values.lists import split_items
from gorilla.values.pem import read_pem_certificates, read_pem_key
from gorilla.values.secrets import redact_url

DAYS_MAX: Final = 1_000_000
NAME_BYTES_MAX: Final = 64
"""Maximum length of a certificate's common name."""

_NEW_CA_REMEDY: Final = (
    "switch to another CA, as gorillad init --new-ca does "
    "(docs/operations/tls.md#replace-the-certificate-authority)"
)


def declare_command(command: argparse.ArgumentParser) -> None:
    command.add_argument("name", help="the certificate's name; for a node, the member's name")
    command.add_argument("host", nargs="*", help="an IP address or DNS name to include")
    command.add_argument(
        "--days",
        type=make_argparse_type(_parse_days),
        default=825,
        metavar="DAYS",
        help="how long it is valid (default 825)",
    )
    command.add_argument(
        "--directory",
        type=directory_path_type,
        default=Path(),
        metavar="DIR",
        help="where to write NAME.pem and NAME.key (default: here)",
    )
    add_ca_options(command, "the CA's certificates, up to the root", required=True)
    command.set_defaults(run=certificate)


def certificate(arguments: argparse.Namespace) -> int:
    """Issue a certificate, and write it and its key to two new files."""
    name, hosts = _parse_common_name(arguments.name), parse_host_arguments(arguments.host)
    authority = load_authority(arguments.ca_cert, arguments.ca_key)
    directory: Path = arguments.directory
    now = wall_time(SystemClock())
    require_unexpired_ca(authority, now)
    cert, key = authority.issue(name, hosts, now, arguments.days)
    files = {f"{name}.key": key, f"{name}.pem": cert}
    existing = [file for file in files if (directory / file).exists()]
    if existing:
        raise CommandError(f"{directory / existing[0]} exists already: move it away first")
    write_private_files(directory, files, public=[f"{name}.pem"])
    sys.stdout.write(f"{directory / name}.pem and .key are written\n")
    print_ca_warnings(authority.certificates)
    print_ca_expiry_warning(authority.ends_at(now), now)
    return ExitCode.DONE


def add_ca_options(command: argparse.ArgumentParser, text: str, *, required: bool) -> None:
    command.add_argument(
        "--ca-cert", type=file_path_type, required=required, metavar="FILE", help=text
    )
    command.add_argument(
        "--ca-key",
        type=file_path_type,
        required=required,
        metavar="FILE",
        help="the CA's private key",
    )


def print_ca_warnings(authorities: bytes) -> None:
    sys.stdout.flush()  # so that the warnings come last, where they are seen
    sys.stderr.writelines(
        f"warning: {text}\n" for text in find_strictness_warnings_for_cas(authorities)
    )


def print_ca_expiry_warning(ca_ends_at: datetime, now: datetime) -> None:
    if ca_ends_at - now < EXPIRY_WARNING_PERIOD:
        sys.stderr.write(
            f"warning: the CA and all its certificates are valid only until "
            f"{ca_ends_at:%Y-%m-%d %H:%M} UTC: {_NEW_CA_REMEDY}\n"
        )


def require_unexpired_ca(authority: CertificateAuthority, now: datetime) -> None:
    if (ends_at := authority.ends_at(now)) <= now:
        raise CommandError(f"the CA expired on {ends_at:%Y-%m-%d}: {_NEW_CA_REMEDY}")


def _parse_common_name(text: str) -> str:
    name = trim_whitespace(text)
    if "=" in name:
        remedy = "write the name, then a space, then the hosts, like n1 10.0.0.1"
    elif re.search(r"/|\.\w+:[0-9]+\Z", name):
        remedy = "write a name without a / or a port, like n1 or locks.example"
    elif not (name.isprintable() and 0 < len(name.encode()) <= NAME_BYTES_MAX):
        remedy = f"write a name of 1 to {NAME_BYTES_MAX} printable characters; hosts may be longer"
    else:
        return name
    raise CommandError(f"{redact_url(text)!r}: {remedy}", ExitCode.USAGE)


def _parse_days(text: str) -> int:
    """Parse a number of days, or a duration with a unit such as ``90d``."""
    if not re.search("[A-Za-z:]", text):
        return min(parse_count(text), DAYS_MAX)
    days, rest = divmod(parse_duration_s(text), DAY_S)
    if rest or not days:
        raise ValueError("must be whole days, like 90 or 90d")
    return min(int(days), DAYS_MAX)


def parse_host_argument(text: str, *, may_be_pattern: bool) -> str:
    try:
        return parse_host(text, may_be_pattern=may_be_pattern)
    except ValueError as error:
        raise CommandError(f"{redact_url(text)!r}: {error}", ExitCode.USAGE) from error


def parse_host_arguments(texts: Sequence[str]) -> tuple[str, ...]:
    return tuple(parse_host_argument(text, may_be_pattern=True) for text in split_items(*texts))


def load_authority(certificates: Path, key: Path) -> CertificateAuthority:
    found = read_pem_certificates(certificates, skip_malformed=False), read_pem_key(key)
    try:
        return CertificateAuthority.load(*found)
    except ValueError as error:
        raise CommandError(f"{certificates} and {key} can't be used: {error}") from error
