"""A snapshot that somebody asks for has all that was acknowledged before."""

from types import SimpleNamespace

import pytest

from gorilla.daemon.node.services import ArchiveOperations
from gorilla.service.errors import NoLeaderError


@pytest.mark.parametrize("has_leader", [True, False])
async def test_it_is_taken_when_the_node_has_the_latest_or_nobody_can_say(has_leader):
    done = []

    async def confirmed_ms():
        done.append("confirmed")
        if not has_leader:
            raise NoLeaderError("nobody leads")

    async def take():
        done.append("taken")

    keeper, moments = SimpleNamespace(take=take), SimpleNamespace(confirmed_ms=confirmed_ms)

    await ArchiveOperations(None, keeper, moments).take()

    assert done == ["confirmed", "taken"]
