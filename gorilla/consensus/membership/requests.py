"""Accepts membership changes at any node and forwards them to the leader, with retries."""

import asyncio
import logging
import random
from collections.abc import Callable
from typing import Final

import msgspec

from gorilla.consensus.driver import EngineDriver
from gorilla.consensus.membership.draining import DrainTracker
from gorilla.consensus.membership.leader import ChangeExecutor, append_completed_steps
from gorilla.consensus.membership.messages import (
    CHANGE_REQUEST,
    CHANGE_RESPONSE,
    DRAIN_REQUEST,
    DRAIN_STATE_REPORT,
    ChangeDone,
    ChangeRefused,
    ChangeRequest,
    ChangeResponse,
    LeadershipMoved,
    NotFound,
    NotLeader,
    decode_request,
    decode_response,
    encode,
)
from gorilla.consensus.membership.plan import resolve_replaced_member_id
from gorilla.consensus.peers.network import NewMemberConnector
from gorilla.consensus.ports import Message
from gorilla.service.background import wait_for_event
from gorilla.service.errors import (
    ChangeRefusalReason as Why,
    ChangeRefusedError,
    MemberNotFoundError,
    NoLeaderError,
    OutcomeUnknownError,
)
from gorilla.service.ports import Change, ChangeReport, RemoveMember, UpgradePort

log = logging.getLogger(__name__)

RETRY_DELAY_S: Final = 0.1
"""Delay before a change request is sent to the leader again (seconds)."""

RESPONSE_GRACE_S: Final = 0.5
"""Grace period after the deadline for the leader's final response (seconds)."""

PEER_REQUESTS_MAX: Final = 16
"""Maximum number of concurrent change requests from peers; further requests are refused."""

STEP_DOWN_INTERVAL_S: Final = 1.0
"""Interval at which a draining leader retries the leadership transfer (seconds)."""


class ClusterChangeService:
    """Changes the cluster's members and leader. Implements the service's membership port."""

    def __init__(
        self,
        driver: EngineDriver,
        access: NewMemberConnector,
        rng: random.Random,
        upgrade: UpgradePort,
        *,
        on_drain: Callable[[bool], None] = lambda _: None,
    ) -> None:
        """Register with ``driver`` for the messages of membership changes and draining.

        Args:
            driver: Runs the engine of this node.
            access: Finds and invites newcomers.
            rng: Chooses the first request number.
            upgrade: Decides whether the cluster version is raised.
            on_drain: Called when this node starts or stops draining.

        """
        engine = self._engine = driver.engine
        self._driver = driver
        self._loop = asyncio.get_running_loop()
        self._numbers = rng.getrandbits(48)
        self._waiting: dict[int, tuple[str, Change, asyncio.Future[ChangeResponse | None]]] = {}
        self._serving: set[asyncio.Task[None]] = set()
        self.draining = DrainTracker(
            engine.send, engine.membership.draining_peers, self._on_draining_changed
        )
        self._on_drain = on_drain
        self._leading = ChangeExecutor(engine, driver, access, self.draining, upgrade, self._loop)
        driver.subscribe(
            {
                CHANGE_REQUEST: self._receive_request,
                CHANGE_RESPONSE: self._receive_response,
                DRAIN_REQUEST: self.draining.receive_request,
                DRAIN_STATE_REPORT: self.draining.receive_state,
            },
            on_linked=self.draining.connected,
            on_unlinked=self._on_unlinked,
            on_removed=self._on_removed,
        )

    async def run(self, stop: asyncio.Event) -> None:
        """Until ``stop`` is set, transfer leadership whenever this node is a draining leader."""
        while not stop.is_set():
            await self._leading.step_down()
            await wait_for_event(stop, STEP_DOWN_INTERVAL_S)

    async def change(
        self, change: Change, *, force: bool, dry_run: bool, deadline_s: float
    ) -> ChangeReport:
        """Have the leader execute a change, and wait until it is committed."""
        change = resolve_replaced_member_id(change, self._engine.membership.members)
        request = ChangeRequest(change=change, force=force, dry_run=dry_run, left_s=0.0)
        began, steps = self._loop.time(), tuple[str, ...]()
        while (leader := await self._wait_for_leader(deadline_s)) is not None:
            left_s = deadline_s - self._loop.time()
            request = msgspec.structs.replace(
                request, left_s=left_s, led_by=request.led_by or leader
            )
            response = await self._request_change(leader, request, deadline_s + RESPONSE_GRACE_S)
            if isinstance(response, ChangeRefused) and response.reason == Why.UNSUPPORTED:
                name = next(
                    (x.name for x in self._engine.membership.members if x.id == leader), leader
                )
                message = f"the leader, {name}, runs an older release: upgrade it first"
                response = ChangeRefused(response.reason, message)
            report = _response_to_report(response, steps)
            if report is not None:
                return report
            if isinstance(response, LeadershipMoved):
                steps += response.steps
            if not isinstance(response, NotLeader):
                request = msgspec.structs.replace(request, resumed=not dry_run)
            await self._pause(deadline_s)
        if request.resumed:
            raise OutcomeUnknownError(self._loop.time() - began)
        raise NoLeaderError("no leader could be asked; nothing was changed")

    async def _wait_for_leader(self, deadline_s: float) -> str | None:
        """Wait until a leader is known and return its id, or None at the deadline."""
        if self._loop.time() >= deadline_s:
            return None
        await self._driver.wait_until(lambda: self._driver.view().leader is not None, deadline_s)
        leader = self._driver.view().leader
        return None if leader is None else leader.id

    async def _pause(self, deadline_s: float) -> None:
        limit_s = min(deadline_s, self._loop.time() + RETRY_DELAY_S)
        await self._driver.wait_until(lambda: False, limit_s)

    async def _request_change(
        self, leader: str, request: ChangeRequest, deadline_s: float
    ) -> ChangeResponse | None:
        """Send a change request to the leader; return its response, or None if none arrives."""
        if leader == self._engine.me.id:
            try:
                async with asyncio.timeout_at(deadline_s):
                    return await self._leading.execute(request)
            except TimeoutError:
                return None
        self._numbers += 1
        number = self._numbers
        response: asyncio.Future[ChangeResponse | None] = self._loop.create_future()
        self._waiting[number] = (leader, request.change, response)
        self._engine.send(leader, {"type": CHANGE_REQUEST, "id": number, "asked": encode(request)})
        self._driver.wake()
        try:
            async with asyncio.timeout_at(deadline_s):
                return await response
        except TimeoutError:
            return None
        finally:
            del self._waiting[number]

    def _on_draining_changed(self, draining: bool) -> None:  # noqa: FBT001  a callback's one argument
        self._engine.membership.set_draining(draining=draining)
        self._on_drain(draining)

    # -- messages and links

    def _receive_request(self, peer: str, message: Message) -> None:
        number = message["id"]
        try:
            request = decode_request(message["asked"])
        except msgspec.MsgspecError as error:
            self._send_response(
                peer, number, ChangeRefused(Why.UNSUPPORTED, f"the leader can't do it: {error}")
            )
            return
        if len(self._serving) >= PEER_REQUESTS_MAX:
            self._send_response(
                peer, number, ChangeRefused(Why.UNDER_WAY, "too many changes are waiting")
            )
            return
        task = self._loop.create_task(self._serve_change_request(peer, number, request))
        self._serving.add(task)
        task.add_done_callback(self._serving.discard)

    async def _serve_change_request(
        self, peer: str, request_id: int, request: ChangeRequest
    ) -> None:
        self._send_response(peer, request_id, await self._leading.execute(request))

    def _send_response(self, peer: str, request_id: int, response: ChangeResponse) -> None:
        self._engine.send(
            peer, {"type": CHANGE_RESPONSE, "id": request_id, "answer": encode(response)}
        )
        self._driver.wake()

    def _receive_response(self, _peer: str, message: Message) -> None:
        _, _, future = self._waiting.get(message["id"], ("", None, None))
        if future is None or future.done():
            return
        try:
            future.set_result(decode_response(message["answer"]))
        except msgspec.MsgspecError as error:
            log.warning("the leader's response is from a later release: %s", error)
            future.set_result(None)

    def _on_unlinked(self, peer: str) -> None:
        self.draining.disconnected(peer)
        for leader, _, future in self._waiting.values():
            if leader == peer and not future.done():
                future.set_result(None)

    def _on_removed(self) -> None:
        """Complete any pending requests for this node's own removal, which has been committed."""
        view = self._driver.view()
        members = tuple(one.member for one in view.progress if one.member.id != view.me.id)
        report = ChangeReport(
            done=True,
            steps=(f"remove {view.me.name}",),
            members=members,
            quorum=len(members) // 2 + 1,
            tolerates=max(0, (len(members) - 1) // 2),
        )
        for _, change, future in self._waiting.values():
            is_mine = isinstance(change, RemoveMember) and change.member in {
                view.me.id,
                view.me.name,
            }
            if is_mine and not future.done():
                future.set_result(ChangeDone(report))


def _response_to_report(
    response: ChangeResponse | None, steps: tuple[str, ...]
) -> ChangeReport | None:
    """Turn a response into a report that includes the earlier ``steps``; None means retry.

    Raises:
        ChangeRefusedError: The change must not be made.
        MemberNotFoundError: The change is about a member that does not exist.

    """
    match response:
        case ChangeDone(report=report):
            return msgspec.structs.replace(report, steps=(*steps, *report.steps))
        case ChangeRefused(reason=reason, message=message):
            raise ChangeRefusedError(reason, append_completed_steps(message, steps))
        case NotFound(message=message):
            raise MemberNotFoundError(append_completed_steps(message, steps))
        case _:
            return None
