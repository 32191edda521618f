"""Chooses what to do from the folder and the options, and turns errors into an exit code."""

import os
from collections.abc import Sequence
from pathlib import Path

from installer.client import CLIENT_FILE, ClientInstaller
from installer.console import Console, InstallError, OperatorGoneError, interruptible
from installer.machine import Machine
from installer.node import NodeInstaller
from installer.options import parse_options


def main(arguments: Sequence[str], folder: Path, machine: Machine) -> int:
    is_client = (folder / CLIENT_FILE).is_file()
    console = Console("client" if is_client else "install.sh")
    mask = os.umask(0o022)
    try:
        with interruptible():
            options = parse_options(arguments, is_client=is_client)
            kind = ClientInstaller if is_client else NodeInstaller
            kind(folder, machine, options, console).run()
    except OperatorGoneError:
        console.say_error("interrupted; it is safe to run this line again")
    except (InstallError, OSError) as error:
        console.say_error(str(error))
    else:
        return 0
    finally:
        os.umask(mask)
    return 1
