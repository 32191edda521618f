"""The route that queries the history."""

from typing import Annotated, Final, Literal

from msgspec import UNSET, UnsetType

from gorilla.api.calls import ApiCall
from gorilla.api.declaration import (
    READ_PROBLEMS,
    READ_SOME_LOCKS_PERMISSION,
    ArgumentReader,
    RouteGroup,
    route,
)
from gorilla.api.dependencies import ApiDependencies
from gorilla.api.parameters import (
    PREFIX_PARAMETER,
    choice_parameter,
    cursor_parameter,
    name_parameter,
    page_size_parameter,
    time_parameter,
)
from gorilla.api.presentation import truncate_requester_name
from gorilla.service.errors import ArchiveNotConfiguredError
from gorilla.service.history.queries import NOT_CONFIGURED_MESSAGE, HistoryResult
from gorilla.service.history.records import (
    EndedBy,
    EndedWait,
    HistoryEntryKind,
    HistoryGap,
    HistoryQuery,
    Hold,
)
from gorilla.wire.history import (
    CompleteUpToBody,
    HistoryBody,
    HistoryGapBody,
    HoldEntryBody,
    WaitEntryBody,
    format_history_cursor,
)
from gorilla.wire.problems import ProblemCode as Code
from gorilla.wire.results import FAILED, SUCCEEDED
from gorilla.wire.times import format_timestamp, ms_to_seconds

_FILTER_NOT_ENDED: Final = "no"
_FILTER_ENDED: Final = "yes"
_ENDED_FILTER_CHOICES: Final = (_FILTER_NOT_ENDED, _FILTER_ENDED, *(way.value for way in EndedBy))
_ENTRY_KINDS: Final = tuple(kind.value for kind in HistoryEntryKind)


async def _parse_history_query(call: ApiCall) -> HistoryQuery:
    from_ms, to_ms, ended = (
        call.parse_query_parameter("from"),
        call.parse_query_parameter("to"),
        call.parse_query_parameter("ended"),
    )
    query = HistoryQuery(
        kind=HistoryEntryKind(call.parse_query_parameter("kind")),
        resource=call.parse_query_parameter("resource"),
        owner=call.parse_query_parameter("owner"),
        prefix=call.parse_query_parameter("prefix"),
        seen=call.caller.visible_prefixes,
        from_ms=from_ms,
        to_ms=to_ms,
        at_ms=call.parse_query_parameter("at"),
        is_ended=None if ended is None else ended != _FILTER_NOT_ENDED,
        ended_by=None if ended in {None, _FILTER_NOT_ENDED, _FILTER_ENDED} else EndedBy(ended),
        outcome=call.parse_query_parameter("outcome"),
        limit=call.parse_query_parameter("limit"),
        before=call.parse_query_parameter("cursor"),
    )
    if from_ms is not None and to_ms is not None and from_ms > to_ms:
        call.errors.add("from", "must not be after to")
    return query


class HistoryRoutes(RouteGroup):
    tag = "locks"

    def __init__(self, deps: ApiDependencies) -> None:
        self._history = deps.history

    @route(
        "GET",
        "/api/v1/history",
        "listHistory",
        READ_SOME_LOCKS_PERMISSION,
        query=(
            name_parameter("resource", "The lock's name."),
            name_parameter("owner", "Who held the lock, or waited for it."),
            PREFIX_PARAMETER,
            time_parameter(
                "at", "Only what was going on at this time. UTC, unless the time has an offset."
            ),
            time_parameter("from", "Only what had not ended before this time."),
            time_parameter("to", "Only what had begun by this time."),
            choice_parameter(
                "ended",
                "no: what has not ended. yes: what has ended. Any other value: what ended in this "
                "way.",
                _ENDED_FILTER_CHOICES,
            ),
            choice_parameter(
                "outcome", "Only holds that were released with this outcome.", (SUCCEEDED, FAILED)
            ),
            choice_parameter(
                "kind",
                "hold: holds of locks. wait: waits that ended without the lock.",
                _ENTRY_KINDS,
                HistoryEntryKind.HOLD.value,
            ),
            cursor_parameter("The cursor of the previous page, unchanged."),
            page_size_parameter("entries"),
        ),
        problems=(Code.ARCHIVE_UNAVAILABLE, *READ_PROBLEMS),
    )
    async def list_history(
        self, _call: ApiCall, query: Annotated[HistoryQuery, ArgumentReader(_parse_history_query)]
    ) -> HistoryBody:
        """Query the history.

        Lists who held which lock and when, why the hold ended, and who waited without getting the
        lock. Entries match all of the parameters, and are sorted by start time, newest first. The
        history is stored in the database and lags by seconds: it is complete from since up to
        completeUpTo, except for its gaps. Times are from the leaders' wall clocks.

        Returns:
            A page of entries.
        """
        if self._history is None:
            raise ArchiveNotConfiguredError(NOT_CONFIGURED_MESSAGE)
        return _history_body(await self._history.run_query(query), query)


def _history_body(result: HistoryResult, query: HistoryQuery) -> HistoryBody:
    found, complete = result.found, result.complete
    last = found.entries[-1] if found.has_more else None
    return HistoryBody(
        entries=tuple(
            _hold_body(one, query.at_ms) if isinstance(one, Hold) else _wait_body(one)
            for one in found.entries
        ),
        cursor=None if last is None else format_history_cursor(last.sort_key()),
        complete_up_to=None
        if complete is None
        else CompleteUpToBody(
            event=complete.number,
            at=format_timestamp(complete.at_ms),
            at_ms=complete.at_ms,
            behind=complete.behind,
        ),
        since=_optional_timestamp(found.began_ms),
        since_ms=found.began_ms,
        gaps=tuple(map(_history_gap_body, found.gaps)),
        missing_migration=found.missing_migration,
    )


def _hold_body(hold: Hold, at_ms: int | None) -> HoldEntryBody:
    return HoldEntryBody(
        resource=hold.resource,
        owner=truncate_requester_name(hold.owner),  # for a lifted gap, the caller who lifted it
        identity=hold.identity or UNSET,
        fencing_token=hold.fencing_token,
        cluster_id=hold.cluster_id,
        granted_at=format_timestamp(hold.granted_ms),
        granted_at_ms=hold.granted_ms,
        grant_missed=UNSET if hold.is_grant_known else True,
        mode=_format_mode(hold.slots),
        limit=_format_holder_limit(hold.slots),
        session=hold.session or UNSET,
        waited=_seconds_or_unset(hold.waited_ms or None),
        reason=hold.reason or UNSET,
        extensions=hold.extensions,
        expire_at=_timestamp_or_unset(hold.until_ms),
        expire_at_ms=_number_or_unset(hold.until_ms),
        ended_at=_optional_timestamp(hold.ended_ms),
        ended_at_ms=hold.ended_ms,
        ended_by=None if hold.ended_by is None else hold.ended_by.value,
        end_reason=UNSET if hold.failure else hold.end_reason or UNSET,
        forced_by=hold.forced_by or UNSET,
        outcome=hold.outcome or UNSET,
        exit_code=_number_or_unset(hold.exit_code),
        signal=hold.signal or UNSET,
        failure=hold.failure or UNSET,
        once_for=hold.once_for or UNSET,
        checkpoint_saved_at=_timestamp_or_unset(hold.checkpoint_ms),
        checkpoint_saved_at_ms=hold.checkpoint_ms or UNSET,
        held=_seconds_or_unset(hold.held_ms),
        last_seen_at=_timestamp_or_unset(hold.last_seen_ms),
        last_seen_at_ms=_number_or_unset(hold.last_seen_ms),
        uncertain=_is_uncertain_at(hold, at_ms) or UNSET,
    )


def _format_mode(slots: int | None) -> Literal["exclusive", "shared"] | UnsetType:
    if slots is None:
        return UNSET
    return "exclusive" if slots else "shared"


def _format_holder_limit(slots: int | None) -> int | UnsetType:
    return slots if slots is not None and slots > 1 else UNSET


def _is_uncertain_at(hold: Hold, at_ms: int | None) -> bool:
    """Return whether it is unknown if the hold still existed at the requested time."""
    return at_ms is not None and hold.last_seen_ms is not None and at_ms > hold.last_seen_ms


def _wait_body(wait: EndedWait) -> WaitEntryBody:
    return WaitEntryBody(
        resource=wait.resource,
        owner=wait.owner,
        cluster_id=wait.cluster_id,
        number=wait.number,
        ticket=wait.ticket,
        began_at=format_timestamp(wait.began_ms),
        began_at_ms=wait.began_ms,
        ended_at=format_timestamp(wait.ended_ms),
        ended_at_ms=wait.ended_ms,
        waited=ms_to_seconds(wait.waited_ms),
        why=wait.why.value,  # type: ignore[arg-type]  # the others are recorded as holds
    )


def _history_gap_body(gap: HistoryGap) -> HistoryGapBody:
    return HistoryGapBody(
        from_=format_timestamp(gap.from_ms),
        from_ms=gap.from_ms,
        to=format_timestamp(gap.to_ms),
        to_ms=gap.to_ms,
        from_event=gap.first_number,
        to_event=gap.last_number,
    )


def _optional_timestamp(wall_ms: int | None) -> str | None:
    return None if wall_ms is None else format_timestamp(wall_ms)


def _timestamp_or_unset(wall_ms: int | None) -> str | UnsetType:
    return UNSET if wall_ms is None else format_timestamp(wall_ms)


def _seconds_or_unset(length_ms: int | None) -> float | UnsetType:
    return UNSET if length_ms is None else ms_to_seconds(length_ms)


def _number_or_unset(number: int | None) -> int | UnsetType:
    return UNSET if number is None else number
