"""Rewrites the lines of a crontab as ``gorilla cron NAME -c 'LINE'``, without I/O."""

import hashlib
import re
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from itertools import count
from typing import Final, NamedTuple

from gorilla.cli.crontab.crontab_lines import (
    COMMAND_BYTES_MAX,
    DEFAULT_SHELL,
    Cron,
    CronLine,
    Crontab,
)
from gorilla.cli.crontab.invocations import find_invocations, may_use_gorilla
from gorilla.cli.crontab.marks import LOCAL_MARK, is_marked_local
from gorilla.cli.crontab.notifier_line import is_notifier
from gorilla.cli.crontab.programs import SETUP_PROGRAMS, unwrap_programs
from gorilla.cli.crontab.shell_words import (
    ShellSyntaxError,
    SimpleCommand,
    parse_shell_line,
    quote_line,
)
from gorilla.cli.crontab.time_fields import expand_schedule

MALFORMED_REASON: Final = "it is neither a job, a variable nor a comment"
PYTHON_REMEDY: Final = "set it at the beginning of the job's own command instead"

_SHELL_PATTERN: Final = r"(?:.*/)?(?:a|ba|da|k|mk|z)?sh"
_INTERPRETER_PATTERN: Final = r"(?:(?:ba|da|k|z)?sh|php|python|perl|ruby|node)[\d.]*"
_SCRIPT_PATTERN: Final = r"(?:[^\s=:]*/)?(\w[\w.-]*)\.(?:sh|bash|php|py|pl|rb|m?js)"
_TASK_RUNNERS: Final = frozenset({"artisan", "console", "manage", "rake"})
_NAME_STEM_CHARS_MAX: Final = 40
_NAME_DIGEST_CHARS: Final = 6

_MACHINE_WORK_PATTERN: Final = (
    r"(?<![\w.-])(?:logrotate|newsyslog|run-parts|anacron|periodic|tmpreaper|tmpwatch|journalctl"
    r"|systemd-tmpfiles|fstrim|e2scrub\w*|checkarray|smartctl|updatedb|sessionclean|freshclam"
    r"|apt|apt-get|yum|dnf|unattended-upgrades?|ntpdate|chronyc|hwclock|(?:debian-)?sa[12]|puppet"
    r"|chef-client|systemctl|service|reboot|shutdown|pgrep|pkill|killall|certbot|docker \w+ prune"
    r")(?![\w./-])|/etc/init\.d/|\b(?:find|rm|truncate) (?:-\S+ )*/(?:tmp|var/(?:tmp|log|cache))\b"
)


class Note(NamedTuple):
    """What a user should know about a line. ``is_left`` means that the line was not converted."""

    number: int
    text: str
    is_left: bool = False


class Conversion(NamedTuple):
    text: str
    converted: int
    notes: list[Note]


class _UnconvertibleError(ValueError):
    """A line must stay as it is; the message is the reason."""


def convert_crontab(
    crontab: Crontab,
    *,
    prefix: str,
    crons: Collection[Cron],
    local: Sequence[str],
    find_gorilla: Callable[[CronLine], str],
) -> Conversion:
    """Convert each job whose meaning can be kept.

    Args:
        crontab: The crontab.
        prefix: The beginning of each name.
        crons: The daemons that may read the result.
        local: A line that contains one of these texts is marked as belonging to each machine.
        find_gorilla: Returns the shell text that starts ``gorilla`` in a line.

    """
    lines, converted = list(crontab.lines), 0
    notes = [Note(number, MALFORMED_REASON, is_left=True) for number in crontab.malformed]
    invocations = {line.number: find_invocations(line) for line in crontab.jobs}
    taken = {one.name.text for found in invocations.values() for one in found if one.name}
    for line in crontab.jobs:
        reason = ""
        if is_notifier(line):
            reason = "a notifier has its own lock, and must also run while the cluster is away"
        elif invocations[line.number] or may_use_gorilla(line):
            reason = "it already uses gorilla"
        elif is_marked_local(crontab, line):
            reason = "it is marked as belonging to each machine"
        elif any(text in line.command for text in local):
            lines[line.number - 1] = f"{LOCAL_MARK}\n{lines[line.number - 1]}"
            reason = "--local selects it, and a comment now marks it"
        if reason:
            notes.append(Note(line.number, reason, is_left=True))
            continue
        try:
            job, rest = _split_job(line, crons)
            commands = parse_shell_line(line.shell_text(min(crons)), {}).commands
            name = _propose_name(prefix, line, job + rest * rest.startswith("%"), commands, taken)
            # Otherwise the lock would be released while the work goes on.
            options = " --wait-all" if _runs_in_background(line, commands) else ""
            command = f"{find_gorilla(line)} cron {name}{options} -c {quote_line(job)}{rest}"
            _require_length(command, crons)
        except _UnconvertibleError as error:
            notes.append(Note(line.number, str(error), is_left=True))
            continue
        taken.add(name)
        lines[line.number - 1], converted = line.head + command, converted + 1
        notes += (Note(line.number, text) for text in _point_out(line, rest, commands))
    return Conversion("".join(f"{line}\n" for line in lines), converted, sorted(notes))


def _split_job(line: CronLine, crons: Collection[Cron]) -> tuple[str, str]:
    """Return the part of the command that goes between the quotes, and the rest, as written."""
    if line.schedule == "@reboot":
        raise _UnconvertibleError("@reboot belongs to each machine, and has no due times")
    try:
        expand_schedule(line.schedule)
    except ValueError as error:
        raise _UnconvertibleError(str(error)) from None
    shell = line.variables.get("SHELL", DEFAULT_SHELL)
    reasons = {
        "it has more than five time fields": line.has_more_fields,
        "its command begins with an option of cron": line.command.startswith("-"),
        "it ends with a backslash, which only busybox reads as a continuation": (
            line.command.endswith("\\")
        ),
        f"SHELL={shell} may have other rules for quotes": not re.fullmatch(_SHELL_PATTERN, shell),
        f"PYTHONHOME can keep gorilla from starting; {PYTHON_REMEDY}": (
            line.variables.get("PYTHONHOME")
        ),
    }
    if reason := next((reason for reason, applies in reasons.items() if applies), None):
        raise _UnconvertibleError(reason)
    cuts = {_find_cut(line, cron) for cron in crons}
    if len(cuts) > 1:
        raise _UnconvertibleError(
            "cron daemons differ in how they read its %, # or step of days; name yours with --cron"
        )
    if isinstance(cut := cuts.pop(), str):
        raise _UnconvertibleError(cut)
    # Directly after the closing quote, # would not begin a comment.
    return line.command[:cut], re.sub("^#", " #", line.command[cut:])


def _find_cut(line: CronLine, cron: Cron) -> int | str:
    """Return where the command's comment or input begins, or why ``cron`` can't run the result."""
    if not cron.has_input and re.fullmatch(r"\S+ \S+ (?:\*/.*|[^*]\S* \S+ \*/.*)", line.schedule):
        return f"{cron} reads its step of days differently from Gorilla; list the days instead"
    (written, rest), text = line.split_command(cron), line.shell_text(cron)
    try:
        end = parse_shell_line(text, {}).end
    except ShellSyntaxError as error:
        cause = f"cron ends its command at the first {rest[0]}, which leaves" if rest else "it has"
        return f"{cause} {error}" + ("; write \\% instead" if rest.startswith("%") else "")
    if not end:
        return "it has no command"
    if "#" in text[end:] and re.search(r"\$'|\bcase\b", text[:end]):
        return "its # may not begin a comment; move the comment to a line of its own"
    # Unescaping moves a comment, but changes neither the number of # nor the blanks before it.
    comment_at = len("#".join(written.split("#")[: text[:end].count("#") + 1]))
    return comment_at - len(text[end:].partition("#")[0])


def _require_length(command: str, crons: Collection[Cron]) -> None:
    size = len(command.encode(errors="surrogateescape"))
    if size > COMMAND_BYTES_MAX and any(cron.has_input for cron in crons):
        raise _UnconvertibleError(
            f"its command would have {size} bytes, and cron accepts {COMMAND_BYTES_MAX}; move it "
            "into a script"
        )


def _propose_name(
    prefix: str, line: CronLine, job: str, commands: Sequence[SimpleCommand], taken: Collection[str]
) -> str:
    """Derive a name from the line's user and command only, so that other edits don't change it."""
    stem = re.sub(r"[^a-z0-9]+", "-", _describe_work(commands).lower())[:_NAME_STEM_CHARS_MAX]
    digest = hashlib.sha256(f"{line.user} {job}".encode(errors="surrogateescape")).hexdigest()
    name = f"{prefix}{stem.strip('-') or 'job'}-{digest[:_NAME_DIGEST_CHARS]}"
    names = (f"{name}-{number}" if number > 1 else name for number in count(1))
    return next(name for name in names if name not in taken)


def _describe_work(commands: Sequence[SimpleCommand]) -> str:
    """Return the name of the main program or script. Other arguments may be secrets."""
    work = next((one for one in commands if one.program not in SETUP_PROGRAMS), None)
    if work is None:
        return ""
    *_, words = unwrap_programs(work.arguments)
    program, *arguments = (word.text for word in words)
    program = program.rpartition("/")[2]
    if re.fullmatch(f"{_SHELL_PATTERN}|flock", program) and "-c" in arguments[:-1]:
        with suppress(ShellSyntaxError):
            inner = arguments[arguments.index("-c") + 1]
            return _describe_work(parse_shell_line(inner, {}).commands)
    if re.fullmatch(_INTERPRETER_PATTERN, program):
        at = next((at for at, text in enumerate(arguments) if not text.startswith("-")), None)
        script = "" if at is None else arguments[at]
        if re.fullmatch(_SCRIPT_PATTERN, script) or script.rpartition("/")[2] in _TASK_RUNNERS:
            program, arguments = script.rpartition("/")[2], arguments[(at or 0) + 1 :]
    program = re.sub(f"^{_SCRIPT_PATTERN}$", r"\1", program)
    if program in _TASK_RUNNERS and arguments and re.fullmatch("[a-z][a-z_:-]*", arguments[0]):
        return arguments[0]
    return program if re.fullmatch(r"[$\w.+\[-]+", program) else ""


def _runs_in_background(line: CronLine, commands: Sequence[SimpleCommand]) -> bool:
    # For dash, the usual /bin/sh, `job &> log` is `job & > log`.
    knows_both_streams = line.variables.get("SHELL", "").endswith(("bash", "zsh"))
    return any(
        command.operator == "&"
        or (not knows_both_streams and any(one[0][0] == "&" for one in command.redirections))
        for command in commands
    )


def _point_out(line: CronLine, rest: str, commands: Sequence[SimpleCommand]) -> Iterator[str]:
    """Yield the ways in which a converted line may surprise its user."""
    words = "\n".join(" ".join(word.text for word in command.words) for command in commands)
    if found := re.search(_MACHINE_WORK_PATTERN, words):
        yield (
            f"`{found[0]}` probably belongs to each machine, but now only one runs it. If so, put "
            f"`{LOCAL_MARK}` above the original line, or use --local"
        )
    if rest.startswith("%"):
        yield "what follows % stays the command's input; if % was meant as text, write \\%"
    if any(command.operator == "&" for command in commands):
        yield "it leaves work in the background (&), whose failure Gorilla can't see"
    elif _runs_in_background(line, commands):
        yield "dash reads &> as &, so a failure may go unnoticed; write > FILE 2>&1"
    if any(_is_deciding_test(commands[at:]) for at in range(len(commands))):
        yield "when its test is false, the run counts as failed; write if TEST; then COMMAND; fi"


def _is_deciding_test(commands: Sequence[SimpleCommand]) -> bool:
    """Return whether the first command is a test whose failure is the exit code of them all."""
    test = commands[0]
    if test.program not in {"[", "[[", "test"} or test.operator != "&&":
        return False
    last = max(at for at, command in enumerate(commands) if command.words)
    return all(
        one.depth > test.depth or one.operator in {"&&", "|", "(", ")"} for one in commands[:last]
    )
