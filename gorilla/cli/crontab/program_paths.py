"""Finds out how a crontab line can start ``gorilla`` and bash on this machine."""

import re
import shutil
import sys
from pathlib import Path

from gorilla.cli.crontab.crontab_lines import DEFAULT_PATH, CronLine
from gorilla.cli.invocation import PROGRAM
from gorilla.text.shell import shell_quote


def locate_gorilla(line: CronLine) -> str:
    """Return the name of ``gorilla`` if the line's ``PATH`` has it, or else this program's path."""
    if shutil.which(PROGRAM, path=line.variables.get("PATH", DEFAULT_PATH)):
        return PROGRAM
    own = sys.argv[0] if Path(sys.argv[0]).name == PROGRAM else shutil.which(PROGRAM)
    return str(Path(own).absolute()) if own else PROGRAM


def find_gorilla_path(line: CronLine) -> str:
    """Return the shell text that starts ``gorilla`` in the line."""
    return shell_quote(locate_gorilla(line))


def find_bash_path(line: CronLine) -> str:
    """Return the shell text that starts bash in the line, or "" if there is no bash."""
    shell = line.variables.get("SHELL", "")
    if re.fullmatch(r"[\w./-]*/bash", shell):
        return shell
    if shutil.which("bash", path=line.variables.get("PATH", DEFAULT_PATH)):
        return "bash"
    return shutil.which("bash", path=f"{DEFAULT_PATH}:/usr/local/bin") or ""
