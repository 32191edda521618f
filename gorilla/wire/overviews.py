"""The answers about all held locks at once: an overview, and what a search finds."""

from typing import Annotated

from msgspec import UNSET, Meta, UnsetType

from gorilla.wire.bodies import (
    ConcernBody,
    HeldLockBody,
    Milliseconds,
    QueueBody,
    Resource,
    Timestamp,
    WireBody,
)
from gorilla.wire.events import ExpiredEventBody, ForcedEventBody, ReleasedEventBody
from gorilla.wire.jobs import JobBody, JobSummaryBody

Mishaps = tuple[ForcedEventBody | ExpiredEventBody | ReleasedEventBody, ...]


class PrefixCountBody(WireBody, frozen=True, kw_only=True):
    """The number of held locks whose names begin alike."""

    prefix: Annotated[
        str, Meta(min_length=1, description="The beginning of a name, usually up to a `/` or `:`.")
    ]
    locks: Annotated[int, Meta(ge=1)]


class OverviewBody(WireBody, frozen=True, kw_only=True):
    """The held locks in figures, and the most remarkable of them."""

    locks: Annotated[int, Meta(ge=0, description="The number of held locks.")]
    holds: Annotated[
        int,
        Meta(ge=0, description="The number of their holders; shared locks may have several each."),
    ]
    waiting: Annotated[int, Meta(ge=0, description="The number of requests that wait for a lock.")]
    as_of: Timestamp
    as_of_ms: Milliseconds
    most_waited: Annotated[
        tuple[HeldLockBody, ...],
        Meta(
            description="The held locks with the most waiters, the most waited for first. If a "
            "lock has several holders, the first one is shown. A lock is left out if all its "
            "waiters would also take a lock that is listed before it."
        ),
    ]
    held_longest: Annotated[
        tuple[HeldLockBody, ...], Meta(description="The oldest holds, the oldest first.")
    ]
    prefixes: Annotated[
        tuple[PrefixCountBody, ...],
        Meta(description="The most common beginnings of names, the most common first."),
    ]
    queues: (
        Annotated[
            tuple[QueueBody, ...],
            Meta(
                description="The queues of mostWaited. Waiters for any one of the same locks are "
                "a queue of their own, with anyOf, and are counted only there."
            ),
        ]
        | UnsetType
    ) = UNSET
    leaders: (
        Annotated[
            tuple[PrefixCountBody, ...],
            Meta(description="The prefixes whose locks are held by elected leaders."),
        ]
        | UnsetType
    ) = UNSET
    concerns: (
        Annotated[
            tuple[ConcernBody, ...],
            Meta(
                description="The locks that need a look: by the longest wait, then those whose "
                "last run failed. Absent if the node has no leader or is behind, and can't tell."
            ),
        ]
        | UnsetType
    ) = UNSET
    concern_count: (
        Annotated[int, Meta(ge=0, description="How many locks need a look.")] | UnsetType
    ) = UNSET
    mishaps: (
        Annotated[
            Mishaps,
            Meta(
                description="The latest holds that were forced, expired or failed, as far as the "
                "node has seen them; the latest first, and up to limit of each kind."
            ),
        ]
        | UnsetType
    ) = UNSET
    mishaps_since: (
        Annotated[Timestamp, Meta(description="The node may have missed mishaps before this time.")]
        | UnsetType
    ) = UNSET
    mishaps_since_ms: Milliseconds | UnsetType = UNSET
    jobs: (
        Annotated[JobSummaryBody, Meta(description="Absent if the node can't tell, as concerns.")]
        | UnsetType
    ) = UNSET


class PrefixListBody(WireBody, frozen=True, kw_only=True):
    """The prefixes below a prefix, in the order of their names."""

    prefixes: tuple[PrefixCountBody, ...]
    cursor: Annotated[
        str | None,
        Meta(
            description="The cursor for the next page; null on the last page. A page may be short, "
            "or empty, before the last one."
        ),
    ]


class PrefixUseBody(WireBody, frozen=True, kw_only=True):
    """The numbers of held and free locks with a prefix."""

    prefix: Annotated[str, Meta(description="The beginning of their names.")]
    held: Annotated[int, Meta(ge=0, description="The number of held locks.")]
    free: Annotated[int, Meta(ge=0, description="Only names that were used recently are known.")]


class FreeLocksBody(PrefixUseBody, frozen=True, kw_only=True):
    """The locks with a prefix that were used recently and can be acquired now."""

    reserved: Annotated[
        int,
        Meta(
            ge=0,
            description="The number of locks that are neither held nor free: kept for a waiter, "
            "in a gap or a lock delay, or blocked after a restore.",
        ),
    ]
    resources: Annotated[
        tuple[Resource, ...], Meta(description="The first free locks, in the order of their names.")
    ]
    prefixes: Annotated[
        tuple[PrefixUseBody, ...],
        Meta(description="The next longer prefixes that have free locks, the most free first."),
    ]


class SearchBody(WireBody, frozen=True, kw_only=True):
    """The held locks that a search found."""

    locks: Annotated[tuple[HeldLockBody, ...], Meta(description="In the order of their names.")]
    is_complete: Annotated[
        bool,
        Meta(description="false: there may be more, because the limit or the time was reached."),
    ]
    jobs: (
        Annotated[
            tuple[JobBody, ...],
            Meta(
                description="The jobs whose name contains the text, held or not, the worst first. "
                "Absent if the node has no leader or is behind, and can't tell their states."
            ),
        ]
        | UnsetType
    ) = UNSET
