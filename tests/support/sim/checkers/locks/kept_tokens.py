"""An extension with ``keepToken`` changes no token: neither a lock's nor a group member's."""

from collections.abc import Iterator

from gorilla.domain.commands import Renew, RenewAll
from gorilla.domain.outcomes import Renewed, RenewedAll
from tests.support.sim.record.history import History, Result
from tests.support.sim.record.lock_log import new_leases, unwrap_command


def check(history: History) -> Iterator[str]:
    """Yield every token that was replaced although it was to be kept."""
    secrets: dict[int, str] = {}
    for entry in history.effects:
        for step in entry.steps:
            leases = new_leases(step)
            if isinstance(step.outcome, Renewed | RenewedAll):
                assert step.command is not None
                command, outcome = unwrap_command(step.command), step.outcome
                assert isinstance(command, Renew | RenewAll)
                leases = (outcome.lease,) if isinstance(outcome, Renewed) else outcome.leases
                for lease in leases if command.new_secret == command.secret else ():
                    if lease.secret != (before := secrets.get(lease.fencing_token)):
                        yield f"at {entry.index} token {before} becomes {lease.secret}"
            secrets |= {lease.fencing_token: lease.secret for lease in leases}
    for ask in history.asks:
        # A member's token begins with that of its group.
        is_kept = all(token.startswith(ask.spec.token) for token in ask.tokens)
        if ask.spec.keeps_token and ask.result is Result.RENEWED and not is_kept:
            yield f"token {ask.spec.token} becomes {ask.tokens}: {ask}"
