"""Response bodies that cover many locks: the overview, prefixes, free locks, search results."""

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

AbnormalEndBodies = tuple[ForcedEventBody | ExpiredEventBody | ReleasedEventBody, ...]


class PrefixCountBody(WireBody, frozen=True, kw_only=True):
    """The number of held locks with a common prefix."""

    prefix: Annotated[str, Meta(min_length=1)]
    """A prefix of lock names, usually up to a `/` or `:`."""
    locks: Annotated[int, Meta(ge=1)]


class OverviewBody(WireBody, frozen=True, kw_only=True):
    """Counts of the held locks, and the most notable locks."""

    locks: Annotated[int, Meta(ge=0)]
    """The number of held locks."""
    holds: Annotated[int, Meta(ge=0)]
    """The total number of holders; a shared lock may have several."""
    waiting: Annotated[int, Meta(ge=0)]
    """The number of requests that wait for a lock."""
    as_of: Timestamp
    as_of_ms: Milliseconds
    most_waited: tuple[HeldLockBody, ...]
    """The held locks with the most waiters, in descending order. If a lock has several holders, the
    first one is shown. A lock is omitted if all of its waiters would also accept a lock that is
    listed earlier."""
    held_longest: tuple[HeldLockBody, ...]
    """The oldest holds, the oldest first."""
    prefixes: tuple[PrefixCountBody, ...]
    """The most common prefixes of lock names, in descending order of count."""
    queues: tuple[QueueBody, ...] | UnsetType = UNSET
    """The queues of the locks in mostWaited. Waiters that accept any lock from the same set form a
    separate queue, marked by anyOf, and are counted only there."""
    unheld_queues: tuple[QueueBody, ...] | UnsetType = UNSET
    """The longest queues of locks that nobody holds, as during a lock delay. A request for several
    locks is counted once, and only if none of them is held."""
    leaders: tuple[PrefixCountBody, ...] | UnsetType = UNSET
    """The prefixes whose locks are held by elected leaders."""
    concerns: tuple[ConcernBody, ...] | UnsetType = UNSET
    """The locks that need attention: first those with waiters, longest wait first, then other
    overdue ones, then those whose last run failed. Absent if the node has no leader or lags
    behind, and can't determine them."""
    concern_count: Annotated[int, Meta(ge=0)] | UnsetType = UNSET
    """How many locks need attention."""
    mishaps: AbnormalEndBodies | UnsetType = UNSET
    """The latest holds that were force-released, expired or failed, as far as the node has seen
    them. Newest first, with at most limit entries of each kind."""
    mishaps_since: Timestamp | UnsetType = UNSET
    """The time before which the mishaps list (holds that ended abnormally) may be incomplete."""
    mishaps_since_ms: Milliseconds | UnsetType = UNSET
    jobs: JobSummaryBody | UnsetType = UNSET
    """Job counts, and the jobs that need attention. Absent if the node has no leader or lags
    behind."""


class PrefixListBody(WireBody, frozen=True, kw_only=True):
    """The prefixes below a prefix, in the order of their names."""

    prefixes: tuple[PrefixCountBody, ...]
    cursor: str | None
    """The cursor for the next page; null on the last page. A page may be short, or empty, before
    the last one."""


class PrefixUseBody(WireBody, frozen=True, kw_only=True):
    """The numbers of held and free locks with a prefix."""

    prefix: str
    """The common prefix of the locks' names."""
    held: Annotated[int, Meta(ge=0)]
    """The number of held locks."""
    free: Annotated[int, Meta(ge=0)]
    """The number of free locks; only recently used names are known."""


class FreeLocksBody(PrefixUseBody, frozen=True, kw_only=True):
    """The locks with a prefix that were used recently and can be acquired now."""

    reserved: Annotated[int, Meta(ge=0)]
    """The number of locks that are neither held nor free: reserved for a waiter, delayed by a
    policy (minGap or lockDelay), or blocked after a restore."""
    resources: tuple[Resource, ...]
    """The first free locks, in the order of their names."""
    prefixes: tuple[PrefixUseBody, ...]
    """The sub-prefixes, one level down, that have free locks; those with the most free locks come
    first."""


class SearchBody(WireBody, frozen=True, kw_only=True):
    """The held locks that a search found."""

    locks: tuple[HeldLockBody, ...]
    """The matching locks, in the order of their names."""
    is_complete: bool
    """Whether all matches are listed; false if the limit or the time budget was reached."""
    jobs: tuple[JobBody, ...] | UnsetType = UNSET
    """The jobs whose name or description contains the text, held or not, the worst first. Absent if
    the node has no leader or lags behind, and can't determine their states."""
