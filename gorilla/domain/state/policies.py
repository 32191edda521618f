"""The policies of locks, by prefix of the name. Only the longest matching prefix applies."""

from collections.abc import Iterable, Iterator
from typing import Final

from gorilla.domain.commands import Policy

NO_POLICY: Final = Policy("")
"""The empty policy, which applies to locks that match no prefix."""


class PolicyIndex:
    """The policies by prefix. A search costs one lookup for each distinct prefix length."""

    def __init__(self, policies: Iterable[Policy] = ()) -> None:
        """Index ``policies``, whose prefixes must be distinct."""
        self.by_prefix = {policy.prefix: policy for policy in policies}
        """The policies by prefix; read-only."""
        self._lengths: list[int] = []
        self.limits_holders = False
        """Whether any policy limits the number of holders."""
        self.forbid_reuse = False
        """Whether any policy forbids an owner to reuse its hold."""
        self._recompute_lengths_and_flags()

    def __len__(self) -> int:
        return len(self.by_prefix)

    def __iter__(self) -> Iterator[Policy]:
        """Yield the policies in order of their prefixes."""
        return (self.by_prefix[prefix] for prefix in sorted(self.by_prefix))

    def get(self, prefix: str) -> Policy | None:
        """Return the policy of exactly this prefix, or None."""
        return self.by_prefix.get(prefix)

    def for_lock(self, lock: str) -> Policy:
        """Return the policy that applies to ``lock``."""
        for length in self._lengths:
            policy = self.by_prefix.get(lock[:length])
            if policy is not None:
                return policy
        return NO_POLICY

    def set(self, policy: Policy) -> None:
        self.by_prefix[policy.prefix] = policy
        self._recompute_lengths_and_flags()

    def drop(self, prefix: str) -> None:
        """Remove the policy of ``prefix``, which must exist."""
        del self.by_prefix[prefix]
        self._recompute_lengths_and_flags()

    def _recompute_lengths_and_flags(self) -> None:
        self._lengths = sorted({len(prefix) for prefix in self.by_prefix}, reverse=True)
        self.limits_holders = any(
            policy.holders_max or policy.limit for policy in self.by_prefix.values()
        )
        self.forbid_reuse = not all(policy.reuse for policy in self.by_prefix.values())


def matches_owner_patterns(owners: tuple[str, ...], owner: str) -> bool:
    """Return whether ``owners`` is empty, or has a name or ``prefix*`` that matches ``owner``."""
    if not owners:
        return True
    return any(
        owner.startswith(pattern[:-1]) if pattern.endswith("*") else owner == pattern
        for pattern in owners
    )


def apply_cap(value: int, cap: int) -> int:
    """Return ``value``, capped at ``cap``; 0 means no cap."""
    return min(value, cap) if cap else value
