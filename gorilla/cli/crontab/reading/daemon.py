"""Identifies this machine's cron daemon, and the time zone by which it schedules."""

import os
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from gorilla.cli.crontab.reading.lines import Cron
from gorilla.cli.failures import CommandError
from gorilla.client.periods import zone_name

CRONTAB_VARIABLE: Final = "GORILLA_CRONTAB"
RERUN_VARIABLE: Final = "_GORILLA_RERUN"
"""Set if ``gorilla job run`` has started the line, in the daemon's place."""

_SYSTEM_DIRECTORIES: Final = ("/usr/sbin", "/usr/bin", "/sbin", "/bin")
_PID_FILE: Final = "/var/run/crond.pid"
_ANCESTORS_MAX: Final = 32
_READ_BYTES_MAX: Final = 1 << 20


class Daemon(NamedTuple):
    """A cron daemon.

    Attributes:
        cron: Its kind, or None if that is unknown.
        pid: Its process id, or 0 if that is unknown.
        is_ancestor: Whether it has started this process.

    """

    cron: Cron | None = None
    pid: int = 0
    is_ancestor: bool = False

    @property
    def is_bypassed(self) -> bool:
        """Whether a person has started this process, at a terminal or over SSH."""
        return not self.is_ancestor and ("TERM" in os.environ or "SSH_CONNECTION" in os.environ)


def find_daemon() -> Daemon:
    """Return the daemon that started this process, or else the running or the installed one."""
    for pid in _list_ancestors():
        if name := _read_daemon_name(pid):
            return Daemon(_identify_cron(name, pid), pid, is_ancestor=True)
    has_own_file = bool(os.environ.get(CRONTAB_VARIABLE))
    if has_own_file and find_program("supercronic"):
        return Daemon(Cron.SUPERCRONIC)
    number = _read_file(_PID_FILE).strip()
    if number.isdigit() and (name := _read_daemon_name(int(number))):
        return Daemon(_identify_cron(name, int(number)), int(number))
    if has_own_file:
        return Daemon()
    return Daemon(_identify_cron("cron") or _identify_cron("crond"))


def find_program(name: str) -> str | None:
    """Return the path of a program, also if cron's short ``PATH`` lacks it."""
    for folder in (*os.get_exec_path(), *_SYSTEM_DIRECTORIES):
        path = f"{folder}/{name}"
        if os.access(path, os.X_OK):
            return path
    return None


def find_zone(daemon: Daemon, variables: Mapping[str, str]) -> str | None:
    """Return the zone by which ``daemon`` starts a line, or None for this machine's zone.

    Every daemon follows its own ``TZ``, and only passes a crontab's ``TZ`` on to the job. Cronie
    and supercronic also follow a crontab's ``CRON_TZ``.

    Args:
        daemon: The daemon.
        variables: The variables that the crontab sets for the line.

    Raises:
        CommandError: The zone can't be known.

    """
    cron, stated = daemon.cron, variables.get("CRON_TZ")
    if stated and cron in {Cron.CRONIE, Cron.SUPERCRONIC}:
        return name_zone(stated)
    own = _read_daemon_tz(daemon, variables)
    if stated and cron is None:
        _require_same_zone("CRON_TZ", stated, own.certain)
    if own.possible is not None:
        _require_same_zone("TZ", own.possible, own.certain)
    if own.certain is None:
        return None
    return name_zone(own.certain)


class _DaemonTz(NamedTuple):
    """The value of ``TZ`` that a daemon is known to have, or else one that it may have."""

    certain: str | None = None
    possible: str | None = None


def _read_daemon_tz(daemon: Daemon, variables: Mapping[str, str]) -> _DaemonTz:
    if environment := _read_file(f"/proc/{daemon.pid}/environ"):
        for entry in os.fsdecode(environment).split("\0"):
            if entry.startswith("TZ="):
                return _DaemonTz(certain=entry.removeprefix("TZ="))
        return _DaemonTz()
    if daemon.cron in {Cron.DEBIAN, Cron.CRONIE}:
        return _DaemonTz()  # their jobs inherit nothing, so our TZ is not theirs
    if "TZ" in variables and daemon.cron is not Cron.BUSYBOX:
        return _DaemonTz(possible=variables["TZ"])  # it hides the TZ that we would inherit
    if daemon.is_bypassed and not os.environ.get(CRONTAB_VARIABLE):
        return _DaemonTz(possible=os.environ.get("TZ"))  # it may be only the person's
    return _DaemonTz(certain=os.environ.get("TZ"))


def _require_same_zone(name: str, value: str, daemon_tz: str | None) -> None:
    """Raise CommandError if it matters whether the daemon follows the variable ``name``."""
    zone, other = name_zone(value), name_zone(daemon_tz)
    if zone != other:
        raise CommandError(
            f"It is unknown whether this cron starts jobs by {name}={value} or in {other}. "
            "Add --time-zone with the right one."
        )


def name_zone(variable: str | None) -> str:
    """Return the name of the zone that the C library uses for this value of ``TZ``, or without.

    Raises:
        CommandError: The zone has no name.

    """
    inherited = os.environ.get("TZ")
    _set_zone_variable(variable)
    try:
        return zone_name(None)
    except ValueError:
        zone = "this machine's time zone" if variable is None else f"the time zone {variable!r}"
        raise CommandError(f"No name was found for {zone}. Add --time-zone.") from None
    finally:
        _set_zone_variable(inherited)


def _set_zone_variable(value: str | None) -> None:
    if value is None:
        os.environ.pop("TZ", None)
    else:
        os.environ["TZ"] = value
    time.tzset()


def _list_ancestors() -> Iterator[int]:
    pid = os.getppid()
    for _ in range(_ANCESTORS_MAX):
        fields = _read_file(f"/proc/{pid}/stat").rpartition(b")")[2].split()
        if not fields:
            return
        yield pid
        pid = int(fields[1])


def _read_daemon_name(pid: int) -> str:
    """Return the program name of a process if it is a cron daemon, or else ""."""
    # The children of Debian's cron and cronie write their names in capitals.
    words = os.fsdecode(_read_file(f"/proc/{pid}/cmdline")).lower().split("\0")
    name = words[0].rpartition("/")[2]
    if name in {"cron", "crond"} or name.startswith("supercronic"):
        return name
    if name == "busybox" and words[1:2] == ["crond"]:
        return name
    return ""


def _identify_cron(name: str, pid: int = 0) -> Cron | None:
    """Identify a daemon by its program, because several are called ``cron`` or ``crond``."""
    if name.startswith("supercronic"):
        return Cron.SUPERCRONIC
    running = f"/proc/{pid}/exe"
    path = running if os.access(running, os.R_OK) else find_program(name)
    if path is None:
        return None
    if Path(path).resolve().name.startswith("busybox"):
        return Cron.BUSYBOX
    program = _read_file(path)
    if not program:
        return None
    return Cron.CRONIE if b"CRON_TZ" in program else Cron.DEBIAN


def _read_file(path: str) -> bytes:
    """Return the beginning of a file, or nothing if it can't be read."""
    try:
        with Path(path).open("rb") as file:
            return file.read(_READ_BYTES_MAX)
    except OSError:
        return b""
