"""Runs the parts of ``make ci-long``, records which have passed, and ends with a table.

    python -m tools.ci_long [--resume] VARIABLE=VALUE… TARGET…

A record holds only for the same files and the same commands, which contain the sizes.
"""

import hashlib
import json
import os
import subprocess
import sys
import time
from collections.abc import Sequence
from datetime import timedelta
from pathlib import Path
from typing import Final, NamedTuple

from tools.install import say

_RECORDS: Final = Path(".ci_long_cache")
_TEST_VARIABLES: Final = ("GORILLA_", "PYTEST_")
_INTERRUPTED: Final = 130


class Result(NamedTuple):
    """How a part ended, and on which files (:func:`_hash_tree`)."""

    verdict: str
    seconds: float | None = None
    tree: str | None = None

    @property
    def has_passed(self) -> bool:
        """Whether the part has passed, in this run or an earlier one."""
        return self.verdict.startswith("passed")


def main(arguments: Sequence[str]) -> int:
    """Run every part, even after a failure; return 0 if all have passed on the present tree."""
    resumes = "--resume" in arguments
    variables = [word for word in arguments if "=" in word]
    parts = [word for word in arguments if word not in {"--resume", *variables}]
    # A flag such as -i would make a failure look like a pass. Variables are in the environment too.
    os.environ.pop("MAKEFLAGS", None)
    if resumes and _hash_tree() is None:
        say("nothing can be resumed: without git, it is unknown whether the files have changed")
    results = dict.fromkeys(parts, Result("not run"))
    status = 0
    for part in parts:
        try:
            results[part] = _run_part(part, variables, resumes=resumes)
        except KeyboardInterrupt:
            results[part], status = Result("interrupted"), _INTERRUPTED
            break
    tree = _hash_tree()
    for part, result in results.items():
        if result.has_passed and result.tree != tree:
            results[part] = result._replace(verdict="outdated: files have changed")
    sys.stdout.write(_format_table(results))
    if all(result.has_passed for result in results.values()):
        return 0
    say("with RESUME=1, make ci-long skips the parts that have passed on these files")
    return status or 1


def _run_part(part: str, variables: Sequence[str], *, resumes: bool) -> Result:
    command = ["make", "--no-print-directory", *variables, part]
    tree = _hash_tree()
    inputs = {"tree": tree, "commands": _hash_commands(command)}
    path = _RECORDS / f"{part}.json"
    if resumes and tree and (record := _read_record(path)).get("inputs") == inputs:
        return Result("passed earlier", float(str(record["seconds"])), tree)
    path.unlink(missing_ok=True)
    say(f"ci-long: {part}")
    began_s = time.monotonic()
    code = subprocess.run(command, check=False).returncode  # noqa: S603
    seconds = time.monotonic() - began_s
    if code != 0:
        return Result("FAILED", seconds)
    if tree and tree == _hash_tree():
        _RECORDS.mkdir(exist_ok=True)
        path.write_text(json.dumps({"inputs": inputs, "seconds": seconds}))
    return Result("passed", seconds, tree)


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


def _format_table(results: dict[str, Result]) -> str:
    def format_duration(seconds: float | None) -> str:
        return "" if seconds is None else str(timedelta(seconds=round(seconds)))

    passed = sum(result.has_passed for result in results.values())
    total_s = sum(result.seconds or 0 for result in results.values())
    rows = [
        ("part", "duration", "result"),
        *((part, format_duration(one.seconds), one.verdict) for part, one in results.items()),
        ("all", format_duration(total_s), f"{passed} of {len(results)} passed"),
    ]
    width = max(len(row[0]) for row in rows)
    return "\n" + "".join(f"{part:{width}}  {took:>8}  {result}\n" for part, took, result in rows)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
