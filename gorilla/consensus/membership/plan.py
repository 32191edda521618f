"""Plans membership changes, without I/O: whether a change is allowed now, and its steps."""

from collections.abc import Iterable
from typing import Final, NoReturn

import msgspec
from typing_extensions import override

from gorilla.domain.versions import FIRST_LEVEL
from gorilla.service.errors import (
    ChangeRefusalReason as Why,
    ChangeRefusedError,
    MemberNotFoundError,
)
from gorilla.service.ports import (
    AddMember,
    Change,
    ChangeReport,
    DrainMember,
    FinaliseUpgrade,
    Member,
    MoveMember,
    RemoveMember,
    TransferLeadership,
)
from gorilla.values.addresses import is_same_address

LAG_ENTRIES_MAX: Final = 1000
"""Maximum lag, in log entries, of a leadership transfer's target or a learner to be promoted."""


class MemberState(msgspec.Struct, frozen=True):
    """A member as the leader sees it."""

    member: Member
    reachable: bool = True
    behind: int = 0
    """Number of entries by which the member lags behind the leader's log."""
    draining: bool = False
    """Whether an operator has told the member to stop serving requests and avoid leadership."""
    has_vote: bool = True
    """Whether the member counts towards a quorum; False while it recovers from data loss."""
    is_slow: bool = False
    """Whether the member lags far behind the majority, or has a far slower disk than the leader."""


class LeaderView(msgspec.Struct, frozen=True):
    """The leader's view of the cluster when it is asked for a change."""

    leader: str
    """The leader's member id."""
    members: tuple[MemberState, ...]
    removed: frozenset[str] = frozenset()
    has_pending_change: bool = False
    """Whether another change is uncommitted."""
    newcomer: str | None = None
    """Id of the connected node that is waiting to be added under the requested name, or None."""
    newcomer_level: int = FIRST_LEVEL
    """The highest feature level that the newcomer is known to support."""
    required_level: int = FIRST_LEVEL
    """The feature level that every member must support."""


class AddLearner(msgspec.Struct, frozen=True):
    """Step: invite a node as a learner, and replicate the log until it has nearly caught up."""

    member: Member

    @override
    def __str__(self) -> str:
        return f"let {self.member.name} learn the log, without a vote"


class ProposeChange(msgspec.Struct, frozen=True):
    """Step: write one membership change to the log, and wait until it is committed."""

    kind: str
    """The kind of change: ``add``, ``rem`` (remove) or ``set`` (new addresses)."""
    member: Member

    @override
    def __str__(self) -> str:
        name = self.member.name
        match self.kind:
            case "add":
                return f"make {name} a member"
            case "rem":
                return f"remove {name}"
            case _:
                return f"set the addresses of {name} to {self.member.peer} and {self.member.http}"


class HandOverLeadership(msgspec.Struct, frozen=True):
    """Step: transfer leadership to another member, which then executes the remaining steps."""

    to: Member

    @override
    def __str__(self) -> str:
        return f"hand leadership over to {self.to.name}"


class SetDraining(msgspec.Struct, frozen=True):
    """Step: tell a member to start or stop draining."""

    member: Member
    draining: bool

    @override
    def __str__(self) -> str:
        name = self.member.name
        return f"drain {name}" if self.draining else f"end the draining of {name}"


Step = AddLearner | ProposeChange | HandOverLeadership | SetDraining


class Plan(msgspec.Struct, frozen=True):
    """The steps of a change, and the members after it."""

    steps: tuple[Step, ...]
    members: tuple[Member, ...]

    def report(self, *, done: bool) -> ChangeReport:
        """Build the report that is returned to the client."""
        count = len(self.members)
        return ChangeReport(
            done=done,
            steps=tuple(str(step) for step in self.steps),
            members=tuple(sorted(self.members, key=lambda member: member.name)),
            quorum=count // 2 + 1,
            tolerates=(count - 1) // 2,
        )


def plan(cluster: LeaderView, change: Change, *, force: bool) -> Plan:
    """Validate a membership change and return its plan.

    Args:
        cluster: The cluster as its leader sees it.
        change: The requested change.
        force: Skip the checks that only protect availability: that enough members are up and caught
            up.

    Raises:
        ChangeRefusedError: The change must not be made now; the message says what to do.
        MemberNotFoundError: The change is about a member that does not exist.

    """
    if cluster.has_pending_change:
        _refuse(
            Why.UNDER_WAY,
            "another change of the cluster is in progress: try again when it is finished",
        )
    match change:
        case AddMember():
            return _plan_add(cluster, change, force=force)
        case RemoveMember(member=key):
            return _plan_remove(cluster, find_member(cluster, key), force=force)
        case MoveMember():
            return _plan_address_change(cluster, change)
        case TransferLeadership(to=to):
            return _plan_transfer(cluster, to, force=force)
        case DrainMember(member=key, draining=draining):
            return _plan_drain(cluster, find_member(cluster, key), draining=draining)
        case FinaliseUpgrade():
            return Plan((), tuple(one.member for one in cluster.members))


def resolve_replaced_member_id(change: Change, members: Iterable[Member]) -> Change:
    """Identify the member being replaced by its id rather than its name, which may be reused."""
    match change:
        case AddMember(replaces=str() as key):
            ids = (member.id for member in members if key in (member.id, member.name))
            return msgspec.structs.replace(change, replaces=next(ids, key))
        case _:
            return change


def is_change_in_effect(cluster: LeaderView, change: Change) -> bool:
    """Return whether a retried change is already complete.

    Only additions and removals, which can't be planned twice, are checked; others return False.
    """
    match change:
        case AddMember(name=name, peer=peer, http=http, replaces=leaving):
            wanted = (name, peer, http)
            members = (one.member for one in cluster.members)
            has_left = leaving is None or not _is_member(cluster, leaving)
            return has_left and any((one.name, one.peer, one.http) == wanted for one in members)
        case RemoveMember(member=key):
            return not _is_member(cluster, key)
        case _:
            return False


def split_off_completed_steps(
    cluster: LeaderView, change: Change
) -> tuple[Change, tuple[str, ...]]:
    """Return the remaining part of a retried change, and descriptions of its completed steps."""
    match change:
        case AddMember(replaces=str() as leaving) if not _is_member(cluster, leaving):
            return msgspec.structs.replace(change, replaces=None), (f"remove {leaving}",)
        case _:
            return change, ()


def _is_member(cluster: LeaderView, key: str) -> bool:
    return any(key in (state.member.id, state.member.name) for state in cluster.members)


def _plan_drain(cluster: LeaderView, state: MemberState, *, draining: bool) -> Plan:
    members = tuple(other.member for other in cluster.members)
    name = state.member.name
    if state.draining == draining:
        return Plan((), members)
    if not state.reachable:
        _refuse(
            Why.UNREACHABLE,
            f"{name} is not reachable from the leader: it does not take requests now",
        )
    if not draining:
        return Plan((SetDraining(state.member, draining=False),), members)
    others = (other for other in cluster.members if other is not state)
    if not any(other.reachable and other.has_vote and not other.draining for other in others):
        _refuse(
            Why.LAST_SERVING,
            f"no member except {name} takes requests: let another one take them first",
        )
    handing_over = _plan_hand_over_if_leader(cluster, state, force=False)
    return Plan((SetDraining(state.member, draining=True), *handing_over), members)


def find_member(cluster: LeaderView, key: str) -> MemberState:
    """Return the member whose id or name is ``key``.

    Raises:
        MemberNotFoundError: No member matches.

    """
    for attribute in ("id", "name"):
        for state in cluster.members:
            if getattr(state.member, attribute) == key:
                return state
    raise MemberNotFoundError(f"no member has the id or the name {key!r}")


def _plan_add(cluster: LeaderView, change: AddMember, *, force: bool) -> Plan:
    leaving = None if change.replaces is None else find_member(cluster, change.replaces)
    staying = tuple(state for state in cluster.members if state is not leaving)
    if any(state.member.name == change.name for state in staying):
        _refuse(Why.EXISTS, f"{change.name} is already the name of a member: choose another one")
    _check_addresses_unused(staying, peer=change.peer, http=change.http)
    if cluster.newcomer is None:
        _refuse(
            Why.NEWCOMER_NOT_UP,
            f"{change.name} is not waiting to be added at {change.peer}: start it first, with an "
            f"empty data directory (gorillad run --node {change.name})",
        )
    if cluster.newcomer in cluster.removed:
        _refuse(
            Why.REMOVED,
            f"{change.name} was removed for good: start it with an empty data directory",
        )
    if any(state.member.id == cluster.newcomer for state in cluster.members):
        _refuse(Why.EXISTS, f"{change.name} is already a member")
    check_newcomer_level(change.name, cluster.newcomer_level, cluster.required_level)
    new = Member(id=cluster.newcomer, name=change.name, peer=change.peer, http=change.http)
    steps: list[Step] = []
    if leaving is not None:
        if not staying:
            _refuse(Why.LAST_MEMBER, "the only member can't be replaced: add the new one first")
        _check_quorum(staying, force=force)
        steps += _plan_hand_over_if_leader(cluster, leaving, force=force)
    steps.append(AddLearner(new))
    if leaving is not None:
        steps.append(ProposeChange("rem", leaving.member))
    steps.append(ProposeChange("add", new))
    _check_quorum((*staying, MemberState(new)), force=force)
    return Plan(tuple(steps), (*(state.member for state in staying), new))


def check_newcomer_level(name: str, level: int, required_level: int) -> None:
    """Refuse a new node that can't apply the log: as a member, it would exit and never vote.

    Raises:
        ChangeRefusedError: The node's feature level is too low.

    """
    if level < required_level:
        _refuse(
            Why.NEWCOMER_TOO_OLD,
            f"{name} runs an older release, which supports feature level {level}, but the cluster "
            f"version is {required_level}: install the members' release on {name}, restart it, "
            "and try again. It can keep its data directory",
        )


def _plan_remove(cluster: LeaderView, leaving: MemberState, *, force: bool) -> Plan:
    staying = tuple(state for state in cluster.members if state is not leaving)
    if not staying:
        _refuse(Why.LAST_MEMBER, "the last member can't be removed: stop the node instead")
    _check_quorum(staying, force=force)
    steps = (
        *_plan_hand_over_if_leader(cluster, leaving, force=force),
        ProposeChange("rem", leaving.member),
    )
    return Plan(steps, tuple(state.member for state in staying))


def _plan_address_change(cluster: LeaderView, change: MoveMember) -> Plan:
    moving = find_member(cluster, change.member).member
    peer, http = change.peer or moving.peer, change.http or moving.http
    others = tuple(state for state in cluster.members if state.member is not moving)
    _check_addresses_unused(others, peer=peer, http=http, current_member=moving)
    moved = msgspec.structs.replace(moving, peer=peer, http=http)
    steps = () if moved == moving else (ProposeChange("set", moved),)
    return Plan(steps, (*(state.member for state in others), moved))


def _plan_transfer(cluster: LeaderView, to: str | None, *, force: bool) -> Plan:
    members = tuple(state.member for state in cluster.members)
    target = None if to is None else find_member(cluster, to)
    if target is not None and target.member.id == cluster.leader:
        return Plan((), members)
    return Plan((HandOverLeadership(_choose_successor(cluster, target, force=force)),), members)


def _plan_hand_over_if_leader(
    cluster: LeaderView, leaving: MemberState, *, force: bool
) -> tuple[Step, ...]:
    if leaving.member.id != cluster.leader:
        return ()
    return (HandOverLeadership(_choose_successor(cluster, None, force=force)),)


def _choose_successor(cluster: LeaderView, target: MemberState | None, *, force: bool) -> Member:
    """Return the next leader: the target, or the most suitable of the reachable members."""
    others = [state for state in cluster.members if state.member.id != cluster.leader]
    if target is None:
        reachable = [state for state in others if state.reachable]
        if not reachable:
            _refuse(Why.UNREACHABLE, "no other member is reachable, so none could lead: start one")
        target = min(
            reachable,
            key=lambda state: (
                not state.has_vote,
                state.draining,
                state.is_slow,
                state.behind,
                state.member.name,
            ),
        )
    name = target.member.name
    if not target.reachable:
        _refuse(
            Why.UNREACHABLE, f"{name} is not reachable from the leader, so it can't lead: start it"
        )
    if not target.has_vote:
        _refuse(
            Why.NOT_CAUGHT_UP,
            f"{name} can't lead until it has recovered what its disk lost: wait until then",
        )
    if target.behind > LAG_ENTRIES_MAX and not force:
        _refuse(
            Why.NOT_CAUGHT_UP,
            f"{name} lacks {target.behind} entries of the log: wait until it has them",
        )
    return target.member


def _check_addresses_unused(
    members: tuple[MemberState, ...], *, peer: str, http: str, current_member: Member | None = None
) -> None:
    """Reject changed addresses that are in use. Old releases allowed duplicates, which may stay."""
    new = {peer, http} - ({current_member.peer, current_member.http} if current_member else set())
    if peer == http or (new and is_same_address(peer, http)):
        _refuse(Why.EXISTS, f"peer and http are both {peer}: a member needs an address for each")
    for member in (state.member for state in members):
        for used in (member.peer, member.http):
            if any(is_same_address(used, address) for address in new):
                _refuse(
                    Why.EXISTS,
                    f"{member.name} already has one of these addresses, as {used}: choose others",
                )


def _check_quorum(members: tuple[MemberState, ...], *, force: bool) -> None:
    reachable = sum(state.reachable and state.has_vote for state in members)
    quorum = len(members) // 2 + 1
    without = [state.member.name for state in members if not state.has_vote]
    if len(members) - len(without) < quorum:
        # Recovering members need a quorum of the other members to regain their votes, and none
        # would exist.
        _refuse(
            Why.NO_QUORUM,
            f"{', '.join(without)} must first recover what the disk lost, and could not do so "
            "after this change: wait until it votes again",
        )
    if reachable < quorum and not force:
        _refuse(
            Why.NO_QUORUM,
            f"only {reachable} of {len(members)} members would be up, but {quorum} are needed: "
            "start those that are down first, or remove them",
        )


def _refuse(reason: Why, message: str) -> NoReturn:
    raise ChangeRefusedError(reason, message)
