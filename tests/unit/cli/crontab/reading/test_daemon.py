"""Which cron daemon has started a process, and by which time zone it schedules."""

import os
import shlex
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest

from gorilla.cli.crontab.reading.daemon import Daemon, find_zone
from gorilla.cli.crontab.reading.lines import Cron
from gorilla.cli.failures import CommandError
from tests.support import needs
from tests.support.tree import ROOT

TARAWA, CHATHAM = "Pacific/Tarawa", "Pacific/Chatham"
UNKNOWN = "unknown"
REPORT = (
    "from gorilla.cli.crontab.reading.daemon import find_daemon; found = find_daemon();"
    "print(found.cron, found.is_ancestor, found.is_bypassed)"
)


@pytest.fixture(autouse=True)
def bare_environment(monkeypatch):
    for name in ("TZ", "TERM", "SSH_CONNECTION", "GORILLA_CRONTAB"):
        monkeypatch.delenv(name, raising=False)
    if not Path("/proc/self/environ").exists():
        needs.lacks("/proc", "run on Linux")
    yield
    monkeypatch.undo()
    time.tzset()


@pytest.mark.parametrize(
    ("file", "title", "has_zones", "cron"),
    [
        ("cron", "/usr/sbin/CRON", False, "debian"),
        ("cron", "cron", True, "cronie"),
        ("busybox", "crond", False, "busybox"),
        ("supercronic", "supercronic-linux-amd64", True, "supercronic"),
    ],
)
@pytest.mark.needs("setsid")
def test_the_daemon_is_identified_by_its_program(file, title, has_zones, cron, tmp_path):
    stand_in = Path(shutil.copy(needs.program("setsid"), tmp_path / file))
    with stand_in.open("ab") as program:
        program.write(b"CRON_TZ" * has_zones)
    job = f"{shlex.join([sys.executable, '-c', REPORT])}; true"

    printed = subprocess.check_output(
        [title, "--fork", "--wait", "/bin/sh", "-c", job],
        executable=stand_in,
        env={"PYTHONPATH": str(ROOT), "TERM": "xterm"},
        text=True,
    )

    assert printed.split() == [cron, "True", "False"]


@pytest.mark.parametrize(
    ("cron", "variables", "environment", "zone"),
    [
        (Cron.DEBIAN, {"TZ": TARAWA, "CRON_TZ": CHATHAM}, {"TZ": TARAWA}, None),
        (Cron.DEBIAN, {}, {"TZ": TARAWA, "TERM": "xterm"}, None),
        (Cron.CRONIE, {"TZ": TARAWA, "CRON_TZ": CHATHAM}, {"TZ": TARAWA}, CHATHAM),
        (Cron.CRONIE, {"TZ": TARAWA, "CRON_TZ": ""}, {"TZ": TARAWA}, None),
        (Cron.BUSYBOX, {"TZ": CHATHAM, "CRON_TZ": CHATHAM}, {"TZ": TARAWA}, TARAWA),
        (Cron.BUSYBOX, {}, {"TZ": "<+09>-9"}, "Etc/GMT-9"),
        (Cron.BUSYBOX, {}, {"TZ": TARAWA, "TERM": "xterm"}, UNKNOWN),
        (Cron.SUPERCRONIC, {"CRON_TZ": CHATHAM}, {"TZ": TARAWA}, CHATHAM),
        (Cron.SUPERCRONIC, {}, {"TZ": TARAWA, "TERM": "xterm", "GORILLA_CRONTAB": "f"}, TARAWA),
        (Cron.SUPERCRONIC, {"TZ": TARAWA}, {"TZ": TARAWA}, UNKNOWN),
        (None, {}, {}, None),
        (None, {"CRON_TZ": CHATHAM}, {"TZ": TARAWA}, UNKNOWN),
        (None, {"CRON_TZ": TARAWA}, {"TZ": TARAWA}, TARAWA),
    ],
)
def test_the_zone_is_the_one_that_the_daemon_schedules_by(
    cron, variables, environment, zone, monkeypatch
):
    for name, value in environment.items():
        monkeypatch.setenv(name, value)

    if zone == UNKNOWN:
        with pytest.raises(CommandError, match=r"TZ=Pacific/.* Add --time-zone"):
            find_zone(Daemon(cron), variables)
    else:
        assert find_zone(Daemon(cron), variables) == zone
    assert os.environ.get("TZ") == environment.get("TZ")


@pytest.mark.parametrize(("own", "zone"), [({"TZ": CHATHAM}, CHATHAM), ({"OLD_TZ": CHATHAM}, None)])
@pytest.mark.parametrize("cron", [Cron.DEBIAN, Cron.SUPERCRONIC])
def test_the_daemons_own_zone_counts_if_it_can_be_read(cron, own, zone, monkeypatch):
    monkeypatch.setenv("TZ", TARAWA)

    with subprocess.Popen(
        ["/bin/sh", "-c", "echo; read -r _"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=own
    ) as daemon:
        daemon.stdout.readline()

        assert find_zone(Daemon(cron, daemon.pid), {"TZ": TARAWA}) == zone
