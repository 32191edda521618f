"""The warnings before an installation, each in a function of its own. None of them refuses it."""

import re
from collections.abc import Iterator
from contextlib import suppress

from gorilla.cli.crontab.checking.jobs import CheckedJob
from gorilla.cli.crontab.checking.notifiers import Notifier, check_notifier_output
from gorilla.cli.crontab.checking.report import CheckReport
from gorilla.cli.crontab.findings import FindingKind
from gorilla.cli.crontab.installing.departures import Departure
from gorilla.cli.crontab.installing.notifier import NotifierOptions
from gorilla.cli.crontab.installing.plan import Plan
from gorilla.cli.crontab.installing.request import InstallRequest
from gorilla.cli.crontab.reading.invocations import is_notifier
from gorilla.cli.crontab.reading.job_names import find_derived_prefix, make_stem, split_digest
from gorilla.cli.crontab.reading.lines import Cron, CronLine
from gorilla.cli.crontab.reading.shell_words import ShellSyntaxError, parse_shell_line
from gorilla.cli.crontab.reading.time_fields import identify_schedule
from gorilla.cli.invocation import CliState
from gorilla.text.quantities import format_count
from gorilla.text.shell import shell_join
from gorilla.wire.jobs import ScheduleBody


def list_warnings(cli: CliState, plan: Plan, request: InstallRequest, cron: Cron) -> list[str]:
    return [
        *_warn_of_lost_lines(plan),
        *_warn_of_unchecked_jobs(plan.report),
        *_warn_of_double_runs(plan),
        *_warn_of_old_cluster(plan),
        *_warn_of_other_cluster(cli, plan.report),
        *_warn_of_silence(plan, cron),
        *_warn_of_unused_notifier_options(plan, request.notifier),
        *_warn_of_unwatched_jobs(plan.report),
        *_warn_of_discarded_edits(plan, request),
    ]


def _warn_of_lost_lines(plan: Plan) -> Iterator[str]:
    for text in plan.lost_lines:
        yield f"the installed crontab loses this line: {text.expandtabs(1)}"


def _warn_of_unchecked_jobs(report: CheckReport) -> Iterator[str]:
    unchecked = _list_unchecked_job_lines(report)
    if not unchecked:
        return
    text = (
        f"{format_count(len(unchecked), 'line')} could not be checked. The cluster learns of "
        "such a job only at its first start"
    )
    # The proof copies the settings of a checked job.
    if not report.jobs:
        text += ", and cron can't prove this installation"
    yield f"{text}."


def _warn_of_double_runs(plan: Plan) -> Iterator[str]:
    remaining = [departure for departure in plan.departures if not departure.ends_schedule]
    if plan.has_unknown_machines or any(_may_be_replaced(plan, old) for old in remaining):
        yield (
            "a job that is moved, renamed or no longer converted can run twice: once by its old "
            "line, here or on a machine without this edit, and once by its new line. Change all "
            "machines between the same two runs."
        )
    elif plan.departures and _has_new_schedule(plan.report):
        # No other machine has either line, but the old one may have run here today.
        yield "a job that is moved or renamed repeats today's run if its new time is still to come."


def _may_be_replaced(plan: Plan, departure: Departure) -> bool:
    """Return whether a line may do the work that other machines still start by the old schedule."""
    if _list_unchecked_job_lines(plan.report):
        return True
    scheduled_lines = set()
    for job, known in _list_scheduled_jobs(plan.report):
        scheduled_lines.add(job.line.number)
        machines = {machine.name for machine in known.machines or ()} if known else set()
        if not machines.issuperset(departure.other_machines):
            return True
    for line in plan.draft.crontab.jobs:
        if line.number in scheduled_lines or is_notifier(line):
            continue
        if _resembles_old_line(line, departure):
            return True
    return False


def _resembles_old_line(line: CronLine, departure: Departure) -> bool:
    """A plain line has no name, so only its time or its program shows which job it was."""
    if identify_schedule(line.schedule) == identify_schedule(departure.schedule):
        return True
    with suppress(ShellSyntaxError):
        commands = parse_shell_line(line.command, {}, knows_bash=False).commands
        if find_derived_prefix(departure.name, commands) is not None:
            return True
    name = split_digest(departure.name)[0] or departure.name
    stem = make_stem(name.rpartition("/")[2])
    # Word by word, because a stem is cut to a maximum length.
    return any(stem in make_stem(word) for word in re.split(r"[\s/]+", line.command))


def _has_new_schedule(report: CheckReport) -> bool:
    return any(known is None for _, known in _list_scheduled_jobs(report))


def _list_scheduled_jobs(report: CheckReport) -> Iterator[tuple[CheckedJob, ScheduleBody | None]]:
    """Yield each scheduled job, and its schedule if the cluster knows that."""
    for connection in report.connections:
        for job in connection.jobs:
            if job.schedule:
                yield job, connection.find_known_schedule(job)


def _warn_of_old_cluster(plan: Plan) -> Iterator[str]:
    old_clusters = [starter.cluster for starter in plan.starters if not starter.can_leave]
    if not old_clusters:
        return
    version = min(cluster.cluster_version for cluster in old_clusters)
    yield (
        f"the cluster has version {version}, so it can't be told which schedules this "
        "machine starts, or no longer starts. After a job was moved or removed on all "
        "machines, an operator must end its old schedule with gorilla job retire."
    )


def _warn_of_other_cluster(cli: CliState, report: CheckReport) -> Iterator[str]:
    cron_endpoints: set[str] = set()
    for job in report.jobs:
        cron_endpoints.update(job.settings.endpoints)
    if not cron_endpoints:
        return
    own_endpoints = cli.settings.endpoints
    if cron_endpoints.isdisjoint(own_endpoints) and not cli.has_default_endpoint:
        yield (
            f"under cron, the jobs use {min(cron_endpoints)}, but your own commands use "
            f"{own_endpoints[0]}. Cron has none of your variables."
        )


def _warn_of_silence(plan: Plan, cron: Cron) -> Iterator[str]:
    report = plan.report
    if not report.jobs and not _list_unchecked_job_lines(report):
        return
    notifier_numbers = {line.number for line in _list_notifier_lines(plan)}
    unheard_numbers = set()
    for notifier in report.notifiers:
        if _is_unheard(notifier, cron):
            unheard_numbers.add(notifier.line.number)
    if notifier_numbers - unheard_numbers:
        return
    if notifier_numbers:
        remedy = "This crontab's notifier needs another destination."
    else:
        remedy = "Add --webhook-file FILE, --notify-command LINE or --notify-mail."
    yield (
        "nobody will be told when a job fails or doesn't run, unless another machine has a "
        f"notifier. {remedy}"
    )


def _warn_of_unused_notifier_options(plan: Plan, options: NotifierOptions) -> Iterator[str]:
    lines = _list_notifier_lines(plan)
    if not lines or not options.has_destination:
        return
    is_added = any(line.number not in plan.draft.source_numbers for line in lines)
    if is_added:
        return
    # The same command is repeated after each edit, and then finds the line of its first run.
    if any(_has_options(notifier, options) for notifier in plan.report.notifiers):
        return
    yield (
        "the crontab's own notifier is kept, and your options for one are not used. Edit or "
        f"remove its line: {lines[0].command}"
    )


def _warn_of_unwatched_jobs(report: CheckReport) -> Iterator[str]:
    if not report.notifiers:
        return
    watched_prefixes = tuple(notifier.prefix for notifier in report.notifiers)
    unwatched = {job.name for job in report.jobs if not job.name.startswith(watched_prefixes)}
    if unwatched:
        yield f"no notifier of this crontab covers {shell_join(*sorted(unwatched))}."


def _warn_of_discarded_edits(plan: Plan, request: InstallRequest) -> Iterator[str]:
    if request.restore and plan.changes_crontab:
        yield (
            "--restore discards every edit since FILE was saved. To stop using Gorilla and "
            "keep your edits, run gorilla crontab uninstall instead."
        )


def _list_unchecked_job_lines(report: CheckReport) -> set[int]:
    """Return the lines that seem to have a job, whose options or settings are unknown."""
    unchecked = set()
    for finding in report.findings:
        if finding.grade == "unchecked" and finding.kind is FindingKind.LINE:
            unchecked.add(finding.line)
    return unchecked - {job.line.number for job in report.jobs}


def _list_notifier_lines(plan: Plan) -> list[CronLine]:
    return [line for line in plan.draft.crontab.jobs if is_notifier(line)]


def _is_unheard(notifier: Notifier, cron: Cron) -> bool:
    """Return whether the messages are known to reach nobody, as with ``> /dev/null``."""
    return any(grade != "unchecked" for grade, _ in check_notifier_output(notifier, cron))


def _has_options(notifier: Notifier, options: NotifierOptions) -> bool:
    if notifier.prints_messages != options.notify_mail:
        return False
    written = {word.text for word in notifier.invocation.arguments}
    return written.issuperset(options.list_words())
