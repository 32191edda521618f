"""The formation state machine: how the nodes of a new cluster agree on its initial membership.

There is no I/O: events go in and actions come out. Actions are executed in order, and a crash
between any two of them is safe.

The *coordinator* is the member on which a snapshot was restored, or else the first one listed. Once
it is connected to all the others, and each reports no cluster and the same member list, it requests
a *promise* from each. A node durably promises itself to one data directory of the coordinator, and
never to another. With all promises, the coordinator fixes the cluster (its id, and each member's
name and id) in one durable write. The others adopt the result from any node that has it, after
fetching the genesis state if there is one. A node that was left out of the cluster waits for an
invitation (``joining``).

Two clusters can't both be live: each directory is bound to one coordinator's directory, which forms
a cluster only once. So two clusters have no directory in common, no matter what was wiped, started
twice, or configured differently. The cost: if the coordinator's directory is lost between the first
promise and the first adoption, the others keep waiting for it, and report that.
"""

import hashlib
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Final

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
    explain_directory_not_in_cluster,
    explain_member_list_mismatch,
    explain_outdated_directory,
    explain_oversized_genesis,
    explain_promise_to_other_coordinator,
    explain_promise_to_other_directory,
    explain_restore_on_two_members,
)
from gorilla.consensus.formation.joining import (
    build_joined_identity,
    explain_waiting_to_be_added,
    find_objection_to_invitation,
)
from gorilla.consensus.formation.messages import (
    Chunk,
    ClusterAnnouncement,
    FormationMessage,
    FormationState,
    GenesisChunkRequest,
    Invite,
    InviteAccepted,
    Objection,
    Promise,
    PromiseRequest,
    decode,
    encode,
)
from gorilla.consensus.identity import DirectoryIdentity, GenesisRef
from gorilla.consensus.peers.handshake import PeerInfo, RefusalReason
from gorilla.consensus.ports import Message
from gorilla.domain.versions import FEATURE_LEVEL
from gorilla.service.ports import Member


@dataclass
class FormationPeer:
    """The cluster bootstrap state of one peer, as learned over the current connection."""

    info: PeerInfo
    state: FormationState | None = None
    is_promise_requested: bool = False
    promised: bool = False
    objection: str | None = None
    offer: ClusterAnnouncement | None = None
    """The cluster that the peer announced, if this node may adopt it."""
    formed: bool = False
    elsewhere: ClusterAnnouncement | None = None
    """The peer's cluster, if this node is not a member of it."""


@dataclass
class GenesisDownload:
    """A download of the cluster's initial state in progress, and the peer that serves it."""

    source: str
    offer: ClusterAnnouncement
    genesis: GenesisRef
    offset: int = 0

    def __post_init__(self) -> None:
        """Start the running digest of the received chunks."""
        self.digest = hashlib.sha256()


GENESIS_BYTES_MAX: Final = 16 * 1024**3


class Formation:
    """One node's cluster bootstrap state machine. After joining, it still responds to new nodes."""

    def __init__(
        self,
        identity: DirectoryIdentity,
        members: Sequence[Member],
        new_cluster_id: Callable[[], str],
        genesis: GenesisRef | None = None,
        genesis_bytes_max: int = GENESIS_BYTES_MAX,
        *,
        is_held: bool = False,
    ) -> None:
        """Initialize the state machine.

        Args:
            identity: This node's identity, as stored on disk.
            members: As configured, in order; their ids don't matter.
            new_cluster_id: Called when this node forms the cluster.
            genesis: The state that the cluster begins with; it makes this node the coordinator.
            genesis_bytes_max: Maximum size of a genesis fetched from another node (bytes).
            is_held: Whether the coordinator requests no promises until :meth:`approve` is called.

        """
        self.identity = identity
        self._configured = tuple(members)
        self._names = tuple(member.name for member in members)
        self._new_cluster_id = new_cluster_id
        self._genesis = genesis
        self._genesis_bytes_max = genesis_bytes_max
        self._is_held = is_held
        self._links: dict[str, FormationPeer] = {}
        self._connection_errors: dict[str, str] = {}
        self._fetching: GenesisDownload | None = None

    @property
    def is_coordinator(self) -> bool:
        """Whether this node is the one that forms the cluster."""
        return self._coordinator() == self.identity.name

    def _coordinator(self) -> str:
        if self._genesis is not None:
            return self.identity.name
        restored = (x.info.name for x in self._links.values() if x.state and x.state.has_genesis)
        return next((name for name in restored if name in self._names), self._names[0])

    @property
    def awaits_approval(self) -> bool:
        """Whether this node could form the cluster now, but is waiting for approval."""
        return self._is_held and self._can_request_promises()

    def approve(self, genesis: GenesisRef | None) -> list[Action]:
        """Allow the cluster to be formed, with the snapshot ``genesis`` as its initial state."""
        self._is_held, self._genesis = False, genesis
        return self._advance_formation()

    def start(self) -> list[Action]:
        """Return the initial actions; a single-node cluster forms immediately."""
        return self._advance_formation()

    def linked(self, info: PeerInfo) -> list[Action]:
        """Handle a new link to a peer, where at least one side belongs to no cluster yet."""
        self._links[info.id] = FormationPeer(info)
        self._connection_errors.pop(info.name, None)
        if self.identity.formed:
            return [self._announce_cluster_to(info.id)]
        state = FormationState(
            names=self._names,
            promised_to=self.identity.promised_to,
            has_genesis=self._genesis is not None,
        )
        return [SendToPeer(info.id, encode(state))]

    def unlinked(self, peer: str) -> list[Action]:
        link = self._links.pop(peer, None)
        if link is not None:
            self.record_connection_error(link.info.name, "connection lost")
        if self._fetching is None or self._fetching.source != peer:
            return self._advance_formation()
        self._fetching = None
        return self._adopt_or_fetch_genesis()

    def record_connection_error(self, name: str, reason: str) -> None:
        """Record why a member is unreachable, for display only."""
        if name in self._names:  # an unauthenticated peer can claim any name
            self._connection_errors[name] = reason

    def refused(self, name: str, reason: str, text: str) -> list[Action]:
        """Handle member ``name`` refusing this node's connection."""
        self.record_connection_error(name, text)
        if reason == RefusalReason.REMOVED and not self.identity.formed:
            return [FailFormation(text)]
        return []

    def received(self, peer: str, message: Message) -> list[Action]:
        link = self._links.get(peer)
        body = decode(message)
        if link is None or body is None:
            return [CloseLink(peer)]
        return self._dispatch(link, body)

    def awaited_members(self) -> tuple[AwaitedMember, ...]:
        """Return the members that the cluster bootstrap is waiting for, each with the reason."""
        if self.identity.formed or self.awaits_approval:
            return ()
        links = self._links.values()
        clusters = [(link.info.name, link.elsewhere) for link in links if link.elsewhere]
        if clusters:
            return (explain_waiting_to_be_added(self.identity, clusters, len(self._names)),)
        if not self.is_coordinator:
            return (AwaitedMember(self._coordinator(), self._explain_waiting_for_coordinator()),)
        waiting = [
            AwaitedMember(name, reason)
            for name in self._other_member_names()
            if (reason := self._explain_missing_promise(name)) is not None
        ]
        if self._has_promised_other_coordinator():
            waiting.insert(
                0,
                AwaitedMember(
                    self.identity.name, explain_promise_to_other_coordinator(self.identity)
                ),
            )
        return tuple(waiting)

    def _dispatch(self, link: FormationPeer, body: FormationMessage) -> list[Action]:
        actions: list[Action] = []
        match body:
            case FormationState():
                link.state = body
                actions = self._advance_formation()
            case PromiseRequest():
                actions = self._handle_promise_request(link, body)
            case Promise():
                link.promised = link.is_promise_requested
                actions = self._advance_formation()
            case Objection():
                link.objection = body.text
                actions = (
                    [InvitationOutcome(link.info.id, body.text)] if self.identity.formed else []
                )
            case Invite() | InviteAccepted():
                actions = self._dispatch_join_message(link, body)
            case ClusterAnnouncement():
                actions = self._handle_cluster_announcement(link, body)
            case GenesisChunkRequest() | Chunk():
                actions = self._dispatch_genesis_message(link, body)
        return actions

    def _dispatch_join_message(
        self, link: FormationPeer, body: Invite | InviteAccepted
    ) -> list[Action]:
        if isinstance(body, Invite):
            return self._handle_invitation(link, body)
        # The peer will reconnect as a member.
        return [InvitationOutcome(link.info.id, None), CloseLink(link.info.id)]

    def _dispatch_genesis_message(
        self, link: FormationPeer, body: GenesisChunkRequest | Chunk
    ) -> list[Action]:
        return (
            self._handle_chunk_request(link, body)
            if isinstance(body, GenesisChunkRequest)
            else self._handle_chunk(link, body)
        )

    # The coordinator: waits for all members, collects their promises, forms the cluster.

    def _can_request_promises(self) -> bool:
        if (
            self.identity.formed
            or not self.is_coordinator
            or self._has_promised_other_coordinator()
        ):
            return False
        return all(
            self._explain_why_member_is_not_ready(name) is None
            for name in self._other_member_names()
        )

    def _advance_formation(self) -> list[Action]:
        if self._is_held or not self._can_request_promises():
            return []
        links = [self._find_links_by_name(name)[0] for name in self._other_member_names()]
        if all(link.promised for link in links):
            return self._form_cluster(links)
        asks = [link for link in links if not link.is_promise_requested]
        for link in asks:
            link.is_promise_requested = True
        return [
            SendToPeer(link.info.id, encode(PromiseRequest(names=self._names))) for link in asks
        ]

    def _form_cluster(self, links: Sequence[FormationPeer]) -> list[Action]:
        ids = {link.info.name: link.info.id for link in links}
        ids[self.identity.name] = self.identity.node_id
        self.identity = msgspec.structs.replace(
            self.identity,
            promised_to=self.identity.node_id,
            cluster_id=self._new_cluster_id(),
            members=tuple(
                msgspec.structs.replace(member, id=ids[member.name])
                for member in sorted(self._configured, key=lambda x: x.name != self.identity.name)
            ),
            genesis=self._genesis,
            level=min([FEATURE_LEVEL, *(link.info.level for link in links)]),
        )
        return [
            SaveIdentity(self.identity),
            *map(self._announce_cluster_to, self._links),
            JoinCluster(self.identity),
        ]

    def _explain_why_member_is_not_ready(self, name: str) -> str | None:
        """Return why the coordinator can't ask this member to join the new cluster yet, or None."""
        links = self._find_links_by_name(name)
        if not links:
            return self._connection_errors.get(name, "not heard from yet")
        if len(links) > 1:
            return f"two nodes with different data directories are both called {name}: stop one"
        return self._find_peer_mismatch(links[0])

    def _find_peer_mismatch(self, link: FormationPeer) -> str | None:
        if link.info.cluster_id is not None:
            return f"it already belongs to cluster {link.info.cluster_id}"
        if link.state is None:
            return "it has not identified itself yet"
        if link.state.names != self._names:
            return explain_member_list_mismatch(link.state.names, self._names)
        if link.state.promised_to not in (None, self.identity.node_id):
            return explain_promise_to_other_directory(link.info.name, self.identity.name)
        return explain_restore_on_two_members(link.info.name) if link.state.has_genesis else None

    def _explain_missing_promise(self, name: str) -> str | None:
        absent = self._explain_why_member_is_not_ready(name)
        if absent is not None:
            return absent
        [link] = self._find_links_by_name(name)
        if link.promised:
            return None
        return link.objection or "it is connected, but has not agreed yet"

    def _has_promised_other_coordinator(self) -> bool:
        return self.identity.promised_to not in (None, self.identity.node_id)

    # The other members: promise, learn of the cluster, fetch its genesis, adopt it.

    def _handle_promise_request(self, link: FormationPeer, request: PromiseRequest) -> list[Action]:
        peer = link.info.id
        if self.identity.formed:
            return [self._announce_cluster_to(peer)]
        if link.info.name != self._coordinator() or request.names != self._names:
            text = explain_member_list_mismatch(self._names, request.names)
            return [SendToPeer(peer, encode(Objection(text)))]
        promise = SendToPeer(peer, encode(Promise()))
        if self.identity.promised_to == peer:
            return [promise]
        if self.identity.promised_to is not None:
            text = explain_promise_to_other_directory(self.identity.name, link.info.name)
            return [SendToPeer(peer, encode(Objection(text)))]
        self.identity = msgspec.structs.replace(self.identity, promised_to=peer)
        return [SaveIdentity(self.identity), promise]

    def _handle_cluster_announcement(
        self, link: FormationPeer, formed: ClusterAnnouncement
    ) -> list[Action]:
        link.formed = True
        if self.identity.formed:
            return [CloseLink(link.info.id)]  # the peer will reconnect as a member
        if formed.joined or self._was_formed_without_this_node(formed):
            link.elsewhere = formed
            return []
        problem = self._find_adoption_error(formed)
        if problem is not None:
            return [FailFormation(problem)]
        link.offer = formed
        return self._adopt_or_fetch_genesis()

    def _was_formed_without_this_node(self, formed: ClusterAnnouncement) -> bool:
        """Return whether the announced cluster was formed without this node."""
        ids = {member.id for member in formed.members}
        return self.identity.promised_to is None and self.identity.node_id not in ids

    def _find_adoption_error(self, formed: ClusterAnnouncement) -> str | None:
        me = self.identity
        if not any(member.id == me.node_id and member.name == me.name for member in formed.members):
            return explain_directory_not_in_cluster(formed, me)
        if me.promised_to != formed.members[0].id:
            return explain_outdated_directory(formed, me)
        if formed.genesis is not None and formed.genesis.size > self._genesis_bytes_max:
            return explain_oversized_genesis(formed.genesis.size, self._genesis_bytes_max)
        return None

    def _adopt_or_fetch_genesis(self) -> list[Action]:
        if self.identity.formed or self._fetching is not None:
            return []
        for peer, link in self._links.items():
            if link.offer is not None:
                if link.offer.genesis is None:
                    return self._adopt_cluster(link.offer)
                self._fetching = GenesisDownload(peer, link.offer, link.offer.genesis)
                return [SendToPeer(peer, encode(GenesisChunkRequest(0)))]
        return []

    def _handle_chunk(self, link: FormationPeer, chunk: Chunk) -> list[Action]:
        fetching = self._fetching
        peer = link.info.id
        if fetching is None or fetching.source != peer or chunk.offset != fetching.offset:
            return []  # late or duplicate
        end = chunk.offset + len(chunk.data)
        if not chunk.data or end > fetching.genesis.size:
            return [CloseLink(peer)]
        fetching.digest.update(chunk.data)
        fetching.offset = end
        keep = StoreChunk(chunk.offset, chunk.data)
        if end < fetching.genesis.size:
            return [keep, SendToPeer(peer, encode(GenesisChunkRequest(end)))]
        if fetching.digest.hexdigest() != fetching.genesis.sha256:
            link.offer = None  # until the peer reconnects
            self._fetching = None
            return [CloseLink(peer), *self._adopt_or_fetch_genesis()]
        return [keep, CommitGenesis(), *self._adopt_cluster(fetching.offer)]

    def _adopt_cluster(self, announcement: ClusterAnnouncement) -> list[Action]:
        self._fetching = None
        self.identity = msgspec.structs.replace(
            self.identity,
            cluster_id=announcement.cluster_id,
            members=announcement.members,
            genesis=announcement.genesis,
            level=announcement.level,
        )
        return [SaveIdentity(self.identity), *self._announce_cluster(), JoinCluster(self.identity)]

    def _announce_cluster(self, excluded_peer: str | None = None) -> Iterable[Action]:
        """Announce the cluster to peers that have none; make the others reconnect as members."""
        for peer, link in self._links.items():
            if peer != excluded_peer:
                yield CloseLink(peer) if link.formed else self._announce_cluster_to(peer)

    # Joining: a member invites, a newcomer accepts.

    def invite(self, joiner: Member, members: Sequence[Member]) -> list[Action]:
        """Invite a connected node without a cluster; ``InvitationOutcome`` reports the result."""
        assert self.identity.cluster_id is not None
        invitation = Invite(
            cluster_id=self.identity.cluster_id, members=tuple(members), joiner=joiner
        )
        return [SendToPeer(joiner.id, encode(invitation))]

    def _handle_invitation(self, link: FormationPeer, invite: Invite) -> list[Action]:
        peer = link.info.id
        problem = find_objection_to_invitation(self.identity, self._genesis, link.info, invite)
        if problem is not None:
            return [SendToPeer(peer, encode(Objection(problem)))]
        accepted = SendToPeer(peer, encode(InviteAccepted()))
        if self.identity.formed:
            return [accepted]
        self.identity = build_joined_identity(self.identity, invite)
        return [
            SaveIdentity(self.identity),
            accepted,
            *self._announce_cluster(excluded_peer=peer),
            JoinCluster(self.identity),
        ]

    def _explain_waiting_for_coordinator(self) -> str:
        coordinator = self._coordinator()
        links = self._find_links_by_name(coordinator)
        if self._fetching is not None:
            genesis = self._fetching.genesis
            return f"receiving its first state: {self._fetching.offset} of {genesis.size} bytes"
        if not links:
            return self._connection_errors.get(coordinator, "not heard from yet")
        if self.identity.promised_to not in (None, *(link.info.id for link in links)):
            return explain_promise_to_other_directory(self.identity.name, coordinator)
        return (
            "it is connected; it forms the cluster when all members are connected, or its log says "
            "why not"
        )

    # A formed node: describes its cluster to peers.

    def _announce_cluster_to(self, peer: str) -> Action:
        assert self.identity.cluster_id is not None
        me = self.identity
        formed = ClusterAnnouncement(
            self.identity.cluster_id, me.members, me.genesis, me.joining, me.level
        )
        return SendToPeer(peer, encode(formed))

    def _handle_chunk_request(
        self, link: FormationPeer, request: GenesisChunkRequest
    ) -> list[Action]:
        genesis = self.identity.genesis
        if not self.identity.formed or genesis is None or not 0 <= request.offset < genesis.size:
            return [CloseLink(link.info.id)]
        return [ServeChunk(link.info.id, request.offset)]

    def _other_member_names(self) -> list[str]:
        return [name for name in self._names if name != self.identity.name]

    def _find_links_by_name(self, name: str) -> list[FormationPeer]:
        return [link for link in self._links.values() if link.info.name == name]
