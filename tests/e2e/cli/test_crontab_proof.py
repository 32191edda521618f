"""``gorilla crontab install`` with the real ``crontab`` program, and the proof by a real cron."""

import time
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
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
from tests.support.waiting import until

pytestmark = pytest.mark.e2e


def test_real_cron_proves_an_installation_and_a_failed_pipeline_is_no_success(tmp_path):
    machine = CronMachine(tmp_path / "web-1", "debian")
    spool = machine.directory / "spool/cron/crontabs/root"
    due_s = int(time.time()) // 60 * 60
    due = datetime.fromtimestamp(due_s, ZoneInfo(ZONE))
    machine.install("dump", "echo 'no such database' >&2; exit 3")
    line = f"{due.minute} {due.hour} * * * dump | gzip > shop.gz"
    (machine.home / "old").write_text(f"PATH={machine.path}\n{line}\n")
    shift = f"LD_PRELOAD={compile_shim(tmp_path)} CRON_DUE_S={due_s}"

    with running_nodes(tmp_path, count=1) as nodes, ThreadPoolExecutor() as pool:
        connect = f"gorilla context add test --endpoint {nodes.url('n1')}"
        install = pool.submit(machine.run, f"{connect}\ngorilla crontab install old --yes")

        def is_waiting() -> bool:
            return install.done() or (spool.exists() and "proof" in spool.read_text())

        until(is_waiting, "the proof's line is installed", RUN_S_MAX)
        with machine.running_daemon(shift) as daemon:
            install.result()
            until_jobs_ended(daemon)
        [job] = call(nodes.url("n1"), "GET", "/api/v1/jobs").body["jobs"]

    assert f"Its time zone is {ZONE}." in machine.take_stderr()
    assert len(machine.run("crontab -l").splitlines()) == 2
    [run] = [run for run in job["runs"] if run["outcome"] != "missed"]
    assert (run["exitCode"], run["failure"], run["machine"]) == (3, "no such database", "web-1")
