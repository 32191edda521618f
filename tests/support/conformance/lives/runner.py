"""Plays lives side by side on one node, and has the oracle judge each."""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

from tests.support.conformance import proxy
from tests.support.conformance.clients import Client, Driver, build_drivers
from tests.support.conformance.clusters import (
    ScenarioCluster,
    UndecidedError,
    running_cluster,
    stranded_node,
)
from tests.support.conformance.lives import oracle, promises
from tests.support.conformance.lives.history import LifeHistory
from tests.support.conformance.lives.styles import Style
from tests.support.conformance.lives.trials import LifeWithTrials
from tests.support.conformance.oracle import Violation
from tests.support.conformance.runner import UNDECIDED
from tests.support.storage.postgres import reachable_directory
from tests.support.tree import ROOT

LIVES_AT_ONCE = 40


@dataclass
class Result:
    seed: int
    client: Client
    tree: Path
    history: LifeHistory | None = None
    violations: list[Violation] = field(default_factory=list)

    @property
    def style(self) -> Style:
        style = Style.draw(Random(self.seed))
        return style.busy() if self.client.batches and self.seed % 2 else style

    @property
    def command(self) -> str:
        tree = "" if self.tree == ROOT else f" TREE={self.tree}"
        return f'make test-lives SEED={self.seed} SEEDS=1 CLIENT="{self.client.name}"{tree}'

    def count(self) -> Counter[str]:
        """Count what has happened, to show that the life was not empty."""
        history = self.history
        counts = history.counts + Counter(lives=1)
        for one in history.exchanges:
            counts["grants"] += bool(one.grants)
            counts["grants that were repeated"] += bool(one.grants and one.response.get("repeated"))
            counts[f"struck: {one.fault}"] += bool(one.fault)
        for batch in history.batches():
            counts.update({f"batches of {one.phase}s" for one in batch})
            counts[f"batches struck: {batch[0].fault}"] += bool(batch[0].fault)
        for block in history.blocks:
            stage = "worked" if block.started else "refused"
            counts[f"{stage}: {block.error or 'no error' if block.ended else 'no end'}"] += 1
            counts["saves acknowledged"] += sum(
                one.phase == "save" and one.is_acknowledged for one in block.calls
            )
        counts["losses that slowness explains"] = sum(
            promises.was_slowed_down(history, block) for block in promises.healthy_losers(history)
        )
        counts["labels done"] = len(history.labels_done)
        return +counts

    def describe(self, *, with_history: bool = True) -> str:
        lines = [str(self.style), *self.history.timeline()] if with_history else []
        name = f"seed {self.seed} | {self.client.name}"
        lines += [f"{name} | {rule}: {detail}" for rule, detail in self.violations]
        return "\n".join([*lines, f"to repeat it: {self.command}"])


def run(
    lives: Iterable[tuple[int, Client]],
    tree: Path = ROOT,
    on_result: Callable[[Result], object] = lambda _: None,
) -> list[Result]:
    """Play each seed with its client, with the nodes and clients of ``tree``."""
    results = [Result(seed, client, tree) for seed, client in lives]
    with reachable_directory() as directory:
        build_drivers((one.client for one in results), tree, directory)
        asyncio.run(_play_all(results, tree, directory, on_result))
    return results


async def _play_all(
    results: list[Result], tree: Path, directory: Path, on_result: Callable[[Result], object]
) -> None:
    waiting = iter(results)

    async def play_some() -> None:
        for result in waiting:
            await _play(result, result.style.variables, directory, cluster, stranded)
            if [one.rule for one in result.violations] == [UNDECIDED]:
                # On a busy machine, a client with short time limits may never get a response.
                await _play(result, {}, directory, cluster, stranded)
                result.history.counts["second attempts"] += 1
            on_result(result)

    async with (
        running_cluster("shared", directory, tree, len(results), 0) as cluster,
        stranded_node(directory, tree) as stranded,
        asyncio.TaskGroup() as tasks,
    ):
        for _ in range(LIVES_AT_ONCE):
            tasks.create_task(play_some())


async def _play(
    result: Result,
    variables: dict[str, str],
    directory: Path,
    cluster: ScenarioCluster,
    stranded: int,
) -> None:
    undecided = []
    driver = await Driver.start(result.client, result.tree, directory, variables)
    life = LifeWithTrials(result.seed, result.client, result.style, driver, cluster, stranded)
    try:
        await life.play()
    except (UndecidedError, *proxy.BROKEN) as error:
        undecided = [Violation(UNDECIDED, str(error).strip() or repr(error))]
    finally:
        await driver.stop()
    result.history = life.history
    result.history.warnings += driver.stderr
    result.violations = oracle.judge(life.history, is_complete=not undecided) + undecided
