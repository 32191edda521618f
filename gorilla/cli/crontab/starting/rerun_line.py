"""``gorilla job run``: finds a job's crontab line, and gives the whole line to its shell."""

import json
import os
import signal
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Final

import msgspec

from gorilla.cli.crontab.reading.daemon import CRONTAB_VARIABLE, RERUN_VARIABLE, find_daemon
from gorilla.cli.crontab.reading.lines import DEFAULT_SHELL, Cron, CronLine
from gorilla.cli.crontab.reading.own_line import OwnLine, list_job_lines
from gorilla.cli.crontab.reading.surroundings import (
    Surroundings,
    find_possible_path,
    find_surroundings,
    find_user,
    read_locale_variables,
    read_pam_variables,
)
from gorilla.cli.crontab.reading.time_fields import are_equal_schedules
from gorilla.cli.crontab.starting._date_tests import (
    build_skip_error,
    find_skipped_work,
    format_locked_run,
)
from gorilla.cli.crontab.starting.rerun_records import RunRecords
from gorilla.cli.crontab.starting.rerun_reports import ReportReceiver, RerunReport, RerunRequest
from gorilla.cli.failures import CommandError, ExitCode, explain_error
from gorilla.cli.invocation import PROGRAM, CliState
from gorilla.cli.jobs.selection import fetch_all_job_names, suggest_job_names
from gorilla.cli.jobs.views import describe_machine
from gorilla.cli.run.wrapper import has_controlling_terminal
from gorilla.cli.terminal.signals import INTERRUPT_HANDLER
from gorilla.client.errors import Forbidden, GorillaError, NotFound
from gorilla.text.shell import format_command
from gorilla.wire.jobs import JobBody

_KEY_SIGNALS: Final = (signal.SIGINT, signal.SIGQUIT)
_FORWARDED_SIGNALS: Final = (*_KEY_SIGNALS, signal.SIGTERM, signal.SIGHUP)
_ISOLATING_WORDS: Final = frozenset({"sudo", "doas", "su", "runuser", "-i", "-u"})
"""Before gorilla, these programs and options of ``env`` may keep the request from it."""


def rerun_line(cli: CliState, name: str, schedule: str | None, *, again: bool) -> int:
    """Run the job's line as cron would, print the outcome, and return the exit code."""
    cron = find_daemon().cron
    own = _find_line(cli, name, schedule, cron)
    if outside := own.invocation.outside:
        # gorilla cron would refuse too, but only after the shell has emptied a file.
        raise CommandError(
            f"Nothing was run: in {own.place}, `{outside}` is outside the quotes of -c, so it acts "
            "without the lock. For the correction, see: gorilla crontab check"
        )
    if cli.given.endpoints or cli.given.context or cli.given.token:
        cli.out.warn("the line connects as it does under cron, not with this command's options.")
    # Only the line's gorilla cron can tell whether the job starts.
    cli.out.say(f"Found {name} in {own.place}.")
    report = _run_line(name, own, cron or Cron.DEBIAN, again=again)
    cli.out.say(report.text, "bad" if report.code else "")
    return report.code


# Finding the line


def _find_line(cli: CliState, name: str, schedule: str | None, cron: Cron | None) -> OwnLine:
    lines_by_name, notes = list_job_lines(cron)
    lines = []
    for own in lines_by_name.get(name, ()):
        if find_user(own.line.user) == find_user(""):
            lines.append(own)
        else:
            notes.append(f"The user {own.line.user} has one, in {own.place}.")
    if lines:
        own = _choose_line(name, lines, schedule)
        _refuse_shared_line(name, own, lines_by_name)
        return own
    missing = f"This user has no converted crontab line for {name} here, so nothing was run."
    sentences = [missing, *notes, _describe_other_places(cli, name, list(lines_by_name))]
    raise CommandError(" ".join(filter(None, sentences)), ExitCode.NOT_FOUND)


def _choose_line(name: str, lines: Sequence[OwnLine], schedule: str | None) -> OwnLine:
    """Return the line with ``schedule``, which only lines with different schedules need."""
    wanted = _read_schedule(lines[0]) if schedule is None else schedule
    matching = [own for own in lines if are_equal_schedules(_read_schedule(own), wanted)]
    if schedule is None and len(matching) < len(lines):
        raise CommandError(_offer_lines(name, lines, "several schedules"), ExitCode.USAGE)
    if not matching:
        cause = f"no line with the schedule {schedule!r}"
        raise CommandError(_offer_lines(name, lines, cause), ExitCode.NOT_FOUND)
    return matching[0]


def _offer_lines(name: str, lines: Sequence[OwnLine], cause: str) -> str:
    """Say why no line was chosen, and give the command for each."""
    sentences = [f"{PROGRAM}: {name} has {cause} here, so nothing was run."]
    for own in lines:
        command = format_command("gorilla job run", [name], "--schedule", _read_schedule(own))
        sentences.append(f"For {own.place}: {command}")
    return "\n".join(sentences)


def _refuse_shared_line(
    name: str, own: OwnLine, lines_by_name: Mapping[str, Sequence[OwnLine]]
) -> None:
    for other_name, lines in lines_by_name.items():
        if other_name != name and any(line.place == own.place for line in lines):
            raise CommandError(
                f"Nothing was run: {own.place} also starts the job {other_name}. Type only the "
                f"gorilla cron command of {name}, or give each job a line of its own."
            )


def _read_schedule(own: OwnLine) -> str:
    stated = own.invocation.options.get("--schedule")
    return stated.text if stated else own.line.schedule


def _describe_other_places(cli: CliState, name: str, local_names: Sequence[str]) -> str:
    """Name the machines that have the job's line, or else the jobs with a similar name."""
    try:
        return _describe_machines(cli.client().jobs.show(name))
    except NotFound:
        suggestion = suggest_job_names(name, [*local_names, *fetch_all_job_names(cli)])
        return f"The cluster knows no such job. {suggestion}".rstrip()
    except (GorillaError, CommandError) as error:
        unknown = f"Its other machines are unknown: {explain_error(error).sentence}"
        # Without its prefix, a name is outside the token's rights.
        cluster_names = fetch_all_job_names(cli) if isinstance(error, Forbidden) else []
        return f"{unknown} {suggest_job_names(name, [*local_names, *cluster_names])}".rstrip()


def _describe_machines(job: JobBody) -> str:
    machines = []
    for schedule in job.schedules:
        if not schedule.replaced_by:
            machines += [machine for machine in schedule.machines or () if machine.crontab]
    if names := "; ".join(dict.fromkeys(map(describe_machine, machines))):
        return f"Run this command on a machine that has the line, as its user: {names}."
    show = format_command("gorilla job show", [job.resource])
    return f"The cluster knows no crontab that has it. To see what starts the job: {show}"


# Running the line


def _run_line(name: str, own: OwnLine, cron: Cron, *, again: bool) -> RerunReport:
    line = own.line.move_option_to_head() if cron is Cron.CRONIE else own.line
    surroundings = _complete_surroundings(line, cron)
    _refuse_hidden_date_test(name, own, surroundings)
    records = RunRecords(name, _read_schedule(own), surroundings)
    # A gorilla that does not get the request recognises a start by hand by its TERM.
    added = {} if "TERM" in surroundings.environment else {"TERM": "dumb"}
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="gorilla-job-run-"))
        receiver = stack.enter_context(closing(ReportReceiver(directory)))
        request = RerunRequest(
            name=name, directory=directory, again=again, added_variables=tuple(added)
        )
        variables = {**added, RERUN_VARIABLE: json.dumps(msgspec.to_builtins(request))}
        shell = _start_shell(line, cron, surroundings, variables)
        signals = stack.enter_context(_forward_signals(shell, receiver.read_sender_pid))
        code = shell.wait()
        # After Ctrl-C, the shell can end long before gorilla cron has released the lock.
        report = receiver.wait_for_report()
        has_begun = receiver.read_sender_pid() is not None
    if report is None and has_begun:
        show = format_command("gorilla job show", [name])
        text = f"The outcome of {name} is unknown: its start ended without a report. See: {show}"
        report = RerunReport(text, ExitCode.UNKNOWN)
    elif report is None:
        report = records.explain_line(own.invocation, code if code >= 0 else 128 - code)
    if signal.SIGINT in signals and report.code == ExitCode.INTERRUPTED:
        INTERRUPT_HANDLER.ends_by_interrupt = has_controlling_terminal()
    return report


def _refuse_hidden_date_test(name: str, own: OwnLine, surroundings: Surroundings) -> None:
    """Evaluate the test of the date here if the line's gorilla, which knows best, may not do so."""
    invocation = own.invocation
    wrappers = {
        word.text.rpartition("/")[2]
        for word in invocation.own.words
        if word.start < invocation.program.start
    }
    # Between double quotes, the shell replaces $(date) before gorilla sees it.
    is_expanded = not all(word.is_known for word in invocation.work_words)
    if not (invocation.is_nested or wrappers & _ISOLATING_WORDS or is_expanded):
        return
    shell = [own.line.variables.get("SHELL") or DEFAULT_SHELL, "-c"] if invocation.line else []
    with surroundings.entered():
        work = find_skipped_work([*shell, *invocation.work])
    if work:
        raise build_skip_error(
            name,
            "type the line with this in place of its gorilla command, adding the line's options "
            f"for other locks and for the connection: {format_locked_run(name, (), work)}",
        )


def _complete_surroundings(line: CronLine, cron: Cron) -> Surroundings:
    """Add the variables that a line gets only on some systems to those that it always gets."""
    certain = find_surroundings(line, cron)
    variables = read_pam_variables(cron) | read_locale_variables(cron)
    if certain.user and cron in {Cron.CRONIE, Cron.BUSYBOX}:
        variables["USER"] = certain.user.pw_name
    variables |= certain.environment
    if "PATH" not in line.variables and (possible := find_possible_path(cron)):
        variables["PATH"] += f":{possible.folders}"
    if path := os.environ.get(CRONTAB_VARIABLE):
        variables[CRONTAB_VARIABLE] = str(Path(path).absolute())
    if cron is Cron.SUPERCRONIC and "SHELL" not in line.variables:
        variables.pop("SHELL", None)  # the person's own
    return certain._replace(environment=variables)


def _start_shell(
    line: CronLine, cron: Cron, surroundings: Surroundings, added_variables: dict[str, str]
) -> subprocess.Popen[bytes]:
    with tempfile.TemporaryFile() as input_file:
        input_file.write(os.fsencode(line.input_text(cron)))
        input_file.seek(0)
        try:
            return subprocess.Popen(  # noqa: S603 - the user's own line
                [surroundings.environment.get("SHELL") or "/bin/sh", "-c", line.shell_text(cron)],
                stdin=input_file,
                cwd=surroundings.directory,
                env={**surroundings.environment, **added_variables},
            )
        except OSError as error:
            raise CommandError(
                f"The line was not started: {explain_error(error).sentence} Check the crontab's "
                "SHELL and HOME.",
                ExitCode.IO,
            ) from error


@contextmanager
def _forward_signals(
    shell: subprocess.Popen[bytes], read_cron_pid: Callable[[], int | None]
) -> Iterator[list[int]]:
    """Pass signals on instead of ending, so that the outcome is printed; yield those received."""
    received: list[int] = []
    has_terminal = has_controlling_terminal()

    def forward(number: int, _frame: object) -> None:
        received.append(number)
        if has_terminal and number in _KEY_SIGNALS:
            return  # the terminal has sent it to the whole process group
        if (pid := read_cron_pid()) not in {None, shell.pid}:
            with suppress(OSError):
                os.kill(pid, number)
        shell.send_signal(number)

    with ExitStack() as undo:
        for number in _FORWARDED_SIGNALS:
            if signal.getsignal(number) is not signal.SIG_IGN:
                undo.callback(signal.signal, number, signal.signal(number, forward))
        yield received
