"""The call that watches events: it finds the start and passes the stream to the feed."""

from typing import TYPE_CHECKING, Final

from gorilla.api.events.feed import EventFeed
from gorilla.api.events.frames import EventFilter
from gorilla.api.http.answers import Answer
from gorilla.api.http.streams import EVENT_STREAM, Ended, StreamAnswer
from gorilla.api.requests import Call
from gorilla.api.router import Parameter, Route, Success
from gorilla.wire.bodies import NO_CONTROL_CHARACTERS
from gorilla.wire.events import (
    EVENT_BODIES,
    EVENT_NUMBER_MAX,
    STREAM_BODIES,
    event_number_of,
    types_of,
)
from gorilla.wire.fields import NAME_CHARS_MAX, name_of, prefix_of
from gorilla.wire.names import spellings
from gorilla.wire.problems import ProblemCode as Code

if TYPE_CHECKING:
    from collections.abc import Callable

LAST_EVENT_ID: Final = "Last-Event-ID"

_NAME: Final[dict[str, object]] = {
    "type": "string",
    "maxLength": NAME_CHARS_MAX,
    "pattern": NO_CONTROL_CHARACTERS,
}
_NUMBER: Final[dict[str, object]] = {
    "type": "integer",
    "minimum": 0,
    "maximum": EVENT_NUMBER_MAX,
}
_TYPE: Final = f"({'|'.join(EVENT_BODIES)})"


class EventCalls:
    """Handler of ``/api/v1/events``."""

    def __init__(self, feed: EventFeed) -> None:
        """Take the feed of events."""
        self._feed = feed

    async def watch(self, call: Call) -> Answer:
        """``GET /api/v1/events``: a stream without an end."""
        query = call.query()
        prefix = query.optional("prefix", prefix_of, "")
        wanted = EventFilter(
            prefix=spellings(prefix) if prefix else "",
            owner=query.optional("owner", name_of, ""),
            types=query.optional("types", types_of, None),
            seen=call.caller.seen,
        )
        after = query.optional("lastEventId", event_number_of, None)
        # A browser repeats its URL when it reconnects, so the header is the newer of the two.
        after = call.header(LAST_EVENT_ID, event_number_of, after)
        query.finish()
        self._feed.check_room()
        start = await self._feed.events.start(after)
        cancel: list[Callable[[], None]] = []

        def opened(stream: StreamAnswer) -> None:
            self._feed.open(stream, wanted, start)
            cancel.append(call.caller.on_end(lambda: stream.end(Ended.STOPPED)))

        def closed(stream: StreamAnswer, why: Ended) -> None:
            for each in cancel:
                each()
            self._feed.remove(stream, why)

        return StreamAnswer(
            EVENT_STREAM,
            opened=opened,
            closed=closed,
        )


def event_routes(feed: EventFeed | None) -> tuple[Route, ...]:
    """Return the routes of events; none without a feed."""
    return () if feed is None else (_route(EventCalls(feed)),)


def _route(calls: EventCalls) -> Route:
    return Route(
        method="GET",
        template="/api/v1/events",
        operation_id="watchEvents",
        handler=calls.watch,
        tag="events",
        summary="Watch events",
        description="An endless stream of server-sent events: everything that happens to locks, "
        "from now on or after the event that Last-Event-ID names, in order and without a gap, from "
        "any node. The id of an event is its number, which is the same on every node. A gap event "
        "says which numbers are no longer available. A position event says where to resume if "
        "nothing happened that you asked for. A comment is sent at least every ten seconds. A "
        "reader that is too slow is disconnected, and a node that stops ends its streams: "
        "reconnect, to any node.",
        query=(
            Parameter(
                name="prefix", description="Only locks whose names begin with this.", schema=_NAME
            ),
            Parameter(
                name="owner",
                description="Only holds and waits of this owner.",
                schema={**_NAME, "minLength": 1},
            ),
            Parameter(
                name="types",
                description="Types of events, separated by commas; default: all.",
                schema={"type": "string", "pattern": f"^{_TYPE}(,{_TYPE})*$"},
            ),
            Parameter(
                name="lastEventId",
                description="The same as the header Last-Event-ID, for readers that can't set "
                "headers. The header takes precedence.",
                schema=_NUMBER,
            ),
            Parameter(
                name=LAST_EVENT_ID,
                place="header",
                description="The id of the last event that you received; the stream continues "
                "after it. Default: from now on.",
                schema=_NUMBER,
            ),
        ),
        success=Success(
            status=200,
            description="A stream of events.",
            media_type=EVENT_STREAM,
            parts=tuple(STREAM_BODIES.values()),
        ),
        problems=(Code.NO_QUORUM, Code.STARTING, Code.DRAINING, Code.OVERLOADED),
    )
