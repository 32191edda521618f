"""The rules about a job that depends on the machine or the minute in which it runs."""

import re
from itertools import pairwise
from typing import Final

from gorilla.cli.crontab.converting.converted_lines import ConvertedLine, Work
from gorilla.cli.crontab.findings import DoubtKind, Finding
from gorilla.cli.crontab.reading.line_guards import PIPES, LineGuard, find_line_guard
from gorilla.cli.crontab.reading.lines import Cron
from gorilla.cli.crontab.reading.marks import LOCAL_MARK, append_mark
from gorilla.cli.crontab.reading.shell_words import trim_end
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


def find_machine_guard(job: ConvertedLine) -> Finding | None:
    """A machine on which the guard is false must not use up the run."""
    guard = find_line_guard(job.work.commands)
    if guard is None or not guard.may_differ:
        return None
    if re.search(r"(?<!\S)(?:pgrep|pidof|ps)(?!\S)", guard.condition):
        return job.build_doubt(
            DoubtKind.GUARD,
            "its guard sees only this machine's processes, among them the gorilla that has the "
            'line\'s text. Remove a check for "already running"; mark a watchdog as local',
        )
    outcome = "a failure" if guard.fails_when_false else "done, although the work was skipped"
    why = (
        f"its guard may differ between machines, and where it is false the run counts as {outcome}."
        " Put the guard before gorilla; the job is then missed if no machine passes the guard"
    )
    start, end = _find_guarded_text(job.work, guard) or (0, 0)
    # Before gorilla, a test of the date would make the job missed on the other days.
    is_movable = end and not re.search(r"\bdate\b", guard.condition)
    return job.build_doubt(
        DoubtKind.GUARD, why, job.write(job.work.text, start=start, end=end) if is_movable else ""
    )


def find_false_test(job: ConvertedLine) -> Finding | None:
    """A test of the date that is false on all machines must not count as a failure."""
    work, guard = job.work, find_line_guard(job.work.commands)
    if guard is None or guard.may_differ or not guard.fails_when_false:
        return None
    # Inside `if`, a test that the shell refuses would be a success on every day.
    if work.shell in {"sh", "dash"} and (found := re.search(_BASH_TEST_PATTERN, guard.condition)):
        return job.build_doubt(
            DoubtKind.FALSE_TEST,
            f"dash doesn't know `{found[0]}`, so the job may never have run. Write the test as "
            "[ A = B ], or set SHELL=/bin/bash above the line",
        )
    why = "on the days when its test is false, the run counts as failed"
    first, last = work.commands[guard.start], work.commands[guard.end - 1]
    if first.keywords or last.level or work.commands[guard.end].program == "exit":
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
    guard = find_line_guard(job.work.commands)
    # A guard such as `systemctl is-active` maintains nothing, and has a rule of its own.
    commands = job.work.commands[guard.work_at if guard and guard.may_differ else 0 :]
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
        grace_s = (
            parse_duration_s(given.text) if given else min(_DEFAULT_GRACE_S_MAX, interval_s / 2)
        )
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
    return min(later - one for one, later in pairwise([*times_s, times_s[0] + _DAY_S]))


def write_as_local(job: ConvertedLine) -> str:
    """Return the line without gorilla and with the mark, or ""."""
    plain = job.write_without_gorilla()
    line = job.line._replace(command=plain.removeprefix(job.line.head))
    return plain and append_mark(line, LOCAL_MARK, job.cron)


def _find_guarded_text(work: Work, guard: LineGuard) -> tuple[int, int] | None:
    """Return the span of the work that depends on the guard, if it can go to another shell."""
    commands, text = work.commands, work.text
    # Variables and options that are set before the guard would not reach the work.
    if any(one.program != "cd" for one in commands[: guard.start]):
        return None
    previous, first = commands[guard.work_at - 1], commands[guard.work_at]
    start = len(text) - len(text[previous.operator_at + len(previous.operator) :].lstrip())
    rest = commands[guard.work_at : -1]
    if "then" in first.keywords:
        is_plain = commands[-1].keywords == ("fi",) and all(one.level for one in rest)
        if not is_plain or any({"else", "elif"}.intersection(one.keywords) for one in rest):
            return None
        return len(text) - len(text[start + len("then") :].lstrip()), rest[-1].operator_at
    joining = {*PIPES, "(", ")", *(["&&"] if previous.operator == "&&" else [])}
    is_whole = previous.program == "exit" or all(x.level or x.operator in joining for x in rest)
    is_top = not previous.level and commands[guard.start].program != "case"
    return (start, len(text)) if is_whole and is_top else None


def _join_words(work: Work) -> str:
    return "\n".join(" ".join(word.text for word in command.words) for command in work.commands)
