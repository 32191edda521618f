"""Which job a line is: what ``gorilla crontab install`` selects, joins, leaves and describes."""

import asyncio
import re
import subprocess

import pytest

from gorilla.cli.failures import ExitCode
from gorilla.client import Client
from gorilla.domain.access import Right
from tests.integration.cli import test_crontab_install as install_tests
from tests.integration.cli.test_crontab_install import NIGHTLY, Machine, without_digests
from tests.support.api.access import grant, guarded_api
from tests.support.cli.invoking import Terminal, gorilla

own_system_files = install_tests.own_system_files
served = install_tests.served
machine = install_tests.machine
second = install_tests.second
starters = install_tests.starters

COMMENTED = "# Dumps 100% of Anna's shop\n0 3 * * * job dump || true\n0 4 * * * job report\n"


def test_a_repeated_selector_does_not_match_an_added_option(machine):
    machine.write("* * * * * job mails\n0 4 * * * job timeout\n")

    codes = [machine.install("--local", "timeout").code for _ in range(2)]

    assert (codes, machine.writes) == ([ExitCode.OK] * 2, 1)
    assert "--timeout 1m -c 'job mails'" in machine.lines
    converted = gorilla("crontab", "convert", "-", "--local", "attempts", text=machine.lines)
    assert "no line's command contains 'attempts'" in converted.err


def test_the_machines_of_a_job_and_of_the_same_line_are_named_before_the_question(machine, second):
    machine.write(NIGHTLY)
    second.write(NIGHTLY + "0 4 * * * job report\n")

    first = machine.install("--prefix", "prod-")
    joining, apart = (second.run("--prefix", prefix) for prefix in ("prod-", "staging/"))
    repeat = machine.install()

    assert "No machine starts prod-job yet." in without_digests(first.err)
    assert "Already started by web-1: prod-job." in without_digests(joining.err)
    assert "No machine starts prod-job yet." in without_digests(joining.err)
    assert "the same line is started by web-1: prod-job." in without_digests(apart.err)
    assert "Already" not in apart.err
    assert (second.writes, "start" in repeat.err) == (0, False)


def test_the_old_name_of_another_machines_job_is_not_offered(machine, second):
    machine.write(NIGHTLY)
    machine.install()
    second.write("0 3 * * * job other-team\n")

    ran = second.install()

    assert ran.code == ExitCode.OK, ran.err
    assert "expects of others: cron/job (web-1)." in without_digests(ran.err)


@pytest.mark.parametrize(
    ("prefix", "options"),
    [
        ("cron/prod/", []),
        ("cron/prod/", ["--prefix", "cron/staging/"]),
        ("cron/prod-", ["--prefix", "cron/staging-"]),
    ],
)
def test_a_namesakes_schedule_is_kept_and_the_printed_command_ends_it(
    machine, second, starters, prefix, options
):
    second.head = second.head.replace("=web-2", "=web-1")
    for host in (machine, second):
        host.write(NIGHTLY)
    machine.install("--prefix", prefix)
    before = starters()

    ran = second.install(*options)

    assert before.items() < starters().items()
    [command] = re.findall("(?m)^  (.*gorilla job leave .*)", ran.err)
    subprocess.run(["/bin/sh", "-c", command], env=machine.environment, check=True)
    assert before.keys().isdisjoint(starters())


@pytest.mark.parametrize("start", ["", "cron/"])
def test_a_prefix_without_a_last_slash_is_known_without_the_option(
    machine, second, starters, start
):
    second.head = second.head.replace("=web-2", "=web-1")
    machine.write(NIGHTLY)
    machine.install("--prefix", f"{start}prod-")
    second.write(NIGHTLY + "0 4 * * * job report\n")
    second.install("--prefix", f"{start}staging-", "--notify-command", "job")
    second.edit("-c 'job report'", "-c true")
    second.edit("^0 3 ", "0 5 ")

    ran = second.install()

    assert ran.code == ExitCode.OK, ran.err
    assert sorted(starters()) == [
        (f"{start}prod-job", "0 3 * * *"),
        (f"{start}staging-job", "0 4 * * *"),
        (f"{start}staging-job", "0 5 * * *"),
    ]


@pytest.mark.parametrize(
    ("production", "staging"), [("cron/prod-", "cron/staging-"), ("cron/", "staging-")]
)
def test_a_line_that_is_added_without_the_prefix_ends_no_schedule_of_a_namesake(
    machine, second, starters, production, staging
):
    second.head = second.head.replace("=web-2", "=web-1")
    for host, prefix in ((machine, production), (second, staging)):
        host.write(NIGHTLY)
        host.install("--prefix", prefix)
    before = starters()
    second.write(second.lines + "0 4 * * * uname\n")

    second.install()
    assert starters() == before | {("cron/uname", "0 4 * * *"): ["web-1"]}

    second.edit("\n0 4 ", "\n0 5 ")
    second.install("--prefix", staging)
    assert starters() == before | {("cron/uname", "0 5 * * *"): ["web-1"]}


def test_a_notifier_that_watches_more_jobs_does_not_make_them_the_crontabs_own(
    machine, second, starters
):
    second.head = second.head.replace("=web-2", "=web-1")
    for host in (machine, second):
        host.write(NIGHTLY)
    machine.install()
    second.install("--prefix", "cron/staging/", "--notify-command", "job")
    second.edit("--prefix cron/staging/", "--prefix cron/")

    ran = second.install()

    assert ran.code == ExitCode.OK, ran.err
    assert sorted(name for name, _ in starters()) == ["cron/job", "cron/staging/job"]


@pytest.mark.parametrize("witness", ["notifier", "backup"])
def test_the_prefix_of_a_deleted_line_is_still_known(machine, starters, witness):
    machine.write(NIGHTLY)
    if witness == "notifier":
        machine.install("--prefix", "shop/", "--notify-command", "job")
    else:
        machine.install("--prefix", "shop/")
        machine.write(machine.lines + "0 4 * * * logrotate\n")
        machine.install("--local", "logrotate")
    machine.edit("^0 3 .*\n", "")

    ran = machine.install()

    assert (ran.code, starters()) == (ExitCode.OK, {})
    assert "needs no change" not in ran.err
    assert "needs no change" in machine.install().err


def test_a_schedule_that_no_crontab_has_claimed_is_kept_and_named(machine, served, monkeypatch):
    monkeypatch.setenv("GORILLA_MACHINE", "web-1")
    with Client(served.url) as client:
        client.jobs.register("cron/monthly", "0 3 1 * *", owner="program")
    machine.write(NIGHTLY)

    ran = machine.install(GORILLA_MACHINE="web-1")

    assert "  gorilla job leave cron/monthly --schedule '0 3 1 * *'\n" in ran.err


async def test_a_token_for_one_prefix_learns_its_jobs_machines_and_no_others(tmp_path):
    said = []
    async with guarded_api() as api:
        for team in ("prod", "staging"):
            await api.allow(team, grant(Right.LOCK, prefixes=(f"{team}/",)))
        for host, team, prefix in (
            ("a", "prod", "prod/"),
            ("b", "prod", "prod/"),
            ("c", "staging", "prod/"),
            ("d", "staging", "staging/"),
        ):
            machine = Machine(tmp_path / host, api.api.base_url, api.tokens[team])
            machine.write(NIGHTLY)
            with machine.start("--no-wait", "--prefix", prefix) as process:
                _, err = await asyncio.to_thread(process.communicate)
            said.append((process.returncode, without_digests(err)))

    assert [code for code, _ in said] == [0, 0, ExitCode.CONFLICT, 0], said
    _, joining, forbidden, apart = (err for _, err in said)
    assert "Already started by a: prod/job." in joining
    assert "No machine" not in joining + forbidden
    assert "No machine starts staging/job yet." in apart
    assert "prod/" not in apart


@pytest.mark.parametrize("answer", ["y", ""])
def test_comments_are_shown_and_offered_once_at_a_terminal(machine, shell, answer):
    machine.write(COMMENTED)
    environment = machine.environment | {"XDG_CONFIG_HOME": str(machine.home / ".config")}
    terminal = Terminal("crontab", "install", "--no-wait", **environment)

    for question, keys in (
        ("Your choice", "w"),
        ("(?s)line 4: Dumps 100% of Anna's shop\n.*as descriptions", answer),
        ("Install this crontab", "y"),
    ):
        terminal.wait_for(question)
        terminal.type(f"{keys}\n")

    assert terminal.end() == ExitCode.OK, terminal.text
    descriptions = {job.get("description") for job in shell.json("job", "list")}
    assert descriptions == {None, "Dumps 100% of Anna's shop" if answer else None}
    assert Terminal("crontab", "install", "--no-wait", **environment).end() == ExitCode.OK


def test_no_comment_leaves_the_machine_with_yes(machine, shell):
    machine.write(COMMENTED)
    environment = machine.environment | {"XDG_CONFIG_HOME": str(machine.home / ".config")}

    words = ("crontab", "install", "--no-wait", "--yes", "--accept", "dump")
    assert Terminal(*words, **environment).end() == ExitCode.OK

    assert "--description" not in machine.lines
    assert [job.get("description") for job in shell.json("job", "list")] == [None, None]
