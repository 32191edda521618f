"""The shortest timeouts for which holders are promised to be left alone, as the manual states."""

from typing import Final

from gorilla.cli.run.plan import compute_timing

TIMEOUT_S: Final = 10.0
COMMAND_TIMEOUT_S: Final = 30.0
"""For ``gorilla run`` and ``gorilla elect``, which stop their command before the lease ends."""


def compute_sigterm_lead_s(timeout_s: float) -> float:
    """Return how much of a lease is left when its command gets SIGTERM."""
    return timeout_s - compute_timing(timeout_s).sigterm_time_s(timeout_s)
