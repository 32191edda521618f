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

from gorilla.cli.crontab.crontab_lines import CRONTAB_BYTES_MAX, Cron, CronLine, parse_crontab
from gorilla.cli.crontab.daemon import CRONTAB_VARIABLE, find_program
from gorilla.cli.crontab.invocations import Invocation, find_invocations
from gorilla.cli.failures import CommandError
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
    foreign: list[OwnLine] = []
    notes: list[str] = []
    for source, read in _list_crontabs():
        try:
            named = list(_find_named_lines(source, read(), name, cron))
        except ValueError as error:
            note = str(error) if isinstance(error, FileError) else f"{source} {error}"
            notes.append(note if note.endswith("?") else f"{note}.")
            continue
        for one in named:
            if _is_ignored(source, cron):
                reason = "cron ignores a file with such a name"
            elif "--schedule" in one.invocation.options:
                reason = "it has --schedule"
            elif _is_foreign(one.line):
                reason = f"it runs as {one.line.user}"
                foreign.append(one)
            else:
                found.append(one)
                continue
            notes.append(f"The one in {one.place} doesn't count: {reason}.")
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
    return _choose_line(found, foreign, list(command)) if found[1:] or foreign else found[0]


def find_split_line(
    name: str, command: Sequence[str], schedule: str, cron: Cron | None
) -> OwnLine | None:
    """Return a line with this ``--schedule`` and command that has a part outside the quotes."""
    for source, read in _list_crontabs():
        with suppress(ValueError):  # the job needs no crontab
            for one in _find_named_lines(source, read(), name, cron):
                stated = one.invocation.options.get("--schedule")
                is_own = stated and stated.text == schedule and one.invocation.work == list(command)
                is_started = not (_is_ignored(source, cron) or _is_foreign(one.line))
                if is_own and is_started and one.invocation.outside:
                    return one
    return None


def is_system_crontab(path: str) -> bool:
    """Return whether the absolute path is in a place where cron looks for system crontabs."""
    return path == _SYSTEM_CRONTAB or path.rpartition("/")[0] == _SYSTEM_DIRECTORY


def list_variables(line: CronLine, invocation: Invocation) -> dict[str, str]:
    """Return the variables that the crontab and the line itself set for an invocation."""
    assigned = (word.text.partition("=") for word in invocation.own.assignments)
    return {**line.variables, **{name: value for name, _, value in assigned}}


def _choose_line(
    found: Sequence[OwnLine], foreign: Sequence[OwnLine], command: list[str]
) -> OwnLine:
    """Return the one of several lines that has this command; ``foreign`` are other users'."""
    from gorilla.cli.crontab.time_fields import are_equal_schedules  # noqa: PLC0415 - rarely needed

    matching = [one for one in found if one.invocation.work == command or not found[1:]]
    simultaneous = [
        one
        for own in matching[:1]
        for one in (*found, *foreign)
        if are_equal_schedules(one.line.schedule, own.line.schedule)
    ]
    zones = {one.line.variables.get("CRON_TZ") for one in matching}
    variables = [list_variables(one.line, one.invocation) for one in matching]
    if not matching:
        cause = "none has exactly this command, so its schedule is unknown"
    elif len(zones) > 1 or any(one not in simultaneous for one in matching):
        cause = "the same command, so it is unknown which schedule has started it"
    elif simultaneous != matching:
        cause = "the same schedule, so only one of their commands would run"
    elif any(one != variables[0] for one in variables):
        cause = "the same schedule but different variables, so only one of them would run"
    else:
        return max(matching, key=lambda one: one.invocation.outside)
    places = [one.place for one in (*found, *foreign) if one in found or one in simultaneous]
    raise CommandError(
        f"{' and '.join(places)} have the same job name, and {cause}. Give each line a name of "
        "its own; to keep them from overlapping, add the same --and LOCK."
    )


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
    jobs = parse_crontab(content, has_user_column=is_system_crontab(source)).jobs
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


def _is_ignored(source: str, cron: Cron | None) -> bool:
    folder, _, file = source.rpartition("/")
    ignored = _DEBIAN_IGNORED_PATTERN if cron is Cron.DEBIAN else _CRONIE_IGNORED_PATTERN
    return folder == _SYSTEM_DIRECTORY and re.search(ignored, file) is not None


def _is_foreign(line: CronLine) -> bool:
    """Return whether the line starts gorilla as another user."""
    # sudo, runuser and su name the user that they change to.
    users = [line.user, *line.command.partition("gorilla")[0].split()]
    return bool(line.user) and _read_user_name() not in users


def _read_user_name() -> str:
    try:
        return pwd.getpwuid(os.geteuid()).pw_name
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
    # The program goes by the real user, but `crontab check` takes only the effective one.
    words = ["crontab", *(["-u", _read_user_name()] if os.getuid() != os.geteuid() else []), "-l"]
    # Not subprocess: importing it would slow down every start. Our stdin belongs to the job.
    (out, out_end), (err, err_end) = os.pipe(), os.pipe()
    actions = [
        (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0),
        (os.POSIX_SPAWN_DUP2, out_end, 1),
        (os.POSIX_SPAWN_DUP2, err_end, 2),
    ]
    try:
        try:
            pid = os.posix_spawn(program, words, os.environ, file_actions=actions)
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
