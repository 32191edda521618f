"""The links of this node to all others: restored when they break, at most one current link each."""

import asyncio
import contextlib
import errno
import itertools
import logging
import os
import secrets
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Protocol

from gorilla.config.addresses import Address, parse_address
from gorilla.config.values import Secret
from gorilla.consensus.peers.admission import decide
from gorilla.consensus.peers.dialer import Connect, Dialer, Pace
from gorilla.consensus.peers.handshake import (
    AcceptorHandshake,
    DialerHandshake,
    PeerInfo,
    Reason,
    Refusal,
    Refused,
    Speaker,
    require_protection,
)
from gorilla.consensus.peers.link import LAST_WORDS_S, Link, LinkLimits
from gorilla.consensus.peers.tls import PeerTls
from gorilla.consensus.ports import Message
from gorilla.domain.versions import FEATURE_LEVEL
from gorilla.service.background import Recurring, keep_running
from gorilla.service.ports import Member


class PeerHandler(Protocol):
    """Callbacks about the other members. All calls come from the event loop.

    None of these may raise: asyncio closes the link then and tells the loop's exception handler.
    """

    def connected(self, peer_id: str, info: PeerInfo) -> None:
        """There is a new link to this member; earlier messages were received or are lost."""
        ...

    def disconnected(self, peer_id: str) -> None:
        """The link is gone; nothing more is received from it."""
        ...

    def received(self, peer_id: str, message: Message) -> None:
        """A message came over the current link."""
        ...

    def unreachable(self, peer_id: str) -> None:
        """Nobody listens at the member's address: its process is dead. Repeated while it is so."""
        ...

    def refused(self, peer_name: str, reason: str, text: str) -> None:
        """A member refuses this node. Told once until the reason changes or a link is there."""
        ...


class FormationLinks(Protocol):
    """Callbacks about links on which at least one side belongs to no cluster yet."""

    def linked(self, info: PeerInfo) -> None:
        """There is a new link."""
        ...

    def unlinked(self, peer: str) -> None:
        """It is gone."""
        ...

    def received(self, peer: str, message: Message) -> None:
        """A message came over it."""
        ...

    def invite(self, joiner: Member, members: Sequence[Member]) -> asyncio.Future[str | None]:
        """Invite a linked node without a cluster; the result is its objection, None if it accepts.

        Called again before there is an answer, it returns the same future. A link that is lost
        counts as an objection, though the node may have accepted.
        """
        ...

    def refused(self, name: str, reason: str, text: str) -> None:
        """A node refuses this one, which belongs to no cluster yet."""
        ...

    def troubled(self, name: str, reason: str) -> None:
        """A node could not be reached."""
        ...


class PortInUseError(OSError):
    """Another process listens at the address."""


@dataclass(frozen=True)
class PeerOptions:
    """Options of the peer network, all with a default. Durations are in seconds."""

    bind: Address | None = None
    """Where to listen if not at the advertised address."""
    version: str = "0"
    """Version of this software, told to the others."""
    previous_secret: Secret = field(default_factory=Secret)
    """Accepted besides the secret of the cluster while that is changed."""
    tls: PeerTls | None = None
    """None: this node uses no TLS with the others."""
    ping_every_s: float = 0.2
    dead_after_s: float = 3.0
    """Silence that ends a link."""
    handshake_s: float = 2.0
    pace: Pace = field(default_factory=Pace)
    unsent_bytes_max: int = 64 * 1024 * 1024
    """Per peer; more cuts the link."""
    jitter: Callable[[], float] = field(default_factory=lambda: secrets.SystemRandom().random)
    """Returns random numbers from 0 to 1."""


logger = logging.getLogger(__name__)

STRANGERS_MAX: Final = 32
"""Maximum number of connections that have not proved anything yet. One more closes the oldest."""

DROPPED: Final = "dropped"
"""The reason for closing a link that formation no longer needs."""

_COMPLAIN_EVERY_S: Final = 30.0
_NEVER_PROVED: Final = frozenset({Reason.AUTHENTICATION_FAILED, Reason.PROTOCOL})


class LinkRegistry:
    """All connections of this node. Exactly one per peer is current: the one opened last.

    Links on which either side belongs to no cluster go to formation, the others to the handler.
    """

    def __init__(
        self,
        me: Member,
        cluster_id: str | None,
        members: Callable[[], Sequence[Member]],
        handler: PeerHandler | None,
        news: Callable[[str], None],
    ) -> None:
        """Begin without links.

        Args:
            me: This node.
            cluster_id: None before the cluster was formed.
            members: Returns the roster.
            handler: Told of links between members; None until it is there.
            news: Called with a member's name when its link came or went.

        """
        self.me = me
        self.cluster_id = cluster_id
        self.members = members
        self.removed: Callable[[str], bool] | None = None
        """Tells whether a member of this id was removed for good."""
        self.learners: tuple[Member, ...] = ()
        """The nodes that are dialled though the roster doesn't have them (yet)."""
        self.handler = handler
        self.formation: FormationLinks | None = None
        self.current: dict[str, Link] = {}
        self.all: set[Link] = set()
        self.closing = False
        """While set, nobody is told anything, and connections are closed at once."""
        self._news = news
        self._awaited: dict[str, asyncio.Future[None]] = {}
        self._strangers: dict[Link, None] = {}
        self._generations = itertools.count(1)
        self._refusals: dict[str, Refusal] = {}
        self._complained_at: dict[str, float] = {}

    def admit(self, info: PeerInfo, dialled: str | None, *, said_unformed: bool) -> Refusal | None:
        """Decide about a peer at the end of a handshake.

        Args:
            info: What the peer proved.
            dialled: The member that this node called; None when it was called.
            said_unformed: Whether this node said, in this handshake, that it had no cluster.

        """
        if dialled is not None and info.name != dialled and info.id != self.me.id:
            return Refusal(
                Reason.WRONG_PEER,
                f"{info.name} answers at the address of {dialled}: one of their addresses is wrong",
            )
        refusal = decide(self.me, self.cluster_id, self.members(), info, self.removed)
        if refusal is not None:
            return refusal
        for_formation = said_unformed or info.cluster_id is None
        if (self.formation if for_formation else self.handler) is None:
            return Refusal(Reason.STARTING, f"{self.me.name} is starting")
        return None

    def entered(self, cluster_id: str) -> None:
        """This node belongs to a cluster from now on."""
        self.cluster_id = cluster_id
        self._refusals.clear()

    def hand_over_to(self, handler: PeerHandler) -> None:
        """Notify this handler from now on, also of refusals that nobody has heard of."""
        self.handler = handler
        self._refusals.clear()

    def is_linked(self, name: str) -> bool:
        """Return whether there is a link to a node of this name."""
        return any(link.info and link.info.name == name for link in self.current.values())

    def until_linked(self, peer: str) -> asyncio.Future[None]:
        """Return a future that is done as soon as there is a link to the node of this id."""
        awaited = self._awaited.setdefault(peer, asyncio.get_running_loop().create_future())
        if peer in self.current:
            self._awaited.pop(peer).set_result(None)
        return awaited

    def member_named(self, name: str) -> Member | None:
        """Return the learner or the member of this name; a learner may replace its namesake."""
        known = (*self.learners, *self.members())
        return next((member for member in known if member.name == name), None)

    def cut_removed(self) -> None:
        """End the links of members that were removed for good; what was written still goes out."""
        if self.removed is None:
            return
        for peer, link in list(self.current.items()):
            if self.removed(peer):
                link.close("it was removed from the cluster")

    def troubled(self, name: str, reason: str) -> None:
        """Tell formation why a member was not reached."""
        if self.formation is not None and self.cluster_id is None:
            self.formation.troubled(name, reason)

    # What links report.

    def opened(self, link: Link) -> None:
        """Register a new connection."""
        link.generation = next(self._generations)
        self.all.add(link)
        self._strangers[link] = None
        if len(self._strangers) > STRANGERS_MAX:
            # The oldest rather than this one: nobody can fill all places for long.
            next(iter(self._strangers)).close("too many connections at once", abort=True)
        if self.closing:
            link.close("this node is stopping", abort=True)

    def established(self, link: Link) -> None:
        """Make it the current link of its peer; an older one is superseded."""
        assert link.info is not None
        self._strangers.pop(link, None)
        peer = link.info.id
        older = self.current.get(peer)
        if older is not None and older.generation > link.generation:
            link.close("a newer connection is in use", abort=True)
            return
        if older is not None:
            older.close("superseded by a newer connection", abort=True)
        self.current[peer] = link
        if peer in self._awaited:
            self._awaited.pop(peer).set_result(None)
        self._refusals.pop(link.info.name, None)
        encrypted = "" if link.certificate_names is None else ", TLS"
        logger.info(
            "linked with %s (%s, Gorilla %s%s)", link.info.name, peer, link.info.version, encrypted
        )
        self._news(link.info.name)
        if link.formation:
            assert self.formation is not None
            self.formation.linked(link.info)
        else:
            assert self.handler is not None
            self.handler.connected(peer, link.info)

    def received(self, link: Link, message: Message) -> None:
        """Hand over a message, unless the link is superseded."""
        assert link.info is not None
        peer = link.info.id
        if self.current.get(peer) is not link or self.closing:
            return
        listener = self.formation if link.formation else self.handler
        assert listener is not None
        listener.received(peer, message)

    def refused(self, link: Link, refused: Refused) -> None:
        """Report a refused link and its reason to those concerned."""
        refusal = refused.refusal
        name = link.dialled or refused.peer_name or "?"
        if not refused.by_peer:
            self._complain(link, name, refusal)
            self.troubled(name, f"this node refuses it: {refusal.text}")
        elif self.member_named(name) is None or self.closing:
            logger.debug("refused by %s: %s", link.remote, refusal.text)
        elif link.dialled is not None or refusal.reason not in _NEVER_PROVED:
            # Whoever calls may claim any name until it has proved itself.
            self._surface(name, refusal)

    def closed(self, link: Link, why: str) -> None:
        """Unregister a connection; if it was current, report that."""
        self.all.discard(link)
        self._strangers.pop(link, None)
        if link.info is None or self.current.get(link.info.id) is not link:
            logger.debug("connection with %s closed: %s", link.remote, why)
            return
        peer = link.info.id
        del self.current[peer]
        level = logging.DEBUG if self._has_served(link, why) else logging.INFO
        logger.log(level, "link with %s lost: %s", link.info.name, why)
        self._news(link.info.name)
        if self.closing:
            return
        if link.formation:
            assert self.formation is not None
            self.formation.unlinked(peer)
        else:
            assert self.handler is not None
            self.handler.disconnected(peer)

    def _has_served(self, link: Link, why: str) -> bool:
        """Return whether two nodes formed a cluster over a link; they link anew as members."""
        assert link.info is not None
        if not link.formation:
            return False
        members = () if self.cluster_id is None else self.members()
        return why == DROPPED or link.info.id in {member.id for member in members}

    def _surface(self, name: str, refusal: Refusal) -> None:
        self.troubled(name, refusal.text)
        if self._refusals.get(name) == refusal:
            return
        self._refusals[name] = refusal
        if refusal.reason == Reason.STARTING:
            return
        logger.warning("%s refuses this node: %s", name, refusal.text)
        listener = self.formation if self.cluster_id is None else self.handler
        if listener is not None:
            listener.refused(name, refusal.reason, refusal.text)

    def _complain(self, link: Link, name: str, refusal: Refusal) -> None:
        """Log that this node refuses another; one line per reason and half minute is enough."""
        now = asyncio.get_running_loop().time()
        last = self._complained_at.get(refusal.reason)
        if refusal.reason == Reason.STARTING or (
            last is not None and now - last < _COMPLAIN_EVERY_S
        ):
            return
        self._complained_at[refusal.reason] = now
        who = link.remote if name == "?" else f"{link.remote}, which calls itself {name}"
        logger.warning("refused %s: %s", who, refusal.text)


# The leader's access to the links, to bring a node into the cluster.
#
# The code that changes the membership gets a :class:`PeerAccess`; ``PeerNetwork.newcomers`` is one.
# The steps on the leader, in this order:
#
# 1. ``dial((member, ...))``: look for the newcomer where it is said to be. Its id may still be "".
# 2. ``unformed(name)``: poll until it gives the newcomer's ``PeerInfo``. Its ``id`` is the member
# id.
#    A newcomer that was invited before (the leader changed, say) is found too: its ``cluster_id``
# is
#    then that of the cluster.
# 3. ``await invite(member, members, deadline_s)``: with that id. When it returns, the newcomer has
#    written down that it belongs to the cluster. It is safe to invite again.
# 4. The newcomer links as any member does: ``PeerHandler.connected`` tells of it. Go on to ``dial``
#    it until it is in the roster; ``dial(())`` ends that.

LINK_LOST: Final = "the link was lost before it answered"
"""Stands for an objection when no answer came. The next link shows whether the node has accepted;
otherwise it is asked again."""

LINKED_AGAIN_S: Final = 5.0
"""Maximum wait for the next link (seconds)."""


class InviteError(Exception):
    """The node was not seen to accept an invitation; the message says why. It is not a member.

    It may still have accepted, if the answer was lost: asking again finds that out.
    """


class PeerAccess(Protocol):
    """The links, as needed to add a node (see above). All calls come from the event loop."""

    def dial(self, nodes: Sequence[Member]) -> None:
        """Dial these nodes besides the roster from now on, instead of those named before."""
        ...

    def unformed(self, name: str) -> PeerInfo | None:
        """Return the linked node of this name that is no member; None when there is none, or two.

        It belongs to no cluster yet, or to this one because it was invited before.
        """
        ...

    async def invite(self, joiner: Member, members: Sequence[Member], deadline_s: float) -> None:
        """Invite a node; it then records durably that it belongs to this cluster.

        Args:
            joiner: The node, with the addresses that it will have in the roster.
            members: The present roster, this node included.
            deadline_s: Event loop time (seconds) after which to give up.

        Raises:
            InviteError: It is not linked, objects, or did not answer in time.

        """
        ...


class Newcomers:
    """The nodes that are linked with this one and are no members. Implements PeerAccess."""

    def __init__(self, registry: LinkRegistry, roster_changed: Callable[[], None]) -> None:
        """Look at the links of ``registry``; ``roster_changed`` makes the dialers look again."""
        self._registry = registry
        self._roster_changed = roster_changed

    def dial(self, nodes: Sequence[Member]) -> None:
        """Dial these nodes besides the roster (see :class:`PeerAccess`)."""
        self._registry.learners = tuple(nodes)
        self._roster_changed()

    def unformed(self, name: str) -> PeerInfo | None:
        """Return the newcomer of this name (see :class:`PeerAccess`)."""
        registry = self._registry
        others = {member.id for member in registry.members()}
        found = [
            link.info
            for peer, link in registry.current.items()
            if link.info is not None and link.info.name == name and peer not in others
        ]
        if registry.removed is not None:  # its link is about to be cut
            found = [info for info in found if not registry.removed(info.id)]
        return found[0] if len(found) == 1 else None

    async def invite(self, joiner: Member, members: Sequence[Member], deadline_s: float) -> None:
        """Invite a node to this cluster (see :class:`PeerAccess`)."""
        registry = self._registry
        link = registry.current.get(joiner.id)
        if link is None or registry.formation is None:
            raise InviteError(f"{joiner.name} is not connected to {registry.me.name}: start it")
        try:
            async with asyncio.timeout_at(deadline_s):
                objection = await self._invite(registry.formation, joiner, members)
                while objection == LINK_LOST and await self._is_linked_again(joiner.id):
                    objection = await self._invite(registry.formation, joiner, members)
        except TimeoutError as error:
            raise InviteError(f"{joiner.name} did not answer the invitation in time") from error
        if objection is not None:
            raise InviteError(f"{joiner.name} does not join: {objection}")

    async def _invite(
        self, formation: FormationLinks, joiner: Member, members: Sequence[Member]
    ) -> str | None:
        """Invite a node once; return its objection."""
        link = self._registry.current.get(joiner.id)
        if link is None:
            return LINK_LOST  # it came, and went before this could go on
        if link.info is not None and link.info.cluster_id is not None:
            return None  # of this cluster, or there would be no link: it was invited before
        return await asyncio.shield(formation.invite(joiner, members))

    async def _is_linked_again(self, joiner_id: str) -> bool:
        """Wait for the next link, which may be there already: two that dial each other have two."""
        linked = self._registry.until_linked(joiner_id)
        done, _ = await asyncio.wait((linked,), timeout=LINKED_AGAIN_S)
        return bool(done)


__all__ = ["FormationLinks", "PeerHandler", "PeerNetwork", "PeerOptions", "PortInUseError"]

_BACKLOG: Final = 64


class PeerNetwork:
    """Listens, dials, and hands over messages. Implements :class:`gorilla.consensus.ports.Wire`.

    The handler may come later (:meth:`attach`): until then, other members of the cluster are told
    that this node is starting.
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
        """Prepare; nothing is opened before :meth:`start`.

        Args:
            me: This node, with its advertised address.
            cluster_id: None before the cluster was formed.
            secret: The secret that all nodes of the cluster share.
            members: Returns the roster (addresses included) whenever it is needed. Before the
                cluster was formed: the members to be, whose ids don't matter.
            handler: Told of the other members.
            options: Everything else.

        """
        self.address: Address | None = None
        """The address that it listens at, once it does."""
        self._me = me
        self._secret = secret
        self._options = options or PeerOptions()
        self._registry = LinkRegistry(me, cluster_id, members, handler, self._wake)
        self.newcomers = Newcomers(self._registry, self.roster_changed)
        """Access to the links, to bring a node into the cluster."""
        self._server: asyncio.Server | None = None
        self._changed_secret: set[str] = set()
        """Members that refused the previous secret when it came first."""
        self._unflushed: dict[Link, None] = {}
        self._dialers: dict[str, tuple[Dialer, asyncio.Task[None]]] = {}
        self._heartbeat: Recurring | None = None

    # Start and end.

    async def start(self) -> None:
        """Listen, and begin to dial.

        Raises:
            ValueError: There is no secret and the address is not on the loopback interface.
            PortInUseError: Another process has the port.
            OSError: The address can't be listened at.

        """
        options = self._options
        bind = options.bind or parse_address(self._me.peer)
        require_protection(self._secret, bind.host)
        try:
            self._server = await asyncio.get_running_loop().create_server(
                self._accept,
                bind.host,
                bind.port,
                backlog=_BACKLOG,
            )
        except OSError as error:
            raise _explained(error, bind) from error
        self.address = Address(*self._server.sockets[0].getsockname()[:2])
        self._heartbeat = Recurring(
            asyncio.get_running_loop(), "heartbeat of peer links", self._beat, options.ping_every_s
        )
        self._heartbeat.start_now()

    async def close(self) -> None:
        """Stop listening and dialing, and end every link; bounded to a few seconds.

        The handler hears nothing more.
        """
        self.flush()
        self._registry.closing = True
        if self._heartbeat is not None:
            self._heartbeat.stop()
        if self._server is not None:
            self._server.close()
        ending: list[asyncio.Future[None]] = [task for _, task in self._dialers.values()]
        for task in ending:
            task.cancel()
        self._dialers.clear()
        for link in list(self._registry.all):
            ending.append(link.gone)
            link.close("this node is stopping")
        if ending:
            await asyncio.wait(ending, timeout=2 * LAST_WORDS_S)
        if self._server is not None:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._server.wait_closed(), LAST_WORDS_S)

    def attach(self, handler: PeerHandler) -> None:
        """Begin to link with the other members of the cluster on behalf of ``handler``."""
        assert self._registry.handler is None
        self._registry.hand_over_to(handler)
        self._wake_all()

    def serve_formation(self, formation: FormationLinks) -> None:
        """Hand it every link on which at least one side belongs to no cluster yet."""
        self._registry.formation = formation
        self._wake_all()

    def enter(self, cluster_id: str, members: Callable[[], Sequence[Member]]) -> None:
        """This node belongs to a cluster from now on; ``members`` returns its roster."""
        self._registry.entered(cluster_id)
        self.follow_roster(members)

    def follow_roster(
        self,
        members: Callable[[], Sequence[Member]],
        removed: Callable[[str], bool] | None = None,
    ) -> None:
        """Use this roster from now on.

        Args:
            members: Returns the newest known roster, this node included or not.
            removed: Tells whether the member of an id was removed for good. Its links end and new
                ones are refused, which ends that node: only a committed removal may count.

        """
        self._registry.members = members
        self._registry.removed = removed
        self.roster_changed()

    def roster_changed(self) -> None:
        """Apply a changed roster at once, rather than at the next beat.

        A link to a member that was removed stays until the next beat, so that it can be told.
        """
        if self._server is not None:
            self._keep_dialers()
            self._wake_all()

    # Messages.

    def send(self, peer: str, message: Message) -> None:
        """Keep a message for :meth:`flush`; dropped when there is no link to the peer.

        Raises:
            FrameError: It is too big for a frame.

        """
        link = self._registry.current.get(peer)
        if link is not None:
            link.send(message)
            self._unflushed[link] = None

    def flush(self) -> None:
        """Write to each peer what was sent to it, in one piece."""
        while self._unflushed:
            link, _ = self._unflushed.popitem()
            link.flush()

    def drop(self, peer: str) -> None:
        """Close the link to this peer, if there is one; what was flushed still goes out."""
        link = self._registry.current.get(peer)
        if link is not None:
            link.close(DROPPED)

    # Status of the others.

    def linked(self) -> tuple[str, ...]:
        """Return the ids of the members that there is a link to, formation's links aside."""
        links = self._registry.current.items()
        return tuple(peer for peer, link in links if not link.formation)

    def info(self, peer: str) -> PeerInfo | None:
        """Return what a linked peer has said about itself."""
        link = self._registry.current.get(peer)
        return None if link is None else link.info

    def heard_s(self, peer: str) -> float | None:
        """Return how long ago the last byte of a linked peer came (seconds)."""
        link = self._registry.current.get(peer)
        return None if link is None else asyncio.get_running_loop().time() - link.heard_at

    # Called by the dialers.

    def address_of(self, name: str) -> Address | None:
        """Return the present address of a member.

        Raises:
            ValueError: Its address makes no sense.

        """
        member = self._registry.member_named(name)
        return None if member is None else parse_address(member.peer)

    def is_linked(self, name: str) -> bool:
        """Return whether there is a link to the member of this name."""
        return self._registry.is_linked(name)

    def troubled(self, name: str, reason: str) -> None:
        """A member was not reached, for this reason."""
        self._registry.troubled(name, reason)

    def tries_otherwise(self, name: str) -> bool:
        """Return whether the next attempt will be of another kind: without TLS."""
        return self._options.tls is not None and self._options.tls.tries_without(name)

    def unreachable(self, name: str) -> None:
        """Nobody listens at a member's address."""
        registry = self._registry
        member = registry.member_named(name)
        if (
            member is not None
            and registry.handler is not None
            and registry.cluster_id is not None
            and member.id
            and not registry.is_linked(name)
        ):
            registry.handler.unreachable(member.id)

    # Connections.

    def _accept(self) -> asyncio.Protocol:
        link = self._link(AcceptorHandshake, None)
        tls = self._options.tls
        return link if tls is None else tls.accepted(link)

    def _link(
        self, handshake: type[AcceptorHandshake | DialerHandshake], dialled: str | None
    ) -> Link:
        me = Speaker(
            name=self._me.name,
            id=self._me.id,
            version=self._options.version,
            cluster_id=self._registry.cluster_id,
            level=FEATURE_LEVEL,
            tls=self._options.tls is not None,
        )

        def admit(info: PeerInfo) -> Refusal | None:
            tls = self._options.tls
            objection = tls and tls.objection(me.name, info, link.certificate_names)
            return objection or self._registry.admit(
                info, dialled, said_unformed=me.cluster_id is None
            )

        limits = LinkLimits(self._options.handshake_s, self._options.unsent_bytes_max)
        secret, other = self._secrets(dialled)
        link = Link(self._registry, handshake(me, secret, admit, other), limits, dialled)
        return link

    def _secrets(self, dialled: str | None) -> tuple[Secret, Secret]:
        """Return the secrets for a handshake; a member of an old release looks at the first only.

        Such a member probably has the previous secret still, until it refuses that.
        """
        previous = self._options.previous_secret
        if previous and dialled is not None and dialled not in self._changed_secret:
            return previous, self._secret
        return self._secret, previous

    async def _dial(self, name: str, host: str, port: int) -> Link:
        link = self._link(DialerHandshake, name)
        tls = self._options.tls
        protocol = link if tls is None else tls.dialled(link, name)
        if self._options.previous_secret:
            link.settled.add_done_callback(lambda _settled: self._learn_secret(link, name))
        await asyncio.get_running_loop().create_connection(lambda: protocol, host, port)
        return link

    def _learn_secret(self, link: Link, name: str) -> None:
        """Begin with the other secret if a member has refused this one."""
        refused = link.refused
        if refused and refused.by_peer and refused.refusal.reason == Reason.AUTHENTICATION_FAILED:
            self._changed_secret ^= {name}

    # The pulse, and the dialers.

    def _beat(self) -> None:
        options = self._options
        pulses_max = max(1, round(options.dead_after_s / options.ping_every_s))
        for link in list(self._registry.current.values()):
            link.pulse(pulses_max)
        self._registry.cut_removed()
        self._keep_dialers()
        if options.tls is not None:
            options.tls.follow_files(asyncio.get_running_loop().time())

    def _keep_dialers(self) -> None:
        """Keep exactly one dialer for every other member and learner."""
        registry = self._registry
        known = (*registry.members(), *registry.learners)
        names = {member.name for member in known} - {self._me.name}
        for name in names - self._dialers.keys():
            self._dialers[name] = self._start_dialer(name)
        for name in self._dialers.keys() - names:
            _, task = self._dialers.pop(name)
            task.cancel()

    def _start_dialer(self, name: str) -> tuple[Dialer, asyncio.Task[None]]:
        options = self._options
        dial: Connect = partial(self._dial, name)
        probe = None if self._me.name > name else _probe
        dialer = Dialer(name, self, dial, options.pace, options.jitter, probe)
        task = asyncio.create_task(keep_running("dialing peers", dialer.run), name=f"dial {name}")
        return dialer, task

    def _wake(self, name: str) -> None:
        if name in self._dialers:
            self._dialers[name][0].wake()

    def _wake_all(self) -> None:
        for dialer, _ in self._dialers.values():
            dialer.wake()


async def _probe(host: str, port: int) -> None:
    loop = asyncio.get_running_loop()
    transport, _ = await loop.create_connection(asyncio.Protocol, host, port)
    transport.abort()


def _explained(error: OSError, bind: Address) -> OSError:
    if error.errno == errno.EADDRINUSE:
        return PortInUseError(
            error.errno,
            f"can't listen for the other nodes at {bind}: another process uses this port. Stop it "
            f"(find it with: ss -ltnp 'sport = :{bind.port}'), or configure another peer address",
        )
    why = os.strerror(error.errno) if error.errno and error.errno > 0 else str(error)
    return OSError(
        error.errno,
        f"can't listen for the other nodes at {bind}: {why}. Configure an address of this "
        f"machine (bind_peer)",
    )
