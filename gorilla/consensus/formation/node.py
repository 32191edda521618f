"""Bootstraps a cluster on its first start, which fixes the initial membership."""

import asyncio
import logging
import uuid
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

import msgspec

from gorilla.consensus.formation.actions import (
    Action,
    AwaitedMember,
    CloseLink,
    CommitGenesis,
    FailFormation,
    InvitationOutcome,
    JoinCluster,
    SaveIdentity,
    SendToPeer,
    ServeChunk,
    StoreChunk,
)
from gorilla.consensus.formation.genesis import GenesisFile, describe_genesis
from gorilla.consensus.formation.messages import Chunk, encode
from gorilla.consensus.formation.rules import GENESIS_BYTES_MAX, Formation
from gorilla.consensus.identity import GENESIS_FILE, DirectoryIdentity, GenesisRef, save
from gorilla.consensus.peers.handshake import PeerInfo
from gorilla.consensus.peers.network import LINK_LOST_OBJECTION, FormationLinkHandler
from gorilla.consensus.ports import Disk, Message
from gorilla.service.ports import Member

logger = logging.getLogger(__name__)

PROGRESS_CHECK_INTERVAL_S = 1.0


class FormationError(Exception):
    """This node can't become a member of the cluster; the message says what to do."""


class FormationNetwork(Protocol):
    """The subset of :class:`~gorilla.consensus.peers.network.PeerNetwork` that formation uses."""

    def send(self, peer: str, message: Message) -> None: ...

    def flush(self) -> None:
        """Write the queued messages to the sockets."""
        ...

    def drop(self, peer: str) -> None: ...

    def enter_cluster(self, cluster_id: str, members: Callable[[], Sequence[Member]]) -> None:
        """Record that this node now belongs to a cluster."""
        ...

    def serve_formation(self, formation: FormationLinkHandler) -> None:
        """Send ``formation`` the events of every link where either node has no cluster yet."""
        ...


@dataclass(frozen=True)
class FormationOptions:
    genesis_bytes_max: int = GENESIS_BYTES_MAX
    progress: Callable[[tuple[AwaitedMember, ...]], None] | None = None
    """Called with the members that formation waits for, whenever they or the reasons change
    (checked every second)."""
    objection: Callable[[], Awaitable[AwaitedMember | None]] | None = None
    """Returns a reason not to form a cluster, or None. Called while all members are connected and
    empty and the coordinator has no genesis, once a second until it returns None or a genesis
    appears.
    """


def resolve_initial_members(
    identity: DirectoryIdentity, configured: Sequence[Member]
) -> tuple[Member, ...]:
    """Return the cluster's initial voters, with addresses updated from the configuration.

    Once the cluster is formed, the rest of the configured member list is ignored.
    """
    addresses = {member.name: member for member in configured}
    return tuple(
        msgspec.structs.replace(
            member,
            peer=addresses.get(member.name, member).peer,
            http=addresses.get(member.name, member).http,
        )
        for member in identity.members
    )


async def form_or_join_cluster(
    identity: DirectoryIdentity,
    disk: Disk,
    initial_members: Sequence[Member],
    network: FormationNetwork,
    options: FormationOptions | None = None,
) -> DirectoryIdentity:
    """Form or join a cluster, unless already a member, and return this node's identity.

    Waits indefinitely for the other members; cancel the task to stop. Afterwards, and also on a
    node that was already a member, the network responds to nodes that have no cluster yet.

    Args:
        identity: The result of :func:`~gorilla.consensus.identity.load_or_create`.
        disk: The data directory; a genesis in it makes this node the coordinator.
        initial_members: As configured, in order; ids don't matter.
        network: The peer network, which may be started later.
        options: See :class:`FormationOptions`.

    Raises:
        FormationError: This node can't become a member.
        OSError: The disk failed: the node must stop.

    """
    options = options or FormationOptions()
    _validate_member_list(identity, initial_members)
    ref = None
    # A node that has promised may have fetched its genesis and stopped before it joined.
    if not identity.formed and identity.promised_to is None:
        ref = await asyncio.to_thread(describe_genesis, disk)
    rules = Formation(
        identity,
        initial_members,
        lambda: uuid.uuid4().hex,
        ref,
        options.genesis_bytes_max,
        is_held=ref is None and options.objection is not None,
    )
    run = _FormationRunner(rules, disk, initial_members, network)
    network.serve_formation(run)
    if identity.formed:
        assert identity.cluster_id is not None
        members = resolve_initial_members(identity, initial_members)
        network.enter_cluster(identity.cluster_id, lambda: members)
        return identity
    run.start()
    try:
        return await _report_progress_until_joined(run, disk, options)
    finally:
        run.stop()


async def _report_progress_until_joined(
    runner: "_FormationRunner", disk: Disk, options: FormationOptions
) -> DirectoryIdentity:
    shown: tuple[AwaitedMember, ...] = ()
    while not runner.joined.done():
        await runner.wait_for_progress(PROGRESS_CHECK_INTERVAL_S)
        objection = await _approve_unless_objected(runner, disk, options)
        waiting = runner.awaited_members() if objection is None else (objection,)
        if waiting and waiting != shown and not runner.joined.done():
            shown = waiting
            _log_wait(waiting, objection)
            if options.progress is not None:
                options.progress(waiting)
    if options.progress is not None:
        options.progress(())
    return runner.joined.result()


async def _approve_unless_objected(
    runner: "_FormationRunner", disk: Disk, options: FormationOptions
) -> AwaitedMember | None:
    """Approve a formation that awaits approval, or return the objection to forming a cluster."""
    if not runner.awaits_approval or options.objection is None:
        return None
    objection = None if GENESIS_FILE in disk.names() else await options.objection()
    if objection is None:
        runner.approve(await asyncio.to_thread(describe_genesis, disk))
    return objection


def _log_wait(waiting: Sequence[AwaitedMember], objection: AwaitedMember | None) -> None:
    if objection is None:
        whom = ", ".join(f"{awaited.name} ({awaited.reason})" for awaited in waiting)
        logger.info("waiting for %s", whom)
    else:
        logger.warning("no cluster is formed, and no lock is granted: %s", objection.reason)


def _validate_member_list(identity: DirectoryIdentity, members: Sequence[Member]) -> None:
    names = [member.name for member in members]
    if len(set(names)) != len(names):
        raise FormationError(f"two members have the same name: {', '.join(names)}")
    if not identity.formed and identity.name not in names:
        raise FormationError(
            f"this node is {identity.name}, which is not one of the members ({', '.join(names)})"
        )


class _FormationRunner:
    """Executes the actions of the cluster bootstrap state machine on a real disk and network."""

    def __init__(
        self,
        rules: Formation,
        disk: Disk,
        configured: Sequence[Member],
        network: FormationNetwork,
    ) -> None:
        self.joined: asyncio.Future[DirectoryIdentity] = asyncio.get_running_loop().create_future()
        self._rules = rules
        self._disk = disk
        self._configured = configured
        self._network = network
        self._genesis = GenesisFile(disk)
        self._pending: deque[Action] = deque()
        self._invited: dict[str, asyncio.Future[str | None]] = {}
        self._busy = False
        self._complete: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def start(self) -> None:
        self._execute_actions(self._rules.start())

    @property
    def awaits_approval(self) -> bool:
        return self._rules.awaits_approval

    def approve(self, genesis: GenesisRef | None) -> None:
        self._execute_actions(self._rules.approve(genesis))

    async def wait_for_progress(self, timeout_s: float) -> None:
        """Wait up to ``timeout_s`` until this node joins or needs approval to form a cluster."""
        due: list[asyncio.Future[Any]] = [self.joined, self._complete]
        await asyncio.wait(due, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
        if self._complete.done():
            self._complete = asyncio.get_running_loop().create_future()

    def stop(self) -> None:
        """Stop waiting for a cluster. A node that has joined keeps responding to peers."""
        self.joined.cancel()
        self._genesis.close()

    def awaited_members(self) -> tuple[AwaitedMember, ...]:
        return self._rules.awaited_members()

    def linked(self, info: PeerInfo) -> None:
        self._execute_actions(self._rules.linked(info))

    def unlinked(self, peer: str) -> None:
        self._execute_actions(self._rules.unlinked(peer))
        self._resolve_invitation(peer, LINK_LOST_OBJECTION)

    def received(self, peer: str, message: Message) -> None:
        self._execute_actions(self._rules.received(peer, message))

    def refused(self, name: str, reason: str, text: str) -> None:
        self._execute_actions(self._rules.refused(name, reason, text))

    def record_connection_error(self, name: str, reason: str) -> None:
        self._rules.record_connection_error(name, reason)

    def invite(self, joiner: Member, members: Sequence[Member]) -> asyncio.Future[str | None]:
        answer = self._invited.get(joiner.id)
        if answer is None:
            answer = asyncio.get_running_loop().create_future()
            self._invited[joiner.id] = answer
            self._execute_actions(self._rules.invite(joiner, members))
        return answer

    def _resolve_invitation(self, peer: str, objection: str | None) -> None:
        answer = self._invited.pop(peer, None)
        if answer is not None and not answer.done():
            answer.set_result(objection)

    def _execute_actions(self, actions: Sequence[Action]) -> None:
        """Execute actions in order, after any still pending from earlier events."""
        if self._rules.awaits_approval and not self._complete.done():
            self._complete.set_result(None)
        self._pending.extend(actions)
        if self._busy:
            return  # re-entered from an action (closing a link, say): the outer call continues
        self._busy = True
        try:
            while self._pending and not self._has_failed():
                self._execute_action(self._pending.popleft())
        except Exception as error:
            if self.joined.done():
                raise  # already a member: leave it to the event loop's exception handler
            self.joined.set_exception(error)
        finally:
            self._busy = False
        self._network.flush()

    def _has_failed(self) -> bool:
        return self.joined.done() and (
            self.joined.cancelled() or self.joined.exception() is not None
        )

    def _execute_action(self, action: Action) -> None:
        match action:
            case SendToPeer():
                self._network.send(action.peer, action.message)
            case CloseLink():
                self._network.flush()
                self._network.drop(action.peer)
            case SaveIdentity():
                save(self._disk, action.identity)
            case StoreChunk() | CommitGenesis() | ServeChunk():
                self._execute_genesis_action(action)
            case InvitationOutcome():
                self._resolve_invitation(action.peer, action.objection)
            case JoinCluster() | FailFormation():
                self._finish_formation(action)

    def _execute_genesis_action(self, action: StoreChunk | CommitGenesis | ServeChunk) -> None:
        match action:
            case StoreChunk():
                self._genesis.append_chunk(action.offset, action.data)
            case CommitGenesis():
                self._genesis.finish()
            case ServeChunk():
                chunk = Chunk(action.offset, self._genesis.read(action.offset))
                self._network.send(action.peer, encode(chunk))

    def _finish_formation(self, action: JoinCluster | FailFormation) -> None:
        if isinstance(action, FailFormation):
            raise FormationError(action.text)
        identity = action.identity
        assert identity.cluster_id is not None
        members = resolve_initial_members(identity, self._configured)
        logger.info(
            "member %s of cluster %s (%s)",
            identity.name,
            identity.cluster_id,
            ", ".join(member.name for member in members),
        )
        self._network.flush()
        self._network.enter_cluster(identity.cluster_id, lambda: members)
        self.joined.set_result(identity)
