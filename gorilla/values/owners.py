"""Reads the machine from an owner's name, for clients and nodes that don't state it."""

import re
from typing import Final

_DEFAULT_OWNER: Final = re.compile(r"(?:js/|[^:]*@)?([^:@/]+):\d+(?:[-/][\w.]+)?")
_OWNER_OF_NAMED_CLIENT: Final = re.compile(r"(.+)/[0-9a-f]{10,}(?:\.\d+)?")


def parse_owner_host(owner: str) -> str | None:
    """Return the host in a default owner, or None if somebody has chosen the name.

    The command line has ``user@host:pid-id``, Python and Go have ``host:pid/id``, and JavaScript
    has ``js/host:pid/id``.
    """
    found = _DEFAULT_OWNER.fullmatch(owner)
    return found[1] if found else None


def guess_machine(owner: str) -> str:
    """Return a default owner's host, a named client's name (``name/id``), or else the owner."""
    found = _DEFAULT_OWNER.fullmatch(owner) or _OWNER_OF_NAMED_CLIENT.fullmatch(owner)
    return found[1] if found else owner
