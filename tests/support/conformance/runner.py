"""Runs cells of the table side by side, and has the oracle judge each."""

import asyncio
import contextlib
import ssl
import time
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path

from tests.support.conformance import oracle, proxy
from tests.support.conformance.cell import Cell
from tests.support.conformance.clients import Client, Driver, build_drivers
from tests.support.conformance.clusters import (
    ScenarioCluster,
    UndecidedError,
    running_cluster,
    stranded_node,
)
from tests.support.conformance.history import History
from tests.support.conformance.oracle import Violation
from tests.support.conformance.table import LONG_S, TABLE, Scenario
from tests.support.security.certificates import Certificates
from tests.support.storage.postgres import reachable_directory
from tests.support.tree import ROOT

CELLS_AT_ONCE = 100
SECOND_SCALE = 3
"""How much longer the leases of a second attempt are."""
UNDECIDED = "undecided"


@dataclass
class Result:
    scenario: Scenario
    client: Client
    violations: list[Violation] = field(default_factory=list)
    history: History | None = None
    seconds: float = 0
    first_attempt: list[Violation] = field(default_factory=list)
    """Why it was played again, with longer leases."""

    @property
    def not_applicable(self) -> str | None:
        return self.client.reason_to_skip(self.scenario)

    @property
    def may_be_slowness(self) -> bool:
        """Whether it failed, but broke no safety rule."""
        return bool(self.violations) and not any(v.rule in oracle.SAFETY for v in self.violations)


def is_in_subset(scenario: Scenario, client: Client) -> bool:
    """Return whether ``make ci`` plays a cell."""
    if not scenario.is_in_subset:
        return False
    turn = [row for row in TABLE if row.is_in_subset].index(scenario) % 2
    return client.turn in (None, turn) or scenario.depends_on_scheduling


def run(
    cells: Iterable[tuple[Scenario, Client]], tree: Path = ROOT, *, repeats: bool = True
) -> list[Result]:
    """Play the cells with the nodes and clients of ``tree``."""
    results = [Result(scenario, client) for scenario, client in cells]
    _play([one for one in results if not one.not_applicable], tree, 1)
    again = [one for one in results if one.may_be_slowness and repeats]
    for result in again:
        result.first_attempt = result.violations
    _play(again, tree, SECOND_SCALE)
    return results


def _play(results: list[Result], tree: Path, scale: float) -> None:
    if results:
        with reachable_directory() as directory:
            build_drivers((one.client for one in results), tree, directory)
            asyncio.run(Round(directory, tree, scale).play(results))


class Round:
    def __init__(self, directory: Path, tree: Path, scale: float) -> None:
        self._directory, self._tree, self._scale = directory, tree, scale
        self._drivers: dict[str, Driver] = {}
        self._stranded: asyncio.Task[int] | None = None
        self._room = asyncio.Semaphore(CELLS_AT_ONCE)
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._tls.load_cert_chain(*Certificates(directory / "tls").issue("proxy"))

    async def play(self, results: list[Result]) -> None:
        by_cluster = defaultdict(list)
        for result in results:
            by_cluster[result.scenario.cluster].append(result)
        async with contextlib.AsyncExitStack() as stack, asyncio.TaskGroup() as tasks:
            for client in {one.client.name: one.client for one in results}.values():
                driver = await Driver.start(client, self._tree, self._directory)
                self._drivers[client.name] = driver
                stack.push_async_callback(driver.stop)
            if any(one.scenario.needs_stranded_node for one in results):
                stranded = stranded_node(self._directory, self._tree)
                self._stranded = tasks.create_task(stack.enter_async_context(stranded))
            for purpose, some in by_cluster.items():
                tasks.create_task(self._play_on(purpose, some))

    async def _play_on(self, purpose: str, results: list[Result]) -> None:
        lease_s = LONG_S * self._scale
        running = running_cluster(purpose, self._directory, self._tree, len(results), lease_s)
        async with running as cluster, asyncio.TaskGroup() as tasks:
            stranded = await self._stranded if self._stranded and purpose == "shared" else 0
            for result in sorted(results, key=lambda one: not one.scenario.is_slow):
                tasks.create_task(self._play_cell(result, cluster, stranded))

    async def _play_cell(self, result: Result, cluster: ScenarioCluster, stranded: int) -> None:
        scenario, client, own = result.scenario, result.client, []

        async def start_driver() -> Driver:
            if client.isolates or not scenario.needs_own_process:
                return self._drivers[client.name]
            own.append(await Driver.start(client, self._tree, self._directory))
            return own[-1]

        # The scenarios of a cluster that fails as a whole must all be there when it does.
        async with self._room if scenario.cluster == "shared" else contextlib.nullcontext():
            cell = Cell(scenario, cluster, start_driver, stranded, self._tls, self._scale)
            began, undecided = time.monotonic(), []
            try:
                await cell.play()
            except (UndecidedError, *proxy.BROKEN) as error:
                undecided = [Violation(UNDECIDED, str(error).strip() or repr(error))]
            finally:
                for driver in own:
                    await driver.stop()
                    cell.history.warnings += driver.stderr
        shared = self._drivers[client.name].stderr
        cell.history.warnings += [line for line in shared if cell.history.resources[0] in line]
        result.history, result.seconds = cell.history, time.monotonic() - began
        expected = () if undecided else scenario.expects
        result.violations = oracle.judge(cell.history, expected) + undecided
