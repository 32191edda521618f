"""The README's examples, run in order on one real cluster."""

import os
import re
import subprocess
from pathlib import Path

import pytest

from gorilla.client import Client
from tests.support.cluster.local_cluster import LocalCluster, running_cluster
from tests.support.cluster.real_cluster import call
from tests.support.docs.page_runs import PROGRAMS, matches_output
from tests.support.docs.pages import blocks_of
from tests.support.storage.postgres import reachable_directory
from tests.support.tree import ROOT
from tests.support.waiting import until

pytestmark = [pytest.mark.e2e, pytest.mark.needs("curl")]

COMMAND = re.compile(r"(?m)^\$ ((?:.*\\\n)*.*)\n((?:[^$\n].*\n)*)")
"""Matches a command, with its continuation lines, and the output below it."""
ENDED = re.compile(r"\n=== exit code (\d+)\n")

PAUSE = "& sleep 3"
UNTIL_HELD = """& JOB=$!
trap 'kill $JOB; wait' EXIT
until curl -s http://127.0.0.1:4000/api/v1/locks/nightly-backup | grep -q '"held":true'
do kill -0 $JOB || exit; sleep 0.05; done"""
"""Replaces the README's fixed sleep, which is too short on a slow machine."""


def with_cluster_addresses(cluster: LocalCluster, text: str) -> str:
    return re.sub(r"127\.0\.0\.1:400(\d)", lambda port: cluster.http[int(port[1])], text)


def follow(commands: list[tuple[str, str]], cluster: LocalCluster, home: Path) -> None:
    """Run commands in one shell, and check their output. Only a refusal may exit with 1."""
    script = "".join(
        f"{command.replace(PAUSE, UNTIL_HELD)}\nprintf '\\n=== exit code %d\\n' $?\n"
        for command, _ in commands
    )
    ran = subprocess.run(
        ["/bin/sh", "-c", with_cluster_addresses(cluster, script)],
        cwd=home,
        env={"PATH": os.environ["PATH"], "HOME": str(home), "USER": "anna"},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=300,
        check=False,
    )
    parts = ENDED.split(ran.stdout)
    assert len(parts) == 2 * len(commands) + 1, ran.stdout
    for (command, told), output, code in zip(commands, parts[:-1:2], parts[1::2], strict=True):
        assert int(code) == (1 if told.startswith("gorilla:") else 0), f"{command}\n{output}"
        assert not told or matches_output(told, output), f"{command}\n{output}"


def test_readme_examples_print_the_documented_output(tmp_path):
    start, *before, after = blocks_of("../README", "console")
    [program] = blocks_of("../README", "python")
    assert re.findall(r"(?m)^\$ (make \w+)", start.code) == ["make run", "make test"]
    assert after.heading == "Kill a node"
    assert "--no-wait" in before[0].code
    (tmp_path / ".venv").mkdir()
    (tmp_path / ".venv" / "bin").symlink_to(PROGRAMS)

    with reachable_directory() as directory, running_cluster(directory) as cluster:
        second = f"http://{cluster.http[1]}"
        pid = cluster.wait_for(r" n1 .* pid \d+$").split()[-1]
        commands = [command for block in before for command in COMMAND.findall(block.code)]
        follow([*commands, (f"kill -9 {pid}", ""), *COMMAND.findall(after.code)], cluster, tmp_path)
        assert call(second, "GET", "/api/v1/locks/report").body["held"] is False

        printed = []
        with Client(second) as witness:
            names = {"print": lambda *said: printed.append((said, witness.show("invoices").held))}
            exec(with_cluster_addresses(cluster, program.code), names)
            names["client"].close()
            assert not witness.show("invoices").held
        [((_, fencing_token), is_held)] = printed
        assert fencing_token > 0
        assert is_held

        advice = cluster.wait_for("to start n1 again").partition("| ")[2]
        assert re.sub(r"\d+$", "…", advice) in (ROOT / "README.md").read_text(encoding="utf-8")
        subprocess.run(["/bin/sh", "-c", advice.partition(": ")[2]], check=True)
        until(lambda: cluster.is_ready(0), "the first node is back")
