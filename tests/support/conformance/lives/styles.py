"""What a seed draws from. Each life uses only a part of it, so that rare combinations recur."""

from collections.abc import Sequence
from dataclasses import dataclass
from random import Random
from typing import Any, TypeVar

from tests.support.conformance.proxy import Fault
from tests.support.conformance.table import KINDS

T = TypeVar("T")

STEPS = {
    "hold": 8,
    "hold_at_once": 1,
    "end": 6,
    "settle": 3,
    "wait": 1,
    "save": 2,
    "release": 1,
    "interrupt": 1,
    "close_client": 1,
    "new_client": 2,
    "clone": 2,
    "disturb": 3,
    "heal": 2,
    "deliver_late": 4,
    "forget_connections": 1,
    "occupy": 1,
    "vacate": 2,
    "force": 0.5,
}
"""The usual weight of each step, which is a method of ``life.Life``."""
ESSENTIAL_STEPS = {"hold", "end", "settle", "heal", "vacate"}

HOLDS = ("single", "shared", "counted", "group", "any")
OWNERS = ("default", "named", "named without reuse")
PHASES = ("acquire", "extension", "save", "release")
ACTIONS = (
    "swallow request", "delay request", "no quorum",
    "lose response", "slow response", "delay response", "504",
)  # fmt: skip
LEASES_S = (3, 8, 20)
WAITS_S = (0, 2, 15)
IMPATIENT = {"GORILLA_DEADLINE": "2", "GORILLA_ATTEMPT": "1", "GORILLA_WAIT_SLICE": "1"}


def _some(random: Random, values: Sequence[T]) -> list[T]:
    """Return at least one of the values, and often only one."""
    return random.sample(values, min(random.randint(1, len(values)) for _ in range(2)))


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
    actions: dict[str, list[str]]
    """The faults of each phase."""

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
            session_rate=random.choice((0, 0, 0.3, 1)),
            label_rate=random.choice((0, 0, 0.5)),
            actions={phase: _some(random, ACTIONS) for phase in PHASES},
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
        """Return faults for some phases, which strike once, or until they are healed."""
        count = random.choice((1, float("inf"), float("inf")))
        return [
            Fault(
                random.choice(self.actions[phase]),
                phase,
                random.choice((1, count, count)),
                is_selective=True,
                delay_s=round(random.uniform(0, min(self.lease_s, 8)), 1),
            )
            for phase in random.sample(PHASES, random.randint(1, len(PHASES)))
        ]
