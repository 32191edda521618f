"""The route that watches events: it finds the start position and hands the stream to the feed."""

from typing import TYPE_CHECKING, Annotated, Final

from gorilla.api.calls import ApiCall
from gorilla.api.declaration import (
    READ_PROBLEMS,
    READ_SOME_LOCKS_PERMISSION,
    ArgumentReader,
    RouteGroup,
    route,
)
from gorilla.api.events.feed import EventFeed
from gorilla.api.events.frames import EventFilter
from gorilla.api.http.responses import Response
from gorilla.api.http.streams import EVENT_STREAM_MEDIA_TYPE, StreamEndReason, StreamResponse
from gorilla.api.parameters import (
    PREFIX_PARAMETER,
    RequestParameter,
    name_parameter,
)
from gorilla.api.waiting_room import WaitingRoom
from gorilla.wire.events import (
    EVENT_BODIES,
    EVENT_NUMBER_MAX,
    STREAM_BODIES,
    parse_event_number,
    parse_event_types,
)
from gorilla.wire.names import unicode_spellings

if TYPE_CHECKING:
    from collections.abc import Callable

LAST_EVENT_ID: Final = "Last-Event-ID"

_EVENT_NUMBER_SCHEMA: Final[dict[str, object]] = {
    "type": "integer",
    "minimum": 0,
    "maximum": EVENT_NUMBER_MAX,
}
_EVENT_TYPE_PATTERN: Final = f"({'|'.join(EVENT_BODIES)})"


async def _parse_last_event_id(call: ApiCall) -> int | None:
    # A browser repeats its URL when it reconnects, so the header is the newer of the two.
    in_query: int | None = call.parse_query_parameter("lastEventId")
    return call.parse_header(LAST_EVENT_ID, parse_event_number, in_query)


class EventRoutes(RouteGroup):
    tag = "events"

    def __init__(self, feed: EventFeed, room: WaitingRoom) -> None:
        self._feed = feed
        self._room = room

    @route(
        "GET",
        "/api/v1/events",
        "watchEvents",
        READ_SOME_LOCKS_PERMISSION,
        query=(
            PREFIX_PARAMETER,
            name_parameter("owner", "Only holds and waits of this owner."),
            RequestParameter(
                "types",
                "Types of events, separated by commas; default: all.",
                parse_event_types,
                {"type": "string", "pattern": f"^{_EVENT_TYPE_PATTERN}(,{_EVENT_TYPE_PATTERN})*$"},
            ),
            RequestParameter(
                "lastEventId",
                "The same as the header Last-Event-ID, for readers that can't set headers. The "
                "header takes precedence.",
                parse_event_number,
                _EVENT_NUMBER_SCHEMA,
            ),
            RequestParameter(
                LAST_EVENT_ID,
                "The id of the last event that you received; the stream continues after it. "
                "Default: from now on.",
                parse_event_number,
                _EVENT_NUMBER_SCHEMA,
                place="header",
            ),
        ),
        media_type=EVENT_STREAM_MEDIA_TYPE,
        events=tuple(STREAM_BODIES.values()),
        problems=READ_PROBLEMS,
    )
    async def watch(
        self,
        call: ApiCall,
        prefix: str,
        owner: str | None,
        types: frozenset[str] | None,
        after: Annotated[int | None, ArgumentReader(_parse_last_event_id)],
    ) -> Response:
        """Watch events.

        An endless stream of server-sent events: everything that happens to locks, from now on or
        after the event that Last-Event-ID names, in order and without a gap, from any node. The id
        of an event is its number, which is the same on every node. A gap event says which numbers
        are no longer available. A position event says where to resume if no event matched your
        filter. A comment is sent at least every ten seconds. A reader that is too slow is
        disconnected, and a node that stops closes its streams: reconnect, to any node.

        Returns:
            A stream of events.
        """
        wanted = EventFilter(
            prefix=unicode_spellings(prefix) if prefix else "",
            owner=owner or "",
            types=types,
            visible_prefixes=call.caller.visible_prefixes,
        )
        self._room.admit_stream()
        start = await self._feed.events.start(after)
        self._room.admit_stream()  # other streams may have opened meanwhile
        cancel: list[Callable[[], None]] = []

        def opened(stream: StreamResponse) -> None:
            self._feed.start_stream(stream, wanted, start)
            cancel.append(call.caller.on_invalidated(lambda: stream.end(StreamEndReason.STOPPED)))

        def closed(stream: StreamResponse, why: StreamEndReason) -> None:
            for each in cancel:
                each()
            self._feed.remove(stream, why)

        return StreamResponse(
            EVENT_STREAM_MEDIA_TYPE,
            opened=opened,
            closed=closed,
        )
