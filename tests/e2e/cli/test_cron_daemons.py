"""Two machines with real cron daemons run one converted crontab: each job runs once and whole."""

import gzip
import os
import time
from contextlib import ExitStack
from datetime import datetime
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest

from tests.support.cluster.real_cluster import call, running_nodes
from tests.support.machine.cron_daemon import (
    RUN_S_MAX,
    ZONE,
    CronMachine,
    compile_shim,
    until_jobs_ended,
)
from tests.support.selection import long
from tests.support.waiting import until

pytestmark = pytest.mark.e2e

CRONTAB = r"""
TZ=America/Chicago
CRON_TZ=America/Chicago
# gorilla: local
WHEN hostname >> SHARED/first
WHEN seq 20000 | gzip > SHARED/backup.gz
WHEN echo made >> SHARED/invoices && echo sent >> SHARED/invoices
WHEN [ -d SHARED ] && echo paid >> SHARED/payouts
WHEN sleep 1; date +\%C >> SHARED/renewed
WHEN echo "<feed name='news'/>" > SHARED/feed.xml
WHEN cd SHARED && basename "$(pwd)" >> directory
WHEN MODE=full sh -c 'printenv MODE >> SHARED/mode' >/dev/null 2>&1
# gorilla: local
WHEN find . -name '*.log' -delete; hostname >> SHARED/cleaned
WHEN flock -n sync.lock echo synced >> SHARED/synced
WHEN timeout 60 echo checked 2>&1 | tee -a SHARED/checked
"""
DEBIAN_LINES = r"""
WHEN cat >> SHARED/mail%Dear all,%it's 100\% done.%
@reboot hostname >> SHARED/booted
"""
"""For busybox, % is plain text, and Debian 12's build of it crashes at a line with @."""
LAST_LINE = "# gorilla: local\nWHEN hostname >> SHARED/last\n"
WRITTEN_ONCE = {
    "invoices": "made\nsent\n",
    "payouts": "paid\n",
    "renewed": "20\n",
    "feed.xml": "<feed name='news'/>\n",
    "directory": "shared\n",
    "mode": "full\n",
    "synced": "synced\n",
    "checked": "checked\n",
}
NAMES = ["web-1", "web-2"]


@pytest.fixture
def url(tmp_path):
    with running_nodes(tmp_path, count=1) as nodes:
        yield nodes.url("n1")


def list_writers(path: Path) -> list[str]:
    return sorted(path.read_text().split()) if path.exists() else []


@pytest.mark.parametrize(
    ("kind", "is_shifted"),
    [("debian", True), long("debian", False), long("busybox", False)],  # again, in real minutes
)
def test_each_job_of_a_converted_crontab_runs_once_and_whole(kind, is_shifted, url, tmp_path):
    shared = tmp_path / "shared"
    shared.mkdir()
    if not is_shifted and os.geteuid() != 0:
        pytest.skip("this machine lacks root, which an unmodified cron daemon needs")
    machines = [CronMachine(tmp_path / name, kind) for name in NAMES]
    due_s = int(time.time() + (0 if is_shifted else 90)) // 60 * 60
    due = datetime.fromtimestamp(due_s, ZoneInfo(ZONE))
    text = CRONTAB + DEBIAN_LINES * (kind == "debian") + LAST_LINE
    text = text.replace("WHEN", f"{due.minute} {due.hour} * * *").replace("SHARED", str(shared))
    for machine in machines:
        (machine.home / "old").write_text(f"PATH={machine.path}{text}")
        machine.run(
            f"gorilla context add test --endpoint {url}\n"
            f"gorilla crontab convert old --cron {kind} > new\ncrontab new"
        )
        machine.take_stderr()
    shift = f"LD_PRELOAD={compile_shim(tmp_path)} CRON_DUE_S={due_s}" if is_shifted else ""

    with ExitStack() as stack:
        daemons = [stack.enter_context(machine.running_daemon(shift)) for machine in machines]

        def have_started_all_jobs() -> bool:
            assert [daemon.poll() for daemon in daemons] == [None, None]
            return list_writers(shared / "first") == list_writers(shared / "last") == NAMES

        until(have_started_all_jobs, "both daemons have started all jobs", 90 + RUN_S_MAX)
        for daemon in daemons:
            until_jobs_ended(daemon)

    assert [machine.take_stderr() for machine in machines] == ["", ""]
    once = WRITTEN_ONCE | ({"mail": "Dear all,\nit's 100% done.\n"} if kind == "debian" else {})
    assert {name: (shared / name).read_text() for name in once} == once
    assert len(gzip.decompress((shared / "backup.gz").read_bytes()).split()) == 20_000
    assert list_writers(shared / "cleaned") == NAMES
    assert list_writers(shared / "booted") == NAMES * (kind == "debian")
    jobs = call(url, "GET", "/api/v1/jobs").body["jobs"]
    assert [(job["state"], job["schedules"][0]["timeZone"]) for job in jobs] == [("ok", ZONE)] * (
        len(once) + 1
    )
