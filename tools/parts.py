"""Runs the parts of ``make ci``, and ends with a table and the command that repeats the failures.

    python -m tools.parts TARGET…

Each part is a make target. Its tests report their results through ``tests/support/progress.py``.
"""

import json
import os
import shlex
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from datetime import timedelta
from pathlib import Path
from typing import Final, NamedTuple

from tools.install import say

OUTCOMES_VARIABLE: Final = "TEST_OUTCOMES_FILE"
"""Names a file to which each run of pytest appends a JSON object: the outcome of each test id."""

_INTERRUPTED: Final = "interrupted"
_FAILED: Final = "FAILED"
NOT_RUN: Final = "not run"
_STRICT_VARIABLE: Final = "GORILLA_TEST_STRICT"

_INTERRUPTED_EXIT_CODE: Final = 130
_NAMED_TESTS_MAX: Final = 20
"""A part with more failed tests than this is repeated as a whole."""


class Result(NamedTuple):
    """How a part ended; ``tests`` has the outcome of each test id."""

    verdict: str
    seconds: float | None = None
    tests: Mapping[str, str] = {}

    @property
    def has_passed(self) -> bool:
        """Whether the part has passed, in this run or an earlier one."""
        return self.verdict.startswith("passed")

    @property
    def failed_tests(self) -> list[str]:
        return [test for test, outcome in self.tests.items() if outcome == "failed"]


def run_parts(parts: Sequence[str], run: Callable[[str], Result]) -> dict[str, Result]:
    """Run every part, also after a failure, until Ctrl-C."""
    # A flag such as -i would make a failure look like a pass. Variables are in the environment too.
    os.environ.pop("MAKEFLAGS", None)
    results = dict.fromkeys(parts, Result(NOT_RUN))
    for number, part in enumerate(parts, 1):
        say(f"part {number} of {len(parts)}: make {part}")
        try:
            results[part] = run(part)
        except KeyboardInterrupt:
            results[part] = Result(_INTERRUPTED)
        if results[part].verdict == _INTERRUPTED:
            break
    return results


def make_command(*arguments: str) -> list[str]:
    return ["make", "--no-print-directory", *arguments]


def run_make(*arguments: str) -> Result:
    """Run make, and collect the outcomes of its tests."""
    began_s = time.monotonic()
    with tempfile.NamedTemporaryFile(prefix="gorilla-outcomes-") as file:
        environment = os.environ | {OUTCOMES_VARIABLE: file.name}
        with subprocess.Popen(make_command(*arguments), env=environment) as make:  # noqa: S603
            try:
                verdict = "passed" if make.wait() == 0 else _FAILED
            except KeyboardInterrupt:
                verdict = _INTERRUPTED
                make.wait()  # the tests have the signal too, and stop their nodes
        tests: dict[str, str] = {}
        for line in Path(file.name).read_bytes().splitlines():
            tests |= json.loads(line)
    return Result(verdict, time.monotonic() - began_s, tests)


def find_exit_code(results: Mapping[str, Result]) -> int:
    if any(result.verdict == _INTERRUPTED for result in results.values()):
        return _INTERRUPTED_EXIT_CODE
    return 0 if all(result.has_passed for result in results.values()) else 1


def format_table(results: Mapping[str, Result]) -> str:
    passed = sum(result.has_passed for result in results.values())
    total = Result(
        f"{passed} of {len(results)} passed",
        sum(result.seconds or 0 for result in results.values()),
        {test: outcome for result in results.values() for test, outcome in result.tests.items()},
    )
    rows = [("part", "duration", "result", "tests")] + [
        (part, format_duration(result.seconds), result.verdict, format_counts(result.tests))
        for part, result in (*results.items(), ("all", total))
    ]
    part_width, verdict_width = (max(len(row[column]) for row in rows) for column in (0, 2))
    lines = (
        f"{part:{part_width}}  {took:>8}  {verdict:{verdict_width}}  {counts}".rstrip()
        for part, took, verdict, counts in rows
    )
    return "\n" + "\n".join(lines) + "\n"


def format_duration(seconds: float | None) -> str:
    return "" if seconds is None else str(timedelta(seconds=round(seconds)))


def format_counts(tests: Mapping[str, str]) -> str:
    """Return a text such as ``1,200 passed, 2 failed``."""
    counts = Counter(tests.values())
    outcomes = ("passed", "failed", "skipped", NOT_RUN)
    return ", ".join(f"{counts[outcome]:,} {outcome}" for outcome in outcomes if counts[outcome])


def _format_repeat_command(results: Mapping[str, Result]) -> str:
    """Return a shell command that runs the failed tests, and the parts that failed otherwise."""
    tests, parts = [], []
    for part, result in results.items():
        is_complete = result.verdict == _FAILED and NOT_RUN not in result.tests.values()
        if is_complete and 0 < len(result.failed_tests) <= _NAMED_TESTS_MAX:
            tests += result.failed_tests
        elif not result.has_passed:
            parts.append(part)
    commands = []
    if parts:
        commands.append(shlex.join(["make", "--keep-going", *parts]))
    if tests:
        commands.append(" \\\n    ".join([".venv/bin/pytest", *map(shlex.quote, tests)]))
    strict = f"{_STRICT_VARIABLE}=1 " if os.environ.get(_STRICT_VARIABLE) else ""
    return "; ".join(strict + command for command in commands)


def main(parts: Sequence[str]) -> int:
    """Run the parts; return 0 if all have passed."""
    results = run_parts(parts, run_make)
    sys.stdout.write(format_table(results))
    if command := _format_repeat_command(results):
        sys.stdout.write(f"\nTo repeat what has not passed:\n  {command}\n")
    return find_exit_code(results)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
