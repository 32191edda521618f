"""The entry point of installer.zip."""

import sys
from pathlib import Path

from installer.command_line import main
from installer.machine import Machine

if __name__ == "__main__":
    sys.exit(main(sys.argv[1:], Path(sys.argv[0]).absolute().parent, Machine()))
