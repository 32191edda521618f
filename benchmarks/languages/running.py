"""Builds and runs the programs.

A program gets the number of callers, the name of their lock, the seconds that Gorilla's calls may
wait (0 for the client's default), and a port for each of its clients, which the callers take in
turn. A ``#`` in the name stands for the caller's number; without one, the callers share the lock.
Each line of its input, ``SECONDS exclusive|concurrent``, starts a run, after which it prints a
:class:`Printed` as a line of JSON. In an exclusive run, each holder lets the other callers run
once, and counts an overlap if it was not alone.
"""

import contextlib
import os
import select
import subprocess
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import msgspec

from benchmarks.languages import etcd_clients
from benchmarks.started import defer_interrupts
from tests.support import go
from tools.programs import find, search_path

HERE = Path(__file__).parent
LANGUAGES = {
    "threads": "Python threads",
    "asyncio": "asyncio",
    "javascript": "JavaScript",
    "go": "Go",
}
LATE_S_MAX = 120.0


class Printed(msgspec.Struct):
    """What a program reports of one run."""

    cycles: list[tuple[float, float]]
    """When each successful cycle began and ended, in seconds since the start of the run."""
    failures: int
    failure: str
    """The last failure, if there was any."""
    overlaps: int
    processor_s: float


class Command(NamedTuple):
    """A program that is ready to start, and the variables with which it finds its client."""

    words: Sequence[str | Path]
    variables: dict[str, str]


def require(program: str) -> str:
    """Return the path of a language's program, or exit with the remedy."""
    if path := find(program):
        return path
    raise SystemExit(f"{program} is missing or too old: run make programs, or choose --languages")


def gorilla_command(
    language: str, tree: Path, directory: Path, *, is_optimised: bool = True
) -> Command:
    """Prepare a program that uses the client of ``tree``; ``directory`` is for its build."""
    if language == "go":
        require("go")
        source, others = HERE / "load.go", [HERE / "on_gorilla.go"]
        built = go.build(source, directory / "load", tree, is_optimised=is_optimised, others=others)
        return Command([built], {})
    if language == "javascript":
        client = tree / "clients" / "javascript" / "gorilla.mjs"
        return Command([require("node"), HERE / "load.mjs", client], {})
    words = [sys.executable, HERE / "load.py", language, "gorilla"]
    return Command(words, {"PYTHONPATH": str(tree)})


def etcd_command(language: str, directory: Path) -> Command:
    """Prepare a program that uses the lock of etcd's client; ``directory`` is for its build."""
    if language != "go":
        return etcd_script_command(language, "etcd")
    require("go")
    variables = go.settings(is_optimised=True)
    variables |= {"GO111MODULE": "off", "GOPATH": str(etcd_clients.go_packages())}
    go.run("build", "-o", directory / "load", "load.go", "on_etcd.go", cwd=HERE, env=variables)
    return Command([directory / "load"], {})


def etcd_script_command(language: str, contender: str) -> Command:
    """Prepare a program in Python or JavaScript, for the contender ``etcd`` or ``etcd-lock``."""
    if language == "javascript":
        words = [require("node"), HERE / "load.mjs", contender]
        return Command(words, {"NODE_PATH": str(etcd_clients.javascript_packages())})
    # -S hides the environment's own packages, which include another protobuf.
    words = [sys.executable, "-S", HERE / "load.py", language, contender]
    return Command(words, {"PYTHONPATH": str(etcd_clients.python_packages())})


@dataclass(frozen=True)
class Program:
    """A running program. It keeps its connections and its compiled code between runs."""

    process: subprocess.Popen[bytes]

    def run(self, seconds: float, *, is_exclusive: bool) -> Printed:
        """Let the callers begin cycles for this long, and wait until all have ended."""
        given, printed = self.process.stdin, self.process.stdout
        assert given is not None
        assert printed is not None
        check = "exclusive" if is_exclusive else "concurrent"
        with contextlib.suppress(BrokenPipeError):  # its output has ended too
            os.write(given.fileno(), f"{seconds:f} {check}\n".encode())
        is_ready = select.select([printed], [], [], seconds + LATE_S_MAX)[0]
        if not (is_ready and (line := printed.readline())):
            raise SystemExit(f"a program has ended or hangs: {self.process.args}")
        return msgspec.json.decode(line, type=Printed)


@contextlib.contextmanager
def started(
    command: Command, callers: int, lock: str, ports: Sequence[int], *, wait_s: int = 0
) -> Iterator[Program]:
    """Run a program until the block ends. It gets none of the user's settings or proxies."""
    words = list(map(str, [*command.words, callers, lock, wait_s, *ports]))
    environment = {"PATH": search_path(), **command.variables}
    with contextlib.ExitStack() as stack:
        with defer_interrupts():
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
            process = stack.enter_context(subprocess.Popen(words, env=environment, **pipes))
            stack.callback(process.kill)
        yield Program(process)
