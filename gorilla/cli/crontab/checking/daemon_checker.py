"""Asks a cron daemon's own syntax checker about a crontab, which installs and runs nothing."""

import os
import re
import subprocess
import tempfile
from pathlib import Path
from typing import Final, NamedTuple

from gorilla.cli.crontab.reading.daemon import find_program
from gorilla.cli.crontab.reading.lines import Cron

CHECKER_TIMEOUT_S: Final = 10.0

_PROGRAM_BYTES_MAX: Final = 1 << 20
_REASON_CHARS_MAX: Final = 200
_TRIVIAL_CRONTAB: Final = b"0 0 * * * true\n"

_CRONTAB_CHECKERS: Final = {
    Cron.DEBIAN: ("-n", b"\t-n\t(dry run: checks the syntax, then bails out)"),
    Cron.CRONIE: ("-T", b" -T <file>  test a crontab file syntax"),
}
"""The flag that makes each ``crontab`` program only check, and its line in the program's help."""


class Verdict(NamedTuple):
    """What a checker said.

    Attributes:
        checker: The checker's name in messages, like "crontab -n".
        is_accepted: None if the checker gave no verdict, as for a user whom it does not serve.
        reason: Why it refused the crontab or gave no verdict.

    """

    checker: str
    is_accepted: bool | None
    reason: str = ""


def ask_daemon_checker(cron: Cron, content: bytes) -> Verdict | None:
    """Return the verdict of this machine's checker for ``cron``, or None if there is no checker."""
    words = _find_checker(cron)
    if words is None:
        return None
    verdict = _run_checker(words, content)
    if verdict.is_accepted is False and not _run_checker(words, _TRIVIAL_CRONTAB).is_accepted:
        reason = f"it does not even accept a trivial crontab ({verdict.reason})"
        return Verdict(verdict.checker, None, reason)
    return verdict


def _run_checker(words: list[str], content: bytes) -> Verdict:
    checker = f"{Path(words[0]).name} {words[1]}"
    try:
        # Cronie seeks in its input, so a pipe won't do.
        with tempfile.TemporaryFile() as file:
            file.write(content)
            file.seek(0)
            ended = subprocess.run(  # noqa: S603 - fixed arguments
                words,
                stdin=file,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                env={"LC_ALL": "C"},
                timeout=CHECKER_TIMEOUT_S,
                check=False,
            )
    except subprocess.TimeoutExpired:
        return Verdict(checker, None, f"it did not end within {CHECKER_TIMEOUT_S:g} s")
    except OSError as error:
        return Verdict(checker, None, str(error.strerror))
    if not ended.returncode:
        return Verdict(checker, is_accepted=True)
    return _read_refusal(checker, os.fsdecode(ended.stdout))


def _find_checker(cron: Cron) -> list[str] | None:
    """Return the command that checks its standard input.

    Another ``crontab`` may take the same flag for something else, or ignore it and install its
    input: cronie's ``-n`` names a host. So only a compiled program whose own help describes the
    flag is started; a script could pass the flag on to any program.
    """
    if cron is Cron.SUPERCRONIC:
        path = find_program("supercronic")
        if path is None or not _read_compiled_program(path):
            return None
        return [path, "-test", "/dev/stdin"]
    if cron not in _CRONTAB_CHECKERS or (path := find_program("crontab")) is None:
        return None
    flag, help_line = _CRONTAB_CHECKERS[cron]
    return [path, flag, "-"] if help_line in _read_compiled_program(path) else None


def _read_compiled_program(path: str) -> bytes:
    """Return the beginning of a program, or nothing if it is a script or can't be read."""
    try:
        with Path(path).open("rb") as file:
            content = file.read(_PROGRAM_BYTES_MAX)
    except OSError:
        return b""
    return content if content.startswith(b"\x7fELF") else b""


def _read_refusal(checker: str, output: str) -> Verdict:
    if found := re.search(r'^"-":(\d+): (.+)', output, re.MULTILINE):
        # The programs count a line only once they have read its end.
        place = f"line {found[1]} or {int(found[1]) + 1}" if int(found[1]) else "line 1"
        return Verdict(checker, is_accepted=False, reason=f"{found[2]} in {place}")
    if found := re.search(r'bad crontab line.*?(?="?$)', output, re.MULTILINE):
        return Verdict(checker, is_accepted=False, reason=found[0])
    reason = " ".join(output.split())[:_REASON_CHARS_MAX].rstrip(".")
    return Verdict(checker, None, reason or "it gave no reason")
