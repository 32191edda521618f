"""Rewrites a database URL that depends on files of the operator's machine, for the nodes."""

import configparser
import os
import re
from collections.abc import Mapping
from typing import Final
from urllib.parse import quote, urlencode

from gorilla.config.database_url import read_database_url
from gorilla.daemon.commands.init.directory import INSTALL_DIRECTORY
from gorilla.values.files import FileError, parse_secret_path, read_small_file, read_text_file

COPY_NAMES: Final = {
    "sslrootcert": "database-ca.pem",
    "sslcert": "database-client.pem",
    "sslkey": "database-client.key",
    "sslcrl": "database-crl.pem",
}
"""For each option that names a file, the name of its copy in the members' folders."""

_DEFAULT_PORT: Final = "5432"
_PASSWORD_FIELD: Final = r"((?:\\.|[^\\:])*)"  # noqa: S105 - a pattern
_PASSWORD_LINE: Final = re.compile(":".join([_PASSWORD_FIELD] * 5))


def adapt_url_for_nodes(url: str, *, may_lack_files: bool) -> tuple[str, dict[str, bytes]]:
    """Return the URL for the members' ``env``, and the files to add to their folders.

    Service and password files are not copied, because they have the credentials of other databases
    too, and libpq ignores a password file that a group can read. The URL gets their entry instead.

    Args:
        url: The URL as it works on this machine.
        may_lack_files: Whether to keep the path of a missing file, which the nodes may have.

    Raises:
        ValueError: The URL is invalid, or a file that it names can't be used.

    """
    # Percent-encode quotes, spaces, $, # and \, so that systemd and --env-file read them alike.
    url = quote(url, safe="%/:@?&=,+[]", errors="surrogateescape")
    given = read_database_url(url)
    parts, files = dict(given), {}
    for option in ("service", "passfile", *COPY_NAMES):
        value = parts.get(option, "")
        if not value or is_system_ca(option, value) or value.startswith(f"{INSTALL_DIRECTORY}/"):
            continue
        try:
            if option == "service":
                parts = _read_service(value) | parts
                del parts[option]
            elif option == "passfile":
                parts["password"] = parts.get("password") or _find_password(value, parts)
                del parts[option]
            else:
                files[COPY_NAMES[option]] = read_small_file(parse_secret_path(value))
                parts[option] = f"{INSTALL_DIRECTORY}/{COPY_NAMES[option]}"
        except ValueError as error:
            if not (may_lack_files and isinstance(error, FileError) and error.is_missing):
                raise ValueError(f"{option} in the database URL: {error}") from None
    return url if parts == given else format_database_url(parts), files


def is_system_ca(option: str, value: str) -> bool:
    return (option, value) == ("sslrootcert", "system")


def format_database_url(parts: Mapping[str, str]) -> str:
    """Return the URL that :func:`read_database_url` reads as ``parts``."""
    options = dict(parts)
    user, password, name = (
        quote(options.pop(key, ""), safe="") for key in ("user", "password", "dbname")
    )
    login = f"{user}:{password}@" if password else f"{user}@" if user else ""
    place = ""
    if re.fullmatch(r"[\w.-]+", options.get("host", ""), re.ASCII):
        place = ":".join(options.pop(key) for key in ("host", "port") if key in options)
    query = urlencode(options, safe="/,", quote_via=quote)
    return f"postgresql://{login}{place}/{name}?{query}".removesuffix("?")


def _read_service(name: str) -> dict[str, str]:
    file = os.environ.get("PGSERVICEFILE") or os.path.expanduser("~/.pg_service.conf")  # noqa: PTH111 - never raises
    services = configparser.ConfigParser(
        delimiters="=", interpolation=None, strict=False, default_section=""
    )
    try:
        services.read_string(re.sub(r"(?m)^[ \t]+", "", read_text_file(file)))
        return dict(services[name])
    except (configparser.Error, KeyError):
        # The parser's message quotes a line, which may have a password.
        raise ValueError(
            f"{file} is invalid or lacks this service: write the settings into the URL"
        ) from None


def _find_password(file: str, parts: Mapping[str, str]) -> str:
    """Return the password that a file in the format of ``.pgpass`` has for all hosts of a URL."""
    lines = map(_PASSWORD_LINE.match, read_text_file(parse_secret_path(file)).split("\n"))
    entries = [[re.sub(r"\\(.)", r"\1", one) for one in line.groups()] for line in lines if line]
    hosts = (parts.get("host") or parts.get("hostaddr", "")).split(",")
    ports = parts.get("port", "").split(",")
    passwords = set()
    for host, port in zip(hosts, ports * len(hosts), strict=False):
        wanted = (host or "localhost", port or _DEFAULT_PORT, parts["dbname"], parts.get("user"))
        matching = (
            password
            for *fields, password in entries
            if all(field in {"*", value} for field, value in zip(fields, wanted, strict=True))
        )
        passwords.add(next(matching, ""))
    if len(passwords) > 1 or "" in passwords:
        raise ValueError(
            f"{file} has no password for this user and database, or not the same for all hosts: "
            "write the password into the URL"
        )
    return passwords.pop()
