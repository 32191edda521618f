"""Plays one scenario with one client. Each public method but ``play`` is a step of the table."""

import asyncio
import contextlib
import os
import secrets
import signal
import ssl
import time
from collections.abc import Awaitable, Callable, Coroutine
from datetime import UTC, datetime
from functools import partial
from typing import Any
from urllib.parse import quote

from tests.support.conformance import calendars, proxy
from tests.support.conformance.clients import Driver
from tests.support.conformance.clusters import ScenarioCluster, UndecidedError
from tests.support.conformance.history import Block, Call, Exchange, Grant, History, Schedule
from tests.support.conformance.play import (
    QUIET_S,
    START_S_MAX,
    STEP_S_MAX,
    Play,
    command,
    given,
    path_of,
)
from tests.support.conformance.proxy import Fault
from tests.support.conformance.table import AMPLE_S, KINDS, Leases, Scenario

POLL_S = 0.5
COMPANIONS = 5
"""A client may send the first two calls of a turn alone."""


class Cell(Play):
    def __init__(
        self,
        scenario: Scenario,
        cluster: ScenarioCluster,
        start_driver: Callable[[], Awaitable[Driver]],
        stranded: int,
        tls: ssl.SSLContext,
        scale: float,
    ) -> None:
        self._scenario, self._start_driver, self._tls = scenario, start_driver, tls
        self._name = f"c{secrets.token_hex(4)}"
        self._locks = (f"{self._name}/a", f"{self._name}/b")
        self._lease_s = scenario.lease_s * scale
        self._options = {"take": "one", "wait": 0} | KINDS[scenario.kind] | scenario.options
        count = 1 if self._options["take"] == "one" else 2
        super().__init__(History(self._locks[:count], self._lease_s), cluster, stranded, scale)
        self._created = time.time()
        self.history.unix_offset = self._created - time.monotonic()
        self.history.location = self._proxy.location
        self._scheme, self._is_plugged = "http", "unplug" not in scenario.verbs
        self._token = cluster.token
        self._driver: Driver | None = None
        self._program = self._twin = ""
        self._pid: int | None = None
        self._is_closed = self._is_paused = False
        self._fault: Fault | None = None
        self._tasks: list[asyncio.Task] = []
        self._contended: dict[str, asyncio.Task] = {}
        self._occupied: list[tuple[Grant, str]] = []
        self._won: list[tuple[Grant, str]] = []
        self._session = self._policy = self._inherited_group = ""
        self._keepalives = 0
        self._companions: dict[str, Block] = {}

    async def play(self) -> None:
        """Fill the history.

        Raises:
            UndecidedError: A step did not have its effect. The history is still true.

        """
        try:
            if self._is_plugged:
                await self._proxy.listen()
            if "expire_token" in self._scenario.verbs:
                body = {"name": self._name, "grants": [{"may": ["lock"], "prefixes": [""]}]}
                self._token = (await self._cluster.must("POST", "access/tokens", body))["token"]
            for step in self._scenario.steps:
                await getattr(self, step.verb)(**step.arguments)
            await self.ended()
        finally:
            await self._cluster.leave()
            try:
                await self.resume()
                await self._read_final_state()
                await self._close_program()
                if self._policy:  # a cluster's number of policies is limited
                    await self._cluster.call("DELETE", self._policy)
            finally:
                for task in self._tasks:
                    task.cancel()
                await asyncio.gather(*self._tasks, return_exceptions=True)
                await self._proxy.close()

    # -- the client

    async def hold(
        self,
        *,
        second: bool = False,
        other_job: bool = False,
        with_token: bool = False,
        in_company: bool = False,
        **more: Any,
    ) -> None:
        options = self._hold_options(more)
        schedule, started_at = self._fill_in_times(options)
        if with_token:
            options["environment"] = {"GORILLA_LOCK_TOKEN": self._occupied[0][1]}
        resources = self._locks[1:] if second else self.history.resources
        if other_job:  # its name sorts after that of the shared lock
            resources = (f"{self._name}/c", *resources[1:])
        # An idle connection may be closed while its client queues to start.
        is_urgent = self._program and "reused" in self._scenario.verbs
        async with contextlib.nullcontext() if is_urgent else self._cluster.starting:
            if not self._program:
                await self._open_program()
            others = await self._open_companions() if in_company else []
            wanted = () if options["take"] == "any" else resources
            block = Block(time.monotonic(), options.get("label"), wanted, schedule, started_at)
            self.history.blocks.append(block)
            seen = len(self.history.exchanges)
            hold = command("hold", self._program, resources=resources, **given(options))
            self._driver.send({"together": [*others, hold]} if others else hold)
            await self._within(
                START_S_MAX if self._is_plugged and self._scheme == "http" else POLL_S,
                lambda: self.history.exchanges[seen:] or self._block.ended,
            )

    def _hold_options(self, more: dict[str, Any]) -> dict[str, Any]:
        options = self._options | more
        if options.get("session"):
            options["session"] = self._lease_s
            options["share_session"] = self._scenario.needs == "shared session" or None
        else:
            options.setdefault("timeout", self._lease_s)
        return options

    def _fill_in_times(self, options: dict[str, Any]) -> tuple[Schedule | None, float | None]:
        """Turn a schedule's name, and a ``start`` in seconds from its due time, into options."""
        if "once_per" in options:
            options["time_zone"] = calendars.zone_with_equal_labels(self._created)
        if "schedule" not in options:
            return None, None
        due_time, started_at = calendars.recent_due_time(self._created), None
        options["schedule"], schedule = calendars.make_schedule(options["schedule"], due_time)
        options["time_zone"] = calendars.ZONE
        if "start" in options:
            started_at = due_time + options.pop("start")
            options["started_at"] = datetime.fromtimestamp(started_at, UTC).isoformat()
        return schedule, started_at

    async def reopen(self) -> None:
        """Close the client, so that the next hold uses a new one without its state."""
        await self._close_program()

    async def started(self) -> None:
        """Wait for the work to start, unless the block ends first."""
        await self._until(lambda: self._block.started or self._block.ended, "the work to start")

    async def extended(self) -> None:
        """Wait until an extension that is sent from now on has been confirmed."""
        since = time.monotonic()
        await self._until(
            lambda: (
                self._has_stopped()
                or any(
                    one.phase == "extension"
                    and one.at > since
                    and one.took_effect
                    and one.delivered
                    for one in self.history.exchanges_of(self._block)
                )
            ),
            "an extension",
        )

    async def noticed(self) -> None:
        """Wait until the work notices a loss, or at most for a lease and a half."""
        await self._within(1.5 * self._lease_s, self._has_stopped)

    async def outlived(self) -> None:
        """Let the work go on until a rival has a lock, or at most for two leases."""
        await self._within(2 * self._lease_s, lambda: self._won)
        await self._sample()

    async def save(self, value: Any = None, not_json: str | None = None) -> None:
        if self._block.started:
            call = Call("save", time.monotonic(), not_json or value, is_json=not not_json)
            self._block.calls.append(call)
            self._send("save", **({"not_json": not_json} if not_json else {"value": value}))

    async def saved(self) -> None:
        await self._until(
            lambda: self._block.ended or all(call.ended for call in self._block.calls), "a result"
        )

    async def release(self) -> None:
        """Release inside the block, as succeeded, and wait for the result."""
        if self._block.started:
            self._block.calls.append(Call("release", time.monotonic()))
            self._send("release")
            await self.saved()

    async def end(self, *, fail: bool = False) -> None:
        if self._block.started:
            self._send("end", fail=fail, block=0)

    async def block(self) -> None:
        """Have the work block its thread for longer than the lease, and then return."""
        if self._block.started:
            self._send("end", fail=False, block=1.5 * self._lease_s)

    async def stop(self) -> None:
        """Ask the work to stop, as a service manager does. It cleans up until the next ``end``."""
        if not self._block.started:
            raise UndecidedError(f"nothing to stop: {self._block.message}")
        self._send("stop")
        await self._until(lambda: self._block.stopped or self._block.ended, "the work to notice")
        if not self._block.stopped:
            raise UndecidedError(f"the block ended before the signal: {self._block.message}")

    async def ended(self) -> None:
        await self._until(lambda: self._block.ended, "the block to end")

    async def interrupt(self) -> None:
        """Interrupt the acquire while its response is delayed, and let the client clean up."""
        await self._until(lambda: self._fault.hits or self._block.ended, "the response")
        self._send("interrupt")
        await self._within(QUIET_S, lambda: self._block.ended)
        self._proxy.heal()
        await self.started()
        await self.end()
        await self.ended()
        await self.quiet()

    async def cancel(self) -> None:
        """Interrupt the acquire while the fault goes on."""
        self._send("interrupt")
        await self.ended()

    async def freed(self) -> None:
        """Give the client time to release whatever the node has granted for its lock."""
        for _ in range(int(10 * self._scale / POLL_S)):
            if not (await self._cluster.must("GET", path_of(self._locks[0])))["holders"]:
                return
            await asyncio.sleep(POLL_S)

    async def quiet(self) -> None:
        """Wait until the client sends no more requests."""
        seen = -1
        while seen != (seen := len(self.history.exchanges)):
            await asyncio.sleep(QUIET_S)

    async def vacated(self) -> None:
        """Give the client time to release what it was granted."""
        await self._within(
            10 * self._scale,
            lambda: any(one.phase == "release" and one.status for one in self.history.exchanges),
        )

    async def overdue(self) -> None:
        """Wait until a waiting client sends a request after the next due time."""
        block = self._block

        def has_crossed() -> bool:
            times = [one.at for one in self.history.acquires_of(block)]
            return bool(times) and times[-1] > times[0] + block.schedule.interval_s

        await self._until(lambda: has_crossed() or block.ended, "a request after the next due time")
        if not has_crossed():
            raise UndecidedError(f"the wait ended before the next due time: {block.message}")

    async def wait(self, seconds: float = 0, leases: float = 0) -> None:
        """Sleep, for scenarios in which the passing of time is the fault."""
        await asyncio.sleep(seconds + leases * self._lease_s)

    # -- other users of the client, whose calls share its batches

    async def company(self) -> None:
        """Have companions acquire in one turn."""
        self._driver.send({"together": await self._open_companions()})

    async def extend_in_company(self) -> None:
        """Have more companions acquire in the same turn as an extension of the hold."""
        others, since = await self._open_companions(), time.monotonic()
        extend = command("extend", self._program, due_in=self._lease_s / 3)
        self._driver.send({"together": [*others, extend]})

        def have_arrived() -> bool:
            phases = {one.phase for one in self.history.exchanges if one.at > since}
            return phases >= {"acquire", "extension"}

        await self._until(lambda: have_arrived() or self._block.ended, "both kinds of request")

    async def end_in_company(self) -> None:
        """End the work of the companions and of the block in one turn."""
        blocks = self._companions | {self._program: self._block}
        await self._until(
            lambda: all(one.started or one.ended for one in blocks.values()), "all work to start"
        )
        working = [program for program, block in blocks.items() if not block.ended]
        self._driver.send(
            {"together": [command("end", one, fail=False, block=0) for one in working]}
        )
        await self._until(lambda: all(one.ended for one in blocks.values()), "all blocks to end")

    async def nest_second_lock(self) -> None:
        """During the work, have a companion with the same options hold the second lock once."""
        async with self._cluster.starting:
            [hold] = await self._open_companions(1, self._locks[1])
            companion = self.history.companions[-1]
            self._driver.send(hold | self._options)
            await self._until(lambda: companion.started or companion.ended, "the inner work")
        if companion.started:
            self._send("end", hold["program"], fail=False, block=0)
        await self._until(lambda: companion.ended, "the inner block to end")

    async def _open_companions(
        self, count: int = COMPANIONS, resource: str = ""
    ) -> list[dict[str, Any]]:
        """Return the commands for their holds, by default each of a lock of its own."""
        holds, opened = [], set()

        def observe(program: str, seen: dict[str, Any]) -> None:
            opened.add(program)
            self._companions[program].observe(seen)
            self._changed.set()

        for program in (f"p{secrets.token_hex(4)}" for _ in range(count)):
            resources = (resource or program,)
            self._companions[program] = Block(time.monotonic(), wanted=resources)
            self.history.companions.append(self._companions[program])
            self._driver.listeners[program] = partial(observe, program)
            self._send_open(program, shares=self._program)
            options = {"take": "one", "timeout": self._lease_s, "wait": 0}
            holds.append(command("hold", program, resources=resources, **options))
        await self._until(lambda: len(opened) == count, "the companions")
        return holds

    # -- faults

    async def arm(self, **fault: Any) -> None:
        self._fault = Fault(**fault)
        self._proxy.faults = [self._fault]

    async def struck(self) -> None:
        await self._until(lambda: self._fault.hits or self._block.ended, "a request to strike")
        # A block that has lost its lock may end before its release is sent.
        if not await self._within(QUIET_S * self._scale, lambda: self._fault.hits):
            raise UndecidedError(f"the block ended before the fault: {self._block.message}")

    async def received(self) -> None:
        """Check that the client still waited for the response that was delayed."""
        if not await self._within(QUIET_S, lambda: self._first_struck.delivered):
            raise UndecidedError("the client had given up the delayed response")

    async def reused(self) -> None:
        """Check that the fault struck a connection on which the client had had a response."""
        if not self._first_struck.is_on_used_connection:
            raise UndecidedError("the fault struck a new connection")

    @property
    def _first_struck(self) -> Exchange:
        return next(one for one in self.history.exchanges if one.fault)

    async def heal(self) -> None:
        self._proxy.heal()
        if not self._is_plugged:
            self._is_plugged = True
            await self._proxy.listen()

    async def unplug(self, *, tls: bool = False) -> None:
        """Refuse connections from the start, or offer a certificate of an unknown CA."""
        if tls:
            self._scheme, self._is_plugged = "https", True
            await self._proxy.listen(self._tls)

    async def deliver_swallowed(self) -> None:
        for calls in list(self._proxy.swallowed):
            await self._proxy.deliver_swallowed(calls)

    async def fill_pool(self, connections: int) -> None:
        """Have other users of the client take other locks at once, each on its own connection."""
        await self.arm(action="delay response", phase="acquire", is_selective=True)
        programs, events = [f"p{secrets.token_hex(4)}" for _ in range(connections)], []

        def observe(seen: dict[str, Any]) -> None:
            events.append(seen["event"])
            self._changed.set()

        for program in programs:
            self._driver.listeners[program] = observe
            self._send_open(program, shares=self._program)
            # With a wait, so that the acquires share no batch.
            self._send("hold", program, resources=[program], take="one", timeout=AMPLE_S, wait=60)
            self._send("end", program, fail=False, block=0)
        await self._until(lambda: self._fault.hits >= connections, "the other requests")
        self._proxy.heal()
        await self._until(lambda: events.count("ended") == connections, "the other blocks")

    async def forget_connections(self) -> None:
        """Silence the open connections, and have a save try one before they are idle for long."""
        self._proxy.forget_connections()
        await self.save(1)
        await self._until(
            lambda: any(one.fault == "forgotten" for one in self.history.exchanges),
            "a request on a forgotten connection",
        )

    async def pause(self) -> None:
        self._is_paused = True
        os.kill(self._pid, signal.SIGSTOP)

    async def resume(self) -> None:
        if self._is_paused:
            self._is_paused = False
            os.kill(self._pid, signal.SIGCONT)
            if self._block.started:
                await self._sample()

    async def force(self) -> None:
        """Force the release of the last lock of the hold."""
        if not (granted := self.history.grants_of(self._block)):
            raise UndecidedError(f"nothing to force: {self._block.message}")
        resource = list(granted)[-1]
        self.history.forces_sent[resource, granted[resource]] = time.monotonic()
        await self._cluster.must("DELETE", f"{path_of(resource)}?reason=conformance")
        self.history.forced[resource, granted[resource]] = time.monotonic()

    async def extend_first_lock(self) -> None:
        """Extend one lock of the group by its own token, far beyond the others."""
        responses = (one.response for one in reversed(self.history.exchanges) if one.took_effect)
        lock = next((one["locks"][0] for one in responses if "group" in one), None)
        if lock is None:
            raise UndecidedError(f"no group was granted: {self._block.message}")
        path = f"{path_of(lock['resource'])}/{lock['token']}"
        await self._cluster.must("PUT", path, {"timeout": AMPLE_S})
        await self._until(
            lambda: any(one.status == 409 for one in self.history.exchanges), "timeout_too_short"
        )

    async def expire_token(self) -> None:
        """Expire the client's token by a rotation, whose overlap ends like a time to live."""
        await self._cluster.must("POST", f"access/tokens/{self._name}/rotate", {"overlap": 0.2})
        for _ in range(int(STEP_S_MAX / POLL_S)):
            await asyncio.sleep(POLL_S)
            if (await self._cluster.call("GET", path_of(self._locks[0]), token=self._token))[
                0
            ] == 401:
                return
        raise UndecidedError("the token did not expire")

    async def fill_keys(self) -> None:
        await self._cluster.meet("fill_keys")

    async def snapshot(self) -> None:
        await self._cluster.meet("snapshot")

    async def restore(self) -> None:
        await self._cluster.meet("restore")
        self.history.rolled_back = (self._cluster.snapshot_began, self._cluster.restored)

    # -- other programs

    async def rule(self, rules: dict[str, Any]) -> None:
        body = {
            name: round(value.count * self._lease_s, 3) if isinstance(value, Leases) else value
            for name, value in rules.items()
        }
        prefix = self._locks[1] if self._scenario.kind == "half-ruled group" else f"{self._name}/"
        self._policy = f"policies?prefix={quote(prefix, safe='')}"
        await self._cluster.must("PUT", self._policy, body)

    async def seed(self) -> None:
        """Leave a checkpoint, as an earlier holder would."""
        _, token = await self._take(self._locks[0])
        self.history.rivals.pop()
        self.history.first_checkpoint = {"page": 0}
        body = {"checkpoint": self.history.first_checkpoint, "release": True}
        await self._cluster.must("PUT", f"{path_of(self._locks[0])}/{token}/checkpoint", body)

    async def inherit_group(self, *, is_first_extended: bool = False) -> None:
        """Leave both locks held as a group, as a dead process of the client's owner would."""
        body = {"resources": self._locks, "owner": self._options["owner"], "timeout": AMPLE_S}
        group = await self._cluster.must("POST", "locks", body)
        self._inherited_group = group["group"]
        self.history.inherited_s = dict.fromkeys(self._locks, AMPLE_S)
        if is_first_extended:  # its new token does not show the group
            path = f"{path_of(self._locks[0])}/{group['locks'][0]['token']}"
            await self._cluster.must("PUT", path, {"timeout": AMPLE_S + 1})

    async def release_inherited_group(self) -> None:
        """Let the dead process's release arrive late."""
        status, response = await self._cluster.call("DELETE", f"groups/{self._inherited_group}")
        if status not in {204, 404}:
            raise UndecidedError(f"the late release got {status}: {response.get('detail')}")

    async def precede(self) -> None:
        """Hold the last lock just before the client, which starts its gap."""
        await self._give_up([await self._take(self.history.resources[-1])])

    async def occupy(self, *, only_first: bool = False) -> None:
        """Fill every slot of the locks before the client requests them."""
        limit = self._options.get("limit")
        for resource in self.history.resources[: 1 if only_first else None]:
            for _ in range(limit or 1):
                self._occupied.append(await self._take(resource, {"limit": limit} if limit else {}))

    async def vacate(self) -> None:
        """Release the occupied locks once the client has had to wait for them."""
        exchanges, block = self.history.exchanges, self._block

        def has_waited() -> bool:
            mine = [one for one in exchanges if one.at >= block.began and one.body.get("wait")]
            return any(one.status or time.monotonic() > one.at + QUIET_S for one in mine)

        await self._until(lambda: block.ended or block.started or has_waited(), "a wait")
        await self._give_up(self._occupied)

    async def twin(self, *, shares_client: bool = False) -> None:
        """Have a second copy of the client wait for the locks, in the same driver.

        It replaces the plain rivals, which would queue before it.
        """
        if not self._block.started:
            raise UndecidedError(f"the twin has no rival: {self._block.message}")
        options = self._hold_options({"wait": AMPLE_S})
        self._fill_in_times(options)
        self._twin = f"p{secrets.token_hex(4)}"
        self._driver.listeners[self._twin] = self._observe_twin
        async with self._cluster.starting:
            twin = self.history.twin = Block(time.monotonic())
            self._send_open(self._twin, shares=self._program if shares_client else None)
            self._send("hold", self._twin, resources=self.history.resources, **given(options))
            if not shares_client:  # a client object may queue its own callers
                await self._until(lambda: self.history.acquires_of(twin) or twin.ended, "the twin")
        if await self._within(QUIET_S, lambda: self.history.grants_of(twin)):
            await self._until(lambda: twin.started or twin.ended, "the twin's work")

    async def twin_ended(self) -> None:
        """Let the twin's work succeed as soon as it starts."""
        twin = self.history.twin
        await self._until(lambda: twin.started or twin.ended, "the twin's turn")
        if twin.started:
            self._send("end", self._twin, fail=False, block=0)
        await self._until(lambda: twin.ended, "the twin's block to end")

    def _observe_twin(self, seen: dict[str, Any]) -> None:
        twin, at = self.history.twin, seen["at"]
        if seen["event"] == "started":
            twin.started = at
            for resource, fencing_token in self.history.grants_of(twin).items():
                self.history.rivals.append(Grant(resource, fencing_token, at, at))
        elif seen["event"] == "ended":
            twin.ended, twin.error, twin.message = at, seen["error"], seen.get("message", "")
        self._changed.set()

    async def cross(self) -> None:
        """Have a rival hold the second lock, and wait for the first."""
        rival = {"owner": f"rival-{self._name}"}
        self._occupied.append(await self._take(self._locks[1], rival))
        self._spawn(self._contend(self._locks[0], rival["owner"]))
        for _ in range(int(STEP_S_MAX / POLL_S)):
            if self._won or (await self._cluster.must("GET", path_of(self._locks[0]))).get(
                "waiters"
            ):
                return
            await asyncio.sleep(POLL_S)
        raise UndecidedError("the rival did not queue")

    async def neighbour(self) -> None:
        """Take the first lock as the owner of the client's delayed request, in its session."""
        if self._scenario.needs == "shared session":
            await self._until(lambda: self._session, "the session's id")
        request = next(one.body for one in self.history.exchanges if one.fault)
        same = {"owner": request["owner"], "session": self._session or None}
        grant, _ = await self._take(self._locks[0], same)
        grant.is_neighbour = True

    async def overtaken(self) -> None:
        """Wait until a rival has a lock of the client, and see what the client then believes."""
        self._start_rivals()
        if not self._contended:
            raise UndecidedError(f"nothing was granted: {self._block.message}")
        await self._until(lambda: self._won, "a rival's grant")
        if self._block.started and not self._is_paused:
            await self._sample()

    async def make_way(self) -> None:
        """Release the rivals' locks, for a client that has queued again."""
        await self._within(QUIET_S, lambda: self._block.started or self._block.ended)
        if not self._block.started:
            for task in self._contended.values():
                task.cancel()
            self._contended = {}
            await self._give_up(self._won)

    async def clear(self) -> None:
        """Wait for the block's end and the rivals' grants, then free the locks for the next
        block."""
        await self.ended()
        await self._until(lambda: len(self._won) >= len(self._contended), "the rivals' grants")
        self._contended = {}
        await self._give_up(self._won)

    async def open_session(self) -> None:
        """Open a session as a plain HTTP program does, which trusts every good keepalive."""
        body = {"owner": "rival", "ttl": self._lease_s}
        self._session = (await self._cluster.must("POST", "sessions", body))["id"]
        self._spawn(self._keep_session_alive())

    async def occupy_in_session(self) -> None:
        body = {"owner": "rival", "session": self._session, "timeout": None}
        self._occupied.append(await self._take(self._locks[0], body))

    async def occupy_until_snapshot(self) -> None:
        """Have another program hold the lock in the snapshot, and then let its lease run out."""
        body = {"owner": f"rival-{self._name}", "timeout": self._lease_s / 2}
        self._occupied.append(await self._take(self._locks[0], body))
        snapshot = self._spawn(self.snapshot())
        while not snapshot.done():
            await self._take(self._locks[0], body)  # unlike an extension, this keeps the token
            await asyncio.wait([snapshot], timeout=self._lease_s / 6)
        await snapshot

    async def extend_occupied(self) -> None:
        """Extend as a plain HTTP program does, which trusts a success even after its lease."""
        [(grant, token)], sent = self._occupied, time.monotonic()
        path, body = f"{path_of(grant.resource)}/{token}", {"timeout": self._lease_s}
        status, response = await self._cluster.call("PUT", path, body)
        if status == 200:
            grant.until = sent + response["timeout"]
        elif status != 404:
            raise UndecidedError(f"the extension got {status}: {response.get('detail')}")

    async def kept_alive(self) -> None:
        """Wait for a keepalive of the other program that began during the work."""
        enough = self._keepalives + 2
        await self._until(lambda: self._keepalives >= enough, "a keepalive")

    async def _keep_session_alive(self) -> None:
        while True:
            sent = time.monotonic()
            with contextlib.suppress(*proxy.BROKEN):
                status, response = await self._cluster.call("PUT", f"sessions/{self._session}")
                if status == 200:
                    for grant, _ in self._occupied:
                        grant.until = sent + response["remaining"]
                self._keepalives += 1
                self._changed.set()
            await asyncio.sleep(POLL_S)

    async def _take(self, resource: str, more: dict | None = None) -> tuple[Grant, str]:
        body = {"owner": f"rival-{secrets.token_hex(4)}", "timeout": AMPLE_S} | (more or {})
        sent = time.monotonic()
        response = await self._cluster.must("POST", path_of(resource), given(body))
        return self._record_grant(response, sent)

    def _start_rivals(self) -> None:
        # With reuse off, even the client's own owner name must be kept out.
        owner = "worker" if self._scenario.policy == "reuse" else None
        for resource in self.history.grants_of(self._block):
            if resource not in self._contended:
                contending = self._contend(resource, owner or f"rival-{secrets.token_hex(4)}")
                self._contended[resource] = self._spawn(contending)

    async def _contend(self, resource: str, owner: str) -> None:
        """Get the lock exclusively, as early as the node allows."""
        body = {"owner": owner, "timeout": AMPLE_S, "wait": AMPLE_S}
        while True:
            sent = time.monotonic()
            with contextlib.suppress(*proxy.BROKEN):
                status, response = await self._cluster.call("POST", path_of(resource), body)
                if status == 200:
                    self._won.append(self._record_grant(response, sent))
                    self._changed.set()
                    return
            await asyncio.sleep(POLL_S)

    # -- the driver

    @property
    def _block(self) -> Block:
        return self.history.blocks[-1]

    async def _open_program(self) -> None:
        self._driver = await self._start_driver()
        self._program, self._is_closed, self._pid = f"p{secrets.token_hex(4)}", False, 0
        self._driver.listeners[self._program] = self._observe
        self._send_open(self._program)
        await self._until(lambda: self._pid != 0, "the driver")

    def _send_open(self, program: str, shares: str | None = None) -> None:
        self._send(
            "open",
            program,
            endpoint=f"{self._scheme}://{self._proxy.address}",
            token=self._token,
            slice=self._scenario.slice_s,
            alone=self._scenario.needs_own_process,
            shares=shares,
        )

    async def _close_program(self) -> None:
        while self._companions:
            program, _ = self._companions.popitem()
            self._send("end", program, fail=True, block=0)
            self._send("close", program)
            del self._driver.listeners[program]
        if self._twin:
            self._send("close", self._twin)
            del self._driver.listeners[self._twin]
            self._twin = ""
        if self._program and self.history.blocks:
            await self.heal()
            if self._block.started and not self._block.finished:
                await self.end(fail=True)
            self._send("close")
            await self._within(QUIET_S, lambda: self._is_closed)
            del self._driver.listeners[self._program]
            self._program = ""

    def _send(self, verb: str, program: str = "", **fields: Any) -> None:
        self._driver.send(command(verb, program or self._program, **fields))

    def _observe(self, seen: dict[str, Any]) -> None:
        match seen["event"]:
            case "opened" | "spawned":
                self._pid = seen["pid"]
            case "session":
                self._session = seen["id"]
            case "warning":
                self.history.warnings.append(seen["message"])
            case "closed":
                self._is_closed = True
            case _:
                self._block.observe(seen)
        if seen["event"] == "started" and "twin" not in self._scenario.verbs:
            self._start_rivals()
        self._changed.set()

    def _has_stopped(self) -> bool:
        return bool(self._block.ended) or any(left == 0 for _, left in self._block.samples)

    async def _sample(self) -> None:
        """Wait for a sample from now on, unless the work is over or busy with a call."""
        block, now = self._block, time.monotonic()
        if not block.started or any(call.ended is None for call in block.calls):
            return
        self._send("sample")
        await self._until(
            lambda: block.ended or block.finished or block.samples[-1][0] > now, "a sample"
        )

    async def _read_final_state(self) -> None:
        history, call, began = self.history, self._cluster.call, time.monotonic()
        granted = (resource for one in history.exchanges for resource in one.grants)
        for resource in {*self._locks, *granted}:
            holders = (await self._cluster.must("GET", path_of(resource)))["holders"]
            history.holders[resource] = {one["fencingToken"] for one in holders}
            history.timeouts_s[resource] = max((one["timeout"] for one in holders), default=0)
            await self._read_labels(resource)
            if any(block.schedule for block in history.blocks):
                status, job = await call("GET", path_of(resource, "jobs"))
                if status == 200:
                    history.jobs[resource] = job["state"]
                    if job["overrun"]:
                        history.overruns.add(resource)
                elif status != 404:
                    raise UndecidedError(f"the job could not be read: {job.get('detail')}")
        history.holders_read = (began, time.monotonic())
        history.checkpoint = await self._read_checkpoint(self._locks[0])

    def _spawn(self, work: Coroutine) -> asyncio.Task:
        self._tasks.append(asyncio.create_task(work))
        return self._tasks[-1]
