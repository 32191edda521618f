"""``gorilla crontab install`` on the real API, with a ``crontab`` program that keeps a file."""

import asyncio
import json
import os
import pwd
import re
import shlex
import signal
import stat
import subprocess
import sys
from functools import partial

import pytest

from gorilla.cli.crontab.checking import files as file_check, notifiers as notifier_check
from gorilla.cli.crontab.installing import files as install_files, proof
from gorilla.cli.crontab.installing.departures import Departure
from gorilla.cli.crontab.reading import own_line, surroundings
from gorilla.cli.failures import ExitCode
from gorilla.client import Client
from gorilla.domain.access import Right
from gorilla.wire.job_requests import DepartureBody
from tests.support.api.access import grant, guarded_api
from tests.support.api.served import served_api
from tests.support.cli.invoking import DEAD, Terminal, gorilla, started
from tests.support.domain.builders import raised
from tests.support.service.node import Node
from tests.support.tree import ROOT

USER = pwd.getpwuid(os.geteuid()).pw_name
NIGHTLY = "0 3 * * * job backup\n"

CRONTAB_PROGRAM = """#!/bin/sh
cd HOME || exit 9
if [ "$1" = -l ]; then
    [ -e on-list ] && . ./on-list
    [ -e spool ] && exec cat spool
    echo "no crontab for anna" >&2
    exit 1
fi
[ -e on-write ] && . ./on-write
cat > incoming && mv incoming spool && echo >> writes
if [ -e cron-variables ]; then
    line=$(sed -n 's/^[* ]*\\(.*temporary proof\\)$/\\1/p' spool)
    env -i "HOME=$PWD" "PATH=$PWD/bin:/usr/bin:/bin" $(cat cron-variables) /bin/sh -c "$line"
fi
"""
"""With the file ``cron-variables``, the program also plays the cron that starts a proof's line."""


class Machine:
    """A machine whose user has a context, and a crontab that begins with the machine's name."""

    def __init__(self, home, url, token=""):
        self.home, self.spool = home, home / "spool"
        self.path = f"{home}/bin:/usr/bin:/bin"
        self.head = f"PATH={self.path}\nGORILLA_MACHINE={home.name}\n"
        (home / ".config/gorilla").mkdir(parents=True)
        (home / "bin").mkdir()
        self.connect(url, token)
        self.add_program("crontab", CRONTAB_PROGRAM.replace(" HOME ", f" {home} "))
        python = f"PYTHONPATH={shlex.quote(str(ROOT))} exec {shlex.quote(sys.executable)}"
        self.add_program("gorilla", f'#!/bin/sh\n{python} -m gorilla.cli "$@"\n')
        self.add_program("cron", "#!/bin/sh\n")  # is taken for Debian's, on any machine
        for name in ("job", "is-primary", "logrotate"):
            self.add_program(name, "")
        self.environment = {"HOME": str(home), "PATH": self.path, "XDG_STATE_HOME": str(home)}

    def connect(self, url, token=""):
        config = self.home / ".config/gorilla/config.toml"
        secret = f'token = "{token}"' if token else ""
        config.write_text(f'current = "a"\n[contexts.a]\nendpoints = ["{url}"]\n{secret}\n')
        config.chmod(0o600)

    def add_program(self, name, text):
        (self.home / "bin" / name).write_text(text)
        (self.home / "bin" / name).chmod(0o755)

    def write(self, lines):
        self.spool.write_text(self.head + lines)

    def edit(self, old, new):
        assert re.search(old, self.lines)
        self.write(re.sub(old, new, self.lines))

    def start_cron(self, *variables):
        assignments = [f"GORILLA_MACHINE={self.home.name}", *variables]
        (self.home / "cron-variables").write_text(" ".join(assignments))

    @property
    def lines(self):
        return self.spool.read_text().removeprefix(self.head)

    @property
    def writes(self):
        return len((self.home / "writes").read_text()) if (self.home / "writes").exists() else 0

    @property
    def backups(self):
        return sorted(self.home.glob("gorilla/crontab-*/backup-*"))

    def run(self, *options, text="", **more):
        words = ("crontab", "install", *options)
        return gorilla(*words, text=text, home=self.home / ".config", **self.environment | more)

    def install(self, *options, **more):
        return self.run("--yes", "--no-wait", *options, **more)

    def start(self, *options):
        words = ("crontab", "install", "--yes", *options)
        return started(*words, home=self.home / ".config", **self.environment)


@pytest.fixture(autouse=True)
def own_system_files(tmp_path, monkeypatch):
    monkeypatch.setattr(notifier_check, "_MAILER", str(tmp_path / "sendmail"))
    monkeypatch.setattr(own_line, "_SYSTEM_CRONTAB", str(tmp_path / "crontab"))
    monkeypatch.setattr(own_line, "_SYSTEM_DIRECTORY", str(tmp_path / "cron.d"))
    (tmp_path / "cron.d").mkdir()
    for module in (surroundings, file_check):
        monkeypatch.setattr(module, "PAM_ENVIRONMENT_FILE", str(tmp_path / "environment"))


@pytest.fixture
def served():
    with served_api(has_access_routes=True) as made:
        yield made


@pytest.fixture
def machine(served, tmp_path):
    return Machine(tmp_path / "web-1", served.url)


@pytest.fixture
def second(served, tmp_path):
    return Machine(tmp_path / "web-2", served.url)


@pytest.fixture
def starters(shell):
    """Return a function that lists the machines of each schedule, by the job's name's stem."""

    def list_starters():
        return {
            (job["resource"].rpartition("-")[0], one["schedule"]): [
                starter["name"] for starter in one["machines"]
            ]
            for job in shell.json("job", "list")
            for one in job["schedules"]
        }

    return list_starters


def without_digests(text):
    return re.sub(r"-[0-9a-f]{6}\b", "", text)


def test_a_crontab_is_converted_saved_and_registered_and_a_repeat_changes_nothing(
    machine, second, starters
):
    lines = (
        "0 3 * * * job dump | job pack\n"
        "*/2 * * * * job poll\n"
        "0 4 * * * is-primary && job vacuum\n"
        "0 5 * * * logrotate all\n"
        "0 6 * * * gorilla cron cron/shop/own-1 -c 'job own'\n"
        "@reboot job boot\n"
    )
    options = ("--local", "logrotate", "--accept", "vacuum", "--notify-command", "job 100%")
    machine.write(lines)
    second.write(lines)

    first = machine.install(*options)
    repeats = [machine.run("--no-wait", "-o", "json", *words) for words in (options, ())]
    second.install(*options)

    assert first.code == ExitCode.OK, first.err
    assert without_digests(machine.lines).splitlines() == [
        "0 3 * * * gorilla cron cron/shop/job --attempts 1 -- bash -o pipefail -c "
        "'job dump | job pack'",
        "*/2 * * * * gorilla cron cron/shop/job --attempts 1 --timeout 2m -c 'job poll'",
        "# gorilla: accept",
        "0 4 * * * gorilla cron cron/shop/is-primary -c 'is-primary && job vacuum'",
        "# gorilla: local",
        "0 5 * * * logrotate all",
        "0 6 * * * gorilla cron cron/shop/own-1 -c 'job own'",
        "@reboot job boot",
        f"* * * * * {machine.home}/bin/gorilla job notify --prefix cron/shop/ -c 'job 100\\%'",
    ]
    assert second.lines.replace("web-2", "web-1") == machine.lines
    assert "-*/2 * * * * job poll\n" in first.out
    assert "reported, not repeated" in first.err
    assert "a line with a guard" in first.err
    assert "line 8 runs on every machine" in first.err
    [backup] = machine.backups
    assert backup.read_text() == machine.head + lines
    assert [stat.S_IMODE(x.stat().st_mode) for x in (backup, backup.parent)] == [0o600, 0o700]
    assert list(starters().values()) == [["web-1", "web-2"]] * 4
    assert [json.loads(one.out)["changed"] for one in repeats] == [False, False]
    assert [one.err.count("warning") for one in repeats] == [0, 0]
    assert machine.writes == 1


def test_yes_decides_no_doubt_and_the_printed_option_does(machine, starters):
    machine.write(NIGHTLY + "0 4 * * * job invoices || true\n")

    refused = machine.install()

    assert (refused.code, machine.writes, starters()) == (ExitCode.CONFLICT, 0, {})
    assert "line 4 is doubtful" in refused.err
    [option] = re.findall(r"`# gorilla: accept` above it, or add (.*)", refused.err)
    accepted = machine.install(*shlex.split(option))
    assert (accepted.code, machine.lines.count("# gorilla: accept")) == (ExitCode.OK, 1)
    assert "nobody will be told" in accepted.err


def test_accepting_a_doubt_keeps_the_certain_better_line(machine):
    machine.write("0 3 * * * job dump > x.sql\n0 4 * * * job read x.sql | job upload\n")

    assert machine.install().code == ExitCode.CONFLICT
    assert machine.install("--accept", "upload").code == ExitCode.OK

    assert re.search("# gorilla: accept\n0 4 .* -o pipefail ", machine.lines)


@pytest.mark.parametrize("command", ["logrotate all", "gorilla cron cron/a -c 'logrotate all'"])
def test_a_better_line_that_is_only_local_is_not_a_second_answer(machine, command):
    machine.write(f"0 5 * * * {command}\n")
    environment = machine.environment | {"XDG_CONFIG_HOME": str(machine.home / ".config")}
    terminal = Terminal("crontab", "install", "--no-wait", **environment)

    terminal.wait_for("Your choice")
    terminal.type("l\n")
    terminal.wait_for("Install this crontab")
    terminal.type("y\n")

    assert terminal.end() == ExitCode.OK, terminal.text
    assert "Your choice (a, l, s)" in terminal.text
    assert machine.lines == "# gorilla: local\n0 5 * * * logrotate all\n"


def test_each_doubtful_line_gets_a_question_at_a_terminal(machine):
    machine.write("".join(f"0 3 * * * job {name} || true\n" for name in ("a", "b", "c")))
    environment = machine.environment | {"XDG_CONFIG_HOME": str(machine.home / ".config")}
    terminal = Terminal("crontab", "install", "--no-wait", **environment)

    for number, answer in enumerate("wal", start=3):
        terminal.wait_for(rf"(?s)line {number} is doubtful.*Your choice")
        terminal.type(f"{answer}\n")
    terminal.wait_for("Install this crontab")
    terminal.type("y\n")

    assert terminal.end() == ExitCode.OK, terminal.text
    assert f"crontab - < {machine.backups[0]}\n" in terminal.text
    assert without_digests(machine.lines).splitlines() == [
        "0 3 * * * gorilla cron cron/job --attempts 1 -c 'job a'",
        "# gorilla: accept",
        "0 3 * * * gorilla cron cron/job --attempts 1 -c 'job b || true'",
        "# gorilla: local",
        "0 3 * * * job c || true",
    ]


@pytest.mark.parametrize(
    ("lines", "options", "text"),
    [
        (f"#Ansible: backup\n{NIGHTLY}", ["--accept", "backup"], "in the source of Ansible"),
        ("0 1 * * * logrotate\n0 3 * * * nothing\n", ["--local", "logr"], "line 4: problem: noth"),
        (NIGHTLY, ["--local", "typo"], "no line's command contains"),
        (NIGHTLY, ["--accept", ""], "would accept every line"),
        (NIGHTLY, ["--notify-mail"], "the notifier's new line: "),
        (NIGHTLY, ["--notify-mail", "--webhook", DEAD], "Give one of"),
        (NIGHTLY, ["--notify-command", "job\n* * * * * job"], "one crontab line"),
        (NIGHTLY, ["--heartbeat-file", "url"], "needs a destination"),
        (NIGHTLY, ["--restore"], "needs a FILE"),
        (NIGHTLY, ["--endpoint", DEAD], "cron's settings"),
        (NIGHTLY, ["/etc/cron.d/shop"], "gorilla crontab convert FILE"),
        (NIGHTLY, [os.devnull], "FILE is empty"),
        (f"GORILLA_CRONTAB=other\n{NIGHTLY}", [], "Remove that variable"),
        (f"GORILLA_ENDPOINTS={DEAD}\n{NIGHTLY}", ["--deadline", "0.1"], "in cron's environment"),
        ("0 3 * * * nothing\n", ["--webhook", DEAD], "is not in cron's PATH"),
        (f"{NIGHTLY}SHELL=/bin/tcsh\n{NIGHTLY}", [], "line 5: problem: it can't be converted"),
    ],
    ids=lambda value: value[:30] if isinstance(value, str) else "",
)
def test_an_error_before_the_installation_changes_nothing(machine, starters, lines, options, text):
    machine.write(lines)

    ran = machine.install(*options)

    assert ran.code != ExitCode.OK
    assert text in ran.err
    assert (machine.writes, machine.backups, starters()) == (0, [], {})
    assert [path.name for path in machine.home.glob(".config/gorilla/*")] == ["config.toml"]


def test_a_line_that_cannot_be_converted_is_installed_once_it_is_local(machine):
    machine.write(f"0 3 * * * job {'x' * 980}\n")

    assert "would run on every machine" in machine.install("--accept", "job").err
    assert machine.install("--local", "job").code == ExitCode.OK


def test_a_job_whose_program_only_cron_may_find_is_registered(machine, starters, tmp_path):
    (tmp_path / "environment").write_text(f"PATH={machine.path}\n")
    machine.spool.write_text(
        f"GORILLA_MACHINE=web-1\n0 3 * * * {machine.home}/bin/gorilla cron cron/a-1 -c job\n"
    )

    ran = machine.install()

    assert "line 2: unchecked" in ran.err
    assert "first start" not in ran.err
    assert starters() == {("cron/a", "0 3 * * *"): ["web-1"]}


@pytest.mark.parametrize(
    "lines",
    [
        "0 3 * * * . bin/job && gorilla cron cron/a -c job\n",
        f"{NIGHTLY}* * * * * gorilla job notify >> messages\n",
    ],
)
def test_nobody_will_be_told_of_an_unchecked_job_or_through_a_file(machine, lines):
    machine.write(lines)

    err = machine.install().err

    assert "nobody will be told" in err
    assert ("cron can't prove" in err) == ("unchecked" in err)


def test_other_schedulers_and_missing_consent_are_refused(machine):
    machine.write(NIGHTLY)

    assert "crontab convert FILE" in machine.install(GORILLA_CRONTAB=str(machine.spool)).err
    assert "add --yes" in machine.run().err
    assert "like a system crontab" in machine.install("-", text="0 3 * * * root job\n").err
    assert machine.writes == 0


@pytest.mark.parametrize(
    ("hook", "script", "text"),
    [
        ("on-list", "echo 'Permission denied' >&2; exit 1", "Permission denied"),
        ("on-list", "exit 1", "it gave no reason"),
        ("on-list", "exit 0", "printed nothing"),
        ("on-list", "[ -e seen ] && echo '# edit' >> spool; touch seen", "has changed since"),
        ("on-write", "echo 'disk full' >&2; exit 1", "did not install the new lines: disk full"),
        ("on-write", "exit 0", "did not install the new lines"),
    ],
)
def test_a_crontab_that_is_unknown_or_has_changed_is_not_replaced(
    machine, starters, hook, script, text
):
    machine.write(NIGHTLY)
    (machine.home / hook).write_text(script)

    ran = machine.install("-", text=f"{machine.head}0 4 * * * job new\n")

    assert text in ran.err
    assert machine.lines.startswith(NIGHTLY)
    assert (machine.writes, machine.backups, starters()) == (0, [], {})


def test_one_note_lists_the_lines_with_a_lenient_curl_by_the_users_numbers(machine):
    machine.add_program("curl", "")
    machine.write("0 2 * * * logrotate a\n0 3 * * * curl http://a/\n0 4 * * * curl http://b/\n")

    ran = machine.install("--local", "logrotate")
    checked = gorilla("crontab", "check", home=machine.home / ".config", **machine.environment)

    pattern = r"line (\d+): (?:note: )?curl without .*? also in line (\d+)"
    assert (ran.code, checked.code) == (0, 0)
    assert re.findall(pattern, ran.err) == [("4", "5")]
    assert re.findall(pattern, checked.out) == [("5", "6")]


def test_a_line_with_several_doubts_or_a_problem_gets_one_remedy(machine):
    machine.write("0 2 * * * logrotate a; job\n0 3 * * * gorilla cron a -c logrotate | job\n")

    first, second = re.findall("Write: (.*)", machine.install().err)

    assert first.endswith("logrotate a; job # gorilla: local")
    assert second.endswith("-c 'logrotate | job'")


def test_a_guard_that_was_moved_before_gorilla_is_not_sent_back(machine):
    machine.write("0 3 * * * uname | grep Linux && gorilla cron cron/a -c job\n")

    ran = machine.install()

    assert ran.code == 0
    assert "move it into -c" not in ran.err


def test_a_refused_file_is_not_taken_for_installed_if_the_crontab_ends_like_it(machine):
    machine.write("# only this\n")
    (machine.home / "on-write").write_text("exit 1")

    assert machine.install("-", text="# only this\n").code == ExitCode.IO


def test_a_file_shows_what_the_installed_crontab_loses(machine):
    machine.write(f"MAILTO=anna\n{NIGHTLY}0 4 * * * job report\n")
    machine.install()
    machine.write(machine.lines + "0 5 * * * job only-here\n")

    ran = machine.install("-", text=machine.head + NIGHTLY)

    lost = re.findall("loses this line: (.*)", without_digests(ran.err))
    assert [text.split()[-1] for text in lost] == ["MAILTO=anna", "report'", "only-here"]


def test_a_webhooks_url_stays_out_of_the_crontab_and_a_notifier_is_not_doubled(machine):
    machine.write(NIGHTLY)
    file = machine.home / ".config/gorilla/crontab-webhook-url"

    first = machine.install("--webhook", f"{DEAD}/secret")
    replaced = machine.install("--webhook", f"{DEAD}/secret-2")
    other = machine.install("--notify-command", "job")

    assert "secret" not in machine.lines + first.out + first.err
    assert machine.lines.endswith(f"job notify --prefix cron/ --webhook-file {file}\n")
    assert (file.read_text(), stat.S_IMODE(file.stat().st_mode)) == (f"{DEAD}/secret-2\n", 0o600)
    assert ["own notifier is kept" in one.err for one in (replaced, other)] == [False, True]
    assert machine.writes == 1


def test_the_first_and_the_latest_backups_are_kept(machine, monkeypatch):
    monkeypatch.setattr(install_files, "BACKUPS_MAX", 3)
    machine.write("# 0\n")

    for number in range(1, 6):
        assert machine.install("-", text=f"{machine.head}# {number}\n").code == ExitCode.OK

    assert [path.read_text().split()[-1] for path in machine.backups] == ["0", "3", "4"]


def test_a_moved_job_is_left_by_each_machine_until_its_old_schedule_ends(machine, second, starters):
    for one in (machine, second):
        one.write(NIGHTLY)
        one.install()
        one.edit("^0 3", "0 4")

    unconfirmed = machine.run("--no-wait")
    assert "will leave the schedule '0 3 * * *'" in unconfirmed.err
    assert "can run twice" in unconfirmed.err
    assert starters() == {("cron/job", "0 3 * * *"): ["web-1", "web-2"]}
    machine.install()
    assert starters() == {
        ("cron/job", "0 3 * * *"): ["web-2"],
        ("cron/job", "0 4 * * *"): ["web-1"],
    }
    assert machine.run("--no-wait").code == ExitCode.OK
    last = second.install()
    assert "which has ended" in last.err
    assert not re.search("can run twice|repeats today's run", last.err)
    assert starters() == {("cron/job", "0 4 * * *"): ["web-1", "web-2"]}


@pytest.mark.parametrize(
    ("old", "new", "can_run_twice"),
    [
        pytest.param("^0 3.*\n", "", False, id="deleted"),
        pytest.param(r"^(0 3.*?cron/)\S+", r"\1renamed", True, id="renamed"),
        pytest.param("^0 3.*", "0 3 * * * uname # gorilla: local", True, id="local"),
        pytest.param("^0 3.*", "0 6 * * * job backup # gorilla: local", True, id="local, moved"),
    ],
)
def test_double_runs_are_warned_of_only_if_a_line_may_replace_the_old_one(
    machine, second, old, new, can_run_twice
):
    for host in (machine, second):
        host.write(f"{NIGHTLY}0 4 * * * job report\n0 5 * * * logrotate all\n")
        host.install("--local", "logrotate")
    machine.edit(old, new)

    ran = machine.install()

    assert "It remains on web-2" in ran.err
    assert ("can run twice" in ran.err) == can_run_twice


@pytest.mark.parametrize("name", [None, "db/pg-dump"])
def test_a_local_line_is_recognised_although_the_name_spells_its_program_differently(
    machine, second, name
):
    command = "cd /usr/bin && cd /usr/lib && cd /usr/share && cd && pg_dump shop"
    line = f"gorilla cron {name} -c '{command}'" if name else command
    for host in (machine, second):
        host.add_program("pg_dump", "")
        host.write(f"0 3 * * * {line}\n")
        host.install("--prefix", "db/prod-")
    machine.write(f"0 6 * * * {command} # gorilla: local\n")

    ran = machine.install("--prefix", "db/")

    assert "It remains on web-2" in ran.err
    assert "can run twice" in ran.err


def test_a_move_on_the_only_machine_can_repeat_only_todays_run(machine):
    machine.write(NIGHTLY)
    machine.install()
    machine.edit("^0 3", "0 4")

    ran = machine.install()

    assert "repeats today's run" in ran.err
    assert "Change all machines" not in ran.err


def test_double_runs_are_warned_of_if_the_cluster_knows_no_machines(machine, monkeypatch):
    monkeypatch.setattr("gorilla.cli.crontab.installing.starters.PROVENANCE_CLUSTER_VERSION", 999)
    machine.write(NIGHTLY)
    machine.install()
    assert "can run twice" not in machine.install().err
    machine.edit("^0 3", "0 4")

    assert "can run twice" in machine.install().err


@pytest.mark.parametrize(
    ("old", "new", "is_same"),
    [("0 */6 * * *", "0 0,6,12,18 * * *", False), ("0 0 31 * *", "0 0 31 1-3,5,7,8,10,12 *", True)],
)
def test_a_respelled_schedule_is_left_only_if_the_cluster_takes_it_for_another(
    machine, starters, old, new, is_same
):
    machine.write(f"{old} job\n")
    machine.install()
    machine.edit(re.escape(old), new)

    assert json.loads(machine.install("-o", "json").out)["changed"] != is_same
    assert starters() == {("cron/job", old if is_same else new): ["web-1"]}


def test_a_schedule_that_the_cluster_does_not_let_go_is_no_success(machine, monkeypatch):
    machine.write(NIGHTLY)
    machine.install()
    machine.edit("^0 3", "0 4")
    monkeypatch.setattr(Departure, "send", lambda _: DepartureBody(left=(), ended=()))

    ran = machine.install()

    assert ran.code == ExitCode.CONFLICT
    assert "Not finished: leaving the old schedules." in ran.err


@pytest.mark.parametrize(
    ("old", "new", "options"),
    [
        ("(?s).+", "", ["--prefix", "shop/"]),
        ("^0", "#0", ["--prefix", "shop/"]),
        ("^0", "# gorilla: local\n0", ["--local", "backup"]),
    ],
)
def test_the_last_job_is_left_when_its_line_is_gone_or_local(machine, starters, old, new, options):
    machine.write(NIGHTLY)
    machine.install("--prefix", "shop/")
    machine.edit(old, new)

    assert machine.install(*options).code == ExitCode.OK
    assert starters() == {}


def test_a_local_mark_above_a_converted_line_needs_the_printed_option(machine):
    machine.write(NIGHTLY)
    machine.install()
    machine.edit("^0", "# gorilla: local\n0")

    advice = "remove gorilla from it and put `# gorilla: local` above it, or add --local backup"
    assert advice in machine.install().err


def test_only_what_no_crontab_of_this_machine_starts_is_left(
    machine, served, starters, tmp_path, monkeypatch
):
    line = "{} gorilla cron cron/{}-1 -c job\n".format
    machine.write("".join(line("0 3 * * *", x) for x in ("system", "old", "spelt", "shell")))
    machine.install()
    monkeypatch.setenv("GORILLA_MACHINE", "web-1")
    with Client(served.url) as client:
        client.jobs.register("cron/program-1", "0 3 * * *", owner="program")
    (tmp_path / "cron.d/shop").write_text(line(f"0 3 * * * {USER}", "system"))
    (tmp_path / "cron.d/shop.rpmsave").write_text(line(f"0 3 * * * {USER}", "old"))
    machine.write(line("00 03 * * 0-6", "spelt") + line("0 3 * * *", "sh$(job)"))

    assert machine.install().code == ExitCode.OK
    assert {name[5:] for name, _ in starters()} == {"system", "spelt", "shell", "program"}


def test_an_edit_that_is_converted_again_needs_a_decision(machine, shell):
    machine.write(NIGHTLY)
    machine.install()
    [old] = shell.json("job", "list")
    machine.write("0 3 * * * job backup --all\n")

    refused = machine.install()

    assert refused.code == ExitCode.CONFLICT
    assert f"Write: 0 3 * * * gorilla cron {old['resource']} --attempts 1 " in refused.err
    assert machine.install("--accept", "backup").code == ExitCode.OK
    [new] = [job for job in shell.json("job", "list") if job["schedules"]]
    assert new["resource"] != old["resource"]


@pytest.mark.parametrize("has_crontab", [True, False])
def test_the_printed_way_back_leaves_no_schedule(machine, starters, has_crontab):
    if has_crontab:
        machine.write(NIGHTLY)
    ran = machine.install("-", text=machine.head + NIGHTLY)
    [words] = re.findall("To undo this change.*: gorilla crontab install (.*)", ran.err)

    assert machine.run(*shlex.split(words), "--yes").code == ExitCode.OK
    assert re.fullmatch(re.escape(NIGHTLY) if has_crontab else "#.*\n", machine.lines)
    assert starters() == {}


def test_the_jobs_of_a_removed_crontab_are_left(machine, starters):
    machine.write(NIGHTLY)
    machine.install()
    machine.spool.unlink()

    assert machine.install(GORILLA_MACHINE="web-1").code == ExitCode.OK
    assert (machine.spool.exists(), starters()) == (False, {})


async def test_the_right_lock_is_enough_to_install_and_to_leave(tmp_path):
    async with guarded_api() as api:
        await api.allow("cron", grant(Right.LOCK, prefixes=("cron/",)))
        machine = Machine(tmp_path / "web-1", api.api.base_url, api.tokens["cron"])
        machine.write(NIGHTLY)
        # In a process, because only the main thread can handle signals.
        for old, new in (("^", ""), ("^0 3", "0 4")):
            machine.edit(old, new)
            with machine.start("--no-wait") as process:
                _, err = await asyncio.to_thread(process.communicate)

    assert process.returncode == ExitCode.OK, err
    assert "which has ended" in err


async def test_a_cluster_of_version_5_is_told_what_it_can_store(tmp_path):
    async with guarded_api(node=Node(table=raised(5))) as api:
        machine = Machine(tmp_path / "web-1", api.api.base_url, api.tokens["root"])
        machine.write(NIGHTLY)
        for old, new in (("^", ""), ("^0 3", "0 4")):
            machine.edit(old, new)
            with machine.start("--no-wait") as process:
                _, err = await asyncio.to_thread(process.communicate)

    assert process.returncode == ExitCode.OK, err
    assert "1 new schedule" in err
    assert "the cluster has version 5" in err
    assert "--schedule '0 3 * * *' --reason changed" in err


def test_a_failed_proof_says_what_is_installed_and_a_repeat_finishes_it(machine, monkeypatch):
    machine.write(NIGHTLY)
    monkeypatch.setattr(proof, "PROOF_S_MAX", 0.1)

    silent = machine.run("--yes")
    converted = machine.lines
    machine.start_cron()
    finished = machine.run()
    writes = machine.writes

    assert silent.code == ExitCode.CONFLICT
    assert "The crontab is installed. Not finished: the proof by cron." in silent.err
    assert "cron.allow" in silent.err
    assert (finished.code, "Cron has started gorilla" in finished.err) == (ExitCode.OK, True)
    assert (machine.lines, converted.count("\n")) == (converted, 1)
    assert (machine.run().code, machine.writes) == (ExitCode.OK, writes)


def test_the_proof_starts_gorilla_as_the_first_jobs_line_does(machine, served):
    machine.connect(DEAD)
    setup = f"cd bin && export GORILLA_ENDPOINTS={served.url} && GORILLA_MACHINE=pod"
    machine.write(f"0 3 * * * {setup} ./gorilla cron cron/a -c job\nPATH=/usr/bin:/bin\n")
    machine.start_cron()

    ran = machine.run()

    assert (ran.code, "Cron has started gorilla" in ran.err) == (ExitCode.OK, True), ran.err


def test_the_proof_fails_if_crons_start_finds_another_cluster_or_machine(machine):
    machine.write(NIGHTLY)
    cluster = {"cluster_id": "other", "cluster_name": "staging"}
    seen = json.dumps({"zone": "Pacific/Marquesas", "machine": "pod", **cluster})
    machine.add_program("gorilla", f"#!/bin/sh\necho '{seen}'\n")
    machine.start_cron()

    ran = machine.run("--yes")

    assert ran.code == ExitCode.CONFLICT
    for text in ("the cluster staging", "zone is Pacific/Marquesas", "is called pod"):
        assert text in ran.err


def test_the_proof_shows_why_gorilla_fails_under_cron(machine):
    machine.write(NIGHTLY)
    machine.add_program("gorilla", "#!/nonexistent/python\n")
    machine.start_cron()

    ran = machine.run("--yes")

    assert re.search("gorilla exited with 12[67]: .*gorilla", ran.err)
    assert "proof" not in machine.lines


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_a_signal_removes_the_proofs_line_and_keeps_an_edit(machine, number, request):
    # A child would inherit an ignored signal, as under nohup.
    request.addfinalizer(partial(signal.signal, number, signal.signal(number, signal.SIG_DFL)))
    machine.write(NIGHTLY)
    with machine.start() as process:
        assert any("Waiting" in line for line in process.stderr)
        rival = machine.install()
        machine.write(machine.lines + "# edit\n")
        process.send_signal(number)
        err = process.stderr.read()

    assert "Another gorilla crontab install or uninstall is running" in rival.err
    assert process.returncode in {128 + number, -number}
    assert "Not finished: the proof by cron." in err
    assert machine.lines.splitlines()[1:] == ["# edit"]


def test_a_signal_while_the_crontab_is_written_takes_effect_afterwards(machine, starters):
    machine.write(NIGHTLY)
    (machine.home / "on-write").write_text("kill -TERM $PPID")

    with machine.start("--no-wait") as process:
        _, err = process.communicate()

    assert "To go back" in err
    assert "The crontab is installed. Not finished: registering the jobs." in err
    assert (machine.run("--no-wait").code, len(starters())) == (ExitCode.OK, 1)


def test_the_line_of_a_killed_proof_acts_once_and_the_next_run_removes_it(machine):
    machine.write(NIGHTLY)
    machine.add_program("gorilla", f"#!/bin/sh\necho >> {machine.home}/starts\n")
    with machine.start() as process:
        assert any("Waiting" in line for line in process.stderr)
        process.kill()
    job, leftover = machine.lines.splitlines()

    for _ in range(2):
        shell = ["/bin/sh", "-c", leftover.lstrip("* ")]
        ran = subprocess.run(shell, env={"PATH": machine.path}, capture_output=True, check=True)
        assert ran.stdout + ran.stderr == b""

    assert (machine.home / "starts").read_text() == "\n"
    assert (machine.run("--no-wait").code, machine.lines) == (ExitCode.OK, f"{job}\n")
