"""Routes that cover many locks: the overview, prefixes, free locks and search."""

from collections.abc import Iterable
from functools import partial
from typing import Final, cast

from msgspec import UNSET, UnsetType

from gorilla.api.calls import ApiCall
from gorilla.api.declaration import READ_SOME_LOCKS_PERMISSION, RouteGroup, route
from gorilla.api.dependencies import ApiDependencies
from gorilla.api.events.frames import event_body
from gorilla.api.http.responses import Response, encode_json
from gorilla.api.job_bodies import job_body, job_counts_body
from gorilla.api.parameters import (
    PREFIX_PARAMETER,
    choice_parameter,
    limit_parameter,
    name_parameter,
    page_size_parameter,
)
from gorilla.api.presentation import held_lock_body, lock_concern_body, queue_body
from gorilla.api.shared_responses import ResponseCoalescer
from gorilla.service.locks.overviews import RANKING_LIMIT_DEFAULT, RANKING_LIMIT_MAX
from gorilla.text.unicode import trim_whitespace
from gorilla.wire.jobs import JobSummaryBody
from gorilla.wire.overviews import (
    AbnormalEndBodies,
    FreeLocksBody,
    OverviewBody,
    PrefixCountBody,
    PrefixListBody,
    PrefixUseBody,
    SearchBody,
)
from gorilla.wire.problems import ProblemCode as Code
from gorilla.wire.times import format_timestamp

FREE_LOCKS_RECOMPUTE_PAUSE_S_MAX: Final = 4.0
"""Longest pause between two computations of the same list of free locks. Computing it for 100,000
names takes 0.2 s."""


class OverviewRoutes(RouteGroup):
    tag = "locks"

    def __init__(self, deps: ApiDependencies) -> None:
        self._overviews = deps.overviews
        self._shared = ResponseCoalescer()
        self._shared_free = ResponseCoalescer(
            pause=20, pause_s_max=FREE_LOCKS_RECOMPUTE_PAUSE_S_MAX
        )

    @route(
        "GET",
        "/api/v1/overview",
        "getOverview",
        READ_SOME_LOCKS_PERMISSION,
        query=(
            PREFIX_PARAMETER,
            limit_parameter(
                "The maximum length of each list.", RANKING_LIMIT_MAX, RANKING_LIMIT_DEFAULT
            ),
            choice_parameter(
                "leaders",
                "apart: leave elected leaders' locks out of mostWaited and heldLongest.",
                ("listed", "apart"),
                "listed",
            ),
        ),
        encoded=OverviewBody,
        problems=(Code.STARTING, Code.OVERLOADED),
    )
    async def get_overview(self, call: ApiCall, prefix: str, limit: int, leaders: str) -> Response:
        """Get an overview of the held locks.

        Shows how many locks are held, which need attention, which have the most waiters, which are
        held longest, and the most common prefixes. The response comes from the node's local state
        at asOf, so this also works without a quorum.

        Returns:
            The overview.
        """
        visible_prefixes = call.caller.visible_prefixes
        compute = partial(
            self._encode_overview,
            prefix,
            limit,
            visible_prefixes,
            call.caller.holder_identity,
            with_leaders=leaders == "listed",
        )
        return Response(
            200,
            await self._shared.get_or_compute((prefix, limit, visible_prefixes, leaders), compute),
        )

    @route(
        "GET",
        "/api/v1/prefixes",
        "listPrefixes",
        READ_SOME_LOCKS_PERMISSION,
        query=(
            PREFIX_PARAMETER,
            limit_parameter(
                "The maximum number of prefixes to return.",
                RANKING_LIMIT_MAX,
                RANKING_LIMIT_DEFAULT,
            ),
            name_parameter("cursor", "The cursor of the previous page, unchanged."),
        ),
        problems=(Code.STARTING,),
    )
    async def list_prefixes(
        self, call: ApiCall, prefix: str, limit: int, cursor: str | None
    ) -> PrefixListBody:
        """List the prefixes below a prefix.

        Lists the next longer prefixes of held locks, up to the next slash or colon, with the number
        of locks under each. The response comes from the node's local state, so this also works
        without a quorum.

        Returns:
            A page of prefixes.
        """
        found, cursor = await self._overviews.prefixes(
            prefix, after=cursor or "", limit=limit, visible_prefixes=call.caller.visible_prefixes
        )
        return PrefixListBody(prefixes=_prefix_count_bodies(found), cursor=cursor)

    @route(
        "GET",
        "/api/v1/free-locks",
        "listFreeLocks",
        READ_SOME_LOCKS_PERMISSION,
        query=(
            PREFIX_PARAMETER,
            limit_parameter(
                "The maximum length of each list.", RANKING_LIMIT_MAX, RANKING_LIMIT_DEFAULT
            ),
        ),
        encoded=FreeLocksBody,
        problems=(Code.STARTING,),
    )
    async def list_free_locks(self, call: ApiCall, prefix: str, limit: int) -> Response:
        """List the free locks that were used recently.

        The cluster remembers the 100,000 names that became free most recently, and no name that was
        never used. The response comes from the node's local state and reserves nothing; to get a
        free lock, acquire any one of several.

        Returns:
            The numbers of held and free locks, and the first free names.
        """
        visible_prefixes = call.caller.visible_prefixes
        compute = partial(self._encode_free_locks, prefix, limit, visible_prefixes)
        return Response(
            200, await self._shared_free.get_or_compute((prefix, limit, visible_prefixes), compute)
        )

    @route(
        "GET",
        "/api/v1/search",
        "searchLocks",
        READ_SOME_LOCKS_PERMISSION,
        query=(
            name_parameter("q", "The search text.", required=True),
            page_size_parameter("locks"),
        ),
        problems=(Code.STARTING,),
    )
    async def search(self, call: ApiCall, q: str, limit: int) -> SearchBody:
        """Search the held locks.

        Finds held locks whose name, owner or reason contains a text, or that have a waiter whose
        owner or reason contains it, ignoring case. Jobs are found by their names, held or not. The
        response comes from the node's local state, so this also works without a quorum.

        Returns:
            The matching locks and jobs.
        """
        found = await self._overviews.search(
            trim_whitespace(q) or q,
            limit=limit,
            visible_prefixes=call.caller.visible_prefixes,
            is_gone=call.request.is_disconnected,
        )
        locks = tuple(map(held_lock_body, found.leases))
        jobs = await self._overviews.jobs.search(
            trim_whitespace(q) or q,
            limit,
            call.caller.visible_prefixes,
            call.caller.holder_identity,
        )
        return SearchBody(
            locks=locks,
            is_complete=found.is_complete and not (jobs and jobs.has_more),
            jobs=UNSET
            if jobs is None
            else await self._overviews.jobs.build_response_bodies(jobs, job_body),
        )

    async def _encode_free_locks(
        self, prefix: str, limit: int, visible_prefixes: tuple[str, ...] | None
    ) -> bytes:
        found = await self._overviews.free_locks(
            prefix, limit=limit, visible_prefixes=visible_prefixes
        )
        below = [
            PrefixUseBody(prefix=name, held=found.count_held(name), free=free)
            for name, free in found.by_prefix.most_common(limit + 1)
            if name
        ]
        body = FreeLocksBody(
            prefix=prefix,
            held=found.count_held(""),
            free=found.by_prefix.total(),
            reserved=found.reserved,
            resources=tuple(found.first_names),
            prefixes=tuple(below[:limit]),
        )
        return encode_json(body)

    async def _job_summary(
        self, prefix: str, limit: int, visible_prefixes: tuple[str, ...] | None, identity: str
    ) -> JobSummaryBody | UnsetType:
        page = await self._overviews.jobs.list_problem_jobs(
            prefix, limit, visible_prefixes, identity
        )
        if page is None:
            return UNSET
        problems = await self._overviews.jobs.build_response_bodies(page, job_body)
        return JobSummaryBody(counts=job_counts_body(page.counts), problems=problems)

    async def _encode_overview(
        self,
        prefix: str,
        limit: int,
        visible_prefixes: tuple[str, ...] | None,
        identity: str,
        *,
        with_leaders: bool,
    ) -> bytes:
        jobs = await self._job_summary(prefix, limit, visible_prefixes, identity)
        found = await self._overviews.overview(
            prefix=prefix, limit=limit, visible_prefixes=visible_prefixes, with_leaders=with_leaders
        )
        concerns, since_ms = found.concerns, found.abnormal_ends_since_wall_ms
        mishaps = tuple(map(event_body, found.abnormal_ends))
        body = OverviewBody(
            locks=found.locks,
            holds=found.holds,
            waiting=found.waiting,
            as_of=format_timestamp(found.as_of_wall_ms),
            as_of_ms=found.as_of_wall_ms,
            most_waited=tuple(map(held_lock_body, found.most_waited)),
            held_longest=tuple(map(held_lock_body, found.held_longest)),
            prefixes=_prefix_count_bodies(found.prefixes),
            queues=tuple(map(queue_body, found.queues)),
            unheld_queues=tuple(map(queue_body, found.unheld_queues)),
            leaders=_prefix_count_bodies(found.leaders),
            concerns=UNSET if concerns is None else tuple(map(lock_concern_body, concerns[0])),
            concern_count=UNSET if concerns is None else concerns[1],
            mishaps=cast("AbnormalEndBodies", mishaps),
            mishaps_since=UNSET if since_ms is None else format_timestamp(since_ms),
            mishaps_since_ms=UNSET if since_ms is None else since_ms,
            jobs=jobs,
        )
        return encode_json(body)


def _prefix_count_bodies(counts: Iterable[tuple[str, int]]) -> tuple[PrefixCountBody, ...]:
    return tuple(PrefixCountBody(prefix=name, locks=locks) for name, locks in counts)
