"""The rules about a job that depends on the machine or the minute in which it runs."""

import re
from collections.abc import Sequence
from itertools import pairwise
from typing import Final

from gorilla.cli.crontab.converting.converted_lines import ConvertedLine, Work
from gorilla.cli.crontab.findings import DoubtKind, Finding
from gorilla.cli.crontab.reading.line_guards import PIPES, LineGuard, find_line_guard
from gorilla.cli.crontab.reading.lines import Cron
from gorilla.cli.crontab.reading.marks import LOCAL_MARK, append_mark
from gorilla.cli.crontab.reading.shell_words import SimpleCommand, trim_end
from gorilla.cli.crontab.reading.time_fields import expand_schedule
from gorilla.text.quantities import format_duration
from gorilla.values.durations import parse_duration_s

_DAY_S: Final = 86_400
_DEFAULT_GRACE_S_MAX: Final = 3600
_GRACE_MARGIN_MINUTES: Final = 5

_MACHINE_WORK_PATTERN: Final = (
    r"(?<![\w.-])(?:logrotate|newsyslog|run-parts|anacron|periodic|tmpreaper|tmpwatch|journalctl"
    r"|systemd-tmpfiles|fstrim|e2scrub\w*|checkarray|smartctl|updatedb|sessionclean|freshclam"
    r"|apt|apt-get|yum|dnf|unattended-upgrades?|ntpdate|chronyc|hwclock|(?:debian-)?sa[12]|puppet"
    r"|chef-client|systemctl|service|reboot|shutdown|pgrep|pkill|killall|certbot|docker \w+ prune"
    r")(?![\w./-])|/etc/init\.d/|\b(?:find|rm|truncate) (?:-\S+ )*/(?:tmp|var/(?:tmp|log|cache))\b"
)
_BASH_TEST_PATTERN: Final = r"(?<!\S)(?:==|\[\[|\(\()"
_DISPATCHER_PATTERN: Final = (
    r"(?<!\S)(?:scheduler?[:/]run|tasks:run|scheduler:execute)(?!\S)|\bgrav scheduler\b|\bjobby\b"
)


def find_differing_line_guard(job: ConvertedLine) -> Finding | None:
    """A machine on which the guard is false must not use up the run."""
    line_guard = find_line_guard(job.work.commands)
    if line_guard is None or not line_guard.may_differ:
        return None
    if re.search(r"(?<!\S)(?:pgrep|pidof|ps)(?!\S)", line_guard.condition):
        return job.build_doubt(
            DoubtKind.LINE_GUARD,
            "its guard sees only this machine's processes, among them the gorilla that has the "
            'line\'s text. Remove a check for "already running"; mark a watchdog as local',
        )
    outcome = "a failure" if line_guard.fails_when_false else "done, although the work was skipped"
    why = (
        f"its guard may differ between machines, and where it is false the run counts as {outcome}."
        " Put the guard before gorilla; the job is then missed if no machine passes the guard"
    )
    span = _find_guarded_text(job.work, line_guard)
    # Before gorilla, a test of the date would make the job missed on the other days.
    if span is None or re.search(r"\bdate\b", line_guard.condition):
        return job.build_doubt(DoubtKind.LINE_GUARD, why)
    start, end = span
    return job.build_doubt(
        DoubtKind.LINE_GUARD, why, job.write(job.work.text, start=start, end=end)
    )


def find_false_test(job: ConvertedLine) -> Finding | None:
    """A test of the date that is false on all machines must not count as a failure."""
    work, line_guard = job.work, find_line_guard(job.work.commands)
    if line_guard is None or line_guard.may_differ:
        return None
    if not line_guard.fails_when_false:
        return None
    # Inside `if`, a test that the shell refuses would be a success on every day.
    if work.shell in {"sh", "dash"} and (
        found := re.search(_BASH_TEST_PATTERN, line_guard.condition)
    ):
        return job.build_doubt(
            DoubtKind.FALSE_TEST,
            f"dash doesn't know `{found[0]}`, so the job may never have run. Write the test as "
            "[ A = B ], or set SHELL=/bin/bash above the line",
        )
    why = "on the days when its test is false, the run counts as failed"
    first, last = work.commands[line_guard.start], work.commands[line_guard.end - 1]
    is_nested = first.keywords or last.level
    if is_nested or work.commands[line_guard.end].program == "exit":
        return job.build_doubt(
            DoubtKind.FALSE_TEST, f"{why}; put the test and the work into an `if`"
        )
    start, cut = first.words[0].start, last.operator_at
    test, rest = trim_end(work.text[start:cut]), trim_end(work.text[cut + 2 :].lstrip())
    better = job.write(f"{work.text[:start]}if {test}; then {rest}; fi")
    return job.build_doubt(
        DoubtKind.FALSE_TEST, why, better, is_certain=bool(better) and job.is_rewritten_exactly
    )


def find_dispatcher(job: ConvertedLine) -> Finding | None:
    """A scheduler that reads the clock itself needs a start in each minute, even an overlapping."""
    found = re.search(_DISPATCHER_PATTERN, _join_words(job.work))
    if found is None:
        return None
    return job.build_doubt(
        DoubtKind.DISPATCHER,
        f"`{found[0]}` runs the tasks of the current minute, so a slow task now loses the tasks of "
        "the next minutes. Give each task a line of its own; or let the framework choose one "
        "machine, as with Laravel's onOneServer(), and mark the line as local",
    )


def find_machine_work(job: ConvertedLine) -> Finding | None:
    """Maintenance of a machine must run on every machine."""
    line_guard = find_line_guard(job.work.commands)
    commands = job.work.commands
    if line_guard and line_guard.may_differ:
        # A guard such as `systemctl is-active` maintains nothing, and has a rule of its own.
        commands = commands[line_guard.work_at :]
    found = re.search(_MACHINE_WORK_PATTERN, _join_words(job.work._replace(commands=commands)))
    if found is None:
        return None
    why = f"`{found[0]}` probably belongs to each machine, but only one machine would run it"
    return job.build_doubt(DoubtKind.MACHINE_WORK, why, write_as_local(job))


def find_random_delay(job: ConvertedLine) -> Finding | None:
    """Cronie must not start a job after the job counts as missed."""
    delay = job.line.variables.get("RANDOM_DELAY", "")
    if job.cron not in {None, Cron.CRONIE} or not re.fullmatch(r"[0-9]{1,4}", delay):
        return None
    given = job.invocation.options.get("--grace")
    try:
        interval_s = find_shortest_interval_s(job.line.schedule)
        grace_s = min(_DEFAULT_GRACE_S_MAX, interval_s / 2)
        if given:
            grace_s = parse_duration_s(given.text)
    except ValueError:
        return None
    if int(delay) * 60 <= grace_s:
        return None
    why = (
        f"with RANDOM_DELAY={delay}, cronie can start the job after its grace of "
        f"{format_duration(grace_s)}, when it counts as missed"
    )
    minutes = int(delay) + _GRACE_MARGIN_MINUTES
    if minutes * 60 >= interval_s:
        return job.build_doubt(
            DoubtKind.RANDOM_DELAY, f"{why}; set a lower RANDOM_DELAY above the line"
        )
    if given:
        return job.build_doubt(DoubtKind.RANDOM_DELAY, f"{why}; raise --grace to {minutes}m")
    return job.build_doubt(
        DoubtKind.RANDOM_DELAY, why, job.write_with_option(f"--grace {minutes}m")
    )


def find_shortest_interval_s(schedule: str) -> int:
    """Return the least time between two due times, at most a day. Raises ValueError."""
    minutes, hours, *_ = expand_schedule(schedule)
    times_s = sorted(hour * 3600 + minute * 60 for hour in hours for minute in minutes)
    return min(later - earlier for earlier, later in pairwise([*times_s, times_s[0] + _DAY_S]))


def write_as_local(job: ConvertedLine) -> str:
    """Return the line without gorilla and with the mark, or ""."""
    plain = job.write_without_gorilla()
    if not plain:
        return ""
    line = job.line._replace(command=plain.removeprefix(job.line.head))
    return append_mark(line, LOCAL_MARK, job.cron)


def _find_guarded_text(work: Work, line_guard: LineGuard) -> tuple[int, int] | None:
    """Return the span of the work that depends on the guard, if it can go to another shell.

    That is ``a && b`` in ``TEST && a && b``, and in ``if TEST; then a && b; fi``.
    """
    # Variables and options that are set before the guard would not reach the work.
    if any(command.program != "cd" for command in work.commands[: line_guard.start]):
        return None
    previous, guarded = work.commands[line_guard.work_at - 1], work.commands[line_guard.work_at :]
    start = _skip_blanks(work.text, previous.operator_at + len(previous.operator))
    if "then" in guarded[0].keywords:
        if not _is_single_branch(guarded):
            return None
        return _skip_blanks(work.text, start + len("then")), guarded[-2].operator_at
    if previous.level or work.commands[line_guard.start].program == "case":
        return None
    if not _guards_all(previous, guarded):
        return None
    return start, len(work.text)


def _is_single_branch(commands: Sequence[SimpleCommand]) -> bool:
    """Return whether the commands are ``then …; fi``, without ``else`` or anything after it."""
    *branch, last = commands
    for command in branch:
        if not command.level or {"else", "elif"}.intersection(command.keywords):
            return False
    return last.keywords == ("fi",)


def _guards_all(previous: SimpleCommand, later: Sequence[SimpleCommand]) -> bool:
    """Return whether all later commands depend on the guard; in ``TEST && a; b``, b doesn't."""
    if previous.program == "exit":
        return True
    joining = {*PIPES, "(", ")"}
    if previous.operator == "&&":
        joining.add("&&")
    return all(command.level or command.operator in joining for command in later[:-1])


def _skip_blanks(text: str, at: int) -> int:
    return len(text) - len(text[at:].lstrip())


def _join_words(work: Work) -> str:
    return "\n".join(" ".join(command.texts) for command in work.commands)
