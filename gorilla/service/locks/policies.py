"""The policy service: operators' rules for locks, by the beginning of their names."""

import msgspec

from gorilla.domain.commands import DropPolicy, NoReusePolicy, Policy, SetNoReusePolicy, SetPolicy
from gorilla.domain.outcomes import Done, Full, NotFound, Replayed
from gorilla.service.locks.names import prefix_fault_of, prefix_known_as, stored_name
from gorilla.service.locks.repairs import KeyRefusal
from gorilla.service.replication.keys import Key
from gorilla.service.replication.moments import ReadPoints
from gorilla.service.replication.submission import Submitter


class PolicyList(msgspec.Struct, frozen=True):
    """The policies at one moment, in order of their prefixes."""

    policies: tuple[Policy, ...]
    age_ms: int | None = None
    """For a stale read, the approximate age of the state; None for a linearizable one."""


class PolicyService:
    """The operations on policies: set, drop and list. Raises as the lock service does."""

    def __init__(self, commands: Submitter, moments: ReadPoints) -> None:
        """Submit through ``commands``; read at the points that ``moments`` confirms."""
        self._commands = commands
        self._moments = moments
        self._replica = commands.replica

    def prefix(self, prefix: str) -> str:
        """Return the stored spelling of ``prefix`` if a policy has it, or else its NFC form."""
        return prefix_known_as(self._replica.table, prefix)

    def prefix_fault(self, prefix: str) -> str | None:
        """Return why a new policy can't have ``prefix``, or None."""
        is_known = any(policy.prefix == prefix for policy in self._replica.table.policies)
        return None if is_known else prefix_fault_of(prefix)

    async def set(
        self, policy: Policy, *, key: Key | None = None
    ) -> Done | Full | Replayed | KeyRefusal:
        """Set the policy of the locks under ``policy.prefix``; present leases stay as they are."""
        command = (
            SetNoReusePolicy(policy) if isinstance(policy, NoReusePolicy) else SetPolicy(policy)
        )
        outcome = await self._commands.submit_if_known(command, key)
        assert isinstance(outcome, Done | Replayed | KeyRefusal)
        return outcome

    async def drop(
        self, prefix: str, *, key: Key | None = None
    ) -> Done | NotFound | Replayed | KeyRefusal:
        """Remove the policy of exactly this prefix."""
        outcome = await self._commands.submit_if_known(DropPolicy(prefix), key)
        assert isinstance(outcome, Done | NotFound | Replayed | KeyRefusal)
        return outcome

    async def list(self, *, lock: str | None = None, stale: bool = False) -> PolicyList:
        """Return all policies, or the one that applies to ``lock`` (an empty list if none does)."""
        _, age_ms = await self._moments.moment(stale=stale)
        table = self._replica.table
        found = table.policies
        if lock is not None:
            ruling = table.policy_of(stored_name(table, lock))
            found = [policy for policy in found if policy is ruling]
        return PolicyList(tuple(found), age_ms)
