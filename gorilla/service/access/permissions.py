"""The permissions of an identity: which rights it has to which locks."""

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from gorilla.domain.access import AccessGrant, Right
from gorilla.domain.state.policies import matches
from gorilla.wire.names import composed

ALL_RIGHTS: Final = Right.LOOK | Right.LOCK | Right.BREAK | Right.OPERATE


class _Rule(msgspec.Struct, frozen=True):
    prefixes: tuple[str, ...]
    owners: tuple[str, ...]


class Permissions:
    """The sum of some grants. Every other right includes the right to look at the same locks."""

    __slots__ = ("_rules", "grants")

    def __init__(self, grants: Iterable[AccessGrant]) -> None:
        """Take the grants; without any, nothing is allowed."""
        self.grants = tuple(grants)
        self._rules = {
            right: tuple(
                _Rule(tuple(map(composed, grant.prefixes)), grant.owners)
                for grant in self.grants
                if grant.rights & right or (right is Right.LOOK and grant.rights)
            )
            for right in Right
        }

    def has(self, right: Right) -> bool:
        """Return whether it has ``right`` to any lock."""
        return bool(self._rules[right])

    def may(self, right: Right, lock: str, owner: str | None = None) -> bool:
        """Return whether it has ``right`` to ``lock``, as ``owner`` if one is given.

        ``lock`` may also be a prefix: then the answer is for all locks under it.
        """
        lock = composed(lock)
        for rule in self._rules[right]:
            if lock.startswith(rule.prefixes) and (owner is None or matches(rule.owners, owner)):
                return True
        return False

    def may_be(self, right: Right, owner: str) -> bool:
        """Return whether it has ``right`` to any lock as ``owner``."""
        return any(matches(rule.owners, owner) for rule in self._rules[right])

    def owners(self, right: Right, lock: str | None) -> tuple[str, ...]:
        """Return the owners as which it has ``right`` to ``lock``, or to any lock (None)."""
        rules = self._rules[right]
        if lock is not None:
            rules = tuple(rule for rule in rules if composed(lock).startswith(rule.prefixes))
        return tuple(dict.fromkeys(owner for rule in rules for owner in rule.owners))

    def prefixes(self, right: Right) -> tuple[str, ...]:
        """Return the prefixes to which it has ``right``, in order; none contains another."""
        found: list[str] = []
        for prefix in sorted({each for rule in self._rules[right] for each in rule.prefixes}):
            if not found or not prefix.startswith(found[-1]):
                found.append(prefix)
        return tuple(found)

    def cover(self, grants: Iterable[AccessGrant]) -> bool:
        """Return whether it allows everything that ``grants`` allow, so that it may pass them on.

        Each prefix must be allowed by one grant, for all of the owners.
        """
        return self.missing(grants) is None

    def oversee(self, grants: Sequence[AccessGrant]) -> bool:
        """Return whether it may see and revoke a token with ``grants``.

        That takes ``operate`` for their locks. Whoever could have given them may, too.
        """
        return self.cover(as_operate(grants)) or self.cover(grants)

    def missing(self, grants: Iterable[AccessGrant]) -> tuple[Right, str, tuple[str, ...]] | None:
        """Return the highest right that it lacks of a grant, with the prefix and the owners."""
        for grant in grants:
            for right in reversed(Right):
                for prefix in grant.prefixes if grant.rights & right else ():
                    if not any(_covers(mine, grant, prefix, right) for mine in self.grants):
                        return right, prefix, grant.owners
        return None


def as_operate(grants: Iterable[AccessGrant]) -> tuple[AccessGrant, ...]:
    """Return grants of ``operate`` for the same locks and owners."""
    return tuple(AccessGrant(Right.OPERATE, one.prefixes, one.owners) for one in grants)


def _covers(mine: AccessGrant, asked: AccessGrant, prefix: str, right: Right) -> bool:
    has_right = bool(mine.rights & right) or (right is Right.LOOK and bool(mine.rights))
    if not has_right or not composed(prefix).startswith(tuple(map(composed, mine.prefixes))):
        return False
    if not mine.owners:
        return True
    # A pattern is covered by one that its own text begins with.
    return bool(asked.owners) and all(matches(mine.owners, owner) for owner in asked.owners)


def within(prefixes: Iterable[str], seen: Sequence[str] | None) -> list[str]:
    """Return the prefixes of the names that begin with one of ``prefixes`` and one of ``seen``.

    They are in order. None stands for all names.
    """
    if seen is None:
        return list(prefixes)
    found: list[str] = []
    for prefix in prefixes:
        if prefix.startswith(tuple(seen)):
            found.append(prefix)
        else:
            found += [each for each in seen if each.startswith(prefix)]
    return sorted(set(found))


EVERYTHING: Final = Permissions([AccessGrant(ALL_RIGHTS, ("",))])
NOTHING: Final = Permissions([])
