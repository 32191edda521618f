"""A fault that forges the signals by which nodes compare their speed; safety must not need them."""

import random
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from gorilla.consensus.pace.signals import FIELD

if TYPE_CHECKING:
    from tests.support.sim.world import World

LIE_S = (2.0, 8.0)
INTEGER_ERROR_MAX = 20
"""How wrong an index, a term or a count may be."""


class Forger:
    """Distorts each field of each kind of signal in its own way, consistently for a while."""

    def __init__(self, rng: random.Random) -> None:
        self._seed = rng.random()

    def forge(self, message: dict[str, Any]) -> dict[str, Any]:
        """Return the message with a forged signal, if it has a signal."""
        if FIELD not in message:
            return message
        kind, *fields = message[FIELD]
        return message | {FIELD: [kind, *self._distort(fields, kind)]}

    def _distort(self, value: Any, place: str) -> Any:
        rng = random.Random(f"{self._seed}/{place}")
        match value:
            case list() | tuple():
                return [self._distort(part, f"{place}/{at}") for at, part in enumerate(value)]
            case bool():
                return rng.random() < 0.7
            case int():
                return value + rng.randint(-INTEGER_ERROR_MAX, INTEGER_ERROR_MAX)
            case float():
                return rng.choice((0.0, 0.0, value, value, value + rng.uniform(-5, 5)))
            case None:
                return rng.choice((None, 0.0))
            case _:
                return value


def lie(world: "World", rng: random.Random) -> Iterator[float]:
    """Forge the signals of all nodes for a while."""
    world.forger = forger = Forger(rng)
    world.history.has_forged_signals = True
    yield rng.uniform(*LIE_S)
    if world.forger is forger:
        world.forger = None
