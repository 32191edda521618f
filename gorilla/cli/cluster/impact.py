"""Computes and formats the effect of a change on the quorum: before, during and after. No I/O."""

from collections.abc import Iterator, Mapping
from typing import Final, Literal

import msgspec

from gorilla.cli.terminal.tables import Cell, Column, StyledText, Table, View
from gorilla.diagnosis.problems import QuorumStatus, gets_requests, is_up
from gorilla.wire.cluster import ClusterBody, MemberBody
from gorilla.wire.membership import ChangeReportBody

ID_CHARS_SHOWN: Final = 8
"""Number of leading characters of a member or cluster id that are shown."""

_TWO_MEMBER_CLUSTER_SIZE: Final = 2


class RequestedClusterChange(msgspec.Struct, frozen=True, kw_only=True):
    kind: Literal["add", "replace", "remove", "move", "transfer", "drain", "undrain"]
    member: str
    """Name or id of the affected member. For a replacement, it names the new member. It is empty
    for a leadership transfer without a given target."""
    leaving: str = ""
    """Name or id of the member that is replaced."""


class ChangeImpact(msgspec.Struct, frozen=True, kw_only=True):
    """The effects of a change, with warnings for the operator."""

    stages: dict[str, QuorumStatus]
    """The quorum at each stage of the change, in chronological order."""
    warnings: tuple[str, ...]

    @property
    def loses_quorum(self) -> bool:
        """Whether the quorum would be lost at any stage."""
        _, *later = self.stages.values()
        return any(stage.spare_members < 0 for stage in later)

    @property
    def reduces_fault_tolerance(self) -> bool:
        """Whether fewer members may fail after the change than now."""
        stages = list(self.stages.values())
        return stages[-1].spare_members < stages[0].spare_members


def compute_impact(
    view: ClusterBody, change: RequestedClusterChange, report: ChangeReportBody | None
) -> ChangeImpact:
    """Compute the effects of a change.

    Args:
        view: The cluster before the change, preferably as its leader sees it.
        change: The change.
        report: The result of the dry run, or None if the dry run was refused.

    """
    now = QuorumStatus.of(view.members)
    leaving = _resolve_member_name(view, change.leaving or change.member)
    without = QuorumStatus.of([member for member in view.members if member.name != leaving])
    stages = {"now": now}
    if change.kind == "add":
        stages["after it"] = _quorum_after_adding(now, change.member, report)
    elif change.kind == "replace":
        stages["for a moment"] = without
        stages["after it"] = _quorum_after_adding(without, change.member, report)
    elif change.kind == "remove":
        stages["after it"] = without
    warnings = (*_quorum_warnings(tuple(stages.values())), *_member_warnings(view, change))
    return ChangeImpact(stages=stages, warnings=warnings)


def _quorum_after_adding(
    current_quorum: QuorumStatus, name: str, report: ChangeReportBody | None
) -> QuorumStatus:
    if report is not None and len(report.members) == len(current_quorum.members):
        return current_quorum  # the node is already a member, so nothing changes
    # A new member catches up before it joins the quorum, so it is counted as up.
    return QuorumStatus(
        members=tuple(sorted((*current_quorum.members, name))), up=current_quorum.up + 1
    )


def _resolve_member_name(view: ClusterBody, key: str) -> str:
    """Return the name of a member from its id or name."""
    return next((member.name for member in view.members if key == member.id), key)


def _quorum_warnings(stages: tuple[QuorumStatus, ...]) -> Iterator[str]:
    if len(stages) == 1:
        return
    before, *between, after = stages
    for stage in between:
        if stage.spare_members <= 0 < before.spare_members:
            yield (
                "Between the two steps, for the length of one commit, "
                f"{_describe_required_members(stage)} must be up."
            )
    if after.spare_members < 0:
        yield (
            f"{after.up} of {len(after.members)} members would be up, and {after.needed} are "
            "needed: all requests would fail, and you could not undo the change."
        )
    elif after.spare_members < before.spare_members:
        yield (
            f"Fewer members may fail than now: {after.spare_members or 'none'} "
            f"instead of {before.spare_members}."
        )
    yield from _cluster_size_warnings(before, after)


def _describe_required_members(stage: QuorumStatus) -> str:
    return (
        " and ".join(stage.members)
        if len(stage.members) <= _TWO_MEMBER_CLUSTER_SIZE
        else (f"{stage.needed} of {', '.join(stage.members)}")
    )


def _cluster_size_warnings(before: QuorumStatus, after: QuorumStatus) -> Iterator[str]:
    count = len(after.members)
    if count == len(before.members):
        return
    if count == 1:
        yield "One member is left: its disk holds the only copy of the locks."
    elif count == _TWO_MEMBER_CLUSTER_SIZE:
        yield "Two members tolerate no loss: both must be up. Add a third one at once."
    elif count % 2 == 0:
        yield (
            f"{count} members tolerate the loss of {after.tolerates}, no more than "
            f"{count - 1} do. Use an odd number, such as {count + 1}."
        )


def _member_warnings(view: ClusterBody, change: RequestedClusterChange) -> Iterator[str]:
    name = _resolve_member_name(view, change.leaving or change.member)
    about = next((member for member in view.members if member.name == name), None)
    if about is None:
        return
    leads = view.leader is not None and view.leader.id == about.id
    if leads and change.kind in {"remove", "replace", "drain"}:
        yield f"{name} leads: it hands over leadership first, and requests wait for a moment."
    if change.kind in {"remove", "replace"} and is_up(about):
        yield f"{name} is up: its process will exit, and its data directory can't be used again."
        down = [member.name for member in view.members if not is_up(member)]
        if down:
            yield f"{', '.join(down)} can't be reached: did you mean that one?"
    if change.kind == "move" and is_up(about):
        yield (
            f"{name} is up, but the others will look for it at its new address. Stop it first, "
            "and start it with that address."
        )
    if change.kind == "transfer":
        yield from _slow_target_warnings(about)
    if change.kind == "drain":
        yield from _drain_warnings(view, name)


def _slow_target_warnings(target: MemberBody) -> Iterator[str]:
    effect = "as the leader, it would slow every request, and holders may lose their locks."
    if target.lagging:
        yield f"{target.name} lags far behind the majority: {effect}"
    elif target.slow_disk:
        yield f"{target.name} has a far slower disk than the leader: {effect}"


def _drain_warnings(view: ClusterBody, name: str) -> Iterator[str]:
    serving = [
        member.name for member in view.members if gets_requests(member) and member.name != name
    ]
    if len(serving) == 1:
        yield f"After this, only {serving[0]} gets new requests."


# -- views


def build_plan_document(impact: ChangeImpact, report: ChangeReportBody) -> dict[str, object]:
    """Return the document that ``--dry-run -o json`` prints."""
    stages = [
        {
            "when": when,
            "members": quorum.members,
            "up": quorum.up,
            "quorum": quorum.needed,
            "mayFail": quorum.spare_members,
        }
        for when, quorum in impact.stages.items()
    ]
    return {"steps": report.steps, "stages": stages, "warnings": impact.warnings}


def format_plan(
    impact: ChangeImpact, report: ChangeReportBody | None, *, warnings: bool = True
) -> list[View]:
    """Format the steps and quorum stages of a change, with or without its warnings."""
    views: list[View] = []
    if report is not None and report.steps:
        steps = [f"  {number}. {step}" for number, step in enumerate(report.steps, start=1)]
        views.append("\n".join(["Steps:", *steps]))
    views.append(_build_quorum_stages_table(impact.stages))
    if warnings and impact.warnings:
        views.append("\n".join(f"! {text}" for text in impact.warnings))
    return views


def _build_quorum_stages_table(stages: Mapping[str, QuorumStatus]) -> Table:
    columns = [
        Column(""),
        Column("MEMBERS", flexible=True),
        Column("UP", right=True),
        Column("NEEDED", right=True),
        Column("MAY FAIL", right=True),
    ]
    return Table(columns, [_format_stage_row(*stage) for stage in stages.items()])


def _format_stage_row(stage_name: str, stage: QuorumStatus) -> list[Cell]:
    spare_members: Cell = stage.spare_members
    if stage.spare_members <= 0:
        spare_members = StyledText(
            "none" if stage.spare_members == 0 else "no quorum",
            "bad" if stage.spare_members else "warn",
        )
    up = f"{stage.up} of {len(stage.members)}"
    return [stage_name, ", ".join(stage.members), up, stage.needed, spare_members]


def format_change_report(report: ChangeReportBody, leader: str | None = None) -> list[View]:
    """Format the report of a change; for a transfer, ``leader`` is the previous leader."""
    already = (
        f"{leader} is already the leader" if leader else "the cluster is already in this state"
    )
    done = "\n".join(["Done:", *(f"  {step}" for step in report.steps)])
    columns = [
        Column("MEMBER"),
        Column("HTTP", flexible=True),
        Column("PEER", flexible=True),
        Column("ID"),
    ]
    rows: list[list[Cell]] = [
        [member.name, member.http, member.peer, member.id[:ID_CHARS_SHOWN]]
        for member in report.members
    ]
    count = len(report.members)
    may = "none may be down" if not report.tolerates else f"{report.tolerates} may be down at once"
    return [
        done if report.steps else f"Nothing to do: {already}.",
        Table(columns, rows),
        f"{count} members, {report.quorum} needed: {may}.",
    ]
