"""The trials with which a life ends. They give rules 12 to 14 something to judge.

Random steps seldom leave a holder alone for a whole lease, and their leases are so short that an
expiry looks like a release.
"""

import asyncio
import time
from dataclasses import replace
from random import Random
from typing import Any

from tests.support.conformance.clusters import UndecidedError
from tests.support.conformance.lives.history import LifeBlock
from tests.support.conformance.lives.life import REACTION_S, Life, Program
from tests.support.conformance.play import START_S_MAX, path_of
from tests.support.conformance.proxy import HANGING, HOSTS, Fault

TRIALS = ("hanging DNS", "failing DNS", "stall", "busy pool", HANGING)
"""The seeds take turns at these. A client to which one does not apply gets a stall."""
HOST_NAME = "node.gorilla.test"
KEPT_LEASE_S = 12
LOOKUP_CACHE_S = 10
"""How long an HTTP library may get by without a lookup."""
ENDLESS_LEASE_S = 3600
"""Outlasts a life, so a lock that becomes free was released."""
HOLDERS = 3
STALLS = ("swallow in silence", "no quorum", "delay request")
STALL_S_RANGE = (6, 9)
"""Longer than a release or an undo keeps its caller waiting."""
READS_MAX = 120
PAUSE_S = 0.25


class LifeWithTrials(Life):
    async def _wind_down(self) -> None:
        await self._end_blocks()
        self._random = Random(f"{self._seed}/trials")
        trial, possible = TRIALS[self._seed % len(TRIALS)], self._client.trials
        if possible:
            self._proxy.close_idle_connections()  # some may be forgotten
            await (self._keep_locks(trial) if trial in set(possible) - {"stall"} else self._stall())
        if "ending session" in possible:
            await self._end_session_under_blocks()
        await super()._wind_down()

    async def _keep_locks(self, trial: str) -> None:
        """Work for more than a lease, with a host name as the endpoint."""
        await self._proxy.listen_at_second_host()
        await self._surround(None)
        self._endpoint = f"http://{HOST_NAME}:{self._proxy.port}"
        holders = await self._add_programs(await self._make_client(), HOLDERS)
        await self._start_work(holders, trial, KEPT_LEASE_S)
        await self._surround(trial)
        if trial == HANGING:
            self._proxy.hang_latest_host()
        until = time.monotonic() + LOOKUP_CACHE_S + KEPT_LEASE_S
        while time.monotonic() < until:
            self._proxy.close_idle_connections()
            await asyncio.sleep(2 * PAUSE_S)
        await self._probe()
        await self._until(self._have_ended, f"the blocks to end in the trial '{trial}'")
        await self._surround(None)
        self._proxy.heal()
        self.history.counts[f"trials: {trial}"] += 1

    async def _surround(self, trouble: str | None) -> None:
        program = self._programs[0]
        program.is_surrounded = False
        self._send(program, "surround", name=HOST_NAME, addresses=HOSTS, trouble=trouble)
        await self._until(lambda: program.is_surrounded, "the driver")

    async def _stall(self) -> None:
        """Have the node stall after some grants, while programs cancel, give up and release."""
        main = await self._with_open_client(self._programs[0])  # Ctrl-C reaches only this thread
        patient, ending, cancelled_ending = await self._add_programs(main.client, 3)
        await self._start_work([ending], "release in a stall", ENDLESS_LEASE_S)
        await self._start_work([cancelled_ending], "cancelled release", ENDLESS_LEASE_S)
        self._proxy.faults = [Fault("delay response", "acquire", is_selective=True)]
        for program, trial in ((main, "cancelled acquire"), (patient, "acquire in a stall")):
            self._begin_trial(program, trial, self._draw_private_hold(program, ENDLESS_LEASE_S))
            await self._until_granted(program.block)
        self._proxy.faults.append(Fault(action := self._random.choice(STALLS)))
        self._note(f"the node stalls: {action}")
        self._end(ending, fail=self._random.random() < 0.2)
        self._end(cancelled_ending, fail=False)
        await asyncio.sleep(REACTION_S)
        self._interrupt(main)
        self._interrupt(cancelled_ending)
        await asyncio.sleep(self._random.uniform(*STALL_S_RANGE))
        await self._end_blocks()
        await self._await_releases([main, patient, ending, cancelled_ending])
        self.history.counts["trials: stall"] += 1

    async def _until_granted(self, block: LifeBlock) -> None:
        await self._until(lambda: block.ended or self.history.grants_of(block), "a grant")
        if not self.history.grants_of(block):
            raise UndecidedError(f"{block.name} got no grant: {block.error}")

    async def _end_session_under_blocks(self) -> None:
        client = (await self._with_open_client(self._programs[0])).client
        opener, *guests = await self._add_programs(client, HOLDERS)
        session = {"session": ENDLESS_LEASE_S}
        await self._start_work([opener], "ending session", **session)
        await self._until(self._have_ended, "the session's first block")
        owner = opener.block.fields.get("owner")
        shared = session | {"keep_session": True, "session_of": opener.name, "owner": owner}
        await self._start_work(guests, "ending session", **shared)
        for guest in guests:
            guest.block.session_ended = time.monotonic()
        self._programs.remove(opener)
        await self._close(opener)
        await self._until(lambda: opener.is_closed, "the session to end")
        await self._within(START_S_MAX, lambda: all(one.block.is_told for one in guests))
        for guest in guests:
            await self._probe()
            self._end(guest, fail=False)
            await self._until(lambda guest=guest: guest.is_idle, "a block to end")
        await self._await_releases(guests)
        self.history.counts["trials: ending session"] += 1

    async def _add_programs(self, client: str, count: int) -> list[Program]:
        added = [await self._open(client, f"worker-{self._new_name()}") for _ in range(count)]
        self._programs += added
        return added

    def _draw_private_hold(self, program: Program, lease_s: float) -> dict[str, Any]:
        """Return a hold in the life's style, of new locks, that no other program can share."""
        locks = [f"{self._last_lock}{next(self._numbers)}" for _ in range(2)]
        self.history.resources += tuple(locks)
        # Other drivers keep their sessions alive themselves, so those would not test the client.
        session_rate = self._style.session_rate * ("ending session" in self._client.trials)
        style = replace(self._style, lease_s=lease_s, session_rate=session_rate, label_rate=0)
        fields = style.draw_hold(self._random, locks, program.own_name)
        if "owner" in fields:
            fields["reuse"] = False
        return fields | {"keep_session": False}

    def _begin_trial(self, program: Program, trial: str, fields: dict[str, Any]) -> None:
        self._begin(program, fields)
        program.block.trial = trial

    async def _start_work(
        self, programs: list[Program], trial: str, lease_s: float = 0, **session: Any
    ) -> None:
        """Begin a hold with each program, with a lease of its own or in the given session."""
        with self._in_one_turn():
            for program in programs:
                fields = self._draw_private_hold(program, lease_s) | session
                if session:
                    fields.pop("timeout", None)
                self._begin_trial(program, trial, fields)
        blocks = [one.block for one in programs]
        await self._until(lambda: all(one.started or one.ended for one in blocks), "work to start")
        for block in blocks:
            if not block.started:
                raise UndecidedError(f"{block.name} did not start: {block.error} {block.message}")

    async def _await_releases(self, programs: list[Program]) -> None:
        """Mark the blocks whose locks stay held. A slow node stretches the reads, and the wait."""
        left = [one.block for one in programs]
        for _ in range(READS_MAX):
            if not (left := [block for block in left if await self._is_held(block)]):
                return
            await asyncio.sleep(PAUSE_S)
        for block in left:
            block.has_left_a_grant = True

    async def _is_held(self, block: LifeBlock) -> bool:
        paths = map(path_of, block.fields["resources"])
        return any([(await self._cluster.must("GET", path))["held"] for path in paths])
