"""Checks, before anything is started, that the configured ports are free."""

import socket
from collections.abc import Iterator

from gorilla.config import Address, MemberConfig
from gorilla.daemon.failures import CommandError, ExitCode
from gorilla.values.addresses import ANY_HOST, describe_listen_error


def check_addresses_free(members: list[MemberConfig]) -> None:
    """Check that every address of ``members`` is free, by binding it briefly.

    Raises:
        CommandError: Some addresses can't be bound; the message names each, with its setting.

    """
    problems = [text for member in members for text in _find_bind_problems(member)]
    if problems:
        raise CommandError("\n".join(problems), ExitCode.USAGE)


def is_on_this_machine(member: MemberConfig) -> bool:
    """Return whether the host at which others reach ``member`` is an address of this machine."""
    return _find_bind_error(Address(member.http_address.host, 0)) is None


def _find_bind_problems(member: MemberConfig) -> Iterator[str]:
    for key, address in (("http", member.http_bind), ("peer", member.peer_bind)):
        reason = _find_bind_error(address)
        if reason is None:
            continue
        bound = f"bind_{key}" if getattr(member, f"bind_{key}") else key
        variable = f"GORILLA_MEMBER_{member.name.replace('-', '_')}_{bound}".upper()
        yield (
            f"{address} ({key} of {member.name}) {reason}, or change "
            f"{bound} of member {member.name} (or {variable})"
        )


def _find_bind_error(address: Address) -> str | None:
    """Return why ``address`` can't be bound, with a remedy, or None if it can."""
    is_dual = address.host == ANY_HOST and socket.has_dualstack_ipv6()
    host = "::" if is_dual else address.host.replace(ANY_HOST, "0.0.0.0")  # noqa: S104
    try:
        kinds = socket.getaddrinfo(host, address.port, type=socket.SOCK_STREAM)
        family, kind, protocol, _, target = kinds[0]
        with socket.socket(family, kind, protocol) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if is_dual:
                probe.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
            probe.bind(target)
            # On some systems, bind alone succeeds beside a listener that has set SO_REUSEADDR too.
            probe.listen(1)
    except OSError as error:
        return describe_listen_error(address, error)
    return None
