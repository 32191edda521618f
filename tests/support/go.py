"""Runs the Go toolchain, and builds programs that import the client in ``clients/go``."""

import fcntl
import functools
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path

from tests.support.tree import ROOT
from tools.programs import find, search_path

MODULE = "gorilla.invalid/gorilla"
CLIENT = ROOT / "clients" / "go"
CACHE = Path(sys.prefix, "go-cache")
RACE_SETTINGS = {"GORACE": "halt_on_error=1 atexit_sleep_ms=0"}
"""A data race ends the program, and so fails its test."""
DEADLINE_S = 600


def settings(*, is_optimised: bool = False) -> dict[str, str]:
    """Return the toolchain's variables, with which it downloads nothing.

    Compiling the standard library takes most of the time. So all tests share one build of it,
    without optimisation, and with the race detector if there is a C compiler.
    """
    compiler = None if is_optimised else find("cc")
    flags = [] if is_optimised else ["'-gcflags=all=-N -l -dwarf=false'", "-ldflags=-w"]
    flags += ["-race", "-tags=netgo,osusergo"] if compiler else []
    return RACE_SETTINGS | {
        "GOFLAGS": " ".join(["-buildvcs=false", *flags]),
        "CGO_ENABLED": "1" if compiler else "0",
        "CC": compiler or "cc",
        "GOCACHE": os.environ.get("GOCACHE", str(CACHE)),
        "GOPATH": str(CACHE / "path"),
        "GOTOOLCHAIN": "local",
        "GOPROXY": "off",
        "GOWORK": "off",
        "GOENV": "off",
    }


def run(*arguments: str | Path, cwd: Path = CLIENT, env: Mapping[str, str] | None = None) -> str:
    """Run ``go``, and return its output. It gets none of the user's ``GORILLA_`` variables."""
    inherited = {name: os.environ[name] for name in ("HOME", "TMPDIR") if name in os.environ}
    ran = subprocess.run(
        [find("go") or "go", *arguments],
        cwd=cwd,
        env={**inherited, "PATH": search_path(), **settings(), **(env or {})},
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )
    assert ran.returncode == 0, ran.stdout + ran.stderr
    return ran.stdout


@functools.cache
def compile_standard_library() -> None:
    """Fill the cache in one process at a time; parallel tests would each compile everything."""
    CACHE.mkdir(exist_ok=True)
    with (CACHE / "filling.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        run("build", ".")


def build(
    source: Path,
    program: Path,
    tree: Path = ROOT,
    *,
    is_optimised: bool = False,
    others: Sequence[Path] = (),
) -> Path:
    """Compile a file and ``others`` in a module of their own, with the client of ``tree``."""
    if not is_optimised:
        compile_standard_library()
    with tempfile.TemporaryDirectory() as directory:
        for file in (source, *others):
            shutil.copy(file, directory)
        Path(directory, "go.mod").write_text(
            f"module program\n\ngo 1.25\n\nrequire {MODULE} v0.0.0\n\n"
            f'replace {MODULE} => "{tree / "clients" / "go"}"\n'
        )
        variables = settings(is_optimised=is_optimised)
        run("build", "-o", program, ".", cwd=Path(directory), env=variables)
    return program
