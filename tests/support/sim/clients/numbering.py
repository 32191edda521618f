"""Queueing clients that number their requests in slots, as the shipped clients do.

A call takes one of the client's few slots and a higher number, and its attempts share the key. Some
calls have a plain key or none. The network delivers duplicates of attempts much later, when the
slot has usually moved on; nobody reads their responses.
"""

from dataclasses import replace
from typing import TYPE_CHECKING

from typing_extensions import override

from gorilla.wire.idempotency import key_with_instance, number_key
from tests.support.sim.clients.queueing import (
    KEYED_REQUESTS_MAX,
    RETRIED_RESULTS,
    BelievedHold,
    Call,
    QueueingClient,
    QueueResponse,
)
from tests.support.sim.machine.scheduler import NodeClock
from tests.support.sim.record.history import QueueOperation, RequestKind, RequestSpec

if TYPE_CHECKING:
    from tests.support.sim.world import World

COMMON_SLOT = "slot-of-every-identity"
"""A slot id that all clients with an identity use; each identity must get a slot of its own."""
NUMBER_STEPS = {1: 85, 2: 5, 1_000: 5, 0: 5}
"""By how much a slot's number rises, with weights. A cloned process uses a number twice."""
DUPLICATE_DELAY_S = (0.0, 3.0)

_ACQUIRES = {RequestKind.ACQUIRE, RequestKind.SEVERAL}


class NumberingClient(QueueingClient):
    """A queueing client with slots, ``"reuse": false``, ``keepToken`` and ``leaveGroup``."""

    def __init__(self, world: "World", name: str, clock: NodeClock) -> None:
        super().__init__(world, name, clock)
        self._draws = world.scheduler.random(f"slots of {name}")
        self._identity = name if self._draws.random() < 0.5 else ""
        first = COMMON_SLOT if self._identity else self._make_id()
        self._numbers = {first: 0, self._make_id(): 0}
        """The latest number of each slot, least recently created first."""
        self._duplicates: set[Call] = set()
        self._leaves = world.scheduler.random(f"groups of {name}")
        self._leaving: dict[int, BelievedHold] = {}
        """The group of each fencing token that it relies on again once that has surely left."""

    def _make_id(self) -> str:
        return f"{self._draws.getrandbits(64):016x}"

    @override
    def _acquire(self) -> RequestSpec:
        spec, draws = super()._acquire(), self._draws
        if draws.random() < 0.6:
            return spec
        held = [one for one in self.beliefs if one.job and not one.is_group]
        if held and draws.random() < 0.5:  # the next job starts while the last one still runs
            rival = draws.choice(held)
            spec = replace(spec, kind=RequestKind.ACQUIRE, locks=rival.locks, slots=rival.slots)
        return replace(spec, job=self._make_id())

    @override
    def _keyed(self, spec: RequestSpec) -> RequestSpec:
        """Make a request a new call: mostly numbered, otherwise with a plain key or none."""
        draws = self._draws
        is_job = spec.kind in _ACQUIRES and bool(spec.job)
        draw = draws.random()
        if draw < 0.1 and not (is_job and spec.keep_ms):
            return spec
        key = self._make_id()
        # Long polls need the instance to resume their place; otherwise the key stands for the job.
        if is_job and (spec.keep_ms or draws.random() < 0.5):
            key = key_with_instance(spec.job, key)
        if draw > 0.25:
            key = number_key(key, *self._take_number())
        spec = replace(spec, key=key, identity=self._identity)
        self._used = [*self._used, spec][-KEYED_REQUESTS_MAX:]
        return spec

    def _take_number(self) -> tuple[str, int]:
        draws, numbers = self._draws, self._numbers
        if draws.random() < 0.03:  # as after a restart of the client
            del numbers[next(iter(numbers))]
            numbers[self._make_id()] = 0
        (slot,) = draws.choices(list(numbers), (3, 1))
        numbers[slot] += draws.choices(list(NUMBER_STEPS), list(NUMBER_STEPS.values()))[0]
        return slot, numbers[slot]

    @override
    def _choose_hold_request(self, belief: BelievedHold) -> RequestSpec:
        if len(belief.locks) > 1 and self._draws.random() < 0.4:
            return self._keyed(self._release_first_member(belief))
        if belief.is_group and self._leaves.random() < 0.3:
            return self._keyed(self._take_out_first_member(belief))
        if self._draws.random() < (0.4 if belief.is_group else 0.7):
            return super()._choose_hold_request(belief)
        spec = self._extend(belief)
        return replace(spec, keeps_token=True) if self._draws.random() < 0.7 else self._keyed(spec)

    def _release_first_member(self, group: BelievedHold) -> RequestSpec:
        spec = RequestSpec(RequestKind.RELEASE, group.locks[:1], token=group.tokens[0])
        self._give_up_first_member(group)
        return spec

    def _take_out_first_member(self, group: BelievedHold) -> RequestSpec:
        member = replace(group, locks=group.locks[:1], token=group.tokens[0])
        spec = replace(self._extend(member), kind=RequestKind.EXTEND, leaves_group=True)
        self._leaving[group.fencing[0]] = group
        self._give_up_first_member(group)
        return spec

    def _give_up_first_member(self, group: BelievedHold) -> None:
        self._stop_relying_on({group.fencing[0]})
        group.locks, group.fencing = group.locks[1:], group.fencing[1:]
        group.tokens = group.tokens[1:]
        if not group.locks:
            self.beliefs.remove(group)

    @override
    def _on_granted(self, ask: QueueOperation, response: QueueResponse) -> None:
        if ask.spec.leaves_group and ask.fencing[0] in self._leaving:
            group = self._leaving.pop(ask.fencing[0])
            self._given_up.remove(ask.fencing[0])
            if self._leaves.random() < 0.6:
                self._release_rest_next(group)
        super()._on_granted(ask, response)

    def _release_rest_next(self, group: BelievedHold) -> None:
        self.beliefs = [belief for belief in self.beliefs if belief is not group]
        self._stop_relying_on(set(group.fencing))
        spec = RequestSpec(RequestKind.RELEASE_ALL, group.locks, token=group.token)
        self._again = self._keyed(spec)

    @override
    def _continue_after(self, call: Call, response: QueueResponse) -> None:
        if call in self._duplicates:
            self._duplicates.remove(call)
            return
        spec = call.operation.spec
        share = 0.6 if response.result in RETRIED_RESULTS else 0.15
        if (spec.key or spec.keeps_token) and self._draws.random() < share:
            delay_s = self._draws.uniform(*DUPLICATE_DELAY_S)
            self._world.scheduler.after(delay_s, self._deliver_duplicate, spec)
        super()._continue_after(call, response)

    def _deliver_duplicate(self, spec: RequestSpec) -> None:
        if not self._stopped:
            self._duplicates.add(self._ask(spec))
