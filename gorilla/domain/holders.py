"""Holders: an owner name chosen by the caller, combined with its authenticated identity.

With access control, the same owner name from two identities makes two holders, so neither can
reacquire the other's lock. Both parts are joined in one string, with a separator that no name can
contain. The table's rules compare whole holders, and users are shown the owner.

A request that must not reuse its owner's hold adds a third part, its *instance*. In every rule, it
then competes with all other requests of the same owner (docs/adr/0027-instances-of-an-owner.md).
"""

from typing import Final

from gorilla.values.owners import guess_machine, parse_owner_host

HOLDER_PART_SEPARATOR: Final = "\x1f"
"""Separates the parts of a holder. Hot paths test for it before they call :func:`owner_of`."""

INSTANCE_CHARS: Final = 24
"""Length of a holder's instance id, the optional third part."""


def make_holder(owner: str, identity: str, instance: str = "") -> str:
    """Join the parts into a holder; without an identity or an instance, that is just the owner."""
    if instance:
        return HOLDER_PART_SEPARATOR.join((owner, identity, instance))
    return f"{owner}{HOLDER_PART_SEPARATOR}{identity}" if identity else owner


def owner_of(holder: str) -> str:
    return holder.partition(HOLDER_PART_SEPARATOR)[0] if HOLDER_PART_SEPARATOR in holder else holder


def machine_of(holder: str) -> str:
    """Return the machine of a holder, as far as its owner name shows it."""
    return guess_machine(owner_of(holder))


def is_same_host(holder: str, other: str) -> bool:
    """Return whether two holders have default owners of one host; chosen owners may be shared."""
    host = parse_owner_host(owner_of(holder))
    return host is not None and host == parse_owner_host(owner_of(other))


def identity_of(holder: str) -> str:
    """Return the identity of a holder; empty if it has none."""
    return holder.partition(HOLDER_PART_SEPARATOR)[2].partition(HOLDER_PART_SEPARATOR)[0]


def instance_of(holder: str) -> str:
    """Return the instance id of a holder, or an empty string if it has none."""
    return holder.partition(HOLDER_PART_SEPARATOR)[2].partition(HOLDER_PART_SEPARATOR)[2]


def with_instance(holder: str, instance: str) -> str:
    """Return the holder with its instance id replaced; an empty ``instance`` removes it."""
    return make_holder(*split_holder(holder), instance)


def split_holder(holder: str) -> tuple[str, str]:
    """Return the owner and the identity of a holder."""
    owner, _, identity = holder.partition(HOLDER_PART_SEPARATOR)
    return owner, identity.partition(HOLDER_PART_SEPARATOR)[0]


def matches_holder(holder: str, owner: str, identity: str) -> bool:
    """Return whether ``holder`` has this owner and identity; an empty identity matches any."""
    return owner_of(holder) == owner and (not identity or identity_of(holder) in {"", identity})
