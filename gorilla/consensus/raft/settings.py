"""Timing and compaction settings of the Raft engine."""

import msgspec

from gorilla.consensus.raft.clock import ITERATION_INTERVAL_S_MAX
from gorilla.consensus.raft.library import RaftTimeouts


class EngineSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Timing (in seconds) and compaction settings of the Raft engine."""

    heartbeat_s: float = 0.1
    election_s_min: float = 0.7
    election_s_max: float = 1.2
    fallback_s: float = 1.0
    """A leader that has not heard from a majority for this long steps down (H43)."""
    compact_entries: int = 20_000
    """Number of entries applied since the last snapshot that triggers a new snapshot."""
    compact_commands: int = 200_000
    """Number of commands applied since the last snapshot that triggers a new snapshot. An entry may
    hold thousands of commands, and a restart applies them again."""
    compact_bytes: int = 64 * 1024 * 1024
    """Log size in bytes, excluding the retained tail, that triggers a new snapshot."""

    iteration_commands: int = 500
    """Approximate number of commands applied per iteration (about 10 ms); the rest wait."""

    @property
    def iteration_interval_s(self) -> float:
        """Maximum time between two engine iterations (seconds)."""
        return min(self.heartbeat_s, ITERATION_INTERVAL_S_MAX)

    @property
    def timing(self) -> RaftTimeouts:
        """The heartbeat interval and timeouts, in the form that PySyncObj needs."""
        return RaftTimeouts(
            self.heartbeat_s, self.election_s_min, self.election_s_max, self.fallback_s
        )
