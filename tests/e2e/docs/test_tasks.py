"""The task pages and the Python page work on the cluster that ``production.md`` makes.

It requires TLS and tokens, and a job has only the token that its page tells the operator to create.
Cron, systemd and pipelines are not run: their commands are, with the variables that they would set.
"""

import asyncio
import configparser
import contextlib
import os
import re
import shlex
import socket
import subprocess
import sys
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pytest
import yaml
from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer

from gorilla.client import Client, NotFound
from tests.support.cli.invoking import process
from tests.support.cli.webhooks import receiving
from tests.support.cluster.machines import HOSTS, Machines, exported_settings, gorillad
from tests.support.docs.page_runs import PROGRAMS, follow, matches_output
from tests.support.docs.pages import blocks_of, examples_of, pages_in, text_of
from tests.support.environment import read_machine_clock
from tests.support.selection import long

pytestmark = [pytest.mark.e2e, pytest.mark.needs("curl")]

CRON, PIPELINES, PYTHON = "howto/cron", "howto/deploy-pipelines", "guides/python-client"
TASKS = ["reference/jobs", *(page for page in pages_in("howto") if examples_of(page))]
RUN_S_MAX = 120.0
FAILING_BACKUP = "echo 'pg_dump: password authentication failed' >&2; exit 1"
FAR_FROM_MIDNIGHT = {"TZ": f"NOON{datetime.now(UTC).hour - 12:+}"}


def with_real_hosts(text: str) -> str:
    return re.sub(r"10\.0\.0\.(\d)", lambda host: HOSTS[f"n{host[1]}"], text)


class ProductionCluster:
    """A production cluster, accessed with the operator's credentials."""

    def __init__(self, operator: dict[str, str]) -> None:
        self.operator = operator
        self._tokens: dict[str, str] = {}

    def job(self, create: str) -> dict[str, str]:
        """Return a job's environment, with the token that the command ``create`` prints."""
        if create not in self._tokens:
            made = process(*shlex.split(create)[1:], **self.operator)
            assert made.code == 0, made.err
            self._tokens[create] = made.out.strip()
        return self.operator | {"GORILLA_TOKEN": self._tokens[create]}

    def job_environment_for_page(self, page: str) -> dict[str, str]:
        [create] = re.findall(r"`(gorilla\s+token\s+create\s[^`]+)`", text_of(page))
        return self.job(create)

    def client(self) -> Client:
        return Client(
            *self.operator["GORILLA_ENDPOINTS"].split(","),
            token=self.operator["GORILLA_TOKEN"],
            ca_file=self.operator["GORILLA_CA_FILE"],
        )


@pytest.fixture(scope="module")
def cluster(tmp_path_factory) -> Iterator[ProductionCluster]:
    directory = tmp_path_factory.mktemp("cluster")
    blocks = blocks_of("operations/production", "sh")
    init = next(one.code for one in blocks if " init " in one.code)
    without_database = init[init.index("gorillad init ") : init.index("\\\n")]
    made = gorillad(*shlex.split(with_real_hosts(without_database))[1:], directory=directory)
    assert made.code == 0, made.err
    machines = Machines(directory, directory / "gorilla-shop")
    try:
        machines.start()
        asyncio.run(machines.until_ready())
        yield ProductionCluster(exported_settings(made.out, directory))
    finally:
        machines.close()


@pytest.fixture
def rival(cluster: ProductionCluster) -> Iterator[Client]:
    with cluster.client() as client:
        yield client


@pytest.mark.parametrize("page", TASKS)
def test_examples_on_each_task_page_work_with_the_access_token_that_it_documents(
    page, cluster, tmp_path
):
    follow(examples_of(page), cluster.job_environment_for_page(page), tmp_path, cluster.operator)


def test_a_job_fails_with_the_wrong_token_or_without_the_ca_file(cluster):
    run = ("run", "cron/backup", "--", "true")
    job = cluster.job_environment_for_page(CRON)
    distrustful = {name: value for name, value in job.items() if name != "GORILLA_CA_FILE"}

    assert process(*run, **job).code == 0
    assert process(*run, **cluster.job_environment_for_page(PIPELINES)).code == 77
    assert "certificate" in process(*run, **distrustful, GORILLA_DEADLINE="3").err


def test_the_client_setup_commands_create_a_working_token(cluster, tmp_path):
    [block] = blocks_of("operations/production", "console")
    script = with_real_hosts(block.code).replace("$ ", "").replace("create cron", "create other")
    (tmp_path / "gorilla-shop").symlink_to(Path(cluster.operator["GORILLA_CA_FILE"]).parent)

    done = Machine(tmp_path).run(f"{script}GORILLA_TOKEN_FILE=token gorilla token whoami", {})

    assert done.returncode == 0, done.stderr
    assert "You are 'other'" in done.stderr


@pytest.mark.parametrize("page", ["quickstart", long("guides/shell"), long("guides/http")])
def test_curl_needs_only_the_three_variables_that_the_quick_start_names(page, cluster, tmp_path):
    settings = {
        "GORILLA": cluster.operator["GORILLA_ENDPOINTS"].split(",")[0],
        "GORILLA_TOKEN": cluster.operator["GORILLA_TOKEN"],
        "CURL_CA_BUNDLE": cluster.operator["GORILLA_CA_FILE"],
    }

    follow(examples_of(page), settings, tmp_path)


class Machine:
    """A job's machine: its ``/srv``, ``/tmp`` and ``/etc/locks`` are one directory."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        (directory / "gorilla").mkdir()
        (directory / "gorilla" / "bin").symlink_to(PROGRAMS)
        for name in ("backup.sh", "deploy.sh"):
            self.install(name, f'echo "{name} $*" >> ran')

    def connect(self, job: dict[str, str]) -> None:
        (self.directory / "ca.pem").symlink_to(job["GORILLA_CA_FILE"])
        (self.directory / "token").write_text(job["GORILLA_TOKEN"])
        (self.directory / "token").chmod(0o600)

    def install(self, name: str, script: str) -> None:
        (self.directory / name).write_text(f"#!/bin/sh\n{script}\n")
        (self.directory / name).chmod(0o755)

    @property
    def ran(self) -> list[str]:
        notes = self.directory / "ran"
        return notes.read_text().splitlines() if notes.exists() else []

    def adapted(self, text: str) -> str:
        return re.sub(
            r"(?<!\w)/(?:srv|tmp|etc/locks)/", f"{self.directory}/", with_real_hosts(text)
        )

    def start(self, command: str, variables: dict[str, str]) -> subprocess.Popen[str]:
        path = f"{PROGRAMS}:{os.environ['PATH']}"
        return subprocess.Popen(
            ["/bin/sh", "-c", command],
            env={"PATH": path, "HOME": str(self.directory), **variables},
            cwd=self.directory,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )

    def run(self, command: str, variables: dict[str, str]) -> subprocess.CompletedProcess[str]:
        with self.start(command, variables) as shell:
            out, err = shell.communicate(timeout=RUN_S_MAX)
        return subprocess.CompletedProcess(command, shell.returncode, out, err)


@pytest.fixture
def server(cluster: ProductionCluster, rival: Client, tmp_path: Path) -> Machine:
    with contextlib.suppress(NotFound):
        rival.runs.forget("cron/backup", None)
    machine = Machine(tmp_path)
    machine.connect(cluster.job_environment_for_page(CRON))
    return machine


def crontab(machine: Machine, job: dict[str, str], line: str = "") -> tuple[str, dict[str, str]]:
    """Install a line, or the page's last, for this minute; return its command and environment."""
    line = line or blocks_of(CRON, "crontab")[-1].code
    command = machine.adapted(line).strip().split(maxsplit=5)[-1]
    command = command.replace("/usr/local/bin/", f"{PROGRAMS}/")
    (machine.directory / "table").write_text(f"{due_now()} {command}\n")
    return command, job | {"GORILLA_CRONTAB": str(machine.directory / "table")}


def due_now() -> str:
    now = read_machine_clock()
    return f"{now.minute} {now.hour} * * *"


def commands_below(heading: str) -> list[str]:
    blocks = blocks_of(CRON, "console")
    return [block.code.replace("$ ", "") for block in blocks if block.heading == heading]


def read_message(page: str) -> str:
    """Return a page's notification, with wildcards for its dates."""
    [message] = (x.code for x in blocks_of(page, "text") if x.code.startswith("[Gorilla]"))
    return re.sub("(Mon 1 Mar|Sun 28 Feb).*", "…", message)


def test_the_cron_page_shows_the_command_that_init_prints_for_a_client(cluster):
    shown, *_ = commands_below("Set up a machine")
    directory = Path(cluster.operator["GORILLA_CA_FILE"]).parent
    printed = (directory / "README.md").read_text().replace(f"{directory.parent}/", "")
    [line] = (line for line in printed.splitlines() if "root@HOST" in line)

    expected = [*shlex.split(line.replace("HOST", "web-1")), "--user", "anna"]
    assert shlex.split(shown.replace("\\\n", "")) == expected


def test_the_cron_page_names_its_job_as_the_conversion_does(server):
    before, after, _ = (block.code for block in blocks_of(CRON, "crontab"))

    converted = server.run(f"printf %s {shlex.quote(before)} | gorilla crontab convert -", {})

    assert f" cron {after.split()[7]} " in converted.stdout


def test_the_steps_of_the_cron_page_lead_to_its_line_and_its_message_without_variables(server):
    before, after, _ = (server.adapted(block.code) for block in blocks_of(CRON, "crontab"))
    [connect], [_, move, _] = commands_below("Connect by hand"), commands_below("Set up a machine")
    install, _, steps = server.adapted(connect + move).partition("\n")
    # This machine has neither a terminal nor a cron daemon.
    steps = steps.replace("crontab install", "crontab install --yes --no-wait")
    server.install("crontab", 'if [ "$1" = -l ]; then cat ~/table; else cat > ~/table; fi')
    server.install("backup.sh", FAILING_BACKUP)
    bare = {"PATH": f"{server.directory}:/usr/bin:/bin", "GORILLA_MACHINE": "web-1"}
    table = server.directory / "table"
    variables = "".join(f"{name}={value}\n" for name, value in bare.items())
    table.write_text(variables + before.replace("0 3 * * *", due_now()))

    with receiving() as chat:
        steps = steps.replace("https://chat.example.com/hooks/SECRET", chat.url)
        prepared = server.run(f"set -e\n{steps}", bare | {"TERM": "dumb"})
    assert prepared.returncode == 0, prepared.stderr
    command = table.read_text().splitlines()[2].split(maxsplit=5)[-1]
    program, _, name, *options = command.split()
    failed = server.run(command, bare)
    told = server.run(f"{program} job notify --prefix {name}", bare)
    server.install("backup.sh", "echo again >> ran")
    [repeat] = commands_below("When a job fails")
    repeat = server.adapted(repeat).replace(after.split()[7], name).replace("gorilla", program, 1)
    repeated = server.run(repeat, bare)

    assert "venv ~/gorilla" in install
    assert len(chat.accepted) == 2
    assert options == after.split()[8:]
    assert failed.returncode == 1
    varying = r"-afba5a| or web-2|10\.0\.0\.1"
    assert matches_output(re.sub(varying, "…", read_message(CRON)), told.stdout), told.stdout
    assert (repeated.returncode, server.ran) == (0, ["again"]), repeated.stderr


def test_the_crontab_line_of_the_readme_leads_to_its_message(cluster, server):
    [line] = blocks_of("../README", "crontab")
    command, variables = crontab(server, cluster.job_environment_for_page(CRON), line.code)
    server.install("backup.sh", FAILING_BACKUP)

    server.run(command, variables | {"GORILLA_MACHINE": "web-1"})
    told = server.run("gorilla job notify --prefix cron/backup", variables)

    shown = read_message("../README")
    assert matches_output(f"{shown}$ gorilla job run cron/backup\nhttps://…", told.stdout), (
        told.stdout
    )


def test_cron_mails_nothing_when_all_is_well(cluster, server):
    done = server.run(*crontab(server, cluster.job_environment_for_page(CRON)))

    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")
    assert server.ran == ["backup.sh "]


def test_cron_mails_stderr_when_the_job_fails_or_cannot_run(cluster, server):
    command, variables = crontab(server, cluster.job_environment_for_page(CRON))
    server.install("backup.sh", "echo 'the disk is full' >&2\nexit 5")

    failed = server.run(command, variables)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"https://127.0.0.1:{closed.getsockname()[1]}"
        nobody = {"GORILLA_ENDPOINTS": url, "GORILLA_DEADLINE": "0.5"}
        impatient = server.run(f"{command} --wait 3", variables | nobody)

    assert (failed.returncode, failed.stderr) == (5, "the disk is full\n")
    assert impatient.returncode == 69
    assert "still trying" in impatient.stderr
    assert "Nothing was done" in impatient.stderr.splitlines()[-1]


def test_cron_mails_a_warning_even_when_the_job_succeeds(cluster, server):
    server.install("backup.sh", "sleep 20 > /dev/null 2>&1 &")

    done = server.run(*crontab(server, cluster.job_environment_for_page(CRON)))

    assert done.returncode == 0
    assert "still run without the lock" in done.stderr


def test_systemd_service_started_twice_succeeds_twice_but_runs_the_job_once(server):
    unit, timer = (block.code for block in blocks_of("howto/systemd-timers", "ini"))
    parsed = configparser.ConfigParser(interpolation=None)
    parsed.read_string(server.adapted(unit))
    service = parsed["Service"]
    command = shlex.join(shlex.split(service["ExecStart"]))
    variables = dict(one.split("=", 1) for one in shlex.split(service["Environment"]))

    both = [server.run(command, variables | FAR_FROM_MIDNIGHT) for _ in range(2)]

    assert "OnCalendar" in timer
    assert [one.returncode for one in both] == [0, 0]
    assert server.ran == ["backup.sh "]


def test_kubernetes_job_reruns_after_a_failure_but_not_after_a_success(server):
    [block] = blocks_of("howto/kubernetes-cronjobs", "yaml")
    spec = yaml.safe_load(server.adapted(block.code))["spec"]
    [container] = spec["jobTemplate"]["spec"]["template"]["spec"]["containers"]
    words, variables = container["command"], {one["name"]: one["value"] for one in container["env"]}
    stated = [words[words.index(option) + 1] for option in ("--schedule", "--time-zone")]
    server.install("backup.sh", 'echo "$GORILLA_DUE_AT" >> ran\n[ "$(wc -l < ran)" -gt 1 ]')
    night = datetime.now(ZoneInfo(spec["timeZone"])) - timedelta(hours=3)
    due = night.replace(hour=3, minute=0, second=0, microsecond=0)

    pods = [
        server.run(shlex.join([*words[:2], f"--started-at={at}", *words[2:]]), variables)
        for at in (due.astimezone(UTC) + timedelta(seconds=late) for late in (2, 20, 40))
    ]

    assert stated == [spec["schedule"], spec["timeZone"]]
    assert [one.returncode for one in pods] == [1, 0, 0]
    assert server.ran == [due.isoformat()] * 2


def test_kubernetes_job_succeeds_while_paused_and_its_schedule_can_be_ended(server, cluster):
    [manifest], [leave] = (
        blocks_of("howto/kubernetes-cronjobs", kind) for kind in ("yaml", "console")
    )
    spec = yaml.safe_load(server.adapted(manifest.code).replace("cron/", "cron/paused-"))["spec"]
    [container] = spec["jobTemplate"]["spec"]["template"]["spec"]["containers"]
    variables = {one["name"]: one["value"] for one in container["env"]}
    words = container["command"]
    night = datetime.now(ZoneInfo(spec["timeZone"])) - timedelta(hours=3)
    due = night.replace(hour=3, minute=0, second=2, microsecond=0)
    job = shlex.join([*words[:2], f"--started-at={due}", *words[2:]])
    server.install("backup.sh", "echo failed >> ran; exit 1")
    assert server.run(job, variables).returncode == 1
    assert (
        process("job", "pause", words[2], "--for=2h", "--reason=repair", **cluster.operator).code
        == 0
    )

    paused = server.run(job, variables)
    elsewhere = variables | {"GORILLA_MACHINE": "laptop"}
    left = server.run(leave.code.removeprefix("$ ").replace("cron/", "cron/paused-"), elsewhere)

    assert (paused.returncode, server.ran) == (0, ["failed"])
    assert "paused" in paused.stderr
    assert left.returncode == 0, left.stderr


def read_deploy_step(system: str, job: dict[str, str]) -> tuple[str, dict[str, str]]:
    """Return the deploy command of a CI system, and the environment that the system sets."""
    github, gitlab = (yaml.safe_load(block.code) for block in blocks_of(PIPELINES, "yaml"))
    if system == "gitlab":
        stored = {name: job[name] for name in ("GORILLA_ENDPOINTS", "GORILLA_TOKEN")}
        deploy = gitlab["deploy"]
        return deploy["script"][-1], {**stored, **deploy["variables"], "CI_JOB_ID": "4711"}
    deploy = github["jobs"]["deploy"]
    variables = {
        name: re.sub(r"\$\{\{ (?:vars|secrets)\.(\w+) }}", lambda used: job[used[1]], value)
        for name, value in deploy["env"].items()
    }
    return deploy["steps"][-1]["run"], variables | {"GITHUB_RUN_ID": "4711"}


@pytest.fixture
def runner(cluster: ProductionCluster, tmp_path: Path) -> Machine:
    machine = Machine(tmp_path)
    machine.connect(cluster.job_environment_for_page(PIPELINES))
    return machine


@pytest.mark.parametrize("system", ["github", "gitlab"])
def test_a_pipeline_step_holds_the_lock_with_its_job_id_as_the_reason(system, cluster, runner):
    runner.install("deploy.sh", "gorilla lock show deploy/prod")

    done = runner.run(*read_deploy_step(system, cluster.job_environment_for_page(PIPELINES)))

    assert done.returncode == 0, done.stderr
    assert "4711" in done.stdout


def test_a_waiting_step_leaves_the_queue_when_its_shell_gets_sigterm(cluster, runner, rival):
    step, variables = read_deploy_step("github", cluster.job_environment_for_page(PIPELINES))

    with (
        rival.lock("deploy/prod", timeout=60),
        runner.start(f"{step}\necho unreachable", variables) as waiting,
    ):
        while not rival.show("deploy/prod").waiters:
            assert waiting.poll() is None
        waiting.terminate()

        assert waiting.wait(RUN_S_MAX) == 143
        assert not rival.show("deploy/prod").waiters
    assert runner.ran == []


@pytest.fixture
def program(cluster: ProductionCluster) -> dict[str, str]:
    return cluster.job("gorilla token create shop --may lock:invoices --may lock:orders/")


def test_the_python_program_releases_its_lock_at_sigterm(program, rival, tmp_path):
    code = blocks_of(PYTHON, "python")[0].code
    slow = "import time\nprint = lambda *_: (sys.stdout.write('.\\n'), time.sleep(100))\n"
    (tmp_path / "job.py").write_text(slow + code)

    with Machine(tmp_path).start(f"exec {shlex.quote(sys.executable)} -u job.py", program) as job:
        assert job.stdout.readline() == ".\n"
        assert rival.show("invoices").held
        job.terminate()

        assert job.wait(RUN_S_MAX) == 143
    assert not rival.show("invoices").held


async def test_the_web_handler_serves_concurrent_requests_one_at_a_time_for_each_order(
    program, rival, monkeypatch
):
    at_work: set[str] = set()
    tokens: dict[str, list[int]] = {"1": [], "2": []}
    both_at_work = asyncio.Event()

    async def charge(order: str, token: int) -> None:
        assert order not in at_work
        at_work.add(order)
        if len(at_work) == 2:
            both_at_work.set()
        await both_at_work.wait()
        await asyncio.sleep(0.01)  # lets a concurrent request overlap if the lock fails
        tokens[order].append(token)
        at_work.remove(order)

    for name, value in program.items():
        monkeypatch.setenv(name, value)
    [code] = (one.code for one in blocks_of(PYTHON, "python") if one.heading == "In a web handler")
    assert "wait=5," in code
    patient, hasty = load_handler(code, "wait=60,", charge), load_handler(code, "wait=0.1,", charge)
    app = web.Application()
    app.router.add_post("/pay/{order}", patient["pay"])
    app.router.add_post("/hasty/{order}", hasty["pay"])

    async with patient["locks"], hasty["locks"], TestClient(TestServer(app)) as browser:
        paid = await asyncio.gather(*(browser.post(f"/pay/{order}") for order in "12" * 8))
        await asyncio.to_thread(rival.acquire, "orders/3", owner="else", timeout=60)
        busy = await browser.post("/hasty/3")

    assert [answer.status for answer in paid] == [200] * 16
    assert all(len(set(each)) == 8 and each == sorted(each) for each in tokens.values())
    assert busy.status == 409


def load_handler(code: str, wait: str, charge: object) -> dict[str, Any]:
    """Execute the handler's code with another ``wait``, and return its globals."""
    names = {"charge": charge}
    exec(code.replace("wait=5,", wait), names)
    return names
