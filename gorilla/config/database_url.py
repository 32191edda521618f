"""Parses PostgreSQL URLs as libpq does, including the variants that hosting providers use.

No error message includes anything that may be part of a password, even an unescaped one.
"""

import re
from collections.abc import Mapping
from typing import Final
from urllib.parse import unquote

from gorilla.values.addresses import PORT_MAX

EXAMPLE_URL: Final = "postgresql://user:password@host:5432/gorilla"

_HOST_WITH_PORT: Final = re.compile(r"([\w.-]+):(\d+)")

_LIBPQ_OPTION_NAMES: Final = """
application_name channel_binding client_encoding connect_timeout dbname
fallback_application_name gssdelegation gssencmode gsslib host hostaddr keepalives
keepalives_count keepalives_idle keepalives_interval krbsrvname load_balance_hosts
max_protocol_version min_protocol_version oauth_client_id oauth_client_secret oauth_issuer
oauth_scope options passfile password port require_auth requirepeer scram_client_key
scram_server_key service ssl_max_protocol_version ssl_min_protocol_version sslcert sslcertmode
sslcompression sslcrl sslcrldir sslkey sslkeylogfile sslmode sslnegotiation sslpassword
sslrootcert sslsni target_session_attrs tcp_user_timeout user
"""
LIBPQ_OPTIONS: Final = frozenset(_LIBPQ_OPTION_NAMES.split())
"""The connection options that libpq accepts after the ``?``."""

SECRET_OPTIONS: Final = (
    "password",
    "sslpassword",
    "passfile",
    "scram_client_key",
    "scram_server_key",
    "oauth_client_secret",
)

OPTION_CHOICES: Final = {
    "sslmode": ("disable", "allow", "prefer", "require", "verify-ca", "verify-full"),
    "sslnegotiation": ("postgres", "direct"),
    "sslcertmode": ("disable", "allow", "require"),
    "channel_binding": ("disable", "prefer", "require"),
    "gssencmode": ("disable", "prefer", "require"),
    "load_balance_hosts": ("disable", "random"),
    "target_session_attrs": (
        "any",
        "read-write",
        "read-only",
        "primary",
        "standby",
        "prefer-standby",
    ),
}
"""Options that have only a few valid values."""

_INTEGER_PATTERN: Final = r"\s*[+-]?\d+\s*"
_NUMERIC_OPTIONS: Final = {
    "connect_timeout": r"\s*[+-]?\d+(\.\d*)?\s*",  # the driver drops the fraction
    "keepalives": _INTEGER_PATTERN,
    "keepalives_idle": _INTEGER_PATTERN,
    "keepalives_interval": _INTEGER_PATTERN,
    "keepalives_count": _INTEGER_PATTERN,
    "tcp_user_timeout": _INTEGER_PATTERN,
}

_SCHEME_PATTERN: Final = re.compile(r"postgres(?:ql)?(?:\+\w+)?://", re.IGNORECASE)
_HOST: Final = r"(?:\[[^\]/?@]+\]|[^\[\]:,/?@]*)(?::\d*)?"
_URL_TAIL_PATTERN: Final = (
    rf"(?P<hosts>{_HOST}(?:,{_HOST})*)(?:/(?P<dbname>[^?@]*))?(?:\?(?P<options>.*))?"
)
_URL_PATTERNS: Final = (
    re.compile(
        rf"(?:(?P<user>[^:/?@]*)(?::(?P<password>[^/?@]*))?@)?{_URL_TAIL_PATTERN}", re.DOTALL
    ),
    # This form accepts credentials that are not properly escaped, if they are unambiguous.
    re.compile(rf"(?P<user>[^:/]*)(?::(?P<password>[^@]*))?@{_URL_TAIL_PATTERN}", re.DOTALL),
)
_STRICT_SSLMODE: Final = "verify-full"

_UNPARSABLE_MESSAGE: Final = (
    f"the database URL can't be read: write {EXAMPLE_URL}, with @ : / ? # % in the password"
    " as %40 %3A %2F %3F %23 %25"
)


def read_database_url(text: str) -> dict[str, str]:
    """Return the parts of a URL by libpq's names (``host``, ``user``, ``sslmode``, …).

    Several hosts are joined with commas in ``host``, and their ports in ``port``.

    Raises:
        ValueError: The URL is invalid; the message says how to fix it.

    """
    text = text.strip()
    scheme = _SCHEME_PATTERN.match(text)
    if scheme is None:
        raise ValueError(f"the database URL is not a PostgreSQL URL: write {EXAMPLE_URL}")
    for form in _URL_PATTERNS:
        found = form.fullmatch(text, scheme.end())
        options = None if found is None else _parse_options(found["options"] or "")
        if found is not None and options is not None:
            break
    else:
        raise ValueError(_UNPARSABLE_MESSAGE)
    parts = {name: unquote(found[name] or "") for name in ("user", "password", "dbname")}
    parts |= _parse_hosts(found["hosts"], options)
    parts |= {name: values[-1] for name, values in options.items() if name not in ("host", "port")}
    return _validate_parts({name: value for name, value in parts.items() if value})


def _parse_options(text: str) -> dict[str, list[str]] | None:
    """Parse a URL's query options; return None if they may be part of an unescaped password."""
    options: dict[str, list[str]] = {}
    for item in text.split("&"):
        name, _, value = item.partition("=")
        if (name, value) == ("ssl", "true"):  # JDBC's form; libpq reads it too
            name, value = "sslmode", "require"
        if name == "options":
            value = value.replace("+", " ")  # as in HTML forms; in a password, a plus is a plus
        if item and name not in LIBPQ_OPTIONS:
            if "@" in text:
                return None
            # The name may be the rest of a password that was not escaped.
            which = "" if options.keys() & set(SECRET_OPTIONS) else f" {name!r}"
            raise ValueError(
                f"the database URL has an option{which} after the ? that PostgreSQL does not know: "
                "remove it"
            )
        if value:
            options.setdefault(name, []).append(unquote(value))
    return options


def _parse_hosts(text: str, options: Mapping[str, list[str]]) -> dict[str, str]:
    """Return ``host`` and ``port``; the options override the authority of the URL."""
    hosts, ports = _split_authority(text)
    if "host" in options:
        hosts, ports = ",".join(options["host"]).split(","), ports[-1:]
        if "port" not in options and any(map(_HOST_WITH_PORT.fullmatch, hosts)):
            hosts, ports = _split_ports_from_hosts(hosts)
    if "port" in options:
        ports = ",".join(options["port"]).split(",")
    if len(ports) == 1:
        ports *= len(hosts)
    if len(ports) != len(hosts):
        raise ValueError("the database URL needs as many ports as hosts: write host:port,host:port")
    if not all(port == "" or (port.isdecimal() and 0 < int(port) <= PORT_MAX) for port in ports):
        raise ValueError("the database URL has an invalid port: the default of PostgreSQL is 5432")
    return {"host": ",".join(hosts), "port": ",".join(ports) if any(ports) else ""}


def _split_authority(text: str) -> tuple[list[str], list[str]]:
    """Return the hosts and the ports of ``a:5432,[::1]:5433,b``; a missing port is empty."""
    places = [place.rpartition("]") for place in text.split(",")]
    hosts = [unquote(inner[1:] if end else rest.partition(":")[0]) for inner, end, rest in places]
    ports = [rest.partition(":")[2] for _, _, rest in places]
    return hosts, ports


def _split_ports_from_hosts(values: list[str]) -> tuple[list[str], list[str]]:
    """Return the hosts and the ports of SQLAlchemy's form, ``?host=a:5432&host=b:5433``."""
    hosts, ports = [], []
    for value in values:
        match = _HOST_WITH_PORT.fullmatch(value)
        hosts.append(match[1] if match else value)
        ports.append(match[2] if match else "")
    return hosts, ports


def _validate_parts(parts: dict[str, str]) -> dict[str, str]:
    """Refuse values that libpq would refuse at every connection."""
    if any("\0" in value for value in parts.values()):
        raise ValueError(_UNPARSABLE_MESSAGE)
    if "dbname" not in parts:
        raise ValueError(f"the database URL does not name a database: write {EXAMPLE_URL}")
    for name, choices in OPTION_CHOICES.items():
        if parts.get(name, choices[0]) not in choices:
            raise ValueError(
                f"the database URL has an invalid value for {name}: write one of "
                f"{', '.join(choices)}"
            )
    for name, form in _NUMERIC_OPTIONS.items():
        if not re.fullmatch(form, parts.get(name, "0"), re.ASCII):
            raise ValueError(f"the database URL needs a number for {name}: write {name}=10")
    if (
        parts.get("sslrootcert") == "system"
        and parts.get("sslmode", _STRICT_SSLMODE) != _STRICT_SSLMODE
    ):
        raise ValueError(
            "the database URL has sslrootcert=system, which works only with sslmode=verify-full"
        )
    return parts
