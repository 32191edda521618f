"""Judges what a cluster says about a job by what really happened on its machines.

A job is healthy only on evidence of success, and no start is dropped in silence unless another
machine did that same work. The oracle uses none of the product's code and none of its labels.
"""

from collections import Counter
from typing import Any, NamedTuple

from tests.support.scheduled_year.timeline import BEGIN, Episode, Start, Timeline, moment
from tests.support.scheduled_year.users import (
    FAILING,
    FUTURE_RUN,
    MISSED,
    OFF_SCHEDULE,
    OVERRUN,
)

_TOLERANCE_S = 0.01
"""Nodes count whole milliseconds."""


class ViolationError(AssertionError):
    pass


class _Run(NamedTuple):
    start: Start
    began_s: float


def problems_of(job: Any) -> frozenset[str]:
    """Return the problems in a job's body."""
    flags = {flag for flag in (FAILING, OVERRUN, OFF_SCHEDULE, FUTURE_RUN) if job.get(flag)}
    return frozenset(flags | ({MISSED} if job["state"] == MISSED else set()))


class Oracle:
    """Is told of each event with its true time; raises :class:`ViolationError` at a broken promise.

    Attributes:
        seen: Counts of what happened, so that tests can check coverage.
        skipped: The due times that were refused as overdue, and have not run.
        report_delays_s: For each mistake, the longest time until its lasting problem was shown.
        end_delays_s: Likewise, from its repair to the last look that showed a problem.

    """

    def __init__(self, timeline: Timeline) -> None:
        self.seen: Counter[str] = Counter()
        self.skipped: set[float] = set()
        self.report_delays_s: dict[str, float] = {}
        self.end_delays_s: dict[str, float] = {}
        self._timeline = timeline
        self._done: set[Any] = set()
        self._active: _Run | None = None
        self.done_s = self._failed_s = timeline.starts[0].due.at_s - 1
        """The latest due times with a success and with a failure."""
        self._has_failed_last = self._was_slow = False
        self._reported: Episode | None = None

    def _require(self, holds: Any, broken: str, now_s: float, detail: object) -> None:
        if not holds:
            episode = self._timeline.episode_at(now_s)
            state = "correct"
            if episode is not None:
                span = f"{moment(episode.begin_s):%F %T} to {moment(episode.repair_s):%F %T}"
                state = f"{episode.mistake.name}, {span}"
            user = self._timeline.user.name
            raise ViolationError(f"{broken}: {user} ({state}) at {moment(now_s):%F %T}: {detail}")

    # Starts

    def on_response(self, now_s: float, start: Start, response: Any, waiting: list[Start]) -> None:
        """Judge the last response to a start; ``waiting`` are the starts that still wait."""
        code, warning = response.get("code", "granted"), response.get("scheduleWarning")
        episode = self._timeline.episode_at(start.at_s)
        has_wrong_clock = episode is not None and episode.mistake.has_wrong_clock
        is_done = start.work in self._done
        next_s = start.at_s - start.late_s + start.due.interval_s
        detail = f"{start.machine}, {start.kind} at {moment(start.at_s):%F %T}: {response}"
        self.seen[f"starts: {start.kind}"] += 1
        self.seen["warnings"] += bool(warning)

        def require(holds: Any, broken: str) -> None:
            self._require(holds, broken, now_s, detail)

        if code == "granted":
            is_excused = warning and self._timeline.user.moves_schedule
            require(not is_done or is_excused or start.setup.leader_clock_s, "ran twice")
            require(not start.setup.skips_overdue or now_s < next_s + _TOLERANCE_S, "ran overdue")
            require(all(one.due.at_s >= start.due.at_s for one in waiting), "ran out of order")
            self.seen["repeated with a warning"] += bool(is_done and is_excused)
            self.skipped.discard(start.due.at_s)
            self._active = _Run(start, now_s)
        elif code == "already_done":
            # No cluster can tell a timer's extra start within the grace from a standby's delay.
            is_like_standby = start.setup.timer and start.late_s < start.due.grace_s
            require(is_done or warning or is_like_standby, "dropped in silence")
            kind = "done elsewhere" if is_done else "with a warning" if warning else "in the grace"
            self.seen[f"dropped: {kind}"] += 1
        elif code == "overdue":
            require(start.setup.skips_overdue and now_s > next_s - _TOLERANCE_S, "refused")
            self.seen["dropped: overdue"] += 1
            if not (is_done or (self._active and self._active.start.due == start.due)):
                self.skipped.add(start.due.at_s)
        else:
            is_ahead = has_wrong_clock and "startedAt" in str(response)
            require(code == "wait_timeout" or is_ahead, "refused")
            self.seen["dropped: with an error"] += 1
            return
        if not has_wrong_clock:
            self._judge_warning(now_s, start, warning, detail)

    def _judge_warning(self, now_s: float, start: Start, warning: str | None, detail: str) -> None:
        timeline, beyond_s = self._timeline, start.late_s - start.due.grace_s
        is_far = start.kind != "explicit" and beyond_s > -_TOLERANCE_S
        self._require(warning or not is_far or beyond_s < _TOLERANCE_S, "no warning", now_s, detail)
        is_first = timeline.user.is_ambiguous and start.due == timeline.starts[0].due
        is_edited = timeline.user.moves_schedule and any(
            0 <= start.at_s - edit_s < 1.1 * start.due.interval_s
            for one in timeline.episodes
            for edit_s in (one.begin_s, one.repair_s)
        )
        is_allowed = is_far or is_first or is_edited
        self._require(is_allowed or not warning, "false warning", now_s, detail)

    def on_run_end(self, now_s: float, *, is_success: bool) -> None:
        assert self._active is not None
        (start, began_s), self._active = self._active, None
        self.seen["runs: succeeded" if is_success else "runs: failed"] += 1
        self._has_failed_last = not is_success
        if not is_success:
            self._failed_s = max(self._failed_s, start.due.at_s)
            return
        self._done.add(start.work)
        if start.due.at_s >= self.done_s:
            self.done_s, self._was_slow = start.due.at_s, now_s - began_s >= start.due.interval_s

    # Reports

    def _evidence(self, now_s: float, *, is_certain: bool) -> set[str]:
        """Return the problems that the runs so far show for certain, or possibly."""
        timeline, active, found = self._timeline, self._active, set()
        now_s += -_TOLERANCE_S if is_certain else _TOLERANCE_S

        def deadline_s(due: Any) -> float:
            return (due.last_zone_s if is_certain else due.at_s) + due.grace_s

        if self._failed_s > self.done_s and (self._has_failed_last or not is_certain):
            found.add(FAILING)
        due = timeline.due_after(max(self.done_s, self._failed_s))
        if active and active.start.due == due and active.began_s < deadline_s(due):
            due = timeline.due_after(due.at_s)
        if now_s >= deadline_s(due):
            found.add(MISSED)
        running_s = active and max(active.began_s, active.start.due.at_s)
        if self._was_slow or (running_s and now_s >= timeline.due_after(running_s).at_s):
            found.add(OVERRUN)
        return found

    def judge_job(self, now_s: float, job: Any) -> None:
        shown, episode = problems_of(job), self._timeline.episode_at(now_s)
        self.seen["looks"] += 1
        self.seen.update(f"problems: {one}" for one in shown)

        def require(holds: Any, broken: str) -> None:
            self._require(holds, broken, now_s, f"it shows {sorted(shown)}: {job}")

        require(job["problem"] == bool(shown), "inconsistent")
        # A leader whose clock is behind learns that much later that a due time has come.
        behind_s = min(0, self._timeline.setup_at(now_s).leader_clock_s)
        certain = self._evidence(now_s + behind_s, is_certain=True)
        require(shown or not certain, "false all-clear")
        require(FAILING in shown or FAILING not in certain, "hidden failure")
        allowed = self._evidence(now_s, is_certain=False)
        if episode is not None:
            allowed |= {episode.mistake.lasting, *episode.mistake.also}
            self._judge_episode(now_s, episode, shown, require)
        require(shown <= allowed, "false alarm")

    def _judge_episode(
        self, now_s: float, episode: Episode, shown: frozenset[str], require: Any
    ) -> None:
        mistake, name = episode.mistake, episode.mistake.name
        if now_s >= episode.repair_s:
            require(not shown or now_s < episode.over_s - 1, "not ended")
            if shown:
                delay_s = now_s - episode.repair_s
                self.end_delays_s[name] = max(self.end_delays_s.get(name, 0), delay_s)
        elif mistake.lasting in shown:
            is_alone = len(shown) == 1 or now_s < episode.reported_s
            require(is_alone or not mistake.is_only_problem, "comes and goes")
            if self._reported != episode:
                self._reported, delay_s = episode, now_s - episode.begin_s
                self.report_delays_s[name] = max(self.report_delays_s.get(name, 0), delay_s)
        elif mistake.lasting:
            require(self._reported != episode, "comes and goes")
            require(now_s < episode.reported_s, "not reported")

    def judge_runs(self, now_s: float, job: Any) -> None:
        """Check that the due times that were skipped since the last call are listed as missed."""
        missed = (run["dueAtMs"] for run in job["runs"] if run["outcome"] == MISSED)
        unlisted = self.skipped - {ms / 1_000 - BEGIN.timestamp() for ms in missed}
        self._require(not unlisted, "forgotten", now_s, [str(moment(x)) for x in unlisted])
        self.skipped.clear()
