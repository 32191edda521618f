"""One check of a notifier: what has changed since the checkpoint, delivered under the lock.

The lock only keeps machines from sending the same message. A machine that can't get the lock, and
doesn't see the checkpoint advance, delivers without the lock, and remembers its progress locally.
"""

import hashlib
import shlex
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import msgspec
from msgspec.structs import replace

from gorilla.cli.jobs.notifier.destinations import Destination
from gorilla.cli.jobs.notifier.messages import Message
from gorilla.cli.jobs.notifier.plans import CRON_INTERVAL_S, Plan, Planner
from gorilla.cli.jobs.notifier.progress import RecentOutage, UnsavedProgress
from gorilla.cli.jobs.notifier.scope import Scope
from gorilla.cli.jobs.notifier.state_files import StateFile
from gorilla.client import Client, HeldLock
from gorilla.client.calls.call import build_read_call, mark_required_feature
from gorilla.client.errors import (
    Conflict,
    Forbidden,
    GorillaError,
    LockHeld,
    LockLost,
    NotFound,
    QuotaExceeded,
    RequestRefused,
)
from gorilla.wire.job_changes import JobChangesBody
from gorilla.wire.jobs import JobCountsBody

CHANGES_MAX: Final = 50
LEASE_S: Final = 30.0
HOLD_S_MAX: Final = 180.0
"""Longer than any delivery, except to an output that nobody reads."""

WAIT_S_MAX: Final = 45.0
"""Outlasts a dead holder's lease and a usual delivery, but ends before cron's next start."""

_POLL_INTERVAL_S: Final = 1.0
_SCAN_S_MAX: Final = 45.0
"""Added to the timeouts, because a busy node needs seconds for thousands of changes."""

_DIGEST_ROUNDS: Final = 20_000


def name_lock(prefix: str, destination: Destination) -> str:
    """Name a destination's lock. Others can read the name, so the digest is short and slow."""
    secret = destination.identity.encode(errors="surrogateescape")
    digest = hashlib.pbkdf2_hmac("sha256", secret, prefix.encode(), _DIGEST_ROUNDS, 6)
    return f"{prefix}.notify/{digest.hex()}"


def explain_obstacle(obstacle: GorillaError, prefix: str) -> str:
    """Return why the lock or its checkpoint could not be used; a remedy has its own line."""
    sentence = f"{str(obstacle).rstrip('.')}."
    if isinstance(obstacle, LockHeld | QuotaExceeded):
        return sentence
    exemption = f"gorilla policy set {shlex.quote(f'{prefix}.notify/')} --no-rules"
    return f"{sentence}\nIf a policy is the cause, exempt the notifiers: {exemption}"


def add_obstacle_note(message: Message, obstacle: GorillaError, prefix: str) -> Message:
    remark = "The notifier can't use its lock, so another machine may repeat this message."
    note = f"{message.note}\n{remark}\n{explain_obstacle(obstacle, prefix)}"
    return replace(message, note=note.lstrip())


def try_lock(client: Client, name: str, reason: str) -> HeldLock | GorillaError:
    """Return the hold, or the error of a holder, a policy or a quota that is in the way."""
    try:
        return client.lock(name, timeout=LEASE_S, max_lifetime=HOLD_S_MAX, reason=reason).acquire()
    except Forbidden as error:
        if error.policy is None:
            raise
        return error
    except (Conflict, QuotaExceeded, LockLost) as error:
        return error


def fetch_checkpoint(client: Client, lock: str) -> object:
    try:
        return client.checkpoints.get(lock).value
    except NotFound:
        return None


class CheckResult(msgspec.Struct, frozen=True):
    """How a check has ended. All messages of its plan have been delivered.

    Attributes:
        is_first: Whether this was the destination's first check ever.
        obstacle: Why the lock or its checkpoint could not be used, although the plan needed that.

    """

    plan: Plan
    is_first: bool = False
    obstacle: GorillaError | None = None


class Notifier(msgspec.Struct, frozen=True, kw_only=True):
    client: Client
    destination: Destination
    lock: str
    scope: Scope
    unsaved: StateFile[UnsavedProgress]
    every_s: float | None = None
    remind_s: float | None = None
    monotonic: Callable[[], float] = time.monotonic
    sleep: Callable[[float], object] = time.sleep

    def check_jobs(self, outage: RecentOutage | None = None) -> CheckResult:
        """Deliver what is new, unless the checkpoint shows that another machine has.

        Without news, most checks only read: a hold for each would flood the history.

        Raises:
            CommandError: A delivery failed.
            GorillaError: The cluster is away, or refuses the notifier.

        """
        deadline_s = self.monotonic() + WAIT_S_MAX
        plan = self._plan_check(self._fetch_checkpoint(), outage)
        if plan.progress is not None:
            # Cron starts all notifiers at once, so another may have saved while this one planned.
            plan = self._update_plan(plan, self._fetch_checkpoint(), outage)
        while plan.progress is not None:
            hold_or_refusal = self._try_lock()
            if isinstance(hold_or_refusal, HeldLock):
                return self._finish_under_lock(hold_or_refusal, plan, outage)
            refusal, state = hold_or_refusal, self.client.show(self.lock)
            checkpoint = state.checkpoint.value if state.checkpoint else None
            plan = self._update_plan(plan, checkpoint, outage)
            # A minimum gap begins with the grant, so its refusal can hide a holder.
            has_holder = state.held or isinstance(refusal, LockHeld)
            is_worth_waiting = plan.is_urgent and has_holder
            if not is_worth_waiting or self.monotonic() >= deadline_s:
                return self._finish_without_lock(refusal, plan)
            self.sleep(_POLL_INTERVAL_S)
        return CheckResult(plan)

    def verify_access(self) -> GorillaError | None:
        """Raise the error with which the cluster would refuse a check; return a mere obstacle."""
        self._fetch_changes(None)
        hold_or_refusal = self._try_lock()
        if isinstance(hold_or_refusal, HeldLock):
            hold_or_refusal.release()
            return None
        if isinstance(hold_or_refusal, LockHeld):  # another notifier is at work
            return None
        return hold_or_refusal

    def fetch_counts(self) -> JobCountsBody:
        return self.client.jobs.page(self.scope.prefix or None, limit=1).counts

    def _finish_under_lock(
        self, held: HeldLock, plan: Plan, outage: RecentOutage | None
    ) -> CheckResult:
        try:
            plan = self._update_plan(plan, held.checkpoint, outage)
            for message in plan.messages:
                self.destination.deliver(message)
            obstacle = self._save_and_release(held, plan)
        finally:
            with suppress(GorillaError):  # the lease is short, and an earlier error matters more
                held.release()
        if obstacle is not None:
            return CheckResult(plan, obstacle=obstacle)
        return CheckResult(plan, is_first=plan.checkpoint is None)

    def _save_and_release(self, held: HeldLock, plan: Plan) -> GorillaError | None:
        """Save the plan's progress, if it has any; return the obstacle if the cluster refuses."""
        if plan.progress is None:
            return None
        try:
            held.release(checkpoint=plan.progress)
        except GorillaError as error:
            self._store_progress_locally(plan)
            if isinstance(error, LockLost | RequestRefused):
                return error
            raise
        self.unsaved.clear()
        return None

    def _finish_without_lock(self, refusal: GorillaError, plan: Plan) -> CheckResult:
        for message in plan.messages:
            self.destination.deliver(add_obstacle_note(message, refusal, self.scope.prefix))
        self._store_progress_locally(plan)
        return CheckResult(plan, obstacle=refusal if plan.is_urgent else None)

    def _store_progress_locally(self, plan: Plan) -> None:
        if plan.progress is None:
            return
        consequence = "the message will be repeated" if plan.messages else ""
        self.unsaved.store(UnsavedProgress(plan.checkpoint, plan.progress), consequence)

    def _try_lock(self) -> HeldLock | GorillaError:
        return try_lock(self.client, self.lock, "reports changes of jobs")

    def _update_plan(self, plan: Plan, checkpoint: object, outage: RecentOutage | None) -> Plan:
        """Return the plan, or a new one if another notifier has replaced its checkpoint."""
        if checkpoint == plan.checkpoint:
            return plan
        return self._plan_check(checkpoint, outage)

    def _plan_check(self, checkpoint: object, outage: RecentOutage | None) -> Plan:
        planner = Planner(
            scope=self.scope,
            fetch_changes=self._fetch_changes,
            fetch_counts=self.fetch_counts,
            interval_s=self.every_s or CRON_INTERVAL_S,
            remind_s=self.remind_s,
        )
        return planner.plan_check(checkpoint, self.unsaved.value, outage)

    def _fetch_checkpoint(self) -> object:
        return fetch_checkpoint(self.client, self.lock)

    def _fetch_changes(self, since_ms: int | None) -> JobChangesBody:
        query = {"since": since_ms, "prefix": self.scope.prefix or None, "limit": CHANGES_MAX}
        call = build_read_call("/api/v1/job-changes", JobChangesBody, query, wait_s=_SCAN_S_MAX)
        return self.client.jobs._send_call(mark_required_feature("the changes of jobs", call))  # noqa: SLF001  not for programs
