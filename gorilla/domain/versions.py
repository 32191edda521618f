"""Feature levels: those that this software supports, and the one that the cluster uses.

A *feature level* is a number that grows by one with each release that changes what is replicated: a
command, a field, or a rule for applying an entry. Each node reports the highest level that it
supports; the *cluster version*, part of the replicated state, is the level in use. It only grows,
through an entry from the leader, once every member supports the new level. Until then nothing of a
higher level is written, so any member may run any release that supports the cluster version.
"""

from collections.abc import Mapping
from typing import Final, get_args

from gorilla.domain.codec import FormatError
from gorilla.domain.commands import (
    Batch,
    Command,
    IdempotentCommand,
    SetPolicy,
)

FIRST_LEVEL: Final = 1
"""The feature level of a new cluster, and the default for a state or a node that reports no
level."""

GAP_LIFT_AND_FORCE_ONE_LEVEL: Final = 2
"""From this level on, gaps between grants follow the current policies and can be ended early, and a
single lease of a lock can be force-released."""

BOUNDED_APPLY_LEVEL: Final = 2
"""From this level on, applying one entry takes bounded time, however many items wait or are due."""

SHARED_HISTORY_LEVEL: Final = 2
"""From this level on, any member may write the history, and all members expect that."""

ACCESS_LEVEL: Final = 2
"""From this level on, the state has access tokens, and holders may have an identity."""

IDENTITY_KEYS_LEVEL: Final = 3
"""From this level on, idempotency keys are scoped to the caller's identity."""

FORMER_SECRETS_LEVEL: Final = 3
"""From this level on, an access token retains its former secrets for their grace period, and can be
rotated after it has expired."""

BOUNDED_GAPS_LEVEL: Final = 3
"""From this level on, the number of gaps is limited, and policy changes reach them
incrementally."""

KEY_EXPIRY_LEVEL: Final = 3
"""From this level on, expired idempotency keys are removed incrementally, a few by each entry."""

OWNER_INSTANCES_LEVEL: Final = 3
"""From this level on, requests of one owner can be separate holders (instances), and a policy may
require that."""

WORK_RESULTS_LEVEL: Final = 3
"""From this level on, locks have checkpoints and labels, and a release may report an outcome."""

ANY_LOCK_LEVEL: Final = 3
"""From this level on, a request may take any one of several locks, and declare the locks that its
caller already holds."""

JOBS_LEVEL: Final = 4
"""From this level on, a run-once label may have a period or a schedule, and belongs only to the
first lock of a group. Runs record their duration, and checkpoints their label."""

HOLD_OFF_LEVEL: Final = 4
"""From this level on, an operator can end the pause in grants after a restore early."""

BOUNDED_DEQUEUES_LEVEL: Final = 4
"""From this level on, multi-lock waits that end at the same moment leave their queues over several
entries."""

LATENCY_OPTIMISATIONS_LEVEL: Final = 4
"""From this level on, two latency optimisations apply: the leader holds back claims that arrive
before their turn, and a follower may commit an entry that the leader has synced. Neither changes
the effect of an entry."""

NUMBERED_REQUESTS_LEVEL: Final = 5
"""From this level on, a numbered key replaces the outcome of its slot, and an identity has a share
of the key table."""

KEPT_GROUP_SECRETS_LEVEL: Final = 5
"""From this level on, the extension of a group can leave all of its secrets unchanged."""

START_TERMS_LEVEL: Final = 5
"""From this level on, a schedule records starts that are far from its due times and the
machines that start it, a start can be overdue or out of attempts, and waiting due times run oldest
first."""

FAILURE_TEXTS_LEVEL: Final = 5
"""From this level on, a release can say why its work failed."""

JOB_PAUSES_LEVEL: Final = 5
"""From this level on, a job can be paused."""

JOB_PROVENANCE_LEVEL: Final = 6
"""From this level on, a job records the machines, users and description that its clients state, a
machine can leave a schedule, and no rule takes a registration for a start."""

POLICY_LIMITS_LEVEL: Final = 7
"""From this level on, a policy can set the limit of counted locks, and a policy change ends the
waits that it leaves deadlocked."""

LEAVE_GROUP_LEVEL: Final = 7
"""From this level on, an extension can take a lock out of its group."""

FEATURE_LEVEL: Final = 7
"""The highest level that this software supports."""

COMMAND_LEVELS: Final[Mapping[type[Command], int]] = {
    kind: kind.feature_level for kind in get_args(Command) if kind.feature_level > FIRST_LEVEL
}
"""The level that introduced each command; commands that are not listed are of the first level."""


class ClusterVersionError(FormatError):
    """The cluster uses features that this software doesn't have."""

    def __init__(self, cluster_version: int, level: int) -> None:
        super().__init__(
            f"the cluster version is {cluster_version}, and this release of Gorilla supports"
            f" feature level {level} at most. An upgrade that was finalised can't be rolled back:"
            f" start a release on this node that supports level {cluster_version}; its data"
            " directory is intact (docs/operations/upgrading.md)"
        )
        self.cluster_version = cluster_version


def require_support(cluster_version: int, level: int) -> None:
    """Refuse a cluster version above ``level``.

    Raises:
        ClusterVersionError: The cluster version is higher.

    """
    if cluster_version > level:
        raise ClusterVersionError(cluster_version, level)


def command_level(command: Command, levels: Mapping[type[Command], int] = COMMAND_LEVELS) -> int:
    """Return the lowest cluster version at which ``command`` may be written."""
    inner = command.command if isinstance(command, IdempotentCommand) else command
    if type(inner) is SetPolicy and not inner.policy.has_gap_after_failure:
        return GAP_LIFT_AND_FORCE_ONE_LEVEL
    return levels.get(type(inner), FIRST_LEVEL)


def batch_level(batch: Batch, levels: Mapping[type[Command], int] = COMMAND_LEVELS) -> int:
    """Return the lowest cluster version at which ``batch`` may be written."""
    needed = FIRST_LEVEL
    for _, command in batch.commands:
        kind = type(command)
        # Fast path: almost every command is of the first level, which its type alone shows.
        if kind in levels or kind is IdempotentCommand or kind is SetPolicy:
            needed = max(needed, command_level(command, levels))
    return needed
