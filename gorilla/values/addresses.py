"""Parses hosts, and addresses in the form ``host:port``."""

import contextlib
import errno
import ipaddress
import os
import re
import socket
from typing import Final, NamedTuple

from typing_extensions import override

from gorilla.text.unicode import trim_whitespace

PORT_MAX: Final = 65_535
HOST_CHARS_MAX: Final = 253
"""The longest host name that DNS allows."""

ANY_HOST: Final = "*"
"""Every address of the machine, IPv4 and IPv6; ``0.0.0.0`` and ``::`` each mean only one family."""

_INVALID_IPV4_MESSAGE: Final = "an IPv4 address consists of four numbers from 0 to 255"
_INVALID_HOST_MESSAGE: Final = (
    "this is not a valid host name; write letters, digits and - with dots between"
)


class Address(NamedTuple):
    """A network address: a host and a port."""

    host: str
    port: int

    @override
    def __str__(self) -> str:
        """Format the address as ``host:port``, with an IPv6 host in brackets."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port}"

    @property
    def bind_address(self) -> "Address":
        """The address to bind, with an IPv4-mapped IPv6 host converted to plain IPv4."""
        number = _parse_ip(self.host)
        return self if number is None or ":" not in self.host else Address(str(number), self.port)

    @property
    def is_loopback(self) -> bool:
        """Whether only this machine can reach the address."""
        if self.host == "localhost":
            return True
        number = _parse_ip(self.host)
        return number is not None and number.is_loopback

    @property
    def is_wildcard(self) -> bool:
        """Whether the host means "every address of this machine", which clients can't use."""
        number = _parse_ip(self.host)
        return self.host == ANY_HOST or (number is not None and number.is_unspecified)


def listening_host(host: str) -> str:
    """Return the host argument for ``create_server``, where "" means every address family."""
    return "" if host == ANY_HOST else host


def describe_listen_error(address: Address, error: OSError) -> str:
    """Explain why ``address`` can't be bound and how to fix it; the text follows the address."""
    if isinstance(error, socket.gaierror):
        return (
            f"can't be resolved: {address.host} is unknown on this machine; correct the name, use "
            "an IP address"
        )
    match error.errno:
        case errno.EADDRINUSE:
            finder = f"ss -ltnp 'sport = :{address.port}'"
            return f"is already in use: stop the program that listens there ({finder})"
        case errno.EADDRNOTAVAIL | None:  # asyncio in Python 3.13 sets no errno for this
            return "does not belong to this machine: set a bind_ address that does"
        case errno.EACCES | errno.EPERM:
            return "can't be used by this user: choose a port above 1023"
        case number:
            return f"can't be listened on ({os.strerror(number)}): fix that"


def parse_address(text: str) -> Address:
    """Parse ``host:port`` or ``[ipv6]:port``.

    Raises:
        ValueError: The text has another form; the message says what is missing.

    """
    host, colon, port = text.rpartition(":")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        raise ValueError("write an IPv6 address in brackets, like [::1]:4000")
    if not colon or not host:
        raise ValueError("expected host:port, like 127.0.0.1:4000")
    if not port.isascii() or not port.isdigit() or not 1 <= int(port) <= PORT_MAX:
        raise ValueError(f"the port must be a number from 1 to {PORT_MAX}")
    return Address(host, int(port))


def parse_configured_address(text: str) -> Address:
    """Parse a configured address, rejecting forms that other programs may misread.

    Raises:
        ValueError: As :func:`parse_address`, or the host is invalid; the message has the remedy.

    """
    text = trim_whitespace(text)
    _reject_url_or_whitespace(text, "host:port")
    address = parse_address(text)
    if address.host == ANY_HOST:
        return address
    if ":" not in address.host:
        _check_host(address.host)
    elif _parse_ip(address.host) is None:
        raise ValueError("the brackets must contain an IPv6 address")
    return address


def is_same_address(first: str, second: str) -> bool:
    """Return whether two strings denote the same ``host:port``, without a DNS lookup."""
    try:
        one, other = parse_address(first), parse_address(second)
    except ValueError:
        return first == second
    return one.port == other.port and bool(canonical_hosts(one.host) & canonical_hosts(other.host))


def canonical_hosts(host: str) -> frozenset[str]:
    """Return a host's normalised forms for comparison; ``localhost`` gives both loopback IPs."""
    name = host.lower().removesuffix(".")
    if name == "localhost":
        return frozenset({"127.0.0.1", "::1"})
    with contextlib.suppress(OSError, ValueError):
        name = name.encode("idna").decode()
        name = socket.inet_ntoa(socket.inet_aton(name))  # 127.1 is 127.0.0.1
    return frozenset({str(_parse_ip(name) or name)})


def parse_host(raw_host: str, *, may_be_pattern: bool = False) -> str:
    """Parse a host without a port; return the form that a client compares with a certificate.

    Args:
        raw_host: A name or an IP address.
        may_be_pattern: Whether the host may begin with the wildcard ``*.``.

    Raises:
        ValueError: The host is invalid; the message has the remedy.

    """
    text = trim_whitespace(raw_host)
    _reject_url_or_whitespace(text, "only the name or the IP address")
    if _parse_ip(inner := text.removeprefix("[").removesuffix("]")) is not None:
        return inner
    if found := re.fullmatch(r"(\[.*\]|[^:]+):[0-9]+", text):
        raise ValueError(f"leave out the port; write {found[1]}")
    star = "*." if may_be_pattern and text.startswith("*.") else ""
    host = text.removeprefix(star).removesuffix(".")
    _check_host(host)
    if host.replace(".", "").isdigit() and _parse_ip(host) is None:
        raise ValueError(_INVALID_IPV4_MESSAGE)
    return star + host.encode("idna").decode()


def _reject_url_or_whitespace(text: str, expected_form: str) -> None:
    if scheme := re.match(r"[A-Za-z][A-Za-z0-9+.-]*://", text):
        raise ValueError(f"leave out {scheme[0]}; write {expected_form}")
    if "/" in text:
        raise ValueError(f"leave out the / and everything after it; write {expected_form}")
    if re.search(r"\s", text):
        raise ValueError(f"must not contain a space; write {expected_form}")


def _check_host(host: str) -> None:
    if re.fullmatch(r"[0-9]+(\.[0-9]+)*", host):
        plain = ".".join(str(int(part)) for part in host.split("."))
        if plain != host:
            # Systems read a number with a leading zero as octal: 10.0.0.011 is 10.0.0.9.
            raise ValueError(f"a number with a leading zero is read as octal; write {plain}")
        try:
            socket.inet_aton(host)
        except OSError:
            raise ValueError(_INVALID_IPV4_MESSAGE) from None
        return
    try:
        host.encode("idna")
    except UnicodeError:
        raise ValueError(_INVALID_HOST_MESSAGE) from None
    if len(host) > HOST_CHARS_MAX or not re.fullmatch(r"[\w.-]+", host):
        raise ValueError(_INVALID_HOST_MESSAGE)


def _parse_ip(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        number = ipaddress.ip_address(host)
    except ValueError:
        return None  # a host name
    return getattr(number, "ipv4_mapped", None) or number
