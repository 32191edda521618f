"""Maps a job's start to its due time, and judges whether the start looks like a mistake."""

from collections.abc import Iterator
from datetime import datetime, timedelta
from typing import Final

import msgspec

from gorilla.domain.commands import DueTime, Provenance, StartTerms
from gorilla.domain.holders import is_same_host
from gorilla.domain.outcomes import RunEndStatus
from gorilla.domain.state.results import JobRun, RunHistory, Schedule
from gorilla.service.jobs.calendar import CronSchedule, ScheduleError, get_calendar
from gorilla.text.quantities import format_duration
from gorilla.wire.schedules import format_due_time
from gorilla.wire.times import datetime_to_ms, format_timestamp

EARLY_START_MS_MAX: Final = 30_000
EARLY_START_FRACTION_MAX: Final = 0.1
"""A job that starts early counts for the next due time if it is early by at most
``EARLY_START_MS_MAX`` and at most this fraction of the schedule's interval."""

START_AHEAD_MS_MAX: Final = 3_600_000
"""How far a job's start time may be ahead of the leader's clock; a later start would use up a
future run."""

CLOCK_TOLERANCE_MS: Final = 60_000
"""How far a start or a due time may be ahead of the leader's clock before a clock counts as
wrong."""

FAILED_RUN_ENDS: Final = (RunEndStatus.FAILED, RunEndStatus.LOST)


class ScheduledJobStart(msgspec.Struct, frozen=True):
    """The schedule and start time of a scheduled job, as given in an acquire request."""

    expression: str
    zone: str = "UTC"
    grace_ms: int = 0
    wall_ms: int | None = None
    """The wall time at which the job started, or None for the current time."""
    skips_overdue: bool = False
    attempts: int = 0
    is_explicit: bool = False
    """Whether a user chose the start time, which then says nothing about the scheduler."""
    utc_offset_minutes: int | None = None
    """The offset of the machine whose zone the client has named, or None."""
    owner: str = ""
    machine: str = ""
    """The machine that the client has named, or empty."""

    def stored_spellings(self, runs: RunHistory | None) -> list[str]:
        """Return the job's expressions that have this calendar, the latest started first."""
        key = get_calendar(self.expression, self.zone).key
        if runs is None:
            return []
        # An ended schedule's labels stay, so its spelling is still needed to find them.
        stored = [schedule.expression for schedule in reversed((*runs.ended, *runs.schedules))]
        return [expression for expression in stored if get_calendar(expression, "UTC").key == key]

    def resolve(self, now_wall_ms: int, runs: RunHistory | None = None) -> tuple[str, DueTime]:
        """Return the label and the due time that this start belongs to.

        A label contains its expression, so a respelled schedule uses the spelling in ``runs``.

        Raises:
            ScheduleError: The schedule or the zone is wrong, or the start is too far ahead.

        """
        started_ms = now_wall_ms if self.wall_ms is None else self.wall_ms
        if (ahead_ms := started_ms - now_wall_ms) > START_AHEAD_MS_MAX:
            raise ScheduleError("startedAt", _describe_start_ahead(ahead_ms, now_wall_ms))
        spellings = self.stored_spellings(runs) or [self.expression]
        calendars = [get_calendar(spelling, self.zone) for spelling in spellings]
        found = [self._find_due_time(calendar, started_ms) for calendar in calendars]
        # Nodes of 0.4.0 store each spelling, and any of them may have the run.
        for label, due in found:
            if runs is not None and runs.find_successful_run(label):
                return label, due
        return found[0]

    def _find_due_time(self, calendar: CronSchedule, started_ms: int) -> tuple[str, DueTime]:
        due_ms = calendar.at_or_before(started_ms)
        if not due_ms:
            raise ScheduleError(
                "schedule", f"has no due time up to {format_timestamp(started_ms)} UTC"
            )
        offset = _local_time(calendar, started_ms).utcoffset() or timedelta()
        if self.utc_offset_minutes not in {None, offset // timedelta(minutes=1)}:
            raise ScheduleError(
                "timeZone",
                f"the client took {self.zone} for the zone of its machine, but the machine has "
                "another offset from UTC: give the scheduler's zone, like Europe/Berlin",
            )
        next_ms = calendar.after(due_ms)
        if next_ms - started_ms <= min(
            EARLY_START_MS_MAX, EARLY_START_FRACTION_MAX * (next_ms - due_ms)
        ):
            due_ms = next_ms
        previous_ms = calendar.at_or_before(due_ms - 1)
        due = DueTime(
            calendar.expression, self.zone, self.grace_ms, started_ms, due_ms, previous_ms
        )
        return calendar.label(due_ms), due

    def terms(
        self, label: str, due: DueTime, runs: RunHistory | None, now_wall_ms: int
    ) -> StartTerms | None:
        """Return how the table is to treat this start; None for the default."""
        calendar = get_calendar(due.expression, due.zone)
        is_deliberate = self.is_explicit or _is_retry(runs, label)
        # Released clients don't say that a start time is explicit, but an old one probably is.
        is_recent = now_wall_ms - due.started_wall_ms <= START_AHEAD_MS_MAX
        is_far = self._is_far_from_due_time(calendar, due, runs)
        terms = StartTerms(
            is_off_schedule=is_far and is_recent and not is_deliberate,
            overdue_wall_ms=calendar.after(due.wall_ms) if self.skips_overdue else 0,
            attempts=self.attempts,
        )
        return None if terms == StartTerms() else terms

    def _is_far_from_due_time(
        self, calendar: CronSchedule, due: DueTime, runs: RunHistory | None
    ) -> bool:
        if due.started_wall_ms - due.wall_ms >= calendar.grace_ms(due.wall_ms, due.grace_ms):
            return True
        # A long grace allows for a late machine, not for one that has done the work starting again.
        run = runs.find_successful_run(calendar.label(due.wall_ms)) if runs else None
        if run is None or not self._is_on_machine_of(run):
            return False
        return due.started_wall_ms - run.wall_ms >= calendar.grace_ms(due.wall_ms, 0)

    def _is_on_machine_of(self, run: JobRun) -> bool:
        if self.machine and run.machine:
            return self.machine == run.machine
        return is_same_host(run.holder, self.owner)

    def warning(self, due: DueTime, runs: RunHistory | None, now_wall_ms: int) -> str:
        """Return why this start looks like a mistake, or an empty text."""
        return " ".join(self._warnings(due, runs or RunHistory("", 0), now_wall_ms))

    def _warnings(self, due: DueTime, runs: RunHistory, now_wall_ms: int) -> Iterator[str]:
        calendar, started_ms = get_calendar(due.expression, due.zone), due.started_wall_ms
        known = _find_schedule(runs, due.expression)
        if (ahead_ms := started_ms - now_wall_ms) > CLOCK_TOLERANCE_MS:
            yield f"This start {_describe_start_ahead(ahead_ms, now_wall_ms)}."
        if self._is_far_from_due_time(calendar, due, runs):
            yield from self._describe_late_start(calendar, due, known)
        if not runs.find_successful_run(calendar.label(due.wall_ms)):
            yield from _describe_new_schedule(calendar, due, runs, known)
        elif (
            -ahead_ms > CLOCK_TOLERANCE_MS
            and calendar.after(due.wall_ms) <= now_wall_ms + CLOCK_TOLERANCE_MS
            and not self.is_explicit
        ):
            yield (
                f"This start is {format_duration(-ahead_ms // 1_000)} behind the cluster's clock "
                f"({format_timestamp(now_wall_ms)} UTC), so it counts for an old due time. Unless "
                "it has waited that long, correct the clock of the machine that is wrong."
            )

    def _describe_late_start(
        self, calendar: CronSchedule, due: DueTime, known: Schedule | None
    ) -> Iterator[str]:
        due_at = f"{_local_time(calendar, due.wall_ms):%Y-%m-%d %H:%M} ({due.zone})"
        if known is not None and known.zone != due.zone:
            yield (
                f"The job was {'last started' if known.has_started else 'registered'} in the time "
                f"zone {known.zone}, but this start is for the due time {due_at}. Give the job's "
                "zone if that is not intended."
            )
        if not self.is_explicit:
            late = format_duration((due.started_wall_ms - due.wall_ms) // 1_000)
            yield (
                f"This start is {late} after its due time {due_at}. Does the scheduler have "
                f"another schedule than '{due.expression}', or another time zone? If the start is "
                "deliberate, give its time (--started-at, started_at, startedAt)."
            )


def _is_retry(runs: RunHistory | None, label: str) -> bool:
    if runs is None or runs.find_successful_run(label):
        return False
    return any(run.label == label and run.end in FAILED_RUN_ENDS for run in runs.undone)


def _find_schedule(runs: RunHistory, expression: str) -> Schedule | None:
    for schedule in runs.schedules:
        if schedule.expression == expression:
            return schedule
    return None


def _describe_new_schedule(
    calendar: CronSchedule, due: DueTime, runs: RunHistory, known: Schedule | None
) -> Iterator[str]:
    if calendar.ambiguity and (known is None or known.first_due_wall_ms == due.wall_ms):
        yield calendar.ambiguity
    if (run := _find_run_before_move(calendar, due, runs, known)) is not None:
        done = format_due_time(run.label, format_timestamp(run.due_wall_ms), with_schedule=True)
        yield (
            f"The schedule '{due.expression}' is new, and the job has already succeeded for the "
            f"due time {done}. If the schedule was moved, this run repeats that work."
        )


def describe_sharing(runs: RunHistory | None, due: DueTime, provenance: Provenance) -> str:
    """Return a warning if another user of the start's machine has started the same due time."""
    if runs is None or provenance.is_explicit:
        return ""
    schedule = _find_schedule(runs, due.expression)
    starter = None if schedule is None else schedule.find_starter(provenance.machine)
    if starter is None or provenance.user not in starter.sharing_users:
        return ""
    assert starter.sharing is not None
    if starter.sharing.last_due_wall_ms != due.wall_ms:
        return ""
    users = ", ".join(starter.sharing_users)
    return (
        f"Several users of {provenance.machine} start this job ({users}), "
        "and it runs for only one of them. If each needs a run, give each user's job a name of "
        "its own (gorilla crontab convert --prefix)."
    )


def _find_run_before_move(
    calendar: CronSchedule, due: DueTime, runs: RunHistory, known: Schedule | None
) -> JobRun | None:
    """Return the same day's success of a schedule that the one of ``due`` has taken over from."""
    in_use = {due.expression}
    if known is not None and not _is_back_after_replacement(runs, known, due):
        for schedule in runs.schedules:
            if schedule.has_started and not known.appeared_after(schedule):
                in_use.add(schedule.expression)
    midnight_ms = datetime_to_ms(_local_time(calendar, due.wall_ms).replace(hour=0, minute=0))
    since_ms = max(
        due.previous_wall_ms, min(midnight_ms, (due.previous_wall_ms + due.wall_ms) // 2)
    )
    recent = (run for run in reversed(runs.done) if run.due_wall_ms > since_ms)
    return next((run for run in recent if run.schedule_or_period not in in_use), None)


def _is_back_after_replacement(runs: RunHistory, schedule: Schedule, due: DueTime) -> bool:
    """Such a schedule counts as new."""
    return schedule.last_due_wall_ms < due.previous_wall_ms and bool(runs.successors_of(schedule))


def _describe_start_ahead(ahead_ms: int, now_wall_ms: int) -> str:
    return (
        f"is {format_duration(ahead_ms // 1_000)} ahead of the cluster's clock "
        f"({format_timestamp(now_wall_ms)} UTC), so it would use up a future run: "
        "correct the clock of the machine that is wrong"
    )


def _local_time(calendar: CronSchedule, wall_ms: int) -> datetime:
    return datetime.fromtimestamp(wall_ms // 1_000, calendar.zone)
