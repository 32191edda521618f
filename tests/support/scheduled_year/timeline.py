"""The plan of one user's year: its mistakes and repairs, its due times, and its real starts.

Times are true seconds since ``BEGIN``. They come from the tests' own cron, never from a node.
"""

import random
from bisect import bisect_right
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from itertools import count, pairwise
from typing import Any, NamedTuple

from tests.support.cron import Line, starts
from tests.support.scheduled_year.users import DAY_S, HOUR_S, OFF_SCHEDULE, Mistake, Setup, User

BEGIN = datetime(2027, 1, 1, 12, tzinfo=UTC)
SUMMER_TIME_CHANGES = (datetime(2027, 3, 28, tzinfo=UTC), datetime(2027, 10, 31, tzinfo=UTC))
EARLY_S = 30
"""How early a start may be for its due time."""

_INTERVALS_MIN = 60
"""The shortest history of a user without mistakes."""

_RELAPSE_S = 8 * DAY_S
"""A timer that is wrong again within this time looks like one that is wrong every other week."""

_BOOT_PAUSE_S = 3 * DAY_S
"""Machines that reboot every few hours would look like a timer."""


def moment(at_s: float) -> datetime:
    return BEGIN + timedelta(seconds=at_s)


class Episode(NamedTuple):
    mistake: Mistake
    begin_s: float
    repair_s: float

    @property
    def reported_s(self) -> float:
        return self.begin_s + self.mistake.within_s

    @property
    def over_s(self) -> float:
        return self.repair_s + self.mistake.ends_within_s


class Due(NamedTuple):
    """A due time of the stated schedule; machines in several zones reach it one after another."""

    at_s: float
    last_zone_s: float
    grace_s: float
    interval_s: float


class Start(NamedTuple):
    at_s: float
    machine: str
    kind: str
    setup: Setup
    work: Any
    """What the scheduler meant to have done; equal for machines that stand in for each other."""
    due: Due
    late_s: float
    """How long after its due time, in its own zone, the start really was."""


class Timeline:
    """Makes each of a user's mistakes in turn, for at least ``length_s``.

    Between them, the user is correct, and has the bad luck that correct users have.
    """

    def __init__(self, user: User, chance: random.Random, length_s: float) -> None:
        self.user, self._chance = user, chance
        change_s = (chance.choice(SUMMER_TIME_CHANGES) - BEGIN).total_seconds()
        self.begin_s = change_s - chance.uniform(0, 10) * min(user.interval_s, DAY_S)
        self.episodes: list[Episode] = []
        self.end_s = self._plan_episodes(self.begin_s + length_s)
        margin_s = 4 * user.interval_s
        self._span = (self.begin_s - margin_s, self.end_s + margin_s)
        self._ticks: dict[tuple[Line, str], list[tuple[float, Any]]] = {}
        self._dues: dict[tuple[Line, Any], Due] = {}
        edges = {x for one in self.episodes for x in (one.begin_s, one.reported_s, one.repair_s)}
        self.changes_s = sorted({self.begin_s, *edges, self.end_s + margin_s / 2})
        """The times at which a setup may change."""
        self.dues = sorted(set(self._list_dues()))
        self.failures: dict[float, int] = {}
        """How many runs of a due time fail by bad luck."""
        self._downtimes: dict[str, list[tuple[float, float]]] = {x: [] for x in user.machines}
        planned = [*self._plan_bad_luck()]
        planned += [start for machine in user.machines for start in self._plan_starts(machine)]
        self.starts = sorted((x for x in planned if x.at_s < self.end_s), key=lambda x: x.at_s)

    def episode_at(self, at_s: float) -> Episode | None:
        return next((one for one in self.episodes if one.begin_s <= at_s < one.over_s), None)

    def setup_at(self, at_s: float, machine: str = "anna") -> Setup:
        episode = self.episode_at(at_s)
        if (
            not episode
            or at_s >= episode.repair_s
            or episode.mistake.machine not in {None, machine}
        ):
            return self.user.setup
        afterwards = episode.mistake.afterwards if at_s >= episode.reported_s else None
        return self.user.setup._replace(**afterwards or episode.mistake.changes)

    def due_after(self, at_s: float) -> Due:
        return self.dues[bisect_right(self.dues, at_s, key=lambda one: one.at_s)]

    def _plan_episodes(self, until_s: float) -> float:
        chance, interval_s = self._chance, self.user.interval_s
        at_s = self.begin_s + chance.uniform(6, 8) * interval_s
        while self.user.mistakes and not (self.episodes and at_s > until_s):
            for mistake in chance.sample(self.user.mistakes, len(self.user.mistakes)):
                lasts_s = chance.uniform(2, 4) * max(interval_s, mistake.within_s / 3)
                self.episodes.append(Episode(mistake, at_s, at_s + mistake.within_s + lasts_s))
                at_s = self.episodes[-1].over_s + chance.uniform(4, 7) * interval_s
                if mistake.lasting == OFF_SCHEDULE and interval_s == DAY_S:
                    at_s = max(at_s, self.episodes[-1].repair_s + _RELAPSE_S)
        return max(at_s, until_s, self.begin_s + _INTERVALS_MIN * interval_s * (not self.episodes))

    # Calendars

    def _fire(self, line: Line, zone: str, since_s: float, until_s: float) -> list[Any]:
        """Return when a cron fires in a span, and what each firing is for."""
        since = moment(since_s // HOUR_S * HOUR_S)
        found = []
        for instant, wall in starts(line, zone, since, moment(until_s)):
            at_s = (instant - BEGIN).total_seconds()
            found.append((at_s, at_s if line.is_wildcard else wall))
        return [one for one in found if one[0] >= since_s]

    def _ticks_of(self, line: Line, zone: str) -> list[tuple[float, Any]]:
        if (line, zone) not in self._ticks:
            self._ticks[line, zone] = self._fire(line, zone, *self._span)
        return self._ticks[line, zone]

    def _latest_tick(self, line: Line, zone: str, at_s: float) -> tuple[float, Any]:
        ticks = self._ticks_of(line, zone)
        return ticks[bisect_right(ticks, at_s, key=lambda one: one[0]) - 1]

    def _due(self, line: Line, wall: Any) -> Due:
        if (line, wall) not in self._dues:
            for zone in set(self.user.machines.values()):
                ticks = self._ticks_of(line, zone)
                for (at_s, key), (next_s, _) in pairwise([*ticks, (float("inf"), None)]):
                    grace_s = self.user.setup.grace_s or min(HOUR_S, (next_s - at_s) / 2)
                    known = self._dues.get((line, key), (at_s, at_s))
                    moments = min(at_s, known[0]), max(at_s, known[1])
                    self._dues[line, key] = Due(*moments, grace_s, next_s - at_s)
        return self._dues[line, wall]

    def _list_dues(self) -> Iterator[Due]:
        for since_s, until_s in pairwise([*self.changes_s[:-1], self._span[1]]):
            line = self.setup_at(since_s).schedule
            for at_s, wall in self._ticks_of(line, self.user.machines["anna"]):
                if since_s <= at_s < until_s:
                    yield self._due(line, wall)

    # Starts

    def _start(self, at_s: float, machine: str, kind: str, setup: Setup, work: Any = None) -> Start:
        zone = self.user.machines[machine]
        # Whatever a wrong clock says, the work of a nightly job is that of the nearest night.
        ahead_s = self.user.interval_s / 2 if setup.clock_s else EARLY_S
        due_s, wall = self._latest_tick(setup.schedule, zone, at_s + ahead_s)
        if work is None or setup.clock_s:
            work = wall
        if self.user.moves_schedule:
            work = work.date()
        due = self._due(setup.schedule, wall)
        return Start(at_s, machine, kind, setup, (setup.timer_zone, work), due, at_s - due_s)

    def _plan_starts(self, machine: str) -> Iterator[Start]:
        chance, downtimes = self._chance, self._downtimes[machine]
        before = self.user.setup
        for since_s, until_s in pairwise(self.changes_s):
            setup = self.setup_at(since_s, machine)
            if self.user.moves_schedule and setup != before:
                yield self._start(since_s + chance.uniform(1, 9), machine, "restart", setup)
            before = setup
            zone, error_s = setup.timer_zone or self.user.machines[machine], setup.clock_s
            line = setup.timer or setup.schedule
            for tick_s, work in self._fire(line, zone, since_s + error_s, until_s + error_s):
                at_s = tick_s - error_s
                if not (setup.is_off or any(off_s <= at_s < on_s for off_s, on_s in downtimes)):
                    is_early = setup == self.user.setup and chance.random() < 0.1
                    at_s += chance.random() * (-10 if is_early else setup.delay_s)
                    yield self._start(at_s, machine, "by the timer", setup, work)
        for _, on_s in downtimes:
            yield self._start(on_s + chance.uniform(0, 5), machine, "catch-up", self.user.setup)

    def _plan_bad_luck(self) -> Iterator[Start]:
        """Plan downtimes and failed runs away from the mistakes; yield the manual retries."""
        chance, machines, setup = self._chance, list(self.user.machines), self.user.setup
        turns, booted_s, free_s = count(chance.randrange(6)), -_BOOT_PAUSE_S, self.dues[1].at_s
        for due in self.dues:
            until_s = due.last_zone_s + 2 * due.interval_s
            is_near = any(x.begin_s < until_s and due.at_s < x.over_s + 60 for x in self.episodes)
            if is_near or due.at_s < free_s or until_s > self.end_s or chance.random() < 0.6:
                continue
            turn, free_s = next(turns) % 6, until_s
            later_s = due.last_zone_s + setup.delay_s + chance.uniform(0.1, 0.6) * due.interval_s
            if turn % 3 == 0 and due.at_s > booted_s + _BOOT_PAUSE_S:
                booted_s = later_s
                for machine in machines if turn else machines[:1]:
                    self._downtimes[machine].append((due.at_s - 20, later_s))
            else:
                self.failures[due.at_s] = 1 if turn == 1 else len(machines)
                if turn in {2, 4}:
                    yield self._start(later_s, "anna", "retry" if turn == 2 else "explicit", setup)
