"""Labels, checkpoints, jobs and ``lock_any`` with both clients, over a socket."""

import asyncio
import sys
import threading
from datetime import UTC, datetime, timedelta

import pytest
from msgspec import UNSET

from gorilla.client import Client, Conflict, Deadlock, NotFound, QuotaExceeded
from gorilla.client.outer_holds import OUTER_HOLDS_VARIABLE, OuterHold, encode_outer_holds
from gorilla.domain.table import LockTable
from tests.support.api.access import guarded_api
from tests.support.api.server import running_api
from tests.support.client.faces import FACES, open_client
from tests.support.client.older import refuses_what_is_new
from tests.support.client.scripted import problem
from tests.support.client.stub_server import answers, stub
from tests.support.service.node import Node
from tests.support.waiting import eventually


@pytest.fixture(params=FACES)
def kind(request) -> str:
    return request.param


async def test_checkpoints_and_labels_are_shown_listed_and_deleted(kind):
    async with running_api() as api, open_client(kind, api.base_url) as face:
        for name, code in (("a/1", 0), ("a/2", 3), ("b", 0)):
            lock = await face(lambda c, n=name: c.acquire(n, owner="o", timeout=9, once_for="x/y"))
            saved = (lock.resource, lock.token, [code])
            await face(lambda c, s=saved: c.checkpoints.save(*s, release=True, exit_code=s[2][0]))

        listed = await face.each(lambda c: c.checkpoints.list("a/", page=1))
        assert [(one.resource, one.value) for one in listed] == [("a/1", [0]), ("a/2", [3])]
        assert await face(lambda c: c.checkpoints.get("a/2")) == listed[1]
        [failed] = await face.each(lambda c: c.runs.list(failed=True, page=1))
        assert (failed.resource, failed.last.exit_code) == ("a/2", 3)
        assert [run.label for run in (await face(lambda c: c.runs.show("b"))).done] == ["x/y"]

        await face(lambda c: c.checkpoints.delete("b", by="eve", reason="wrong\nrates"))
        await face(lambda c: c.runs.forget("b", "x/y"))
        await face(lambda c: c.acquire("b", owner="o", timeout=9, once_for="x/y"))
        assert (
            await face(lambda c: c.acquire_any(["b", "c"], owner="p", timeout=9))
        ).resource == "c"
        for ask in (lambda c: c.checkpoints.get("b"), lambda c: c.runs.show("c")):
            with pytest.raises(NotFound):
                await face(ask)


async def test_checkpoints_are_saved_during_concurrent_extensions_and_the_job_runs_once():
    def work(client: Client) -> list[object]:
        lock = client.lock("job", timeout=60, once_for="night")

        @lock.unless_done
        def job() -> str:
            return "ran"

        with pytest.raises(ZeroDivisionError), lock as held:
            extender = threading.Thread(target=lambda: [*map(held.extend, range(61, 81))])
            extender.start()
            while extender.is_alive() or not held.checkpoint:
                held.save_checkpoint((held.checkpoint or 0) + 1)
            raise ZeroDivisionError
        assert client.checkpoints.get("job").value == held.checkpoint > 0
        return [job(), job()]

    async with running_api() as api:
        with Client(api.base_url) as client:
            assert await asyncio.to_thread(work, client) == ["ran", None]


async def test_checkpoint_save_that_exceeds_the_callers_quota_is_not_retried(kind):
    async with (
        guarded_api(limits={"checkpoints": 1}) as guarded,
        open_client(kind, guarded.api.base_url, token=guarded.tokens["root"]) as face,
    ):
        a, b = [await face(lambda c, n=name: c.acquire(n, owner="o", timeout=60)) for name in "ab"]
        await face(lambda c: c.checkpoints.save("a", a.token, 1))
        before = guarded.api.server.request_count

        with pytest.raises(QuotaExceeded, match="max_checkpoints"):
            await face(lambda c: c.checkpoints.save("b", b.token, 1))

        assert guarded.api.server.request_count == before + 1


async def test_deadlock_involving_a_lock_held_by_an_enclosing_run_is_detected(kind, monkeypatch):
    async with running_api() as api, open_client(kind, api.base_url) as face:
        a = await face(lambda c: c.acquire("a", owner="outer", timeout=60))
        await face(lambda c: c.acquire("b", owner="other", timeout=60))
        other = asyncio.create_task(
            face(lambda c: c.acquire("a", owner="other", timeout=9, wait=40))
        )
        await eventually(lambda: api.node.replica.table.waiters.queue("a"))
        around = OuterHold(resource="a", owner="outer", fencing_token=a.id, granted_at=a.created_at)
        monkeypatch.setenv(OUTER_HOLDS_VARIABLE, encode_outer_holds([], around))

        with pytest.raises(Deadlock):
            await face(lambda c: c.lock("b", timeout=9, wait=20).acquire())

        await face(lambda c: c.release("a", a.token))
        await other


async def test_cluster_below_version_3_refuses_new_features_without_losing_a_lock():
    async with running_api(Node(table=LockTable())) as api:
        await asyncio.to_thread(refuses_what_is_new, api.base_url, "upgrade")


async def test_missing_endpoint_is_reported_as_an_outdated_node(kind):
    unknown = problem("not_found", detail="There is nothing at this path.")
    refusal = answers(404, unknown.body, Content_Type="application/problem+json")
    async with stub(refusal) as node, open_client(kind, node.url) as face:
        with pytest.raises(Conflict, match=f"{node.url} does not know checkpoints"):
            await face(lambda c: c.checkpoints.save("a", "token", 1))


async def test_jobs_are_listed_shown_paused_and_retired(kind):
    long_ago = datetime(2020, 5, 4, 23, tzinfo=UTC)
    options = {"owner": "o", "timeout": 9, "time_zone": "Asia/Tokyo", "grace": "15m"}
    async with running_api() as api, open_client(kind, api.base_url) as face:
        for name in ("a/1", "a/2", "b"):
            group = await face(
                lambda c, n=name: c.acquire_all(
                    [n, "db"], schedule="0 22 * * *", started_at=long_ago, **options
                )
            )
            assert group.locks[0].due_at == "2020-05-04T13:00:00"
            await face(lambda c, g=group: c.release_group(g.group, exit_code=0))

        listed = await face.each(lambda c: c.jobs.list("a/", state="problem", page=1))
        assert [(job.resource, job.state) for job in listed] == [
            ("a/1", "missed"),
            ("a/2", "missed"),
        ]
        assert (await face(lambda c: c.jobs.page(limit=1))).counts.missed == 3
        [schedule] = (await face(lambda c: c.jobs.show("b"))).schedules
        assert (schedule.time_zone, schedule.grace) == ("Asia/Tokyo", 900)

        pause = await face(lambda c: c.jobs.pause("b", timedelta(hours=2), by="eve", reason="a\nb"))
        page = await face(lambda c: c.jobs.page("b"))
        assert (page.jobs[0].paused.until, pause.by, pause.reason) == (pause.until, "eve", "a b")
        assert pause.until_ms - page.as_of_ms == pytest.approx(7_200_000, abs=60_000)
        await face(lambda c: c.jobs.resume("b"))
        assert (await face(lambda c: c.jobs.show("b"))).paused is UNSET
        for duration in (0, "31d", float("nan")):  # 0 must not be taken for a resume
            with pytest.raises(ValueError, match="at most 30 days"):
                await face(lambda c, d=duration: c.jobs.pause("b", d))

        await face(lambda c: c.jobs.retire("b", by="eve", reason="not\nneeded"))
        for call in (lambda c: c.jobs.show("b"), lambda c: c.jobs.retire("b")):
            with pytest.raises(NotFound):
                await face(call)


async def test_successful_daily_run_does_not_count_as_the_weekly_run(kind):
    monday = {"owner": "o", "timeout": 9, "started_at": datetime(2020, 5, 4, 12, tzinfo=UTC)}

    def run_both(client: Client) -> None:
        for period in ("1d", "7d"):
            with client.lock("held", once_per=period, time_zone="UTC", **monday) as held:
                assert held.label == "2020-05-04"

    async with running_api() as api, open_client(kind, api.base_url) as face:
        for period in ("1d", "7d"):
            lock = await face(lambda c, p=period: c.acquire("plain", once_per=p, **monday))
            await face(lambda c, t=lock.token: c.release("plain", t, exit_code=0))
        with Client(api.base_url) as client:
            await asyncio.to_thread(run_both, client)


async def test_scheduled_acquire_with_the_same_idempotency_key_returns_the_same_lock(kind):
    options = {"owner": "o", "timeout": 9, "schedule": "0 0 29 2 *", "idempotency_key": "k" * 24}
    async with running_api() as api, open_client(kind, api.base_url) as face:
        first, again = [await face(lambda c: c.acquire("a", **options)) for _ in range(2)]

    assert first.token == again.token


async def test_job_on_the_blocking_client_counts_as_done_only_if_it_exits_with_code_0():
    def work(client: Client) -> None:
        started_at = datetime(2020, 5, 4, tzinfo=UTC)
        lock = client.lock("job", timeout=60, schedule="@daily", started_at=started_at)
        job = lock.unless_done(sys.exit)
        for code, recorded in ((3, ("failed", 3)), (None, ("succeeded", UNSET))):
            with pytest.raises(SystemExit):
                job(code)
            last = client.runs.show("job").last
            assert (last.outcome, last.exit_code) == recorded
        assert job(3) is None

    async with running_api() as api:
        with Client(api.base_url) as client:
            await asyncio.to_thread(work, client)
