"""Checks formatting and lint with Biome, and types with TypeScript; ``--write`` applies fixes.

npm installs both into the environment. Each ``*.tsconfig.json`` here names one set of scripts.
"""

import os
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from tools.install import say
from tools.javascript.bodies import generate_declarations
from tools.programs import search_path

HERE: Final = Path(__file__).parent
ROOT: Final = HERE.parents[1]
TOOLS: Final = ROOT / ".venv" / "javascript"

FOLDERS: Final = ("gorilla/dashboard", "clients/javascript", "tests/e2e/javascript", "benchmarks")
SUFFIXES: Final = {".js", ".mjs", ".ts", ".mts"}
_LEGACY_SCRIPT_NAMES: Final = ("caller", "live", "rights", "start")
UNCHECKED_SCRIPTS: Final = {f"gorilla/dashboard/{name}.js" for name in _LEGACY_SCRIPT_NAMES}
"""Scripts that predate the checks and are exempt. Remove a script from here when it is
rewritten."""
UNTYPED_FOLDERS: Final = ("clients/javascript/", "tests/e2e/javascript/", "benchmarks/")
"""Folders whose scripts need no type-check marker: a test compares the client with its
declarations."""

TS_CHECK_MARKER: Final = "// @ts-check"
"""TypeScript reports the errors of a script only if it has this line."""

NPM_INSTALL_COMMAND: Final = (
    "npm",
    "ci",
    "--prefer-offline",
    "--ignore-scripts",
    "--no-audit",
    "--no-fund",
)


def main(*, write: bool) -> int:
    """Run all checks, and return the exit code."""
    os.environ["PATH"] = search_path()
    if not install():
        say("the scripts are not checked: this needs npm (make programs) and its registry")
        return 1 if os.environ.get("GORILLA_TEST_STRICT") else 0
    scripts = _find_scripts()
    typed = [one for one in scripts if one.endswith("js") and not one.startswith(UNTYPED_FOLDERS)]
    unmarked = [one for one in typed if TS_CHECK_MARKER not in _read_text(ROOT / one)]
    for script in unmarked:
        say(f"{script} lacks the line {TS_CHECK_MARKER}")
    (TOOLS / "bodies.d.ts").write_text(generate_declarations())
    programs = TOOLS / "node_modules" / ".bin"
    biome = [programs / "biome", "check", "--error-on-warnings", f"--config-path={HERE}"]
    commands = [
        [programs / "tsc", "--project", one] for one in sorted(HERE.glob("*.tsconfig.json"))
    ]
    if scripts:
        commands.insert(0, [*biome, *(["--write"] if write else []), *scripts])
    passed = [_run(command, ROOT) for command in commands]
    return 0 if all(passed) and not unmarked else 1


def _find_scripts() -> list[str]:
    paths = (path for folder in FOLDERS for path in (ROOT / folder).rglob("*"))
    found = (path for path in paths if path.suffix in SUFFIXES and "node_modules" not in path.parts)
    names = {path.relative_to(ROOT).as_posix() for path in found}
    return sorted(names - UNCHECKED_SCRIPTS)


def install() -> bool:
    """Install the locked npm packages if necessary; return whether they are available."""
    lock, installed = HERE / "package-lock.json", TOOLS / "installed.json"
    if installed.exists() and _read_text(installed) == _read_text(lock):
        return True
    TOOLS.mkdir(parents=True, exist_ok=True)
    for file in (HERE / "package.json", lock):
        shutil.copy(file, TOOLS)
    if not (shutil.which("npm") and _run([*NPM_INSTALL_COMMAND, "--loglevel=error"], TOOLS)):
        return False
    shutil.copy(lock, installed)
    return True


def _read_text(path: Path) -> str:
    return path.read_text("utf-8")


def _run(command: Sequence[object], directory: Path) -> bool:
    words = list(map(str, command))
    return not subprocess.run(words, cwd=directory, check=False).returncode  # noqa: S603


if __name__ == "__main__":
    sys.exit(main(write=sys.argv[1:] == ["--write"]))
