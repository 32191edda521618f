"""Inviting a new node while its link breaks and reconnects."""

import asyncio
from types import SimpleNamespace

from gorilla.config.values import Secret
from gorilla.consensus.peers.network import LINK_LOST_OBJECTION, PeerNetwork
from gorilla.service.ports import Member


def member(name):
    return Member(id=f"id-{name}", name=name, peer=f"{name}:1", http=f"{name}:2")


class LinkLosingFormation:
    """A fake formation that loses the link on every invitation before number ``enough``."""

    def __init__(self, network, enough):
        self.network, self.enough, self.invited = network, enough, 0

    def linked(self, info):
        pass

    def unlinked(self, peer):
        pass

    def invite(self, joiner, members):
        self.invited += 1
        answer = asyncio.get_running_loop().create_future()
        is_lost = self.invited < self.enough
        if is_lost:
            link = self.network._current[joiner.id]
            self.network.closed(link, "reset")
        answer.set_result(LINK_LOST_OBJECTION if is_lost else None)
        return answer


class StubLink:
    """A stub link with the attributes that the network reads."""

    formation, remote, certificate_names = True, "there", None

    def __init__(self, name):
        self.info = SimpleNamespace(id=f"id-{name}", name=name, version="1", cluster_id=None)


def establish(network, name):
    link = StubLink(name)
    network.opened(link)
    network.established(link)
    return link


async def test_invitation_is_retried_after_a_short_lived_reconnection():
    network = PeerNetwork(member("a"), "c", Secret(), lambda: [member("a")])
    formation = LinkLosingFormation(network, enough=2)
    network.serve_formation(formation)
    establish(network, "d")
    deadline_s = asyncio.get_running_loop().time() + 10
    invited = asyncio.ensure_future(network.invite(member("d"), (), deadline_s))
    while not (network._awaited or invited.done()):
        await asyncio.sleep(0)

    brief = establish(network, "d")
    network.closed(brief, "reset")
    await asyncio.sleep(0.01)
    establish(network, "d")

    await invited
    assert formation.invited == 2
