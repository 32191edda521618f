"""Plays a user's timeline: the machines start the job, and an observer reads its state."""

import asyncio
import random
from math import inf
from typing import Any, NamedTuple
from urllib.parse import urlencode

from tests.support.scheduled_year.cluster import TIMEOUT_S, Metrics, ReplicaPair
from tests.support.scheduled_year.oracle import Oracle, problems_of
from tests.support.scheduled_year.timeline import Start, Timeline, moment
from tests.support.scheduled_year.users import DAY_S, FUTURE_RUN, User

WAIT_INTERVALS = 4
"""A start waits for this many of its schedule's intervals."""

CLOCK_LAG_S = 11
"""How long a follower may take to notice a step of the leader's clock."""


class Look(NamedTuple):
    """A job's problems, which the oracle has accepted, and the nodes' metrics at that time."""

    at_s: float
    problems: frozenset[str]
    metrics: Metrics
    is_correct: bool


class UserYear:
    """One seeded history of a user, on a cluster of its own, so that no other job hides a gap."""

    def __init__(
        self, user: User, seed: int, length_s: float = 0, metrics: set[str] | None = None
    ) -> None:
        """Plan at least ``length_s``, and each mistake once; record ``metrics`` at each look."""
        self._chance = random.Random(f"{user.name} {seed}")
        self.timeline = Timeline(user, self._chance, length_s)
        self.oracle = Oracle(self.timeline)
        self.looks: list[Look] = []
        self._metrics = metrics
        self._loop = asyncio.get_running_loop()
        self._offset_s = self.timeline.begin_s - 60 - self._loop.time()
        self._cluster = ReplicaPair()
        self._set_clocks()
        self._waiting: list[Start] = []
        self._events = 0

    async def play(self) -> None:
        """Play the history, and raise ``ViolationError`` at the first broken promise."""
        try:
            async with asyncio.TaskGroup() as self._tasks:
                for part in (self._schedulers, self._operator, self._observer, self._restarts):
                    self._tasks.create_task(part())
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None
        self.oracle.seen["mistakes"] = len(self.timeline.episodes)
        self.oracle.seen["days"] = round((self.timeline.end_s - self.timeline.begin_s) / DAY_S)

    @property
    def _now_s(self) -> float:
        return self._loop.time() + self._offset_s

    async def _sleep_until(self, at_s: float) -> None:
        await asyncio.sleep(max(0, at_s - self._now_s))

    async def _send(self, method: str, path: str, body: Any = None, **headers: str) -> Any:
        return await self._chance.choice(self._cluster.apis).send(method, path, body, **headers)

    # The machines

    async def _schedulers(self) -> None:
        for start in self.timeline.starts:
            await self._sleep_until(start.at_s)
            self._tasks.create_task(self._start(start))

    async def _start(self, start: Start) -> None:
        setup, user = start.setup, self.timeline.user
        is_explicit = start.kind == "explicit"
        started_s = start.at_s - start.late_s if is_explicit else start.at_s + setup.clock_s
        request = {
            "owner": start.machine,
            "timeout": TIMEOUT_S,
            "schedule": setup.schedule.expression,
            "timeZone": user.machines[start.machine],
            "startedAt": moment(started_s).isoformat(),
            **({"grace": setup.grace_s} if setup.grace_s else {}),
            **({"skipOverdue": True} if setup.skips_overdue else {}),
        }
        headers = {"Gorilla_Start": "explicit"} if is_explicit else {}
        until_s = start.at_s + WAIT_INTERVALS * user.interval_s
        while True:
            self._waiting.append(start)
            wait = {"wait": max(1, round(until_s - self._now_s))}
            response = await self._send("POST", "locks/job", request | wait, **headers)
            self._waiting.remove(start)
            if response.get("status") == 503:
                await asyncio.sleep(0.001)
            elif response.get("code") != "wait_timeout" or self._now_s > until_s - 1:
                break
        self.oracle.on_response(self._now_s, start, response, self._waiting)
        if response.get("code") != "already_done" or "scheduleWarning" in response:
            self._events += 1
            self._tasks.create_task(self._look_soon())
        if "token" in response:
            await self._run(start, response["token"])

    async def _run(self, start: Start, token: str) -> None:
        setup, failures = self.timeline.setup_at(self._now_s), self.timeline.failures
        is_success = setup.fate == "succeeds" and not failures.get(start.due.at_s)
        if failures.get(start.due.at_s):
            failures[start.due.at_s] -= 1
        if setup.fate == "hangs":  # until the repair kills it
            await self._sleep_until(self.timeline.episode_at(self._now_s).repair_s + 0.1)
        else:
            await asyncio.sleep(self._chance.uniform(*setup.run_s))
        self.oracle.on_run_end(self._now_s, is_success=is_success)
        self._events += 1
        path = f"locks/job/{token}?exitCode={int(not is_success)}"
        assert await self._send("DELETE", path) is None
        await self._look_soon()

    # The cluster's operator

    def _set_clocks(self) -> None:
        setup = self.timeline.setup_at(self._now_s + 0.001)
        errors_s = (setup.leader_clock_s, setup.follower_clock_s)
        for api, error_s in zip(self._cluster.apis, errors_s, strict=True):
            api.set_time(moment(self._now_s + error_s).isoformat())

    async def _operator(self) -> None:
        for episode in self.timeline.episodes:
            for at_s in sorted({episode.begin_s, episode.reported_s, episode.repair_s}):
                await self._sleep_until(at_s)
                self._set_clocks()
            if episode.mistake.lasting == FUTURE_RUN and episode.mistake.afterwards:
                await self._forget_future_runs()
            await self._sleep_until(episode.over_s)
            self.oracle.judge_runs(self._now_s, await self._send("GET", "jobs/job"))

    async def _forget_future_runs(self) -> None:
        while label := (await self._send("GET", "jobs/job")).get(FUTURE_RUN):
            assert await self._send("DELETE", f"runs/job?{urlencode({'label': label})}") is None

    async def _restarts(self) -> None:
        timeline = self.timeline
        count = len(timeline.episodes) // 2 + 1
        for at_s in sorted(
            self._chance.uniform(timeline.begin_s, timeline.end_s) for _ in range(count)
        ):
            await self._sleep_until(at_s)
            await self._cluster.restart()
            self.oracle.seen["restarts"] += 1

    # The observer

    async def _observer(self) -> None:
        """Look around each deadline and at random times; each start and end causes a look too."""
        timeline = self.timeline
        times: dict[float, float] = {}
        """When to look, unless this due time or a later one has succeeded."""
        for due in timeline.dues:
            for at_s in due[:2]:
                times[at_s + due.grace_s - 0.7] = due.at_s
                if timeline.episode_at(at_s):
                    times[at_s + 0.7] = due.at_s
                times[at_s + due.grace_s + 0.7] = inf
            if self._chance.random() < 0.2:
                times[due.at_s + self._chance.uniform(0, min(due.interval_s, 30 * DAY_S))] = inf
        for one in timeline.episodes:
            for at_s in (one.reported_s, one.repair_s, one.over_s):
                times |= {at_s - 0.7: inf, at_s + CLOCK_LAG_S + 1: inf}
        for at_s in sorted(at_s for at_s in times if at_s < timeline.end_s):
            await self._sleep_until(at_s)
            if self.oracle.done_s < times[at_s]:
                await self._look()

    async def _look_soon(self) -> None:
        await asyncio.sleep(0.25)
        await self._look()

    async def _look(self) -> None:
        if not self._events or self._now_s >= self.timeline.end_s:
            return
        clocks = {self.timeline.setup_at(self._now_s - x).leader_clock_s for x in (0, CLOCK_LAG_S)}
        if len(clocks) > 1:
            return
        # Until the leader's next entry, the follower does not know of the leader's wrong clock.
        events, apis = self._events, self._cluster.apis
        readers = apis if any(clocks) else [self._chance.choice(apis)]
        jobs = [(await api.list())["jobs"][0] for api in readers]
        metrics = await self._cluster.scrape(self._metrics) if self._metrics else {}
        if events != self._events:  # a read takes milliseconds; the event causes another look
            return
        for job in jobs:
            self.oracle.judge_job(self._now_s, job)
        problems = frozenset().union(*map(problems_of, jobs))
        is_correct = self.timeline.episode_at(self._now_s) is None
        self.looks.append(Look(self._now_s, problems, metrics, is_correct))
