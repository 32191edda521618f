"""Computes the effect of a change on the quorum: before, during and after it. No I/O."""

from collections.abc import Iterator
from enum import Enum
from typing import Final

import msgspec

from gorilla.diagnosis.troubles import is_up, votes
from gorilla.wire.cluster import ClusterBody
from gorilla.wire.membership import ChangeReportBody

_PAIR: Final = 2


class Kind(Enum):
    """The kind of a change."""

    ADD = "add"
    REPLACE = "replace"
    REMOVE = "remove"
    MOVE = "move"
    TRANSFER = "transfer"
    DRAIN = "drain"
    UNDRAIN = "undrain"


class Wanted(msgspec.Struct, frozen=True, kw_only=True):
    """A requested change."""

    kind: Kind
    member: str
    """Name or id of the member; for a replacement, the name of the new one. It is empty if a
    transfer may choose the member."""
    leaving: str = ""
    """Name or id of the member that is replaced."""


class Stage(msgspec.Struct, frozen=True, kw_only=True):
    """The quorum at one stage of a change."""

    when: str
    members: tuple[str, ...]
    up: int
    """Number of members that vote and are connected to the answering node, including that node."""

    @property
    def quorum(self) -> int:
        """Return how many members must be up."""
        return len(self.members) // 2 + 1

    @property
    def tolerates(self) -> int:
        """Return how many members may be down at the same time."""
        return len(self.members) - self.quorum

    @property
    def spare(self) -> int:
        """Return how many more members may fail now; below 0, there is no quorum."""
        return self.up - self.quorum


class Outlook(msgspec.Struct, frozen=True, kw_only=True):
    """The effects of a change, with warnings for the operator."""

    stages: tuple[Stage, ...]
    warnings: tuple[str, ...]

    @property
    def loses_quorum(self) -> bool:
        """Return whether the quorum would be lost at any stage."""
        return any(stage.spare < 0 for stage in self.stages[1:])

    @property
    def bears_less(self) -> bool:
        """Return whether fewer members may fail after the change than now."""
        return self.stages[-1].spare < self.stages[0].spare


def knowledge(view: ClusterBody) -> tuple[bool, bool, int, bool]:
    """Return a key that sorts views by their value; a node that waits to be added knows nothing."""
    return bool(view.cluster_id), view.leader is not None, view.term, view.role == "leader"


def stage_of(view: ClusterBody, when: str = "now") -> Stage:
    """Return the quorum of a cluster in its current state."""
    return Stage(
        when=when,
        members=tuple(one.name for one in view.members),
        up=sum(map(votes, view.members)),
    )


def outlook(view: ClusterBody, wanted: Wanted, report: ChangeReportBody | None) -> Outlook:
    """Compute the effects of a change.

    Args:
        view: The cluster before the change, preferably as its leader sees it.
        wanted: The change.
        report: The result of the dry run; None if it was refused.

    """
    before = stage_of(view)
    after = _after(view, wanted, report)
    between = _between(view, wanted)
    stages = (before, *between, after) if _counts(wanted) else (before,)
    warnings = (*_of_the_quorum(stages), *_of_the_change(view, wanted))
    return Outlook(stages=stages, warnings=warnings)


def _counts(wanted: Wanted) -> bool:
    """Return whether the change affects who votes."""
    return wanted.kind in {Kind.ADD, Kind.REPLACE, Kind.REMOVE}


def _named(view: ClusterBody, key: str) -> str:
    """Return the name of a member from its id or name."""
    return next((one.name for one in view.members if key == one.id), key)


def _without(view: ClusterBody, key: str, when: str) -> Stage:
    name = _named(view, key)
    staying = [one for one in view.members if one.name != name]
    return Stage(
        when=when,
        members=tuple(one.name for one in staying),
        up=sum(map(votes, staying)),
    )


def _between(view: ClusterBody, wanted: Wanted) -> tuple[Stage, ...]:
    """Return the stage between the removal of the old member and the addition of the new one."""
    if wanted.kind is Kind.REPLACE:
        return (_without(view, wanted.leaving, "for a moment"),)
    return ()


def _after(view: ClusterBody, wanted: Wanted, report: ChangeReportBody | None) -> Stage:
    when = "after it"
    match wanted.kind:
        case Kind.ADD:
            staying = stage_of(view, when)
        case Kind.REPLACE:
            staying = _without(view, wanted.leaving, when)
        case Kind.REMOVE:
            return _without(view, wanted.member, when)
        case _:
            return stage_of(view, when)
    if report is not None and len(report.members) == len(staying.members):
        return staying  # it is a member already, so nothing changes
    # A new member receives the data before it counts, so it is up.
    members = (*staying.members, wanted.member)
    return Stage(when=when, members=tuple(sorted(members)), up=staying.up + 1)


def _of_the_quorum(stages: tuple[Stage, ...]) -> Iterator[str]:
    if len(stages) == 1:
        return
    before, *between, after = stages
    for stage in between:
        if stage.spare <= 0 < before.spare:
            yield (
                f"Between the two steps, for the length of one commit, {_all_of(stage)} must be up."
            )
    if after.spare < 0:
        yield (
            f"{after.up} of {len(after.members)} members would be up, and {after.quorum} are "
            "needed: all requests would fail, and you could not undo the change."
        )
    elif after.spare < before.spare:
        yield f"Fewer members may fail than now: {_may_fail(after)} instead of {before.spare}."
    yield from _of_the_size(before, after)


def _all_of(stage: Stage) -> str:
    return (
        " and ".join(stage.members)
        if len(stage.members) <= _PAIR
        else (f"{stage.quorum} of {', '.join(stage.members)}")
    )


def _may_fail(stage: Stage) -> str:
    return "none" if stage.spare == 0 else str(stage.spare)


def _of_the_size(before: Stage, after: Stage) -> Iterator[str]:
    count = len(after.members)
    if count == len(before.members):
        return
    if count == 1:
        yield "One member is left: its disk holds the only copy of the locks."
    elif count == _PAIR:
        yield "Two members tolerate no loss: both must be up. Add a third one at once."
    elif count % 2 == 0:
        yield (
            f"{count} members tolerate the loss of {after.tolerates}, no more than "
            f"{count - 1} do. Use an odd number, such as {count + 1}."
        )


def _of_the_change(view: ClusterBody, wanted: Wanted) -> Iterator[str]:
    name = _named(view, wanted.leaving or wanted.member)
    about = next((one for one in view.members if one.name == name), None)
    if about is None:
        return
    leads = view.leader is not None and view.leader.id == about.id
    if leads and wanted.kind in {Kind.REMOVE, Kind.REPLACE, Kind.DRAIN}:
        yield f"{name} leads: it hands over leadership first, and requests wait for a moment."
    if wanted.kind in {Kind.REMOVE, Kind.REPLACE} and is_up(about):
        yield f"{name} is up: its process will exit, and its data directory can't be used again."
        down = [one.name for one in view.members if not is_up(one)]
        if down:
            yield f"{', '.join(down)} can't be reached: did you mean that one?"
    if wanted.kind is Kind.MOVE and is_up(about):
        yield (
            f"{name} is up, but the others will look for it at its new address. Stop it first, "
            "and start it with that address."
        )
    if wanted.kind is Kind.DRAIN:
        yield from _of_draining(view, name)


def _of_draining(view: ClusterBody, name: str) -> Iterator[str]:
    serving = [
        one.name for one in view.members if is_up(one) and not one.draining and one.name != name
    ]
    if len(serving) == 1:
        yield f"After this, only {serving[0]} gets new requests."
