"""Explains a job's problems, warnings and changes, for the page, the command line and messages.

The words have no absolute times, because each viewer has its own time zone. A command with
arguments is the finding's own command, or else ends the remedy, so that a reader can copy it.
"""

from collections.abc import Callable, Iterable, Sequence
from math import ceil
from typing import Final, NamedTuple

from msgspec import UNSET
from msgspec.structs import replace

from gorilla.domain.holders import owner_of
from gorilla.domain.state.results import JobRun
from gorilla.service.jobs.calendar import CronSchedule
from gorilla.service.jobs.causes import (
    Cause,
    find_edited_schedule,
    find_failure_cause,
    find_stopped_run,
)
from gorilla.service.jobs.instability import RELAPSE_MS_MAX
from gorilla.service.jobs.problems import Finding, Kind
from gorilla.service.jobs.records import ActiveRun, MissedRun, list_failures, parse_expression_of
from gorilla.service.jobs.starts import ScheduledJobStart
from gorilla.service.jobs.states import JobState, ScheduleStatus
from gorilla.service.jobs.views import JobView
from gorilla.text.quantities import format_count, format_duration, format_exact_duration
from gorilla.text.shell import format_command
from gorilla.values.owners import parse_owner_host
from gorilla.wire.jobs import JobFindingBody
from gorilla.wire.schedules import ATTEMPTS_MAX
from gorilla.wire.times import format_timestamp

_FAILURE_TITLES: Final = {
    Cause.EXIT_CODE: "failed",
    Cause.LEASE_EXPIRED: "failed: its lease expired",
    Cause.FORCED: "failed: its lock was force-released",
    Cause.LOST: "failed: its lock was lost",
    Cause.STOPPED: "was stopped during a run",
}
_ENDED_PROBLEMS: Final = {
    Kind.MISSED: "The job is no longer missed.",
    Kind.FAILED: "The job no longer fails.",
    Kind.OVERRUN: "No run lasts past the next due time any more.",
    Kind.OFF_SCHEDULE: "The starts that were far from their due times have ceased.",
    Kind.FUTURE_RUN: "No run is ahead of its due time any more.",
}
_START_CONDITIONS: Final = "the scheduler, the job's line and the access token for Gorilla"


class _Words(NamedTuple):
    title: str
    why: str
    remedy: str = ""
    command: str = ""
    machines: Sequence[str] = ()


def explain_finding(view: JobView, finding: Finding) -> JobFindingBody:
    words = _EXPLANATIONS[finding.kind](view, finding)
    if _has_succeeded_since(view, finding):
        names = _join_names(words.machines, "and") or "the job's machines"
        why = f"{words.why} A later run has just succeeded."
        words = words._replace(why=why, remedy=f"Nothing is urgent, but check {names}.", command="")
    return JobFindingBody(
        kind=finding.kind.value,
        cause=(finding.cause or finding.kind).value,
        title=words.title,
        why=_join_sentences(_describe_improvement(finding), words.why),
        remedy=words.remedy or UNSET,
        command=words.command or UNSET,
        schedule=finding.expression or UNSET,
        machines=tuple(words.machines),
    )


def explain_change(view: JobView, findings: Sequence[Finding]) -> JobFindingBody:
    """Explain the first of a job's changes, and name the others, which get no later message."""
    first, *others = (explain_finding(view, finding) for finding in findings)
    sentences = [first.why]
    for other in others:
        if other.title == first.title:
            sentences.append(other.why)
        else:
            sentences.append(f"Apart from that, the job {other.title}. {other.why}")
    return replace(first, why=_join_sentences(*sentences))


def _has_succeeded_since(view: JobView, finding: Finding) -> bool:
    """Return whether a success has ended a change's problem; the job's view can be newer."""
    if not finding.is_broken or finding.cause is Cause.UNSTABLE:
        return False
    for status in view.status.live_schedules:
        if status.schedule.expression == finding.expression:
            old = finding.schedule
            assert old is not None
            return status.state is JobState.OK and status.due_wall_ms >= old.due_wall_ms
    return False


# Failures


def _explain_failure(view: JobView, finding: Finding) -> _Words:
    run = finding.run
    assert isinstance(run, JobRun)
    if finding.cause is Cause.UNSTABLE:
        return _explain_instability(view, finding, run)
    cause, machine = find_failure_cause(run), run.known_machine
    title, why = _FAILURE_TITLES[cause], _describe_failure(run)
    if _follows_instability(finding):
        title, why = "fails steadily", f"The job was unstable, and now only fails. {why}"
    check = f"Check {machine}, and how much of the work was done."
    if cause is Cause.EXIT_CODE:
        check = f"Find the error in the job's output on {machine}, and correct it."
    rerun, command = _suggest_rerun(view, finding.schedule, run)
    if _has_no_attempt_left(view, finding.schedule, run):
        rerun = _add_advice_on_attempts(view, run, rerun, command)
    remedy = _join_sentences(check, rerun)
    return _Words(
        title, _join_sentences(why, _name_schedule(view, finding)), remedy, command, [machine]
    )


def _follows_instability(finding: Finding) -> bool:
    return any(problem.cause is Cause.UNSTABLE for problem in finding.ended)


def _describe_failure(run: JobRun) -> str:
    # Views show the due time of a scheduled run, but no other label.
    label = "" if run.due_wall_ms else f" for {run.label}"
    name = f"run{label} on {run.known_machine}"
    subject = f"The {name}"
    match find_failure_cause(run):
        case Cause.LEASE_EXPIRED:
            return (
                f"The lease of the {name} expired, as after a crash, a reboot or a network outage."
            )
        case Cause.FORCED:
            return f"{subject} lost its lock to a forced release."
        case Cause.LOST:
            return f"{subject} lost its lock: the lease expired, or was force-released."
        case Cause.STOPPED:
            return f"{subject} began, but ended without an outcome, as when a signal stops it."
        case _ if run.signal:
            return f"{subject} was ended by {run.signal}."
        case _:
            code = f" with exit code {run.exit_code}" if run.exit_code else ""
            return f"{subject} failed{code}."


def _explain_instability(view: JobView, finding: Finding, run: JobRun) -> _Words:
    recent = _list_failures_since(view, finding.expression, run.wall_ms - RELAPSE_MS_MAX) or [run]
    why = (
        f"The job keeps changing between failure and success: {format_count(len(recent), 'run')} "
        f"failed in the last {_format_age(view, recent[0].wall_ms)}."
    )
    return _Words(
        "is unstable",
        _join_sentences(why, _describe_failure(run), _name_schedule(view, finding)),
        "Look for what the failed runs have in common. Further failures are not reported until the "
        "job has only succeeded, or only failed, for a while (at most about an hour).",
        _format_job_command("gorilla job show", view),
        sorted({failure.known_machine for failure in recent}),
    )


def _list_failures_since(view: JobView, expression: str, since_ms: int) -> list[JobRun]:
    return [
        failure
        for failure in list_failures(view.status.runs)
        if parse_expression_of(failure) == expression and failure.wall_ms > since_ms
    ]


def _explain_repair(view: JobView, finding: Finding) -> _Words:
    run = finding.run
    assert isinstance(run, JobRun)
    machine = run.known_machine
    remedy = f"Check {machine}. No other attempt has done the work of that run."
    if any(success.label == run.label for success in view.status.runs.done):
        remedy = (
            f"Nothing is urgent, but check {machine}: its further failures are not reported as "
            "long as they keep coming and other attempts do their work."
        )
    return _Words(
        "failed, and a later run succeeded", _describe_failure(run), remedy, "", [machine]
    )


# Misses


def _explain_miss(view: JobView, finding: Finding) -> _Words:
    status = finding.schedule
    assert status is not None
    due = f"due {_format_age(view, status.due_wall_ms)} ago"
    if len(view.status.live_schedules) > 1:
        due += f" by the schedule {_quote_schedule(status)}"
    rerun, command = _suggest_rerun(view, status, None)
    if stopped := find_stopped_run(view.status.runs, status):
        why = f"The run that was {due} has not succeeded. {_describe_failure(stopped)}"
        check = f"Check {stopped.known_machine}, and how much of the work was done."
        title = "was stopped during a run, which was not repeated"
        return _Words(title, why, f"{check} {rerun}", command, [stopped.known_machine])
    if finding.cause is Cause.BLOCKED:
        return _explain_blocked_start(view, status, due)
    if finding.cause is Cause.SCHEDULE_CHANGED and (
        newer := find_edited_schedule(view.status, status)
    ):
        return _explain_edit(view, status, newer, due)
    machines = [starter.machine for starter in status.machines]
    names = _join_names(machines, "and")
    has_more = _find_latest_missed_ms(view, status) > status.due_wall_ms
    why = f"No run began in time; {'the first of several' if has_more else 'one'} was {due}."
    if not status.schedule.has_started:
        why += " The schedule was registered, but has never been started."
    # This comes first, because a notifier that knows of an outage puts a condition before it.
    check = f"Check {_START_CONDITIONS} on {names or 'its machines'}."
    what = "this schedule" if len(view.status.live_schedules) > 1 else "the job"
    retire = f"If {what} is no longer meant to run, retire it: {_format_retirement(view, status)}"
    remedy = _join_sentences(check, rerun, retire)
    return _Words("missed a run", why, remedy, command, machines)


def _explain_blocked_start(view: JobView, status: ScheduleStatus, due: str) -> _Words:
    machines = [
        starter.machine
        for starter in status.machines
        if starter.last_due_wall_ms >= status.due_wall_ms
    ]
    names = _join_names(machines, "and") or "A machine"
    why = f"The run that was {due} is missed. {names} started the job, but did not get the lock."
    remedy, command = _suggest_rerun(view, status, None)
    explain = _format_job_command("gorilla lock explain", view)
    if view.is_held and not status.is_running:
        remedy = "See who holds the lock; another start would only wait for that holder."
        command = explain
    elif not status.is_running:
        remedy += f" For the reason, see the job's output there, or the lock's history: {explain}"
    return _Words("missed a run: it did not get its lock", why, remedy, command, machines)


def _explain_edit(view: JobView, old: ScheduleStatus, new: ScheduleStatus, due: str) -> _Words:
    machines = [starter.machine for starter in old.machines]
    names = _join_names(machines, "and")
    listed = f" ({names})" if names else ""
    leave = _format_job_command("gorilla job leave", view, "--schedule", old.schedule.expression)
    return _Words(
        "missed a run, perhaps because its schedule was edited",
        f"No machine started the run that was {due}. The starts by that schedule ceased when the "
        f"schedule {_quote_schedule(new)} appeared.",
        "If both schedules are meant to run, restore the old line. If it was an edit, end the "
        f"old schedule with the command below on each machine{listed}. Or an operator with "
        f"the right break can end it once for all machines: {_format_retirement(view, old)}",
        leave,
        machines,
    )


def _explain_skip(view: JobView, finding: Finding) -> _Words:
    run = finding.run
    assert isinstance(run, MissedRun | JobRun)
    due = f"the due time {_format_age(view, run.due_wall_ms)} ago"
    why = f"No run began for {due}."
    if isinstance(run, JobRun):
        why = f"No run succeeded for {due}. {_describe_failure(run)}"
    return _Words(
        "skipped a run, and a later run succeeded",
        _join_sentences(why, _name_schedule(view, finding)),
        "If each due time has work of its own, make up for that run with --started-at.",
    )


def _suggest_rerun(
    view: JobView, status: ScheduleStatus | None, failure: JobRun | None
) -> tuple[str, str]:
    """Return how to make up for a run, and the command for that if there is one."""
    job = view.status
    if _is_run_in_progress(view, status):
        return "A run is in progress; the problem ends when a run succeeds.", ""
    if status is not None:
        options = _list_rerun_options(view, status, failure)
    elif failure is not None and not failure.due_wall_ms:
        options = [f"--once-for={failure.label}"]
    else:
        return "", ""
    obstacle = "The job is paused, so an operator must first resume it." if job.pause else ""
    if status is not None and (names := _name_crontab_machines(view, status)):
        typing = (
            f"To repeat the run, use the job run command below on {names}. If the client there is "
            "too old for that, type the command of the job's crontab line."
        )
        has_others = len(job.live_schedules) > 1
        only = ["--schedule", status.schedule.expression] if has_others else []
        command = _format_job_command("gorilla job run", view, *only)
        return _join_sentences(obstacle, typing), command
    line = _format_job_command("gorilla run", view, *options)
    adding = (
        "To make up for the run, add the options below to the job's own line; the cluster knows "
        "neither its command nor its other locks."
    )
    # Only the first -- ends the options; a second one would be taken for the command.
    separator = "" if job.runs.lock.startswith("-") else " --"
    return _join_sentences(obstacle, adding), f"{line}{separator} COMMAND"


def _name_crontab_machines(view: JobView, status: ScheduleStatus) -> str:
    """Name the machines that have the schedule's line; missing ones only if there is no other."""
    missing = {absence.machine for absence in view.status.absences}
    machines = [starter.machine for starter in status.machines if starter.is_crontab]
    return _join_names([name for name in machines if name not in missing] or machines, "or")


def _has_no_attempt_left(view: JobView, status: ScheduleStatus | None, failure: JobRun) -> bool:
    if status is None or status.state is not JobState.FAILED or _is_run_in_progress(view, status):
        return False
    used = view.status.runs.count_attempts(failure.label, failure.due_wall_ms)
    return 0 < status.schedule.attempts <= used


def _count_needed_attempts(view: JobView, failure: JobRun) -> int:
    return view.status.runs.count_attempts(failure.label, failure.due_wall_ms) + 1


def _add_advice_on_attempts(view: JobView, failure: JobRun, rerun: str, command: str) -> str:
    needed = _count_needed_attempts(view, failure)
    if needed > ATTEMPTS_MAX:
        forget = format_command("gorilla label forget", [view.status.runs.lock, failure.label])
        first = "No attempt is left for this due time, so first allow new attempts as an operator."
        return f"{first} {rerun} The operator's command is: {forget}"
    if command.startswith("gorilla job run "):
        # gorilla job run raises the limit itself, so this continues the advice for older clients.
        return f"{rerun.removesuffix('.')}, with --attempts {needed}."
    return (
        f"{rerun} No attempt is left, so --attempts {needed} must replace the job's own limit. The "
        "cluster stores the higher limit until a start gives another one."
    )


def _is_run_in_progress(view: JobView, status: ScheduleStatus | None) -> bool:
    """Ask the job's view, because a run may have begun after the change that has ``status``."""
    job = view.status
    if status is None or job.is_overrun:
        return job.is_running
    expression = status.schedule.expression
    return any(
        other.is_running for other in job.schedules if other.schedule.expression == expression
    )


def _find_latest_missed_ms(view: JobView, status: ScheduleStatus) -> int:
    latest_ms = status.due_wall_ms
    for entry in view.runs:
        if (
            isinstance(entry, MissedRun)
            and parse_expression_of(entry) == status.schedule.expression
        ):
            latest_ms = max(latest_ms, entry.due_wall_ms)
    return latest_ms


def _choose_rerun_start_ms(view: JobView, status: ScheduleStatus) -> int:
    """Return a fixed time, because "now" may belong to the next due time when it is typed."""
    # If several due times were missed, only a run for the latest puts the job back on schedule.
    due_ms = _find_latest_missed_ms(view, status)
    if status.state is not JobState.MISSED:
        return due_ms
    # A start within the grace would look like a punctual one that did not get the lock.
    late_ms = max(due_ms, ceil(status.missed_wall_ms / 1_000) * 1_000)
    _, due = ScheduledJobStart(status.schedule.expression, status.schedule.zone).resolve(late_ms)
    return late_ms if due.wall_ms == due_ms else due_ms


def _list_rerun_options(view: JobView, status: ScheduleStatus, failure: JobRun | None) -> list[str]:
    """Return the options of a rerun; it restates all settings, which it would otherwise reset."""
    schedule = status.schedule
    attempts = schedule.attempts
    if failure is not None and _has_no_attempt_left(view, status, failure):
        attempts = min(_count_needed_attempts(view, failure), ATTEMPTS_MAX)
    grace_ms = status.calendar.grace_ms(status.due_wall_ms, schedule.grace_ms)
    return [
        *("--schedule", schedule.expression, "--time-zone", schedule.zone),
        *("--grace", format_exact_duration(grace_ms / 1_000)),
        *(("--attempts", str(attempts)) if attempts else ()),
        *("--started-at", f"{format_timestamp(_choose_rerun_start_ms(view, status))}Z"),
    ]


# Overruns


def _explain_overrun(view: JobView, finding: Finding) -> _Words:
    run = finding.run
    if isinstance(run, JobRun):
        took = format_duration((run.held_ms or 0) / 1_000)
        return _Words(
            "is too slow",
            f"The latest successful run, on {run.known_machine}, took {took}, which is longer than "
            "the time between two due times.",
            "Speed the job up, or run it less often.",
            machines=[run.known_machine],
        )
    assert isinstance(run, ActiveRun)
    machine, show = run.machine, _format_job_command("gorilla lock show", view)
    going = (
        f"The run on {machine} began {_format_age(view, run.began_wall_ms)} ago, and holds the "
        "lock past the next due time, so no other run can begin."
    )
    if finding.cause is Cause.SILENT_MACHINE:
        silence, expiry = _describe_silence(view, machine)
        remedy = (
            f"Check {machine}. Unless the machine returns, {expiry}, which frees the lock. If it "
            "is only cut off, gorilla run and gorilla cron stop their command before that."
        )
        title = f"has lost contact with {machine} during a run"
        return _Words(title, f"{silence} {going}", remedy, show, [machine])
    if finding.cause is Cause.HANGING:
        owner = owner_of(run.holder)
        hint = ", with the process id after the colon" if parse_owner_host(owner) else ""
        remedy = (
            f"Unless the run is only slow, stop its process on {machine}; its owner name is "
            f"{owner}{hint}. That frees the lock; a forced release would not wait for the process "
            "to end. With --max-runtime, such a run is stopped automatically."
        )
        why = f"{going} The machine is alive: it still extends the lease."
        return _Words("hangs", why, remedy, show, [machine])
    return _Words(
        "is still running at its next due time",
        f"{going} It is too early to tell whether the run is slow or stuck, or {machine} is down.",
        f"Look at the job's process on {machine}, or wait until the lease shows the cause.",
        show,
        [machine],
    )


def _describe_silence(view: JobView, machine: str) -> tuple[str, str]:
    """Return for how long a machine has been silent, and when its lease expires."""
    length, expiry = "", "the lease expires"
    if (extensions := view.extensions) is not None:
        since_ms = extensions.silent_since_wall_ms
        length = f" for {_format_age(view, since_ms)}"
        left_ms = since_ms + extensions.ttl_ms - view.now_wall_ms
        expiry += f" in {format_duration(left_ms // 1_000)}"
    return f"No extension from {machine}{length}; it may be down or cut off.", expiry


# Wrong schedulers and clocks


def _explain_off_schedule(view: JobView, finding: Finding) -> _Words:
    assert finding.schedule is not None
    text = finding.schedule.off_schedule
    # The records don't show whether other machines start the job on time.
    text = text.replace("always starts", "a machine always starts the job", 1)
    why = text.capitalize()[0] + text[1:] if text.startswith("a machine") else f"The job {text}"
    return _Words(
        "is started off schedule",
        _join_sentences(why if why.endswith("?") else f"{why}.", _name_schedule(view, finding)),
        "Starts that are far from a due time are skipped or late. Make the job's schedule and time "
        "zone say what its scheduler does. If the extra starts are intended, give them "
        "--started-at now.",
    )


def _explain_future_run(view: JobView, finding: Finding) -> _Words:
    assert finding.schedule is not None
    label = finding.schedule.future_run
    why = (
        "A run was made before its due time, so a clock is or was ahead. That due time will not "
        "run again."
    )
    return _Words(
        "ran before its due time",
        _join_sentences(why, _name_schedule(view, finding)),
        "Correct the clock, and then let that due time run.",
        format_command("gorilla label forget", [view.status.runs.lock, label]),
    )


# Machines and users


def _explain_lost_standby(view: JobView, finding: Finding) -> _Words:
    assert finding.schedule is not None
    if finding.cause is Cause.SCHEDULES_DIFFER:
        return _explain_disagreement(view, finding, finding.schedule)
    machines = [absence.machine for absence in finding.absences]
    names, is_one = _join_names(machines, "and"), len(machines) == 1
    others = [
        absence.machine for absence in view.status.absences if absence.machine not in machines
    ]
    age = _format_age(view, max(absence.from_wall_ms for absence in finding.absences))
    has_others = len(view.status.live_schedules) > 1
    by = f" by the schedule {_quote_schedule(finding.schedule)}" if has_others else ""
    why = _join_sentences(
        f"{names} {'has' if is_one else 'have'} not started the job{by} for {age}.",
        _name_missing_machines(others),
        _name_last_machine(finding.schedule, [*machines, *others]),
    )
    remedy = (
        f"Check that {names} {'is' if is_one else 'are'} up, and {_START_CONDITIONS} there. If a "
        "machine is gone for good, an operator can tell the cluster so with the command below."
    )
    arguments = [machines[0], view.status.runs.lock]
    dismiss = format_command("gorilla job dismiss", arguments, "--reason", "WHY")
    title = "has lost a standby" if is_one else f"has lost {len(machines)} standbys"
    return _Words(title, why, remedy, dismiss, machines)


def _name_last_machine(status: ScheduleStatus, missing: list[str]) -> str:
    started = [starter.machine for starter in status.machines if starter.has_started]
    left = [machine for machine in started if machine not in missing]
    if len(left) != 1 or status.state is JobState.MISSED:
        return ""
    return f"Only {left[0]} still starts the job, so no machine can take over."


def _explain_disagreement(view: JobView, finding: Finding, old: ScheduleStatus) -> _Words:
    staying = old.as_live().starting
    names, verb = _join_names(staying, "and"), "starts" if len(staying) == 1 else "start"
    age = _format_age(view, min(move.since_wall_ms for move in finding.moves))
    old_times, new_times = _describe_moves(finding, old, names_machines=True)
    why = (
        f"The job was moved {age} ago, and now runs {new_times}. But {names} still {verb} it "
        f"{old_times}, so it runs on both schedules."
    )
    remedy = (
        f"Make the same edit in the crontab on {names}, or undo the edit. If both schedules are "
        "intended, give every machine both lines. If a machine is gone for good, an operator can "
        "dismiss it. After an edit, tell the cluster from that machine: gorilla crontab install"
    )
    # It names no machines: released notifiers would call them missing, and propose a dismissal.
    return _Words("has different schedules on its machines", why, remedy)


def _group_movers(finding: Finding) -> dict[tuple[str, str], list[str]]:
    """Return the machines that have moved, by the expression and the zone that they have now."""
    movers: dict[tuple[str, str], list[str]] = {}
    for move in finding.moves:
        movers.setdefault((move.new.expression, move.new.zone), []).append(move.machine)
    return dict(sorted(movers.items()))


def _describe_moves(
    finding: Finding, old: ScheduleStatus, *, names_machines: bool
) -> tuple[str, str]:
    """Return the old and the new times, like "at 03:00 every day"; with zones if those differ."""
    movers = _group_movers(finding)
    has_one_zone = all(zone == old.schedule.zone for _, zone in movers)

    def describe(expression: str, zone: str) -> str:
        text = CronSchedule(expression, zone).description
        return text[:1].lower() + text[1:] + ("" if has_one_zone else f" ({zone})")

    new_times = [
        describe(*schedule) + (f" on {_join_names(machines, 'and')}" if names_machines else "")
        for schedule, machines in movers.items()
    ]
    return describe(old.schedule.expression, old.schedule.zone), _join_names(new_times, "and")


def _explain_sharing(_view: JobView, finding: Finding) -> _Words:
    assert finding.schedule is not None
    shared = finding.schedule.shared
    who = (
        f"{_join_names(starter.sharing_users, 'and')} on {starter.machine}" for starter in shared
    )
    return _Words(
        "is shared by several users",
        f"The users {'; '.join(who)} start this job. Each due time runs for only one of them, and "
        "the others are skipped.",
        "If each user's command must run, give each user's job another name, for example with "
        "a prefix for each user. Otherwise keep only one user's line.",
        machines=[starter.machine for starter in shared],
    )


def _explain_ended_schedule(_view: JobView, finding: Finding) -> _Words:
    status = finding.schedule
    assert status is not None
    schedule = status.schedule
    if finding.cause is Cause.MOVED:
        return _explain_move(finding, status)
    reason = f": {schedule.ended_reason}" if schedule.ended_reason else ""
    why = _join_sentences(
        f"No machine starts the schedule {_quote_schedule(status)} any more, so its due times are "
        f"no longer watched. It was ended by {owner_of(schedule.ended_by)}{reason}.",
        _describe_last_problems(status, "The schedule"),
    )
    remedy = (
        "If that was not intended, restore the job's line; its next start resumes the schedule."
    )
    return _Words("has a schedule that has ended", why, remedy)


def _explain_move(finding: Finding, old: ScheduleStatus) -> _Words:
    is_uniform = len({tuple(machines) for machines in _group_movers(finding).values()}) == 1
    old_times, new_times = _describe_moves(finding, old, names_machines=not is_uniform)
    why = f"It now runs {new_times} instead of {old_times}."
    remedies = []
    if not is_uniform:
        remedies.append("Unless it is meant to run on each of these, give all machines one line.")
    if problems := _describe_last_problems(old, "The old schedule"):
        why += f" {problems}"
        remedies.append("Check whether the old schedule has left work undone.")
    return _Words("was moved", why, _join_sentences(*remedies) or "Nothing.")


def _describe_last_problems(ended: ScheduleStatus, subject: str) -> str:
    sentences = []
    if ended.state is JobState.MISSED and not ended.replaced_by:
        sentences.append(f"{subject} was missed until then.")
    if ended.failure:
        sentences += [f"{subject}'s last run did not succeed.", _describe_failure(ended.failure)]
    return _join_sentences(*sentences)


# Recoveries


def _explain_recovery(view: JobView, finding: Finding) -> _Words:
    still = _name_missing_machines([absence.machine for absence in view.status.absences])
    if machines := [absence.machine for absence in finding.absences]:
        names = _join_names(machines, "and")
        why = _join_sentences(f"{names} started the job again, and can take over.", still)
        return _Words(f"is started by {names} again", why, machines=machines)
    run = finding.run
    success = f"A run has succeeded on {run.known_machine}." if isinstance(run, JobRun) else ""
    remedy = ""
    if (lost := finding.lost_run) is not None:
        remedy = f"Check {lost.known_machine}, and how much of the lost run's work was done."
    return _Words("has recovered", _join_sentences(success, still), remedy)


def _describe_improvement(finding: Finding) -> str:
    """Return what has ended, for a recovery or for the problem that remains."""
    if finding.kind is Kind.FAILED and _follows_instability(finding):
        return ""
    ended = dict.fromkeys(_describe_end_of(problem) for problem in finding.ended)
    remains = "Another problem remains." if ended and finding.is_problem else ""
    lost = _describe_failure(finding.lost_run) if finding.lost_run else ""
    return _join_sentences(lost, *ended, remains)


def _describe_end_of(problem: Finding) -> str:
    if problem.cause is Cause.UNSTABLE:
        return "The job is stable again."
    return _ENDED_PROBLEMS[problem.kind]


_EXPLANATIONS: Final[dict[Kind, Callable[[JobView, Finding], _Words]]] = {
    Kind.MISSED: _explain_miss,
    Kind.FAILED: _explain_failure,
    Kind.OVERRUN: _explain_overrun,
    Kind.OFF_SCHEDULE: _explain_off_schedule,
    Kind.FUTURE_RUN: _explain_future_run,
    Kind.LOST_STANDBY: _explain_lost_standby,
    Kind.SHARED_BY_USERS: _explain_sharing,
    Kind.SCHEDULE_ENDED: _explain_ended_schedule,
    Kind.SKIPPED: _explain_skip,
    Kind.REPAIRED: _explain_repair,
    Kind.RECOVERED: _explain_recovery,
}


# Parts of sentences


def _name_schedule(view: JobView, finding: Finding) -> str:
    if finding.schedule is None or len(view.status.live_schedules) <= 1:
        return ""
    return f"This concerns the schedule {_quote_schedule(finding.schedule)}."


def _quote_schedule(status: ScheduleStatus) -> str:
    description = status.calendar.description
    return f"'{status.schedule.expression}' ({description[:1].lower()}{description[1:]})"


def _name_missing_machines(machines: Sequence[str]) -> str:
    verb = "is" if len(machines) == 1 else "are"
    names = _join_names(machines, "and")
    return f"{names}, which used to start the job too, {verb} still missing." if machines else ""


def _format_retirement(view: JobView, status: ScheduleStatus) -> str:
    has_others = len(view.status.live_schedules) > 1
    only = ["--schedule", status.schedule.expression] if has_others else []
    return _format_job_command("gorilla job retire", view, *only, "--reason", "WHY")


def _format_job_command(command: str, view: JobView, *options: str) -> str:
    return format_command(command, [view.status.runs.lock], *options)


def _format_age(view: JobView, wall_ms: int) -> str:
    return format_duration((view.now_wall_ms - wall_ms) // 1_000).removesuffix(" 00s")


def _join_names(names: Iterable[str], conjunction: str) -> str:
    *first, last = [*names] or [""]
    return f"{', '.join(first)} {conjunction} {last}" if first else last


def _join_sentences(*sentences: str) -> str:
    return " ".join(filter(None, sentences))
