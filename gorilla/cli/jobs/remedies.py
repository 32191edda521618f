"""Suggests what to do about a job's problems. No I/O."""

from collections.abc import Iterator, Sequence

from msgspec import UNSET

from gorilla.text.quantities import format_exact_duration
from gorilla.text.shell import format_command
from gorilla.wire.jobs import JobBody, JobRunBody, ScheduleBody


def suggest_remedies(body: JobBody) -> Iterator[str]:
    """Yield what to do about each of the job's problems."""
    if body.paused:
        resuming = format_command("gorilla job resume", [body.resource])
        yield f"Every start is skipped, also by hand. To end the pause early: {resuming}"
    if body.findings is UNSET:
        yield from _guess_remedies(body)
        return
    this_command = format_command("gorilla job show", [body.resource])
    advice = dict.fromkeys((finding.remedy, finding.command) for finding in body.findings)
    for remedy, command in advice:
        if remedy:
            yield remedy
        if command and command != this_command:
            yield command
    yield from _suggest_missing_job_runs(body)


def _suggest_missing_job_runs(body: JobBody) -> Iterator[str]:
    """Propose ``gorilla job run`` where a node of 0.6.0 advises typing the crontab line."""
    has_others = sum(not schedule.replaced_by for schedule in body.schedules) > 1
    for finding in body.findings or ():
        if "type the command of its crontab line" in (finding.remedy or ""):
            only = ["--schedule", finding.schedule] if has_others and finding.schedule else []
            rerun = format_command("gorilla job run", [body.resource], *only)
            yield f"Instead of typing the line, you can use: {rerun}"


# Nodes of 0.5.0 send no findings, so the following remedies know no causes.


def _guess_remedies(body: JobBody) -> Iterator[str]:
    name = body.resource
    live = [schedule for schedule in body.schedules if not schedule.replaced_by]
    if body.lost_standby:
        yield "Check the scheduler, the job's line and the token on the machine that is missing."
    if body.running and body.state in {"missed", "failed"}:
        yield f"A run is in progress. The job stays {body.state} until a run succeeds."
    if body.overrun:
        yield "Speed the job up, or run it less often. If it hangs, give it a --max-runtime."
        if any(run.outcome == "running" for run in body.runs):
            yield f"See its holder: {format_command('gorilla lock show', [name])}"
    if body.off_schedule:
        yield (
            "Starts that are far from a due time are skipped or late. Make the job's schedule and "
            "time zone say what its scheduler does. If the extra starts are intended, give them: "
            "--started-at now"
        )
    if body.future_run:
        forget = format_command("gorilla label forget", [name, body.future_run])
        yield f"A clock is or was ahead. Correct it, and then let that due time run: {forget}"
    if body.overrun and body.running:
        return  # another start would only queue, and the job is evidently meant to run
    yield from _suggest_reruns(body, live)
    for missed in (schedule for schedule in live if schedule.state == "missed"):
        only = ["--schedule", missed.schedule] if len(live) > 1 else []
        retiring = format_command("gorilla job retire", [name], *only, "--reason", "WHY")
        yield f"If it is no longer meant to run: {retiring}"


def _suggest_reruns(body: JobBody, live: Sequence[ScheduleBody]) -> Iterator[str]:
    behind = [schedule for schedule in live if schedule.state in {"missed", "failed"}]
    repeats = [_build_rerun_options(body, schedule) for schedule in behind]
    failures = [run for run in body.runs if run.outcome in {"failed", "lost"}]
    if body.state == "failed" and not repeats:
        repeats = [[f"--once-for={run.label}"] for run in failures if not run.schedule][:1]
    for schedule in behind:
        yield from _suggest_further_attempts(body, schedule, failures)
    if repeats:
        yield (
            "To make up for the run, add these options to the job's own line. The cluster knows "
            "neither its command nor its other locks."
        )
    for options in repeats:
        line = format_command("gorilla run", [body.resource], *options)
        # Only the first -- ends the options; a second one would be taken for the command.
        yield f"{line} COMMAND" if body.resource.startswith("-") else f"{line} -- COMMAND"


def _suggest_further_attempts(
    body: JobBody, schedule: ScheduleBody, failures: Sequence[JobRunBody]
) -> Iterator[str]:
    """Say how to repeat the latest failure of a schedule whose attempts are limited."""
    if not schedule.attempts or schedule.state != "failed":
        return
    for run in failures:
        if run.schedule == schedule.schedule:
            forget = format_command("gorilla label forget", [body.resource, run.label])
            yield (
                "If the attempts for this due time are used up, give a higher --attempts, or first "
                f"allow new ones as an operator: {forget}"
            )
            return


def _build_rerun_options(body: JobBody, schedule: ScheduleBody) -> list[str]:
    """Return the options of a rerun; it restates all settings, which it would otherwise reset."""
    # If several due times were missed, only a run for the latest due time puts the job back on
    # schedule.
    missed = (run for run in body.runs if run.outcome == "missed")
    due_at = max(
        [schedule.due_at, *(run.at for run in missed if run.schedule == schedule.schedule)]
    )
    return [
        *("--schedule", schedule.schedule, "--time-zone", schedule.time_zone),
        *("--grace", format_exact_duration(schedule.grace)),
        *(("--attempts", str(schedule.attempts)) if schedule.attempts else ()),
        *("--started-at", f"{due_at}Z"),
    ]
