"""``gorilla history``: who held what, when, and why it ended."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any, Final, TypeAlias, TypedDict

import click
from typing_extensions import Unpack

from gorilla.cli.invocation import Cli
from gorilla.cli.lock.views import WHY, given, party
from gorilla.cli.options import INSTANT, LOCK, Verb
from gorilla.cli.terminal.tables import Cell, Column, Styled
from gorilla.cli.terminal.times import Moment, duration, format_instant, shown, wire_time
from gorilla.wire.history import HistoryBody, HistoryGapBody, HoldEntryBody, WaitEntryBody
from gorilla.wire.incidents import IncidentBody, IncidentsBody
from gorilla.wire.lock_requests import SHARED

LIMIT_DEFAULT: Final = 50
PAGE_MAX: Final = 1_000

ENDED: Final = ("no", "yes", "released", "expired", "forced", "session", "unknown")

_WORDS: Final = {"at": "at", "since": "from", "until": "up to"}
"""Words for the requested times in messages."""


class _HistoryQuery(TypedDict):
    """The options of ``history``, named like the client's arguments."""

    owner: str | None
    prefix: str | None
    since: Moment | None
    until: Moment | None
    at: Moment | None
    ended: str | None


@click.command(
    "history",
    cls=Verb,
    examples=[
        "gorilla history nightly-report",
        "gorilla history nightly-report --at 03:12",
        "gorilla history --owner worker-3 --since 2h",
        "gorilla history --prefix orders/ --ended forced --since 2025-05-04 -o json",
        "gorilla history orders/42 --waits --since 1d",
        "gorilla history --cluster --at 03:12          # who led",
    ],
)
@click.argument("resource", required=False, shell_complete=LOCK)
@click.option("--owner", metavar="NAME", help="Only entries of this owner.")
@click.option("--prefix", metavar="TEXT", help="Only locks whose names begin with this text.")
@click.option("--since", metavar="TIME", type=INSTANT, help="Only what had not ended before then.")
@click.option("--until", metavar="TIME", type=INSTANT, help="Only what had begun by then.")
@click.option(
    "--at", metavar="TIME", type=INSTANT, help="Only what was going on then, or on that day."
)
@click.option(
    "--ended",
    metavar="HOW",
    type=click.Choice(ENDED),
    help=f"How it ended, or whether it did: {', '.join(ENDED)}.",
)
@click.option(
    "--waits", is_flag=True, help="Show waits that ended without the lock, instead of holds."
)
@click.option(
    "--cluster",
    is_flag=True,
    help="Show elections, lost members and refused deadlocks, not holds; with --at, who led.",
)
@click.option(
    "--limit",
    metavar="N",
    type=click.IntRange(min=1),
    default=LIMIT_DEFAULT,
    show_default=True,
    help="Show at most this many.",
)
@click.pass_obj
def history(
    cli: Cli,
    /,
    resource: str | None,
    *,
    waits: bool,
    cluster: bool,
    limit: int,
    **asked: Unpack[_HistoryQuery],
) -> None:
    """Show who held a lock, when, and why it ended.

    What began last comes first. The history is about a second behind; you are told if anything is
    missing from it.

    A TIME is 2025-05-04T03:12:00, 2025-05-04, yesterday 3:12, 03:12 (the most recent one) or 2h
    (two hours ago). It is in UTC unless it has an offset (03:12+01:00). All times shown are in UTC.
    """
    times = _times(asked)
    if cluster:
        if waits or resource or asked["owner"] or asked["ended"]:
            raise click.UsageError("--cluster goes with --prefix, --since, --until, --at, --limit.")
        _show_incidents(cli, IncidentPages(cli, times, asked["prefix"], limit))
        return
    query: dict[str, Any] = {
        "resource": resource,
        "kind": "wait" if waits else None,
        **asked,
        **dict.fromkeys(_WORDS),
        **{name: wire_time(moment) for name, moment in times.items()},
    }
    pages = _Pages(cli, {name: value for name, value in query.items() if value is not None}, limit)
    width = cli.out.width if cli.out.on_terminal else None
    columns, row_of = columns_of(width, waits=waits)
    count = cli.out.show_all(pages.entries(), columns, row_of)
    if not count:
        cli.out.say("Nothing in the history matches.")
    if times:
        # A program that reads data may read messages as data, and knows what it asked for.
        tell = cli.out.say if cli.out.form == "table" else cli.out.remark
        tell(
            f"Looked {' '.join(f'{_WORDS[name]} {format_instant(times[name])}' for name in times)}."
        )
    if pages.has_more:
        cli.out.say(f"These are the latest {count}; --limit N shows more.")
    for remark in horizon(pages.told):
        cli.out.say(remark, "warn")


def _times(asked: _HistoryQuery) -> dict[str, datetime]:
    """Return the instants of the query; a whole day becomes the time between two."""
    since, until, at = asked["since"], asked["until"], asked["at"]
    given = {"at": at, "since": since, "until": until}
    found = {name: moment.begins for name, moment in given.items() if moment is not None}
    # Times are shown to the second, so a query for a shown time must include all of that second.
    # From a day up to the same day means the whole day.
    if until is not None and until.ends is not None and (until == since or not until.is_day):
        found["until"] = until.ends
    if at is not None and at.ends is not None:
        found["at"] = at.ends
        if at.is_day:
            del found["at"]
            found["since"] = max(at.begins, found.get("since", at.begins))
            found["until"] = min(at.ends, found.pop("until", at.ends))
    return found


class _Pages:
    """Reads as many pages of the history as needed, and keeps what they say about gaps."""

    def __init__(self, cli: Cli, query: dict[str, Any], limit: int) -> None:
        self._client = cli.client()
        self._query = query
        self._limit = limit
        self.has_more = False
        self.told: list[HistoryBody] = []

    def entries(self) -> Iterator[HoldEntryBody | WaitEntryBody]:
        cursor: str | None = None
        left = self._limit
        while True:
            page = self._client.history_page(
                limit=min(left, PAGE_MAX), cursor=cursor, **self._query
            )
            self.told.append(page)
            yield from page.entries
            left -= len(page.entries)
            cursor = page.cursor
            if cursor is None or left <= 0:
                self.has_more = cursor is not None
                return


RowOf: TypeAlias = Callable[[HoldEntryBody | WaitEntryBody], Sequence[Cell]]

COLUMNS: Final = (
    Column("FROM (UTC)"),
    Column("TO (UTC)"),
    Column("HELD", right=True),
    Column("RESOURCE", flexible=True),
    Column("OWNER", flexible=True),
    Column("FENCING", right=True),
    Column("ENDED", flexible=True),
)
WAIT_COLUMNS: Final = (
    Column("FROM (UTC)"),
    Column("TO (UTC)"),
    Column("WAITED", right=True),
    Column("RESOURCE", flexible=True),
    Column("OWNER", flexible=True),
    Column("ENDED BY", flexible=True),
)
_TO: Final = 1
"""Index of the column that is left out on a narrow terminal: it follows from its neighbours."""

_WIDE: Final = 100
_GAPS_SHOWN: Final = 5
_BEHIND_MUCH: Final = 1_000
"""Number of missing recent events up to which the history is not reported as behind."""

_ENDED_BY: Final = {
    "released": Styled("released", ""),
    "expired": Styled("expired", "warn"),
    "forced": Styled("forced", "bad"),
    "session": Styled("session", "warn"),
    "unknown": Styled("unknown", "bad"),
}


def columns_of(width: int | None, *, waits: bool) -> tuple[Sequence[Column], RowOf]:
    """Return the columns that fit, and the function that makes a row of an entry.

    Args:
        width: Cells of a line; None for no limit.
        waits: Whether the entries are waits.

    """
    columns, row_of = (WAIT_COLUMNS, wait_row) if waits else (COLUMNS, row)
    if width is None or width >= _WIDE:
        return columns, row_of

    def narrow(entry: HoldEntryBody | WaitEntryBody) -> Sequence[Cell]:
        cells = row_of(entry)
        return [*cells[:_TO], *cells[_TO + 1 :]]

    return [*columns[:_TO], *columns[_TO + 1 :]], narrow


def row(entry: HoldEntryBody | WaitEntryBody) -> Sequence[Cell]:
    """Return the row of a hold."""
    assert isinstance(entry, HoldEntryBody)
    return (
        shown(entry.granted_at),
        Styled("still", "good") if entry.ended_at is None else shown(entry.ended_at),
        Styled("still", "good") if (held := given(entry.held)) is None else duration(held),
        entry.resource,
        party(entry),
        entry.fencing_token,
        _ended(entry),
    )


def wait_row(entry: HoldEntryBody | WaitEntryBody) -> Sequence[Cell]:
    """Return the row of a wait that ended without the lock."""
    assert isinstance(entry, WaitEntryBody)
    return (
        shown(entry.began_at),
        shown(entry.ended_at),
        duration(entry.waited),
        entry.resource,
        entry.owner,
        WHY[entry.why],
    )


def _ended(entry: HoldEntryBody) -> Cell:
    style = "" if entry.ended_by is None else _ENDED_BY[entry.ended_by].style
    by, why, limit = given(entry.forced_by), given(entry.end_reason), given(entry.limit)
    seen, waited, reason = given(entry.last_seen_at), given(entry.waited), given(entry.reason)
    parts = [
        entry.ended_by or "",
        f"by {by}" if by else "",
        why or "",
        f"certainly held until {shown(seen)}" if seen else "",
        "unknown whether it was held then" if given(entry.uncertain) else "",
        "its grant is not in the history" if given(entry.grant_missed) else "",
        "shared" if given(entry.mode) == SHARED else "",
        f"limit {limit}" if limit else "",
        f"waited {duration(waited)}" if waited else "",
        f"for: {reason}" if reason else "",
    ]
    return Styled("; ".join(part for part in parts if part), style)


def horizon(pages: Sequence[HistoryBody]) -> list[str]:
    """Return remarks on what the history lacks of the requested time."""
    if not pages:
        return []
    first = pages[0]
    remarks = []
    complete = first.complete_up_to
    if complete is None:
        remarks.append("Nothing has been written to the history yet.")
    elif complete.behind > _BEHIND_MUCH:
        remarks.append(
            f"The history is behind: events after {shown(complete.at)} UTC are not in it yet."
        )
    gaps = list(dict.fromkeys(gap for page in pages for gap in page.gaps))
    remarks += [_gap(one) for one in gaps[:_GAPS_SHOWN]]
    if len(gaps) > _GAPS_SHOWN:
        remarks.append(f"There are {len(gaps) - _GAPS_SHOWN} more gaps.")
    return remarks


def _gap(gap: HistoryGapBody) -> str:
    return f"Events from {shown(gap.from_)} to {shown(gap.to)} UTC are missing from the history."


_INCIDENT_COLUMNS: Final = (
    Column("TIME (UTC)"),
    Column("KIND"),
    Column("NAME", flexible=True),
    Column("DETAILS", flexible=True),
)

_STYLES: Final = {"election": "", "member_lost": "bad", "member_back": "good", "deadlock": "warn"}


class IncidentPages:
    """Reads as many pages of incidents as needed."""

    def __init__(
        self, cli: Cli, times: Mapping[str, datetime], prefix: str | None, limit: int
    ) -> None:
        """Ask for what happened at these times; for a moment, that is who led then."""
        self._client = cli.client()
        self._query: dict[str, Any] = {
            name: wire_time(moment) for name, moment in times.items() if name != "at"
        }
        if prefix is not None:
            self._query["prefix"] = prefix
        if "at" in times:
            self._query |= {"until": wire_time(times["at"]), "kind": "election"}
        self._at = times.get("at")
        self._limit = limit if self._at is None else 1
        self.has_more = False
        self.told: IncidentsBody | None = None
        """The last page."""
        self.is_leaderless = False
        """Whether nobody led at the requested moment: its election was not over."""

    def incidents(self) -> Iterator[IncidentBody]:
        """Yield them, the last one first."""
        cursor: str | None = None
        left = self._limit
        while left > 0:
            page = self._client.incidents(limit=min(left, PAGE_MAX), cursor=cursor, **self._query)
            self.told = page
            yield from page.incidents
            if self._at is not None:
                at_ms = self._at.timestamp() * 1_000
                self.is_leaderless = any(one.last_at_ms > at_ms for one in page.incidents)
                return
            left -= len(page.incidents)
            cursor = page.cursor
            if cursor is None:
                return
        self.has_more = True


def _incident_row(incident: IncidentBody) -> Sequence[Cell]:
    """Return the row of an incident."""
    name = given(incident.leader) or given(incident.member) or given(incident.resource) or ""
    before, holder = given(incident.previous_leader), given(incident.holder)
    leaderless_s = (incident.last_at_ms - incident.first_at_ms) / 1_000
    parts = [
        f"after {before}" if before else "",
        f"nobody led for {duration(leaderless_s)}" if incident.kind == "election" else "",
        f"{given(incident.owner)} was not allowed to wait for {holder}" if holder else "",
        f"{incident.count} times" if incident.count > 1 else "",
    ]
    return (
        shown(incident.last_at),
        Styled(incident.kind.replace("_", " "), _STYLES.get(incident.kind, "")),
        name,
        "; ".join(part for part in parts if part),
    )


def _show_incidents(cli: Cli, pages: IncidentPages) -> None:
    count = cli.out.show_all(pages.incidents(), _INCIDENT_COLUMNS, _incident_row)
    if not count:
        cli.out.say("Nothing is known to have happened.")
    if pages.is_leaderless:
        cli.out.say("Nobody led then: this election was not over.", "warn")
    if pages.has_more:
        cli.out.say(f"These are the latest {count}; --limit N shows more.")
    if pages.told is not None and pages.told.source == "node":
        cli.out.say(f"One node answered with what it saw: {given(pages.told.detail)}.", "warn")
