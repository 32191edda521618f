"""Calls that look at all held locks at once."""

from functools import partial

from gorilla.api.calls import Call
from gorilla.api.declaration import LOOK, Routes, route
from gorilla.api.dependencies import ApiDependencies
from gorilla.api.http.answers import Answer, encode_json
from gorilla.api.parameters import PREFIX, limit_parameter, name_parameter, page_size
from gorilla.api.presentation import held_lock_body
from gorilla.api.shared_answers import SharedAnswers
from gorilla.service.locks.overviews import LISTED_DEFAULT, LISTED_MAX
from gorilla.text import trimmed
from gorilla.wire.overviews import OverviewBody, PrefixCountBody, SearchBody
from gorilla.wire.problems import ProblemCode as Code
from gorilla.wire.times import timestamp


class OverviewRoutes(Routes):
    tag = "locks"

    def __init__(self, deps: ApiDependencies) -> None:
        self._overviews = deps.overviews
        self._shared = SharedAnswers()

    @route(
        "GET",
        "/api/v1/overview",
        "getOverview",
        LOOK,
        query=(
            PREFIX,
            limit_parameter("The largest length of each list.", LISTED_MAX, LISTED_DEFAULT),
        ),
        encoded=OverviewBody,
        problems=(Code.STARTING, Code.OVERLOADED),
    )
    async def overview(self, call: Call, prefix: str, limit: int) -> Answer:
        """Get an overview of the held locks.

        How many locks are held, which are waited for most, which are held longest, and how their
        names begin. The answer comes from the node's own copy, as it was at asOf, so this also
        works without a quorum.

        Returns:
            The overview.
        """
        seen = call.caller.seen
        make = partial(self._overview, prefix, limit, seen)
        return Answer(200, await self._shared.find((prefix, limit, seen), make))

    @route(
        "GET",
        "/api/v1/search",
        "searchLocks",
        LOOK,
        query=(name_parameter("q", "The text.", required=True), page_size("locks")),
        problems=(Code.STARTING,),
    )
    async def search(self, call: Call, q: str, limit: int) -> SearchBody:
        """Search the held locks.

        Held locks whose name, owner or reason contains a text, and those that somebody waits for
        whose owner or reason contains it; upper and lower case are the same. The answer comes from
        the node's own copy, so this also works without a quorum.

        Returns:
            What was found.
        """
        found = await self._overviews.search(
            trimmed(q) or q, limit=limit, seen=call.caller.seen, is_gone=call.request.is_gone
        )
        locks = tuple(map(held_lock_body, found.leases))
        return SearchBody(locks=locks, is_complete=found.is_complete)

    async def _overview(self, prefix: str, limit: int, seen: tuple[str, ...] | None) -> bytes:
        found = await self._overviews.overview(prefix=prefix, limit=limit, seen=seen)
        body = OverviewBody(
            locks=found.locks,
            holds=found.holds,
            waiting=found.waiting,
            as_of=timestamp(found.as_of_wall_ms),
            as_of_ms=found.as_of_wall_ms,
            most_waited=tuple(map(held_lock_body, found.most_waited)),
            held_longest=tuple(map(held_lock_body, found.held_longest)),
            prefixes=tuple(
                PrefixCountBody(prefix=name, locks=locks) for name, locks in found.prefixes
            ),
        )
        return encode_json(body)
