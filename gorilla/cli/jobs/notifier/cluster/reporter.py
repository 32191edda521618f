"""Surveys the cluster when that is due, and delivers the news under a lock of its own.

Every machine surveys, because each has its own token and may reach other members. Without
findings, a survey only reads.
"""

from contextlib import suppress
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from gorilla.cli.jobs.notifier.checks import (
    Notifier,
    add_obstacle_note,
    fetch_checkpoint,
    try_lock,
)
from gorilla.cli.jobs.notifier.cluster.survey import Survey, survey_cluster
from gorilla.cli.jobs.notifier.cluster.tracking import (
    SURVEY_INTERVAL_S,
    Tracked,
    read_tracked,
    track_findings,
)
from gorilla.cli.jobs.notifier.cluster.wording import describe_news
from gorilla.cli.jobs.notifier.messages import Message
from gorilla.cli.jobs.notifier.state_files import StateFile
from gorilla.cli.terminal.times import wall_clock_now
from gorilla.client import HeldLock
from gorilla.client.errors import GorillaError, Unavailable


class LastSurvey(msgspec.Struct, frozen=True):
    """What this machine remembers of its last survey.

    Attributes:
        was_refused: Whether the lock was refused; the next refusal then delays no message.
        unsaved: A checkpoint that could not be replaced, and what should have replaced it.

    """

    at_s: int = 0
    was_refused: bool = False
    unsaved: tuple[list[Tracked], list[Tracked]] | None = None


class _Plan(NamedTuple):
    saved: list[Tracked]
    tracked: list[Tracked]
    message: Message | None


class ClusterReporter:
    """The part of one round that concerns the cluster's findings."""

    def __init__(self, notifier: Notifier, file: StateFile[LastSurvey]) -> None:
        self._notifier, self._file, self._last = notifier, file, file.value or LastSurvey()
        self._lock = f"{notifier.lock}-cluster"
        self._now = wall_clock_now()
        self._now_s = int(self._now.timestamp())

    def report_if_due(self) -> None:
        """Deliver what is new. After an error, the next check tries again.

        Raises:
            CommandError: The delivery failed.
            GorillaError: The findings or the checkpoint could not be read.

        """
        if abs(self._now_s - self._last.at_s) < SURVEY_INTERVAL_S:
            return
        client = self._notifier.client
        survey = survey_cluster(client.settings, self._now)
        if survey is None:
            raise Unavailable("no endpoint has described the cluster")
        plan = self._make_plan(fetch_checkpoint(client, self._lock), survey)
        if plan.tracked == plan.saved and plan.message is None:
            self._file.store(LastSurvey(self._now_s))
            return
        hold_or_refusal = try_lock(client, self._lock, "reports findings of the cluster")
        if isinstance(hold_or_refusal, HeldLock):
            self._finish_under_lock(hold_or_refusal, survey)
        elif self._last.was_refused:
            self._finish_without_lock(hold_or_refusal, plan)
        else:  # probably another notifier is at work; the next check will see its checkpoint
            self._file.store(replace(self._last, was_refused=True))

    def _finish_under_lock(self, held: HeldLock, survey: Survey) -> None:
        try:
            plan = self._make_plan(held.checkpoint, survey)
            if plan.message is not None:
                self._notifier.destination.deliver(plan.message)
            self._file.store(LastSurvey(self._now_s, unsaved=(plan.saved, plan.tracked)))
            held.release(checkpoint=plan.tracked)
            self._file.store(LastSurvey(self._now_s))
        finally:
            with suppress(GorillaError):  # the lease is short, and an earlier error matters more
                held.release()

    def _finish_without_lock(self, refusal: GorillaError, plan: _Plan) -> None:
        if plan.message is not None:
            message = add_obstacle_note(plan.message, refusal, self._notifier.scope.prefix)
            self._notifier.destination.deliver(message)
        unsaved = plan.saved, plan.tracked
        self._file.store(LastSurvey(self._now_s, was_refused=True, unsaved=unsaved))

    def _make_plan(self, checkpoint: object, survey: Survey) -> _Plan:
        saved = read_tracked(checkpoint)
        outdated, unsaved = self._last.unsaved or (None, saved)
        tracked, news = track_findings(unsaved if saved == outdated else saved, survey, self._now_s)
        remaining = sum(one.is_reported for one in tracked)
        message = describe_news(news, survey, self._notifier.scope, remaining) if news else None
        return _Plan(saved, tracked, message)
