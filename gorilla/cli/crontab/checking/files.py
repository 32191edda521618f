"""Checks whether the cron daemon accepts a crontab: its lines, and its file's name and mode."""

import os
import re
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from gorilla.cli.crontab.checking.daemon_checker import Verdict, ask_daemon_checker
from gorilla.cli.crontab.findings import Finding, FindingKind
from gorilla.cli.crontab.reading.daemon import Daemon
from gorilla.cli.crontab.reading.lines import (
    Cron,
    CronLine,
    Crontab,
    count_bytes,
    explain_malformed_line,
    is_comment_or_blank,
)
from gorilla.cli.crontab.reading.own_line import is_ignored_name
from gorilla.cli.crontab.reading.surroundings import (
    PAM_ENVIRONMENT_FILE,
    find_user,
    read_pam_variables,
)
from gorilla.cli.crontab.reading.time_fields import find_dialect_error

_DEBIAN_VALUE_PATTERN: Final = r"""[^"'].*|"[^"]*"|'[^']*'"""
_SYSTEMD_CRON_GENERATOR: Final = "/lib/systemd/system-generators/systemd-crontab-generator"
_WHOLE_FILE_WARNING: Final = (
    "after a line that it refuses, Debian's cron ignores the whole file, and only its log says so"
)


def check_syntax(crontab: Crontab, cron: Cron) -> list[Finding]:
    """Return what the daemon refuses or misreads in any line, whether that uses Gorilla or not.

    The daemon's own checker has the last word on what it refuses. But it stops at the first error,
    and passes lines that never run, like ``mon-sun``, so the dialect is always applied too.
    """
    # Cronie's checker would judge a system crontab's "-" by the rights of the user who asks.
    needs_root = any(line.user and _is_unlogged(line) for line in crontab.jobs)
    verdict = None if needs_root else ask_daemon_checker(cron, crontab.encode())
    errors = _list_syntax_errors(crontab, cron, verdict)
    findings = [Finding(number, "problem", text, FindingKind.FILE) for number, text in errors]
    is_debian_system_file = cron is Cron.DEBIAN and any(line.user for line in crontab.jobs)
    if errors and is_debian_system_file:
        findings.append(Finding(0, "note", _WHOLE_FILE_WARNING, FindingKind.FILE))
    if verdict and verdict.is_accepted is None:
        text = f"{verdict.checker} could not check the syntax: {verdict.reason}"
        findings.append(Finding(0, "note", text, FindingKind.LIMIT))
    for flaw in crontab.flaws:
        text = f"the crontab has {flaw}, which cron misreads; gorilla crontab convert mends it"
        findings.append(Finding(0, "problem", text, FindingKind.FILE))
    return findings


def _list_syntax_errors(
    crontab: Crontab, cron: Cron, verdict: Verdict | None
) -> list[tuple[int, str]]:
    """Return the number of each wrong line with the cause; the checker's cause is a last resort."""
    errors = []
    for number in crontab.malformed:
        text = crontab.lines[number - 1]
        errors.append((number, explain_malformed_line(text)))
    for line in crontab.jobs:
        error = _find_job_error(line, cron)
        if error:
            errors.append((line.number, error))
    if verdict and verdict.is_accepted:
        return errors
    if cron is Cron.DEBIAN:
        errors += _find_refused_variables(crontab)
    if errors:
        return errors
    if verdict and verdict.is_accepted is False:
        return [(0, f"{verdict.checker} refuses the crontab: {verdict.reason}")]
    return []


def check_system_file(path: str, cron: Cron) -> list[Finding]:
    """Return why the daemon ignores ``/etc/crontab`` or a file in ``/etc/cron.d``."""
    findings = []
    for cause in _find_file_errors(path, cron):
        text = f"cron ignores {path}, because {cause}"
        findings.append(Finding(0, "problem", text, FindingKind.FILE))
    return findings


def describe_limits(daemon: Daemon, *, is_installed: bool) -> list[Finding]:
    """Return what this machine's daemon may do otherwise than the check assumes."""
    texts = []
    if daemon.cron is None and Path(_SYSTEMD_CRON_GENERATOR).exists():
        texts.append(
            "systemd-cron turns the time fields into timers, whose calendar the check can't know; "
            "compare systemctl list-timers with gorilla job list"
        )
    elif daemon.cron is None and is_installed:
        texts.append("no cron daemon was found, so Debian's rules were applied; see --cron")
    passed = read_pam_variables(daemon.cron or Cron.DEBIAN)
    if names := sorted(name for name in passed if re.match(r"GORILLA_|XDG_CONFIG_HOME$", name)):
        texts.append(
            f"{PAM_ENVIRONMENT_FILE} sets {', '.join(names)}, which cron may pass on and the check "
            "has not used; set the same in the crontab"
        )
    return [Finding(0, "note", text, FindingKind.LIMIT) for text in texts]


def _find_job_error(line: CronLine, cron: Cron) -> str:
    """Return why the daemon does not start a line as it is written, or ""."""
    if cron is Cron.SUPERCRONIC and line.has_more_fields:
        return ""  # only its checker knows which field is which
    if error := find_dialect_error(line.schedule, cron):
        return f"for {cron} cron, {error}"
    if _is_unlogged(line) and cron is not Cron.CRONIE:
        return "only cronie reads a - before the time fields"
    if re.match(r"-n\s", line.command) and cron is not Cron.CRONIE:
        return "only cronie reads -n before the command"
    if line.command.startswith("*"):
        return f"it has more than five time fields, which {cron} cron does not read"
    if line.user and find_user(line.user) is None:
        return f"this machine has no user {line.user}"
    size = count_bytes(line.command)
    if size > cron.command_bytes_max:
        return f"its command has {size} bytes, and cron accepts {cron.command_bytes_max}"
    return ""


def _is_unlogged(line: CronLine) -> bool:
    return line.head.lstrip().startswith("-")


def _find_refused_variables(crontab: Crontab) -> Iterator[tuple[int, str]]:
    others = {*crontab.malformed, *(line.number for line in crontab.jobs)}
    for number, line in enumerate(crontab.lines, start=1):
        if number in others or is_comment_or_blank(line):
            continue
        name, _, value = (part.strip(" \t") for part in line.partition("="))
        if not value:
            yield number, f'Debian\'s cron refuses a variable without a value; write {name}=""'
        elif not re.fullmatch(_DEBIAN_VALUE_PATTERN, value):
            yield number, f"Debian's cron refuses {name}: its quotes must enclose the whole value"


def _find_file_errors(path: str, cron: Cron) -> Iterator[str]:
    if cron is Cron.SUPERCRONIC:
        return  # it reads whatever file it is given
    if cron is Cron.BUSYBOX:
        yield "busybox reads only the users' crontabs; move the lines there"
        return
    if is_ignored_name(path, cron):
        yield "of its name; use only letters, digits, - and _"
    try:
        link, file = os.lstat(path), Path(path).stat()
    except OSError:
        return  # it has vanished since it was read
    is_debian = cron is Cron.DEBIAN
    if file.st_uid:
        yield "root does not own it; use chown root"
    elif is_debian and link.st_uid:
        yield "root does not own it; use chown root -h"
    # Cronie also refuses an executable file.
    if file.st_mode & (0o022 if is_debian else 0o7133):
        yield f"it has the mode {stat.S_IMODE(file.st_mode):o}; use chmod 644"
    if is_debian and file.st_nlink > 1:
        yield "it has a second hard link; replace it with a copy"
