"""``gorilla job leave`` and ``dismiss``, and the client's calls for both, on the real API."""

import asyncio
import json
import shlex

import pytest

from gorilla.api.routes.job_departures import JobDepartureRoutes
from gorilla.cli.failures import ExitCode
from gorilla.client import Client, NotFound
from gorilla.domain.access import Right
from tests.support.api.access import grant, guarded_api
from tests.support.api.server import running_api
from tests.support.cli.invoking import DEAD, gorilla
from tests.support.cli.shell import Shell
from tests.support.client.faces import FACES, open_client

YEARLY, OTHER = "0 3 1 1 *", "0 4 1 1 *"


@pytest.fixture
def register(served, monkeypatch):
    def register_on(machine, job, schedule=YEARLY):
        with monkeypatch.context() as patch, Client(served.url) as client:
            patch.setenv("GORILLA_MACHINE", machine)
            client.jobs.register(job, schedule, owner="cron")

    return register_on


def test_machines_leave_a_schedule_until_it_ends(shell, register):
    for machine, schedule in (("web-1", YEARLY), ("pod ä/2", YEARLY), ("web-1", OTHER)):
        register(machine, "backup", schedule)
    leave = ("job", "leave", "backup")

    first = shell(*leave, "--schedule", YEARLY, GORILLA_MACHINE="web-1")
    again = shell(*leave, "--schedule", YEARLY, GORILLA_MACHINE="web-1")
    last = shell(*leave, "-o", "json", GORILLA_MACHINE="pod ä/2")

    assert (first.code, first.out) == (ExitCode.OK, "")
    assert first.err.startswith(f"web-1 has left the schedule '{YEARLY}' of backup. The schedule g")
    assert (again.code, "Nothing was done" in again.err) == (ExitCode.NOT_FOUND, True)
    assert json.loads(last.out) == {"left": [YEARLY], "ended": [YEARLY]}
    assert "The schedule has ended" in last.err
    assert [one["schedule"] for one in shell.json("job", "show", "backup")["schedules"]] == [OTHER]
    assert shell("job", "leave", "typo").code == ExitCode.NOT_FOUND


def test_machine_is_dismissed_by_name_or_after_a_confirmation_by_prefix(shell, register):
    for job in ("cron/a", "cron/b", "other"):
        register("pod ä/2", job)
    for job in ("cron/b", "cron/c"):
        register("web-1", job)
    dismiss = ("job", "dismiss", "pod ä/2", "--reason", "scaled in")

    unconfirmed = shell(*dismiss, "--prefix", "cron/")
    several = shell(*dismiss, "--prefix", "cron/", "--yes", "-o", "json")
    single = shell(*dismiss, "other")

    assert unconfirmed.code == ExitCode.USAGE
    assert json.loads(several.out) == [
        {"resource": "cron/a", "left": [YEARLY], "ended": [YEARLY]},
        {"resource": "cron/b", "left": [YEARLY], "ended": []},
    ]
    assert several.err.startswith("Dismissed pod ä/2 from 2 of 2 jobs.\n")
    assert "of cron/a. The schedule has ended" in several.err
    assert (single.code, "of other. The schedule has ended" in single.err) == (ExitCode.OK, True)
    for target in (["cron/c"], ["--prefix", "cron/", "--yes"]):
        assert shell(*dismiss, *target).code == ExitCode.NOT_FOUND


@pytest.fixture
def _without_departures(monkeypatch):
    """Have nodes respond as those of 0.5.0, which lack these routes."""
    monkeypatch.setattr(JobDepartureRoutes, "bound_routes", lambda _self: ())


@pytest.mark.usefixtures("_without_departures")
def test_node_of_0_5_0_is_reported_as_outdated(shell, register):
    register("web-1", "backup")

    for line in ("leave backup", "dismiss web-1 backup --reason gone"):
        ran = shell("job", *line.split())

        assert (ran.code, "Upgrade all nodes" in ran.err) == (ExitCode.REFUSED, True)


@pytest.mark.parametrize(
    "words",
    [
        *("leave", "leave a --schedule ''", "dismiss m a", "dismiss m --reason r"),
        *("dismiss '' a --reason r", "dismiss m --prefix '' --reason r -y"),
        "dismiss m a --prefix a --reason r -y",
    ],
)
def test_empty_or_ambiguous_selection_is_a_usage_error(words):
    assert gorilla("job", *shlex.split(words), GORILLA_ENDPOINTS=DEAD).code == ExitCode.USAGE


async def test_token_with_only_the_right_lock_can_leave_under_its_owner_but_not_dismiss():
    async with guarded_api() as api:
        token = await api.allow("team", grant(Right.LOCK, owners=("cron",)))

        def run_commands():
            with Client(api.api.base_url, token=token) as client:
                client.jobs.register("backup", YEARLY, owner="cron")
            lines = ("dismiss m backup --reason r", "leave backup", "leave backup --owner cron")
            shell = Shell(api.api.base_url)
            return [shell("job", *line.split(), "--token", token).code for line in lines]

        assert await asyncio.to_thread(run_commands) == [ExitCode.DENIED, ExitCode.DENIED, 0]


@pytest.mark.parametrize("kind", FACES)
async def test_both_clients_leave_and_dismiss(kind, monkeypatch):
    monkeypatch.setenv("GORILLA_MACHINE", "web-1")
    async with running_api() as api, open_client(kind, api.base_url) as face:
        for schedule in (YEARLY, OTHER):
            await face(lambda c, s=schedule: c.jobs.register("a", s, owner="o"))

        dismissed = await face(lambda c: c.jobs.dismiss("a", "web-1", schedule=OTHER, reason="r"))
        left = await face(lambda c: c.jobs.leave("a"))

        assert (dismissed.ended, left.ended) == ((OTHER,), (YEARLY,))
        with pytest.raises(NotFound):
            await face(lambda c: c.jobs.leave("typo"))
        with pytest.raises(ValueError, match="machine: must not be empty"):
            await face(lambda c: c.jobs.dismiss("a", ""))
