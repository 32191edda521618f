"""Real cron on two machines, in real time: each fault gives one message, and one recovery."""

import time
from contextlib import ExitStack

import pytest

from tests.support.cli.webhooks import receiving
from tests.support.cluster.real_cluster import call, running_nodes
from tests.support.machine.cron_daemon import CronMachine
from tests.support.waiting import until

# Long: repeats cases of test_job_notify.py and test_cron_daemons.py in real minutes.
pytestmark = [pytest.mark.e2e, pytest.mark.long, pytest.mark.starts_first]

STEP_S_MAX = 420.0
JOB_OPTIONS, DISCARD = "--timeout 20s --grace 50s", ">/dev/null 2>&1"
NOTIFY = "gorilla job notify --prefix db/ --webhook-file url --outage-after 30s --deadline 20"
WORK = """
if [ -e SHARED/$1.fails ]; then echo 'password authentication failed' >&2; exit 1; fi
while [ -e SHARED/$1.hangs ]; do sleep 1; done
if rm SHARED/$1.dies 2> /dev/null; then
    pid=$PPID holders=
    while [ $pid -gt 1 ]; do
        grep -q gorilla.cli /proc/$pid/cmdline && holders="$holders $pid"
        pid=$(cut -d ' ' -f 4 /proc/$pid/stat)
    done
    kill -9 $holders $$
fi
"""


def until_between_runs():
    until(lambda: 30 < time.time() % 60 < 50, "the jobs of this minute have ended", 70)


class CronHosts:
    def __init__(self, directory, stack):
        self.shared = directory / "shared"
        self.shared.mkdir()
        self.receiver = stack.enter_context(receiving())
        self.nodes = stack.enter_context(running_nodes(directory, count=1))
        self.machines = [CronMachine(directory / name, "debian") for name in ("web-1", "web-2")]
        self.daemons = [stack.enter_context(ExitStack()) for _ in self.machines]
        for machine in self.machines:
            machine.install("work", WORK.replace("SHARED", str(self.shared)))
            (machine.home / "url").write_text(self.receiver.url)
            machine.run(f"gorilla context add test --endpoint {self.nodes.url('n1')}")

    def install(self, *crontabs):
        """Give each machine its jobs, by name and command, well before the next minute."""
        until(lambda: 15 < time.time() % 60 < 45, "the middle of a minute", 70)
        for machine, jobs in zip(self.machines, crontabs, strict=True):
            # The machine with the single typo comes first, and both come between two looks.
            delays = {"typo": "sleep 15; " if machine is self.machines[0] else "sleep 25; "}
            commands = [
                f"{delays.get(name, '')}gorilla cron db/{name} {JOB_OPTIONS} -c '{line}' {DISCARD}"
                for name, line in jobs.items()
            ]
            lines = "".join(f"* * * * * {command}\n" for command in [*commands, NOTIFY])
            (machine.home / "new").write_text(f"PATH={machine.path}\n{lines}")
            machine.run("crontab new")

    def start_cron(self, number):
        self.daemons[number].enter_context(self.machines[number].running_daemon())

    def start(self, jobs, healthy_runs):
        self.install(jobs, jobs)
        self.start_cron(0)
        self.start_cron(1)
        self.until_successes(jobs, healthy_runs)
        # The first look may come before the first run.
        assert [one["event"] for one in self.receiver.accepted] in ([], ["noJobs"])

    def count_successes(self, name):
        job = call(self.nodes.url("n1"), "GET", f"/api/v1/jobs/db%2F{name}").body
        return sum(run["outcome"] == "succeeded" for run in job.get("runs", ()))

    def until_successes(self, names, more):
        wanted = {name: self.count_successes(name) + more for name in names}
        self.until(lambda: all(self.count_successes(x) >= count for x, count in wanted.items()))

    def until(self, condition):
        try:
            until(condition, "the step is over", STEP_S_MAX)
        finally:
            print(time.ctime(), {one["job"]: self.kinds(one["job"][3:]) for one in self.changes()})

    def changes(self):
        return [change for message in self.receiver.accepted for change in message["changes"]]

    def kinds(self, name):
        return [change["kind"] for change in self.changes() if change["job"] == f"db/{name}"]

    def causes(self, name):
        return [change["cause"] for change in self.changes() if change["job"] == f"db/{name}"]

    def kinds_without_retry(self, name):
        """Return the kinds without the two repetitions that are allowed.

        A look between a failure and a new standby's failed retry repeats the report once. An
        overrun that had no known cause at first is reported again with its cause.
        """
        kinds = self.kinds(name)
        has_found_cause = self.causes(name)[:2] == ["unfinished", "hanging"]
        return kinds[1:] if has_found_cause or kinds[:2] == ["failed", "failed"] else kinds

    def events(self, event):
        return sorted(one["topic"] for one in self.receiver.accepted if one["event"] == event)


@pytest.fixture
def site(tmp_path):
    with ExitStack() as stack:
        made = CronHosts(tmp_path, stack)
        yield made
        print(*(message["text"] for message in made.receiver.accepted), sep="\n\n")


def test_each_broken_job_is_reported_once_and_recovers_once(site):
    problems = {"fails": "failed", "hangs": "overrun", "removed": "missed", "typos": "failed"}
    jobs = {name: f"work {name}" for name in [*problems, "typo", "dies", "healthy"]}
    site.start(jobs, healthy_runs=1)

    broken = {name: line for name, line in jobs.items() if name != "removed"} | {"typos": "wrok"}
    site.install(broken | {"typo": "wrok"}, broken)
    for name in ("fails", "hangs", "dies"):
        (site.shared / f"{name}.{name}").touch()
    site.until(lambda: all(map(site.kinds, problems)))
    site.until_successes(["healthy"], 1)
    site.until(lambda: "hanging" in site.causes("hangs"))
    site.install(jobs, jobs)
    for name in ("fails", "hangs"):
        (site.shared / f"{name}.{name}").unlink()
    site.until(lambda: all("recovered" in site.kinds(name) for name in problems))
    site.until_successes(["healthy"], 1)

    assert {name: site.kinds_without_retry(name) for name in problems} == {
        name: [kind, "recovered"] for name, kind in problems.items()
    }
    first = {change["job"]: change for change in reversed(site.changes())}
    assert first["db/fails"]["failure"] == "password authentication failed"
    assert "wrok: not found" in first["db/typos"]["failure"]
    assert site.kinds("healthy") == []
    # The standby repairs these two; a look may fall between the lease's end and the repair.
    assert site.kinds("dies") in (["repaired"], ["failed", "recovered"])
    assert (site.kinds("typo"), first["db/typo"]["machine"]) == (["repaired", "failed"], "web-1")
    # This standby comes ten seconds late each minute, so the job's state keeps changing.
    assert site.causes("typo")[-1] == "unstable"


def test_a_dead_cron_is_reported_once_and_recovers_once(site):
    site.start({"backup": "work backup"}, healthy_runs=3)

    # A standby is missed only after its third start, which may come after the third run has ended.
    until_between_runs()
    site.daemons[1].close()
    site.until(lambda: site.kinds("backup"))
    site.start_cron(1)
    site.until(lambda: "recovered" in site.kinds("backup"))

    assert site.kinds("backup") == ["lostStandby", "recovered"]
    assert "web-2" in site.changes()[0]["why"]


def test_a_stopped_cluster_is_reported_once_by_each_machine_and_so_is_its_return(site):
    site.start({"backup": "work backup"}, healthy_runs=1)
    both = ["Jobs below db/ from web-1", "Jobs below db/ from web-2"]

    until_between_runs()
    site.nodes.stop("n1")
    site.until(lambda: len(site.events("unavailable")) == 2)
    site.nodes.start("n1")
    site.until(lambda: len(site.events("available")) == 2)
    site.until_successes(["backup"], 2)

    assert site.events("unavailable") == site.events("available") == both
    assert site.kinds("backup") in (["skipped"], ["missed", "recovered"])
