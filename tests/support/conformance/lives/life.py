"""Plays one seed with one client. Each public method but ``play`` is a step.

A step returns whether it was possible. It keeps to what the documentation allows a program to do.
"""

import asyncio
import contextlib
import itertools
import secrets
import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any, TypeVar

from tests.support.conformance.clients import Client, Driver
from tests.support.conformance.clusters import ScenarioCluster, UndecidedError
from tests.support.conformance.history import Call, Grant
from tests.support.conformance.lives.history import LifeBlock, LifeHistory
from tests.support.conformance.lives.styles import Style
from tests.support.conformance.oracle import BATCHED_PHASES
from tests.support.conformance.play import START_S_MAX, STEP_S_MAX, Play, command, given, path_of
from tests.support.conformance.proxy import Calls
from tests.support.conformance.table import AMPLE_S

T = TypeVar("T")

STEPS_PER_LIFE = 60
REACTION_S = 0.3
"""How long a step waits for its result. A later result overlaps with the next steps."""
SETTLE_S_MAX = 8
CLONES_MAX = 2
REPEAT_RATE = 0.6
OPENINGS_MAX = 5
OPENING_LEASE_S = 6
TICK_S = 0.25
RIVAL_S = 600
"""A rival's lease, which outlasts a life."""


@dataclass
class Program:
    """One thread or task."""

    name: str
    client: str
    """The program that made its client object, or the copy that it is."""
    own_name: str
    """Its owner where it names one. Its successor with a new client has the same."""
    block: LifeBlock | None = None
    is_open: bool = False
    is_closed: bool = False
    is_ending: bool = False
    is_surrounded: bool = False

    @property
    def is_copy(self) -> bool:
        return self.client == self.name

    @property
    def is_working(self) -> bool:
        """Whether its work takes commands. In JavaScript, that can outlast the block."""
        block = self.block
        if block is None or block.started is None or block.finished or self.is_ending:
            return False
        was_killed = block.ended and block.samples[0][1] is None
        return not was_killed

    @property
    def is_idle(self) -> bool:
        block = self.block
        if block is None or block.ended is None:
            return block is None
        return bool(block.started is None or block.finished or block.samples[0][1] is None)


class Life(Play):
    history: LifeHistory

    def __init__(
        self,
        seed: int,
        client: Client,
        style: Style,
        driver: Driver,
        cluster: ScenarioCluster,
        stranded: int,
    ) -> None:
        name = f"l{secrets.token_hex(3)}"
        self._locks = [f"{name}/{letter}" for letter in "abcdef"[: style.locks]]
        self._last_lock = f"{name}/z"
        history = LifeHistory((*self._locks, self._last_lock), style.lease_s)
        super().__init__(history, cluster, stranded)
        self._seed, self._client, self._style, self._driver = seed, client, style, driver
        self._random = Random(seed)
        self._programs: list[Program] = []
        self._makers: dict[str, Program] = {}
        """The programs that have made a client, and not yet closed it. They hold nothing."""
        self._jobs: dict[str, dict[str, Any]] = {}
        self._closed: list[Program] = []
        self._occupied: list[tuple[Grant, str]] = []
        self._numbers = itertools.count(1)
        self._turn: list[dict[str, Any]] | None = None
        self._endpoint = f"http://{self._proxy.address}"

    async def play(self) -> None:
        """Fill the history.

        Raises:
            UndecidedError: Something took too long. The history is still true.

        """
        measuring = asyncio.create_task(self._measure_delays())
        try:
            await self._proxy.listen()
            client = await self._make_client()
            for seat in range(self._style.programs):
                self._programs.append(await self._open(client, f"worker-{seat}", seat == 0))
            if self._style.is_busy:
                await self._open_with_batches()
            await self.disturb()
            for number in range(STEPS_PER_LIFE):
                # A step that timing has changed does not shift the draws of the later ones.
                self._random = Random(f"{self._seed}/{number}")
                await self._take_a_step()
                await self._probe()
            await self._wind_down()
        finally:
            measuring.cancel()
            try:
                await asyncio.wait_for(self._proxy.record_arrived_requests(), STEP_S_MAX)
            finally:
                await self._proxy.close()

    async def _measure_delays(self) -> None:
        while True:
            due = time.monotonic() + TICK_S
            await asyncio.sleep(TICK_S)
            self.history.delays.append((now := time.monotonic(), now - due))

    async def _open_with_batches(self) -> None:
        """Hold a lock with each program at once, until every kind of batch has occurred.

        Later batches are up to chance, so a client that sent none would go unnoticed.
        """
        programs, options = self._programs, {"take": "one", "timeout": OPENING_LEASE_S, "wait": 0}

        def batched() -> set[str]:
            return {one.phase for batch in self.history.batches() for one in batch}

        for _ in range(OPENINGS_MAX):
            with self._in_one_turn():
                for program, lock in zip(programs, self._locks, strict=True):
                    self._begin(program, {"resources": [lock], **options})
            await self.settle()
            await self._within(OPENING_LEASE_S, lambda: "extension" in batched())
            await self.end_at_once()
            await self._until(self._have_ended, "the first blocks to end")
            if batched() >= set(BATCHED_PHASES):
                break
        if self._style.weights["clone"]:  # later, a busy process hardly ever holds nothing
            self.history.counts["clone"] += await self.clone()

    async def _take_a_step(self) -> None:
        steps, weights = zip(*self._style.weights.items(), strict=True)
        while not await getattr(self, step := self._random.choices(steps, weights)[0])():
            pass
        self.history.counts[step] += 1

    # -- holds

    async def hold(self) -> bool:
        program = self._choose(one for one in self._programs if one.is_idle)
        if program:
            await self._hold([program])
        return bool(program)

    async def hold_at_once(self) -> bool:
        idle = [one for one in self._programs if one.is_idle]
        if len(idle) > 1:
            await self._hold(idle)
        return len(idle) > 1

    async def _hold(self, programs: list[Program]) -> None:
        programs = [await self._prepare(one) for one in programs]
        with self._in_one_turn():
            for program in programs:
                self._begin(program, self._draw_hold(program.own_name))
        blocks = [one.block for one in programs]
        # Starting a process takes long on a busy machine.
        await self._within(
            START_S_MAX if self._client.isolates else REACTION_S,
            lambda: all(one.ended or self.history.exchanges_of(one) for one in blocks),
        )
        await self._within(REACTION_S, lambda: all(one.started or one.ended for one in blocks))

    def _draw_hold(self, own_name: str) -> dict[str, Any]:
        """Most programs run the same job again and again."""
        if own_name not in self._jobs or self._random.random() > REPEAT_RATE:
            self._jobs[own_name] = self._style.draw_hold(self._random, self._locks, own_name)
        return dict(self._jobs[own_name])

    def _begin(self, program: Program, fields: dict[str, Any]) -> None:
        name = fields["reason"] = f"block {len(self.history.blocks) + 1}"
        wanted = () if fields["take"] == "any" else tuple(fields["resources"])
        block = LifeBlock(time.monotonic(), fields.get("label"), wanted, name=name, fields=fields)
        block.client = name if self._client.isolates else program.client
        program.block, program.is_ending = block, False
        self.history.blocks.append(block)
        self._send(program, "hold", **fields)

    async def end(self) -> bool:
        if program := self._choose(self._working()):
            self._end(program, fail=self._random.random() < 0.2)
            await self._within(REACTION_S, lambda: program.is_idle)
        return bool(program)

    async def end_at_once(self) -> bool:
        if len(working := self._working()) < 2:
            return False
        with self._in_one_turn():
            for program in working:
                self._end(program, fail=self._random.random() < 0.2)
        await self._within(REACTION_S, lambda: all(one.is_idle for one in working))
        return True

    def _end(self, program: Program, *, fail: bool) -> None:
        program.is_ending = True
        self._send(program, "end", fail=fail, block=0)

    async def save(self) -> bool:
        program = self._choose(one for one in self._working() if not one.block.room)
        if program:
            await self._call(program, "save", value=next(self._numbers))
        return bool(program)

    async def release(self) -> bool:
        program = "release call" not in self._client.lacks and self._choose(self._working())
        if program:
            await self._call(program, "release")
        return bool(program)

    async def _call(self, program: Program, verb: str, **fields: Any) -> None:
        program.block.calls.append(call := Call(verb, time.monotonic(), **fields))
        self._send(program, verb, **fields)
        await self._within(REACTION_S, lambda: call.ended)

    async def interrupt(self) -> bool:
        """Cancel a block, whether it acquires, works or releases."""
        if program := self._choose(one for one in self._programs if not one.is_idle):
            self._interrupt(program)
            await self._within(REACTION_S, lambda: program.is_idle)
        return bool(program)

    def _interrupt(self, program: Program) -> None:
        self._count_open_batches("interrupted", program.block)
        program.block.interrupted = program.block.interrupted or time.monotonic()
        self._send(program, "interrupt")

    def _count_open_batches(self, how: str, *blocks: LifeBlock) -> None:
        """Count the blocks whose latest request is in a batch without a response."""
        for block in blocks:
            last = self.history.exchanges_of(block)[-1:]
            is_open = any(len(one.batch) > 1 and not one.delivered for one in last)
            self.history.counts[f"batched calls {how}"] += is_open

    # -- time

    async def settle(self) -> bool:
        """Wait for the acquires and releases in progress."""

        def is_settled() -> bool:
            return all(one.is_idle or one.is_working for one in self._programs)

        await self._within(SETTLE_S_MAX, is_settled)
        return True

    async def wait(self) -> bool:
        if is_useful := not all(one.is_idle for one in self._programs):
            await asyncio.sleep(self._random.uniform(0, min(self._style.lease_s / 2, 4)))
        return is_useful

    # -- clients and processes

    async def close_client(self) -> bool:
        """Close a client, whatever its users are doing. Their next holds use a new one."""
        maker = not self._client.isolates and self._choose(self._makers.values())
        if maker:
            users = [one for one in self._programs if one.client == maker.name and not one.is_idle]
            self._count_open_batches("at a close", *(one.block for one in users))
            await self._close(self._makers.pop(maker.name))
        return bool(maker)

    async def new_client(self) -> bool:
        """Replace a program by one with a new client; the old client stays open."""
        program = self._choose(one for one in self._programs if one.is_idle and not one.is_copy)
        if program:
            await self._replace(program, await self._make_client())
        return bool(program)

    async def _prepare(self, program: Program) -> Program:
        if self._random.random() < self._style.restart_rate and not program.is_copy:
            self.history.counts["new_client"] += 1
            return await self._replace(program, await self._make_client())
        return await self._with_open_client(program)

    async def _with_open_client(self, program: Program) -> Program:
        if program.is_copy or program.client in self._makers:
            return program
        newest = next(reversed(self._makers), None)
        return await self._replace(program, newest or await self._make_client())

    async def _replace(self, program: Program, client: str) -> Program:
        await self._close(program)
        seat = self._programs.index(program)
        self._programs[seat] = await self._open(client, program.own_name, seat == 0)
        return self._programs[seat]

    async def clone(self) -> bool:
        """Copy the process while it surely holds nothing; otherwise the copies are one holder."""
        originals = [one for one in self._programs if not one.is_copy]
        has_room = self._client.can_be_cloned and len(self._programs) - len(originals) < CLONES_MAX
        if not has_room or not self._holds_nothing(originals):
            return False
        original, name = await self._with_open_client(self._choose(originals)), self._new_name()
        copy = self._listen(Program(name, name, f"worker-{name}"))
        self.history.clones.add(name)
        self._send(original, "clone", copy=name)
        # A copy hangs if one of the threads that it lacks had a mutex.
        if await self._within(START_S_MAX, lambda: copy.is_open):
            self._programs.append(copy)
        return copy.is_open

    def _holds_nothing(self, programs: list[Program]) -> bool:
        clients = {one.client for one in programs}
        blocks = [one for one in self.history.blocks if one.client in clients]
        is_closing = not all(one.is_closed for one in self._closed)
        is_idle = all(one.is_idle for one in programs) and not is_closing
        return is_idle and all(map(self.history.has_left_nothing, blocks))

    async def _make_client(self) -> str:
        maker = await self._open(None)
        self._makers[maker.name] = maker
        return maker.name

    async def _open(self, client: str | None, own_name: str = "", is_main: bool = False) -> Program:
        program = self._listen(Program(self._new_name(), client or "", own_name))
        settings = {"endpoint": self._endpoint, "token": self._cluster.token, "slice": None}
        self._send(program, "open", **settings, alone=is_main, shares=client)
        await self._until(lambda: program.is_open, "the driver")
        return program

    async def _close(self, program: Program) -> None:
        self._closed.append(program)
        self.history.closed[program.name] = time.monotonic()
        self._send(program, "close")
        await self._within(REACTION_S, lambda: program.is_closed)

    # -- the network

    async def disturb(self) -> bool:
        self._proxy.heal()
        self._proxy.faults = faults = self._style.draw_faults(self._random)
        self._note(f"the faults are now {faults}")
        return True

    async def heal(self) -> bool:
        if has_faults := bool(self._proxy.faults):
            self._note("the faults end")
            self._proxy.heal()
        return has_faults

    async def deliver_late(self) -> bool:
        """Let swallowed requests arrive in any order, mostly for a lock that work is using."""
        late = list(self._proxy.swallowed) if self._working() else []
        if late and self._random.random() < 0.95:
            used = {one for each in self._working() for one in self.history.grants_of(each.block)}
            harmful = self.history.exchanges_for(used)
            late = [calls for calls in late if harmful.intersection(calls)]
        self._random.shuffle(late)
        for calls in late[: self._random.choice((1, None, None))]:
            await self._deliver(calls)
        return bool(late)

    async def _deliver(self, calls: Calls) -> None:
        for one in calls:
            self._note(f"a swallowed request arrives: {one.method} {one.path}")
        # A wait may last; hanging up ends it.
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(REACTION_S if calls[0].body.get("wait") else STEP_S_MAX):
                await self._proxy.deliver_swallowed(calls)
        kind = "batches" if len(calls) > 1 else "requests"
        self.history.counts[f"late {kind} that took effect"] += any(
            one.took_effect for one in calls
        )

    async def forget_connections(self) -> bool:
        self._note("the open connections are forgotten")
        self._proxy.forget_connections()
        return True

    # -- other programs

    async def occupy(self) -> bool:
        taken = await self._try(self._random.choice(self._locks))
        self._occupied += taken
        return bool(taken)

    async def vacate(self) -> bool:
        if is_occupied := bool(self._occupied):
            self._note("the rivals release")
            await self._give_up(self._occupied)
        return is_occupied

    async def force(self) -> bool:
        """Force the release of a lock that some block was granted, and may still hold."""
        blocks = [one.block for one in self._programs if one.block]
        grant = self._choose(
            one for block in blocks for one in self.history.grants_of(block).items()
        )
        if not grant:
            return False
        path = f"{path_of(grant[0])}?reason=conformance&fencingToken={grant[1]}"
        sent = time.monotonic()
        status, _ = await self._cluster.call("DELETE", path)
        if status >= 500 and status != 503:
            raise UndecidedError(f"a forced release got {status}")
        if status == 200:
            self.history.forces_sent[grant] = sent
            self.history.forced[grant] = time.monotonic()
            self._note(f"the release of {grant} is forced")
        return status == 200

    async def _probe(self) -> None:
        """Have a rival try each lock that work is using."""
        blocks = [one.block for one in self._programs if one.is_working]
        for resource in {one for block in blocks for one in self.history.grants_of(block)}:
            self.history.counts["probes"] += 1
            await self._give_up(await self._try(resource))

    async def _try(self, resource: str) -> list[tuple[Grant, str]]:
        body, sent = {"owner": f"rival-{next(self._numbers)}", "timeout": RIVAL_S}, time.monotonic()
        status, response = await self._cluster.call("POST", path_of(resource), body)
        if status != 200:
            return []
        self._note(f"a rival gets {resource} with fencing token {response['fencingToken']}")
        return [self._record_grant(response, sent)]

    # -- the end

    async def _wind_down(self) -> None:
        """End all blocks, show that the client still works, and read the final state."""
        await self._end_blocks()
        last = await self._with_open_client(self._programs[0])
        options = {"take": "one", "timeout": AMPLE_S, "wait": AMPLE_S}
        self._begin(last, {"resources": [self._last_lock], **options})
        await self._until(self._have_ended, "the last block")
        for resource in self._locks:
            await self._read_labels(resource)
            self.history.checkpoints[resource] = await self._read_checkpoint(resource)

    async def _end_blocks(self) -> None:
        await self.heal()
        await self.vacate()
        await self._until(self._have_ended, "the blocks to end")

    def _have_ended(self) -> bool:
        """End all work that has started, and return whether no block is left."""
        for program in self._working():
            self._end(program, fail=False)
        return all(one.is_idle or one.is_copy for one in self._programs)

    # -- the driver

    def _choose(self, values: Iterable[T]) -> T | None:
        return self._random.choice(list(values) or [None])

    def _working(self) -> list[Program]:
        return [one for one in self._programs if one.is_working]

    def _new_name(self) -> str:
        return f"p{next(self._numbers)}"

    def _listen(self, program: Program) -> Program:
        self._driver.listeners[program.name] = partial(self._observe, program)
        return program

    def _send(self, program: Program, verb: str, **fields: Any) -> None:
        shown = {name: value for name, value in fields.items() if name != "token"}
        self._note(f"{program.name} <- {verb} {shown or ''}")
        send = self._driver.send if self._turn is None else self._turn.append
        send(command(verb, program.name, **fields))

    @contextlib.contextmanager
    def _in_one_turn(self) -> Iterator[None]:
        """Have a driver with an event loop begin the commands of this block together."""
        self._turn = [] if self._client.batches else None
        yield
        commands, self._turn = self._turn, None
        if commands:
            self._driver.send({"together": commands})

    def _observe(self, program: Program, seen: dict[str, Any]) -> None:
        match seen["event"]:
            case "opened":
                program.is_open = True
            case "closed":
                program.is_closed = True
            case "surrounded":
                program.is_surrounded = True
            case "warning":
                self.history.warnings.append(seen["message"])
            case _:
                program.block.observe(seen)
        shown = {name: value for name, value in seen.items() if name not in {"event", "at"}}
        self.history.notes.append((seen["at"], f"{program.name} -> {seen['event']} {given(shown)}"))
        self._changed.set()

    def _note(self, text: str) -> None:
        self.history.notes.append((time.monotonic(), text))
