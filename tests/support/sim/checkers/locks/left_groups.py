"""A lock that has left its group is never again extended, released or granted with a group."""

from collections.abc import Iterator

from gorilla.domain.commands import RenewAndLeaveGroup
from gorilla.domain.outcomes import GrantedAll, ReleasedAll, Renewed, RenewedAll
from tests.support.sim.record.history import History
from tests.support.sim.record.lock_log import unwrap_command


def check(history: History) -> Iterator[str]:
    """Yield every command for a group that affected a lock which had left."""
    left: set[int] = set()
    for entry in history.effects:
        for step in entry.steps:
            if step.command is None:
                continue
            command, outcome = unwrap_command(step.command), step.outcome
            if isinstance(command, RenewAndLeaveGroup) and isinstance(outcome, Renewed):
                left.add(outcome.lease.fencing_token)
            for token in sorted(left & _group_members(outcome)):
                yield f"at {entry.index} {command} affects {token}, which had left its group"


def _group_members(outcome: object) -> set[int]:
    if isinstance(outcome, GrantedAll | RenewedAll):
        return {lease.fencing_token for lease in outcome.leases}
    return set(outcome.fencing_tokens) if isinstance(outcome, ReleasedAll) else set()
