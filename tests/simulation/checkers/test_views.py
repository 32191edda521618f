"""The view checker rejects read responses that contradict a small log."""

from typing import Any

import pytest
from msgspec.structs import replace

from gorilla.domain.commands import AskRelease, Renew
from gorilla.domain.events import Extended, ReleaseAsked, WaitLink
from gorilla.domain.explanations import ExplainedHolder, Explanation
from gorilla.domain.outcomes import ReleaseRequest, ReleaseRequested, Renewed
from gorilla.domain.state.waiters import Waiter
from gorilla.service.locks.reads import LeasePage, LeaseView, LockView, WaiterView
from gorilla.service.locks.service import FencingCheck
from tests.support.sim.checkers.locks import views
from tests.support.sim.record.examples import objections
from tests.support.sim.record.history import Inspection, InspectionKind
from tests.support.sim.record.lock_log import SHARED
from tests.support.sim.record.queue_examples import Log, acquire, make_lease

ANN, BOB = acquire("ann"), acquire("bob")
HELD = LeaseView(make_lease(ANN, "r", 1), 500, 9_000, holders=1, waiting=1)
BEHIND = Waiter(2, "n0/1", ("r",), "bob", 0, "s", 1, 1_000, b"", "", False, 0, 0, 5_000)
LINK = WaitLink("bob", "r", "ann", holds=True)


def queued() -> Log:
    """Return a log in which ann holds r and bob waits for it, at entry 2."""
    log = Log()
    log.grant(ANN, 1)
    log.queue(BOB, 2)
    return log


def check_view(log: Log, answer: Any, *, index: int = 2, **more: Any) -> list[str]:
    """Return the violations found in a response that was read at entry ``index``."""
    kinds = {
        LockView: InspectionKind.SHOW,
        LeasePage: InspectionKind.LIST,
        FencingCheck: InspectionKind.CHECK,
    }
    values: dict[str, Any] = {"lock": "r", "owner": None, "number": 1, "is_stale": False}
    values |= {"node": "n0", "invoked_at": 0.0} | more
    kind = kinds.get(type(answer), InspectionKind.EXPLAIN)
    log.history.looks.append(Inspection(kind=kind, index=index, answer=answer, **values))
    return objections(views.check, log.history)


def waiter(ticket: int, holder: str, position: int) -> WaiterView:
    return WaiterView(replace(BEHIND, ticket=ticket, holder=holder), position)


SHOWN = LockView(
    lock="r", held=True, holders=(HELD,), waiters=(waiter(2, "bob", 1),), fencing_token=1
)


def test_an_accurate_lock_view_is_accepted():
    assert not check_view(queued(), SHOWN)


@pytest.mark.parametrize(
    "wrong",
    [
        {"holders": ()},
        {"held": False},
        {"waiters": ()},
        {"waiters": (waiter(2, "bob", 2),)},
        {"waiters": (waiter(2, "cay", 1),)},
        {"fencing_token": 2},
        {"fencing_token": None},
        {"slots": SHARED},
        {
            "holders": (
                LeaseView(
                    replace(HELD.lease, release_request=ReleaseRequest("cay", "", 0)), 500, 9_000
                ),
            )
        },
    ],
)
def test_an_inaccurate_lock_view_is_detected(wrong):
    assert check_view(queued(), replace(SHOWN, **wrong))


def test_a_view_is_compared_with_the_state_at_the_nodes_applied_index():
    before = replace(SHOWN, waiters=())

    assert not check_view(queued(), before, index=1)
    assert check_view(queued(), SHOWN, index=1)


@pytest.mark.parametrize(("is_stale", "is_found"), [(False, True), (True, False)])
def test_an_outdated_view_is_detected_unless_a_stale_read_was_requested(
    is_stale: bool, is_found: bool
):
    before = replace(SHOWN, waiters=())

    found = check_view(queued(), before, index=1, invoked_at=0.003, is_stale=is_stale)

    assert bool(found) is is_found


@pytest.mark.parametrize(
    ("page", "is_found"),
    [
        (LeasePage(leases=(HELD,)), False),
        (LeasePage(leases=()), True),
        (LeasePage(leases=(), cursor="r"), True),
        (LeasePage(leases=(replace(HELD, waiting=0),)), True),
        (LeasePage(leases=(HELD, HELD)), True),
    ],
)
def test_an_incomplete_or_inaccurate_page_of_leases_is_detected(page: LeasePage, is_found: bool):
    assert bool(check_view(queued(), page, lock="")) is is_found


@pytest.mark.parametrize(
    ("told", "is_found"),
    [((True, True, 1), False), ((False, True, 1), True), ((True, True, None), True)],
)
def test_a_wrong_result_of_a_fencing_token_check_is_detected(told, is_found: bool):
    assert bool(check_view(queued(), FencingCheck(*told))) is is_found


HOLDER = ExplainedHolder(
    holder="ann", since_wall_ms=0, until_wall_ms=0, remaining_ms=500, held_ms=0, reason="",
    fencing_token=1, slots=1, waits_for=(),
)  # fmt: skip
EXPLAINED = Explanation(
    lock="r", owner="bob", held=True, position=1, holders=(HOLDER,), sentence="'ann' holds 'r'."
)


@pytest.mark.parametrize(
    "wrong",
    [
        {"position": 2},
        {"position": None, "ahead": 1},
        {"ready": True},
        {"holders": ()},
        {"own_ms": 500},
        {"cooling_ms": 10},
        {"sentence": "'cay' holds 'r'."},
        {"holders": (replace(HOLDER, waits_for=(WaitLink("ann", "s", "cay", holds=True),)),)},
    ],
)
def test_an_inaccurate_explanation_is_detected(wrong):
    assert not check_view(queued(), EXPLAINED, owner="bob")
    assert check_view(queued(), replace(EXPLAINED, **wrong), owner="bob")


@pytest.mark.parametrize(
    ("chain", "is_found"), [((LINK,), False), ((), True), ((LINK, LINK), True)]
)
def test_an_explanation_must_name_what_blocks_the_first_waiter(chain, is_found: bool):
    told = replace(EXPLAINED, owner="cay", position=None, ahead=1, first_waits_for=chain)

    assert bool(check_view(queued(), told, owner="cay")) is is_found


def test_a_holder_of_a_lock_with_free_slots_must_not_be_named_as_a_blocker():
    log = Log()
    log.grant(acquire("ann", "r", slots=2), 1)
    log.grant(acquire("cay", "s", slots=2), 2)
    log.grant(acquire("dan", "s", slots=2), 3)
    log.queue(acquire("bob", "r", "s", slots=2), 4)
    link = WaitLink("bob", "s", "cay", holds=True)
    holder = replace(HOLDER, slots=2)
    told = replace(EXPLAINED, owner="eve", position=None, ahead=1, holders=(holder,))

    assert not check_view(log, replace(told, first_waits_for=(link,)), index=4, owner="eve")
    assert check_view(log, replace(told, first_waits_for=(LINK,)), index=4, owner="eve")


def asked(log: Log, *holders: str, number: int = 1) -> None:
    event = ReleaseAsked(*log.fields("r", "ann"), number, "bob", "mine")
    log.do(AskRelease("r", "bob", "mine"), ReleaseRequested(holders), event)


def extended(log: Log, wish: ReleaseRequest | None) -> list[str]:
    lease = replace(make_lease(ANN, "r", 1), release_request=wish)
    event = Extended(*log.fields("r", "ann"), 1, 1_000)
    log.do(Renew("r", "s-ann", "t", 1_000), Renewed(lease, 1_000), event)
    return objections(views.check, log.history)


@pytest.mark.parametrize(("holders", "number"), [((), 1), (("cay",), 1), (("ann",), 7)])
def test_a_release_request_that_misses_the_holder_is_detected(holders, number: int):
    log = queued()
    asked(log, *holders, number=number)

    assert objections(views.check, log.history)


@pytest.mark.parametrize(
    ("wish", "is_found"),
    [
        (ReleaseRequest("bob", "mine", 0), False),
        (None, True),
        (ReleaseRequest("bob", "yours", 0), True),
    ],
)
def test_a_release_request_missing_from_the_next_extension_is_detected(wish, is_found: bool):
    log = queued()
    asked(log, "ann")

    assert bool(extended(log, wish)) is is_found
