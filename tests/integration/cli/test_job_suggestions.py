"""The job commands suggest the name that was meant."""

import asyncio

import pytest

from gorilla.cli.failures import ExitCode
from gorilla.client import Client
from gorilla.domain.access import Right
from tests.support.api.access import grant, guarded_api
from tests.support.cli.shell import Shell

DUMP = "cron/pg-dump-0d0186"


@pytest.fixture(autouse=True)
def _jobs(served):
    with Client(served.url) as client:
        for name in (DUMP, *(f"cron/curl-00000{digit}" for digit in range(5))):
            client.jobs.register(name, "@yearly", owner="cron")


def test_each_command_that_takes_a_name_suggests_and_changes_nothing(shell):
    for command in (
        "show",
        "pause --for 1h --reason why",
        "resume",
        "leave",
        "dismiss web-1 --reason why",
        "retire --yes --reason why",
    ):
        result = shell("job", *command.split(), "pg-dump")

        assert result.code == ExitCode.NOT_FOUND, command
        assert result.sentence.endswith(f"Did you mean {DUMP}?"), command
    assert "paused" not in shell.json("job", "show", DUMP)


def test_other_spellings_and_typos_are_recognised_but_no_unrelated_name(shell):
    for typed in ("PG_dump.sh", "pg-dunp", "cron/pg-dump-0d0187"):
        assert shell("job", "show", typed).sentence.endswith(f"Did you mean {DUMP}?"), typed
    assert "or one of 2 more" in shell("job", "show", "curl").sentence
    assert "Did you mean" not in shell("job", "show", "mailing").sentence


def test_an_unknown_schedule_of_a_known_job_gets_no_suggestion(shell):
    result = shell("job", "retire", DUMP, "--schedule", "@daily", "--yes", "--reason", "why")

    assert (result.code, "Did you mean" in result.err) == (ExitCode.NOT_FOUND, False)


@pytest.mark.parametrize(
    ("command", "code"), [("show", ExitCode.DENIED), ("run", ExitCode.NOT_FOUND)]
)
async def test_a_name_outside_the_tokens_prefix_gets_suggestions_from_its_own_jobs_only(
    command, code, tmp_path
):
    crontab = tmp_path / "crontab"
    crontab.touch()

    def register(token, name):
        with Client(api.api.base_url, token=token) as client:
            client.jobs.register(name, "@yearly", owner="cron")

    async with guarded_api() as api:
        own = await api.allow("cron", grant(Right.LOCK, prefixes=("cron/",)))
        other = await api.allow("db", grant(Right.LOCK, prefixes=("db/",)))
        await asyncio.to_thread(register, own, DUMP)
        await asyncio.to_thread(register, other, "db/pg-dump")
        words = ("job", command, "pg-dump", f"--token={own}")
        result = await asyncio.to_thread(
            Shell(api.api.base_url), *words, GORILLA_CRONTAB=str(crontab)
        )

    assert result.code == code
    assert result.sentence.endswith(f"Did you mean {DUMP}?")
