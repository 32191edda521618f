"""The user, the variables and the directory with which cron starts a line."""

import os
import pwd
import re
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, chdir, contextmanager, suppress
from typing import Final, NamedTuple

from gorilla.cli.crontab.reading.lines import DEFAULT_PATH, DEFAULT_SHELL, Cron, CronLine
from gorilla.cli.crontab.reading.programs import PossiblePath
from gorilla.values.files import FileError, read_text_file

PAM_ENVIRONMENT_FILE: Final = "/etc/environment"
_LOCALE_FILE: Final = "/etc/default/locale"

_SYSTEM_PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/sbin"


class Surroundings(NamedTuple):
    """The user, the variables and the directory with which cron starts ``gorilla``."""

    user: pwd.struct_passwd | None
    environment: Mapping[str, str]
    directory: str

    @property
    def can_be_entered(self) -> bool:
        """Only root can take another user's surroundings."""
        return self.user is None or os.geteuid() in {0, self.user.pw_uid}

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Give these surroundings to the whole process for a while."""
        with ExitStack() as undo:
            undo.callback(_replace_environment, dict(os.environ))
            _replace_environment(self.environment)
            with suppress(OSError):  # a missing directory is reported with the line's commands
                undo.enter_context(chdir(self.directory))
            if (user := self.user) and user.pw_uid != os.geteuid():
                undo.callback(os.setgroups, os.getgroups())
                os.initgroups(user.pw_name, user.pw_gid)
                undo.callback(os.setegid, os.getegid())
                os.setegid(user.pw_gid)
                undo.callback(os.seteuid, os.geteuid())
                os.seteuid(user.pw_uid)
            yield


def find_surroundings(line: CronLine, cron: Cron) -> Surroundings:
    user = find_user(line.user)
    if cron is Cron.SUPERCRONIC:
        return Surroundings(user, {**os.environ, **line.variables}, os.curdir)
    home = user.pw_dir if user and line.user else os.path.expanduser("~")  # noqa: PTH111
    variables = {"HOME": home, "PATH": DEFAULT_PATH, "SHELL": DEFAULT_SHELL}
    if user:
        variables["LOGNAME"] = user.pw_name
    for name, value in line.variables.items():
        if cron is Cron.BUSYBOX and name not in {"PATH", "SHELL"}:
            continue  # busybox passes on no other variable of a crontab
        variables[name] = value
    return Surroundings(user, variables, variables["HOME"])


def find_user(name: str) -> pwd.struct_passwd | None:
    """Return the user of a line's user column, or without a column the current user."""
    try:
        return pwd.getpwnam(name) if name else pwd.getpwuid(os.geteuid())
    except (KeyError, ValueError):
        return None


def find_possible_path(cron: Cron) -> PossiblePath | None:
    if cron is Cron.BUSYBOX:
        folders = ":".join([_SYSTEM_PATH, *os.get_exec_path()])
        return PossiblePath(folders, "the PATH with which busybox's crond was started")
    if folders := read_pam_variables(cron).get("PATH", ""):
        return PossiblePath(folders, f"the PATH of {PAM_ENVIRONMENT_FILE}")
    if cron is Cron.CRONIE:
        return PossiblePath("/usr/sbin:/sbin", "the longer PATH of cronie 1.7 and later")
    return None


def read_pam_variables(cron: Cron) -> dict[str, str]:
    """Return the variables that PAM may give to the lines; that depends on cron's build."""
    if cron not in {Cron.DEBIAN, Cron.CRONIE}:
        return {}
    return _read_assignments(PAM_ENVIRONMENT_FILE)


def read_locale_variables(cron: Cron) -> dict[str, str]:
    """Return the system's locale, which Debian's cron reads after the other variables of PAM."""
    return _read_assignments(_LOCALE_FILE) if cron is Cron.DEBIAN else {}


def _read_assignments(path: str) -> dict[str, str]:
    try:
        text = read_text_file(path)
    except FileError:
        return {}
    assignments = re.findall(r"(?m)^[ \t]*(?:export[ \t]+)?(\w+)=(.*)", text)
    return {name: value.strip().strip("'\"") for name, value in assignments}


def _replace_environment(variables: Mapping[str, str]) -> None:
    os.environ.clear()
    os.environ.update(variables)
    time.tzset()  # the C library would keep the zone of the previous TZ
