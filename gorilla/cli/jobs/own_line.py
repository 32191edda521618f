"""Finds the crontab line of a ``gorilla cron`` by the job's name."""

import os
import pwd
import re
import select
import signal
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from gorilla.cli.failures import CommandError
from gorilla.cli.jobs.crontab_lines import CRONTAB_BYTES_MAX, Cron, CronLine, parse_crontab
from gorilla.cli.jobs.daemon import CRONTAB_VARIABLE, find_program
from gorilla.cli.jobs.invocations import Invocation, find_invocations
from gorilla.client.core.clock import now_s
from gorilla.values.files import FileError, read_small_file

LISTING_TIMEOUT_S: Final = 10.0
"""Timeout of ``crontab -l``, which may ask a directory service about the user."""

_LISTING: Final = "crontab -l"
_SYSTEM_CRONTAB: Final = "/etc/crontab"
_SYSTEM_DIRECTORY: Final = "/etc/cron.d"
_DEBIAN_IGNORED_PATTERN: Final = r"[^A-Za-z0-9_-]"
_CRONIE_IGNORED_PATTERN: Final = r"^[.#]|(?:~|\.rpm(?:save|orig|new))$"
_NO_QUOTING: Final = str.maketrans("", "", "'\"\\")
_ERROR_BYTES_SHOWN: Final = 200


class OwnLine(NamedTuple):
    """A crontab line that starts a job; ``place`` names it in messages."""

    place: str
    line: CronLine
    invocation: Invocation


def find_own_line(name: str, command: Sequence[str], cron: Cron | None) -> OwnLine:
    """Return the line that starts the job ``name``.

    Args:
        name: The job's name.
        command: The value of ``-c`` or the command's words, which tell lines with one name apart.
        cron: The daemon that reads the crontabs, if it is known.

    Raises:
        CommandError: There is no such line, or several fit.

    """
    found: list[OwnLine] = []
    notes: list[str] = []
    for source, read in _list_crontabs():
        try:
            named = list(_find_named_lines(source, read(), name, cron))
        except ValueError as error:
            notes.append(f"{error}." if isinstance(error, FileError) else f"{source} {error}.")
            continue
        for one in named:
            if reason := _explain_exclusion(source, one, cron):
                notes.append(f"The one in {one.place} doesn't count: {reason}.")
            else:
                found.append(one)
    if not found:
        where = (
            f"{path} ({CRONTAB_VARIABLE})"
            if (path := os.environ.get(CRONTAB_VARIABLE))
            else f"{_LISTING}, {_SYSTEM_CRONTAB} or {_SYSTEM_DIRECTORY}"
        )
        remedy = f"Add the line, set {CRONTAB_VARIABLE} to its file, or give --schedule."
        raise CommandError(
            " ".join([f"No line with `gorilla cron {name}` was found in {where}.", *notes, remedy])
        )
    return _choose_line(found, list(command)) if found[1:] else found[0]


def _choose_line(found: Sequence[OwnLine], command: list[str]) -> OwnLine:
    """Return the one of several lines that has this command."""
    from gorilla.cli.jobs.time_fields import are_equal_schedules  # noqa: PLC0415 - rarely needed

    matching = [one for one in found if _list_command(one.invocation) == command]
    simultaneous = [
        one
        for own in matching[:1]
        for one in found
        if are_equal_schedules(one.line.schedule, own.line.schedule)
    ]
    zones = {one.line.variables.get("CRON_TZ") for one in matching}
    if not matching:
        cause = "none has exactly this command, so its schedule is unknown"
    elif len(zones) > 1 or any(one not in simultaneous for one in matching):
        cause = "the same command, so it is unknown which schedule has started it"
    elif simultaneous != matching:
        cause = "the same schedule, so only one of their commands would run"
    else:
        return max(matching, key=lambda one: one.invocation.outside)
    raise CommandError(
        f"{' and '.join(one.place for one in found)} have the same job name, and {cause}. Give "
        "each line a name of its own; to keep them from overlapping, add the same --and LOCK."
    )


def _list_command(invocation: Invocation) -> list[str]:
    return [word.text for word in ([invocation.line] if invocation.line else invocation.command)]


def _list_crontabs() -> Iterator[tuple[str, Callable[[], bytes]]]:
    """Yield the name of each crontab, and a function that reads it or raises FileError."""
    if path := os.environ.get(CRONTAB_VARIABLE):
        yield path, partial(read_small_file, path)
        return
    yield _LISTING, read_user_crontab
    try:
        files = sorted(map(str, Path(_SYSTEM_DIRECTORY).iterdir()))
        paths = [*filter(os.path.isfile, [_SYSTEM_CRONTAB, *files])]
    except OSError:
        # Hardened systems let only root read the directory. The attempt puts that in the message.
        paths = [*filter(os.path.exists, [_SYSTEM_CRONTAB, _SYSTEM_DIRECTORY])]
    yield from ((path, partial(read_small_file, path)) for path in paths)


def _find_named_lines(
    source: str, content: bytes, name: str, cron: Cron | None
) -> Iterator[OwnLine]:
    is_system = source == _SYSTEM_CRONTAB or source.startswith(f"{_SYSTEM_DIRECTORY}/")
    jobs = parse_crontab(content, has_user_column=is_system).jobs
    if cron is Cron.SUPERCRONIC:
        # Supercronic gives every job the values that the variables have at the end of the file.
        last = parse_crontab(content + b"\n@daily true\n").jobs[-1]
        jobs = tuple(job._replace(variables=last.variables) for job in jobs)
    bare_name, environment = name.translate(_NO_QUOTING), dict(os.environ)
    for job in jobs:
        # Parsing every line of a long crontab would slow down each start.
        text = job.command.translate(_NO_QUOTING)
        if bare_name not in text and "$" not in text:
            continue
        for one in find_invocations(job, cron, {**environment, **job.variables}):
            if one.subcommand == "cron" and one.name and one.name.text == name:
                yield OwnLine(f"line {job.number} of {source}", job, one)


def _explain_exclusion(source: str, found: OwnLine, cron: Cron | None) -> str:
    """Return why a line with the right name can't have started this process, or ""."""
    folder, _, file = source.rpartition("/")
    ignored = _DEBIAN_IGNORED_PATTERN if cron is Cron.DEBIAN else _CRONIE_IGNORED_PATTERN
    if folder == _SYSTEM_DIRECTORY and re.search(ignored, file):
        return "cron ignores a file with such a name"
    if "--schedule" in found.invocation.options:
        return "it has --schedule"
    # sudo, runuser and su name the user that they change to.
    before = found.line.command.partition("gorilla")[0] if found.line.user else ""
    users = [found.line.user, *before.split()] if found.line.user else []
    if users and _read_user_name() not in users:
        return f"it runs as {found.line.user}"
    return ""


def _read_user_name() -> str:
    try:
        return pwd.getpwuid(os.getuid()).pw_name
    except KeyError:
        return ""


def read_user_crontab() -> bytes:
    """Return the output of ``crontab -l``.

    Raises:
        FileError: The program is missing, fails or hangs.

    """
    program = find_program("crontab")
    if program is None:
        raise FileError(_LISTING, "can't be run: there is no such program")
    # Not subprocess: importing it would slow down every start. Our stdin belongs to the job.
    (out, out_end), (err, err_end) = os.pipe(), os.pipe()
    actions = [
        (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0),
        (os.POSIX_SPAWN_DUP2, out_end, 1),
        (os.POSIX_SPAWN_DUP2, err_end, 2),
    ]
    try:
        try:
            pid = os.posix_spawn(program, ["crontab", "-l"], os.environ, file_actions=actions)
        finally:
            os.close(out_end)
            os.close(err_end)
        return _collect_listing(pid, out, err)
    except OSError as error:
        raise FileError(_LISTING, f"can't be run: {error.strerror}") from error
    finally:
        os.close(out)
        os.close(err)


def _collect_listing(pid: int, out: int, err: int) -> bytes:
    """Read the output of ``crontab -l`` until it exits; kill it if it is too slow or too long."""
    output, open_pipes = {out: b"", err: b""}, [out, err]
    until_s = now_s() + LISTING_TIMEOUT_S
    while now_s() < until_s and sum(map(len, output.values())) <= CRONTAB_BYTES_MAX:
        # A process closes its pipes shortly before it can be waited for.
        pause_s = max(0, until_s - now_s()) if open_pipes else 0.0002
        for pipe in select.select(open_pipes, [], [], pause_s)[0]:
            if chunk := os.read(pipe, CRONTAB_BYTES_MAX):
                output[pipe] += chunk
            else:
                open_pipes.remove(pipe)
        try:
            has_ended, status = (0, 0) if open_pipes else os.waitpid(pid, os.WNOHANG)
        except ChildProcessError:  # our caller ignores SIGCHLD
            has_ended, status = pid, not output[out]
        if status:
            reason = " ".join(os.fsdecode(output[err][:_ERROR_BYTES_SHOWN]).split())
            raise FileError(_LISTING, f"failed: {reason.rstrip('.') or 'it gave no reason'}")
        if has_ended:
            return output[out]
    with suppress(PermissionError):  # it may be setuid
        os.kill(pid, signal.SIGKILL)
    raise FileError(
        _LISTING, f"did not end within {LISTING_TIMEOUT_S:g} s and {CRONTAB_BYTES_MAX} bytes"
    )
