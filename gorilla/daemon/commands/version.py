"""``gorillad version`` and ``gorillad --version``."""

import argparse
import importlib.metadata
import sys

from gorilla.daemon.failures import Exit
from gorilla.text.extras import DISTRIBUTION


def declare_command(command: argparse.ArgumentParser) -> None:
    command.set_defaults(run=lambda _arguments: print_version())


def print_version() -> int:
    sys.stdout.write(f"gorillad {importlib.metadata.version(DISTRIBUTION)}\n")
    return Exit.DONE
