"""Users of scheduled jobs, the mistakes that they make, and how soon each must be reported."""

from collections.abc import Callable, Mapping
from datetime import datetime
from typing import Any, NamedTuple

from tests.support.cron import Line

BERLIN, NEW_YORK = "Europe/Berlin", "America/New_York"
MINUTE_S, HOUR_S, DAY_S, WEEK_S = 60, 3_600, 86_400, 604_800

MISSED, FAILING, OVERRUN = "missed", "failing", "overrun"
OFF_SCHEDULE, FUTURE_RUN = "offSchedule", "futureRun"


class Setup(NamedTuple):
    """What a machine does with a job."""

    schedule: Line
    """What the machine tells the cluster."""
    timer: Line | None = None
    """When its scheduler really starts the job, if that differs."""
    timer_zone: str | None = None
    grace_s: int = 0
    delay_s: float = 2
    """The longest random delay of a start."""
    run_s: tuple[float, float] = (1, 50)
    fate: str = "succeeds"
    skips_overdue: bool = False
    is_off: bool = False
    clock_s: int = 0
    """How far the machine's clock is ahead."""
    leader_clock_s: int = 0
    follower_clock_s: int = 0


class Mistake(NamedTuple):
    """A change of the setup that a user makes, and later repairs. docs/safety.md has the times."""

    name: str
    changes: Mapping[str, Any]
    lasting: str | None = None
    """The problem that must be reported without a gap until the repair."""
    within_s: float = 0
    """How long after the mistake that report may begin."""
    ends_within_s: float = 0
    """How long after the repair the job may still have a problem."""
    also: frozenset[str] = frozenset()
    """Further problems that it excuses, beyond those that the runs themselves give cause for."""
    is_only_problem: bool = False
    machine: str | None = None
    """The only machine that has the mistake."""
    afterwards: Mapping[str, Any] | None = None
    """Replaces ``changes`` once ``within_s`` have passed."""

    @property
    def has_wrong_clock(self) -> bool:
        return bool({"clock_s", "leader_clock_s"} & self.changes.keys())


class User(NamedTuple):
    name: str
    setup: Setup
    interval_s: int
    """The usual time between two due times."""
    mistakes: tuple[Mistake, ...] = ()
    machines: Mapping[str, str] = {"anna": BERLIN, "bert": BERLIN}
    is_ambiguous: bool = False
    """Whether schedulers read the expression differently, which is worth one warning."""
    moves_schedule: bool = False
    """Whether edits move a day's work to another hour, and a restart with a catch-up follows."""

    def only(self, name: str) -> "User":
        """Return this user with one of the mistakes."""
        [mistake] = (one for one in self.mistakes if one.name == name)
        return self._replace(mistakes=(mistake,))


def at(hour: int, minute: int, days: Callable[[datetime], bool] = lambda _: True) -> Any:
    return lambda time: (time.hour, time.minute) == (hour, minute) and days(time)


def _wrong_timer(name: str, within_s: float, ends_within_s: float, **changes: Any) -> Mistake:
    return Mistake(name, changes, OFF_SCHEDULE, within_s, ends_within_s)


def _wrong_clock(
    name: str, lasting: str | None, within_s: float = 2 * DAY_S, **changes: Any
) -> Mistake:
    return Mistake(name, changes, lasting, within_s, _NEXT_NIGHT_S, frozenset({MISSED, FUTURE_RUN}))


def _bad_runs(interval_s: int, next_success_s: float) -> tuple[Mistake, ...]:
    """Return the mistakes of a job's command."""
    failing = {"fate": "fails", "run_s": (0.3 * interval_s, 0.4 * interval_s)}
    slow = {"run_s": (1.2 * interval_s, 2 * interval_s)}
    fails = Mistake("always fails", failing, FAILING, 1.5 * interval_s, next_success_s)
    return (
        fails,
        fails._replace(name="fails, and is switched off", afterwards=failing | {"is_off": True}),
        Mistake("hangs", {"fate": "hangs"}, OVERRUN, 2.1 * interval_s, next_success_s),
        Mistake(
            "too slow", slow, OVERRUN, 3.1 * interval_s, 2 * interval_s + next_success_s
        )._replace(is_only_problem=True),
    )


_NEXT_NIGHT_S = DAY_S + 2 * HOUR_S
"""The longest time until the next nightly run has ended: a day may have 25 hours."""

_NIGHTLY = Setup(Line("30 2 * * *", at(2, 30)))
_HOURLY = Setup(Line("0 * * * *", lambda t: t.minute == 0))
_EVERY_5_MINUTES = Setup(Line("*/5 * * * *", lambda _: True, 5), run_s=(1, 10))
_DAILY_AT_3 = Line("0 3 * * *", at(3, 0))
_AT_9 = Line("0 9 * * *", at(9, 0))
_WEEKDAYS = at(3, 0, lambda t: t.weekday() < 5)

_NIGHTLY_TIMERS = (
    _wrong_timer(
        "twice a day",
        3.1 * DAY_S,
        3.1 * DAY_S,
        timer=Line("30 2,14 * * *", lambda t: t.minute == 30 and t.hour in {2, 14}),
    ),
    _wrong_timer(
        "every 6 hours, with a random delay",
        1.55 * DAY_S,
        2.1 * DAY_S,
        timer=Line("30 2-23/6 * * *", lambda t: t.minute == 30 and t.hour % 6 == 2),
        delay_s=10 * MINUTE_S,
    ),
    Mistake(
        "only on Mondays",
        {"timer": Line("30 2 * * 1", at(2, 30, lambda t: t.weekday() == 0))},
        within_s=WEEK_S,
        ends_within_s=_NEXT_NIGHT_S,
    ),
    _wrong_timer("a zone to the west", 5 * DAY_S, 5.1 * DAY_S, timer_zone=NEW_YORK),
    _wrong_timer("a zone to the east", 5 * DAY_S, 5.1 * DAY_S, timer_zone="Asia/Kolkata"),
)

_MORE_NIGHTLY_TIMERS = (
    _wrong_timer(
        "every hour", 8 * HOUR_S, 1.5 * DAY_S, timer=Line("30 * * * *", lambda t: t.minute == 30)
    ),
    _wrong_timer("the next zone", 5 * DAY_S, 5.1 * DAY_S, timer_zone="Europe/London"),
    _wrong_timer("a standby in UTC", 5 * DAY_S, 5.1 * DAY_S, timer_zone="UTC")._replace(
        machine="bert"
    ),
)

_CLOCKS = (
    _wrong_clock("machines 20 minutes ahead", FUTURE_RUN, clock_s=20 * MINUTE_S),
    _wrong_clock("machines 3 hours ahead", MISSED, clock_s=3 * HOUR_S),
    _wrong_clock("a standby a year ahead", None, clock_s=364 * DAY_S)._replace(
        machine="bert", also=frozenset()
    ),
    _wrong_clock("machines 3 hours behind", None, clock_s=-3 * HOUR_S),
    _wrong_clock("machines a week behind", MISSED, clock_s=-WEEK_S),
    Mistake("a follower 2 hours behind", {"follower_clock_s": -2 * HOUR_S}),
    Mistake("a follower a year ahead", {"follower_clock_s": 364 * DAY_S}),
    _wrong_clock("the leader 2 hours behind", None, leader_clock_s=-2 * HOUR_S),
    _wrong_clock("the leader 3 days ahead", None, leader_clock_s=3 * DAY_S),
    _wrong_clock(
        "all a year ahead, then a dead job",
        None,
        clock_s=364 * DAY_S,
        leader_clock_s=364 * DAY_S,
        follower_clock_s=364 * DAY_S,
    )._replace(afterwards={"is_off": True}, lasting=FUTURE_RUN),
)

_HOURLY_TIMERS = (
    _wrong_timer(
        "every 15 minutes", 4.1 * HOUR_S, 3.1 * HOUR_S, timer=Line("*/15 * * * *", bool, 15)
    ),
    Mistake(
        "every third hour",
        {"timer": Line("0 */3 * * *", lambda t: t.minute == 0 and t.hour % 3 == 0)},
        within_s=6 * HOUR_S,
        ends_within_s=1.1 * HOUR_S,
    ),
)


def _moved(name: str, hour: int) -> Mistake:
    schedule = Line(f"0 {hour} * * *", at(hour, 0))
    return Mistake(name, {"schedule": schedule}, None, DAY_S, _NEXT_NIGHT_S, frozenset({MISSED}))


USERS = {
    user.name: user
    for user in (
        User("two zones", _NIGHTLY, DAY_S, machines={"anna": BERLIN, "cleo": NEW_YORK}),
        User("random delays", _NIGHTLY._replace(grace_s=6 * HOUR_S, delay_s=5.9 * HOUR_S), DAY_S),
        User("nightly timers", _NIGHTLY, DAY_S, _NIGHTLY_TIMERS),
        User("more nightly timers", _NIGHTLY, DAY_S, _MORE_NIGHTLY_TIMERS),
        User("nightly clocks", _NIGHTLY, DAY_S, _CLOCKS),
        User("nightly runs", Setup(_DAILY_AT_3), DAY_S, _bad_runs(DAY_S, _NEXT_NIGHT_S)),
        User(
            "weekly",
            Setup(Line("0 3 * * 1", at(3, 0, lambda t: t.weekday() == 0))),
            WEEK_S,
            (
                _wrong_timer("every day", 4.1 * DAY_S, 11.1 * DAY_S, timer=_DAILY_AT_3),
                _wrong_timer(
                    "every day, with a random delay",
                    5.1 * DAY_S,
                    11.2 * DAY_S,
                    timer=_DAILY_AT_3,
                    delay_s=30 * MINUTE_S,
                ),
                _wrong_timer(
                    "Monday is 0",
                    3 * WEEK_S + 2 * HOUR_S,
                    3 * WEEK_S + 3 * HOUR_S,
                    timer=Line("0 3 * * 2", at(3, 0, lambda t: t.weekday() == 1)),
                ),
            ),
        ),
        User(
            "weekdays",
            Setup(Line("0 3 * * 1-5", _WEEKDAYS)),
            DAY_S,
            (
                _wrong_timer(
                    "Sunday is 1",
                    3 * WEEK_S + 2 * HOUR_S,
                    3 * WEEK_S + 3 * HOUR_S,
                    timer=Line("0 3 * * 0-4", at(3, 0, lambda t: t.isoweekday() % 7 < 5)),
                ),
                Mistake(
                    "respelled on one machine",
                    {"schedule": Line("0 3 * * 1,2,3,4,5", _WEEKDAYS)},
                    machine="bert",
                ),
                Mistake("respelled", {"schedule": Line("0 3 ? 1-12 1-4,fri", _WEEKDAYS)}),
            ),
        ),
        User(
            "odd Mondays",
            Setup(Line("0 3 */2 * 1", at(3, 0, lambda t: t.day % 2 and t.weekday() == 0))),
            2 * WEEK_S,
            (
                _wrong_timer(
                    "day or weekday",
                    8.1 * DAY_S,
                    15.1 * DAY_S,
                    timer=Line("0 3 1-31/2 * 1", at(3, 0, lambda t: t.day % 2 or t.weekday() == 0)),
                ),
            ),
            is_ambiguous=True,
        ),
        User(
            "mail",
            Setup(_AT_9),
            DAY_S,
            (_moved("an hour later", 10), _moved("to the night", 22), _moved("earlier", 6)),
            moves_schedule=True,
        ),
        User("hourly", _HOURLY, HOUR_S, (*_HOURLY_TIMERS, *_bad_runs(HOUR_S, 1.1 * HOUR_S))),
        User("every 5 minutes", _EVERY_5_MINUTES, 300, _bad_runs(300, 330)),
        User(
            "skips overdue", _EVERY_5_MINUTES._replace(skips_overdue=True), 300, _bad_runs(300, 330)
        ),
    )
}
