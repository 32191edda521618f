"""A short version of ``make test-chaos``: faults on real processes behind HAProxy.

No response may contradict another, none may come from a node without a majority, and gaps in
service are bounded, unless the machine was busy with other things. A fault without evidence that it
took effect is reported, but fails no test.
"""

import contextlib
import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.machine.namespaces import need_network
from tests.support.seeds import SEED
from tests.support.selection import sized
from tests.support.tree import ROOT
from tests.support.waiting import until

pytestmark = [pytest.mark.e2e, pytest.mark.needs("haproxy")]

BUG = "early-expiry"
NEMESES = ["kill leader", "isolate leader", "mute leader", "wall clock jumps"]
SHORTEST = "pause all"
MINUTES = sized(0.01, 0.5)
"""The duration of a run; a round that has begun is always finished."""
RUN_S_MAX = 240


def start_chaos_run(directory: Path, *arguments: str) -> subprocess.Popen[str]:
    """Start a chaos run in its own session, with all its files below ``directory``."""
    need_network()
    command = [sys.executable, "-m", "tests.support.chaos", "--report", str(directory / "report")]
    return subprocess.Popen(
        [*command, "--seed", str(SEED), *arguments],
        cwd=ROOT,
        env={**os.environ, "TMPDIR": str(directory)},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
    )


def session_processes(session: int) -> list[str]:
    """Return the command lines of a session's processes, except zombies."""
    found = []
    for path in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            state, _, _, number = (path / "stat").read_text().rpartition(")")[2].split()[:4]
            if int(number) == session and state != "Z":
                found.append((path / "cmdline").read_text().replace("\0", " "))
    return found


def test_short_chaos_run_finds_no_violations(tmp_path):
    run = start_chaos_run(tmp_path, "--minutes", str(MINUTES), "--nemeses", ",".join(NEMESES))
    told, _ = run.communicate(timeout=RUN_S_MAX)
    print(told)

    report = json.loads((tmp_path / "report" / "report.json").read_text())
    assert [one["violations"] for one in report["rounds"] if one["violations"]] == []
    assert run.returncode == 0, told
    assert {one["nemesis"] for one in report["rounds"]} <= set(NEMESES)
    assert sum(one["operations"] for one in report["rounds"]) > 100


@pytest.mark.long  # a whole run again, to test the checker
def test_chaos_run_detects_a_planted_bug(tmp_path):
    run = start_chaos_run(
        tmp_path, "--minutes", "0.1", "--nemeses", "rolling restart", "--plant", BUG
    )
    told, _ = run.communicate(timeout=RUN_S_MAX)

    assert run.returncode == 1, told
    assert "VIOLATION overlap: two certain holders" in told
    assert (tmp_path / "report" / "round-1" / "n1.log").exists()
    assert (tmp_path / "report" / "data" / "n1").is_dir()


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
@pytest.mark.long  # a whole run again, for each signal
def test_interrupted_chaos_run_leaves_no_processes_behind(number, tmp_path):
    run = start_chaos_run(tmp_path, "--minutes", "5", "--nemeses", SHORTEST)
    assert run.stdout is not None
    first = run.stdout.readline()
    assert SHORTEST in first, first
    assert len(session_processes(run.pid)) > 5

    if number is signal.SIGINT:
        os.killpg(run.pid, number)  # as a terminal does
    else:
        run.kill()
    run.communicate(timeout=60)
    until(lambda: not session_processes(run.pid), "every process has ended")

    if number is signal.SIGINT:
        assert list(tmp_path.glob("gorilla-chaos-*")) == []
