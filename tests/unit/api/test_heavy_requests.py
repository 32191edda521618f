"""A burst of requests for many locks is spread out, and other requests overtake it."""

import asyncio

from gorilla.api.app import Api
from gorilla.domain.weights import estimate_weight
from gorilla.service.errors import OverloadedError
from gorilla.service.replication.heavy_requests import (
    IN_FLIGHT_WEIGHT_MAX,
    THROTTLE_PAUSE_S,
    HeavyRequestThrottle,
)
from gorilla.service.replication.proposals import ProposalLimits
from tests.support.api.direct import make_request
from tests.support.api.server import dependencies
from tests.support.service.node import Fate, Node, on_virtual_time

JOBS = 30
LOCKS = 64


def start_burst(api, **more):
    """Begin requests for groups of 64 locks, all in one iteration of the loop."""
    bodies = (
        {"resources": [f"{job}/{n}" for n in range(LOCKS)], "owner": "job", "timeout": 60}
        for job in range(JOBS)
    )
    requests = (make_request("POST", "/api/v1/locks", body | more) for body in bodies)
    return [asyncio.ensure_future(api.handle(request)) for request in requests]


@on_virtual_time
async def test_a_burst_is_served_in_order_and_a_small_request_overtakes_it():
    node = Node()
    api = Api(dependencies(node))
    jobs = start_burst(api)
    body = {"resources": ["a", "b"], "owner": "ann", "timeout": 60}

    small = await asyncio.ensure_future(api.handle(make_request("POST", "/api/v1/locks", body)))

    assert small.status == 200
    assert node.replica.table.lease_count <= IN_FLIGHT_WEIGHT_MAX + 2
    assert [response.status for response in await asyncio.gather(*jobs)] == [200] * JOBS
    tokens = [node.replica.table.lease(f"{job}/0").fencing_token for job in range(JOBS)]
    assert tokens == sorted(tokens)
    for entry in node.consensus.entries:
        commands = [command for batch in entry.batches for _, command in batch.commands]
        assert (
            sum(estimate_weight(node.replica.table, one) for one in commands)
            <= IN_FLIGHT_WEIGHT_MAX + 2
        )


@on_virtual_time
async def test_heavy_request_that_cannot_start_in_time_is_refused_without_effect():
    node = Node(bounds=ProposalLimits(resend_after_s=60, resend_after_s_max=60))
    node.consensus.fate = Fate.DROP

    responses = await asyncio.gather(*start_burst(Api(dependencies(node))))

    started = IN_FLIGHT_WEIGHT_MAX // LOCKS
    assert [one.status for one in responses] == [504] * started + [503] * (JOBS - started)
    assert b'"overloaded"' in responses[-1].content
    assert sum(len(batch.commands) for batch in node.consensus.offered) == started


@on_virtual_time
async def test_a_queued_heavy_acquire_is_served_with_the_delay_deducted_from_its_wait_timeout():
    node = Node(bounds=ProposalLimits(resend_after_s=60, resend_after_s_max=60))
    node.consensus.fates.append(Fate.DROP)

    responses = await asyncio.gather(*start_burst(Api(dependencies(node)), wait=20))

    started = IN_FLIGHT_WEIGHT_MAX // LOCKS
    assert [one.status for one in responses[started:]] == [200] * (JOBS - started)
    batches = node.consensus.offered[1:]
    waits_ms = [command.wait_ms for batch in batches for _, command in batch.commands]
    assert {round(wait_ms / 1_000) for wait_ms in waits_ms} == {20 - 5}


@on_virtual_time
async def test_requests_whose_callers_disconnected_do_not_delay_the_next_request():
    queue, loop = HeavyRequestThrottle(dependencies(Node()).commands), asyncio.get_running_loop()
    hung_up = loop.create_future()
    admissions = (queue.admit(IN_FLIGHT_WEIGHT_MAX, 0, lambda: hung_up) for _ in range(100))
    abandoned = asyncio.gather(*admissions, return_exceptions=True)
    await asyncio.sleep(0)
    hung_up.set_result(None)
    began_s = loop.time()

    await queue.admit(LOCKS, 0, loop.create_future)

    assert loop.time() - began_s < 2 * THROTTLE_PAUSE_S
    assert [type(result) for result in (await abandoned)[1:]] == [OverloadedError] * 99
