"""The calls that look at all held locks at once, with their routes."""

from functools import partial
from typing import Final

from gorilla.api.http.answers import Answer, answer_json, encode_json
from gorilla.api.presentation import held_lock_body
from gorilla.api.requests import Call
from gorilla.api.route_parts import page_size, page_size_in
from gorilla.api.router import Parameter, Route, Success
from gorilla.api.shared_answers import SharedAnswers
from gorilla.service.locks.overviews import LISTED_DEFAULT, LISTED_MAX, OverviewService
from gorilla.wire.bodies import NO_CONTROL_CHARACTERS
from gorilla.wire.fields import NAME_CHARS_MAX, bounded_int, name_of, prefix_of
from gorilla.wire.overviews import OverviewBody, PrefixCountBody, SearchBody
from gorilla.wire.problems import ProblemCode as Code
from gorilla.wire.times import timestamp

_TEXT: Final[dict[str, object]] = {
    "type": "string",
    "maxLength": NAME_CHARS_MAX,
    "pattern": NO_CONTROL_CHARACTERS,
}

_length_of = bounded_int(1, LISTED_MAX)


class OverviewCalls:
    """Handlers of ``/api/v1/overview`` and ``/api/v1/search``."""

    def __init__(self, overviews: OverviewService) -> None:
        """Take the service behind the calls."""
        self._overviews = overviews
        self._shared = SharedAnswers()

    async def overview(self, call: Call) -> Answer:
        """``GET /api/v1/overview``."""
        query = call.query()
        prefix = query.optional("prefix", prefix_of, "")
        limit = query.optional("limit", _length_of, LISTED_DEFAULT)
        query.finish()
        seen = call.caller.seen
        make = partial(self._overview, prefix, limit, seen)
        return Answer(200, await self._shared.find((prefix, limit, seen), make))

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

    async def search(self, call: Call) -> Answer:
        """``GET /api/v1/search``."""
        query = call.query()
        text = query.required("q", name_of)
        limit = page_size_in(query)
        query.finish()
        assert text is not None
        found = await self._overviews.search(
            text, limit=limit, seen=call.caller.seen, is_gone=call.is_gone
        )
        locks = tuple(map(held_lock_body, found.leases))
        return answer_json(SearchBody(locks=locks, is_complete=found.is_complete))


def overview_routes(calls: OverviewCalls) -> tuple[Route, ...]:
    """Return the routes of the overview and the search."""
    return (
        Route(
            method="GET",
            template="/api/v1/overview",
            operation_id="getOverview",
            handler=calls.overview,
            tag="locks",
            summary="Get an overview of the held locks",
            description="How many locks are held, which are waited for most, which are held "
            "longest, and how their names begin. The answer comes from the node's own copy, as it "
            "was at asOf, so this also works without a quorum.",
            query=(
                Parameter(
                    name="prefix",
                    description="Only locks whose names begin with this.",
                    schema=_TEXT,
                ),
                Parameter(
                    name="limit",
                    description="The largest length of each list.",
                    schema={
                        "type": "integer",
                        "minimum": 1,
                        "maximum": LISTED_MAX,
                        "default": LISTED_DEFAULT,
                    },
                ),
            ),
            success=Success(status=200, description="The overview.", body=OverviewBody),
            problems=(Code.STARTING, Code.OVERLOADED),
        ),
        Route(
            method="GET",
            template="/api/v1/search",
            operation_id="searchLocks",
            handler=calls.search,
            tag="locks",
            summary="Search the held locks",
            description="Held locks whose name, owner or reason contains a text, and those that "
            "somebody waits for whose owner or reason contains it; upper and lower case are the "
            "same. The answer comes from the node's own copy, so this also works without a "
            "quorum.",
            query=(
                Parameter(
                    name="q",
                    description="The text.",
                    schema={**_TEXT, "minLength": 1},
                    required=True,
                ),
                page_size("locks"),
            ),
            success=Success(status=200, description="What was found.", body=SearchBody),
            problems=(Code.STARTING,),
        ),
    )
