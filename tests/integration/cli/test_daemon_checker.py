"""Debian's own ``crontab -n`` agrees with the check's dialect, and installs nothing."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

from tests.support import needs
from tests.support.machine.namespaces import with_mounts
from tests.support.tree import ROOT

ACCEPTED = ["*/5 0-23/2 1,15 JAN-mar 7 x", "@midnight x", 'A=""', "A = b'c"]
REFUSED = [
    *("0 3 ? * * x", "0 3 L * * x", "0 3 * * 5L x", "5/15 * * * * x", "*/0 * * * * x"),
    *("0 24 * * * x", "0 3 * * monday x", "1, * * * * x", "* * * * * * x", "-0 3 * * * x"),
    *("@DAILY x", "@every5m x", "MAILTO=", 'A="b" c', "export A=1"),
]

PROGRAM = """
import json, sys
from gorilla.cli.crontab.reading.lines import Cron, parse_crontab
from gorilla.cli.crontab.checking.daemon_checker import ask_daemon_checker
from gorilla.cli.crontab.checking.files import check_syntax
for text in sys.argv[1:]:
    content = f"# a\\n{text}\\n".encode()
    numbers = [one.line for one in check_syntax(parse_crontab(content), Cron.DEBIAN)]
    print(json.dumps([*ask_daemon_checker(Cron.DEBIAN, content)[1:], numbers]))
"""


def find_debians_program():
    """Return the compiled ``crontab``; the test programs have a script in front of it."""
    program = Path(needs.program("crontab"))
    while started := re.match(rb"#!/bin/sh\nexec (\S+)", program.read_bytes()):
        program = Path(os.fsdecode(started[1]))
    if b"dry run" not in program.read_bytes():
        needs.lacks("Debian's crontab -n", "Debian 12: apt-get install cron")
    return program


def test_the_check_refuses_what_debians_checker_refuses_and_nothing_is_installed(tmp_path):
    spool = tmp_path / "cron" / "crontabs"
    spool.mkdir(parents=True)
    isolated = with_mounts(f"set -e; mount --bind '{tmp_path}' /var/spool")
    path = f"{find_debians_program().parent}:{os.environ['PATH']}"

    output = subprocess.check_output(
        [*isolated, sys.executable, "-c", PROGRAM, *ACCEPTED, *REFUSED],
        env={"PATH": path, "PYTHONPATH": str(ROOT)},
        timeout=120,
    )

    results = [json.loads(line) for line in output.splitlines()]
    expected = [(True, [])] * len(ACCEPTED) + [(False, [2])] * len(REFUSED)
    assert [(is_accepted, numbers) for is_accepted, _, numbers in results] == expected
    assert "bad hour in line 1 or 2" in [reason for _, reason, _ in results]
    assert list(spool.iterdir()) == []
