"""Runs the parts of ``make ci-long``, records which have passed, and ends with a table.

    python -m tools.ci_long [--resume] VARIABLE=VALUE… TARGET…

A record holds only for the same files and the same commands, which contain the sizes.
"""

import hashlib
import json
import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from tools.install import say
from tools.parts import Result, find_exit_code, format_table, make_command, run_make, run_parts

_RECORDS: Final = Path(".ci_long_cache")
_TEST_VARIABLES: Final = ("GORILLA_", "PYTEST_")


def main(arguments: Sequence[str]) -> int:
    """Run every part, even after a failure; return 0 if all have passed on the present tree."""
    resumes = "--resume" in arguments
    variables = [word for word in arguments if "=" in word]
    parts = [word for word in arguments if word not in {"--resume", *variables}]
    if resumes and _hash_tree() is None:
        say("nothing can be resumed: without git, it is unknown whether the files have changed")
    tested_trees: dict[str, str | None] = {}

    def run_part(part: str) -> Result:
        tested_trees[part] = _hash_tree()
        return _run_unless_recorded(part, variables, tested_trees[part], resumes=resumes)

    results = run_parts(parts, run_part)
    tree = _hash_tree()
    for part, result in results.items():
        if result.has_passed and tested_trees[part] != tree:
            results[part] = result._replace(verdict="outdated: files have changed")
    sys.stdout.write(format_table(results))
    if code := find_exit_code(results):
        say("with RESUME=1, make ci-long skips the parts that have passed on these files")
    return code


def _run_unless_recorded(
    part: str, variables: Sequence[str], tree: str | None, *, resumes: bool
) -> Result:
    inputs = {"tree": tree, "commands": _hash_commands(make_command(*variables, part))}
    path = _RECORDS / f"{part}.json"
    if resumes and tree and (record := _read_record(path)).get("inputs") == inputs:
        return Result("passed earlier", float(str(record["seconds"])))
    path.unlink(missing_ok=True)
    result = run_make(*variables, part)
    if result.has_passed and tree and tree == _hash_tree():
        _RECORDS.mkdir(exist_ok=True)
        path.write_text(json.dumps({"inputs": inputs, "seconds": result.seconds}))
    return result


def _read_record(path: Path) -> dict[str, object]:
    try:
        return dict(json.loads(path.read_text()))
    except (OSError, ValueError):
        return {}


def _hash_tree() -> str | None:
    """Hash the names, modes and contents of the files that git doesn't ignore; None without git."""
    try:
        names = subprocess.check_output(
            ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"],  # noqa: S607
            stderr=subprocess.DEVNULL,
        )
    except (OSError, subprocess.CalledProcessError):
        return None
    files = [
        (str(path), path.stat().st_mode, hashlib.sha256(path.read_bytes()).hexdigest())
        for name in sorted(set(names.split(b"\0")))
        if (path := Path(os.fsdecode(name))).is_file()
    ]
    return _hash(files) if files else None


def _hash_commands(command: Sequence[str]) -> str:
    """Hash what make would run, and the variables that change tests."""
    printed = subprocess.run([*command, "--dry-run"], capture_output=True, check=False).stdout  # noqa: S603
    return _hash(
        (printed, sorted(x for x in os.environ.items() if x[0].startswith(_TEST_VARIABLES)))
    )


def _hash(value: object) -> str:
    return hashlib.sha256(repr(value).encode()).hexdigest()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
