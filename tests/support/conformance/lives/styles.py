"""What a seed draws from. Each life uses only a part of it, so that rare combinations recur."""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from math import inf
from random import Random
from typing import Any, TypeVar

from tests.support.conformance.proxy import Calls, Fault
from tests.support.conformance.table import KINDS

T = TypeVar("T")

STEPS = {
    "hold": 8,
    "hold_at_once": 1,
    "end": 6,
    "end_at_once": 1,
    "settle": 3,
    "wait": 1,
    "save": 2,
    "release": 1,
    "interrupt": 1,
    "close_client": 0.5,
    "new_client": 1,
    "clone": 2,
    "disturb": 1,
    "heal": 1,
    "deliver_late": 12,
    "forget_connections": 0.5,
    "occupy": 1,
    "vacate": 2,
    "force": 0.5,
}
"""The usual weight of each step, which is a method of ``life.Life``."""
ESSENTIAL_STEPS = {"hold", "end", "settle", "deliver_late", "vacate"}
BUSY_STEPS = {
    "hold": 2,
    "hold_at_once": 8,
    "end": 2,
    "end_at_once": 5,
    "interrupt": 3,
    "new_client": 0,
}
"""The weights in a busy life, whose programs share one client and mostly act in the same turn."""
BUSY_PROGRAMS = 6

HOLDS = ("single", "shared", "counted", "group", "any")
OWNERS = ("default", "default", "named", "named", "named without reuse")
PHASES = ("acquire", "extension", "save", "release")
ACTIONS = {
    "swallow request": 2, "swallow in silence": 2, "delay request": 1, "no quorum": 1,
    "lose response": 2, "slow response": 2, "delay response": 1, "504": 1,
}  # fmt: skip
"""The weight of each fault of the proxy. A swallowed request may still arrive, much later."""
LEASES_S = (3, 9, 20, 30)
WAITS_S = (0, 2, 15)
IMPATIENT = {"GORILLA_DEADLINE": "2", "GORILLA_ATTEMPT": "1", "GORILLA_WAIT_SLICE": "1"}


def _some(random: Random, values: Sequence[T]) -> list[T]:
    """Return at least one of the values, and often only one."""
    return random.sample(values, min(random.randint(1, len(values)) for _ in range(2)))


def _draw_action(random: Random) -> str:
    return random.choices(list(ACTIONS), list(ACTIONS.values()))[0]


@dataclass
class Lossy(Fault):
    """Strikes calls by chance, whatever their phase. A call's retries share its fate."""

    rate: float = 0
    random: Random = field(default_factory=Random, repr=False)
    fates: dict[str, bool] = field(default_factory=dict, repr=False)

    def strikes(self, calls: Calls) -> bool:
        is_unlucky = self.random.random() < self.rate
        if key := calls[0].key:  # a batch has the luck of its first call
            is_unlucky = self.fates.setdefault(key, is_unlucky)
        return is_unlucky and super().strikes(calls)


@dataclass(frozen=True)
class Style:
    programs: int
    locks: int
    lease_s: float
    variables: dict[str, str]
    """The settings of the clients."""
    weights: dict[str, float]
    holds: list[str]
    owners: list[str]
    waits_s: list[float]
    session_rate: float
    label_rate: float
    restart_rate: float
    """How often a hold gets a new client, as in a script that is started again and again."""
    is_lossy: bool
    """Whether the network loses requests and delays responses by chance, instead of by phase."""
    actions: dict[str, str]
    """The usual fault of each phase."""
    is_busy: bool = False

    @classmethod
    def draw(cls, random: Random) -> "Style":
        return cls(
            programs=random.choice((1, 2, 4)),
            locks=random.randint(1, 3),
            lease_s=random.choice(LEASES_S),
            variables=random.choice(({}, IMPATIENT)),
            weights={
                step: weight * (1 if step in ESSENTIAL_STEPS else random.choice((0, 1, 1, 3)))
                for step, weight in STEPS.items()
            },
            holds=_some(random, HOLDS),
            owners=_some(random, OWNERS),
            waits_s=_some(random, WAITS_S),
            session_rate=random.choice((0, 0, 0, 0.3, 0.8)),
            label_rate=random.choice((0, 0, 0.5)),
            restart_rate=random.choice((0, 0.3, 0.8)),
            is_lossy=random.random() < 0.5,
            actions={phase: _draw_action(random) for phase in PHASES},
        )

    def busy(self) -> "Style":
        """Return the style with many concurrent calls, most of which fit into a batch."""
        return replace(
            self,
            is_busy=True,
            programs=BUSY_PROGRAMS,
            locks=BUSY_PROGRAMS,
            weights=self.weights | BUSY_STEPS,
            holds=[*self.holds, *["single"] * len(self.holds)],
            owners=[*self.owners, *["default"] * len(self.owners)],
            waits_s=[*self.waits_s, *[0] * 4 * len(self.waits_s)],
            restart_rate=0,
        )

    def draw_hold(self, random: Random, locks: Sequence[str], own_name: str) -> dict[str, Any]:
        """Return the fields of a ``hold`` command.

        Programs that allow reuse have different names: otherwise they would share holds on purpose.
        """
        kind = random.choice(self.holds)
        fields = {"take": "one", "wait": random.choice(self.waits_s)} | KINDS[kind]
        count = 1 if fields["take"] == "one" else min(2, len(locks))
        fields["resources"] = sorted(random.sample(locks, count))
        fields |= {
            "default": {},
            "named": {"owner": own_name},
            "named without reuse": {"owner": "worker", "reuse": False},
        }[random.choice(self.owners)]
        if random.random() < self.session_rate:
            fields |= {"session": self.lease_s, "keep_session": random.random() < 0.7}
        else:
            fields["timeout"] = self.lease_s
        if random.random() < self.label_rate and kind in {"single", "group"}:
            fields["label"] = f"import-{fields['resources'][0][-1]}{random.randrange(4)}"
        return fields

    def draw_faults(self, random: Random) -> list[Fault]:
        """Return faults that strike a few requests, or go on until they are healed."""
        delay_s = round(random.uniform(0.2, 1) * min(self.lease_s, 7), 1)
        if self.is_lossy:
            chance = Random(random.random())
            return [
                Lossy(action, delay_s=delay_s, rate=random.choice((0.25, 0.5)), random=chance)
                for action in ("swallow in silence", "slow response")
            ]
        return [
            Fault(
                self.actions[phase] if random.random() < 0.8 else _draw_action(random),
                phase,
                random.choice((1, 3, inf, inf)),
                is_selective=True,
                delay_s=delay_s,
            )
            for phase in random.sample(PHASES, random.randint(1, len(PHASES)))
        ]
