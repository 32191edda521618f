"""What ``make`` installs into ``.venv``: Python packages, PostgreSQL and programs for tests."""

import sys


class InstallError(Exception):
    """Something could not be installed; the message says why."""


def say(line: str) -> None:
    """Report progress."""
    sys.stdout.write(f"gorilla: {line}\n")
    sys.stdout.flush()
