"""What a failed run says about its cause, and starts of a paused job."""

import asyncio
from urllib.parse import unquote

import pytest

from gorilla.client import JobPaused
from gorilla.wire.failure_text import FAILURE_HEADER
from tests.support.api.direct import request_json
from tests.support.client.memory import MemoryClient, client, holders
from tests.support.service.node import on_virtual_time

JOB = {"timeout": 30, "once_for": "v1"}
TALKATIVE = JOB | {"failure_message": True}


class UnprintableError(Exception):
    def __str__(self):
        raise RuntimeError


def sent_text(one: MemoryClient) -> str | None:
    release = one.io.sent[-1]
    assert "failure=" not in release.path
    return release.headers and unquote(release.headers[FAILURE_HEADER])


@pytest.mark.parametrize(
    ("options", "error", "text"),
    [
        ({"timeout": 30, "failure_message": True}, KeyError("secret"), None),
        (JOB, KeyError("secret"), "KeyError"),
        (JOB, SystemExit(0), None),
        (TALKATIVE, OSError("no pg://u:secret@db\n"), "OSError: no pg://u:***@db"),
        (TALKATIVE, SystemExit("no disk"), "SystemExit: no disk"),
        (TALKATIVE, OSError("€" * 999 + "end"), f"OSError: {'€' * 337}end"),
        (TALKATIVE, UnprintableError(), f"{__name__}.UnprintableError"),
    ],
    ids=range(7),
)
@on_virtual_time
async def test_a_run_reports_the_type_of_its_exception_and_on_request_the_message(
    options, error, text
):
    one = client()

    with pytest.raises(type(error)):
        async with one.lock("db", **options):
            raise error

    assert (sent_text(one), holders(one)) == (text, [])


@pytest.mark.parametrize(
    ("names", "options", "text"),
    [
        ("db", {}, "no disk"),
        ("db", {"checkpoint": 7, "exit_code": 3}, "no disk"),
        (["db", "other"], {"signal": "SIGKILL"}, "no disk"),
        ("db", {"exit_code": 0}, None),
    ],
)
@on_virtual_time
async def test_a_release_gives_its_text_unless_the_work_has_succeeded(names, options, text):
    one = client()
    held = await (one.lock if names == "db" else one.locks)(names, **JOB).acquire()

    await held.release(failure=b"no disk\n", **options)

    assert sent_text(one) == text
    [run] = (await request_json(one.io.node, "GET", "jobs/db"))["runs"]
    assert (run["outcome"], run.get("failure")) == ("failed" if text else "succeeded", text)


@on_virtual_time
async def test_a_pause_ends_a_wait_and_never_counts_as_done():
    one = client()
    job = one.lock("db", **JOB).unless_done(asyncio.sleep)

    async with one.lock("db", **JOB):
        waiting = asyncio.create_task(job(0))
        await asyncio.sleep(60)
        await request_json(one.io.node, "PUT", "jobs/db/pause", reason="a move", **{"for": 600})
        with pytest.raises(JobPaused, match="a move"):
            await waiting

    with pytest.raises(JobPaused):
        await job(0)
