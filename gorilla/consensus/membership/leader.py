"""The leader's side of a membership change: inspect the cluster, plan, and execute the steps."""

import asyncio
import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

import msgspec

from gorilla.consensus.driver import EngineDriver
from gorilla.consensus.membership.draining import DrainTracker
from gorilla.consensus.membership.messages import (
    ChangeDone,
    ChangeRefused,
    ChangeRequest,
    ChangeResponse,
    LeadershipMoved,
    NotFound,
    NotLeader,
    OutcomeUnknown,
)
from gorilla.consensus.membership.plan import (
    LAG_ENTRIES_MAX,
    AddLearner,
    HandOverLeadership,
    LeaderView,
    MemberState,
    Plan,
    ProposeChange,
    SetDraining,
    Step,
    check_newcomer_level,
    is_change_in_effect,
    plan,
    split_off_completed_steps,
)
from gorilla.consensus.peers.handshake import PeerInfo
from gorilla.consensus.peers.network import InviteError, NewMemberConnector
from gorilla.consensus.raft.engine import Engine
from gorilla.consensus.raft.membership import MembershipChangeRefusedError
from gorilla.domain.versions import FIRST_LEVEL
from gorilla.service.errors import (
    ChangeRefusalReason as Why,
    ChangeRefusedError,
    MemberNotFoundError,
)
from gorilla.service.ports import (
    AddMember,
    Change,
    FinaliseUpgrade,
    Member,
    TransferLeadership,
    UpgradePort,
)

log = logging.getLogger(__name__)

NEW_NODE_WAIT_S_MAX: Final = 3.0
"""How long to wait for a new node to connect before reporting it missing (seconds)."""

LEADERSHIP_TRANSFER_TIMEOUT_S: Final = 3.0
"""Timeout of a leadership transfer (seconds); no commands are accepted during it."""

UNREACHABLE_AFTER_SILENCE_S: Final = 1.5
"""Time without a message after which a member counts as unreachable (seconds)."""


class ChangeExecutor:
    """Executes one membership change at a time while this node is the leader."""

    def __init__(
        self,
        engine: Engine,
        driver: EngineDriver,
        access: NewMemberConnector,
        draining: DrainTracker,
        upgrade: UpgradePort,
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        """Create the executor; ``access`` is used to connect to new nodes and invite them."""
        self._engine = engine
        self._driver = driver
        self._access = access
        self._draining = draining
        self._upgrade = upgrade
        self._loop = loop
        self._current: tuple[Change, asyncio.Task[ChangeResponse]] | None = None

    async def execute(self, request: ChangeRequest) -> ChangeResponse:
        """Execute a change and return its result. It continues if the caller is cancelled."""
        if not self._engine.membership.is_serving_leader:
            return NotLeader()
        if self._current is not None:
            change, task = self._current
            if request.resumed and change == request.change:
                return await asyncio.shield(task)
            return ChangeRefused(
                Why.UNDER_WAY,
                "another change of the cluster is in progress: try again when it is finished",
            )
        task = self._loop.create_task(self._execute(request))
        self._current = (request.change, task)
        task.add_done_callback(self._on_change_finished)
        return await asyncio.shield(task)

    def _on_change_finished(self, task: asyncio.Task[ChangeResponse]) -> None:
        self._current = None
        if not task.cancelled() and task.exception() is not None:
            log.error("a change of the cluster failed", exc_info=task.exception())

    async def step_down(self) -> None:
        """Transfer leadership if this node is a draining leader and another member is eligible."""
        busy = self._current is not None or not self._engine.membership.is_serving_leader
        if busy or not self._draining.is_draining or not self._engine.membership.members[1:]:
            return
        others = [one for one in self._leader_view(None).members if one.member != self._engine.me]
        able = [one for one in others if one.reachable and one.has_vote and not one.draining]
        fit = [one for one in able if one.behind <= LAG_ENTRIES_MAX]
        if fit:
            best = min(fit, key=lambda one: (one.is_slow, one.behind, one.member.name))
            change = TransferLeadership(to=best.member.id)
            response = await self.execute(
                ChangeRequest(
                    change=change, force=False, dry_run=False, left_s=LEADERSHIP_TRANSFER_TIMEOUT_S
                )
            )
            if isinstance(response, ChangeRefused):
                log.warning(
                    "this drained node is the leader, and can't hand over leadership: %s",
                    response.message,
                )

    async def _execute(self, request: ChangeRequest) -> ChangeResponse:
        deadline_s = self._loop.time() + request.left_s
        try:
            if isinstance(request.change, FinaliseUpgrade):
                return await self._finalise_upgrade(
                    request.change, deadline_s, dry_run=request.dry_run
                )
            return await self._plan_and_execute(request, deadline_s)
        except ChangeRefusedError as error:
            return ChangeRefused(error.reason, str(error))
        except MemberNotFoundError as error:
            return NotFound(str(error))

    async def _plan_and_execute(self, request: ChangeRequest, deadline_s: float) -> ChangeResponse:
        change = request.change
        with self._keep_dialing_new_node(change):
            cluster, done = (
                self._leader_view(await self._wait_for_new_node(change, deadline_s)),
                tuple[str, ...](),
            )
            if request.resumed:
                if is_change_in_effect(cluster, change) or _has_leader_changed(request, cluster):
                    members = tuple(one.member for one in cluster.members)
                    return ChangeDone(Plan((), members).report(done=True))
                change, done = split_off_completed_steps(cluster, change)
            try:
                change_plan = plan(cluster, change, force=request.force)
            except ChangeRefusedError as error:
                raise ChangeRefusedError(
                    error.reason, append_completed_steps(error, done)
                ) from error
            if request.dry_run:
                return ChangeDone(change_plan.report(done=False))
            return await self._execute_plan(change_plan, deadline_s, done)

    async def _finalise_upgrade(
        self, change: FinaliseUpgrade, deadline_s: float, *, dry_run: bool
    ) -> ChangeResponse:
        upgrade, level = self._upgrade, change.level
        if not upgrade.is_active_leader:
            return NotLeader()
        report = plan(self._leader_view(None), change, force=False).report(done=not dry_run)
        if upgrade.cluster_version >= level:
            return ChangeDone(report)
        step = f"raise the cluster version from {upgrade.cluster_version} to {level}"
        if obstacle := upgrade.finalise(level, dry_run=dry_run):
            raise ChangeRefusedError(
                Why.NOT_NOW,
                f"the cluster version can't be raised to {level}: {obstacle}. Every member must "
                "be up and run the new release; remove a member that is lost",
            )
        self._driver.wake()
        if dry_run or await self._wait_while_leader(
            lambda: upgrade.cluster_version >= level, deadline_s
        ):
            return ChangeDone(msgspec.structs.replace(report, steps=(step,)))
        return OutcomeUnknown()

    # -- inspecting the cluster

    @contextmanager
    def _keep_dialing_new_node(self, change: Change) -> Iterator[None]:
        """Keep dialing the node that ``change`` adds, if any, until the block exits.

        The node is then a learner no longer, whether or not it has become a member.
        """
        if not isinstance(change, AddMember):
            yield
            return
        nobody = Member(id="", name=change.name, peer=change.peer, http=change.http)
        self._access.dial((nobody,))
        try:
            yield
        finally:
            self._access.dial(())
            for learner in list(self._engine.membership.learners):
                self._engine.membership.drop_learner(learner)
            self._driver.wake()

    async def _wait_for_new_node(self, change: Change, deadline_s: float) -> PeerInfo | None:
        if not isinstance(change, AddMember):
            return None
        limit_s = min(deadline_s, self._loop.time() + NEW_NODE_WAIT_S_MAX)
        name = change.name
        await self._driver.wait_until(
            lambda: self._access.find_non_member(name) is not None, limit_s
        )
        return self._access.find_non_member(name)

    def _leader_view(self, newcomer: PeerInfo | None) -> LeaderView:
        view, membership = self._driver.view(), self._engine.membership
        others = (
            MemberState(
                one.member,
                reachable=one.connected
                and one.heard_s is not None
                and one.heard_s < UNREACHABLE_AFTER_SILENCE_S,
                behind=view.last_index - (one.match_index or 0),
                draining=one.member.id in self._draining.others,
                has_vote=not one.relearning,
                is_slow=one.is_lagging or one.has_slow_disk,
            )
            for one in view.progress
        )
        me = MemberState(view.me, draining=self._draining.is_draining)
        return LeaderView(
            leader=view.me.id,
            members=(me, *others),
            removed=membership.removed_ids,
            has_pending_change=membership.is_changing,
            newcomer=None if newcomer is None else newcomer.id,
            newcomer_level=FIRST_LEVEL if newcomer is None else newcomer.level,
            required_level=self._upgrade.required_level,
        )

    # -- executing a plan

    async def _execute_plan(
        self, change_plan: Plan, deadline_s: float, completed_steps: tuple[str, ...]
    ) -> ChangeResponse:
        """Execute the steps of a plan; ``completed_steps`` are those of an earlier leader."""
        for number, step in enumerate(change_plan.steps, 1):
            log.info(
                "change of the cluster, step %d of %d: %s", number, len(change_plan.steps), step
            )
            try:
                completed = await self._execute_step(step, deadline_s)
            except (ChangeRefusedError, MembershipChangeRefusedError) as error:
                if self._engine.membership.is_serving_leader:
                    reason = getattr(error, "reason", Why.NOT_NOW)
                    raise ChangeRefusedError(
                        reason, append_completed_steps(error, completed_steps)
                    ) from error
                completed = False  # the next leader continues the change
            if not completed:
                return (
                    OutcomeUnknown()
                    if number > 1 or not isinstance(step, AddLearner)
                    else NotLeader()
                )
            completed_steps += (str(step),)
            if isinstance(step, HandOverLeadership) and number < len(change_plan.steps):
                return LeadershipMoved(completed_steps)
        return ChangeDone(
            msgspec.structs.replace(change_plan.report(done=True), steps=completed_steps)
        )

    async def _execute_step(self, step: Step, deadline_s: float) -> bool:
        """Execute one step of a plan; return whether it was seen to complete."""
        match step:
            case AddLearner(member=member):
                return await self._add_learner(member, deadline_s)
            case ProposeChange(kind=kind, member=member):
                return await self._propose(kind, member, deadline_s)
            case HandOverLeadership(to=to):
                return await self._transfer_leadership(to, deadline_s)
            case SetDraining(member=member, draining=draining):
                return await self._set_draining(member, deadline_s, draining=draining)

    async def _add_learner(self, member: Member, deadline_s: float) -> bool:
        """Add a node as a learner and wait until it has nearly caught up with the log."""
        membership = self._engine.membership
        membership.add_learner(member)
        self._driver.wake()
        try:
            await self._access.invite(member, membership.members, deadline_s)
        except InviteError as error:
            raise ChangeRefusedError(Why.NEWCOMER_DECLINED, str(error)) from error
        return await self._wait_until_fit_to_vote(member, deadline_s)

    async def _wait_until_fit_to_vote(self, learner: Member, deadline_s: float) -> bool:
        """Wait until a learner is linked and has nearly caught up; False if leadership is lost.

        Raises:
            ChangeRefusedError: The learner is too slow, or was restarted with an older release.

        """
        membership, required_level = self._engine.membership, self._upgrade.required_level

        def has_caught_up() -> bool:
            return membership.has_caught_up(learner.id, LAG_ENTRIES_MAX)

        def is_too_old() -> bool:
            level = membership.reported_level(learner.id)
            return level is not None and level < required_level

        await self._wait_while_leader(lambda: has_caught_up() or is_too_old(), deadline_s)
        if not membership.is_serving_leader:
            return False
        # A node that has caught up is linked, so its level is known.
        if (level := membership.reported_level(learner.id)) is not None:
            check_newcomer_level(learner.name, level, required_level)
        if not has_caught_up():
            raise ChangeRefusedError(
                Why.NOT_CAUGHT_UP,
                f"{learner.name} did not get the data in time: try again with a longer timeout; it "
                "continues from where it is",
            )
        return True

    async def _propose(self, kind: str, member: Member, deadline_s: float) -> bool:
        membership = self._engine.membership
        # The learner may have been restarted while the member that it replaces was removed.
        if kind == "add" and not await self._wait_until_fit_to_vote(member, deadline_s):
            return False
        membership.change(kind, member)
        self._driver.wake()
        return await self._wait_while_leader(
            lambda: membership.is_change_in_effect(kind, member), deadline_s
        )

    async def _transfer_leadership(self, to: Member, deadline_s: float) -> bool:
        """Transfer leadership to ``to``; return whether that member became the leader."""
        membership = self._engine.membership
        limit_s = min(deadline_s, self._loop.time() + LEADERSHIP_TRANSFER_TIMEOUT_S)
        membership.begin_transfer(to.id)
        self._driver.wake()
        try:
            await self._driver.wait_until(
                lambda: not membership.is_serving_leader or not membership.is_linked(to.id), limit_s
            )
        finally:
            membership.end_transfer()
        if membership.is_serving_leader:
            raise ChangeRefusedError(
                Why.NOT_TAKEN_OVER,
                f"{to.name} did not take over in time: check its log for the reason, or name "
                "another member",
            )
        await self._driver.wait_until(lambda: self._driver.view().leader is not None, limit_s)
        leader = self._driver.view().leader
        return leader is not None and leader.id == to.id

    async def _set_draining(self, member: Member, deadline_s: float, *, draining: bool) -> bool:
        if member.id == self._engine.me.id:
            self._draining.set_draining(draining=draining)
            return True
        self._draining.send_request(member.id, draining=draining)
        self._driver.wake()
        others = self._draining.others
        return await self._driver.wait_until(lambda: (member.id in others) == draining, deadline_s)

    async def _wait_while_leader(self, condition: Callable[[], bool], deadline_s: float) -> bool:
        """Wait until a condition is true or leadership is lost; return the condition's value."""
        membership = self._engine.membership
        await self._driver.wait_until(
            lambda: condition() or not membership.is_serving_leader, deadline_s
        )
        return condition()


def _has_leader_changed(request: ChangeRequest, cluster: LeaderView) -> bool:
    """Return whether a leadership transfer with no specific target has produced a new leader."""
    wants_any = getattr(request.change, "to", "") is None
    return wants_any and request.led_by is not None and request.led_by != cluster.leader


def append_completed_steps(error: Exception | str, completed_steps: tuple[str, ...]) -> str:
    """Add the steps already taken to the message of a refused change."""
    return (
        f"{error} (done before that: {'; '.join(completed_steps)})"
        if completed_steps
        else str(error)
    )
