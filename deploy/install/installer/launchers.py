"""Makes a release's commands name the repair once their Python is gone.

Without an interpreter, only a shell can print that message. So each command is both a shell script
and a Python program. A shell drops and changes variables, but a job must get its caller's, so the
shell part passes the original environment on, and the Python part restores it.
"""

import os
import shlex
from pathlib import Path
from typing import Final

from installer.machine import put_file

_COMMANDS: Final = ("gorilla", "gorillad")

_MESSAGE: Final = (
    "{name}: nothing was run, because this installation's Python, {interpreter}, was removed. To "
    "repair the installation, run this machine's install command from gorillad init again "
    "(docs/operations/installer.md#upgrade-the-operating-system)."
)

# Linux limits one variable to 128 KiB. Exit code 70 is an internal failure of either command.
_HEADER: Final = '''\
#!/bin/sh
""":"
if [ ! -x {python} ]; then
    echo {message} >&2
    exit 70
fi
export _GORILLA_ENVIRON=
{{ _GORILLA_ENVIRON=$(command -p base64); }} 2>/dev/null </proc/self/environ || :
[ ${{#_GORILLA_ENVIRON}} -lt 130000 ] || _GORILLA_ENVIRON=
exec {python} "$0" "$@"
"""
import binascii, os
if original := binascii.a2b_base64(os.environ.pop("_GORILLA_ENVIRON", "")):
    entries = [entry.partition(b"=") for entry in original.split(b"\\0")]
    os.environb.clear()
    os.environb.update((name, value) for name, _, value in entries if name)
try:
    with open("/proc/self/comm", "w") as process_name:  # for ps and pgrep
        process_name.write("{name}")
except OSError:
    pass
'''


def write_launchers(release: Path) -> None:
    """Put the check of the interpreter at the top of the commands that pip has written."""
    python = release / "bin/python"
    for name in _COMMANDS:
        if (command := release / "bin" / name).exists():
            message = shlex.quote(_MESSAGE.format(name=name, interpreter=python.resolve()))
            header = _HEADER.format(name=name, python=shlex.quote(str(python)), message=message)
            put_file(command, os.fsencode(header) + command.read_bytes(), 0o755)
