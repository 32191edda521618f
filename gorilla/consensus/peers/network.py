"""The peer network: maintains at most one current link to each node, and reconnects."""

import asyncio
import contextlib
import itertools
import logging
import secrets
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Protocol

from gorilla.config.values import Secret
from gorilla.consensus.peers.admission import find_refusal
from gorilla.consensus.peers.dialer import Dialer, DialTiming, describe_dial_error
from gorilla.consensus.peers.handshake import (
    AcceptorHandshake,
    DialerHandshake,
    LinkRefused,
    NodeDescription,
    PeerInfo,
    Refusal,
    RefusalReason,
    require_secret_unless_loopback,
)
from gorilla.consensus.peers.link import CLOSE_TIMEOUT_S, Link
from gorilla.consensus.peers.tls import PeerTls
from gorilla.consensus.ports import Message
from gorilla.domain.versions import FEATURE_LEVEL
from gorilla.service.background import RecurringTimer, run_with_restarts
from gorilla.service.ports import Member
from gorilla.values.addresses import Address, describe_listen_error, listening_host, parse_address

logger = logging.getLogger("gorilla.consensus.peers.registry")

UNAUTHENTICATED_LINKS_MAX: Final = 32
"""Maximum number of unauthenticated connections. Beyond this limit, the oldest is closed."""

DROPPED_LINK_REASON: Final = "dropped"
"""The reason for closing a link that the cluster bootstrap no longer needs."""

_REFUSAL_LOG_INTERVAL_S: Final = 30.0
_UNSIGNED_REFUSAL_REASONS: Final = frozenset(
    {RefusalReason.AUTHENTICATION_FAILED, RefusalReason.PROTOCOL}
)
_LISTEN_BACKLOG: Final = 64

LINK_LOST_OBJECTION: Final = "the link was lost before it answered"
"""The objection reported when a link breaks before an invitation is answered. The next link shows
whether the node accepted; if not, the node is invited again."""

RECONNECT_WAIT_S: Final = 5.0
"""How long to wait for an invited node to reconnect (seconds)."""


class PeerHandler(Protocol):
    """Callbacks for events and messages from the other members, all called on the event loop.

    The callbacks must not raise: asyncio would close the link and call the loop's exception
    handler.
    """

    def connected(self, peer_id: str, info: PeerInfo) -> None:
        """Handle a new link to a member. Messages on earlier links were delivered or are lost."""
        ...

    def disconnected(self, peer_id: str) -> None:
        """Handle the loss of a member's link; no further messages arrive on it."""
        ...

    def received(self, peer_id: str, message: Message) -> None:
        """Handle a message received on a member's current link."""
        ...

    def unreachable(self, peer_id: str) -> None:
        """Handle a refused connection to a member, whose process is dead. Called repeatedly."""
        ...

    def refused(self, peer_name: str, reason: str, text: str) -> None:
        """Handle a member refusing this node. A refusal is reported once, until the next link."""
        ...


class FormationLinkHandler(Protocol):
    """Callbacks for links on which at least one of the two nodes has no cluster yet."""

    def linked(self, info: PeerInfo) -> None:
        """Handle a new link to a peer."""
        ...

    def unlinked(self, peer: str) -> None:
        """Handle the loss of the link to a peer."""
        ...

    def received(self, peer: str, message: Message) -> None:
        """Handle a message from a peer."""
        ...

    def invite(self, joiner: Member, members: Sequence[Member]) -> asyncio.Future[str | None]:
        """Invite a connected node that has no cluster; resolves to its refusal reason, or None.

        Repeated calls return the same future until the node responds. A lost link counts as an
        objection, although the node may have accepted.
        """
        ...

    def refused(self, name: str, reason: str, text: str) -> None:
        """Handle a peer refusing this node while this node belongs to no cluster."""
        ...

    def record_connection_error(self, name: str, reason: str) -> None:
        """Record why the node ``name`` could not be reached."""
        ...


class NewMemberConnector(Protocol):
    """The network operations that the leader uses to add a node.

    1. :meth:`dial` the new node at its given address. Its id may still be "".
    2. Poll :meth:`find_non_member` until it gives the newcomer's ``PeerInfo``, with the member id.
    3. :meth:`invite` it with that id. It is safe to invite again.
    4. It then connects like any member. Keep dialing it until it is in the membership; ``dial(())``
      stops that.
    """

    def dial(self, nodes: Sequence[Member]) -> None:
        """Dial these nodes in addition to the members, replacing those of any earlier call."""
        ...

    def find_non_member(self, name: str) -> PeerInfo | None:
        """Return the connected non-member with this name; None unless there is exactly one.

        The node belongs to no cluster yet, or to this cluster because it was invited before.
        """
        ...

    async def invite(self, joiner: Member, members: Sequence[Member], deadline_s: float) -> None:
        """Invite a node; it then records durably that it belongs to this cluster.

        Args:
            joiner: The node, with the addresses that it will have as a member.
            members: The current members, including this node.
            deadline_s: Event loop time (seconds) after which to give up.

        Raises:
            InviteError: The node is not connected, objects, or did not respond in time.

        """
        ...


class InviteError(Exception):
    """A node did not confirm an invitation, and is not a member; the message says why.

    It may still have accepted if its response was lost. Inviting it again reveals that.
    """


@dataclass(frozen=True)
class PeerOptions:
    """Options of the peer network, all with a default. Durations are in seconds."""

    bind: Address | None = None
    """Where to listen if not at the advertised address."""
    version: str = "0"
    """This node's software version, announced to peers."""
    previous_secret: Secret = field(default_factory=Secret)
    """A second secret that is accepted while the cluster secret is being rotated."""
    tls: PeerTls | None = None
    """TLS for peer connections, or None to disable TLS."""
    ping_every_s: float = 0.2
    dead_after_s: float = 3.0
    """How long a peer may be silent before its link is closed."""
    handshake_s: float = 2.0
    dial_timing: DialTiming = field(default_factory=DialTiming)
    unsent_bytes_max: int = 64 * 1024 * 1024
    """Maximum send backlog per peer; a link that exceeds it is aborted."""
    jitter: Callable[[], float] = field(default_factory=lambda: secrets.SystemRandom().random)
    """Returns random numbers from 0 to 1."""


class PeerNetwork:
    """Connects to peers and delivers messages. A ``PeerTransport`` and ``NewMemberConnector``.

    Exactly one link per peer is current: the one opened last. Links on which either side belongs to
    no cluster are routed to formation, the others to the handler. The network listens before either
    exists, because the cluster is formed over it; until then, peers are told that this node is
    starting.
    """

    def __init__(
        self,
        me: Member,
        cluster_id: str | None,
        secret: Secret,
        members: Callable[[], Sequence[Member]],
        handler: PeerHandler | None = None,
        options: PeerOptions | None = None,
    ) -> None:
        """Configure the network; no socket is opened before :meth:`start`.

        Args:
            me: This node, with its advertised address.
            cluster_id: None before the cluster was formed.
            secret: The secret that all nodes of the cluster share.
            members: Returns the current members with their addresses. Before formation it returns
                the configured members, whose ids are ignored.
            handler: Receives the events and messages of the other members.
            options: Timeouts, limits and TLS.

        """
        self.address: Address | None = None
        """The bound listening address; None before :meth:`start`."""
        self._me = me
        self._cluster_id = cluster_id
        self._secret = secret
        self._options = options or PeerOptions()
        self._members = members
        self._removed: Callable[[str], bool] = lambda _id: False
        self._learners: tuple[Member, ...] = ()
        """Nodes that are dialled although they are not members yet."""
        self._handler = handler
        self._formation: FormationLinkHandler | None = None
        self._server: asyncio.Server | None = None
        self._heartbeat: RecurringTimer | None = None
        self._is_closing = False
        """While set, no callbacks are made and new connections are closed immediately."""
        self._links: dict[Link, int] = {}
        """All connections, each with a sequence number that gives the order of opening."""
        self._numbers = itertools.count()
        self._unauthenticated: dict[Link, None] = {}
        self._current: dict[str, Link] = {}
        self._unflushed: dict[Link, None] = {}
        self._awaited: dict[str, asyncio.Future[None]] = {}
        self._dialers: dict[str, tuple[Dialer, asyncio.Task[None]]] = {}
        self._changed_secret: set[str] = set()
        """Members that rejected the previous secret, and are offered the current secret first."""
        self._refusals: dict[str, Refusal] = {}
        self._logged_at: dict[str, float] = {}

    # Start and stop.

    async def start(self) -> None:
        """Start listening for peers and connecting to them.

        Raises:
            ValueError: There is no secret and the address is not on the loopback interface.
            OSError: The address can't be bound.

        """
        options = self._options
        bind = options.bind or parse_address(self._me.peer)
        require_secret_unless_loopback(self._secret, bind.host)
        try:
            self._server = await asyncio.get_running_loop().create_server(
                self._accept,
                listening_host(bind.host),
                bind.port,
                backlog=_LISTEN_BACKLOG,
            )
        except OSError as error:
            fault = f"the peer address {bind} {describe_listen_error(bind, error)}"
            raise OSError(error.errno, fault) from error
        self.address = Address(*self._server.sockets[0].getsockname()[:2])
        self._heartbeat = RecurringTimer(
            asyncio.get_running_loop(),
            "heartbeat of peer links",
            self._run_heartbeat,
            options.ping_every_s,
        )
        self._heartbeat.start_now()

    async def close(self) -> None:
        """Stop listening and dialing, and close every link, within a few seconds.

        The handler gets no further calls.
        """
        self.flush()
        self._is_closing = True
        if self._heartbeat is not None:
            self._heartbeat.stop()
        if self._server is not None:
            self._server.close()
        ending: list[asyncio.Future[None]] = [task for _, task in self._dialers.values()]
        for task in ending:
            task.cancel()
        self._dialers.clear()
        for link in list(self._links):
            ending.append(link.gone)
            link.close("this node is stopping")
        if ending:
            await asyncio.wait(ending, timeout=2 * CLOSE_TIMEOUT_S)
        if self._server is not None:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._server.wait_closed(), CLOSE_TIMEOUT_S)

    def attach(self, handler: PeerHandler) -> None:
        """Start linking with the other members, and deliver their events to ``handler``."""
        assert self._handler is None
        self._handler = handler
        self._refusals.clear()  # so that the new handler is told of them
        self._wake_all_dialers()

    def serve_formation(self, formation: FormationLinkHandler) -> None:
        """Send ``formation`` the events of every link where either node has no cluster yet."""
        self._formation = formation
        self._wake_all_dialers()

    def enter_cluster(self, cluster_id: str, members: Callable[[], Sequence[Member]]) -> None:
        """Record that this node now belongs to a cluster; ``members`` returns its members."""
        self._cluster_id = cluster_id
        self._refusals.clear()
        self.follow_membership(members)

    def follow_membership(
        self,
        members: Callable[[], Sequence[Member]],
        removed: Callable[[str], bool] | None = None,
    ) -> None:
        """Set the source of the current membership.

        Args:
            members: Returns the latest known members, with or without this node.
            removed: Returns whether a member id was permanently removed. Its links are closed and
                new ones refused, which stops that node, so only a committed removal may count.

        """
        self._members = members
        self._removed = removed or (lambda _id: False)
        self.membership_changed()

    def membership_changed(self) -> None:
        """Update the dialers for a new membership now, rather than at the next heartbeat.

        The link to a removed member stays until the next heartbeat, so that it can be notified.
        """
        if self._server is not None:
            self._update_dialers()
            self._wake_all_dialers()

    # Messages.

    def send(self, peer: str, message: Message) -> None:
        """Queue a message for :meth:`flush`, or drop it if there is no link to the peer.

        Raises:
            FrameError: The message is too large for a frame.

        """
        link = self._current.get(peer)
        if link is not None:
            link.send(message)
            self._unflushed[link] = None

    def flush(self) -> None:
        """Write each peer's queued messages to its socket, in a single write."""
        while self._unflushed:
            link, _ = self._unflushed.popitem()
            link.flush()

    def drop(self, peer: str) -> None:
        """Close the link to this peer, if any. Data that was already flushed is still sent."""
        link = self._current.get(peer)
        if link is not None:
            link.close(DROPPED_LINK_REASON)

    def reset(self, peer: str) -> None:
        """Break the link to this peer, if any, and discard the data that it has not delivered."""
        link = self._current.get(peer)
        if link is not None:
            link.reset("this node reset it to replace a slow leader")

    # Status of the others.

    def connected_member_ids(self) -> tuple[str, ...]:
        """Return the ids of the connected members, excluding links used for cluster bootstrap."""
        links = self._current.items()
        return tuple(peer for peer, link in links if not link.formation)

    def info(self, peer: str) -> PeerInfo | None:
        """Return a connected peer's handshake information, or None if it is not connected."""
        link = self._current.get(peer)
        return None if link is None else link.info

    def seconds_since_heard(self, peer: str) -> float | None:
        """Return the seconds since data last arrived from a peer, or None if not connected."""
        link = self._current.get(peer)
        return None if link is None else asyncio.get_running_loop().time() - link.heard_at

    # Newcomers: see NewMemberConnector.

    def dial(self, nodes: Sequence[Member]) -> None:
        self._learners = tuple(nodes)
        self.membership_changed()

    def find_non_member(self, name: str) -> PeerInfo | None:
        members = {member.id for member in self._members()}
        found = [
            link.info
            for peer, link in self._current.items()
            if link.info is not None
            and link.info.name == name
            and peer not in members
            and not self._removed(peer)  # its link is about to be cut
        ]
        return found[0] if len(found) == 1 else None

    async def invite(self, joiner: Member, members: Sequence[Member], deadline_s: float) -> None:
        if joiner.id not in self._current or self._formation is None:
            raise InviteError(f"{joiner.name} is not connected to {self._me.name}: start it")
        try:
            async with asyncio.timeout_at(deadline_s):
                objection = await self._invite(self._formation, joiner, members)
                while objection == LINK_LOST_OBJECTION and await self._wait_for_reconnection(
                    joiner.id
                ):
                    objection = await self._invite(self._formation, joiner, members)
        except TimeoutError as error:
            raise InviteError(f"{joiner.name} did not respond to the invitation in time") from error
        if objection is not None:
            raise InviteError(f"{joiner.name} does not join: {objection}")

    async def _invite(
        self, formation: FormationLinkHandler, joiner: Member, members: Sequence[Member]
    ) -> str | None:
        """Send one invitation; return the node's reason for refusing, or None if it accepts."""
        link = self._current.get(joiner.id)
        if link is None:
            return LINK_LOST_OBJECTION  # the new link was lost again before this task resumed
        if link.info is not None and link.info.cluster_id is not None:
            return None  # already invited: a node of another cluster would have no link
        return await asyncio.shield(formation.invite(joiner, members))

    async def _wait_for_reconnection(self, peer: str) -> bool:
        """Wait for a peer to reconnect. It may be connected already if both sides dialled."""
        if peer in self._current:
            return True
        linked = self._awaited.setdefault(peer, asyncio.get_running_loop().create_future())
        done, _ = await asyncio.wait((linked,), timeout=RECONNECT_WAIT_S)
        return bool(done)

    # New connections.

    def _accept(self) -> asyncio.Protocol:
        link = self._create_link(AcceptorHandshake, None)
        tls = self._options.tls
        return link if tls is None else tls.protocol_for_accepted(link)

    def _create_link(
        self, handshake: type[AcceptorHandshake | DialerHandshake], dialled: str | None
    ) -> Link:
        me = NodeDescription(
            name=self._me.name,
            id=self._me.id,
            version=self._options.version,
            cluster_id=self._cluster_id,
            level=FEATURE_LEVEL,
            tls=self._options.tls is not None,
        )

        def admit(info: PeerInfo) -> Refusal | None:
            tls = self._options.tls
            objection = tls and tls.find_refusal(me.name, info, link.certificate_names)
            return objection or self._check_admission(
                info, dialled, claimed_no_cluster=me.cluster_id is None
            )

        secret, other = self._order_secrets(dialled)
        link = Link(
            self,
            handshake(me, secret, admit, other),
            dialled,
            handshake_s=self._options.handshake_s,
            unsent_bytes_max=self._options.unsent_bytes_max,
        )
        return link

    def _order_secrets(self, dialled: str | None) -> tuple[Secret, Secret]:
        """Return both cluster secrets in the order to offer; old releases check only the first.

        A member is assumed to still use the previous secret until it rejects that secret.
        """
        previous = self._options.previous_secret
        if previous and dialled is not None and dialled not in self._changed_secret:
            return previous, self._secret
        return self._secret, previous

    async def _connect(self, name: str, host: str, port: int) -> Link:
        link = self._create_link(DialerHandshake, name)
        tls = self._options.tls
        protocol = link if tls is None else tls.protocol_for_dialled(link, name)
        if self._options.previous_secret:
            link.settled.add_done_callback(
                lambda _settled: self._swap_secrets_if_refused(link, name)
            )
        await asyncio.get_running_loop().create_connection(lambda: protocol, host, port)
        return link

    def _swap_secrets_if_refused(self, link: Link, name: str) -> None:
        """Swap the order of the secrets for a member that has just rejected authentication."""
        refused = link.refused
        if (
            refused
            and refused.by_peer
            and refused.refusal.reason == RefusalReason.AUTHENTICATION_FAILED
        ):
            self._changed_secret ^= {name}

    def _check_admission(
        self, info: PeerInfo, dialled: str | None, *, claimed_no_cluster: bool
    ) -> Refusal | None:
        """Return the reason to refuse an authenticated peer, or None to admit it.

        Args:
            info: The peer's authenticated identity.
            dialled: Name of the member that this node dialled; None for an accepted connection.
            claimed_no_cluster: Whether this node said, in this handshake, that it had no cluster.

        """
        if dialled is not None and info.name != dialled and info.id != self._me.id:
            return Refusal(
                RefusalReason.WRONG_PEER,
                f"{info.name} uses the address of {dialled}: one of their addresses is wrong",
            )
        refusal = find_refusal(self._me, self._cluster_id, self._members(), info, self._removed)
        if refusal is not None:
            return refusal
        for_formation = claimed_no_cluster or info.cluster_id is None
        if (self._formation if for_formation else self._handler) is None:
            return Refusal(RefusalReason.STARTING, f"{self._me.name} is starting")
        return None

    # Link events: see LinkOwner.

    def opened(self, link: Link) -> None:
        """Register a new connection."""
        self._links[link] = next(self._numbers)
        self._unauthenticated[link] = None
        if len(self._unauthenticated) > UNAUTHENTICATED_LINKS_MAX:
            # Close the oldest rather than the newest, so that nobody can occupy all slots for long.
            next(iter(self._unauthenticated)).close("too many connections at once", abort=True)
        if self._is_closing:
            link.close("this node is stopping", abort=True)

    def established(self, link: Link) -> None:
        """Make ``link`` its peer's current link unless a newer one exists; close the older link."""
        assert link.info is not None
        self._unauthenticated.pop(link, None)
        peer = link.info.id
        older = self._current.get(peer)
        if older is not None and self._links[older] > self._links[link]:
            link.close("a newer connection is in use", abort=True)
            return
        if older is not None:
            older.close("superseded by a newer connection", abort=True)
        self._current[peer] = link
        if peer in self._awaited:
            self._awaited.pop(peer).set_result(None)
        self._refusals.pop(link.info.name, None)
        encrypted = "" if link.certificate_names is None else ", TLS"
        logger.info(
            "linked with %s (%s, Gorilla %s%s)", link.info.name, peer, link.info.version, encrypted
        )
        self._wake_dialer(link.info.name)
        if link.formation:
            assert self._formation is not None
            self._formation.linked(link.info)
        else:
            assert self._handler is not None
            self._handler.connected(peer, link.info)

    def received(self, link: Link, message: Message) -> None:
        """Deliver a message to the Raft or bootstrap handler, unless its link was superseded."""
        assert link.info is not None
        peer = link.info.id
        if self._current.get(peer) is not link or self._is_closing:
            return
        listener = self._formation if link.formation else self._handler
        assert listener is not None
        listener.received(peer, message)

    def refused(self, link: Link, refused: LinkRefused) -> None:
        """Log a refused link, and report the reason to the Raft or bootstrap handler."""
        refusal = refused.refusal
        name = link.dialled or refused.peer_name or "?"
        if not refused.by_peer:
            self._log_refusal(link, name, refusal)
            self._report_connection_error(name, f"this node refuses it: {refusal.text}")
        elif self._find_member_by_name(name) is None or self._is_closing:
            logger.debug("refused by %s: %s", link.remote, refusal.text)
        elif link.dialled is not None or refusal.reason not in _UNSIGNED_REFUSAL_REASONS:
            # An inbound peer can claim any name until it has authenticated.
            self._report_refusal(name, refusal)

    def closed(self, link: Link, why: str) -> None:
        """Unregister a connection, and report the loss if it was its peer's current link."""
        self._links.pop(link, None)
        self._unauthenticated.pop(link, None)
        if link.info is None or self._current.get(link.info.id) is not link:
            logger.debug("connection with %s closed: %s", link.remote, why)
            return
        peer = link.info.id
        del self._current[peer]
        level = logging.DEBUG if self._was_closed_to_rejoin_as_member(link, why) else logging.INFO
        logger.log(level, "link with %s lost: %s", link.info.name, why)
        self._wake_dialer(link.info.name)
        if self._is_closing:
            return
        if link.formation:
            assert self._formation is not None
            self._formation.unlinked(peer)
        else:
            assert self._handler is not None
            self._handler.disconnected(peer)

    def _was_closed_to_rejoin_as_member(self, link: Link, why: str) -> bool:
        """Return whether a bootstrap link closed so that both nodes can reconnect as members."""
        assert link.info is not None
        if not link.formation:
            return False
        members = () if self._cluster_id is None else self._members()
        return why == DROPPED_LINK_REASON or link.info.id in {member.id for member in members}

    def _report_refusal(self, name: str, refusal: Refusal) -> None:
        self._report_connection_error(name, refusal.text)
        if self._refusals.get(name) == refusal:
            return
        self._refusals[name] = refusal
        if refusal.reason == RefusalReason.STARTING:
            return
        logger.warning("%s refuses this node: %s", name, refusal.text)
        listener = self._formation if self._cluster_id is None else self._handler
        if listener is not None:
            listener.refused(name, refusal.reason, refusal.text)

    def _log_refusal(self, link: Link, name: str, refusal: Refusal) -> None:
        """Log that this node refused a peer, at most once per reason every 30 seconds."""
        now = asyncio.get_running_loop().time()
        last = self._logged_at.get(refusal.reason)
        if refusal.reason == RefusalReason.STARTING or (
            last is not None and now - last < _REFUSAL_LOG_INTERVAL_S
        ):
            return
        self._logged_at[refusal.reason] = now
        who = link.remote if name == "?" else f"{link.remote}, which calls itself {name}"
        logger.warning("refused %s: %s", who, refusal.text)

    # The heartbeat, and the dialers.

    def _run_heartbeat(self) -> None:
        options = self._options
        beats_max = max(1, round(options.dead_after_s / options.ping_every_s))
        for link in list(self._current.values()):
            link.heartbeat(beats_max)
        self._disconnect_removed()
        self._update_dialers()
        if options.tls is not None:
            options.tls.reload_if_due(asyncio.get_running_loop().time())

    def _disconnect_removed(self) -> None:
        """Close the links to permanently removed members, letting written data drain."""
        for peer, link in list(self._current.items()):
            if self._removed(peer):
                link.close("it was removed from the cluster")

    def _update_dialers(self) -> None:
        """Start and stop dialers so that every other member and learner has exactly one."""
        known = (*self._members(), *self._learners)
        names = {member.name for member in known} - {self._me.name}
        for name in names - self._dialers.keys():
            self._dialers[name] = self._start_dialer(name)
        for name in self._dialers.keys() - names:
            _, task = self._dialers.pop(name)
            task.cancel()

    def _start_dialer(self, name: str) -> tuple[Dialer, asyncio.Task[None]]:
        tls = self._options.tls
        dialer = Dialer(
            address=partial(self._find_address, name),
            is_linked=partial(self._is_linked, name),
            connect=partial(self._connect, name),
            failed=partial(self._dial_failed, name),
            retries_at_once=lambda: tls is not None and tls.will_use_plaintext(name),
            probes_first=self._me.name < name,
            dial_timing=self._options.dial_timing,
            jitter=self._options.jitter,
        )
        task = asyncio.create_task(
            run_with_restarts("dialing peers", dialer.run), name=f"dial {name}"
        )
        return dialer, task

    def _wake_dialer(self, name: str) -> None:
        if name in self._dialers:
            self._dialers[name][0].wake()

    def _wake_all_dialers(self) -> None:
        for dialer, _ in self._dialers.values():
            dialer.wake()

    def _find_member_by_name(self, name: str) -> Member | None:
        """Return the node with this name, preferring a learner, which may be replacing a member."""
        known = (*self._learners, *self._members())
        return next((member for member in known if member.name == name), None)

    def _find_address(self, name: str) -> Address | None:
        member = self._find_member_by_name(name)
        return None if member is None else parse_address(member.peer)

    def _is_linked(self, name: str) -> bool:
        return any(link.info and link.info.name == name for link in self._current.values())

    def _dial_failed(self, name: str, error: OSError | ValueError) -> None:
        self._report_connection_error(name, describe_dial_error(error))
        member = self._find_member_by_name(name)
        if (
            isinstance(error, ConnectionRefusedError)
            and self._handler is not None
            and self._cluster_id is not None
            and member is not None
            and member.id
            and not self._is_linked(name)
        ):
            self._handler.unreachable(member.id)

    def _report_connection_error(self, name: str, reason: str) -> None:
        if self._formation is not None and self._cluster_id is None:
            self._formation.record_connection_error(name, reason)
