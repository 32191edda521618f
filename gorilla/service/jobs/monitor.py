"""Monitors the states of all jobs, for lists, overviews and metrics.

A state is recomputed only when its job has changed or the state's validity has expired. Every pass
over the jobs runs in short steps, so it delays no request, and identities take turns at the steps.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from itertools import chain, islice
from typing import Final, TypeVar

import msgspec

from gorilla.service.access.rights import intersect_prefixes
from gorilla.service.errors import NotServedError
from gorilla.service.jobs.clock import LeaderClock
from gorilla.service.jobs.comparisons import Period
from gorilla.service.jobs.extensions import read_extensions
from gorilla.service.jobs.news import News
from gorilla.service.jobs.notifiers import WatchedPrefixes
from gorilla.service.jobs.problems import Finding, Kind
from gorilla.service.jobs.shares import JobShares
from gorilla.service.jobs.states import JobState, JobStatus, compute_job_status
from gorilla.service.jobs.views import JobView, build_job_view
from gorilla.service.pacing import ScanScheduler
from gorilla.service.replication.read_points import ReadBarrier
from gorilla.service.replication.replica import LockReplica
from gorilla.service.time import EventLoop
from gorilla.wire.names import to_nfc, unicode_spellings

T = TypeVar("T")

RUNS_PER_JOB_IN_LIST: Final = 10
RUNS_PER_JOB_IN_DETAIL: Final = 50

SWEEP_PAUSE_PER_STEP_S: Final = 0.2
"""Pause after a sweep, in seconds per step that the sweep took; this limits sweeps to about 1 % of
a CPU."""

SWEEP_PAUSE_S_MAX: Final = 10.0

_SCAN_COST_PER_STATUS: Final = 50
_SCAN_COST_PER_VIEW: Final = 250
"""The cost of listing one job's runs, where examining one lease costs 1. ``_SCAN_COST_PER_STATUS``
is the cost of computing one schedule's state, in the same unit. Rare schedules cost a multiple."""

_FAILED_OR_MISSED: Final = (JobState.FAILED, JobState.MISSED)

JobSortKey = tuple[int, str]
"""A job's sort key in lists: its rank and its name."""


class JobCounts(msgspec.Struct):
    states: Counter[JobState] = msgspec.field(default_factory=Counter)
    overrun: int = 0
    scheduled: int = 0
    on_time: int = 0
    off_schedule: int = 0
    future_run: int = 0
    problems: int = 0
    paused: int = 0
    lost_standby: int = 0
    schedules_differ: int = 0
    shared_by_users: int = 0
    unwatched: int = 0

    def add(self, status: JobStatus, watched: WatchedPrefixes) -> None:
        self.paused += status.pause is not None
        self.lost_standby += bool(status.lost_standby)
        self.schedules_differ += status.disagreement is not None
        self.shared_by_users += status.is_shared_by_users
        self.unwatched += bool(status.schedules) and not watched.covers(status.runs.lock)
        self.states[status.state] += 1
        self.scheduled += bool(status.schedules)
        if status.is_problem:
            self.problems += 1
            self.overrun += status.is_overrun and status.state not in _FAILED_OR_MISSED
            self.off_schedule += bool(status.off_schedule)
            self.future_run += bool(status.future_run)
        elif status.schedules and status.state is not JobState.PENDING:
            self.on_time += 1


class JobPage(msgspec.Struct, frozen=True):
    jobs: list[JobView]
    has_more: bool
    counts: JobCounts
    """Counts over all examined jobs, including those not on this page."""
    now_wall_ms: int
    identity: str
    """The identity that reads the page."""


class ChangePage(msgspec.Struct, frozen=True):
    changes: list[list[Finding]]
    """The changes of each job on ``page``, the most important first."""
    page: JobPage
    """Its counts have only the number of problems, and its time ends the period."""
    counts: dict[Kind, int]
    warnings: int


class JobMonitor:
    """Computes and caches the states of jobs, from this node's replica and the leader's clock."""

    def __init__(
        self,
        replica: LockReplica,
        reads: ReadBarrier,
        clock: LeaderClock,
        loop: EventLoop,
        is_up_to_date: Callable[[], bool],
        *,
        needs_notifiers: bool = True,
    ) -> None:
        """Create the monitor; ``is_up_to_date`` returns whether the replica has caught up."""
        self._replica = replica
        self._reads = reads
        self._clock = clock
        self._is_up_to_date = is_up_to_date
        self._needs_notifiers = needs_notifiers
        self._steps = ScanScheduler(loop)
        self._known: dict[str, JobStatus] = {}
        self._swept: dict[str, JobStatus] | None = None
        self._shares = JobShares()

    def statuses(self) -> Mapping[str, JobStatus] | None:
        """Return the latest sweep's job states by lock; None if this node is not up to date."""
        return self._swept if self._is_up_to_date() else None

    def choose_named_jobs(self, count: int) -> list[JobStatus]:
        """Return up to ``count`` of :meth:`statuses`, shared among the identities."""
        return self._shares.choose(count) if self.statuses() else []

    async def sweep(self) -> float:
        """Refresh the state of every job; return the seconds until the next sweep."""
        if not self._is_up_to_date():
            self._swept = None
            return 0.0
        self._clock.note_setback()
        if self._replica.table.results.runs.items:
            with suppress(NotServedError):  # the estimate must do
                await self._clock.now_ms()
        found: dict[str, JobStatus] = {}
        ranked: dict[int, list[JobStatus]] = {}
        shares = JobShares()

        def on_status(status: JobStatus) -> None:
            found[status.runs.lock] = status
            ranked.setdefault(status.rank, []).append(status)

        def examine() -> Iterator[int]:
            yield from self._compute_statuses(("",), self._clock.estimate_ms(), on_status)
            for status in _worst_first(ranked):
                shares.add(status)
                yield 1

        steps = await self._steps.run_iterator(examine())
        self._swept, self._known, self._shares = found, found.copy(), shares
        return min(SWEEP_PAUSE_S_MAX, steps * SWEEP_PAUSE_PER_STEP_S)

    async def read_time(self, *, stale: bool) -> tuple[int, int | None]:
        """Return the wall time of the replica's state and, for a stale read, the state's age."""
        _, age_ms = await self._reads.read_time(stale=stale)
        now_ms = self._clock.estimate_ms() if stale else await self._clock.now_ms()
        return now_ms - (age_ms or 0), age_ms

    async def show(self, lock: str, now_ms: int, identity: str = "") -> JobView | None:
        """Return the job that runs under ``lock``, or None."""
        view: JobView | None = None

        def describe() -> Iterator[int]:
            nonlocal view
            table = self._replica.table
            if runs := table.results.runs.items.get(lock):
                status = compute_job_status(table, runs, now_ms)
                yield _SCAN_COST_PER_STATUS * _weigh_searches(status)
                view = build_job_view(table, status, now_ms, RUNS_PER_JOB_IN_DETAIL)
                yield _weigh_view(status, RUNS_PER_JOB_IN_DETAIL)

        await self._steps.run_iterator(describe(), identity)
        return view

    async def list_problem_jobs(
        self, prefix: str, limit: int, visible_prefixes: tuple[str, ...] | None, identity: str = ""
    ) -> JobPage | None:
        """Return the jobs that need attention; None if this node is not up to date."""
        return await self._read_local_page(
            prefix, limit, visible_prefixes, lambda status: status.is_problem, identity
        )

    async def search(
        self, text: str, limit: int, visible_prefixes: tuple[str, ...] | None, identity: str = ""
    ) -> JobPage | None:
        """Return the jobs with ``text`` in their names or descriptions; None if not up to date."""
        folded = to_nfc(text).casefold()

        def has_text(status: JobStatus) -> bool:
            texts = (status.runs.lock, to_nfc(status.runs.description))
            return any(folded in text.casefold() for text in texts)

        return await self._read_local_page("", limit, visible_prefixes, has_text, identity)

    async def _read_local_page(
        self,
        prefix: str,
        limit: int,
        visible_prefixes: tuple[str, ...] | None,
        is_wanted: Callable[[JobStatus], bool],
        identity: str,
    ) -> JobPage | None:
        if not self._is_up_to_date():
            return None
        now_ms = self._clock.estimate_ms()
        return await self.page(
            now_ms,
            prefix=prefix,
            limit=limit,
            visible_prefixes=visible_prefixes,
            is_wanted=is_wanted,
            identity=identity,
        )

    async def page(
        self,
        now_ms: int,
        *,
        prefix: str,
        limit: int,
        visible_prefixes: tuple[str, ...] | None,
        is_wanted: Callable[[JobStatus], bool],
        after: JobSortKey = (0, ""),
        identity: str = "",
    ) -> JobPage:
        """Return a page of the matching jobs under ``visible_prefixes``, worst first."""
        counts, watched = JobCounts(), WatchedPrefixes()
        ranked: dict[int, list[JobStatus]] = {}

        def on_status(status: JobStatus) -> None:
            counts.add(status, watched)
            if is_wanted(status) and (status.rank, status.runs.lock) > after:
                ranked.setdefault(status.rank, []).append(status)

        if not self._needs_notifiers:
            watched.cover_all()
        elif self._replica.table.results.runs.items:
            await self._steps.run_iterator(watched.find(self._replica.table, now_ms), identity)
        scope = _find_scope(prefix, visible_prefixes)
        await self._steps.run_iterator(self._compute_statuses(scope, now_ms, on_status), identity)
        found = list(islice(_worst_first(ranked), limit + 1))
        views = await self._build_job_views(found[:limit], now_ms, identity)
        return JobPage(views, len(found) > limit, counts, now_ms, identity)

    async def list_changes(
        self,
        since_ms: int | None,
        *,
        prefix: str,
        limit: int,
        visible_prefixes: tuple[str, ...] | None,
        identity: str = "",
    ) -> ChangePage:
        """Return the changes of the jobs under ``visible_prefixes``, worst first."""
        until_ms = await self._clock.settled_ms()
        if since_ms is not None and (since_ms := self._clock.rewind_ms(since_ms)) > until_ms:
            since_ms = None  # a clock was set back, so nothing shows what has been reported
        news = News(Period(since_ms, until_ms), self._replica.table.bounds.labels_per_lock)

        def examine() -> Iterator[int]:
            statuses: list[JobStatus] = []
            scope = _find_scope(prefix, visible_prefixes)
            yield from self._compute_statuses(scope, until_ms, statuses.append)
            for status in statuses:
                table = self._replica.table
                stamp_ms = table.now_ms + table.wall_offset_ms
                extensions = read_extensions(table, status.active, stamp_ms)
                if news.add_job(status, extensions, max(until_ms, stamp_ms)):
                    yield _weigh_view(status, RUNS_PER_JOB_IN_LIST)
                yield 1
            yield from news.finish()

        await self._steps.run_iterator(examine(), identity)
        found = list(islice(chain.from_iterable(news.by_kind.values()), limit))
        views = await self._build_job_views([change.status for change in found], until_ms, identity)
        totals = {kind: len(changes) for kind, changes in news.by_kind.items() if changes}
        counts = JobCounts(problems=news.problems)
        page = JobPage(views, sum(totals.values()) > limit, counts, until_ms, identity)
        return ChangePage([change.findings for change in found], page, totals, news.warnings)

    async def _build_job_views(
        self, statuses: list[JobStatus], now_ms: int, identity: str
    ) -> list[JobView]:
        views: list[JobView] = []

        def describe() -> Iterator[int]:
            for status in statuses:
                table = self._replica.table
                views.append(build_job_view(table, status, now_ms, RUNS_PER_JOB_IN_LIST))
                yield _weigh_view(status, RUNS_PER_JOB_IN_LIST)

        await self._steps.run_iterator(describe(), identity)
        return views

    async def build_response_bodies(
        self, page: JobPage, build_body: Callable[[JobView], T]
    ) -> tuple[T, ...]:
        """Build the response body of each job on ``page``, yielding to other requests."""
        bodies: list[T] = []

        def make() -> Iterator[int]:
            for view in page.jobs:
                bodies.append(build_body(view))
                yield _SCAN_COST_PER_STATUS * (1 + _weigh_searches(view.status))

        await self._steps.run_iterator(make(), page.identity)
        return tuple(bodies)

    def _compute_statuses(
        self, scope: tuple[str, ...], now_ms: int, on_status: Callable[[JobStatus], None]
    ) -> Iterator[int]:
        """Call ``on_status`` with each job's state, in name order; yield the cost of each job."""
        names = self._replica.table.results.runs.names
        for lock in [lock for prefix in scope for lock in names.starting_with(prefix, "")]:
            table, status, work = self._replica.table, self._known.get(lock), 1
            runs = table.results.runs.items.get(lock)
            if runs is None:
                continue
            if status is None or status.runs is not runs or not status.is_valid_at(now_ms):
                status = self._known[lock] = compute_job_status(table, runs, now_ms)
                work += 1 + _SCAN_COST_PER_STATUS * _weigh_searches(status)
            on_status(status)
            yield work


def _find_scope(prefix: str, visible_prefixes: tuple[str, ...] | None) -> tuple[str, ...]:
    return tuple(intersect_prefixes(sorted(unicode_spellings(prefix)), visible_prefixes))


def _weigh_searches(status: JobStatus) -> int:
    return sum(schedule.calendar.wall_times.search_cost for schedule in status.schedules)


def _weigh_view(status: JobStatus, runs_max: int) -> int:
    return _SCAN_COST_PER_VIEW * max(1, _weigh_searches(status)) * runs_max // RUNS_PER_JOB_IN_LIST


def _worst_first(ranked: dict[int, list[JobStatus]]) -> Iterator[JobStatus]:
    return (status for rank in sorted(ranked) for status in ranked[rank])
