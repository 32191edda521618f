"""``gorilla crontab uninstall`` on the real API, with a ``crontab`` program that keeps a file."""

import asyncio
import json
import re
import shlex

from gorilla.cli.failures import ExitCode
from gorilla.domain.access import Right
from tests.integration.cli import test_crontab_install as install_tests
from tests.integration.cli.test_crontab_install import NIGHTLY, Machine
from tests.support.api.access import grant, guarded_api
from tests.support.cli.invoking import DEAD, Terminal, gorilla, started
from tests.support.domain.builders import raised
from tests.support.service.node import Node

own_system_files = install_tests.own_system_files
served = install_tests.served
machine = install_tests.machine
second = install_tests.second
starters = install_tests.starters

NOTIFIER = ("--notify-command", "job 100%")


def uninstall(machine, *options, **more):
    words = ("crontab", "uninstall", *options)
    return gorilla(*words, home=machine.home / ".config", **machine.environment | more)


def test_the_lines_come_back_with_their_edits_and_a_repeat_changes_nothing(
    machine, second, starters
):
    lines = (
        "# nightly\n"
        "0 3 * * * job dump | job pack\n"
        "*/2 * * * * cd bin && job 'poll' >>poll.log 2>&1 # often\n"
        "0 4 * * * is-primary && job vacuum $(date +\\%F)%input\n"
        "# gorilla: local\n"
        "0 5 * * * logrotate all\n"
        "@reboot job boot\n"
    )
    for each in (machine, second):
        each.write(lines)
        assert each.install("--accept", "vacuum", *NOTIFIER).code == ExitCode.OK
    # The cluster is not told of these edits, and still expects the old schedule.
    machine.edit("0 4 (.*)vacuum", r"30 4 \1analyze")
    converted = machine.spool.read_text()

    ran = uninstall(machine, "--yes")
    repeat = uninstall(machine, "-o", "json")

    assert ran.code == ExitCode.OK, ran.err
    assert machine.lines == re.sub("0 4 (.*)vacuum", r"30 4 \1analyze", lines)
    assert "+0 3 * * * job dump | job pack\n" in ran.out
    for text in (
        "every machine that has these lines will then run them",
        "--attempts is dropped from lines 4, 5.",
        "--timeout is dropped from line 5.",
        "It remains on web-2.",
    ):
        assert text in ran.err
    assert "also cover" not in ran.err
    assert list(starters().values()) == [["web-2"]] * 3
    assert machine.backups[-1].read_text() == converted
    assert (repeat.code, json.loads(repeat.out)["changed"], machine.writes) == (0, False, 2)
    assert repeat.err == "The crontab has no job or notifier of Gorilla.\n"
    [words] = re.findall("To undo this change.*: gorilla crontab install (.*)", ran.err)
    assert machine.run(*shlex.split(words), "--yes").code == ExitCode.OK
    assert machine.spool.read_text() == converted


def test_the_other_jobs_of_the_notifier_are_named(machine, second, starters):
    machine.write(NIGHTLY)
    second.write("0 4 * * * job report\n")
    machine.install(*NOTIFIER)
    second.install()
    [other] = re.findall(r"cron (cron/\S+)", second.lines)

    ran = uninstall(machine, "--yes")

    assert f"also covers other jobs: {other}. " in ran.err
    assert (machine.lines, list(starters().values())) == (NIGHTLY, [["web-2"]])


def test_one_inexact_line_keeps_everything_as_it_is(machine, starters):
    machine.write(NIGHTLY)
    machine.install()
    machine.write(machine.lines + "0 4 * * * gorilla cron cron/b -c 'job $GORILLA_DUE_AT'\n")

    ran = uninstall(machine, "--yes")

    assert "line 4 can't be unwrapped exactly" in ran.err
    assert (ran.code, machine.writes, len(machine.backups)) == (ExitCode.CONFLICT, 1, 1)
    assert len(starters()) == 1


def test_nothing_is_changed_without_a_terminal_or_after_an_edit_during_the_question(
    machine, starters
):
    machine.write(NIGHTLY)
    machine.install()
    unasked = uninstall(machine)
    environment = machine.environment | {"XDG_CONFIG_HOME": str(machine.home / ".config")}
    terminal = Terminal("crontab", "uninstall", **environment)

    terminal.wait_for("Take Gorilla out of your crontab")
    machine.write(machine.lines + "# edit\n")
    terminal.type("y\n")

    assert (unasked.code, "add --yes" in unasked.err) == (ExitCode.USAGE, True)
    assert terminal.end() == ExitCode.CONFLICT
    assert "has changed since it was read" in terminal.text
    assert (machine.writes, len(machine.backups), len(starters())) == (1, 1, 1)


def test_the_lines_are_unwrapped_without_the_cluster_and_a_repeat_tells_it(
    machine, served, starters
):
    # Only the converted line has this name for the machine, and this prefix.
    machine.write("0 3 * * * GORILLA_MACHINE=pod gorilla cron shop/a -- job\n")
    machine.install(*NOTIFIER)
    machine.connect(DEAD)

    away = uninstall(machine, "--yes", "--deadline", "0.2")
    expected = list(starters().values())
    machine.connect(served.url)
    finished = uninstall(machine, "--yes")

    assert (away.code, expected) == (ExitCode.CONFLICT, [["pod"]])
    assert machine.lines == "0 3 * * * GORILLA_MACHINE=pod job\n"
    for text in ("can't be told now", "may also cover", "To finish, run the same command again"):
        assert text in away.err
    assert not re.search("Left|Nothing was done", away.err)
    assert (finished.code, starters(), machine.writes) == (ExitCode.OK, {}, 2)


async def run_in_process(machine, *words):
    """Return the exit code and the messages; only a main thread can handle signals."""
    home = machine.home / ".config"
    with started("crontab", *words, "--yes", home=home, **machine.environment) as process:
        _, err = await asyncio.to_thread(process.communicate)
    return process.returncode, err


async def test_a_token_that_the_cluster_refuses_is_never_reported_as_a_success(tmp_path):
    async with guarded_api() as api:
        for name in ("cron", "other"):
            await api.allow(name, grant(Right.LOCK, prefixes=("cron/",)))
        machine = Machine(tmp_path / "web-1", api.api.base_url, api.tokens["cron"])
        machine.write(NIGHTLY)
        await run_in_process(machine, "install", "--no-wait")
        results = []
        for token in ("unknown", api.tokens["other"], api.tokens["cron"]):
            machine.connect(api.api.base_url, token)
            results.append(await run_in_process(machine, "uninstall"))

    codes, (unknown, other, own) = zip(*results, strict=True)
    assert (codes, machine.lines) == ((ExitCode.CONFLICT, ExitCode.CONFLICT, 0), NIGHTLY)
    assert "The cluster was not told" in unknown
    assert "Could not leave" in other
    assert "which has ended" in own


async def test_a_cluster_of_version_5_needs_an_operator(tmp_path):
    async with guarded_api(node=Node(table=raised(5))) as api:
        machine = Machine(tmp_path / "web-1", api.api.base_url, api.tokens["root"])
        machine.write(NIGHTLY)
        await run_in_process(machine, "install", "--no-wait")
        code, err = await run_in_process(machine, "uninstall")

    assert (code, machine.lines) == (ExitCode.OK, NIGHTLY)
    assert re.search(r"must run: gorilla job retire cron/job-\w+ --schedule '0 3 ", err)


def test_a_schedule_of_gorilla_run_is_left_and_a_plain_lock_stays(machine, starters):
    locking = "0 4 * * * gorilla run deploy -- job\n"
    machine.write(f"0 3 * * * gorilla run cron/a-1 --schedule '0 3 * * *' -- job backup\n{locking}")
    machine.install()
    registered = list(starters())

    ran = uninstall(machine, "--yes")

    assert (registered, starters()) == ([("cron/a", "0 3 * * *")], {})
    assert (ran.code, machine.lines) == (ExitCode.OK, NIGHTLY + locking)
    assert "line 4 still uses gorilla" in ran.err


def test_a_line_with_unknown_settings_gets_the_command_that_tells_the_cluster(machine):
    machine.write("0 3 * * * . ./env && gorilla cron cron/a -- job\n")

    ran = uninstall(machine, "--yes")

    assert machine.lines == "0 3 * * * . ./env && job\n"
    assert re.search("the cluster is not told about cron/a.*: gorilla job leave cron/a\n", ran.err)


def test_the_jobs_of_lines_that_were_unwrapped_by_hand_are_left(machine, starters):
    machine.write(NIGHTLY)
    machine.install()
    machine.write(NIGHTLY)

    assert uninstall(machine, "--yes").code == ExitCode.OK
    assert (starters(), machine.writes) == ({}, 1)


def test_a_crontab_in_a_file_is_refused(machine):
    ran = uninstall(machine, "--yes", GORILLA_CRONTAB=str(machine.spool))

    assert (ran.code, "Edit that file" in ran.err) == (ExitCode.USAGE, True)


def test_install_never_offers_a_converted_backup_as_the_way_back(machine):
    machine.write(NIGHTLY)
    first = machine.install()
    machine.write(machine.lines + "0 4 * * * job report\n")
    later = machine.install()
    restored = machine.install("--restore", str(machine.backups[0]))

    for ran in (first, later):
        assert re.findall("To go back.*: (.*)", ran.err) == ["gorilla crontab uninstall"]
    assert ["already used Gorilla" in ran.err for ran in (first, later)] == [False, True]
    assert "--restore discards every edit" in restored.err
    assert "To go back" not in restored.err
