"""Keeps the temporary line of a proof out of crontabs and backups, also after a killed proof."""

from typing import Final

from gorilla.cli.crontab.installing.signals import defer_signals
from gorilla.cli.crontab.installing.user_crontab import UserCrontab
from gorilla.cli.crontab.reading.lines import Crontab, parse_crontab
from gorilla.cli.failures import CommandError

PROOF_MARK: Final = "# gorilla: temporary proof"


def strip_proof_lines(content: bytes) -> bytes:
    lines = content.splitlines(keepends=True)
    return b"".join(line for line in lines if not line.rstrip().endswith(PROOF_MARK.encode()))


def parse_without_proof_lines(content: bytes) -> Crontab:
    try:
        return parse_crontab(strip_proof_lines(content))
    except ValueError as error:
        raise CommandError(f"The crontab {error}.") from error


def remove_proof_lines(installed: UserCrontab) -> None:
    """Remove only those lines, because somebody may have edited the crontab meanwhile."""
    with defer_signals():
        installed.reload()
        content = installed.content or b""
        stripped = strip_proof_lines(content)
        if stripped != content:
            installed.replace(stripped)
