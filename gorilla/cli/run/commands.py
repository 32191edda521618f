"""``gorilla run`` and ``gorilla elect``: a command that runs only while a lock is held."""

import os
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

import click
import msgspec
from typing_extensions import override

from gorilla.cli.failures import CommandError, ExitCode, explain_error
from gorilla.cli.invocation import PROGRAM, CliState, current_user
from gorilla.cli.options import (
    HOLDER_LIMIT_OPTION,
    OUTPUT_FILE_TYPE,
    REASON_OPTION,
    RESOURCE_ARGUMENT,
    TIMEOUT_TYPE,
    WAIT_TYPE,
    CommandDecorator,
    IntegerRange,
    LeafCommand,
    check_lock_names,
    complete_lock_names,
    flag,
    option,
    resolve_lock_mode,
)
from gorilla.cli.run.arguments import CommandWithProgram
from gorilla.cli.run.job import LockedJob, RunOutcome, StartError
from gorilla.cli.run.lock import JobOptions
from gorilla.cli.run.plan import LEASE_S_DEFAULT
from gorilla.cli.run.wrapper import WaitAborted, has_controlling_terminal
from gorilla.cli.run_once import RUN_ONCE_OPTIONS, pop_run_once_options
from gorilla.client.core.clock import now_s
from gorilla.client.core.lock import ELECTION_LEASE_S_DEFAULT, election_lock_name
from gorilla.client.errors import (
    AlreadyDone,
    AttemptsExhausted,
    GorillaError,
    JobPaused,
    LockHeld,
    LockLost,
    OutcomeUnknown,
    Overdue,
    Unavailable,
)

if TYPE_CHECKING:
    from gorilla.cli.run.outage_messages import OutageMessages
    from gorilla.wire.bodies import RunBody

_F = TypeVar("_F", bound=Callable[..., Any])

EXIT_CODE_MAX: Final = 255

UNSTARTED_RUN_DEADLINE_S: Final = 3.0
UNSTARTED_RUN_LEASE_S: Final = 10.0
"""The deadline of each request that records a run that can't start, and the lease of that run."""

CAMPAIGN_PAUSE_S_MIN: Final = 1.0
CAMPAIGN_PAUSE_S_MAX: Final = 30.0
"""Bounds in seconds of the pause before the next election campaign. The pause doubles each time,
and is reset after a leadership term that outlasts the maximum pause."""

_MACHINE_LOOKUP_DEADLINE_S: Final = 5.0
_OWN_EXIT_CODES: Final = range(1, 128)
"""The codes of a command that has failed by itself; a shell reports a signal with a higher one."""

_command_argument: Final = partial(
    click.argument, "command", metavar="[--] COMMAND...", nargs=-1, type=click.UNPROCESSED
)
_MAX_RUNTIME_OPTION: Final = option(
    "--max-runtime SECONDS",
    "Terminate the command and all its descendants if it runs for longer than this, like 90s or "
    "2h.",
    TIMEOUT_TYPE,
)
_NO_REUSE_OPTION: Final = flag(
    "--no-reuse",
    "Has no effect, because two runs with the same --owner always exclude each other.",
    expose_value=False,
)
_SIGNAL_COMMAND_ONLY_OPTION: Final = flag(
    "--signal-command-only",
    "Forward signals such as SIGTERM only to the command's own process, for a server that stops "
    "its workers itself. If the lock is lost, all processes are still terminated.",
)
_kill_after_option: Final = partial(
    option,
    "--kill-after SECONDS",
    "Time from SIGTERM to SIGKILL when Gorilla terminates the command. [default: a quarter of "
    "--timeout, at most 10 s]",
)


_RUN_OPTIONS_BY_SECTION: Final[dict[str, dict[str, CommandDecorator]]] = {
    "The command": {
        "line": option(
            "-c, --command LINE",
            "Instead of COMMAND, run this line with $SHELL, so that its pipes, && and redirections "
            "also run while the lock is held.",
            to="line",
        ),
        "max_runtime": _MAX_RUNTIME_OPTION,
        "kill_after": _kill_after_option(WAIT_TYPE),
        "signal_command_only": _SIGNAL_COMMAND_ONLY_OPTION,
        "wait_all": flag(
            "--wait-all", "Hold the lock until all the command's descendants have exited too."
        ),
        "log": option(
            "--log FILE",
            "Append the command's output and errors to this file. Unlike with >> FILE 2>&1, "
            "--failure-text still works, and Gorilla's own errors still go to standard error.",
            OUTPUT_FILE_TYPE,
        ),
    },
    "Running once": {
        **RUN_ONCE_OPTIONS,
        "description": option(
            "--description TEXT",
            "What the job does, shown by gorilla job show, on the web page and in notifications. "
            "Everybody who may see the job can read it. The empty text '' removes the description.",
        ),
        "failure_text": flag(
            "--failure-text",
            "If the command fails, send the last 1 KiB of its standard error to the cluster, to "
            "show why the run failed. Everybody who may see the job can read that text.",
        ),
    },
    "Waiting": {
        "wait": option(
            "--wait SECONDS",
            "Longest time to wait for the lock, including time in which the cluster is "
            "unavailable. By default, there is no limit. But without --wait, a schedule or a "
            "label, gorilla gives up after --deadline if the cluster is unavailable at the start.",
            WAIT_TYPE,
        ),
        "no_wait": flag("--no-wait", "Don't wait for the lock."),
        "conflict_exit_code": option(
            "--conflict-exit-code N",
            "Exit code when somebody else holds the lock.",
            IntegerRange(0, EXIT_CODE_MAX),
            default=int(ExitCode.CONFLICT),
        ),
        "quiet": flag(
            "-q, --quiet",
            "Don't report who holds the lock while waiting, or who has already done the work.",
        ),
    },
    "The lock": {
        "also": option(
            "--and RESOURCE",
            "Hold this lock too; repeat the option for more locks. All locks are acquired "
            "together, in one step.",
            to="also",
            multiple=True,
            shell_complete=complete_lock_names,
        ),
        "alternatives": option(
            "--or RESOURCE",
            "Take this lock instead if it becomes free first; repeat the option for more locks. "
            "GORILLA_LOCK_RESOURCE tells the command which lock it got.",
            to="alternatives",
            multiple=True,
            shell_complete=complete_lock_names,
        ),
        "shared": flag(
            "--shared",
            "Hold the lock in shared mode: together with other shared holders, but never with an "
            "exclusive holder.",
        ),
        "limit": HOLDER_LIMIT_OPTION,
        "timeout": option(
            "--timeout SECONDS",
            "If gorilla or its machine dies, the lock expires within this time. The lock is "
            "extended automatically, so this does not limit the command's run time; use "
            "--max-runtime for that.",
            TIMEOUT_TYPE,
            default=LEASE_S_DEFAULT,
        ),
    },
    "The holder": {
        "owner": option(
            "--owner NAME",
            "Name of the holder, which others see and which policies can restrict. Two runs with "
            "the same owner still exclude each other.",
        ),
        "no_reuse": _NO_REUSE_OPTION,
        "reason": REASON_OPTION,
        "session": flag(
            "--session",
            "Hold the lock in a session, and pass the session's id to the command as "
            "GORILLA_SESSION. Locks that the command acquires in that session are released when "
            "the run ends.",
        ),
        "pass_token": flag(
            "--pass-token",
            "Pass the lock's token, which can extend or release the lock, to the command as "
            "GORILLA_LOCK_TOKEN. Implies --session.",
        ),
    },
}
"""The options of ``gorilla run``, by the sections of its help and the names of their parameters."""


class RunArguments(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of :func:`add_run_options`, as typed; a command may lack some."""

    resource: str
    command: tuple[str, ...]
    line: str | None
    max_runtime: float | None
    kill_after: float | None
    signal_command_only: bool
    wait_all: bool
    log: str | None
    schedule: str | None
    time_zone: str | None
    grace: float | None
    started_at: str | None
    skip_overdue: bool | None
    attempts: int | None
    once_for: str | None = None
    once_per: float | None = None
    description: str | None
    failure_text: bool
    wait: float | None
    no_wait: bool
    conflict_exit_code: int
    quiet: bool
    also: tuple[str, ...]
    alternatives: tuple[str, ...] = ()
    shared: bool = False
    limit: int | None = None
    timeout: float
    owner: str | None
    reason: str | None
    session: bool
    pass_token: bool


class JobDefinition(NamedTuple):
    """The words of the command to run, and the checked options of its run."""

    words: tuple[str, ...]
    options: JobOptions


class _RunCommand(CommandWithProgram):
    """``gorilla run``, whose help groups the options by purpose."""

    @override
    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        rest = {one.name: one for one in self.params}
        for title, names in _RUN_OPTIONS_BY_SECTION.items():
            records = [rest.pop(name).get_help_record(ctx) for name in names]
            if shown := [record for record in records if record is not None]:
                with formatter.section(title):
                    formatter.write_dl(shown)
        LeafCommand(self.name, params=list(rest.values())).format_options(ctx, formatter)


def add_run_options(**replaced: CommandDecorator | None) -> CommandDecorator:
    """Declare the command to run, and the options that fill :class:`RunArguments`.

    ``replaced`` maps the names of parameters to other declarations, or to None to omit them.
    """
    declarations = {
        name: declare
        for section in _RUN_OPTIONS_BY_SECTION.values()
        for name, declare in section.items()
    } | replaced

    def decorate(command: _F, /) -> _F:
        for declare in filter(None, reversed(declarations.values())):
            command = declare(command)
        return _command_argument(required=False)(command)

    return decorate


@click.command(
    "run",
    cls=_RunCommand,
    examples=[
        "gorilla run nightly-backup --no-wait -- ./backup.sh",
        "gorilla run nightly-backup --no-wait -c 'pg_dump shop > shop.sql && gzip -f shop.sql'",
        "gorilla run deploy/shop --wait 10m --reason 'release 4.2' -- ./deploy.sh shop",
        "gorilla run cron/backup --schedule '0 22 * * *' --skip-overdue -- ./backup.sh",
        "gorilla run gpu/0 --or gpu/1 --or gpu/2 -- ./train.sh",
        "gorilla run accounts/7 --and accounts/8 -- ./transfer.sh",
        "gorilla run partner-api --limit 4 -- ./export.sh",
    ],
)
@RESOURCE_ARGUMENT
@add_run_options()
@click.pass_obj
def run(cli: CliState, /, **given: Any) -> int:
    """Run a command while holding the lock named RESOURCE.

    If the lock is lost, or might be lost, the command and all its descendants are terminated before
    anybody else can get the lock. If a signal kills the command, the lock is held until all its
    descendants have exited. The command's environment contains GORILLA_FENCING_TOKEN,
    GORILLA_LOCK_RESOURCE and GORILLA_LOCK_OWNER. The exit code is that of the command, or 79 if the
    lock was lost.

    With --schedule, --once-for or --once-per, you can start the same command on many machines, and
    only one of them does the work. When the command exits with 0, the cluster records the
    schedule's due time, or the label, as done. The other machines wait, and then exit with 0
    without running the command. If the run fails or its machine dies, a waiting machine runs the
    command instead.

    With --schedule, the command finds its due time in GORILLA_DUE_AT, and gorilla job list shows
    the job as missed if a due time passes without a run. The exit code is 3 if gorilla gives up
    because of --skip-overdue, or if all --attempts are used up. If the job is paused, the command
    does not run, and the exit code is that of --conflict-exit-code.

    The command can save its progress with gorilla checkpoint save. The next run finds the saved
    value in GORILLA_CHECKPOINT.
    """
    return run_job(cli, *build_run_job(cli, RunArguments(**given)))


def build_run_job(cli: CliState, arguments: RunArguments) -> JobDefinition:
    """Check the arguments of ``gorilla run``, and return the job that they describe.

    Raises:
        CommandError: The options contradict each other.
        ValueError: A value is invalid; the message begins with its name.

    """
    words = _choose_command(arguments.command, arguments.line)
    if arguments.no_wait and arguments.wait:
        raise CommandError("Use either --wait or --no-wait, not both.")
    if arguments.also and arguments.alternatives:
        raise CommandError("Use either --and or --or, not both. One run can be inside another.")
    if arguments.log == "":
        raise CommandError("--log: the file's name is empty. Is its variable set?")
    others = arguments.also or arguments.alternatives
    check_lock_names(cli.out, (arguments.resource, *others), added=others)
    mode = resolve_lock_mode(shared=arguments.shared, limit=arguments.limit)
    once, wait = _parse_run_once(arguments), 0 if arguments.no_wait else arguments.wait
    options = JobOptions(
        resource=arguments.resource,
        others=others,
        is_any=bool(arguments.alternatives),
        once=once,
        owner=arguments.owner or cli.new_owner_name(),
        timeout=arguments.timeout,
        wait=wait,
        mode=mode,
        limit=arguments.limit,
        reason=arguments.reason,
        session=arguments.session or arguments.pass_token or _needs_session(arguments.owner),
        outlives_outages=bool(once) if wait is None else wait > 0,
        is_line=arguments.line is not None,
        kill_after=arguments.kill_after,
        max_runtime=arguments.max_runtime,
        signal_command_only=arguments.signal_command_only,
        wait_all=arguments.wait_all,
        log=arguments.log,
        failure_text=arguments.failure_text,
        pass_token=arguments.pass_token,
        quiet=arguments.quiet,
        conflict_exit_code=arguments.conflict_exit_code,
    )
    return JobDefinition(words, options)


def _parse_run_once(arguments: RunArguments) -> dict[str, Any]:
    """Return the client's arguments for the schedule or the label, if there is one."""
    once = pop_run_once_options(
        msgspec.structs.asdict(arguments),
        is_exclusive=not arguments.shared and arguments.limit in {None, 1},
        is_any=bool(arguments.alternatives),
    )
    if arguments.failure_text and not once:
        raise CommandError("--failure-text goes with --schedule or --once-for or --once-per.")
    if arguments.description is None:
        return once
    if not once:
        raise CommandError("--description goes with --schedule or --once-for or --once-per.")
    if (start := once.get("schedule")) is None:
        return once | {"description": arguments.description}
    provenance = msgspec.structs.replace(start.provenance, description=arguments.description)
    return {"schedule": msgspec.structs.replace(start, provenance=provenance)}


def _needs_session(given_owner: str | None) -> bool:
    """Without a session, a second run of the same owner would count as a retry of the first."""
    return given_owner is not None


def _choose_command(words: tuple[str, ...], line: str | None) -> tuple[str, ...]:
    if line is None:
        if not words:
            raise click.UsageError("Missing argument: give a COMMAND, or -c LINE.")
        return words
    if words:
        raise CommandError(
            f"Use either -c LINE or COMMAND, not both. If {words[0]!r} belongs to the line, put "
            "the whole line between quotes."
        )
    if not line.strip():
        raise CommandError("-c: the line is empty. Is its variable set?")
    return os.environ.get("SHELL") or "/bin/sh", "-c", line


def run_job(cli: CliState, words: tuple[str, ...], options: JobOptions) -> int:
    """Run a command once under its lock, and return this program's exit code."""
    try:
        job = LockedJob(cli, words, options)
    except StartError as error:
        record_unstarted_run(cli, options, error)
        raise
    with job:
        outages = _share_outage_messages(cli, options)
        try:
            lock = job.acquire(outages)
        except WaitAborted as signalled:
            return 128 + signalled.number
        except GorillaError as error:
            is_new = outages is None or outages.note_failure(error)
            if not is_new or (options.is_mailed and _has_failed_elsewhere(cli, options, error)):
                return explain_error(error).code
            return _report_skipped_start(cli, options, error)
        return job.run(lock).code


def _share_outage_messages(cli: CliState, options: JobOptions) -> "OutageMessages | None":
    if not options.is_mailed:
        return None
    from gorilla.cli.run.outage_messages import OutageMessages  # noqa: PLC0415 - only under cron

    return OutageMessages(cli.settings.endpoints, options.resource)


def _has_failed_elsewhere(cli: CliState, options: JobOptions, error: GorillaError) -> bool:
    """Return whether the last attempt has failed on another machine, whose cron mails that.

    A run that was lost or killed, as by a shutdown, may have sent no mail, so its standbys do.
    """
    last = isinstance(error, AttemptsExhausted) and error.problem and error.problem.last_attempt
    if not last or last.outcome != "failed" or last.exit_code not in _OWN_EXIT_CODES:
        return False
    return not _has_run_here(cli, options.resource, last)


def _has_run_here(cli: CliState, resource: str, run: "RunBody") -> bool:
    """Return whether this user has done a job's run on this machine."""
    # Imported here, because a start without a schedule never needs them.
    from gorilla.client.provenance import read_machine_name  # noqa: PLC0415
    from gorilla.wire.job_provenance import repair_machine_name  # noqa: PLC0415

    if not run.owner.startswith(f"{current_user()}:"):
        return False
    # Clones share the host name in their owners; only the job's record has their own names.
    try:
        job = cli.client(deadline_s=_MACHINE_LOOKUP_DEADLINE_S).jobs.show(resource)
    except GorillaError:
        return True
    for listed in job.runs:
        if listed.fencing_token == run.fencing_token and listed.machine:
            return listed.machine == repair_machine_name(read_machine_name())
    return True


def _report_skipped_start(cli: CliState, options: JobOptions, error: GorillaError) -> int:
    """Return the exit code of a start that found its work done, paused or held; else raise."""
    if isinstance(error, AlreadyDone):
        _report_done_work(cli, options, error)
        return ExitCode.OK
    failure = explain_error(error)
    if isinstance(error, JobPaused) and options.skips_when_paused:
        if not options.quiet:
            cli.out.say(f"{PROGRAM}: {failure.sentence}")
        return ExitCode.OK
    if failure.code is not ExitCode.CONFLICT:
        raise error
    cli.out.say(f"{PROGRAM}: {failure.sentence}", "bad")
    return options.conflict_exit_code


def record_unstarted_run(cli: CliState, options: JobOptions, failure: StartError) -> None:
    """Record a failed run that uses up no attempt, for a scheduled job that can't be started.

    This is quick and raises nothing, so that the caller can report the real cause.
    """
    if options.scheduled_start is None:
        return
    try:
        client = cli.client(deadline_s=UNSTARTED_RUN_DEADLINE_S)
        # A job is known by its first lock, so the others are not needed.
        lock = client.acquire(
            options.resource,
            owner=options.owner,
            timeout=UNSTARTED_RUN_LEASE_S,
            reason=options.reason,
            **options.once,
        )
        text = f"{PROGRAM}: {failure.cause}" if options.failure_text else None
        client.release(
            lock.resource, lock.token, exit_code=int(failure.code), started=False, failure=text
        )
    except (AlreadyDone, AttemptsExhausted, JobPaused, LockHeld, Overdue):
        return  # another run, or a pause, decides the state of this due time
    except (GorillaError, CommandError, ValueError) as error:
        cli.out.warn(f"the cluster may not know of this failure: {explain_error(error).sentence}")


def _is_second_start_here(cli: CliState, options: JobOptions, error: AlreadyDone) -> bool:
    has_default_owner = options.owner.startswith(f"{current_user()}:")
    if error.done is None or not has_default_owner or has_controlling_terminal():
        return False
    return _has_run_here(cli, options.resource, error.done)


def _report_done_work(cli: CliState, options: JobOptions, error: AlreadyDone) -> None:
    """Report who has done the work; warn if this machine's scheduler has started it twice."""
    sentence, start = explain_error(error).sentence, options.scheduled_start
    if start is not None and not start.is_explicit and _is_second_start_here(cli, options, error):
        is_explained = error.problem is not None and error.problem.schedule_warning
        doubt = None if is_explained else start.describe_zone_doubt()
        cli.out.warn(
            f"{options.resource!r} is skipped, although no other machine did its work: {sentence} "
            "Give each command a lock of its own, and the schedule by which it is really started. "
            f"{doubt or ''}".rstrip()
        )
    elif not options.quiet:
        cli.out.say(f"{PROGRAM}: {sentence}")


@click.command(
    "elect",
    cls=CommandWithProgram,
    examples=[
        "gorilla elect scheduler -- ./scheduler",
        "gorilla elect billing --restart --timeout 30 -- ./bill --all",
    ],
)
@click.argument("name")
@_command_argument(required=True)
@option(
    "--timeout SECONDS",
    "If the leader crashes, its leadership expires within this time. This does not limit the "
    "command's run time; use --max-runtime for that.",
    TIMEOUT_TYPE,
    default=ELECTION_LEASE_S_DEFAULT,
)
@_kill_after_option(TIMEOUT_TYPE)
@_MAX_RUNTIME_OPTION
@option("--owner NAME", "Name of the candidate, which others see and which policies can restrict.")
@_NO_REUSE_OPTION
@option("--reason TEXT", "Why you want to lead; shown to other candidates.")
@flag("--once", "Exit when leadership is lost, instead of becoming a candidate again.")
@flag("--restart", "When the command exits by itself, become a candidate again instead of exiting.")
@_SIGNAL_COMMAND_ONLY_OPTION
@flag("--wait-all", "Remain the leader until all the command's descendants have exited too.")
@flag("-q, --quiet", "Don't report who leads while waiting.")
@click.pass_obj
def elect(
    cli: CliState,
    /,
    *,
    name: str,
    command: tuple[str, ...],
    owner: str | None,
    once: bool,
    restart: bool,
    **given: Any,
) -> int:
    """Run a command while this process is the leader of election NAME.

    Each election has one leader at a time. This process waits as a candidate until it becomes the
    leader, and keeps trying even while no node can be reached. If leadership is lost, or might be
    lost, the command and all its descendants are terminated before anybody else can lead, and this
    process becomes a candidate again.

    If the command exits by itself, this process exits with the same code. If the command fails or
    is killed, its descendants are terminated first, unless you use --wait-all or have asked this
    process to stop.
    """
    try:
        resource = election_lock_name(name)
    except ValueError as error:
        raise CommandError(f"{error}.") from error
    options = JobOptions(
        resource=resource,
        owner=owner or cli.new_owner_name(),
        session=_needs_session(owner),
        outlives_outages=True,
        is_election=True,
        **given,
    )
    with LockedJob(cli, command, options) as job:
        return _campaign_for_leadership(cli, job, once=once, restart=restart)


def _campaign_for_leadership(cli: CliState, job: LockedJob, *, once: bool, restart: bool) -> int:
    """Campaign and lead until the run is over; return the exit code."""
    pause_s = CAMPAIGN_PAUSE_S_MIN
    try:
        while True:
            began_s = now_s()
            outcome = _lead_one_term(cli, job)
            if outcome is not None:
                must_end = job.wrapper.termination_signal is not None or job.wrapper.has_lost_guard
                if must_end or (once if outcome.was_lost else not restart):
                    return outcome.code
            pause_s = CAMPAIGN_PAUSE_S_MIN if now_s() - began_s > CAMPAIGN_PAUSE_S_MAX else pause_s
            job.wrapper.pause(pause_s)
            pause_s = min(CAMPAIGN_PAUSE_S_MAX, 2 * pause_s)
    except WaitAborted as signalled:
        return 128 + signalled.number


def _lead_one_term(cli: CliState, job: LockedJob) -> RunOutcome | None:
    """Campaign and lead for one term; return None after a transient failure."""
    cli.out.say_on_terminal("Campaigning.")
    try:
        lock = job.acquire()
    except (Unavailable, OutcomeUnknown, LockLost) as error:
        cli.out.warn(explain_error(error).sentence)
        return None
    cli.out.say_on_terminal(f"Leading, term {lock.holds[0].fencing_token}.")
    return job.run(lock)
