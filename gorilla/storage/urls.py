"""Database URLs for SQLAlchemy, and their form in messages (never with a password)."""

import ssl
from pathlib import Path
from typing import Final
from urllib.parse import unquote

from sqlalchemy import URL

from gorilla.config.database_url import SECRETS, read_database_url
from gorilla.service.snapshots.keeper import StorageUnavailableError

AUTHORITIES: Final = (
    "/etc/ssl/certs/ca-certificates.crt",  # Debian, Alpine
    "/etc/pki/tls/certs/ca-bundle.crt",  # Fedora, Red Hat
    "/etc/ssl/ca-bundle.pem",  # SUSE
    "/etc/ssl/cert.pem",  # macOS, BSD
)
"""Files in which systems keep the certificates of trusted authorities."""


def parse(text: str) -> URL:
    """Parse a PostgreSQL URL with any of the usual schemes; psycopg is always the driver.

    Raises:
        StorageUnavailableError: The URL can't be read. The message repeats nothing of it, since
            any part may belong to a password that was not escaped.

    """
    try:
        said = read_database_url(text)
    except ValueError as error:
        raise StorageUnavailableError(str(error)) from None
    if said.get("sslrootcert") == "system":
        said |= {"sslrootcert": _authorities(), "sslmode": "verify-full"}
    user, password, database = (said.pop(name, None) for name in ("user", "password", "dbname"))
    return URL.create(
        "postgresql+psycopg", username=user, password=password, database=database, query=said
    )


def shown(url: URL) -> str:
    """Return the target of a URL for messages: user, hosts, ports and database."""
    hosts = str(url.query.get("host") or "localhost").split(",")
    ports = str(url.query.get("port") or "").split(",")
    ports += [""] * (len(hosts) - len(ports))
    places = [f"{host}:{port}" if port else host for host, port in zip(hosts, ports, strict=True)]
    user = f"{url.username}@" if url.username else ""
    return f"{user}{','.join(places)}/{url.database}"


def scrubbed(text: str, url: URL) -> str:
    """Remove every form of the URL's secrets from a text of the driver."""
    hidden = [url.query.get(option) for option in SECRETS]
    hidden.append(str(url.password) if url.password else None)
    for secret in hidden:
        if isinstance(secret, str) and secret:
            text = text.replace(secret, "***").replace(unquote(secret), "***")
    return text


def _authorities() -> str:
    """Return the system's certificate authorities, which the libpq of psycopg's wheel lacks."""
    known = (ssl.get_default_verify_paths().cafile, *AUTHORITIES)
    return next((path for path in known if path and Path(path).is_file()), "system")
