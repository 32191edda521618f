"""The current client against real nodes of earlier releases."""

import asyncio

import pytest

from gorilla.client import AlreadyDone, Client, Conflict, NotFound
from gorilla.domain.versions import LEAVE_GROUP_LEVEL
from tests.support.client.older import refuses_what_is_new
from tests.support.cluster.nodes import Nodes
from tests.support.releases.builds import RELEASES, released_build

pytestmark = pytest.mark.e2e


@pytest.mark.parametrize("version", [one for one in RELEASES if RELEASES[one].level < 3])
@pytest.mark.in_turn("version")
async def test_features_that_an_old_node_lacks_are_refused_without_leaking_a_lock(
    version, tmp_path, tmp_path_factory
):
    nodes = Nodes(tmp_path, 1)
    try:
        nodes.builds["n1"] = released_build(version, tmp_path_factory)
        nodes.start()
        await nodes.until_ready()

        await asyncio.to_thread(refuses_what_is_new, nodes.url("n1"), "upgrade all nodes")
    finally:
        nodes.close()


def check_level_3_features(url: str) -> None:
    with Client(url) as client:
        with client.lock("job", timeout=60, once_for="night") as held:
            held.save_checkpoint({"page": 2})
        with pytest.raises(AlreadyDone):
            client.lock("job", timeout=60, once_for="night").acquire()
        with client.session(ttl=60) as session, session.lock_any(["job", "other"]) as held:
            assert (held.resource, held.checkpoint) == ("job", {"page": 2})
        with client.locks(["job", "other"], timeout=60) as held:
            held.extend(120)
        with client.lock("daily", timeout=60, once_per="1d") as held:
            assert held.label
        for use in (
            client.lock("job", timeout=60, schedule="@daily", grace=60).acquire,
            client.locks(["job", "other"], timeout=60, schedule="@daily").acquire,
            client.jobs.page,
            lambda: client.jobs.show("job"),
            lambda: client.jobs.retire("job"),
        ):
            with pytest.raises(Conflict, match=r"does not know .* Upgrade all nodes"):
                use()
        assert list(client.list_locks()) == []


@pytest.mark.parametrize("version", [one for one in RELEASES if RELEASES[one].level == 3])
async def test_labels_checkpoints_and_groups_work_against_a_released_node(
    version, tmp_path, tmp_path_factory
):
    nodes = Nodes(tmp_path, 1)
    try:
        nodes.builds["n1"] = released_build(version, tmp_path_factory)
        nodes.start()
        await nodes.until_ready()

        await asyncio.to_thread(check_level_3_features, nodes.url("n1"))
    finally:
        nodes.close()


def check_takeover_from_a_group(url: str) -> None:
    with Client(url) as client:
        group = client.acquire_all(["a", "b"], owner="worker", timeout=600)
        with client.lock("a", owner="worker", timeout=600, reuse=True) as held:
            # A node that ignored leaveGroup would accept the group's old secret.
            with pytest.raises(NotFound):
                client.release_group(group.group)
            held.status()


@pytest.mark.parametrize(
    "version", [one for one in reversed(RELEASES) if RELEASES[one].level < LEAVE_GROUP_LEVEL]
)
@pytest.mark.in_turn("version")
async def test_a_lock_that_cannot_leave_its_group_is_safe_from_the_groups_late_release(
    version, tmp_path, tmp_path_factory
):
    nodes = Nodes(tmp_path, 1)
    try:
        nodes.builds["n1"] = released_build(version, tmp_path_factory)
        nodes.start()
        await nodes.until_ready()

        await asyncio.to_thread(check_takeover_from_a_group, nodes.url("n1"))
    finally:
        nodes.close()
