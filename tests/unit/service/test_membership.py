"""Cluster changes get a timely and honest response, and their number is bounded."""

import asyncio
import logging

import pytest
from typing_extensions import override

from gorilla.service.errors import (
    ChangeRefusedError,
    DrainingError,
    MemberNotFoundError,
    NoLeaderError,
    OutcomeUnknownError,
    OverloadedError,
)
from gorilla.service.membership import CHANGE_RESULT_GRACE_S, PENDING_CHANGES_MAX, MembershipService
from gorilla.service.ports import AddMember, Change, RemoveMember, TransferLeadership
from tests.support.service.membership import MemoryMembership
from tests.support.service.node import on_virtual_time, turns

ADD = AddMember(name="n4", peer="127.0.0.1:4104", http="127.0.0.1:4004")


def _service(membership: MemoryMembership) -> MembershipService:
    return MembershipService(membership, asyncio.get_running_loop())


@on_virtual_time
async def test_change_is_passed_to_the_consensus_layer_with_its_options_and_deadline() -> None:
    membership = MemoryMembership()
    now_s = asyncio.get_running_loop().time()

    await _service(membership).change(ADD, timeout_s=30.0, force=True)
    await _service(membership).change(RemoveMember(member="n4"), timeout_s=5.0, dry_run=True)

    assert membership.asked == [
        (ADD, True, False, now_s + 30.0),
        (RemoveMember(member="n4"), False, True, now_s + 5.0),
    ]


@on_virtual_time
async def test_change_that_times_out_has_an_unknown_outcome() -> None:
    membership = MemoryMembership()
    membership.hold.clear()
    loop = asyncio.get_running_loop()
    began_s = loop.time()

    with pytest.raises(OutcomeUnknownError):
        await _service(membership).change(ADD, timeout_s=30.0)

    assert loop.time() - began_s == pytest.approx(30.0 + CHANGE_RESULT_GRACE_S, abs=0.01)


@on_virtual_time
async def test_dry_run_that_times_out_fails_definitely() -> None:
    membership = MemoryMembership()
    membership.hold.clear()

    with pytest.raises(NoLeaderError):
        await _service(membership).change(ADD, timeout_s=30.0, dry_run=True)


@on_virtual_time
async def test_a_result_that_arrives_shortly_after_the_timeout_is_still_returned() -> None:
    membership = MemoryMembership()
    membership.hold.clear()
    asyncio.get_running_loop().call_later(30.0 + CHANGE_RESULT_GRACE_S / 2, membership.hold.set)

    report = await _service(membership).change(ADD, timeout_s=30.0)

    assert report.done


@on_virtual_time
async def test_pending_changes_are_limited_and_free_their_slots_when_done() -> None:
    membership = MemoryMembership()
    service = _service(membership)
    membership.hold.clear()
    waiting = [
        asyncio.ensure_future(service.change(TransferLeadership(), timeout_s=30.0))
        for _ in range(PENDING_CHANGES_MAX)
    ]
    await turns()

    with pytest.raises(OverloadedError):
        await service.change(TransferLeadership(), timeout_s=30.0)
    membership.hold.set()
    await asyncio.gather(*waiting)

    assert (await service.change(TransferLeadership(), timeout_s=30.0)).done


@on_virtual_time
async def test_failed_change_frees_its_slot() -> None:
    membership = MemoryMembership()
    service = _service(membership)

    for _ in range(PENDING_CHANGES_MAX + 1):
        with pytest.raises(MemberNotFoundError):
            await service.change(RemoveMember(member="nobody"), timeout_s=30.0)


@on_virtual_time
async def test_stopping_node_refuses_new_changes_and_completes_those_in_flight() -> None:
    membership = MemoryMembership()
    service = _service(membership)
    membership.hold.clear()
    under_way = asyncio.ensure_future(service.change(ADD, timeout_s=30.0))
    await turns()

    service.stop()
    with pytest.raises(DrainingError):
        await service.change(TransferLeadership(), timeout_s=30.0)
    membership.hold.set()

    assert (await under_way).done
    assert len(membership.asked) == 1


@on_virtual_time
async def test_refusal_from_the_consensus_layer_is_raised_unchanged() -> None:
    membership = MemoryMembership(count=1)

    with pytest.raises(ChangeRefusedError) as refused:
        await _service(membership).change(RemoveMember(member="n1"), timeout_s=30.0)

    assert refused.value.reason == "last_member"


def test_completed_change_is_logged_but_a_dry_run_is_not(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def change() -> None:
        service = _service(MemoryMembership())
        await service.change(RemoveMember(member="n3"), timeout_s=30.0, dry_run=True)
        await service.change(RemoveMember(member="n2"), timeout_s=30.0)

    with caplog.at_level(logging.INFO, "gorilla.service.membership"):
        asyncio.run(change())

    assert [record.getMessage() for record in caplog.records] == [
        "the cluster was changed: n2 was removed"
    ]


def test_change_without_effect_is_not_logged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    class InForce(MemoryMembership):
        @override
        def _steps(self, change: Change) -> tuple[str, ...]:
            return ()

    async def change() -> None:
        report = await _service(InForce()).change(RemoveMember(member="n2"), timeout_s=30.0)
        assert report.done

    with caplog.at_level(logging.INFO, "gorilla.service.membership"):
        asyncio.run(change())

    assert caplog.records == []
