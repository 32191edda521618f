"""The results of work under locks: each lock's checkpoint, and its recorded runs.

Neither is stored in leases or outcomes, so a lock without them has no overhead, and a checkpoint's
value is in memory only once (docs/adr/0028-what-holds-leave-behind.md).
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import Generic, TypeVar

from msgspec.structs import replace

from gorilla.domain.holders import machine_of
from gorilla.domain.labels import parse_label_expression
from gorilla.domain.limits import (
    FAILURE_TEXTS_PER_LOCK_MAX,
    NEVER_MS,
    REGULAR_STARTER_STREAK,
    UNSUCCESSFUL_RUNS_MAX,
    Bounds,
)
from gorilla.domain.outcomes import FinishedRun, RunEndStatus
from gorilla.domain.state.leases import SortedNames
from gorilla.domain.state.timers import Timers
from gorilla.domain.structs import ReplicatedStruct
from gorilla.domain.versions import JOBS_LEVEL, START_TERMS_LEVEL


class Checkpoint(ReplicatedStruct, frozen=True):
    lock: str
    value: bytes
    """JSON, already encoded."""
    holder: str
    fencing_token: int
    wall_ms: int
    label: str = ""
    """The label of the hold that saved the checkpoint, from cluster version 4 on."""


class JobRun(FinishedRun, frozen=True, gc=False):
    """A run with the fields of cluster version 4; a subclass, so outcomes are encoded as before."""

    held_ms: int | None = None
    period_s: int = 0
    due_wall_ms: int = 0
    attempts: int | None = None
    """For an unsuccessful scheduled run from cluster version 5 on: how many runs of its due time,
    up to this one, may have started."""
    failure: str = ""
    """Why the run failed, as its holder reported it, from cluster version 5 on. Only a job's latest
    ``FAILURE_TEXTS_PER_LOCK_MAX`` texts are retained."""
    # The following fields were added in cluster version 6.
    machine: str = ""
    """The machine that the run's start named, or empty; see :attr:`known_machine`."""
    is_forced: bool | None = None
    """For a lost run: whether an operator ended its lease, which otherwise expired. None if that
    was not recorded."""

    @property
    def known_machine(self) -> str:
        """The machine that the start named, or else the one that its owner shows."""
        return self.machine or machine_of(self.holder)

    def as_finished_run(self) -> FinishedRun:
        """Return the fields that an outcome has."""
        return FinishedRun(*(getattr(self, name) for name in FinishedRun.__struct_fields__))

    @property
    def schedule_or_period(self) -> str | int:
        """The cron expression or period from which the label is derived, or 0 if neither."""
        return parse_label_expression(self.label) if self.due_wall_ms else self.period_s


class StarterUser(ReplicatedStruct, frozen=True):
    """A user of a machine who starts a schedule, and is forgotten after skipping a due time."""

    name: str
    """The name of the user's account, or empty if the client did not say."""
    identity: str
    awaited_after_wall_ms: int
    """The user's next start is for the first due time after this."""
    started_wall_ms: int = 0
    """When a scheduler made the user's latest start; 0 for a registration or a start by hand."""
    is_repeated: bool = False
    """Whether a scheduler made the user's start for the due time before, too."""


class Sharing(ReplicatedStruct, frozen=True):
    """A period in which several users of one machine started the same due times."""

    users: tuple[str, ...]
    """Their names, sorted."""
    last_due_wall_ms: int
    since_wall_ms: int
    until_wall_ms: int = 0
    """The leader's wall time at which the period ended, or 0 while it lasts."""


class Starter(ReplicatedStruct, frozen=True):
    """A machine that starts a schedule, whether or not its starts get the lock.

    A machine becomes *regular* by starting ``REGULAR_STARTER_STREAK`` consecutive due times. Until
    then it is forgotten as soon as it has skipped one, so a pod with a new name, or a person's
    laptop, leaves no trace. A regular machine stays however long it is absent, until the schedule
    is retired, or more than ``REGULAR_STARTERS_MAX`` machines are regular and it is the one that
    has been absent longest. So a machine that was replaced by another remains listed.
    """

    machine: str
    """The name that the machine gave, or else see :func:`~gorilla.domain.holders.machine_of`."""
    last_due_wall_ms: int
    """The latest due time that the machine started. A start for a due time before the schedule's
    ``last_due_wall_ms`` is a repeat, and is not recorded. 0 if the machine has only registered."""
    streak: int = 1
    """How many consecutive due times it started; this stops changing once it is regular."""
    absent_after_wall_ms: int = 0
    """The last due time that it started before its latest finished absence, or 0 if it had none. An
    absence is one or more due times that it did not start, whether or not another machine did."""
    returned_wall_ms: int = 0
    """The leader's wall time at the start that ended that absence, or 0."""
    first_due_wall_ms: int = 0
    """The first due time that it started, which shows whether it took another machine's place. If
    the machine has only registered, this is the next due time after its registration."""
    # The following fields were added in cluster version 6.
    is_told: bool = False
    """Whether a client gave the name ``machine``, which is otherwise a guess."""
    is_crontab: bool = False
    """Whether the starts come from a line of ``gorilla cron``."""
    users: tuple[StarterUser, ...] = ()
    sharing: Sharing | None = None
    """The latest period in which several users started the schedule on this machine."""
    left_wall_ms: int = 0
    """The leader's wall time at which the machine left the schedule or was dismissed, or 0. A later
    start or registration undoes that."""

    @property
    def has_started(self) -> bool:
        """False while the machine has only registered the schedule."""
        return self.streak > 0

    @property
    def awaited_after_wall_ms(self) -> int:
        """The machine's next start is for the first due time after this."""
        return self.last_due_wall_ms if self.has_started else self.first_due_wall_ms - 1

    @property
    def sharing_users(self) -> tuple[str, ...]:
        """The users who now share the job on this machine, so that only one of them runs it."""
        return self.sharing.users if self.sharing and not self.sharing.until_wall_ms else ()

    def find_sharing_users(self, wall_ms: int) -> tuple[str, ...]:
        """Return what :attr:`sharing_users` was at ``wall_ms``; only the latest period is known."""
        sharing = self.sharing
        if sharing is None or wall_ms < sharing.since_wall_ms:
            return ()
        return () if 0 < sharing.until_wall_ms <= wall_ms else sharing.users

    @property
    def is_regular(self) -> bool:
        return self.streak >= REGULAR_STARTER_STREAK


class PausedStart(ReplicatedStruct, frozen=True):
    """A start that a pause may have refused, although its due time is outside the pause."""

    expression: str
    due_wall_ms: int
    wall_ms: int
    """The leader's wall time at which the start met the pause."""


class JobPause(ReplicatedStruct, frozen=True):
    """A period of the leader's wall time in which a job's starts are refused."""

    from_wall_ms: int
    until_wall_ms: int
    """The first moment after the pause; a resume sets it to that moment."""
    by: str
    reason: str
    starts: tuple[PausedStart, ...] = ()


class Schedule(ReplicatedStruct, frozen=True):
    """A schedule that requests for a lock have declared, with the settings of its latest start.

    Until :attr:`has_started`, ``last_start_wall_ms`` is the time of the registration, and both due
    times are the first one after the registration.
    """

    expression: str
    zone: str
    grace_ms: int
    """Grace period of the schedule, or 0 to use the default."""
    holder: str
    first_start_wall_ms: int
    first_due_wall_ms: int
    last_start_wall_ms: int
    last_due_wall_ms: int
    # The following fields were added in cluster version 5.
    off_starts_wall_ms: tuple[int, ...] = ()
    """The latest starts that were far from their due times, oldest first. Starts that follow each
    other closely, as those of several machines do, count as one."""
    attempts: int = 0
    """How many runs of one due time may start, or 0 for no limit."""
    dropped_due_wall_ms: int = 0
    """The latest due time whose run was dropped to make room for others, or 0 if none was."""
    starters: tuple[Starter, ...] = ()
    """The machines that start this schedule, in the order of their latest due times."""
    # The following fields were added in cluster version 6.
    registered_wall_ms: int = 0
    """Once the schedule has started: when it was registered before that, or else 0."""
    ended_wall_ms: int = 0
    """In ``RunHistory.ended``: the leader's wall time at which the last machine left."""
    ended_by: str = ""
    """The machine that left last, or the operator who dismissed that machine."""
    ended_reason: str = ""
    """The reason that the operator gave."""

    @property
    def has_started(self) -> bool:
        """False while the schedule has only been registered."""
        return self.first_start_wall_ms > 0

    def appeared_after(self, other: "Schedule") -> bool:
        """Return whether it was registered, or else first started, after all use of ``other``."""
        registered_ms = self.registered_wall_ms if self.has_started else self.last_start_wall_ms
        if not registered_ms:
            return self.first_start_wall_ms > max(
                other.last_start_wall_ms, other.registered_wall_ms
            )
        return (
            registered_ms >= other.last_start_wall_ms and registered_ms > other.registered_wall_ms
        )

    def find_starter(self, machine: str) -> Starter | None:
        return next((one for one in self.starters if one.machine == machine), None)


class RunHistory(ReplicatedStruct, frozen=True):
    """The recorded runs and schedules of one lock. Immutable."""

    lock: str
    until_ms: int
    """Cluster time at which this record expires, unless a label is requested before then."""
    done: tuple[JobRun, ...] = ()
    """The runs that succeeded, oldest first."""
    last: JobRun | None = None
    # The following fields were added in cluster version 4.
    undone: tuple[JobRun, ...] = ()
    """The runs that did not succeed, oldest first."""
    schedules: tuple[Schedule, ...] = ()
    shortest_periods_s: tuple[int, ...] = ()
    """For each form of run label (date, local time, UTC time), the shortest period that a request
    has declared."""
    pauses: tuple[JobPause, ...] = ()
    """The latest ``PAUSES_PER_LOCK_MAX`` pauses, oldest first, from cluster version 5 on. They
    don't overlap, so only the last can be in effect."""
    creator: str = ""
    """The holder whose request made this record, from cluster version 5 on."""
    # The following fields were added in cluster version 6.
    description: str = ""
    """What the job does, according to the latest start or registration that said so."""
    ended: tuple[Schedule, ...] = ()
    """The latest ``ENDED_SCHEDULES_MAX`` schedules whose last machine has left, oldest first. They
    are not in ``schedules``, to which a later start or registration moves them back."""

    @property
    def holder(self) -> str:
        """The holder of the latest scheduled start, or of the latest run, or else the creator."""
        latest = self.schedules or ((self.last,) if self.last else self.done or self.undone)
        latest = latest or self.ended
        return latest[-1].holder if latest else self.creator

    def find_pause(self, wall_ms: int) -> JobPause | None:
        """Return the pause in effect at the present time ``wall_ms``, or None."""
        return self.pauses[-1] if self.pauses and wall_ms < self.pauses[-1].until_wall_ms else None

    def find_successful_run(self, label: str, period_s: int = 0) -> JobRun | None:
        """Return the successful run for ``label``; a day and a week may have the same label.

        Clients of 0.3.0 declare no period. Their runs are attributed to the shortest period with
        the same label format, because the job with that period used the shared label first.
        """
        counted = {period_s, 0} if period_s in self.shortest_periods_s else {period_s}
        for run in reversed(self.done):
            if run.label == label and (not period_s or run.period_s in counted):
                return run
        return None

    def find_schedule(self, label: str) -> Schedule | None:
        """Return the schedule that the label of a due time names, even if it has ended."""
        expression, known = parse_label_expression(label), (*self.schedules, *self.ended)
        return next((one for one in known if one.expression == expression), None)

    def find_ended(self, expression: str) -> Schedule | None:
        return next((one for one in self.ended if one.expression == expression), None)

    def with_schedule(self, schedule: Schedule) -> "RunHistory":
        """Return the record with ``schedule`` in the place of the one with the same expression."""
        schedules, ended = (
            tuple(schedule if one.expression == schedule.expression else one for one in part)
            for part in (self.schedules, self.ended)
        )
        return replace(self, schedules=schedules, ended=ended)

    def with_added(self, schedule: Schedule) -> "RunHistory":
        """Return the record with a new schedule; one that had ended still limits its attempts."""
        old = self.find_ended(schedule.expression)
        if old is not None:
            schedule = replace(
                schedule, attempts=old.attempts, dropped_due_wall_ms=old.dropped_due_wall_ms
            )
        ended = tuple(one for one in self.ended if one is not old)
        return replace(self, schedules=(schedule, *self.schedules), ended=ended)

    def with_description(self, description: str | None) -> "RunHistory":
        return self if description is None else replace(self, description=description)

    def may_have_dropped(self, label: str, due_wall_ms: int) -> bool:
        """Return whether a due time is so old that the record of its run may have been dropped."""
        schedule = self.find_schedule(label)
        return schedule is not None and 0 < due_wall_ms <= schedule.dropped_due_wall_ms

    def count_attempts(self, label: str, due_wall_ms: int) -> int:
        """Return how many ended runs of a due time may have started; in doubt, a run counts."""
        count = int(self.may_have_dropped(label, due_wall_ms))
        for run in self.undone:
            if run.label == label:
                count = count + 1 if run.attempts is None else max(count, run.attempts)
        return count

    def successors_of(self, schedule: Schedule) -> list[Schedule]:
        """Return the schedules that appeared after the last start of ``schedule``, in order.

        A schedule that has only been registered neither has a successor nor is one.
        """
        if not schedule.has_started:
            return []
        later = (x for x in self.schedules if x.has_started and x.appeared_after(schedule))
        return sorted(later, key=lambda one: one.first_start_wall_ms)


class RunInProgress(ReplicatedStruct, frozen=True):
    """The run-once label and checkpoint sequence number of a lock's current exclusive hold."""

    lock: str
    label: str = ""
    sequence: int = 0
    """The highest sequence number with which the hold has saved a checkpoint."""
    # The following fields were added in cluster version 4.
    period_s: int = 0
    """The period from which the label is derived, or 0 if there is none."""
    due_wall_ms: int = 0
    """The due time from which the label is derived, or 0 if there is none."""
    machine: str = ""
    """The machine that the run's start named, or empty; from cluster version 6 on."""

    def find_machine(self, holder: str) -> str:
        """Return the machine that the start named, or else the one that ``holder`` shows."""
        return self.machine or machine_of(holder)


LockItem = TypeVar("LockItem", Checkpoint, RunHistory)


class _FrozenItems(Collection[LockItem]):
    """Items at one moment, in order of their locks. Any thread may read them."""

    def __init__(self, names: Sequence[Sequence[str]], items: dict[str, LockItem]) -> None:
        self._names = names
        self._items: dict[str, LockItem] = items

    def __len__(self) -> int:
        return len(self._items)

    def __iter__(self) -> Iterator[LockItem]:
        return (self._items[name] for block in self._names for name in block)

    def __contains__(self, item: object) -> bool:
        return item in self._items.values()


class PerLockMap(Generic[LockItem]):
    """A mapping from locks to checkpoints or runs, with a sorted index of the locks.

    Attributes:
        items: The items by lock; for reading only.
        names: Their locks in order; for reading only.

    """

    def __init__(self, items: Iterable[LockItem]) -> None:
        """Index ``items``, which must be sorted by lock."""
        self.items: dict[str, LockItem] = {item.lock: item for item in items}
        self.names = SortedNames(list(self.items))

    def set(self, item: LockItem) -> None:
        if item.lock not in self.items:
            self.names.add(item.lock)
        self.items[item.lock] = item

    def drop(self, lock: str) -> None:
        del self.items[lock]
        self.names.remove(lock)

    def freeze(self) -> Collection[LockItem]:
        """Return an immutable copy of the items."""
        return _FrozenItems(self.names.freeze(), self.items.copy())


class WorkResultStore:
    """Checkpoints and runs, with their indexes.

    Attributes:
        checkpoint_bytes: The size of all values.
        work: The current holds that have a label or a checkpoint sequence, by lock.
        failed: The locks whose last run failed or was lost.
        unused: The time at which each lock's recorded runs expire.

    """

    def __init__(
        self,
        bounds: Bounds,
        checkpoints: Iterable[Checkpoint],
        runs: Collection[RunHistory],
        work: Iterable[RunInProgress],
        count_job: Callable[[str, int], None],
    ) -> None:
        """Index ``checkpoints`` and ``runs``, which must be sorted by lock.

        ``count_job`` is called with a holder and 1 or -1 when it gains or loses a record of runs.
        """
        self._bounds = bounds
        self._count_job = count_job
        for one in runs:
            count_job(one.holder, 1)
        self.checkpoints = PerLockMap(checkpoints)
        self.checkpoint_bytes = sum(len(one.value) for one in self.checkpoints.items.values())
        self.runs = PerLockMap(runs)
        self.work = {one.lock: one for one in work}
        self.failed = SortedNames([one.lock for one in runs if _last_failure(one)])
        self.unused = Timers((one.lock, one.until_ms) for one in runs)
        self._latest_texts = Timers(
            (one.lock, tokens[-1]) for one in runs if (tokens := _tokens_of_failure_texts(one))
        )
        """The locks with failure texts, in the order of their latest text's fencing token."""

    def set_checkpoint(self, lock: str, checkpoint: Checkpoint | None) -> Checkpoint | None:
        """Set the checkpoint of ``lock``, or remove it (None); return the previous one."""
        old = self.checkpoints.items.get(lock)
        if checkpoint is not None:
            self.checkpoints.set(checkpoint)
            self.checkpoint_bytes += len(checkpoint.value)
        elif old is not None:
            self.checkpoints.drop(lock)
        self.checkpoint_bytes -= 0 if old is None else len(old.value)
        return old

    def copy_runs_in_progress(self) -> list[RunInProgress]:
        """Return the work records of current holds, in order of grant or first save."""
        return list(self.work.values())

    def label_of(self, lock: str) -> str:
        """Return the label of the current hold of ``lock``, or an empty string."""
        work = self.work.get(lock)
        return "" if work is None else work.label

    def find_successful_run(self, lock: str, label: str, period_s: int = 0) -> JobRun | None:
        """Return the successful run of ``lock`` for ``label``, or None."""
        runs = self.runs.items.get(lock)
        return None if runs is None else runs.find_successful_run(label, period_s)

    def failed_run(self, lock: str) -> JobRun | None:
        """Return the last run of ``lock`` if it failed or was lost, or else None."""
        return _last_failure(self.runs.items.get(lock))

    def renew_retention(self, lock: str, now_ms: int) -> RunHistory:
        """Restart the retention time of the runs of ``lock``, creating a record if needed."""
        until_ms, old = now_ms + self._bounds.runs_kept_ms, self.runs.items.get(lock)
        runs = RunHistory(lock, until_ms) if old is None else replace(old, until_ms=until_ms)
        self.set_runs(lock, runs)
        return runs

    def add_run(
        self, lock: str, run: JobRun, now_ms: int, *, cluster_version: int, has_started: bool = True
    ) -> None:
        """Record a finished run. A run without an outcome does not hide an earlier failure."""
        runs, dropped = self.renew_retention(lock, now_ms), None
        if run.end is RunEndStatus.SUCCEEDED:
            done, dropped = _append_run(runs.done, run, self._bounds.labels_per_lock)
            runs = replace(runs, done=done)
        elif cluster_version >= JOBS_LEVEL:
            if run.due_wall_ms and cluster_version >= START_TERMS_LEVEL:
                before = runs.count_attempts(run.label, run.due_wall_ms)
                run = replace(run, attempts=before + has_started)
            undone, dropped = _append_run(runs.undone, run, UNSUCCESSFUL_RUNS_MAX)
            runs = replace(runs, undone=undone)
        if dropped is not None and cluster_version >= START_TERMS_LEVEL:
            runs = _with_dropped_run_noted(runs, dropped, run.wall_ms)
        hides_failure = run.end is RunEndStatus.UNKNOWN and _last_failure(runs) is not None
        self.set_runs(lock, runs if hides_failure else replace(runs, last=run))
        if run.failure:
            self._drop_failure_texts(lock, FAILURE_TEXTS_PER_LOCK_MAX)
            if len(self._latest_texts.due_ms) > self._bounds.locks_with_failure_texts:
                self._drop_failure_texts(self._latest_texts.pop_due(NEVER_MS) or lock, 0)

    def _drop_failure_texts(self, lock: str, count_max: int) -> None:
        """Drop all but the latest ``count_max`` failure texts of ``lock``."""
        runs = self.runs.items[lock]
        dropped = _tokens_of_failure_texts(runs)[::-1][count_max:]

        def strip(run: JobRun) -> JobRun:
            return replace(run, failure="") if run.fencing_token in dropped else run

        last = runs.last and strip(runs.last)
        self.set_runs(lock, replace(runs, undone=tuple(map(strip, runs.undone)), last=last))

    def set_runs(self, lock: str, runs: RunHistory | None) -> None:
        """Set the runs of ``lock``, or remove them (None)."""
        for record, delta in ((runs, 1), (self.runs.items.get(lock), -1)):
            if record is not None:
                self._count_job(record.holder, delta)
        if self.failed_run(lock) is not None:
            self.failed.remove(lock)
        if runs is not None and (tokens := _tokens_of_failure_texts(runs)):
            self._latest_texts.set(lock, tokens[-1])
        else:
            self._latest_texts.discard(lock)
        if runs is None:
            self.runs.drop(lock)
            self.unused.discard(lock)
            return
        self.runs.set(runs)
        self.unused.set(lock, runs.until_ms)
        if _last_failure(runs) is not None:
            self.failed.add(lock)


def _append_run(
    runs: tuple[JobRun, ...], new_run: JobRun, count_max: int
) -> tuple[tuple[JobRun, ...], JobRun | None]:
    """Append a run; at the limit, drop the oldest run of the largest series, and return it too.

    This prevents a job that runs every minute from evicting the runs of a monthly job on the same
    lock. The run for the latest due time is retained too, however many earlier due times are caught
    up afterwards.
    """
    runs = (*runs, new_run)
    if len(runs) <= count_max:
        return runs, None
    series = [run.schedule_or_period for run in runs]
    largest = Counter(series).most_common(1)[0][0]
    oldest, *others = (place for place, one in enumerate(series) if one == largest)
    if others and all(runs[place].due_wall_ms < runs[oldest].due_wall_ms for place in others):
        oldest = others[0]
    return runs[:oldest] + runs[oldest + 1 :], runs[oldest]


def _with_dropped_run_noted(runs: RunHistory, dropped: JobRun, wall_ms: int) -> RunHistory:
    """Note in its schedule that a run was dropped, unless a later run of its label has the count.

    A due time in the future is not noted, because all due times until then would be in doubt.
    """
    schedule = runs.find_schedule(dropped.label)
    if schedule is None or not schedule.dropped_due_wall_ms < dropped.due_wall_ms <= wall_ms:
        return runs
    is_success = dropped.end is RunEndStatus.SUCCEEDED
    if not is_success and any(run.label == dropped.label for run in (*runs.done, *runs.undone)):
        return runs
    return runs.with_schedule(replace(schedule, dropped_due_wall_ms=dropped.due_wall_ms))


def _tokens_of_failure_texts(runs: RunHistory) -> list[int]:
    """Return the fencing tokens of the runs that have a failure text, oldest first."""
    return sorted({run.fencing_token for run in (*runs.undone, runs.last) if run and run.failure})


def _last_failure(runs: RunHistory | None) -> JobRun | None:
    last = None if runs is None else runs.last
    if runs is None or last is None or last.end not in {RunEndStatus.FAILED, RunEndStatus.LOST}:
        return None
    # A failed catch-up run for an earlier due time is ignored if a run for a later due time
    # succeeded.
    later = (run for run in runs.done if run.due_wall_ms > last.due_wall_ms > 0)
    return None if any(run.schedule_or_period == last.schedule_or_period for run in later) else last
