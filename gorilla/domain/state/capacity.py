"""How many may hold a lock at once.

Every holder and waiter allows a number of holders, itself included: one if it is exclusive, its
limit if it is counted, and the lock's maximum if it is shared. A request is blocked once the
holders and earlier waiters reach the smallest number that they or the request allow.

Counted parties allow different numbers only after a policy's limit has been removed. For example,
with holders that requested 5 and 8, nobody is granted the lock until fewer than 5 hold it.
"""

from collections.abc import Sequence
from operator import attrgetter
from typing import Final

import msgspec

from gorilla.domain.commands import EXCLUSIVE, SHARED
from gorilla.domain.outcomes import Lease

_GET_SLOTS: Final = attrgetter("slots")


class Capacity(msgspec.Struct, frozen=True, gc=False):
    """The bounds on the holders of one lock that don't come from its requests."""

    holders_max: int
    policy_limit: int = 0
    """The limit that replaces those of counted requests, or 0 if the policy sets none."""

    def may_be_lower_than(self, other: "Capacity") -> bool:
        """Return whether a request can allow fewer holders than it does with ``other``."""
        if self.holders_max < other.holders_max:
            return True
        if self.policy_limit and other.policy_limit:
            return self.policy_limit < other.policy_limit
        return self.policy_limit != other.policy_limit

    def allowed_by(self, slots: int) -> int:
        """Return the number of holders that a request with ``slots`` allows."""
        if slots == EXCLUSIVE:
            return 1
        if slots == SHARED:
            return self.holders_max
        return min(self.policy_limit or slots, self.holders_max)

    def allowed_by_holders(self, holders: Sequence[Lease]) -> int:
        """Return the number of holders that all of ``holders`` allow."""
        if not holders:
            return self.holders_max
        slots = holders[0].slots
        if slots == EXCLUSIVE:
            return 1
        # The holders of a lock are all shared, or all counted.
        return self.allowed_by(SHARED if slots == SHARED else min(map(_GET_SLOTS, holders)))
