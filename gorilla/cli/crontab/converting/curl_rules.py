"""The rules about a job's HTTP requests: which ones only ping a monitor, and which hide errors."""

import re
from collections.abc import Sequence
from typing import Final

from gorilla.cli.crontab.reading.line_guards import PIPES, join_words
from gorilla.cli.crontab.reading.programs import unwrap_programs
from gorilla.cli.crontab.reading.shell_words import SimpleCommand

_MONITOR_PATTERN: Final = (
    r"(?i)(?:://|\$)\S*(?:healthcheck|cronitor|nosnch|heartbeat|uptime|monitor|/api/push/"
    r"|(?<![a-z])ping(?![a-z]))"
)
"""Matches the URL of a monitor, or a variable that is named after one."""

_SWITCHES: Final = r"-[#0-6aBfgGiIjJkLlnNOpqRsSvZ]*"
"""The short options of curl without a value, which may precede another in the same word."""

_FILE_OPTION_PATTERN: Final = (
    rf" (?:{_SWITCHES}[FOT]|--form|--remote-name|--upload-file"
    rf"|(?:{_SWITCHES}o|--output)(?! ?/dev/null))|[ =]@"
)
_STATUS_OPTION_PATTERN: Final = (
    rf"{_SWITCHES}[fK].*|--fail|--fail-with-body|--config|.*%\{{(?:http|response)_code\}}.*"
    r"|(?!http)[a-z]+://.*"
)
"""With such an argument, curl or the line may see the HTTP status, or there is none."""


def list_pings(steps: Sequence[SimpleCommand]) -> list[SimpleCommand]:
    """Return those of a line's steps that only tell somebody about the other steps.

    A ping goes to a monitor, or follows other work and transfers no file.
    """
    pings = []
    follows_work = False
    for command in steps:
        if not _is_request(command):
            follows_work = True
            continue
        names_monitor = re.search(_MONITOR_PATTERN, join_words(command))
        reports_on_work = follows_work and not _transfers_file(command)
        if names_monitor or reports_on_work:
            pings.append(command)
    if len(pings) == len(steps):
        return []  # the requests are the job's whole work
    return pings


def _is_request(command: SimpleCommand) -> bool:
    return join_words(command).startswith(("curl ", "wget "))


def _transfers_file(request: SimpleCommand) -> bool:
    text = join_words(request)
    if text.startswith("wget "):
        return not re.search(r"--spider|/dev/null", text)
    for operator, target in request.redirections:
        if operator in {"<", ">", "1>"} and target.text != "/dev/null":
            return True
    return request.operator in PIPES or re.search(_FILE_OPTION_PATTERN, text) is not None


def is_lenient_curl(command: SimpleCommand) -> bool:
    """Return whether the command is a ``curl`` that exits with 0 on any HTTP status."""
    if not join_words(command).startswith("curl "):
        return False
    *_, words = unwrap_programs(command.arguments)
    return not any(re.fullmatch(_STATUS_OPTION_PATTERN, word.text) for word in words)
