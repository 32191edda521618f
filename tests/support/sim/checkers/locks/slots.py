"""A slot executes its numbers in rising order, and refuses nothing else.

From cluster version 5 on, a lower number, or the same number under another key, is superseded for
as long as the slot must be retained after its last use. Any other request is not superseded,
however many numbers it skips, and a retained slot needs no room in a full table. Each identity has
its own slots. A key that was first sent to an earlier cluster version may remain a plain key.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field

from gorilla.domain.commands import IdempotentCommand
from gorilla.domain.outcomes import LimitReached, Outcome, Replayed, Superseded
from gorilla.domain.state.idempotency_keys import REQUEST_DIGEST_BYTES
from gorilla.domain.versions import NUMBERED_REQUESTS_LEVEL
from tests.support.sim.record.history import History

_TABLE_FULL = LimitReached("idempotency_keys_max")


@dataclass(slots=True)
class _Slot:
    """What the log implies about one slot of one identity."""

    key: str = ""
    number: int = 0
    retained_until_ms: int = -1
    executed: dict[str, int] = field(default_factory=dict)
    """The number of every key that may have been executed in the slot."""

    def find_violation(self, key: str, number: int, outcome: Outcome | None, now_ms: int) -> str:
        """Return what is wrong with a request's outcome, or ""."""
        if isinstance(outcome, Superseded):
            if all(one < number for other, one in self.executed.items() if other != key):
                return f"is superseded, although its slot is at {self.number}"
        elif now_ms <= self.retained_until_ms:
            if key != self.key and number <= self.number:
                return f"is not superseded by number {self.number}"
            if outcome == _TABLE_FULL:
                return "finds no room, although its slot is in use"
        return ""


def check(history: History) -> Iterator[str]:
    """Yield every numbered request that is wrongly executed or wrongly refused."""
    slots: dict[tuple[str, bytes], _Slot] = {}
    plain: set[str] = set()
    for entry in history.effects:
        for step in entry.steps:
            command, outcome = step.command, step.outcome
            if not isinstance(command, IdempotentCommand) or ";slot=" not in command.key:
                continue
            key = command.key
            name, _, digits = key.rpartition(";slot=")[2].partition(";seq=")
            slot = slots.setdefault((name, command.fingerprint[REQUEST_DIGEST_BYTES:]), _Slot())
            number, is_superseded = int(digits), isinstance(outcome, Superseded)
            has_slots = entry.cluster_version >= NUMBERED_REQUESTS_LEVEL
            if not has_slots:
                plain.add(key)
            if (key not in plain or is_superseded) and (
                violation := slot.find_violation(key, number, outcome, entry.now_ms)
            ):
                yield f"at {entry.index} number {number} {violation}: {key} has {outcome}"
            if is_superseded or outcome == _TABLE_FULL or not has_slots:
                continue
            if not isinstance(outcome, Replayed):
                slot.executed[key] = number
            if key not in plain:
                slot.key, slot.number = key, number
                slot.retained_until_ms = entry.now_ms + history.key_kept_ms
