"""``gorilla cron`` as a process, started with cron's environment or by a person."""

import asyncio
import subprocess
import sys
from datetime import timedelta
from pathlib import Path

import pytest

from gorilla.cli.failures import ExitCode
from tests.support.api.access import guarded_api
from tests.support.cli.gates import gated_endpoint
from tests.support.cli.runs import ended
from tests.support.cluster.nodes import Nodes
from tests.support.cluster.real_cluster import call, running_nodes
from tests.support.domain.builders import raised
from tests.support.environment import read_machine_clock
from tests.support.releases.builds import released_build
from tests.support.service.node import Node
from tests.support.tree import ROOT
from tests.support.waiting import until

pytestmark = pytest.mark.e2e

BY_HAND = {"TERM": "xterm", "SHELL": "/nonexistent/fish"}
YEARLY = "--schedule @yearly --time-zone UTC --grace 366d"


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    with running_nodes(tmp_path_factory.mktemp("nodes"), count=1) as nodes:
        yield nodes.url("n1")


class Machine:
    """A machine whose crontab has one job, which was due ``ago``."""

    def __init__(self, home: Path, url: str) -> None:
        self.home, self.url, self.command = home, url, ""
        self.install("gorilla", f'PYTHONPATH={ROOT} exec {sys.executable} -m gorilla.cli "$@"')
        self.install("crontab", f"cat - {home}/table")
        self.install("cron", "")  # Gorilla takes it for Debian's, whichever cron the machine has

    def install(self, name: str, script: str) -> None:
        (self.home / name).write_text(f"#!/bin/sh\n{script}\n")
        (self.home / name).chmod(0o755)

    def schedule(self, command: str, *variables: str, ago: timedelta = timedelta()) -> str:
        due = read_machine_clock() - ago
        fields, self.command = f"{due.minute} {due.hour} * * *", command
        (self.home / "table").write_text("\n".join([*variables, f"{fields} {command}", ""]))
        return fields

    def start(self, command: str = "", text: str = "", **variables: str) -> subprocess.Popen[str]:
        (self.home / "input").write_text(text)
        bare = {"PATH": f"{self.home}:/usr/bin:/bin", "HOME": str(self.home), "SHELL": "/bin/sh"}
        with (self.home / "input").open() as given:
            (self.home / "input").unlink()
            return subprocess.Popen(
                ["/bin/sh", "-c", command or self.command],
                cwd=variables.get("PWD", self.home),
                env=bare | {"GORILLA_ENDPOINTS": self.url} | variables,
                stdin=given,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                text=True,
                start_new_session=True,
            )

    def run(self, command: str = "", **variables: str) -> tuple[int, str, str]:
        done = ended(self.start(command, **variables))
        return done.returncode, done.stdout, done.stderr

    def get(self, path: str) -> dict:
        return call(self.url, "GET", f"/api/v1/{path}").body


@pytest.fixture
def machine(url, tmp_path):
    return Machine(tmp_path, url)


def test_a_standby_takes_over_quietly_and_its_command_gets_its_own_input(machine):
    machine.schedule("gorilla cron relay -c 'read -r word; echo $word; . ./$word'")
    machine.install("first", "until [ -e go ]; do sleep 0.02; done; exit 5")
    machine.install("second", "true")

    holder = machine.start(text="first\n")
    try:
        until(lambda: machine.get("locks/relay")["held"], "the first machine runs the job")
        standby = machine.start(text="second\n")
        until(lambda: machine.get("locks/relay")["waiters"], "the second machine waits")
        [lease] = machine.get("locks/relay")["holders"]
    finally:
        (machine.home / "go").touch()

    assert [(one.returncode, one.stdout, one.stderr) for one in map(ended, (holder, standby))] == [
        (5, "first\n", ""),
        (0, "second\n", ""),
    ]
    assert 240 < lease["timeout"] <= 300


def test_typed_by_hand_it_runs_the_latest_due_time_as_cron_would_and_then_says_so(machine):
    machine.install("own-shell", 'echo own shell; exec /bin/sh "$@"')
    machine.schedule(
        "MODE=full gorilla cron typed -c 'echo $MODE $TARGET; pwd -P'",
        f"SHELL={machine.home}/own-shell",
        "TARGET=shop",
        "MODE=quick",
        ago=timedelta(hours=5),
    )

    first, second = (machine.run(**BY_HAND, PWD="/", TZ="Pacific/Chatham") for _ in range(2))

    assert first == (0, f"own shell\nfull shop\n{machine.home.resolve()}\n", "")
    assert second[:2] == (0, "")
    assert "has done the run due" in second[2]
    assert len(second[2].splitlines()) == 1


def test_a_late_start_by_a_scheduler_gets_a_warning(machine):
    machine.schedule("gorilla cron late -- echo ran", ago=timedelta(hours=5))

    code, out, err = machine.run()

    assert (code, out) == (0, "ran\n")
    assert "warning" in err


def test_a_pipe_outside_the_quotes_fails_the_job_and_the_printed_line_mends_it(machine):
    fields = machine.schedule("gorilla cron piped --attempts 1 -c 'echo dump' | tr a-z A-Z > out")

    _, _, err = machine.run()
    state, damaged = machine.get("jobs/piped")["state"], (machine.home / "out").read_text()
    machine.schedule(err.splitlines()[-1].removeprefix(fields))

    assert err.startswith("gorilla: The job did not run: in line 1 of crontab -l, `|` is outside")
    assert (state, damaged) == ("failed", "")
    assert "outside the quotes" in machine.get("jobs/piped")["runs"][0]["failure"]
    assert machine.run() == (0, "", "")
    assert (machine.home / "out").read_text() == "DUMP\n"


def test_a_pipe_outside_the_quotes_is_also_refused_with_a_given_schedule(machine):
    command = "gorilla cron stated --schedule '* * * * *' -c 'echo dump' | cat"
    machine.schedule(command)

    _, out, err = machine.run()

    assert out == ""
    assert "`|` is outside the quotes" in err


@pytest.mark.parametrize("given", [{}, {"LC_CTYPE": "C"}, {"LC_CTYPE": "C.UTF-8"}], ids=str)
def test_the_command_gets_the_locale_that_gorilla_was_started_with(given, machine):
    if not Path("/proc/self/environ").exists():
        pytest.skip("this machine has no /proc")
    value = given.get("LC_CTYPE", "unset")
    machine.schedule(f"gorilla cron locale-{value} -c 'echo ${{LC_CTYPE-unset}}'")

    assert machine.run(**given) == (0, f"{value}\n", "")


def test_a_line_uses_no_attempt_only_if_it_can_have_started_nothing(machine):
    machine.schedule("gorilla cron once --attempts 1 -c true")
    lines = [
        'A="b c" ./nosuch --all "a;b" >> log 2>&1',
        "./table",
        "/bin/echo sent && ./no",
        "true",
    ]

    results = [machine.run(f"gorilla cron once --attempts 1 -c '{line}'")[:2] for line in lines]

    assert results == [(127, ""), (126, ""), (127, "sent\n"), (ExitCode.REFUSED, "")]


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("@daily gorilla cron other -c 'echo ran'", "No line with `gorilla cron refused`"),
        ("@reboot gorilla cron refused -c 'echo ran'", "@reboot in line 1 of crontab -l"),
        ("0 0 3 * * * * gorilla cron refused -c 'echo ran'", "more than five time fields"),
    ],
)
def test_nothing_runs_without_a_known_schedule(line, cause, machine):
    (machine.home / "table").write_text(f"{line}\n")

    code, out, err = machine.run("gorilla cron refused -c 'echo ran'")

    assert (code, out) == (ExitCode.USAGE, "")
    assert cause in err


def test_a_past_due_time_is_skipped_only_on_request_if_the_start_is_given(machine):
    earlier = "gorilla cron past --schedule @daily --started-at '2025-05-04 00:00' -c 'echo ran'"

    assert machine.run(f"{earlier} --skip-overdue")[:2] == (ExitCode.REFUSED, "")
    assert machine.run(earlier) == (0, "ran\n", "")


@pytest.mark.parametrize(
    ("line", "code"),
    [
        ("gorilla cron shape1 -- bash -o pipefail -c '(echo ran; exit 5) | cat'", 5),
        ("true && gorilla cron shape2 -c 'echo ran'", 0),
        ("if test -d /; then gorilla cron shape3 -c 'echo ran'; fi", 0),
        ("if true | true; then gorilla cron shape4 -- bash -o pipefail -c 'echo ran | cat'; fi", 0),
        (
            "[ -d / ] || exit 0; gorilla cron shape5 --description 'a; b' --log /dev/fd/1 echo ran",
            0,
        ),
    ],
)
def test_a_line_with_a_guard_or_with_pipefail_finds_itself(line, code, machine):
    machine.schedule(line)

    assert machine.run() == (code, "ran\n", "")


@pytest.mark.parametrize("kind", ["cron", "run --once-for v1", "run --once-per 1d"])
def test_a_description_reaches_the_job_and_stays_until_it_is_emptied(kind, machine):
    name = f"described-{kind.split()[-1]}"
    machine.schedule(f"gorilla {kind} {name} false")

    found = []
    for option in ("--description 'Dump of the café'", "", "--description ''"):
        machine.run(f"gorilla {kind} {name} {option} false")
        found.append(machine.get(f"jobs/{name}").get("description"))

    assert found == ["Dump of the café", "Dump of the café", None]


def start_elsewhere(
    machine: Machine, name: str, outcome: str | None, user: str = "anna", **fields: object
) -> None:
    """Run a yearly job on web-1; without an outcome, its lease expires."""
    body = {"schedule": "@yearly", "timeZone": "UTC", "grace": 366 * 86_400, **fields}
    body |= {"owner": f"{user}@web-1:1", "timeout": 600 if outcome else 1}
    provenance, path = {"Gorilla-Machine": "web-1", "Gorilla-User": user}, f"/api/v1/locks/{name}"
    token = call(machine.url, "POST", path, body, headers=provenance).body["token"]
    if outcome:
        call(machine.url, "DELETE", f"{path}/{token}?outcome={outcome}")


def test_a_start_that_another_user_of_the_machine_has_done_warns(machine):
    machine.schedule(f"gorilla cron shared {YEARLY} -c 'echo ran'")
    start_elsewhere(machine, "shared", "succeeded", user="other-user")

    code, out, err = machine.run(GORILLA_MACHINE="web-1")

    assert (code, out, "Several users of web-1" in err) == (0, "", True)
    assert machine.run(GORILLA_MACHINE="web-2") == (0, "", "")


def test_standbys_send_no_mail_about_a_failure_but_about_a_run_that_died(machine):
    def start(name: str, **variables: str) -> tuple[int, str, str]:
        return machine.run(f"gorilla cron {name} {YEARLY} --attempts 1 false", **variables)

    start_elsewhere(machine, "died", None, attempts=1)
    start_elsewhere(machine, "failed", "failed&exitCode=5", attempts=1)
    start_elsewhere(machine, "shut-down", "failed&signal=SIGTERM", attempts=1)
    start("failed-here")

    assert start("failed") == (ExitCode.REFUSED, "", "")
    assert "failed with exit code 5" in start("failed", **BY_HAND)[2]
    assert "failed with exit code 1" in start("failed-here")[2]
    assert "lost its lock" in start("died")[2]
    assert "failed with SIGTERM" in start("shut-down")[2]


def test_clones_with_their_own_names_are_different_machines(machine):
    def start(name: str, program: str, clone: str) -> tuple[int, str, str]:
        line = f"gorilla cron {name} {YEARLY} --attempts 1 {program}"
        return machine.run(line, GORILLA_MACHINE=clone)

    start("cloned", "true", "clone-1")
    start("cloned-failing", "false", "clone-1")

    assert start("cloned", "true", "clone-2") == (0, "", "")
    assert start("cloned-failing", "false", "clone-2") == (ExitCode.REFUSED, "", "")
    assert "no other machine did its work" in start("cloned", "true", "clone-1")[2]


def test_a_long_run_is_mailed_once(machine):
    call(machine.url, "POST", "/api/v1/locks/long", {"owner": "worker", "timeout": 600})
    line = "gorilla cron long --schedule '*/2 * * * * *' --time-zone UTC true"

    # A start that is overdue on arrival does not learn who holds the lock.
    mails = []
    until(lambda: mails.append(machine.run(line)) or not mails[-1][2], "a start is silent")

    assert "the next due time came" in mails[0][2]
    assert mails[-1] == (ExitCode.REFUSED, "", "")
    assert "the next due time came" in machine.run(line, **BY_HAND)[2]


def test_an_outage_is_mailed_once_and_again_after_the_cluster_has_served(machine):
    with gated_endpoint(machine.url) as gate:
        settings = {"GORILLA_ENDPOINTS": gate.url, "TMPDIR": str(machine.home)}
        line = "gorilla cron away --deadline 0.2"
        machine.schedule(f"{line} -c 'echo ran'")
        first = machine.run(f"{line} --no-wait -c 'echo ran'", **settings)
        older = machine.start(**settings)
        until(lambda: list(machine.home.glob("gorilla-starts-*/*")), "the older start waits")
        newer = machine.start(**settings)
        replaced = ended(older)
        typed = machine.run(f"{line} --no-wait -c 'echo ran'", **settings, **BY_HAND)
        gate.open()
        served = ended(newer)
    later = machine.run(f"{line} --no-wait -c 'echo ran'", **settings)

    for code, _, err in (first, typed, later):
        assert (code, "No node could do it" in err) == (ExitCode.UNAVAILABLE, True)
    assert (replaced.returncode, replaced.stderr) == (ExitCode.REFUSED, "")
    assert (served.returncode, served.stdout, served.stderr) == (0, "ran\n", "")


def check_advice_for_an_older_cluster(machine: Machine, **variables: str) -> None:
    # A simulated node's clock is in the past.
    machine.schedule(
        "gorilla cron old --started-at '2020-01-01 00:00' --skip-overdue -c 'echo ran'"
    )

    code, out, err = machine.run(**variables)

    assert (code, out) == (ExitCode.REFUSED, ""), err
    assert "Until the cluster has version 5, gorilla cron needs --no-skip-overdue" in err
    assert machine.run(f"{machine.command} --no-skip-overdue", **variables) == (0, "ran\n", "")


async def test_a_cluster_of_version_4_needs_no_skip_overdue(tmp_path):
    async with guarded_api(node=Node(table=raised(4))) as api:
        machine = Machine(tmp_path, api.api.base_url)
        await asyncio.to_thread(
            check_advice_for_an_older_cluster, machine, GORILLA_TOKEN=api.tokens["root"]
        )


@pytest.mark.long  # repeats the test above with the real release
def test_a_node_of_the_previous_release_needs_no_skip_overdue(tmp_path, tmp_path_factory):
    nodes = Nodes(tmp_path, 1)
    nodes.builds["n1"] = released_build("0.4.0", tmp_path_factory)
    try:
        nodes.start()
        asyncio.run(nodes.until_ready())
        check_advice_for_an_older_cluster(Machine(tmp_path, nodes.url("n1")))
    finally:
        nodes.close()


def test_it_loads_only_its_own_modules_beyond_those_of_a_scheduled_run(machine):
    # This timeout is refused just before the request; what is loaded later depends on timing.
    fields = machine.schedule("gorilla cron light --timeout 1 true")

    def list_modules(command: str) -> set[str]:
        _, _, err = machine.run(command, PYTHONPROFILEIMPORTTIME="1")
        assert "--timeout: 1 s is too short" in err
        return {line.split()[-1] for line in err.splitlines() if line.startswith("import time:")}

    added = list_modules("") - list_modules(
        f"gorilla run heavy --schedule '{fields}' --timeout 1 true"
    )
    added -= {"subprocess", "_posixsubprocess", "fcntl", "msvcrt"}  # 2 ms, for crontab -l
    added -= {"gorilla.cli.run", "gorilla.cli.run.commands"}  # import_module is not profiled
    added -= {"gorilla.cli.crontab.reading", "gorilla.cli.crontab.starting"}  # only docstrings

    assert "gorilla.cli.crontab.reading.own_line" in added
    assert [name for name in added if not name.startswith("gorilla.cli.crontab")] == []
    assert len(added) <= 7
