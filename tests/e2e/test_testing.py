"""The node that users' tests get. The plugin is tried in ``docs/test_recipes.py``."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

from gorilla.client import AsyncClient, LockLost, NotFound
from gorilla.testing import ThrowawayNode
from tests.support.waiting import until

pytestmark = pytest.mark.e2e


def test_reset_removes_all_locks_policies_jobs_labels_and_checkpoints(gorilla_node, gorilla_client):
    client = gorilla_client
    client.policies.set("", min_gap=600, lock_delay=600)
    with client.lock("nightly", timeout=30, once_for="today") as held:
        held.save_checkpoint(7)
    client.acquire("left", owner="careless", timeout=600)
    client.acquire("running", owner="careless", timeout=600, schedule="@daily")
    with client.lock("scheduled", timeout=30, schedule="@daily"):
        pass

    gorilla_node.reset()

    assert client.policies.list().policies == ()
    assert list(client.jobs.list()) == []
    with pytest.raises(NotFound):
        client.runs.show("nightly")
    with client.locks(["nightly", "left"], timeout=30, once_for="today") as again:
        assert again.checkpoint is None


def test_reset_clears_the_lock_delay_of_lost_and_expired_locks(gorilla_node, gorilla_client):
    client = gorilla_client
    client.policies.set("", lock_delay=600)
    client.acquire("lost", owner="careless", timeout=600)
    gorilla_node.lose("lost")
    client.acquire("expired", owner="careless", timeout=1)
    until(lambda: not client.show("expired").held, "the hold has expired")

    gorilla_node.reset()

    with client.locks(["lost", "expired"], timeout=30):
        pass


@pytest.mark.parametrize("blocked_by", ["a holder", "a gap", "a delay"])
def test_a_reset_removes_waiters(gorilla_node, gorilla_client, blocked_by):
    client = gorilla_client
    client.policies.set("", **({"min_gap": 600} if blocked_by == "a gap" else {"lock_delay": 600}))
    client.acquire("job", owner="first", timeout=600)
    if blocked_by != "a holder":
        gorilla_node.lose("job")
    with ThreadPoolExecutor() as pool, gorilla_node.client() as left:
        for owner in "abc":
            pool.submit(left.acquire, "job", owner=owner, timeout=600, wait=600)
        until(lambda: len(client.show("job").waiters) == 3, "all three wait")

        gorilla_node.reset()

        state = client.show("job")
        assert not state.held
        assert not state.waiters


def test_simulated_loss_affects_only_the_named_lock_on_that_node(gorilla_node, gorilla_client):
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


def test_lock_loss_can_be_simulated_without_notifying_the_holder(gorilla_node, gorilla_client):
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
