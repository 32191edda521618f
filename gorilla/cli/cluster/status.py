"""``gorilla cluster status``: the state of a cluster, for people and for programs."""

import time
from collections.abc import Callable, Iterator, Sequence
from itertools import chain
from typing import Final

import msgspec

from gorilla.cli.cluster.checks import access_alarms
from gorilla.cli.cluster.evidence import Address, Around
from gorilla.cli.cluster.impact import Outlook, Stage, stage_of
from gorilla.cli.cluster.probe import ClusterProbe, query_members
from gorilla.cli.failures import CommandError, Exit, explained
from gorilla.cli.terminal.live import Pages, Repeated
from gorilla.cli.terminal.output import Output
from gorilla.cli.terminal.tables import Cell, Column, Facts, Styled, Table, View, counted
from gorilla.diagnosis.checks import CERTIFICATE_DAYS_LOW
from gorilla.diagnosis.troubles import has_state, is_up, knows_little
from gorilla.wire.cluster import ClusterBody, MemberBody
from gorilla.wire.membership import ChangeReportBody

LAG_HEALTHY_MAX: Final = 1_000
"""Entries that a healthy member may be behind."""

_ID_CHARS: Final = 8
_DAY_S: Final = 24 * 3_600


class QueriedAddress(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """An address that was asked, as in ``-o json``."""

    url: str
    node: str | None = None
    """The node that answered; null if none did."""
    role: str | None = None
    term: int | None = None
    leader: str | None = None
    """The leader according to this node."""
    failure: str | None = None


class Unanswered(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """The document that ``-o json`` prints instead of a status if nobody answers."""

    unavailable: str
    asked: tuple[QueriedAddress, ...] = ()


class Status(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """The status document for ``-o json``: derived values, and everything that the node said."""

    quorum: int
    up: int
    tolerates: int
    """Number of members that may be down at the same time."""
    may_fail: int
    """Number of members that may still fail now; below 0, there is no quorum."""
    healthy: bool
    alarms: tuple[str, ...]
    cluster: ClusterBody
    asked: tuple[QueriedAddress, ...] = ()


def status_of(view: ClusterBody, answers: Sequence[Address] = ()) -> Status:
    """Derive the status from a view.

    Args:
        view: The best view.
        answers: The answers from all addresses that were asked.

    """
    stage = stage_of(view)
    return Status(
        quorum=stage.quorum,
        up=stage.up,
        tolerates=stage.tolerates,
        may_fail=stage.spare,
        healthy=not any(True for _ in missing(view)),
        alarms=tuple(alarms(view, answers)),
        cluster=view,
        asked=queried_addresses(answers),
    )


def missing(view: ClusterBody, answers: Sequence[Address] = ()) -> Iterator[str]:
    """Yield the reasons why a cluster is not healthy, except problems of the database."""
    names = {one.http: one.name for one in view.members}
    said = {one.view.node if one.view else names.get(one.host): one.starting for one in answers}
    said[view.node] = view.starting
    starting = {node: words for node, words in said.items() if node and words}
    if view.leader is None and not knows_little(view):
        yield "no leader is known"
    yield from filter(None, (_trouble_of(one) for one in view.members if one.name not in starting))
    yield from (f"{node} is starting: {starting[node]}" for node in sorted(starting))
    if view.starting is None and not view.caught_up:
        yield f"{view.node} has not caught up"


def _trouble_of(one: MemberBody) -> str:
    if not is_up(one):
        return f"{one.name} can't be reached"
    if one.relearning:
        return f"{one.name} is recovering data that its disk lost, and does not vote"
    if one.lag is not None and one.lag > LAG_HEALTHY_MAX:
        return f"{one.name} is {one.lag} entries behind"
    return ""


def alarms(view: ClusterBody, answers: Sequence[Address] = ()) -> Iterator[str]:
    """Yield the problems that need attention; ``answers`` are what all nodes say."""
    stage = stage_of(view)
    if stage.spare < 0 and not knows_little(view):
        yield f"There is no quorum: {stage.up} up, {stage.quorum} needed. All requests fail."
    for text in missing(view, answers):
        yield f"{text.replace('no leader', 'No leader')}."
    for one in view.members:
        if one.disk_losses and not one.relearning:
            yield f"The disk of {one.name} has lost confirmed data: run gorilla doctor."
    if view.snapshots.failing_since is not None:
        yield f"Snapshots have failed since {view.snapshots.failing_since} UTC; locks still work."
    if view.history.failing_since is not None:
        since = view.history.failing_since
        yield f"{view.node} has failed to write the history since {since} UTC; locks still work."
    yield from chain.from_iterable(map(_own_alarms, (view, *_others(view, answers))))
    versions = {one.version for one in view.members if one.version is not None}
    if len(versions) > 1:
        yield f"Versions are mixed ({', '.join(sorted(versions))}): finish the upgrade."


def _others(view: ClusterBody, answers: Sequence[Address]) -> list[ClusterBody]:
    """Return one view of each node that answered, except that of ``view``."""
    views = {one.view.node: one.view for one in answers if one.view is not None}
    return [views[node] for node in sorted(views) if node != view.node]


def _own_alarms(view: ClusterBody) -> Iterator[str]:
    """Yield the problems that each node tells only of itself."""
    yield from _certificate_alarms(view)
    yield from access_alarms(view)


def _certificate_alarms(view: ClusterBody) -> Iterator[str]:
    health = view.certificate
    if health is None:
        return
    if health.left <= 0:
        yield f"The certificate of {view.node} ended on {health.ends_at} UTC: renew it."
    elif health.left < CERTIFICATE_DAYS_LOW * _DAY_S:
        days = f"{health.left / _DAY_S:.0f} days, on {health.ends_at} UTC"
        yield f"The certificate of {view.node} ends in {days}: renew it."
    if health.refused_since is not None:
        since = health.refused_since
        yield f"{view.node} can't use its renewed certificate since {since} UTC: see its log."


def around_views(around: Around) -> list[View]:
    """Return the output of ``gorilla cluster status``."""
    best, answers = around.best, around.addresses
    views = [] if best is None else status_views(best, answers)
    if best is None or not around.has_leader or any(one.view is None for one in answers):
        views.append(answers_table(answers))
    remedy = remedy_of(around)
    return [*views, remedy] if remedy else views


def status_views(view: ClusterBody, answers: Sequence[Address] = ()) -> list[View]:
    """Return the part of ``gorilla cluster status`` that describes the best view."""
    raised = list(alarms(view, answers))
    pairs: list[tuple[str, Cell]] = [
        ("Cluster", f"{view.name} ({view.cluster_id[:_ID_CHARS] or 'not formed'})"),
        ("Leader", _leader(view)),
        ("Members", _members_in_words(view)),
        ("Locks", f"{view.held} held, {view.waiting} waiting, {counted(view.sessions, 'session')}"),
        ("Version", _version(view)),
        ("Snapshots", _snapshots(view)),
        ("History", _history(view)),
    ]
    pairs += [("Alarm" if not at else "", Styled(text, "bad")) for at, text in enumerate(raised)]
    note = _note(view)
    return [Facts(pairs), member_table(view.members, places=False), *([note] if note else [])]


def _leader(view: ClusterBody) -> Cell:
    if view.leader is None:
        return Styled(f"none, in term {view.term}", "bad")
    return f"{view.leader.name}, in term {view.term}"


def _members_in_words(view: ClusterBody) -> Cell:
    if knows_little(view):
        return Styled(f"unknown until {view.node} has started", "warn")
    stage = stage_of(view)
    counted = f"{stage.up} of {len(stage.members)} up, {stage.quorum} needed"
    if stage.spare < 0:
        return Styled(f"{counted}: no quorum", "bad")
    if stage.spare == 0:
        return Styled(f"{counted}: no more may fail", "warn")
    return f"{counted}: {stage.spare} more may fail"


def _version(view: ClusterBody) -> str:
    levels = [one.feature_level for one in view.members]
    lowest = min((level for level in levels if level is not None), default=view.cluster_version)
    versions = sorted({one.version for one in view.members if one.version is not None})
    told = f"{', '.join(versions) or view.version}; cluster version {view.cluster_version}"
    if has_state(view) and None not in levels and lowest > view.cluster_version:
        return f"{told}, can be finalised to {lowest} (cluster.finalise_level)"
    return told


def _snapshots(view: ClusterBody) -> Cell:
    health = view.snapshots
    if not health.configured:
        return Styled("no database is configured", "warn")
    if health.failing_since is not None:
        return Styled(f"failing since {_moment(health.failing_since)}", "bad")
    return "none yet" if health.stored_at is None else f"newest {_moment(health.stored_at)}"


def _history(view: ClusterBody) -> Cell:
    health = view.history
    if not health.configured:
        return "not kept"
    if health.failing_since is not None:
        return Styled(f"failing since {_moment(health.failing_since)}", "bad")
    behind = health.behind
    return "kept" if behind is None else f"kept, {counted(behind, 'event')} behind"


def _moment(stamp: str) -> str:
    return f"{stamp.replace('T', ' ')} UTC"


def _note(view: ClusterBody) -> str:
    if view.role == "leader":
        return ""
    return f"{view.node} reports this, but only the leader knows how far behind each member is."


def member_table(members: Sequence[MemberBody], *, places: bool) -> Table:
    """Return a table of the members.

    Args:
        members: The members in the order of the rows.
        places: Whether to show addresses and ids instead of the state.

    """
    columns = [Column("MEMBER"), Column("ROLE"), Column("STATE")]
    if places:
        columns += [Column("HTTP", flexible=True), Column("PEER", flexible=True), Column("ID")]
    else:
        columns += [
            Column("LAG", right=True),
            Column("HEARD", right=True),
            Column("VERSION"),
            Column("HTTP", flexible=True),
        ]
    return Table(columns, [_member_row(one, places=places) for one in members])


def _member_row(one: MemberBody, *, places: bool) -> list[Cell]:
    row: list[Cell] = [
        Styled(one.name, "strong") if one.role == "leader" else one.name,
        one.role,
        _state(one),
    ]
    if places:
        return [*row, one.http, one.peer, one.id[:_ID_CHARS]]
    heard = None if one.heard is None else f"{one.heard:.1f}s"
    return [*row, one.lag, heard, one.version, one.http]


def _state(one: MemberBody) -> Styled:
    if not is_up(one):
        return Styled("silent" if one.connected else "down", "bad")
    if one.relearning:
        return Styled("no vote", "bad")
    return Styled("drained", "warn") if one.draining else Styled("up", "good")


def plan_views(
    outlook: Outlook, report: ChangeReportBody | None, *, warnings: bool = True
) -> list[View]:
    """Return the plan of a change, with or without its warnings."""
    views: list[View] = []
    if report is not None and report.steps:
        steps = [f"  {number}. {step}" for number, step in enumerate(report.steps, start=1)]
        views.append("\n".join(["Steps:", *steps]))
    views.append(_stages(outlook.stages))
    if warnings and outlook.warnings:
        views.append("\n".join(f"! {text}" for text in outlook.warnings))
    return views


def _stages(stages: Sequence[Stage]) -> Table:
    columns = [
        Column(""),
        Column("MEMBERS", flexible=True),
        Column("UP", right=True),
        Column("NEEDED", right=True),
        Column("MAY FAIL", right=True),
    ]
    return Table(columns, [_stage_row(stage) for stage in stages])


def _stage_row(stage: Stage) -> list[Cell]:
    spare: Cell = stage.spare
    if stage.spare <= 0:
        spare = Styled(
            "none" if stage.spare == 0 else "no quorum", "bad" if stage.spare else "warn"
        )
    up = f"{stage.up} of {len(stage.members)}"
    return [stage.when, ", ".join(stage.members), up, stage.quorum, spare]


def report_views(
    report: ChangeReportBody, already: str = "the cluster is already in this state"
) -> list[View]:
    """Return the report on a completed change.

    Args:
        report: The result of the change.
        already: The existing state, if there was nothing to do.

    """
    done = "\n".join(["Done:", *(f"  {step}" for step in report.steps)])
    columns = [
        Column("MEMBER"),
        Column("HTTP", flexible=True),
        Column("PEER", flexible=True),
        Column("ID"),
    ]
    rows: list[list[Cell]] = [
        [one.name, one.http, one.peer, one.id[:_ID_CHARS]] for one in report.members
    ]
    count = len(report.members)
    may = "none may be down" if not report.tolerates else f"{report.tolerates} may be down at once"
    return [
        done if report.steps else f"Nothing to do: {already}.",
        Table(columns, rows),
        f"{count} members, {report.quorum} needed: {may}.",
    ]


def queried_addresses(answers: Sequence[Address]) -> tuple[QueriedAddress, ...]:
    """Return the answers in the form for programs."""
    return tuple(map(_queried_address, answers))


def _queried_address(one: Address) -> QueriedAddress:
    view = one.view
    if view is None:
        return QueriedAddress(url=one.url, failure=one.failure)
    leader = None if view.leader is None else view.leader.name
    return QueriedAddress(
        url=one.url, node=view.node, role=view.role, term=view.term, leader=leader
    )


_REFUSED: Final = (
    "The nodes refuse this client; gorilla context show says where its token comes from."
)
_STARTING: Final = "No node has started yet; their logs have the details."
_SILENT: Final = (
    "No node answers. Check that the nodes are running and that the endpoints are right; "
    "gorilla context show says where they come from."
)


def remedy_of(around: Around) -> str:
    """Return what to do if nobody leads, or an empty text if somebody does."""
    best = around.best
    if best is None:
        is_starting = any(one.starting for one in around.addresses)
        return _REFUSED if around.denied else _STARTING if is_starting else _SILENT
    if around.has_leader:
        return ""
    if not best.cluster_id:
        return f"{best.node} is not in a cluster yet; its log has the details."
    starting = [one.view.node for one in around.addresses if one.view and one.view.starting]
    if starting:
        return (
            f"Still starting: {', '.join(starting)}. This takes a while if there are many locks; "
            "try again in a moment."
        )
    answering = {one.view.node for one in around.addresses if one.view is not None}
    # What a node says of the others is some seconds old, so our own answers count too.
    down = [one.name for one in best.members if one.name not in answering or not is_up(one)]
    missing = stage_of(best).quorum - (len(best.members) - len(down))
    if missing <= 0:
        return (
            "Enough members are up to elect a leader, which takes a few seconds. If there is "
            "still none, check their logs and run gorilla doctor."
        )
    more = counted(missing, "more member")
    return (
        f"Without a quorum, all requests fail, but nothing is lost. Start {_either(down)}, or "
        f"repair the network to it: {more} must be up. Only if their disks are lost for good: "
        "gorilla snapshot restore."
    )


def _either(names: Sequence[str]) -> str:
    return " or ".join([", ".join(names[:-1]), names[-1]] if len(names) > 1 else names)


def answers_table(answers: Sequence[Address]) -> Table:
    """Return a table of the addresses and what each answer says about the leader."""
    columns = [
        Column("ASKED", flexible=True),
        Column("NODE"),
        Column("SAYS", flexible=True),
    ]
    return Table(columns, [_answer_row(one) for one in answers])


def _answer_row(one: Address) -> list[Cell]:
    view = one.view
    if one.starting is not None:
        node = None if view is None else view.node
        return [one.url, node, Styled(f"it is starting: {one.starting}", "warn")]
    if view is None:
        what = "refused" if one.is_denied else "no answer"
        return [one.url, None, Styled(f"{what}: {one.failure.rstrip('.')}", "bad")]
    if view.leader is None:
        says = Styled(f"no leader in term {view.term}, {_up_in_words(view)}", "bad")
    elif view.role == "leader":
        says = Styled(f"it leads term {view.term}, {_up_in_words(view)}", "good")
    else:
        says = Styled(f"{view.leader.name} leads term {view.term}", "")
    return [one.url, view.node, says]


def _up_in_words(view: ClusterBody) -> str:
    stage = stage_of(view)
    return f"{stage.up} of {len(stage.members)} members up"


INTERVAL_S: Final = 1.0
HEALTHY_S_MAX: Final = 300.0
"""Time for which ``--watch`` waits until the cluster is healthy after a change (seconds)."""


def watch(looker: ClusterProbe, out: Output, interval_s: float) -> int:
    """Show the status of the cluster until Ctrl-C, also while nothing answers.

    Returns:
        The signal that ended it.

    """
    results = Repeated(lambda: query_members(looker), interval_s)
    with results, Pages(out, keeps_last=True) as pages:
        for around in results:
            pages.show(document_of(around), out.text_of(around_views(around)))
    return results.ended_by


def document_of(around: Around) -> Status | Unanswered:
    """Return the status in the form for programs."""
    if around.best is None:
        sentence = explained(around.no_answer()).sentence
        return Unanswered(unavailable=sentence, asked=queried_addresses(around.addresses))
    return status_of(around.best, around.addresses)


def until_healthy(
    looker: ClusterProbe,
    out: Output,
    *,
    limit_s: float = HEALTHY_S_MAX,
    pause: Callable[[float], None] = time.sleep,
) -> ClusterBody:
    """Wait until all members are up and close to the leader; report what is missing meanwhile.

    Raises:
        CommandError: The cluster was not healthy in time.

    """
    told, waited_s = "", 0.0
    while True:
        view, lacks = _lacks(looker)
        if view is not None and not lacks:
            out.say("The cluster is healthy.", "good")
            return view
        if waited_s >= limit_s:
            text = f"Not healthy after {limit_s:.0f} s: {lacks}. The change itself was made."
            raise CommandError(text, Exit.CONFLICT)
        if lacks != told:
            out.say(f"Waiting: {lacks}.")
        told = lacks
        pause(INTERVAL_S)
        waited_s += INTERVAL_S


def _lacks(looker: ClusterProbe) -> tuple[ClusterBody | None, str]:
    around = query_members(looker)
    if around.best is None:
        return None, explained(around.no_answer()).sentence.rstrip(".")
    return around.best, "; ".join(missing(around.best))
