"""Availability: lag never makes a majority of the voters unready at the same time."""

from collections.abc import Iterator

from tests.support.sim.record.history import History


def check(history: History) -> Iterator[str]:
    """Yield every step aside that completes a majority, unless signals were forged in the run."""
    if history.has_forged_signals:
        return
    aside: set[str] = set()
    for verdict in history.lag_verdicts:
        if not verdict.is_lagging:
            aside.discard(verdict.node)
            continue
        aside.add(verdict.node)
        voters_aside = sorted(aside.intersection(verdict.voters))
        if 2 * len(voters_aside) > len(verdict.voters):
            yield f"at {verdict.at:.3f}, {voters_aside} of {len(verdict.voters)} voters report lag"
