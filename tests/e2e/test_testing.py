"""The node that users' tests get. The plugin is tried in ``docs/test_recipes.py``."""

import asyncio

import pytest

from gorilla.client import AsyncClient, LockLost, NotFound
from gorilla.testing import ThrowawayNode

pytestmark = pytest.mark.e2e


def test_a_reset_leaves_nothing_of_a_test(gorilla_node, gorilla_client):
    client = gorilla_client
    client.policies.set("", min_gap=600, lock_delay=600)
    with client.lock("nightly", timeout=30, once_for="today") as held:
        held.save_checkpoint(7)
    client.acquire("left", owner="careless", timeout=600)

    gorilla_node.reset()

    assert client.policies.list().policies == ()
    with pytest.raises(NotFound):
        client.runs.show("nightly")
    with client.locks(["nightly", "left"], timeout=30, once_for="today") as again:
        assert again.checkpoint is None


def test_only_the_lock_that_is_named_gets_lost_and_only_at_this_node(gorilla_node, gorilla_client):
    with ThrowawayNode() as other, other.client() as elsewhere:
        kept = gorilla_client.lock("kept", timeout=600).acquire()
        lost = gorilla_client.lock("lost", timeout=600).acquire()
        twins = [elsewhere.lock("lost", timeout=600).acquire()]
        while twins[-1].fencing_token < lost.fencing_token:
            twins.append(elsewhere.lock(f"twin-{len(twins)}", timeout=600).acquire())

        gorilla_node.lose("lost")

        assert isinstance(lost.lost, LockLost)
        assert [held.lost for held in (kept, *twins)] == [None] * (1 + len(twins))
        kept.release()
    with pytest.raises(ValueError, match="nobody holds 'lost'"):
        gorilla_node.lose("lost")


def test_a_holder_can_be_left_unaware(gorilla_node, gorilla_client):
    held = gorilla_client.lock("paused", timeout=600).acquire()

    gorilla_node.lose("paused", noticed=False)

    held.check()
    assert not gorilla_client.check_fencing("paused", held.fencing_token).current
    with pytest.raises(LockLost):
        held.release()


async def test_a_task_that_loses_its_lock_is_cancelled(gorilla_node):
    async with AsyncClient() as client:
        with pytest.raises(LockLost):
            async with client.lock("task", timeout=600, cancel_on_lost=True):
                gorilla_node.lose("task")
                await asyncio.sleep(60)


def test_a_node_that_can_not_start_says_why(monkeypatch, tmp_path):
    python = tmp_path / "python"
    python.write_text("#!/bin/sh\necho 'pysyncobj is not installed' >&2; exit 2")
    python.chmod(0o755)
    monkeypatch.setattr("sys.executable", str(python))

    with pytest.raises(RuntimeError, match="pysyncobj is not installed"), ThrowawayNode():
        pytest.fail("it has started")
