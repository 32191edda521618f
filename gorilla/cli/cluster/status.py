"""``gorilla cluster status``: shows the state of a cluster as a table, JSON or YAML."""

import time
from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from gorilla.cli.cluster.evidence import AddressProbeResult, ClusterProbeResults
from gorilla.cli.cluster.impact import ID_CHARS_SHOWN
from gorilla.cli.cluster.probe import ClusterProbe, query_members
from gorilla.cli.failures import CommandError, ExitCode, explain_error
from gorilla.cli.terminal.live import InterruptiblePoller, LiveDisplay
from gorilla.cli.terminal.output import Output
from gorilla.cli.terminal.tables import Cell, Column, NameValueList, StyledText, Table, View
from gorilla.cli.terminal.times import format_timestamp
from gorilla.diagnosis.problems import (
    RESTORE_FROM_SURVIVOR_REMEDY,
    QuorumStatus,
    describe_health_problems,
    finalisable_cluster_version,
    format_finalise_instruction,
    is_starting_without_leader,
    is_up,
    iter_alarm_messages,
    members_by_version,
)
from gorilla.text.quantities import format_count
from gorilla.wire.cluster import ClusterBody, MemberBody

HEALTH_POLL_INTERVAL_S: Final = 1.0
RESTORED_FENCING_TOKEN_MIN: Final = 1 << 40
"""Fencing tokens at or above this value show that the cluster was restored from a backup. This is
needed for old releases, which don't report the pause in grants (the hold-off) after a restore."""

HEALTH_WAIT_S_MAX: Final = 300.0
"""Seconds for which ``--watch`` waits for the cluster to become healthy after a change."""


# -- JSON and YAML output


class QueriedAddress(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """One queried address in the output of ``-o json``."""

    url: str
    node: str | None = None
    """The name of the node that responded, or null if none did."""
    role: str | None = None
    term: int | None = None
    leader: str | None = None
    """The leader according to this node."""
    failure: str | None = None


class UnavailableStatus(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """The document that ``-o json`` prints instead of a status if no node responds."""

    unavailable: str
    asked: tuple[QueriedAddress, ...] = ()


class ClusterStatusDocument(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """The status document for ``-o json``: derived values, and the node's complete view."""

    quorum: int
    up: int
    tolerates: int
    """Number of members that may be down at the same time."""
    may_fail: int
    """Number of members that may still fail now. It is negative if there is no quorum."""
    healthy: bool
    alarms: tuple[str, ...]
    cluster: ClusterBody
    asked: tuple[QueriedAddress, ...] = ()


def build_status_document(survey: ClusterProbeResults) -> ClusterStatusDocument | UnavailableStatus:
    """Return the status document for JSON or YAML output."""
    if survey.best_view is None:
        sentence = explain_error(survey.no_view_error()).sentence
        return UnavailableStatus(
            unavailable=sentence, asked=tuple(map(_summarize_address, survey.addresses))
        )
    return build_status(survey.best_view, survey.addresses)


def build_status(
    view: ClusterBody, addresses: Sequence[AddressProbeResult] = ()
) -> ClusterStatusDocument:
    """Derive the status from the most reliable cluster view and the results of all addresses."""
    quorum = QuorumStatus.of(view.members)
    names = {member.http: member.name for member in view.members}
    said = {
        address.view.node if address.view else names.get(address.host): address.startup_progress
        for address in addresses
    }
    starts = {node: words for node, words in said.items() if node and words}
    return ClusterStatusDocument(
        quorum=quorum.needed,
        up=quorum.up,
        tolerates=quorum.tolerates,
        may_fail=quorum.spare_members,
        healthy=not (view.hold_off or any(describe_health_problems(view))),
        alarms=tuple(
            iter_alarm_messages(
                view, [address.view for address in addresses if address.view], starts
            )
        ),
        cluster=view,
        asked=tuple(map(_summarize_address, addresses)),
    )


def _summarize_address(address: AddressProbeResult) -> QueriedAddress:
    view = address.view
    if view is None:
        return QueriedAddress(url=address.url, failure=address.failure)
    leader = None if view.leader is None else view.leader.name
    return QueriedAddress(
        url=address.url, node=view.node, role=view.role, term=view.term, leader=leader
    )


# -- table output


def format_survey(survey: ClusterProbeResults) -> list[View]:
    """Return the output of ``gorilla cluster status``."""
    best_view, addresses = survey.best_view, survey.addresses
    views = [] if best_view is None else format_status(best_view, addresses)
    if (
        best_view is None
        or not survey.has_leader
        or any(address.view is None for address in addresses)
    ):
        views.append(build_responses_table(addresses))
    remedy = no_leader_remedy(survey)
    return [*views, remedy] if remedy else views


def format_status(view: ClusterBody, addresses: Sequence[AddressProbeResult] = ()) -> list[View]:
    """Format one node's view of the cluster as a summary and a table of members."""
    raised = build_status(view, addresses).alarms
    cluster_id = view.cluster_id[:ID_CHARS_SHOWN] or f"unknown to {view.node}"
    pairs: list[tuple[str, Cell]] = [
        ("Cluster", f"{view.name} ({cluster_id})"),
        ("Leader", _format_leader(view)),
        ("Members", _format_quorum(view)),
        ("Locks", _format_lock_counts(view)),
        ("Version", _format_versions(view)),
        ("Snapshots", _format_snapshot_health(view)),
        ("History", _format_history_health(view)),
    ]
    if not view.cluster_id:  # a node outside a cluster has no cluster version or database state
        pairs[4:] = [("Version", view.version)]
    if view.hold_off is msgspec.UNSET and view.fencing_counter >= RESTORED_FENCING_TOKEN_MIN:
        unknown = f"unknown: the cluster was restored, and {view.node} is too old to report it"
        pairs.append(("Hold-off", StyledText(unknown, "warn")))
    pairs += [
        ("Alarm" if not at else "", StyledText(text, "bad")) for at, text in enumerate(raised)
    ]
    note = _format_follower_view_caveat(view)
    return [
        NameValueList(pairs),
        build_member_table(view.members, with_addresses=False),
        *([note] if note else []),
    ]


def _format_leader(view: ClusterBody) -> Cell:
    if not view.cluster_id:
        return StyledText(f"unknown to {view.node}", "warn")
    if view.leader is None:
        return StyledText(f"none, in term {view.term}", "bad")
    return f"{view.leader.name}, in term {view.term}"


def _format_lock_counts(view: ClusterBody) -> Cell:
    if not view.cluster_id or is_starting_without_leader(view):
        return StyledText(f"unknown to {view.node}", "warn")
    return f"{view.held} held, {view.waiting} waiting, {format_count(view.sessions, 'session')}"


def _format_quorum(view: ClusterBody) -> Cell:
    if is_starting_without_leader(view):
        return StyledText(f"unknown until {view.node} has started", "warn")
    quorum = QuorumStatus.of(view.members)
    figures = f"{quorum.up} of {len(quorum.members)} up, {quorum.needed} needed"
    if quorum.spare_members < 0:
        return StyledText(f"{figures}: no quorum", "bad")
    if quorum.spare_members == 0:
        return StyledText(f"{figures}: no more may fail", "warn")
    return f"{figures}: {quorum.spare_members} more may fail"


def _format_versions(view: ClusterBody) -> str:
    text = (
        f"{', '.join(members_by_version(view)) or view.version}; "
        f"cluster version {view.cluster_version}"
    )
    level = finalisable_cluster_version(view)
    return (
        f"{text}, can be finalised to {level} ({format_finalise_instruction(level)})"
        if level
        else text
    )


def _format_snapshot_health(view: ClusterBody) -> Cell:
    health = view.snapshots
    if not health.configured:
        return StyledText("no database is configured", "warn")
    if health.failing_since is not None:
        return StyledText(f"failing since {format_timestamp(health.failing_since)} UTC", "bad")
    return (
        "none yet"
        if health.stored_at is None
        else f"newest {format_timestamp(health.stored_at)} UTC"
    )


def _format_history_health(view: ClusterBody) -> Cell:
    health = view.history
    if not health.configured:
        return "not kept"
    if health.failing_since is not None:
        return StyledText(f"failing since {format_timestamp(health.failing_since)} UTC", "bad")
    behind = health.behind
    return "kept" if behind is None else f"kept, {format_count(behind, 'event')} behind"


def _format_follower_view_caveat(view: ClusterBody) -> str:
    if view.role == "leader":
        return ""
    return f"{view.node} reports this, but only the leader knows how far behind each member is."


def build_member_table(members: Sequence[MemberBody], *, with_addresses: bool) -> Table:
    """Return a table of the members that shows either their health or their addresses and ids."""
    columns = [Column("MEMBER"), Column("ROLE"), Column("STATE")]
    if with_addresses:
        columns += [Column("HTTP", flexible=True), Column("PEER", flexible=True), Column("ID")]
    else:
        columns += [
            Column("LAG", right=True),
            Column("HEARD", right=True),
            Column("VERSION"),
            Column("HTTP", flexible=True),
        ]
    return Table(
        columns, [_format_member_row(member, with_addresses=with_addresses) for member in members]
    )


def _format_member_row(member: MemberBody, *, with_addresses: bool) -> list[Cell]:
    row: list[Cell] = [
        StyledText(member.name, "strong") if member.role == "leader" else member.name,
        member.role,
        _format_member_state(member),
    ]
    if with_addresses:
        return [*row, member.http, member.peer, member.id[:ID_CHARS_SHOWN]]
    heard = None if member.heard is None else f"{member.heard:.1f}s"
    return [*row, member.lag, heard, member.version, member.http]


def _format_member_state(member: MemberBody) -> StyledText:
    if not is_up(member):
        return StyledText("silent" if member.connected else "down", "bad")
    if member.relearning:
        return StyledText("no vote", "bad")
    if member.lagging:
        return StyledText("lagging", "warn")
    return StyledText("drained", "warn") if member.draining else StyledText("up", "good")


_ACCESS_DENIED_REMEDY: Final = (
    "The nodes refuse this client; gorilla context show says where its token comes from."
)
_STILL_STARTING_REMEDY: Final = "No node has started yet; their logs have the details."
_NO_RESPONSE_REMEDY: Final = (
    "No node responds. Check that the nodes are running and that the endpoints are right; "
    "gorilla context show says where they come from."
)


def no_leader_remedy(survey: ClusterProbeResults) -> str:
    """Return advice on how to repair a cluster without a leader, or "" if it has a leader."""
    best_view = survey.best_view
    if best_view is None:
        is_starting = any(address.startup_progress for address in survey.addresses)
        return (
            _ACCESS_DENIED_REMEDY
            if survey.denied_addresses
            else _STILL_STARTING_REMEDY
            if is_starting
            else _NO_RESPONSE_REMEDY
        )
    if survey.has_leader:
        return ""
    if not best_view.cluster_id:
        return f"{best_view.node} is not in a cluster yet; its log has the details."
    # Waiting does not help a node with an empty data directory.
    views = (
        address.view for address in survey.addresses if address.view and address.view.cluster_id
    )
    starting = [view.node for view in views if view.starting]
    if starting:
        return (
            f"Still starting: {', '.join(starting)}. This takes a while if there are many locks; "
            "try again in a moment."
        )
    answering = {address.view.node for address in survey.addresses if address.view is not None}
    # A node's view of its peers is a few seconds old, so a member that did not respond to us counts
    # as down too.
    down = [
        member.name
        for member in best_view.members
        if member.name not in answering or not is_up(member)
    ]
    missing = QuorumStatus.of(best_view.members).needed - (len(best_view.members) - len(down))
    if missing <= 0:
        return (
            "Enough members are up to elect a leader, which takes a few seconds. If there is "
            "still none, check their logs and run gorilla doctor."
        )
    more = format_count(missing, "more member")
    return (
        f"Without a quorum, all requests fail. Start {_join_with_or(down)}, or "
        f"repair the network to it: {more} must be up. Only if their disks are lost for good, "
        f"{RESTORE_FROM_SURVIVOR_REMEDY}."
    )


def _join_with_or(names: Sequence[str]) -> str:
    return " or ".join([", ".join(names[:-1]), names[-1]] if len(names) > 1 else names)


def build_responses_table(addresses: Sequence[AddressProbeResult]) -> Table:
    """Return a table of the queried addresses, and the leader that each one reports."""
    columns = [
        Column("ASKED", flexible=True),
        Column("NODE"),
        Column("SAYS", flexible=True),
    ]
    return Table(columns, [_format_response_row(address) for address in addresses])


def _format_response_row(address: AddressProbeResult) -> list[Cell]:
    view = address.view
    if address.startup_progress is not None:
        node = None if view is None else view.node
        return [
            address.url,
            node,
            StyledText(f"it is starting: {address.startup_progress}", "warn"),
        ]
    if view is None:
        what = "refused" if address.is_denied else "unavailable"
        return [address.url, None, StyledText(f"{what}: {address.failure.rstrip('.')}", "bad")]
    quorum = QuorumStatus.of(view.members)
    up = f"{quorum.up} of {len(quorum.members)} members up"
    if view.leader is None:
        says = StyledText(f"no leader in term {view.term}, {up}", "bad")
    elif view.role == "leader":
        says = StyledText(f"it leads term {view.term}, {up}", "good")
    else:
        says = StyledText(f"{view.leader.name} leads term {view.term}", "")
    return [address.url, view.node, says]


# -- watching


def watch(probe: ClusterProbe, out: Output, interval_s: float) -> int:
    """Show the status of the cluster until Ctrl-C, even while no node responds.

    Returns:
        The number of the signal that stopped the display.

    """
    results = InterruptiblePoller(lambda: query_members(probe), interval_s)
    with results, LiveDisplay(out, keeps_last=True) as pages:
        for survey in results:
            pages.show(build_status_document(survey), out.render(format_survey(survey)))
    return results.ended_by


def wait_until_healthy(
    probe: ClusterProbe,
    out: Output,
    *,
    limit_s: float = HEALTH_WAIT_S_MAX,
    pause: Callable[[float], None] = time.sleep,
) -> None:
    """Wait until all members are up and caught up, reporting the remaining problems meanwhile.

    Raises:
        CommandError: The cluster was not healthy in time.

    """
    reported, waited_s = "", 0.0
    while True:
        survey = query_members(probe)
        if survey.best_view is None:
            lacks = explain_error(survey.no_view_error()).sentence.rstrip(".")
        elif not (lacks := "; ".join(describe_health_problems(survey.best_view))):
            if hold_off := survey.best_view.hold_off:
                out.say(f"The members are healthy. {hold_off.sentence}", "warn")
            else:
                out.say("The cluster is healthy.", "good")
            return
        if waited_s >= limit_s:
            text = f"Not healthy after {limit_s:.0f} s: {lacks}. The change itself was made."
            raise CommandError(text, ExitCode.CONFLICT)
        if lacks != reported:
            out.say(f"Waiting: {lacks}.")
        reported = lacks
        pause(HEALTH_POLL_INTERVAL_S)
        waited_s += HEALTH_POLL_INTERVAL_S
