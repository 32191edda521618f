"""What the starts and registrations of both clients say about their machine, user and job."""

import os
import pwd
import socket
from contextlib import suppress

import pytest
from msgspec.structs import replace

from gorilla.client import GorillaError
from gorilla.client.recurrence import pop_and_parse_recurrence
from gorilla.wire.job_provenance import JobProvenance, decode_provenance_headers
from tests.support.client.faces import FACES, open_client
from tests.support.client.scripted import problem
from tests.support.client.stub_server import answers, stub

HOLD = {"owner": "o", "timeout": 9}
REFUSAL = answers(403, problem("forbidden").body, Content_Type="application/problem+json")


@pytest.fixture(params=FACES)
def kind(request) -> str:
    return request.param


def here(**facts) -> JobProvenance:
    user = pwd.getpwuid(os.geteuid()).pw_name
    return replace(JobProvenance(machine=socket.gethostname(), user=user), **facts)


async def provenances_of(kind, *calls) -> list[JobProvenance]:
    async with stub(REFUSAL) as node, open_client(kind, node.url) as face:
        for call in calls:
            with suppress(GorillaError):
                await face(call)
    assert not any(b"description" in one.body for one in node.requests), "old nodes would refuse"
    return [
        decode_provenance_headers(lambda name, one=one: one.headers.get(name.lower()))
        for one in node.requests
    ]


@pytest.mark.parametrize("job", [{"schedule": "@daily"}, {"once_per": "1d"}, {"once_for": "x"}])
async def test_every_start_of_a_job_names_its_machine_user_and_description(kind, job):
    origins = await provenances_of(
        kind,
        lambda c: c.acquire("a", **HOLD, **job),
        lambda c: c.acquire_all(["a", "b"], description="Größe\r\n 100%\ud800", **HOLD, **job),
        lambda c: c.lock("a", description="", **HOLD, **job).acquire(),
    )

    assert origins == [here(), here(description="Größe 100%\ufffd"), here(description="")]


async def test_plain_acquire_says_nothing_about_its_provenance(kind):
    plain = await provenances_of(kind, lambda c: c.lock("a", description=None, **HOLD).acquire())

    assert plain == [JobProvenance()]


async def test_machine_is_read_for_each_start_and_the_variable_overrides_it(kind, monkeypatch):
    locks = []

    def start(client):
        locks[:] = locks or [client.lock("a", schedule="@daily", **HOLD)]
        return locks[0].acquire()

    def start_in_a_clone(client):
        monkeypatch.setattr(socket, "gethostname", lambda: "clone")
        return start(client)

    def start_in_a_pod(client):
        monkeypatch.setenv("GORILLA_MACHINE", "pod-\udcff")
        return start(client)

    expected = [socket.gethostname(), "clone", "pod-\ufffd"]
    origins = await provenances_of(kind, start, start_in_a_clone, start_in_a_pod)

    assert [one.machine for one in origins] == expected


async def test_registration_names_its_provenance_which_the_command_line_can_replace(kind):
    line = pop_and_parse_recurrence({"schedule": "@daily", "attempts": 2, "description": "Backup"})
    line = replace(line, provenance=replace(line.provenance, user="www", is_crontab=True))

    origins = await provenances_of(
        kind,
        lambda c: c.jobs.register("a", "@daily", owner="o", description="Backup"),
        lambda c: c.jobs.register("a", line, owner="o"),
        lambda c: c.acquire("a", schedule=line, **HOLD),
    )

    of_line = here(description="Backup", user="www", is_crontab=True)
    assert origins == [here(description="Backup"), of_line, of_line]


async def test_description_must_be_a_string_and_belong_to_a_job(kind):
    async with stub() as node, open_client(kind, node.url) as face:
        with pytest.raises(ValueError, match="description: requires schedule, once_per or once_"):
            await face(lambda c: c.lock("a", description="Backup", **HOLD))
        with pytest.raises(TypeError, match="description: must be a string"):
            await face(lambda c: c.acquire("a", once_for="x", description=7, **HOLD))
