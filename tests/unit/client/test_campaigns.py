"""Which refusals a candidate outlasts; on virtual time."""

import asyncio

import pytest

from gorilla.client.errors import Forbidden, Unauthenticated, UnexpectedAnswer
from gorilla.client.transports.tokens import AuthenticatingIo, CiRunnerTokenSource
from gorilla.wire.problems import ProblemCode
from tests.support.client.memory import MemoryClient, client
from tests.support.client.scripted import page, problem
from tests.support.service.node import on_virtual_time

NO_ROUTE, BAD_TOKEN = page(404), problem(ProblemCode.UNAUTHENTICATED)


def with_token_source(one):
    tokens = CiRunnerTokenSource(lambda _timeout_s: "token", ())
    one._requester.io = AuthenticatingIo(one.io, tokens)
    return one


def intercept(one, response):
    """Respond to all further requests in place of the node, until ``one.io.send`` is deleted."""

    async def send(*_):
        return response

    one.io.send = send


async def lead_once(one, **options):
    async with one.election("mail", **options):
        return True


@pytest.mark.parametrize(
    "response",
    [NO_ROUTE, BAD_TOKEN, page(200), page(302, location="/maintenance"), page(403)],
    ids=lambda response: str(response.status),
)
@on_virtual_time
async def test_standby_that_has_just_joined_warns_and_leads_afterwards(response, caplog):
    leader = client()
    standby = with_token_source(MemoryClient(leader.io.node))
    async with leader.election("mail"):
        campaign = asyncio.ensure_future(lead_once(standby))
        await asyncio.sleep(1)
        assert standby._requester.is_accepted_candidate  # even if the current poll is cut off
        intercept(standby, response)
        await asyncio.sleep(100)
    del standby.io.send

    assert await campaign
    assert caplog.text.count("still trying to acquire") == 2


@pytest.mark.parametrize(
    ("response", "error"), [(NO_ROUTE, UnexpectedAnswer), (BAD_TOKEN, Unauthenticated)]
)
@on_virtual_time
async def test_wrong_address_or_token_fails_at_the_start(response, error):
    one = with_token_source(client())
    intercept(one, response)

    with pytest.raises(error):
        await asyncio.wait_for(lead_once(one), 1)


@pytest.mark.parametrize(
    ("lock", "response", "error", "after_s"),
    [
        ("elections/mail", NO_ROUTE, UnexpectedAnswer, 30),
        ("elections/mail", BAD_TOKEN, Unauthenticated, 0),
        ("elections/mail", problem(ProblemCode.FORBIDDEN), Forbidden, 0),
        ("mail", NO_ROUTE, UnexpectedAnswer, 0),
    ],
    ids=["end of the wait", "fixed token", "missing right", "no election"],
)
@on_virtual_time
async def test_former_leader_gives_up(lock, response, error, after_s):
    one = client()
    await lead_once(one)
    intercept(one, response)
    began_s = one.io.now_s()

    with pytest.raises(error):
        await one.lock(lock, timeout=10, wait=30).acquire()

    assert one.io.now_s() - began_s == pytest.approx(after_s, abs=1)
