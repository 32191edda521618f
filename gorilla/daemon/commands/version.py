"""``gorillad version`` and ``gorillad --version``."""

import argparse
import importlib.metadata
import sys

from gorilla.daemon.failures import ExitCode
from gorilla.text.extras import DISTRIBUTION_NAME


def declare_command(command: argparse.ArgumentParser) -> None:
    command.set_defaults(run=lambda _arguments: print_version())


def print_version() -> int:
    sys.stdout.write(f"gorillad {importlib.metadata.version(DISTRIBUTION_NAME)}\n")
    return ExitCode.DONE
