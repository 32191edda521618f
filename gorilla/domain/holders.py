"""Holders: an owner, as callers name it, and the identity that the cluster has checked.

Where access is controlled, the same owner name from two identities is two holders: neither gets the
other's lock "again". The two parts are one text, with a separator that no name can contain. So
the rules of the table compare holders as a whole, and people are shown the owner.

A request that must not reuse its owner's hold adds a third part, its *instance*. That makes it a
rival of all others with the same owner, in every rule (docs/adr/0027-instances-of-an-owner.md).
"""

from typing import Final

SEPARATOR: Final = "\x1f"
"""What stands between the parts. Busy code looks for it before it calls :func:`owner_of`."""

INSTANCE_CHARS: Final = 24
"""Length of an instance."""


def holder_of(owner: str, identity: str, instance: str = "") -> str:
    """Return the holder with these parts; without an identity and an instance it is the owner."""
    if instance:
        return SEPARATOR.join((owner, identity, instance))
    return f"{owner}{SEPARATOR}{identity}" if identity else owner


def owner_of(holder: str) -> str:
    return holder.partition(SEPARATOR)[0] if SEPARATOR in holder else holder


def identity_of(holder: str) -> str:
    """Return the identity of a holder; empty if it has none."""
    return holder.partition(SEPARATOR)[2].partition(SEPARATOR)[0]


def instance_of(holder: str) -> str:
    """Return the instance of a holder; empty if it has none."""
    return holder.partition(SEPARATOR)[2].partition(SEPARATOR)[2]


def with_instance(holder: str, instance: str) -> str:
    """Return the holder with another instance; an empty one removes it."""
    return holder_of(*parts_of(holder), instance)


def parts_of(holder: str) -> tuple[str, str]:
    owner, _, identity = holder.partition(SEPARATOR)
    return owner, identity.partition(SEPARATOR)[0]


def is_same(holder: str, owner: str, identity: str) -> bool:
    """Return whether ``holder`` may be that owner and identity, as one of them may be unknown."""
    return owner_of(holder) == owner and (not identity or identity_of(holder) in {"", identity})
