"""Inviting a newcomer while its links come and go."""

import asyncio
from types import SimpleNamespace

import pytest

from gorilla.consensus.peers.network import LINK_LOST, LinkRegistry, Newcomers
from gorilla.service.ports import Member


def member(name):
    return Member(id=f"id-{name}", name=name, peer=f"{name}:1", http=f"{name}:2")


class Forgetful:
    """A formation whose invitations get lost with the link, until it has seen ``enough``."""

    def __init__(self, registry, enough):
        self.registry, self.enough, self.invited = registry, enough, 0

    def linked(self, info):
        pass

    def unlinked(self, peer):
        pass

    def invite(self, joiner, members):
        self.invited += 1
        answer = asyncio.get_running_loop().create_future()
        is_lost = self.invited < self.enough
        if is_lost:
            link = self.registry.current[joiner.id]
            self.registry.closed(link, "reset")
        answer.set_result(LINK_LOST if is_lost else None)
        return answer


class LinkTo:
    """A link as the registry sees it."""

    formation, remote, certificate_names = True, "there", None

    def __init__(self, name, generation):
        self.info = SimpleNamespace(id=f"id-{name}", name=name, version="1", cluster_id=None)
        self.generation = generation


@pytest.fixture
async def registry():
    return LinkRegistry(member("a"), "c", lambda: [member("a")], None, lambda _: None)


async def test_a_link_that_comes_and_goes_at_once_is_waited_for_again(registry):
    registry.formation = formation = Forgetful(registry, enough=2)
    registry.established(LinkTo("d", 1))
    deadline_s = asyncio.get_running_loop().time() + 10
    invited = asyncio.ensure_future(Newcomers(registry, None).invite(member("d"), (), deadline_s))
    while not (registry._awaited or invited.done()):
        await asyncio.sleep(0)

    brief = LinkTo("d", 2)
    registry.established(brief)
    registry.closed(brief, "reset")
    await asyncio.sleep(0.01)
    registry.established(LinkTo("d", 3))

    await invited
    assert formation.invited == 2
