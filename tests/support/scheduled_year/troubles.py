"""The troubles of a site's jobs and machines, and the rounds in which they come together."""

import asyncio
import random
from collections.abc import Awaitable, Callable
from itertools import cycle
from math import inf
from typing import NamedTuple

from tests.support.scheduled_year.facts import Line
from tests.support.scheduled_year.reader import SETTLE_S, Reader
from tests.support.scheduled_year.site import Pace, SimulatedSite
from tests.support.scheduled_year.users import DAY_S, HOUR_S

PACES = {"frequent": Pace(600, 1_800, 1_700), "nightly": Pace(DAY_S // 2, DAY_S, 7 * HOUR_S)}

_CHANGING = ["fails", "succeeds"] * 3
JOB_TROUBLES = {
    "fails": ["fails"] * 3,
    "is taken over": ["fails once"] * 2,
    "keeps changing": _CHANGING,
    "changes, and then fails": [*_CHANGING[:4], *["fails"] * 8],
    "changes, and then is not started": [*_CHANGING[:3], *["is not started"] * 2],
    "hangs": ["hangs"],
    "fails, and then hangs": ["fails", "hangs"],
    "dies": ["dies"],
    "hangs, and then dies": ["hangs, and then dies"],
    "is stopped": ["is stopped"],
    "is forced": ["is forced"],
    "is not started": ["is not started"] * 2,
    "is blocked": ["is blocked"],
}
"""The fates of consecutive due times."""


async def _wait(site: SimulatedSite, periods: float) -> None:
    await asyncio.sleep(site.chance.uniform(periods, periods + 1) * site.pace.period_s)


async def _remove_machine(site: SimulatedSite, machine: str, *, is_dismissal: bool = False) -> None:
    for line in site.lines[:2]:
        await site.remove(line, machine, is_dismissal=is_dismissal)


async def _replace_machine(site: SimulatedSite, old: str) -> None:
    site.machines.remove(old)
    site.machines.append(f"web-{next(site.numbers)}")
    for line in site.lines[:2]:
        await site.install(line, site.machines[-1])


async def _end(site: SimulatedSite, line: Line) -> None:
    for machine in site.machines:
        await site.remove(line, machine)
    line.ended_s = site.now_s


async def is_off_for_a_while(site: SimulatedSite) -> None:
    site.switch_off(site.chance.choice(site.machines), 7 * site.pace.period_s)
    await _wait(site, 7)


async def two_go_one_after_the_other(site: SimulatedSite) -> None:
    for machine, periods in zip(site.chance.sample(site.machines, 2), (9, 5), strict=True):
        site.switch_off(machine, periods * site.pace.period_s)
        await _wait(site, 4)


async def leaves(site: SimulatedSite) -> None:
    await _remove_machine(site, machine := site.chance.choice(site.machines))
    await _wait(site, 4)
    await _replace_machine(site, machine)


async def is_dismissed(site: SimulatedSite) -> None:
    site.switch_off(machine := site.chance.choice(site.machines))
    await _wait(site, 4)
    await _remove_machine(site, machine, is_dismissal=True)
    await _wait(site, 1)
    await _replace_machine(site, machine)


async def goes_silently(site: SimulatedSite) -> None:
    """At the nightly pace, the warning expires before a new machine comes."""
    site.switch_off(machine := site.chance.choice(site.machines))
    await _wait(site, 17)
    await _replace_machine(site, machine)


async def has_two_users(site: SimulatedSite) -> None:
    site.lines[0].second_user_on = site.chance.choice(site.machines)
    await _wait(site, 3)
    site.lines[0].second_user_on = ""


def _plan_two_lines(site: SimulatedSite) -> list[Line]:
    job, period_s = f"job-{next(site.numbers)}", site.pace.period_s
    return [Line(job, period_s, period_s * tenths // 10) for tenths in (2, 6)]


async def registers_a_dead_line(site: SimulatedSite) -> None:
    live, dead = site.chance.sample(_plan_two_lines(site), 2)
    for machine in site.machines:
        await site.install(live, machine)
        await site.register(dead, machine)
    await _wait(site, 3)
    await _end(site, dead)
    await _end(site, live)


async def edits_a_schedule(site: SimulatedSite) -> None:
    old, new = _plan_two_lines(site)
    for machine in site.machines:
        await site.install(old, machine)
    for machine in site.machines:
        await _wait(site, 1)
        old.machines.remove(machine)
        old.edited_s = min(old.edited_s, site.now_s)
        await site.install(new, machine)
    await _wait(site, 2)
    await _end(site, old)
    await _wait(site, 1)
    await _end(site, new)


SITE_TROUBLES: list[Callable[[SimulatedSite], Awaitable[None]]] = [
    is_off_for_a_while,
    two_go_one_after_the_other,
    leaves,
    is_dismissed,
    goes_silently,
    has_two_users,
    registers_a_dead_line,
    edits_a_schedule,
]


class Round(NamedTuple):
    """Troubles that come at about the same time; ``mute`` are periods without a delivery."""

    often: str = ""
    rare: str = ""
    site: Callable[[SimulatedSite], Awaitable[None]] | None = None
    mute: int = 0


def plan_rounds(seed: int) -> list[Round]:
    """Give each job each trouble once, beside a trouble of the site."""
    chance, count = random.Random(seed), len(JOB_TROUBLES)
    often, rare = (chance.sample(list(JOB_TROUBLES), count) for _ in range(2))
    of_site = cycle(chance.sample(SITE_TROUBLES, len(SITE_TROUBLES)))
    mutes = cycle((0, 0, 5))
    return [Round(*both, next(of_site), next(mutes)) for both in zip(often, rare, strict=True)]


async def play_rounds(pace: Pace, seed: int, rounds: list[Round]) -> Reader:
    """Return the reader of all messages; raise ``ViolationError`` at the first broken promise."""
    site = SimulatedSite(pace, random.Random(seed))
    try:
        async with site.tasks:
            for line in (Line("often", pace.period_s, 0), Line("rare", pace.rare_period_s, 240, 1)):
                for machine in site.machines:
                    await site.install(line, machine)
            site.keep_running(site.notify())
            await asyncio.sleep(3 * pace.rare_period_s)
            for one in rounds:
                await _play_round(site, one)
            site.close()
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None
    return site.reader


async def _play_round(site: SimulatedSite, planned: Round) -> None:
    lasting = site.lines[:2]
    for line, name in zip(lasting, planned[:2], strict=True):
        line.fates = ["succeeds"] * site.chance.randrange(3) + JOB_TROUBLES.get(name, [])
    async with asyncio.TaskGroup() as both:
        both.create_task(_mute_notifier(site, planned.mute))
        if planned.site:
            await planned.site(site)
            site.reader.seen[planned.site.__name__] += 1
    while any(x.fates or any(run.ended_s == inf for run in x.list_runs()) for x in lasting):
        await _wait(site, 0)
    await asyncio.sleep(max(SETTLE_S, 3 * site.pace.rare_period_s))


async def _mute_notifier(site: SimulatedSite, periods: int) -> None:
    if periods:
        await _wait(site, site.chance.randrange(4))
        site.can_deliver = False
        await _wait(site, periods)
        site.can_deliver = True
