"""``gorilla lock top``: repeatedly shows the most contended locks, the longest waits and holds."""

import itertools
import shutil
import threading
from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime, timedelta
from typing import Final

import click
import msgspec
from msgspec import UNSET, UnsetType

from gorilla.cli.failures import ExitCode, explain_error
from gorilla.cli.invocation import CliState
from gorilla.cli.lock.views import (
    describe_job_condition,
    describe_lock_concern,
    format_job_counts,
    format_time_left,
    hold_duration_s,
    unset_to_none,
)
from gorilla.cli.options import (
    PREFIX_OPTION,
    DurationType,
    LeafCommand,
    flag,
    option,
)
from gorilla.cli.terminal.live import InterruptiblePoller, LiveDisplay
from gorilla.cli.terminal.output import WIDTH_DEFAULT, Output
from gorilla.cli.terminal.tables import (
    Cell,
    Column,
    StyledText,
    Table,
    allocate_fair_shares,
    colorize,
    render_view,
)
from gorilla.cli.terminal.times import format_api_timestamp, parse_timestamp, wall_clock_now
from gorilla.client import Client
from gorilla.client.errors import GorillaError, NotFound, RequestRefused, Unavailable
from gorilla.diagnosis.problems import is_up
from gorilla.text.quantities import format_count, format_duration
from gorilla.wire.bodies import ConcernBody, HeldLockBody, LockStateBody, QueueBody, WireBody
from gorilla.wire.cluster import ClusterBody
from gorilla.wire.events import (
    AcquiredEventBody,
    ExpiredEventBody,
    ForcedEventBody,
    ReleasedEventBody,
    StreamBody,
)
from gorilla.wire.history import HoldEntryBody, WaitEntryBody
from gorilla.wire.jobs import JobSummaryBody
from gorilla.wire.overviews import OverviewBody

# -- the statistics

DURATION_SAMPLES_MAX: Final = 4_096
"""Maximum number of hold durations, and of wait durations, that are retained; the oldest are
dropped first.
"""


class ContendedLock(WireBody, frozen=True, kw_only=True):
    resource: str
    holder: str | None
    holders: int
    waiting: int
    longest_wait: float
    held: float
    left: float
    any_of: tuple[str, ...] | UnsetType = UNSET
    """The names of the alternative locks, if all waiters are waiting for any one of the same set of
    locks (``--or``)."""


class WaitEntry(WireBody, frozen=True, kw_only=True):
    resource: str
    owner: str
    position: int
    waited: float
    reason: str | None
    any_of: tuple[str, ...] | UnsetType = UNSET


class HoldEntry(WireBody, frozen=True, kw_only=True):
    resource: str
    owner: str
    held: float
    left: float
    reason: str | None


class DurationStats(WireBody, frozen=True, kw_only=True):
    """Statistics of a lock's recent hold and wait durations (seconds)."""

    resource: str
    holds: int
    hold_median: float | None
    hold_longest: float | None
    waits: int
    wait_median: float | None
    wait_longest: float | None


class TopPageData(WireBody, frozen=True, kw_only=True):
    """The data on one page of ``lock top``, with the most important entries first."""

    cluster: ClusterBody
    contended: tuple[ContendedLock, ...]
    waits: tuple[WaitEntry, ...]
    holds: tuple[HoldEntry, ...]
    lengths: tuple[DurationStats, ...]
    concerns: tuple[ConcernBody, ...] = ()
    jobs: JobSummaryBody | UnsetType = UNSET
    """The summary of scheduled jobs, or unset if the node does not report jobs."""
    concern_count: int | UnsetType = UNSET
    """The number of locks that need attention, or unset if the node can't tell."""
    unheld_queues: tuple[QueueBody, ...] = ()


class DurationSamples:
    """Recent hold and wait durations. Each grant counts once, even if it is reported repeatedly."""

    def __init__(self) -> None:
        self._holds: dict[int, tuple[str, float]] = {}
        self._waits: dict[int, tuple[str, float]] = {}

    def record_event(self, event: StreamBody) -> None:
        match event:
            case ReleasedEventBody() | ExpiredEventBody() | ForcedEventBody():
                _add_sample(self._holds, event.fencing_token, event.resource, event.held)
            case AcquiredEventBody() if event.waited:
                _add_sample(self._waits, event.fencing_token, event.resource, event.waited)
            case _:
                return

    def record_history_entry(self, entry: HoldEntryBody | WaitEntryBody) -> None:
        if isinstance(entry, WaitEntryBody):
            return
        held, waited = unset_to_none(entry.held), unset_to_none(entry.waited)
        if held is not None:
            _add_sample(self._holds, entry.fencing_token, entry.resource, held)
        if waited is not None:
            _add_sample(self._waits, entry.fencing_token, entry.resource, waited)

    def compute_stats(self) -> tuple[DurationStats, ...]:
        """Return the statistics of each lock, longest total wait first."""
        holds, waits = _group_by_lock(self._holds), _group_by_lock(self._waits)
        found = [
            DurationStats(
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
        order = {one.resource: sum(waits.get(one.resource, ())) for one in found}
        return tuple(sorted(found, key=lambda one: (-order[one.resource], -one.holds)))


def _add_sample(
    samples: dict[int, tuple[str, float]], key: int, resource: str, seconds: float
) -> None:
    samples.setdefault(key, (resource, seconds))
    while len(samples) > DURATION_SAMPLES_MAX:
        del samples[next(iter(samples))]


def _group_by_lock(samples: dict[int, tuple[str, float]]) -> dict[str, list[float]]:
    found: dict[str, list[float]] = {}
    for resource, seconds in samples.values():
        found.setdefault(resource, []).append(seconds)
    return found


def _median(values: Sequence[float]) -> float | None:
    return sorted(values)[len(values) // 2] if values else None


def most_contended_lock_names(locks: Iterable[HeldLockBody], count: int) -> list[str]:
    """Return the names of the locks with the most waiters."""
    waiting = {lock.resource: unset_to_none(lock.waiting) or 0 for lock in locks}
    names = sorted(
        (name for name in waiting if waiting[name]), key=lambda one: (-waiting[one], one)
    )
    return names[:count]


def build_top_content(
    cluster: ClusterBody,
    locks: Sequence[HeldLockBody],
    states: Sequence[LockStateBody],
    samples: DurationSamples,
    now: datetime,
) -> TopPageData:
    """Assemble the content of a page.

    Args:
        cluster: The cluster status, as one node reports it.
        locks: The longest-held locks, or all locks.
        states: The states of the most contended locks.
        samples: The recent hold and wait durations.
        now: The current time, used for locks without a holder. For held locks, the time is derived
            from the hold.

    """
    states = list(_drop_duplicate_waiters(states))
    waits = [one for state in states for one in _build_wait_entries(state, now)]
    return TopPageData(
        cluster=cluster,
        contended=tuple(_build_contended_lock(state, now) for state in states if state.waiters),
        waits=tuple(sorted(waits, key=lambda one: (-one.waited, one.resource, one.position))),
        holds=tuple(
            sorted(
                map(_build_hold_entry, locks), key=lambda one: (-one.held, one.resource, one.owner)
            )
        ),
        lengths=samples.compute_stats(),
    )


def _drop_duplicate_waiters(states: Iterable[LockStateBody]) -> Iterator[LockStateBody]:
    """Yield the lock states, keeping a waiter for several alternative locks in only one queue."""
    listed: set[object] = set()
    for state in states:
        waiters = [
            waiter
            for waiter in state.waiters
            if (waiter.owner, waiter.since, waiter.any_of) not in listed
        ]
        listed.update(
            (waiter.owner, waiter.since, waiter.any_of) for waiter in waiters if waiter.any_of
        )
        yield msgspec.structs.replace(state, waiters=tuple(waiters))


def _build_hold_entry(lock: HeldLockBody) -> HoldEntry:
    return HoldEntry(
        resource=lock.resource,
        owner=lock.owner,
        held=round(hold_duration_s(lock), 3),
        left=lock.timeout,
        reason=unset_to_none(lock.reason),
    )


def _build_contended_lock(state: LockStateBody, now: datetime) -> ContendedLock:
    ends_first = min(state.holders, key=lambda one: one.timeout, default=None)
    choices = {waiter.any_of for waiter in state.waiters}
    return ContendedLock(
        any_of=choices.pop() if len(choices) == 1 else UNSET,
        resource=state.resource,
        holder=None if ends_first is None else ends_first.owner,
        holders=len(state.holders),
        waiting=len(state.waiters) + (unset_to_none(state.more_waiters) or 0),
        longest_wait=max((one.waited for one in _build_wait_entries(state, now)), default=0.0),
        held=0.0 if ends_first is None else round(hold_duration_s(ends_first), 3),
        left=0.0 if ends_first is None else ends_first.timeout,
    )


def _build_wait_entries(state: LockStateBody, now: datetime) -> list[WaitEntry]:
    moment = _cluster_time(state, now)
    return [
        WaitEntry(
            resource=state.resource,
            owner=waiter.owner,
            position=waiter.position,
            waited=max(round((moment - parse_timestamp(waiter.since)).total_seconds(), 3), 0.0),
            reason=waiter.reason,
            any_of=waiter.any_of,
        )
        for waiter in state.waiters
    ]


def _cluster_time(state: LockStateBody, now: datetime) -> datetime:
    """Return the cluster's current time, computed from the remaining time of a hold."""
    for holder in state.holders:
        if holder.timeout:
            return datetime.fromtimestamp(
                parse_timestamp(holder.expire_at).timestamp() - holder.timeout, tz=now.tzinfo
            )
    return now


def _truncate_sections(content: TopPageData) -> TopPageData:
    """Return the content for JSON or YAML output, with each section truncated."""
    parts = ("contended", "waits", "holds", "lengths", "unheld_queues")
    first = {part: getattr(content, part)[:ROWS_PER_SECTION] for part in parts}
    return msgspec.structs.replace(content, **first)


# -- the page

SECTION_COUNT: Final = 4
ROWS_PER_SECTION: Final = 10
"""Rows per section if no terminal height limits them."""


_SECTION_HEADER_LINES: Final = 3
"""Number of lines that a section needs besides its rows: a blank line, a title and the column
headers."""

_PAGE_OVERHEAD_LINES: Final = 2 + _SECTION_HEADER_LINES * SECTION_COUNT + 1
"""Number of lines on a page that are not table rows: the header, the standard sections' titles and
the cursor's line."""

_REASON_COLUMN: Final = Column("REASON", flexible=True)
_NAME_COLUMNS: Final = (Column("RESOURCE", flexible=True), Column("OWNER", flexible=True))


def render_page(content: TopPageData, width: int | None, *, rows: int, color: bool) -> list[str]:
    """Render a page as lines, with at most ``rows`` table rows in all."""
    lines = _render_header(content, width)
    concerns = _build_problem_locks_table(content)
    unheld = _build_unheld_queues_table(content)
    # A prefix, the caller's permissions or an older node can hide what the header counts.
    no_waits, no_holds = "Nobody waits for a lock.", "No lock is held."
    if content.cluster.waiting:
        no_waits = "No waiter was found among the locks that were examined."
    if content.cluster.held:
        no_holds = "No holder was found among the locks that were examined."
    parts = [
        ("Need attention", concerns, _describe_unknown_concerns(content)),
        ("Waited for, but not held", unheld, ""),
        ("Most contended", _build_contended_locks_table(content), "" if unheld.rows else no_waits),
        ("Longest waits", _build_waits_table(content), ""),
        ("Longest held", _build_holds_table(content), no_holds),
        ("Recent holds and waits", _build_durations_table(content), "No recent release is known."),
    ]
    rows -= sum(_SECTION_HEADER_LINES for _, table, nothing in parts[:2] if table.rows or nothing)
    if content.jobs and (content.jobs.counts.scheduled or content.jobs.counts.paused):
        summary = render_view(format_job_counts(content.jobs.counts, content.jobs.problems), width)
        lines += summary
        rows -= len(summary)
    shares = allocate_fair_shares([len(table.rows) for _, table, _ in parts], rows)
    for (title, table, nothing), share in zip(parts, shares, strict=True):
        if table.rows:
            lines += ["", colorize(title, "strong", color=color)]
            lines += render_view(table._replace(rows=table.rows[:share]), width, color=color)
        elif nothing:
            lines += ["", colorize(nothing, "dim", color=color)]
    return lines


def _describe_unknown_concerns(content: TopPageData) -> str:
    cluster = content.cluster
    is_lagging = any(member.lagging for member in cluster.members if member.name == cluster.node)
    if cluster.leader is None or not cluster.caught_up or is_lagging:
        return f"{cluster.node} is not up to date: this is only the last state that it knows."
    if content.concern_count is UNSET:
        return "The node can't tell now which locks need attention."
    return ""


def _render_header(content: TopPageData, width: int | None) -> list[str]:
    cluster = content.cluster
    connected = sum(member.name == cluster.node or is_up(member) for member in cluster.members)
    lagging = "".join(f", {member.name} lagging" for member in cluster.members if member.lagging)
    leader = "no leader" if cluster.leader is None else f"leader {cluster.leader.name}"
    first = (
        f"{cluster.name or 'gorilla'}  {leader}  "
        f"{connected} of {len(cluster.members)} members{lagging}  {wall_clock_now():%H:%M:%S} UTC"
    )
    sessions = format_count(cluster.sessions, "session")
    second = f"{cluster.held} held  {cluster.waiting} waiting  {sessions}"
    return [*render_view(first, width), *render_view(second, width)]


def _build_problem_locks_table(content: TopPageData) -> Table:
    jobs = content.jobs.problems if content.jobs else ()
    # A job whose last run failed is both a problem job and a concern (a lock that needs attention).
    shown = {(job.resource, "failed") for job in jobs}
    concerns = (
        concern for concern in content.concerns if (concern.resource, concern.kind) not in shown
    )
    whys = [(concern.resource, describe_lock_concern(concern)) for concern in concerns]
    whys += ((job.resource, describe_job_condition(job)) for job in jobs)
    rows: list[list[Cell]] = [[resource, StyledText(why, "warn")] for resource, why in whys]
    return Table((Column("RESOURCE", flexible=True), Column("WHY", flexible=True)), rows, cuts=True)


def _build_unheld_queues_table(content: TopPageData) -> Table:
    columns = (
        Column("RESOURCE", flexible=True),
        Column("WAITING", right=True),
        Column("WHY", flexible=True),
    )
    rows: list[list[Cell]] = [
        [queue.resource, queue.waiting, queue.why or ""] for queue in content.unheld_queues
    ]
    return Table(columns, rows, cuts=True)


def _build_contended_locks_table(content: TopPageData) -> Table:
    columns = (
        Column("RESOURCE", flexible=True),
        Column("HOLDER", flexible=True),
        Column("WAITING", right=True),
        Column("LONGEST", right=True),
        Column("HELD", right=True),
        Column("LEFT", right=True),
    )
    rows: list[list[Cell]] = [
        [
            _format_awaited_locks(lock),
            _format_holder(lock.holder, lock.holders),
            lock.waiting,
            format_duration(lock.longest_wait),
            format_duration(lock.held) if lock.holders else "",
            format_time_left(lock.left) if lock.holders else "",
        ]
        for lock in content.contended
    ]
    return Table(columns, rows, cuts=True)


def _format_awaited_locks(entry: ContendedLock | WaitEntry) -> str:
    return f"{entry.resource} or {len(entry.any_of) - 1} more" if entry.any_of else entry.resource


def _format_holder(name: str | None, count: int) -> Cell:
    if name is None:
        return StyledText("nobody", "dim")
    return name if count == 1 else f"{name} and {count - 1} more"


def _build_waits_table(content: TopPageData) -> Table:
    columns = (
        *_NAME_COLUMNS,
        Column("#", right=True),
        Column("WAITED", right=True),
        _REASON_COLUMN,
    )
    rows: list[list[Cell]] = [
        [
            _format_awaited_locks(wait),
            wait.owner,
            wait.position,
            format_duration(wait.waited),
            wait.reason or "",
        ]
        for wait in content.waits
    ]
    return Table(columns, rows, cuts=True)


def _build_holds_table(content: TopPageData) -> Table:
    columns = (
        *_NAME_COLUMNS,
        Column("HELD", right=True),
        Column("LEFT", right=True),
        _REASON_COLUMN,
    )
    rows: list[list[Cell]] = [
        [
            hold.resource,
            hold.owner,
            format_duration(hold.held),
            format_time_left(hold.left),
            hold.reason or "",
        ]
        for hold in content.holds
    ]
    return Table(columns, rows, cuts=True)


def _build_durations_table(content: TopPageData) -> Table:
    columns = (
        Column("RESOURCE", flexible=True),
        Column("HOLDS", right=True),
        Column("MEDIAN", right=True),
        Column("LONGEST", right=True),
        Column("WAITS", right=True),
        Column("MEDIAN", right=True),
        Column("LONGEST", right=True),
    )
    rows: list[list[Cell]] = [
        [
            stats.resource,
            stats.holds,
            *_format_durations(stats.hold_median, stats.hold_longest),
            stats.waits,
            *_format_durations(stats.wait_median, stats.wait_longest),
        ]
        for stats in content.lengths
    ]
    return Table(columns, rows, cuts=True)


def _format_durations(*values: float | None) -> Sequence[Cell]:
    return ["" if value is None else format_duration(value) for value in values]


# -- the command

REFRESH_INTERVAL_S: Final = 2.0
PAGE_TIMEOUT_S: Final = 3.0
"""Timeout in seconds of the requests for a page, after which an outage is reported."""


LOCKS_LISTED_MAX: Final = 5_000
"""Maximum number of locks that are listed per refresh if the node's overview endpoint is
unavailable."""

HOLDS_SHOWN_MAX: Final = 100
"""The largest number of holds on a page."""

WAIT_QUEUES_FETCHED_MAX: Final = 20
"""The largest number of held locks, and of others, whose queues are requested."""

HISTORY_ENTRIES_MAX: Final = 1_000
HISTORY_WINDOW: Final = timedelta(minutes=15)
TERMINAL_HEIGHT_DEFAULT: Final = 24


class TopPageCollector:
    """Fetches the data that ``lock top`` displays from the cluster."""

    def __init__(self, client: Client, prefix: str | None) -> None:
        self._client = client
        self._prefix = prefix
        self._thread_lock = threading.Lock()
        self._samples = DurationSamples()

    def load_history(self) -> None:
        """Load recent hold and wait durations from the history, if it is available."""
        since = format_api_timestamp(wall_clock_now() - HISTORY_WINDOW)
        try:
            entries = self._client.history(prefix=self._prefix, since=since)
            for entry in itertools.islice(entries, HISTORY_ENTRIES_MAX):
                with self._thread_lock:
                    self._samples.record_history_entry(entry)
        except (RequestRefused, Unavailable):
            return

    def follow_events(self) -> None:
        """Start a thread that collects hold and wait durations from new events."""
        threading.Thread(target=self._read_events, name="gorilla-top-events", daemon=True).start()

    def _read_events(self) -> None:
        with self._client.events(prefix=self._prefix) as stream:
            while True:
                try:
                    for event in stream:
                        with self._thread_lock:
                            self._samples.record_event(event)
                except Unavailable:
                    continue
                except GorillaError:
                    # Refused, or the client was closed: the page continues without new events.
                    return
                else:
                    return

    def collect(self) -> TopPageData:
        cluster = self._client.cluster.status()
        waited_for, holds, overview = self._fetch_top_locks()
        names = most_contended_lock_names(waited_for, WAIT_QUEUES_FETCHED_MAX)
        unheld = (overview.unheld_queues or ()) if overview else ()
        names += [queue.resource for queue in unheld[:WAIT_QUEUES_FETCHED_MAX]]
        states = [self._client.show(name, stale=True) for name in names]
        states.sort(key=lambda state: -len(state.waiters))
        with self._thread_lock:
            content = build_top_content(cluster, holds, states, self._samples, wall_clock_now())
        if overview is None:
            return content
        concerns = unset_to_none(overview.concerns) or ()
        return msgspec.structs.replace(
            content,
            concerns=concerns,
            concern_count=overview.concern_count,
            jobs=overview.jobs,
            unheld_queues=unheld,
        )

    def _fetch_top_locks(
        self,
    ) -> tuple[Sequence[HeldLockBody], Sequence[HeldLockBody], OverviewBody | None]:
        """Return the most contended locks, the longest-held locks, and the overview, if any."""
        try:
            found = self._client.overview(self._prefix, limit=HOLDS_SHOWN_MAX)
        except (NotFound, Unavailable):
            # A node of 0.1.0 has no overview, and a busy node with a million locks may not build it
            # in time. Fall back to the first locks of the listing.
            listed = self._client.list_locks(prefix=self._prefix, page=1_000, stale=True)
            locks = list(itertools.islice(listed, LOCKS_LISTED_MAX))
            return locks, locks, None
        # Alternative locks (``--or``) share their waiters. Keep only one such lock, to leave room
        # for other queues.
        queued = {one.resource for one in unset_to_none(found.queues) or found.most_waited}
        waited_for = [lock for lock in found.most_waited if lock.resource in queued]
        return waited_for, found.held_longest, found


@click.command(
    "top",
    cls=LeafCommand,
    examples=["gorilla lock top", "gorilla lock top --prefix orders/ --once"],
)
@PREFIX_OPTION
@flag("--once", "Show the overview once, and exit.")
@option(
    "--interval SECONDS",
    "Time between two updates.",
    DurationType(least=0.2),
    default=REFRESH_INTERVAL_S,
)
@click.pass_obj
def top(cli: CliState, /, prefix: str | None, *, once: bool, interval: float) -> int:
    """Show the locks and jobs that need attention, and the longest waits and holds.

    On a terminal, the screen is updated until you press Ctrl-C. In a pipe or a file, each update is
    appended to the output. The durations of finished holds and waits come from the last 15 minutes
    of the history, and from the events that arrive while this command runs.
    """
    deadline_s = cli.settings.deadline_s if once else min(cli.settings.deadline_s, PAGE_TIMEOUT_S)
    client = cli.client(deadline_s=deadline_s)
    client.preload_soon()
    collector = TopPageCollector(client, prefix)
    # Fail at once if no node responds to the first request.
    collector.collect()
    collector.load_history()
    if once:
        content = collector.collect()
        if cli.out.form == "table":
            cli.out.show_stream_item(content, _render_plain_page(content, cli.out))
        else:
            cli.out.show(_truncate_sections(content))
        return ExitCode.OK
    collector.follow_events()
    return 128 + _refresh_page_until_signal(collector, cli.out, interval)


def _refresh_page_until_signal(collector: TopPageCollector, out: Output, interval_s: float) -> int:
    """Refresh the page until a signal arrives, and return the signal number.

    On a terminal, an error is shown above the last page.
    """

    def collect() -> TopPageData | GorillaError:
        try:
            return collector.collect()
        except (RequestRefused, Unavailable) as error:
            return error

    last: TopPageData | None = None
    with InterruptiblePoller(collect, interval_s) as results, LiveDisplay(out) as pages:
        for found in results:
            if isinstance(found, TopPageData):
                last = found
            if pages.is_in_place:
                failure = explain_error(found).sentence if isinstance(found, GorillaError) else ""
                pages.show(last, _render_screen(last, failure, color=out.color))
            elif isinstance(found, GorillaError):
                raise found
            else:
                pages.show(_truncate_sections(found), _render_plain_page(found, out))
    return results.ended_by


def _render_plain_page(content: TopPageData, out: Output) -> str:
    return "\n".join(
        render_page(
            content, out.table_width, rows=ROWS_PER_SECTION * SECTION_COUNT, color=out.color
        )
    )


def _render_screen(content: TopPageData | None, failure: str, *, color: bool) -> str:
    width, height = shutil.get_terminal_size((WIDTH_DEFAULT, TERMINAL_HEIGHT_DEFAULT))
    lines = render_view(failure, width) if failure else []
    if content is not None:
        lines += render_page(
            content, width, rows=max(height - _PAGE_OVERHEAD_LINES, 2 * SECTION_COUNT), color=color
        )
    return "\n".join(lines[: height - 1])
