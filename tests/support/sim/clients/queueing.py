"""Clients that use queues, shared and counted locks, groups, sessions and retries.

Each client is an owner with its own clock and one request in flight. It sometimes hangs up, also
after its timeout, and then often repeats the request at another node: under the same idempotency
key if it used one, or as the same owner. It also repeats keyed requests that were answered. If its
place in the queue is reserved, it usually resumes from there. Sometimes it abandons a session or
forces a release.
"""

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from tests.support.sim.machine.scheduler import NodeClock
from tests.support.sim.record.history import Hold, QueueOperation, RequestKind, RequestSpec, Result

if TYPE_CHECKING:
    import asyncio

    from tests.support.sim.world import World

LIMIT = 2
"""How many may hold a counted lock at once."""
GROUP_SIZE_MAX = 3
REPEATS_MAX = 4
KEYED_REQUESTS_MAX = 6
RECENT_HOLDS_MAX = 30
"""A forced release may target one of this many latest holds."""
KEEP_MS = (300, 1_000)
"""Range of the time for which a queue place is reserved between requests."""
LONG_POLL_MS = (50, 800)
"""Range of the wait of each long poll that reserves its place."""
EARLY_HANG_UP_S = (0.0, 0.05)
"""When an impatient caller hangs up: about while its command is being committed."""
SESSION_MS = (1_200, 4_000)
"""How long a session lives after each heartbeat, shortest and longest."""

RETRIED_RESULTS = {Result.UNKNOWN, Result.DEFINITE, Result.HUNG_UP}


def is_counted(lock: str) -> bool:
    """Return whether a lock is one that all clients request as a counted lock."""
    return int(lock.rpartition("-")[2]) % 2 == 1


@dataclass(slots=True)
class QueueResponse:
    """A node's response to a queueing client."""

    result: Result
    leases: tuple[tuple[str, int, str], ...] = ()
    """(lock, fencing token, lock token) of each granted or extended lock."""
    token: str = ""
    """The token of the lock or group, or the session's id."""
    remaining_ms: int = 0
    is_open_ended: bool = False
    """Whether the grant has no timeout, and lasts as long as its session."""
    kept_ms: int = 0
    """How long the client's place in the queue is reserved."""
    sent_at: float = 0.0
    """When the response left the node (true seconds); ``remaining_ms`` counts from then."""


@dataclass(slots=True, eq=False)
class Call:
    """A queueing client's request in flight."""

    operation: QueueOperation
    client: "QueueingClient"
    is_open: bool = True
    has_arrived: bool = False
    life: int = 0
    """Which start of the node serves the request."""
    hung_up: "asyncio.Future[None] | None" = None
    """Completed, on that node's loop, when the client has disconnected."""
    task: "asyncio.Task[None] | None" = None
    is_cancelled: bool = False
    """Whether a disconnect cancels the node's task instead of completing ``hung_up``."""


@dataclass(slots=True)
class BelievedHold:
    """A lock, or a group under one token, that a client believes it holds."""

    locks: tuple[str, ...]
    slots: int
    fencing: tuple[int, ...]
    token: str
    session: str
    is_open_ended: bool
    """Whether the hold has no timeout, and lasts as long as its session."""
    job: str
    tokens: tuple[str, ...]
    """The token of each lock."""

    @property
    def is_group(self) -> bool:
        return self.tokens != (self.token,)


class QueueingClient:
    """A queueing client: an owner that sends one random request at a time."""

    def __init__(self, world: "World", name: str, clock: NodeClock) -> None:
        self.name = name
        self.clock = clock
        self.session = ""
        self.session_ms = 0
        self.beliefs: list[BelievedHold] = []
        self._world = world
        self._rng = world.scheduler.random(f"queuer {name}")
        self._places = world.scheduler.random(f"places of {name}")
        self._aims = world.scheduler.random(f"aims of {name}")
        self._limit = world.scheduler.random(f"limit of {name}").choice(
            world.profile.limits or (LIMIT,)
        )
        self._hang_ups = world.scheduler.random(f"hang-ups of {name}")
        self._stopped = False
        self._again: RequestSpec | None = None
        self._repeats = 0
        self._keys = 0
        self._used: list[RequestSpec] = []
        """Recent requests with a key, which it sometimes repeats."""
        self._given_up: set[int] = set()
        """Fencing tokens whose release it may have requested; it no longer relies on them."""
        self._ended: set[str] = set()
        """Sessions that it asked to end."""

    def begin(self) -> None:
        """Start sending requests."""
        self._pause()

    def stop(self) -> None:
        """Stop sending requests."""
        self._stopped = True

    def _pause(self) -> None:
        think_s = self._rng.expovariate(1 / self._world.profile.think_s)
        self._world.scheduler.after(think_s, self._step)

    def _step(self) -> None:
        if not self._stopped:
            self._ask(self._choose())

    # Choosing a request

    def _choose(self) -> RequestSpec:
        again, self._again = self._again, None
        if again is not None and self._repeats < REPEATS_MAX and self._rng.random() < 0.85:
            self._repeats += 1
            return again
        self._repeats = 0
        if self._used and self._rng.random() < 0.1:
            return self._rng.choice(self._used)
        draw = self._rng.random()
        if draw < 0.02:
            return self._keyed(
                self._target_recent_hold(
                    RequestSpec(RequestKind.FORCE, (self._rng.choice(self._world.resources),))
                )
            )
        if draw < 0.14:
            return self._choose_session_request()
        if self.beliefs and draw < 0.65:
            return self._choose_hold_request(self._rng.choice(self.beliefs))
        return self._keyed(self._acquire())

    def _target_recent_hold(self, spec: RequestSpec) -> RequestSpec:
        """Target a forced release at a recent hold, or leave it aimed at any holder."""
        seen = [
            one for one in self._world.history.holds[-RECENT_HOLDS_MAX:] if one.lock in spec.locks
        ]
        if not seen or self._aims.random() < 0.4:
            return spec
        return replace(spec, fencing=self._aims.choice(seen).fencing)

    def _keyed(self, spec: RequestSpec) -> RequestSpec:
        """Give a request a new idempotency key, half of the time."""
        if self._rng.random() < 0.5:
            return spec
        self._keys += 1
        spec = replace(spec, key=f"{self.name}/{self._keys}")
        self._used = [*self._used, spec][-KEYED_REQUESTS_MAX:]
        return spec

    def _choose_session_request(self) -> RequestSpec:
        if not self.session:
            self.session_ms = int(self._rng.uniform(*SESSION_MS))
            return self._keyed(RequestSpec(RequestKind.OPEN, timeout_ms=self.session_ms))
        session, draw = self.session, self._rng.random()
        if draw < 0.6:
            return RequestSpec(RequestKind.KEEP, session=session, timeout_ms=self.session_ms)
        self.session = ""
        left = [one for one in self.beliefs if one.session != session]
        if draw < 0.75:  # abandon the session: the cluster expires it with its locks
            self.beliefs = left
            return self._keyed(self._acquire())
        self.beliefs = left
        self._ended.add(session)
        self._stop_relying_on({one.fencing for one in self._holds() if one.session == session})
        return self._keyed(RequestSpec(RequestKind.END, session=session))

    def _choose_hold_request(self, belief: BelievedHold) -> RequestSpec:
        if len(belief.locks) == 1 and self._rng.random() < 0.2:
            return self._keyed(self._extend(belief))
        self.beliefs.remove(belief)
        self._stop_relying_on(set(belief.fencing))
        kind = RequestKind.RELEASE_ALL if belief.is_group else RequestKind.RELEASE
        is_failed = self._aims.random() < 0.3
        return self._keyed(RequestSpec(kind, belief.locks, token=belief.token, is_failed=is_failed))

    def _extend(self, belief: BelievedHold) -> RequestSpec:
        timeout_ms = int(self._rng.uniform(*self._world.profile.timeouts_s) * 1_000)
        kind = RequestKind.EXTEND_ALL if belief.is_group else RequestKind.EXTEND
        spec = RequestSpec(kind, belief.locks, belief.slots, timeout_ms, 0, belief.session)
        return replace(spec, token=belief.token, job=belief.job)

    def _acquire(self) -> RequestSpec:
        rng, counted = self._rng, self._rng.random() < 0.4
        kin = [lock for lock in self._world.resources if is_counted(lock) is counted]
        number = rng.randint(2, GROUP_SIZE_MAX) if rng.random() < 0.25 else 1
        locks = tuple(rng.sample(kin, min(number, len(kin))))
        low_s, high_s = self._world.profile.timeouts_s
        waits_s = self._world.profile.waits_s or (0.0, 0.0)
        session = self.session if rng.random() < 0.6 else ""
        spec = RequestSpec(
            RequestKind.SEVERAL if len(locks) > 1 else RequestKind.ACQUIRE,
            locks,
            self._limit if counted else rng.choice((0, 1)),
            0 if session and rng.random() < 0.5 else int(rng.uniform(low_s, high_s) * 1_000),
            int(rng.uniform(*waits_s) * 1_000) if rng.random() < 0.85 else 0,
            session,
        )
        if spec.wait_ms and self._places.random() < 0.3:
            wait_ms, keep_ms = (
                int(self._places.uniform(*span)) for span in (LONG_POLL_MS, KEEP_MS)
            )
            spec = replace(spec, wait_ms=wait_ms, keep_ms=keep_ms)
        return spec

    # Requests in flight

    def _ask(self, spec: RequestSpec) -> Call:
        """Send a request; :meth:`answered` receives its response or its timeout."""
        world, rng = self._world, self._rng
        up = [node.id for node in world.nodes.values() if node.is_up]
        node = rng.choice(up if up and rng.random() < 0.9 else list(world.nodes))
        call = Call(world.new_ask(self.name, spec, node), self, is_cancelled=rng.random() < 0.2)
        world.opened(call)
        world.scheduler.note("asks", call.operation)
        world.scheduler.after(world.client_latency(), world.arrive, call)
        wait_s = spec.wait_ms / 1_000
        patience_s = wait_s + rng.uniform(*world.profile.patience_s)
        world.scheduler.after(patience_s, self._give_up, call, Result.UNKNOWN)
        if wait_s and rng.random() < 0.15:
            world.scheduler.after(rng.uniform(0.0, wait_s), self._give_up, call, Result.HUNG_UP)
        if self._hang_ups.random() < world.profile.early_hang_ups:
            delay_s = self._hang_ups.uniform(*EARLY_HANG_UP_S)
            world.scheduler.after(delay_s, self._give_up, call, Result.HUNG_UP)
        return call

    def _give_up(self, call: Call, result: Result) -> None:
        """Give up on a call, and usually let the node notice the disconnect."""
        if not call.is_open:
            return
        if self._rng.random() < 0.8:
            self._world.hang_up(call)
        self.answered(call, QueueResponse(result))

    def answered(self, call: Call, response: QueueResponse) -> None:
        """Process a response, unless the call was already answered or has timed out."""
        if not call.is_open:
            return
        call.is_open = False
        self._world.closed(call)
        ask = call.operation
        ask.result = response.result
        if response.kept_ms:
            ask.kept_ms, ask.kept_from = response.kept_ms, response.sent_at
        if response.result not in RETRIED_RESULTS:
            ask.returned_at = self._world.scheduler.now
        ask.fencing = tuple(number for _, number, _ in response.leases)
        ask.tokens = tuple(token for _, _, token in response.leases)
        self._world.scheduler.note("answer", ask)
        self._continue_after(call, response)

    def _continue_after(self, call: Call, response: QueueResponse) -> None:
        spec = call.operation.spec
        if response.kept_ms:
            self._again = self._keyed(replace(spec, key=""))
        elif response.result in RETRIED_RESULTS and spec.kind is not RequestKind.FORCE:
            self._again = spec
        self._learn(call, response)
        self._pause()

    # Updating the client's beliefs

    def _learn(self, call: Call, response: QueueResponse) -> None:
        spec = call.operation.spec
        if response.result is Result.ALIVE:
            self._on_session_alive(call, response)
        elif response.result in {Result.GRANTED, Result.RENEWED}:
            self._on_granted(call.operation, response)
        elif response.result is Result.NOT_FOUND:
            if spec.session and spec.session == self.session:
                self.session = ""
            if spec.token:
                self.beliefs = [one for one in self.beliefs if one.token != spec.token]

    def _on_session_alive(self, call: Call, response: QueueResponse) -> None:
        session = call.operation.spec.session
        if call.operation.kind is RequestKind.OPEN:
            if response.remaining_ms:
                self.session = response.token
            return
        for belief in self.beliefs:
            if belief.session == session and belief.is_open_ended:
                self._rely(belief, self._until(response))

    def _until(self, response: QueueResponse) -> float:
        return self.clock.over_at(self.clock.at(response.sent_at), response.remaining_ms / 1_000)

    def _on_granted(self, ask: QueueOperation, response: QueueResponse) -> None:
        spec, numbers = ask.spec, ask.fencing
        self.beliefs = [one for one in self.beliefs if not set(numbers) & set(one.fencing)]
        slots, session = spec.slots, spec.session
        locks = tuple(lock for lock, _, _ in response.leases)
        belief = BelievedHold(
            locks,
            slots,
            numbers,
            response.token,
            session,
            response.is_open_ended,
            spec.job,
            ask.tokens,
        )
        if response.remaining_ms and not self._given_up & set(numbers):
            self.beliefs.append(belief)
            self._rely(belief, self._until(response))

    def _rely(self, belief: BelievedHold, until: float) -> None:
        if belief.session in self._ended:
            return
        now = self._world.scheduler.now
        for lock, number in zip(belief.locks, belief.fencing, strict=True):
            hold = Hold(
                self.name, belief.session, lock, belief.slots, number, now, until, belief.job
            )
            self._world.history.holds.append(hold)

    def _holds(self) -> list[Hold]:
        return [one for one in self._world.history.holds if one.client == self.name]

    def _stop_relying_on(self, numbers: set[int]) -> None:
        """Stop relying on the holds with these fencing tokens."""
        self._given_up |= numbers
        for one in self._holds():
            if one.fencing in numbers:
                one.until = min(one.until, self._world.scheduler.now)
