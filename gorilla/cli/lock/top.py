"""``gorilla lock top``: repeatedly shows the most contended locks, the longest waits and holds."""

import itertools
import shutil
import threading
from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Final

import click
import msgspec

from gorilla.cli.failures import Exit, explained
from gorilla.cli.invocation import Cli
from gorilla.cli.lock.views import given, held_s, time_left
from gorilla.cli.options import Seconds, Verb
from gorilla.cli.terminal.live import Renewing
from gorilla.cli.terminal.output import WIDTH_DEFAULT
from gorilla.cli.terminal.tables import Cell, Column, Styled, Table, count_of, laid_out, painted
from gorilla.cli.terminal.times import duration, read_stamp, wall_now, wire_time
from gorilla.client.errors import GorillaError, NotFound, RequestRefused, Unavailable
from gorilla.wire.bodies import HeldLockBody, LockStateBody, WireBody
from gorilla.wire.cluster import ClusterBody
from gorilla.wire.events import (
    AcquiredEventBody,
    ExpiredEventBody,
    ForcedEventBody,
    ReleasedEventBody,
    StreamBody,
)
from gorilla.wire.history import HoldEntryBody, WaitEntryBody

if TYPE_CHECKING:
    from rich.live import Live

    from gorilla.client import Client

SAMPLES_MAX: Final = 4_096
"""The largest number of lengths that are kept, of holds and of waits; the oldest are dropped first.
"""


class Contended(WireBody, frozen=True, kw_only=True):
    """A lock with waiters."""

    resource: str
    holder: str | None
    holders: int
    waiting: int
    longest_wait: float
    held: float
    left: float


class WaitEntry(WireBody, frozen=True, kw_only=True):
    """A wait for a lock."""

    resource: str
    owner: str
    position: int
    waited: float
    reason: str | None


class HoldEntry(WireBody, frozen=True, kw_only=True):
    """A hold of a lock."""

    resource: str
    owner: str
    held: float
    left: float
    reason: str | None


class Lengths(WireBody, frozen=True, kw_only=True):
    """Recent lengths of the holds of a lock, and of the waits for it (seconds)."""

    resource: str
    holds: int
    hold_median: float | None
    hold_longest: float | None
    waits: int
    wait_median: float | None
    wait_longest: float | None


class TopContent(WireBody, frozen=True, kw_only=True):
    """The content of a page, with the most important entries first."""

    cluster: ClusterBody
    contended: tuple[Contended, ...]
    waits: tuple[WaitEntry, ...]
    holds: tuple[HoldEntry, ...]
    lengths: tuple[Lengths, ...]


class Samples:
    """Lengths of holds and waits. Each grant counts once, even if it is reported several times."""

    def __init__(self) -> None:
        """Begin without any."""
        self._holds: dict[int, tuple[str, float]] = {}
        self._waits: dict[int, tuple[str, float]] = {}

    def note_event(self, event: StreamBody) -> None:
        """Add the lengths in a new event."""
        match event:
            case ReleasedEventBody() | ExpiredEventBody() | ForcedEventBody():
                _keep(self._holds, event.fencing_token, event.resource, event.held)
            case AcquiredEventBody() if event.waited:
                _keep(self._waits, event.fencing_token, event.resource, event.waited)
            case _:
                return

    def note_entry(self, entry: HoldEntryBody | WaitEntryBody) -> None:
        """Add the lengths in an entry of the history."""
        if isinstance(entry, WaitEntryBody):
            return
        held, waited = given(entry.held), given(entry.waited)
        if held is not None:
            _keep(self._holds, entry.fencing_token, entry.resource, held)
        if waited is not None:
            _keep(self._waits, entry.fencing_token, entry.resource, waited)

    def lengths(self) -> tuple[Lengths, ...]:
        """Return the lengths by lock, beginning with the longest total wait."""
        holds, waits = _by_lock(self._holds), _by_lock(self._waits)
        told = [
            Lengths(
                resource=resource,
                holds=len(holds.get(resource, ())),
                hold_median=_median(holds.get(resource, ())),
                hold_longest=max(holds.get(resource, ()), default=None),
                waits=len(waits.get(resource, ())),
                wait_median=_median(waits.get(resource, ())),
                wait_longest=max(waits.get(resource, ()), default=None),
            )
            for resource in sorted(holds.keys() | waits.keys())
        ]
        order = {one.resource: sum(waits.get(one.resource, ())) for one in told}
        return tuple(sorted(told, key=lambda one: (-order[one.resource], -one.holds)))


def _keep(samples: dict[int, tuple[str, float]], key: int, resource: str, seconds: float) -> None:
    samples.setdefault(key, (resource, seconds))
    while len(samples) > SAMPLES_MAX:
        del samples[next(iter(samples))]


def _by_lock(samples: dict[int, tuple[str, float]]) -> dict[str, list[float]]:
    found: dict[str, list[float]] = {}
    for resource, seconds in samples.values():
        found.setdefault(resource, []).append(seconds)
    return found


def _median(values: Sequence[float]) -> float | None:
    return sorted(values)[len(values) // 2] if values else None


def most_contended(locks: Iterable[HeldLockBody], count: int) -> list[str]:
    """Return the names of the locks with the most waiters."""
    waiting = {one.resource: given(one.waiting) or 0 for one in locks}
    names = sorted(
        (name for name in waiting if waiting[name]), key=lambda one: (-waiting[one], one)
    )
    return names[:count]


def top_content(
    cluster: ClusterBody,
    locks: Sequence[HeldLockBody],
    states: Sequence[LockStateBody],
    samples: Samples,
    now: datetime,
) -> TopContent:
    """Assemble the content of a page.

    Args:
        cluster: The view of a node.
        locks: The locks that are held longest, or all.
        states: The states of the most contended locks.
        samples: The recent lengths.
        now: The current time, for locks without a holder; otherwise it follows from the hold.

    """
    waits = [one for state in states for one in _waits_of(state, now)]
    return TopContent(
        cluster=cluster,
        contended=tuple(_contended(state, now) for state in states if state.waiters),
        waits=tuple(sorted(waits, key=lambda one: (-one.waited, one.resource, one.position))),
        holds=tuple(
            sorted(map(_hold_entry, locks), key=lambda one: (-one.held, one.resource, one.owner))
        ),
        lengths=samples.lengths(),
    )


def _hold_entry(lock: HeldLockBody) -> HoldEntry:
    return HoldEntry(
        resource=lock.resource,
        owner=lock.owner,
        held=round(held_s(lock), 3),
        left=lock.timeout,
        reason=given(lock.reason),
    )


def _contended(state: LockStateBody, now: datetime) -> Contended:
    ends_first = min(state.holders, key=lambda one: one.timeout, default=None)
    return Contended(
        resource=state.resource,
        holder=None if ends_first is None else ends_first.owner,
        holders=len(state.holders),
        waiting=len(state.waiters) + (given(state.more_waiters) or 0),
        longest_wait=max((one.waited for one in _waits_of(state, now)), default=0.0),
        held=0.0 if ends_first is None else round(held_s(ends_first), 3),
        left=0.0 if ends_first is None else ends_first.timeout,
    )


def _waits_of(state: LockStateBody, now: datetime) -> list[WaitEntry]:
    moment = _moment(state, now)
    return [
        WaitEntry(
            resource=state.resource,
            owner=one.owner,
            position=one.position,
            waited=max(round((moment - read_stamp(one.since)).total_seconds(), 3), 0.0),
            reason=one.reason,
        )
        for one in state.waiters
    ]


def _moment(state: LockStateBody, now: datetime) -> datetime:
    """Return the cluster's current time, computed from the remaining time of a hold."""
    for holder in state.holders:
        if holder.timeout:
            return datetime.fromtimestamp(
                read_stamp(holder.expire_at).timestamp() - holder.timeout, tz=now.tzinfo
            )
    return now


def plain(standing_: TopContent, rows: int) -> TopContent:
    """Return the content with at most ``rows`` entries per part, for programs."""
    return msgspec.structs.replace(
        standing_,
        contended=standing_.contended[:rows],
        waits=standing_.waits[:rows],
        holds=standing_.holds[:rows],
        lengths=standing_.lengths[:rows],
    )


PARTS: Final = 4
ROWS_MIN: Final = 2 * PARTS
ROWS_PLAIN: Final = 10
"""Rows per part if there is no terminal to limit them."""

_LINES_OF_PART: Final = 3
"""A blank line, a title, the names of the columns."""

_HEAD_LINES: Final = 2

_NAMES: Final = (Column("RESOURCE", flexible=True), Column("OWNER", flexible=True))


def rows_of(height: int) -> int:
    """Return how many rows all parts together may have on a terminal with this height."""
    return max(height - _HEAD_LINES - PARTS * _LINES_OF_PART - 1, ROWS_MIN)


def page(
    standing: TopContent, clock: str, width: int | None, *, rows: int, color: bool = False
) -> list[str]:
    """Return the lines of a page.

    Args:
        standing: The content.
        clock: The current time as text.
        width: Cells of a line; None for no limit.
        rows: The largest number of rows of all parts together.
        color: Whether to use colours.

    """
    lines = [*_head(standing, clock, width)]
    parts = [
        ("Most contended", _contended_table(standing), "Nobody waits for a lock."),
        ("Longest waits", _waits(standing), ""),
        ("Longest held", _holds(standing), "No lock is held."),
        ("Recent holds and waits", _lengths(standing), "No lock was released recently."),
    ]
    shares = _shared([len(table.rows) for _, table, _ in parts], rows)
    for (title, table, nothing), share in zip(parts, shares, strict=True):
        if table.rows:
            lines += ["", painted(title, "strong", color=color)]
            lines += laid_out(table._replace(rows=table.rows[:share]), width, color=color)
        elif nothing:
            lines += ["", painted(nothing, "dim", color=color)]
    return lines


def _shared(wanted: Sequence[int], rows: int) -> list[int]:
    """Divide the rows: parts with few entries get all they need, the others equal shares."""
    given = [0] * len(wanted)
    order = sorted(range(len(wanted)), key=lambda place: wanted[place])
    for done, place in enumerate(order):
        given[place] = min(wanted[place], rows // (len(order) - done))
        rows -= given[place]
    return given


def _head(standing: TopContent, clock: str, width: int | None) -> list[str]:
    cluster = standing.cluster
    connected = sum(1 for one in cluster.members if one.connected or one.name == cluster.node)
    leader = "no leader" if cluster.leader is None else f"leader {cluster.leader.name}"
    first = (
        f"{cluster.name or 'gorilla'}  {leader}  "
        f"{connected} of {len(cluster.members)} members  {clock} UTC"
    )
    sessions = count_of(range(cluster.sessions), "session")
    second = f"{cluster.held} held  {cluster.waiting} waiting  {sessions}"
    return [*laid_out(first, width), *laid_out(second, width)]


def _contended_table(standing: TopContent) -> Table:
    columns = (
        Column("RESOURCE", flexible=True),
        Column("HOLDER", flexible=True),
        Column("WAITING", right=True),
        Column("LONGEST", right=True),
        Column("HELD", right=True),
        Column("LEFT", right=True),
    )
    return Table(
        columns,
        [
            [
                one.resource,
                _holder(one.holder, one.holders),
                one.waiting,
                duration(one.longest_wait),
                duration(one.held) if one.holders else "",
                time_left(one.left) if one.holders else "",
            ]
            for one in standing.contended
        ],
        cuts=True,
    )


def _holder(name: str | None, count: int) -> Cell:
    if name is None:
        return Styled("nobody", "dim")
    return name if count == 1 else f"{name} and {count - 1} more"


def _waits(standing: TopContent) -> Table:
    columns = (*_NAMES, Column("#", right=True), Column("WAITED", right=True), _reason())
    return Table(
        columns,
        [
            [one.resource, one.owner, one.position, duration(one.waited), one.reason or ""]
            for one in standing.waits
        ],
        cuts=True,
    )


def _holds(standing: TopContent) -> Table:
    columns = (*_NAMES, Column("HELD", right=True), Column("LEFT", right=True), _reason())
    return Table(
        columns,
        [
            [
                one.resource,
                one.owner,
                duration(one.held),
                time_left(one.left),
                one.reason or "",
            ]
            for one in standing.holds
        ],
        cuts=True,
    )


def _lengths(standing: TopContent) -> Table:
    columns = (
        Column("RESOURCE", flexible=True),
        Column("HOLDS", right=True),
        Column("MEDIAN", right=True),
        Column("LONGEST", right=True),
        Column("WAITS", right=True),
        Column("MEDIAN", right=True),
        Column("LONGEST", right=True),
    )
    return Table(
        columns,
        [
            [
                one.resource,
                one.holds,
                *_pair(one.hold_median, one.hold_longest),
                one.waits,
                *_pair(one.wait_median, one.wait_longest),
            ]
            for one in standing.lengths
        ],
        cuts=True,
    )


def _pair(*values: float | None) -> Sequence[Cell]:
    return ["" if value is None else duration(value) for value in values]


def _reason() -> Column:
    return Column("REASON", flexible=True)


REFRESH_S: Final = 2.0
PAGE_S_MAX: Final = 3.0
"""Time limit for collecting a page, before it reports that nobody answers (seconds)."""

Page = TopContent | RequestRefused | Unavailable
"""The content of a page: the state of the locks, or an error."""

LOCKS_MAX: Final = 5_000
"""The largest number of locks that are listed for a page, if the node has no overview."""

HOLDS_MAX: Final = 100
"""The largest number of holds on a page."""

STATES_MAX: Final = 20
"""The largest number of locks whose queues are requested."""

ENTRIES_MAX: Final = 1_000
LOOK_BACK: Final = timedelta(minutes=15)
HEIGHT_DEFAULT: Final = 24


class TopQueries:
    """Requests the content of a page from the cluster."""

    def __init__(self, client: "Client", prefix: str | None) -> None:
        """Prepare; nothing is requested yet."""
        self._client = client
        self._prefix = prefix
        self._guard = threading.Lock()
        self._samples = Samples()

    def recall(self) -> None:
        """Load recent lengths of holds and waits from the history, if there is one."""
        since = wire_time(wall_now() - LOOK_BACK)
        try:
            entries = self._client.history(prefix=self._prefix, since=since)
            for entry in itertools.islice(entries, ENTRIES_MAX):
                with self._guard:
                    self._samples.note_entry(entry)
        except (RequestRefused, Unavailable):
            return

    def follow(self) -> None:
        """Start a thread that collects lengths from new events."""
        threading.Thread(target=self._follow, name="gorilla-top-events", daemon=True).start()

    def _follow(self) -> None:
        with self._client.events(prefix=self._prefix) as stream:
            while True:
                try:
                    for event in stream:
                        with self._guard:
                            self._samples.note_event(event)
                except Unavailable:
                    continue
                except GorillaError:
                    # Refused, or the client was closed: the page continues without new events.
                    return
                else:
                    return

    def look_or_tell(self) -> Page:
        """Return the current state, or the error that prevents it."""
        try:
            return self.look()
        except (RequestRefused, Unavailable) as error:
            return error

    def look(self) -> TopContent:
        """Return the current state."""
        cluster = self._client.cluster.status()
        waited_for, holds = self._remarkable()
        names = most_contended(waited_for, STATES_MAX)
        states = [self._client.show(name, stale=True) for name in names]
        with self._guard:
            return top_content(cluster, holds, states, self._samples, wall_now())

    def _remarkable(self) -> tuple[Sequence[HeldLockBody], Sequence[HeldLockBody]]:
        """Return the locks that are waited for most, and those that are held longest."""
        try:
            found = self._client.overview(self._prefix, limit=HOLDS_MAX)
        except (NotFound, Unavailable):
            # A node of 0.1.0 has no overview, and a busy one with a million locks may not have it
            # in time. Its first locks have to do.
            listed = self._client.list_locks(prefix=self._prefix, page=1_000, stale=True)
            locks = list(itertools.islice(listed, LOCKS_MAX))
            return locks, locks
        return found.most_waited, found.held_longest


@click.command(
    "top",
    cls=Verb,
    examples=["gorilla lock top", "gorilla lock top --prefix orders/ --once"],
)
@click.option("--prefix", metavar="TEXT", help="Only locks whose names begin with this text.")
@click.option("--once", is_flag=True, help="Show one page and exit.")
@click.option(
    "--interval",
    metavar="SECONDS",
    type=Seconds(least=0.2),
    default=REFRESH_S,
    show_default=True,
    help="Time between two updates.",
)
@click.pass_obj
def top(cli: Cli, /, prefix: str | None, *, once: bool, interval: float) -> int:
    """Show the most contended locks, the longest waits and holds.

    On a terminal, the page is updated until you press Ctrl-C; elsewhere, one page follows the
    other. The times of past holds and waits come from the history of the last 15 minutes, and from
    events while the command runs.
    """
    deadline_s = cli.settings.deadline_s if once else min(cli.settings.deadline_s, PAGE_S_MAX)
    looking = TopQueries(cli.client(deadline_s=deadline_s), prefix)
    # The first request fails at once if nobody answers.
    looking.look()
    looking.recall()
    if once:
        found = looking.look()
        if cli.out.form == "table":
            _show_plain(cli, found)
        else:
            cli.out.show(plain(found, ROWS_PLAIN))
        return Exit.OK
    looking.follow()
    with Renewing(looking.look_or_tell, interval) as renewing:
        if cli.out.on_terminal and cli.out.form == "table":
            _live(cli, renewing)
        else:
            _pages(cli, renewing)
    return 128 + renewing.ended_by


def _show_plain(cli: Cli, found: TopContent) -> None:
    """Show a page as part of ordinary output."""
    width = cli.out.width if cli.out.on_terminal else None
    lines = page(found, _clock(), width, rows=ROWS_PLAIN * PARTS, color=cli.out.color)
    cli.out.show_next(plain(found, ROWS_PLAIN), "\n".join(lines))


def _pages(cli: Cli, renewing: Renewing[Page]) -> None:
    for count, one in enumerate(renewing):
        if isinstance(one, GorillaError):
            raise one
        if count and cli.out.form == "table":
            cli.out.write("\n")
        _show_plain(cli, one)


def _live(cli: Cli, renewing: Renewing[Page]) -> None:
    from rich.console import Console  # noqa: PLC0415 - only a live page needs it
    from rich.live import Live  # noqa: PLC0415

    console = Console(no_color=not cli.out.color, highlight=False, markup=False)
    with Live(console=console, screen=True, auto_refresh=False) as live:
        last: TopContent | None = None
        for one in renewing:
            trouble = explained(one).sentence if isinstance(one, GorillaError) else ""
            last = last if isinstance(one, GorillaError) else one
            _draw(live, last, trouble, color=cli.out.color)


def _draw(live: "Live", found: TopContent | None, trouble: str, *, color: bool) -> None:
    from rich.text import Text  # noqa: PLC0415 - as above

    size = shutil.get_terminal_size((WIDTH_DEFAULT, HEIGHT_DEFAULT))
    lines = laid_out(trouble, size.columns) if trouble else []
    if found is not None:
        lines += page(found, _clock(), size.columns, rows=rows_of(size.lines), color=color)
    live.update(Text.from_ansi("\n".join(lines[: size.lines - 1]), no_wrap=True), refresh=True)


def _clock() -> str:
    return wall_now().strftime("%H:%M:%S")
