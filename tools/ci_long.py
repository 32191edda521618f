"""Runs the parts of ``make ci-long``, records which have passed, and ends with a table.

    python -m tools.ci_long [--resume] VARIABLE=VALUE… TARGET…

A record holds only for the same files and the same commands, which contain the sizes. A test file
that nothing imports counts only for the parts that ran it, and for those named ``lint…``.
"""

import hashlib
import json
import os
import re
import subprocess
import sys
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from tools.install import say
from tools.parts import Result, find_exit_code, format_table, make_command, run_make, run_parts

_RECORDS: Final = Path(".ci_long_cache")
_TEST_VARIABLES: Final = ("GORILLA_", "PYTEST_")
_IMPORT: Final = re.compile(rb"(?m)^ *(?:from|import) (tests[\w.]*)(?: import (\([^)]*|.*))?")


class _Tree(NamedTuple):
    """The files that git doesn't ignore, at one moment; without git, there are none."""

    hashes: Mapping[str, str]
    standalone_tests: frozenset[str]

    def hash_inputs(self, part: str, tests: Collection[str]) -> str:
        """Hash the contents on which a part with these test ids depends, and all file names."""
        files_run = {test.partition("::")[0] for test in tests}
        unread = frozenset() if part.startswith("lint") else self.standalone_tests - files_run
        return _hash([(name, "" if name in unread else one) for name, one in self.hashes.items()])


def main(arguments: Sequence[str]) -> int:
    """Run every part, even after a failure; return 0 if all have passed on the present tree."""
    resumes = "--resume" in arguments
    variables = [word for word in arguments if "=" in word]
    parts = [word for word in arguments if word not in {"--resume", *variables}]
    if resumes and not _read_tree().hashes:
        say("nothing can be resumed: without git, it is unknown whether the files have changed")
    tested_inputs: dict[str, str] = {}

    def run_part(part: str) -> Result:
        tree = _read_tree()
        result = _run_unless_recorded(part, variables, tree, resumes=resumes)
        tested_inputs[part] = tree.hash_inputs(part, result.tests)
        return result

    results = run_parts(parts, run_part)
    tree = _read_tree()
    for part, result in results.items():
        if result.has_passed and tested_inputs[part] != tree.hash_inputs(part, result.tests):
            results[part] = result._replace(verdict="outdated: files have changed")
    sys.stdout.write(format_table(results))
    if code := find_exit_code(results):
        say("with RESUME=1, make ci-long skips the parts that have passed on these files")
    return code


def _run_unless_recorded(
    part: str, variables: Sequence[str], tree: _Tree, *, resumes: bool
) -> Result:
    commands = _hash_commands(make_command(*variables, part))
    path = _RECORDS / f"{part}.json"
    if resumes and (record := _read_record(path)):
        inputs, earlier = record
        if inputs == [commands, tree.hash_inputs(part, earlier.tests)]:
            return earlier
    path.unlink(missing_ok=True)
    result = run_make(*variables, part)
    files = tree.hash_inputs(part, result.tests)
    if result.has_passed and tree.hashes and files == _read_tree().hash_inputs(part, result.tests):
        _RECORDS.mkdir(exist_ok=True)
        path.write_text(json.dumps({"inputs": [commands, files], **result._asdict()}))
    return result


def _read_record(path: Path) -> tuple[object, Result] | None:
    try:
        record = json.loads(path.read_text())
        return record["inputs"], Result("passed earlier", record["seconds"], record["tests"])
    except (OSError, ValueError, KeyError):
        return None


def _read_tree() -> _Tree:
    hashes: dict[str, str] = {}
    test_files: set[str] = set()
    imported: set[str] = set()
    for path in _list_files():
        content = path.read_bytes()
        hashes[str(path)] = f"{path.stat().st_mode} {hashlib.sha256(content).hexdigest()}"
        # No part reports a file without tests, so its first test must outdate them all.
        if path.match("test_*.py") and b"def test_" in content:
            test_files.add(str(path))
        imported.update(_list_imported_files(content))
    return _Tree(hashes, frozenset(test_files - imported))


def _list_files() -> list[Path]:
    try:
        names = subprocess.check_output(
            ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"],  # noqa: S607
            stderr=subprocess.DEVNULL,
        )
    except (OSError, subprocess.CalledProcessError):
        return []
    paths = (Path(os.fsdecode(name)) for name in sorted(set(names.split(b"\0"))))
    return [path for path in paths if path.is_file()]


def _list_imported_files(source: bytes) -> Iterator[str]:
    """Yield the files below ``tests`` that the source may import, even in a program's text."""
    for module, names in _IMPORT.findall(source):
        path = module.decode().replace(".", "/")
        yield f"{path}.py"
        yield from (f"{path}/{name.decode()}.py" for name in re.findall(rb"\w+", names))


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
