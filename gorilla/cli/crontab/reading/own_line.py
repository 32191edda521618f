"""Finds the crontab line of a ``gorilla cron`` by the job's name."""

import os
import pwd
import re
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from gorilla.cli.crontab.reading.daemon import CRONTAB_VARIABLE, find_program
from gorilla.cli.crontab.reading.invocations import Invocation, find_invocations
from gorilla.cli.crontab.reading.lines import Cron, CronLine, parse_crontab
from gorilla.cli.failures import CommandError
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
_HAS_SCHEDULE: Final = "it has --schedule"
_IS_IGNORED: Final = "cron ignores a file with such a name"
_RUNS_AS: Final = "it runs as"


class OwnLine(NamedTuple):
    """A crontab line that starts a job; ``place`` names it in messages."""

    place: str
    line: CronLine
    invocation: Invocation


class OwnLineFinder:
    """Finds the lines of many jobs, and reads and parses each crontab only once."""

    def __init__(self, cron: Cron | None, *, user_crontab: bytes | None = None) -> None:
        """``user_crontab`` stands for the output of ``crontab -l``, before it is installed."""
        self._cron = cron
        self._user_crontab = user_crontab
        self._indexes: dict[tuple[int, str, str], _LineIndex] = {}

    def find(self, name: str, command: Sequence[str]) -> OwnLine:
        """Do what :func:`find_own_line` does for the current user, variables and directory."""
        path = os.environ.get(CRONTAB_VARIABLE, "")
        key = os.geteuid(), path, path and os.path.realpath(path)
        if key not in self._indexes:
            self._indexes[key] = _LineIndex(self._cron, user_crontab=self._user_crontab)
        return self._indexes[key].find_own_line(name, command)


def find_own_line(name: str, command: Sequence[str], cron: Cron | None) -> OwnLine:
    """Return the line that starts the job ``name``.

    Args:
        name: The job's name.
        command: The value of ``-c`` or the command's words, which tell lines with one name apart.
        cron: The daemon that reads the crontabs, if it is known.

    Raises:
        CommandError: There is no such line, or several fit.

    """
    return _LineIndex(cron, name).find_own_line(name, command)


def find_stated_line(
    name: str, command: Sequence[str], schedule: str, cron: Cron | None
) -> OwnLine | None:
    """Return a line with this ``--schedule`` and command; prefer one with a part outside quotes."""
    lines = []
    for own, exclusion in _LineIndex(cron, name).lines.get(name, ()):
        if exclusion != _HAS_SCHEDULE or _is_foreign(own.line):
            continue
        stated = own.invocation.options["--schedule"].text
        if stated == schedule and own.invocation.work == list(command):
            lines.append(own)
    return max(lines, key=lambda own: bool(own.invocation.outside), default=None)


def list_job_lines(cron: Cron | None) -> tuple[dict[str, list[OwnLine]], list[str]]:
    """Return the lines of all users that cron starts, by job; and why a crontab was not read."""
    index = _LineIndex(cron)
    started = {}
    for name, lines in index.lines.items():
        started[name] = [own for own, exclusion in lines if exclusion != _IS_IGNORED]
    return started, index.read_errors


class _LineIndex:
    """The lines of ``gorilla cron`` in the crontabs that this process can read.

    Attributes:
        lines: By the job's name, each line with the reason why it gives no schedule, or "".

    """

    def __init__(
        self, cron: Cron | None, wanted_name: str = "", *, user_crontab: bytes | None = None
    ) -> None:
        """Read the crontabs; with ``wanted_name``, other jobs' lines may be left out."""
        self.lines: dict[str, list[tuple[OwnLine, str]]] = {}
        self.read_errors: list[str] = []
        for source, read in list_crontabs(user_crontab):
            try:
                for name, own in _find_named_lines(source, read(), wanted_name, cron):
                    entry = own, _explain_exclusion(own, source, cron)
                    self.lines.setdefault(name, []).append(entry)
            except ValueError as error:
                note = str(error) if isinstance(error, FileError) else f"{source} {error}"
                self.read_errors.append(note if note.endswith("?") else f"{note}.")

    def find_own_line(self, name: str, command: Sequence[str]) -> OwnLine:
        found, foreign = [], []
        for own, exclusion in self.lines.get(name, ()):
            if not exclusion:
                found.append(own)
            elif exclusion.startswith(_RUNS_AS):
                foreign.append(own)
        if not found:
            raise CommandError(self._describe_missing_line(name))
        if len(found) == 1 and not foreign:
            return found[0]
        return _choose_line(found, foreign, list(command))

    def _describe_missing_line(self, name: str) -> str:
        if path := os.environ.get(CRONTAB_VARIABLE):
            where = f"{path} ({CRONTAB_VARIABLE})"
        else:
            where = f"{_LISTING}, {_SYSTEM_CRONTAB} or {_SYSTEM_DIRECTORY}"
        sentences = [f"No line with `gorilla cron {name}` was found in {where}.", *self.read_errors]
        for own, exclusion in self.lines.get(name, ()):
            sentences.append(f"The one in {own.place} doesn't count: {exclusion}.")
        sentences.append(f"Add the line, set {CRONTAB_VARIABLE} to its file, or give --schedule.")
        return " ".join(sentences)


def _explain_exclusion(own: OwnLine, source: str, cron: Cron | None) -> str:
    """Return why the line can't give its schedule to this process, or ""."""
    if is_ignored_name(source, cron):
        return _IS_IGNORED
    if "--schedule" in own.invocation.options:
        return _HAS_SCHEDULE
    if _is_foreign(own.line):
        return f"{_RUNS_AS} {own.line.user}"
    return ""


def is_system_crontab(path: str) -> bool:
    """Return whether the absolute path is in a place where cron looks for system crontabs."""
    return path == _SYSTEM_CRONTAB or path.rpartition("/")[0] == _SYSTEM_DIRECTORY


def list_variables(line: CronLine, invocation: Invocation) -> dict[str, str]:
    """Return the variables that the crontab and the line itself set for an invocation."""
    variables = dict(line.variables)
    for word in invocation.own.assignments:
        name, _, value = word.text.partition("=")
        variables[name] = value
    return variables


def _choose_line(
    found: Sequence[OwnLine], foreign: Sequence[OwnLine], command: list[str]
) -> OwnLine:
    """Return the one of several lines that has this command; ``foreign`` are other users'."""
    matching = list(found)
    if len(found) > 1:
        matching = [own for own in found if own.invocation.work == command]
    simultaneous = _list_simultaneous(matching[0], [*found, *foreign]) if matching else []
    cause = _explain_ambiguity(matching, simultaneous)
    if not cause:
        # The lines are copies. If any has a part outside its quotes, the start must be refused.
        return max(matching, key=lambda own: own.invocation.outside)
    involved = [*found, *(own for own in foreign if own in simultaneous)]
    places = " and ".join(own.place for own in involved)
    raise CommandError(
        f"{places} have the same job name, and {cause}. Give each line a name of "
        "its own; to keep them from overlapping, add the same --and LOCK."
    )


def _list_simultaneous(own: OwnLine, lines: Sequence[OwnLine]) -> list[OwnLine]:
    """Return the lines with the schedule of ``own``, which compete for the same due times."""
    from gorilla.cli.crontab.reading.time_fields import are_equal_schedules  # noqa: PLC0415 - rarely needed

    return [other for other in lines if are_equal_schedules(other.line.schedule, own.line.schedule)]


def _explain_ambiguity(matching: Sequence[OwnLine], simultaneous: Sequence[OwnLine]) -> str:
    """Return why the lines with this process's command are not one job, or ""."""
    if not matching:
        return "none has exactly this command, so its schedule is unknown"
    zones = {own.line.variables.get("CRON_TZ") for own in matching}
    if len(zones) > 1 or any(own not in simultaneous for own in matching):
        return "the same command, so it is unknown which schedule has started it"
    if simultaneous != matching:
        return "the same schedule, so only one of their commands would run"
    first, *others = (list_variables(own.line, own.invocation) for own in matching)
    if any(variables != first for variables in others):
        return "the same schedule but different variables, so only one of them would run"
    return ""


def list_crontabs(user_crontab: bytes | None) -> Iterator[tuple[str, Callable[[], bytes]]]:
    """Yield the name of each crontab, and a function that reads it or raises FileError."""
    if path := os.environ.get(CRONTAB_VARIABLE):
        yield path, partial(read_small_file, path)
        return
    if user_crontab is None:
        yield _LISTING, read_user_crontab
    else:
        yield _LISTING, lambda: user_crontab
    try:
        files = sorted(map(str, Path(_SYSTEM_DIRECTORY).iterdir()))
        paths = [*filter(os.path.isfile, [_SYSTEM_CRONTAB, *files])]
    except OSError:
        # Hardened systems let only root read the directory. The attempt puts that in the message.
        paths = [*filter(os.path.exists, [_SYSTEM_CRONTAB, _SYSTEM_DIRECTORY])]
    for path in paths:
        yield path, partial(read_small_file, path)


def _find_named_lines(
    source: str, content: bytes, wanted_name: str, cron: Cron | None
) -> Iterator[tuple[str, OwnLine]]:
    jobs = parse_crontab(content, has_user_column=is_system_crontab(source)).jobs
    if cron is Cron.SUPERCRONIC:
        # Supercronic gives every job the values that the variables have at the end of the file.
        last = parse_crontab(content + b"\n@daily true\n").jobs[-1]
        jobs = tuple(job._replace(variables=last.variables) for job in jobs)
    bare_name, environment = wanted_name.translate(_NO_QUOTING), dict(os.environ)
    for job in jobs:
        # Parsing every line of a long crontab would slow down each start.
        text = job.command.translate(_NO_QUOTING)
        if bare_name not in text and "$" not in text:
            continue
        place = f"line {job.number} of {source}"
        for invocation in find_invocations(job, cron, {**environment, **job.variables}):
            if invocation.subcommand == "cron" and invocation.name:
                yield invocation.name.text, OwnLine(place, job, invocation)


def is_ignored_name(source: str, cron: Cron | None) -> bool:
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
        raise FileError(_LISTING, "can't be run: there is no such program in PATH")
    words = ["crontab", "-l"]
    if os.getuid() != os.geteuid():
        # The program goes by the real user, but `crontab check` takes only the effective one.
        words = ["crontab", "-u", _read_user_name(), "-l"]
    import subprocess  # noqa: PLC0415 - a start with GORILLA_CRONTAB needs none

    try:
        listing = subprocess.run(  # noqa: S603 - fixed arguments
            words,
            executable=program,
            stdin=subprocess.DEVNULL,  # ours belongs to the job
            capture_output=True,
            timeout=LISTING_TIMEOUT_S,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise FileError(_LISTING, f"did not end within {LISTING_TIMEOUT_S:g} s") from None
    except OSError as error:
        raise FileError(_LISTING, f"can't be run: {error.strerror}") from error
    # If our caller ignores SIGCHLD, the exit code is always 0.
    has_only_errors = listing.stderr and not listing.stdout
    if listing.returncode or has_only_errors:
        reason = " ".join(os.fsdecode(listing.stderr[:_ERROR_BYTES_SHOWN]).split())
        raise FileError(_LISTING, f"failed: {reason.rstrip('.') or 'it gave no reason'}")
    return listing.stdout
