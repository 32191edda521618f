"""Operators who set and drop policies while other clients queue for the affected locks."""

import math
from typing import TYPE_CHECKING

from typing_extensions import override

from gorilla.domain.commands import Policy, PolicyV7
from tests.support.sim.clients.queueing import LIMIT, Call, QueueingClient, QueueResponse
from tests.support.sim.machine.scheduler import NodeClock
from tests.support.sim.record.history import RequestKind, RequestSpec, Result

if TYPE_CHECKING:
    from tests.support.sim.world import World

PAUSE_S = 0.35
"""Average pause between a response and the next change."""
_RULES: dict[str, tuple[int, int]] = {
    "ttl_ms_max": (250, 1_500),
    "lifetime_ms_max": (400, 2_500),
    "wait_ms_max": (100, 3_000),
    "holders_max": (1, LIMIT + 1),
    "gap_ms": (50, 900),
}
"""The range from which each numeric rule is drawn."""


class PolicyOperator(QueueingClient):
    """An operator who sets policies on overlapping prefixes, and drops them all at the end."""

    def __init__(self, world: "World", name: str, clock: NodeClock) -> None:
        super().__init__(world, name, clock)
        self._ruled: list[str] = []
        """Prefixes for which this operator may have set a policy."""
        self._dropping_from = math.inf
        """From this time on (true seconds), it only drops policies."""

    def rest(self) -> None:
        """Stop setting policies, and start dropping those that may exist."""
        self._dropping_from = self._world.scheduler.now

    def drop_all(self) -> None:
        """Drop the policy of every prefix, ignoring the responses to earlier requests."""
        self._dropping_from, self._ruled = self._world.scheduler.now, self._prefixes()

    @property
    def has_dropped_all(self) -> bool:
        """Whether every policy is confirmed as dropped."""
        return not self._ruled

    def _prefixes(self) -> list[str]:
        resources = self._world.resources
        return ["", resources[0].rstrip("0123456789"), *resources]

    @override
    def _pause(self) -> None:
        self._world.scheduler.after(self._rng.expovariate(1 / PAUSE_S), self._step)

    @override
    def _choose(self) -> RequestSpec:
        if self._world.scheduler.now >= self._dropping_from:
            return RequestSpec(
                RequestKind.DROP, prefix=self._rng.choice(self._ruled or self._prefixes())
            )
        again, self._again = self._again, None
        if again is not None and self._rng.random() < 0.7:
            return again
        if self._aims.random() < 0.25:
            return self._keyed(
                RequestSpec(RequestKind.LIFT, (self._aims.choice(self._world.resources),))
            )
        if self._ruled and self._rng.random() < 0.6:
            return self._keyed(RequestSpec(RequestKind.DROP, prefix=self._rng.choice(self._ruled)))
        policy = self._policy(self._rng.choice(self._prefixes()))
        self._ruled = sorted({*self._ruled, policy.prefix})
        return self._keyed(RequestSpec(RequestKind.RULE, prefix=policy.prefix, policy=policy))

    def _policy(self, prefix: str) -> Policy:
        rng = self._rng
        chosen = rng.sample(sorted(_RULES), rng.choice((0, 1, 1, 2, 3)))
        values = {rule: rng.randint(*_RULES[rule]) for rule in chosen}
        owners: tuple[str, ...] = ()
        if rng.random() < 0.25:
            names = [f"owner-{number}" for number in range(self._world.profile.clients)]
            owners = (*rng.sample(names, len(names) // 2), "own*" if rng.random() < 0.3 else "x*")
        if self._aims.random() < 0.5:
            values["gap_ms"] = -values.get("gap_ms", 0)
        limits = self._world.profile.limits
        if limits and rng.random() < 0.8:
            return PolicyV7(prefix, limit=rng.randint(1, max(limits) + 1))
        return Policy(prefix, **values, owners=owners)

    @override
    def answered(self, call: Call, response: QueueResponse) -> None:
        ask = call.operation
        is_dropped = ask.kind is RequestKind.DROP and response.result in {
            Result.RULED,
            Result.NOT_FOUND,
        }
        is_early = ask.invoked_at < self._dropping_from < math.inf
        if call.is_open and is_dropped and not is_early:
            self._ruled = [one for one in self._ruled if one != ask.spec.prefix]
        super().answered(call, response)
