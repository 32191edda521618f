"""Lock names that look alike, in the client and on the command line."""

import sys
from typing import Any

import pytest

from gorilla.cli.failures import ExitCode
from gorilla.client import AlreadyHeld, AsyncClient, Client, InvalidRequest
from tests.support.api.server import RunningApi, running_api
from tests.support.cli.invoking import process
from tests.support.cli.shell import served, shell
from tests.support.client.faces import FACES, open_client
from tests.support.service.old_names import APART, COMPOSED

__all__ = ["served", "shell"]

pytestmark = pytest.mark.integration

RUN = (sys.executable, "-m", "gorilla.cli", "run")


def holders(api: RunningApi) -> list[str]:
    return [lease.lock for lease in api.node.replica.table.leases()]


def acquire_nested(client: Client) -> str:
    with client.lock(APART, timeout=9) as held, pytest.raises(AlreadyHeld):
        client.lock(COMPOSED, timeout=9, wait=5).acquire()
    return held.resource


async def acquire_nested_async(client: AsyncClient) -> str:
    async with client.lock(APART, timeout=9) as held:
        with pytest.raises(AlreadyHeld):
            await client.lock(COMPOSED, timeout=9, wait=5).acquire()
    return held.resource


@pytest.mark.parametrize("kind", FACES)
async def test_nested_block_is_detected_across_unicode_normal_forms(kind: str):
    async with running_api() as api, open_client(kind, api.base_url) as face:
        work: Any = acquire_nested if face.is_blocking else acquire_nested_async
        assert await face(work) == COMPOSED
        assert holders(api) == []


@pytest.mark.parametrize("kind", FACES)
async def test_error_names_the_invisible_character_in_a_lock_name(kind: str):
    async with running_api() as api, open_client(kind, api.base_url) as face:
        for ask in (
            lambda client: client.lock("nightly\u200b-backup", timeout=9).acquire(),
            lambda client: client.locks(["a", "nightly\u200b-backup"], timeout=9).acquire(),
            lambda client: client.acquire("nightly\u200b-backup", owner="me", timeout=9),
        ):
            with pytest.raises(InvalidRequest, match=r"character 8 of 15 is U\+200B ZERO WIDTH"):
                await face(ask)


def test_election_name_with_leading_white_space_is_refused(shell):
    ran = process("elect", " scheduler", "--", "echo", "ran", **shell.environment)

    assert (ran.code, ran.out) == (ExitCode.USAGE, ""), ran
    assert "must not begin with white space" in ran.err
    with Client() as client, pytest.raises(ValueError, match="must not begin with white space"):
        client.election("\u00a0scheduler")


def test_nested_run_is_refused_across_unicode_normal_forms(shell):
    inner = (*RUN, COMPOSED, "--", "echo", "inner")

    ran = process("run", APART, "--", *inner, **shell.environment)

    assert (ran.code, ran.out) == (ExitCode.USAGE, ""), ran
    assert "is already held around this command" in ran.err


def test_a_run_under_a_name_that_ends_in_a_space_is_refused(shell):
    ran = process("run", "nightly-backup ", "--", "echo", "ran", **shell.environment)

    assert (ran.code, ran.out) == (ExitCode.USAGE, ""), ran
    assert "character 15 of 15 is U+0020 SPACE; leave it out" in ran.err
