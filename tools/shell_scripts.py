"""Runs ShellCheck on the shell scripts of a tree: ``*.sh``, and files with a shell's ``#!``."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from tools import programs
from tools.install import say

ROOT: Final = Path(__file__).parents[1]
FOLDERS: Final = (".ci", "benchmarks", "clients", "deploy", "docs", "gorilla", "tests", "tools")
_SHEBANG: Final = re.compile(rb"#!.*[/ ](?:ba|da)?sh\b")


def main(root: Path) -> int:
    """Check all scripts, and return the exit code."""
    shellcheck = programs.find("shellcheck")
    if shellcheck is None:
        say("the shell scripts are not checked: this needs shellcheck (make programs)")
        return 1 if os.environ.get("GORILLA_TEST_STRICT") else 0
    scripts = sorted(path.relative_to(root) for path in _find_scripts(root))
    return subprocess.run([shellcheck, "--", *scripts], cwd=root, check=False).returncode  # noqa: S603


def _find_scripts(root: Path) -> Iterator[Path]:
    below = (path for folder in FOLDERS for path in (root / folder).rglob("*"))
    for path in (*root.glob("*"), *below):
        if path.is_file() and "node_modules" not in path.parts:
            with path.open("rb") as file:
                if path.suffix == ".sh" or _SHEBANG.match(file.readline(100)):
                    yield path


if __name__ == "__main__":
    sys.exit(main(ROOT))
