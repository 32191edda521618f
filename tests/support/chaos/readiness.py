"""Probes the nodes' readiness and roles during a round, and judges how they met a slow node."""

import asyncio
import itertools
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Self

import aiohttp

UNREADY_S_MAX = 5.0
READY_AGAIN_S_MAX = 10.0
HANDOVER_S_MAX = 10.0
PROBE_INTERVAL_S = 0.2
PROBE_TIMEOUT_S = 1.0

LEADER, FOLLOWER, SILENT = "leader", "not_leader", "silent"
STEPPED_ASIDE, FULL = "draining", "overloaded"
READY = {LEADER, FOLLOWER}


@dataclass(frozen=True)
class Probe:
    """One response to ``/_ready?role=leader``."""

    at: float
    node: str
    state: str
    """``LEADER`` for 200, ``SILENT`` without a response, and otherwise the problem's code."""


class ReadinessWatch:
    """Probes every node on a new connection each time, as a balancer does."""

    def __init__(self, urls: dict[str, str]) -> None:
        """Prepare to probe these nodes (name -> URL)."""
        self.probes: list[Probe] = []
        self._urls = urls

    async def __aenter__(self) -> Self:
        self._session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(force_close=True),
            timeout=aiohttp.ClientTimeout(total=PROBE_TIMEOUT_S),
        )
        self._tasks = [asyncio.create_task(self._watch_node(name)) for name in self._urls]
        return self

    async def __aexit__(self, *_error: object) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.wait(self._tasks)
        await self._session.close()

    def has_stayed_ready(self, name: str, for_s: float) -> bool:
        """Whether the node's latest probes have all found it ready, for at least ``for_s``."""
        own = [probe for probe in self.probes if probe.node == name]
        ready_at = _time_until_lasting(own, lambda probe: probe.state in READY, since=0)
        return ready_at is not None and own[-1].at - ready_at >= for_s

    async def _watch_node(self, name: str) -> None:
        while True:
            try:
                async with self._session.get(f"{self._urls[name]}/_ready?role=leader") as response:
                    state = LEADER if response.status == 200 else (await response.json())["code"]
            except (aiohttp.ClientError, TimeoutError):
                state = SILENT
            self.probes.append(Probe(time.monotonic(), name, state))
            await asyncio.sleep(PROBE_INTERVAL_S)


@dataclass
class Expected:
    """How the nodes must react to a fault."""

    unready: str | None = None
    """The follower that must become unready, and stay so until the repair."""
    hands_over: str | None = None
    """The leader whose place another node must take."""
    ready_again: str | None = None
    """The node that must be ready soon after the repair."""
    no_change: bool = False
    """Whether no node may step aside, and the leader must stay."""
    never_full: bool = False
    """Whether no probe may be refused for lack of room."""


class Reaction:
    """What the probes of one round show about a fault between ``since`` and ``healed_at``."""

    def __init__(self, probes: Sequence[Probe], since: float, healed_at: float) -> None:
        """Take the probes in the order of their responses."""
        self._probes, self._since, self._healed_at = probes, since, healed_at
        self._during = [probe for probe in probes if since <= probe.at < healed_at]

    def measure(self, expected: Expected) -> dict[str, float | None]:
        """Return the seconds that each expected reaction took; None if it never came."""
        times = {}
        if expected.unready:
            times["unready"] = self._time_to_unready(expected.unready)
        if expected.hands_over:
            times["handover"] = self._time_to_handover(expected.hands_over)
        if expected.ready_again:
            times["ready again"] = self._time_to_ready(expected.ready_again)
        return times

    def find_delays(self, expected: Expected) -> Iterator[str]:
        """Yield each reaction that came late or never."""
        bounds_s = {
            "unready": UNREADY_S_MAX,
            "handover": HANDOVER_S_MAX,
            "ready again": READY_AGAIN_S_MAX,
        }
        for what, took_s in self.measure(expected).items():
            if took_s is None or took_s > bounds_s[what]:
                yield f"{format_reaction(what, took_s)} (bound {bounds_s[what]:g} s)"
        refused = [probe.node for probe in self._during if probe.state == FULL]
        if expected.never_full and refused:
            yield f"{len(refused)} probes of /_ready found no room at {sorted(set(refused))}"

    def find_harm(self, expected: Expected, node_count: int) -> Iterator[str]:
        """Yield the first time that too many nodes stepped aside, and a leader that moved."""
        aside_max = 0 if expected.no_change else node_count // 2
        states: dict[str, str] = {}
        for probe in self._probes:
            states[probe.node] = probe.state
            aside = sorted(name for name, state in states.items() if state == STEPPED_ASIDE)
            if len(aside) > aside_max:
                yield f"{', '.join(aside)} stepped aside after {probe.at - self._since:.1f} s"
                break
        leaders = sorted({probe.node for probe in self._probes if probe.state == LEADER})
        if expected.no_change and len(leaders) > 1:
            yield f"leadership moved between {' and '.join(leaders)}"

    def list_changes(self) -> list[str]:
        """Return each change of a node's state, with the seconds since the fault."""
        states: dict[str, str] = {}
        changes = []
        for probe in self._probes:
            if states.get(probe.node) != probe.state:
                changes.append(f"{probe.at - self._since:.1f} {probe.node} {probe.state}")
            states[probe.node] = probe.state
        return changes

    def _time_to_unready(self, name: str) -> float | None:
        own = [probe for probe in self._during if probe.node == name]
        return _time_until_lasting(own, lambda probe: probe.state not in READY, self._since)

    def _time_to_handover(self, name: str) -> float | None:
        leaders = [probe for probe in self._during if probe.state == LEADER]
        return _time_until_lasting(leaders, lambda probe: probe.node != name, self._since)

    def _time_to_ready(self, name: str) -> float | None:
        own = [probe for probe in self._probes if probe.node == name and probe.at > self._healed_at]
        return _time_until_lasting(own, lambda probe: probe.state in READY, self._healed_at)


def _time_until_lasting(
    probes: Sequence[Probe], condition: Callable[[Probe], bool], since: float
) -> float | None:
    """Return the time to the probe from which all meet the condition; None if the last doesn't."""
    lasting = list(itertools.takewhile(condition, reversed(probes)))
    return lasting[-1].at - since if lasting else None


def format_reaction(what: str, took_s: float | None) -> str:
    return f"{what} never" if took_s is None else f"{what} after {took_s:.1f} s"
