"""``gorilla crontab check`` on the real API, with the environment that cron would give."""

import asyncio
import cProfile
import json
import os
import pwd
from contextlib import ExitStack

import pytest

from gorilla.cli.crontab.checking import files as file_check, notifiers as notifier_check
from gorilla.cli.crontab.checking.report import Place, check_crontab, register_jobs
from gorilla.cli.crontab.findings import FindingKind
from gorilla.cli.crontab.reading import own_line, surroundings
from gorilla.cli.crontab.reading.daemon import Daemon
from gorilla.cli.crontab.reading.lines import Cron, parse_crontab
from gorilla.cli.failures import ExitCode
from gorilla.client import Client
from gorilla.domain.access import Right
from tests.support.api.access import grant, guarded_api
from tests.support.api.served import served_api
from tests.support.cli.invoking import DEAD, gorilla, process
from tests.support.environment import read_machine_clock

OTHER_ZONE = "Pacific/Marquesas" if read_machine_clock().utcoffset().days >= 0 else "Asia/Kathmandu"
"""A zone on the other side of UTC than this machine's."""


class Machine:
    """A machine whose user has a context, and whose crontab can find ``gorilla`` and ``job``."""

    def __init__(self, home, url):
        self.home = home
        self.connect(url)
        (home / "bin").mkdir()
        for name, mode in (("gorilla", 0o755), ("job", 0o755), ("nice", 0o755), ("plain", 0o644)):
            (home / "bin" / name).touch(mode)
        (home / "bin" / "is-primary").touch(0o755)
        (home / "bin" / "crontab").touch(0o755)  # hides the checker of this machine's own cron
        (home / "url").write_text(f"{DEAD}/hook\n")

    def connect(self, url, token=""):
        config = self.home / ".config" / "gorilla" / "config.toml"
        config.parent.mkdir(parents=True, exist_ok=True)
        secret = f'token = "{token}"' if token else ""
        config.write_text(f'current = "a"\n[contexts.a]\nendpoints = ["{url}"]\n{secret}\n')
        config.chmod(0o600)

    def check(self, lines, *options, cron="debian", **environment):
        """Check a crontab whose first line sets ``PATH``."""
        text = f"PATH={self.home}/bin\n{lines}\n"
        words = ("crontab", "check", "-", "--cron", cron, *options)
        path = str(self.home / "bin")
        return gorilla(*words, text=text, HOME=str(self.home), PATH=path, **environment)


@pytest.fixture
def served():
    with served_api(has_access_routes=True) as made:
        yield made


@pytest.fixture(autouse=True)
def own_system_files(tmp_path, monkeypatch):
    monkeypatch.setattr(notifier_check, "_MAILER", str(tmp_path / "sendmail"))
    for module in (surroundings, file_check):
        monkeypatch.setattr(module, "PAM_ENVIRONMENT_FILE", str(tmp_path / "environment"))


@pytest.fixture
def machine(served, tmp_path):
    return Machine(tmp_path, served.url)


def test_correct_lines_pass_and_nothing_is_run_or_recorded(machine, shell):
    ran = machine.check(
        "# gorilla: accept\n"
        "0 3 * * * gorilla cron cron/a -c 'cd bin && A=1 nice -n 5 ./job | job > out' >> log 2>&1\n"
        "# gorilla: accept\n"
        "0 4 * * * gorilla cron cron/a -c 'export PATH=/bin:$PATH; [ -x /no ] && /no; sh'\n"
        "0 0 * * 7 cd ~/bin && gorilla run cron/b --schedule @weekly -- ./job\n"
        "@reboot gorilla run cron/c --once-for $(job) job\n"
        "@daily gorilla cron cron/d -c 'job $(job)'\" \\$(job)\"\n"
        "@daily job # gorilla: local"
    )

    assert (ran.code, ran.out, ran.sentence) == (0, "", "Found no problem in 5 jobs.")
    assert shell.json("job", "list") == []


@pytest.mark.parametrize(
    ("lines", "problem"),
    [
        ("@daily gorilla cron a -c job | job", "Write: @daily gorilla cron a -c 'job | job'"),
        ("@daily gorilla run a -- job > out", "`> out` is outside the quotes"),
        ("@daily job; gorilla cron a -c job", "`job` runs before gorilla"),
        ("@daily if job; then job 2; fi; gorilla cron a -c job", "`job` runs before gorilla"),
        ("@daily job > out && gorilla cron a -c job", "`job` runs before gorilla"),
        ("@daily gorilla cron a --log bin -c job", "bin can't be written: it is a directory"),
        ("@daily gorilla cron a -c 'job &&'", "after -c has no command after &&"),
        ("@daily gorilla cron a -c 'if job; then job'", "after -c has an if without fi"),
        ("@daily job | gorilla cron a -c job", "`job` runs before gorilla"),
        ("@daily gorilla cron a -c 'cd /none && job > out'", "no directory /none"),
        ("@daily cd /none || exit; gorilla cron a -c job", "no directory /none"),
        ("@daily gorilla cron a -c 'job | job >> /none/log'", "/none/log can't be written"),
        ("@daily gorilla cron a --log /none/log -c job", "/none/log can't be written"),
        ("@daily gorilla cron a -c job >> /none/$$.log", "there is no directory /none"),
        ("0 3 ? * * gorilla cron a -c job", "for debian cron, the day '?'"),
        ("@daily -n gorilla cron a -c job", "only cronie reads -n"),
        ("0 3 * * * gorilla run a --schedule '0 3 * * 0' job", "differs from the line's"),
        (f"0 3 * * * gorilla run a --schedule '0 3 * * *' --time-zone {OTHER_ZONE} job", "zone"),
        (f"TZ={OTHER_ZONE}\n@daily gorilla run a --schedule @daily job", f"in {OTHER_ZONE}"),
        ("0 25 * * * gorilla cron a -c job", "the hour '25'"),
        ("@reboot gorilla cron a -c job", "time fields"),
        ("PATH=$HOME/bin\n@daily gorilla cron a -c true", "gorilla is not in cron's PATH"),
        ("@daily /no/gorilla cron a -c job", "/no/gorilla does not exist"),
        ("@daily gorilla cron a -c 'job; nice -n 1 pg_dump'", "pg_dump is not in cron's PATH"),
        ("@daily gorilla cron a -- /bin/bash -o pipefail -c 'dump | job'", "dump is not in cron's"),
        ("@daily gorilla cron a -- plain", "plain is not executable"),
        ("@daily gorilla cron a -c 'job \"a'", 'after -c has an unclosed "'),
        ("@daily gorilla cron a -c 'job +%F'", "ends the command at %"),
        ("@daily gorilla cron a --max-runtme 1h -c job", "--max-runtme"),
        ("@daily gorilla cron a", "COMMAND"),
        ("@daily gorilla --context b cron a -c job", "no context b"),
        ("@daily gorilla cron a -c job\n0 0 * * * gorilla cron a -c 'job 2'", "name and schedule"),
        ("@daily gorilla cron a -c job\n@hourly gorilla cron a -c job", "name and command"),
        ("@daily gorilla cron a -c job\nB=1\n@daily gorilla cron a -c job", "name and schedule"),
        ("GORILLA_CRONTAB=/nonexistent\n@daily gorilla cron a -c true", "/nonexistent can't be"),
        ("PYTHONHOME=/srv/py27\n@daily gorilla cron a -c true", "PYTHONHOME"),
        (f"@daily gorilla cron a -c 'job {'x' * 990}'", "cron accepts 998"),
        ("0 3 * * gorilla", "neither a job"),
    ],
    ids=lambda value: value[:40],
)
def test_a_problem_is_reported_with_its_line_and_its_job_is_not_registered(
    machine, shell, lines, problem
):
    ran = machine.check(lines, "--register", "-o", "json")

    [found] = [one for one in json.loads(ran.out)["findings"] if one["kind"] != "doubt"]
    assert ran.code == ExitCode.CONFLICT
    assert (found["line"], found["grade"]) == (2 + lines.count("\n"), "problem")
    assert problem in found["text"]
    assert len(shell.json("job", "list")) == lines.count("gorilla cron a -c job\n")


def test_the_time_zone_of_the_users_shell_is_not_crons(machine):
    (machine.home / "crontab").write_text(
        f"PATH={machine.home}/bin\n@daily gorilla cron a -c job\n"
    )
    words = ("crontab", "check", str(machine.home / "crontab"), "--cron", "debian")

    ran = process(*words, HOME=str(machine.home), PATH=str(machine.home / "bin"), TZ=OTHER_ZONE)

    assert (ran.code, ran.out) == (ExitCode.OK, "")


def test_an_installed_line_must_be_found_as_gorilla_cron_searches_for_it(machine, monkeypatch):
    folder, user = machine.home / "cron.d", pwd.getpwuid(os.geteuid()).pw_name
    folder.mkdir()
    monkeypatch.setattr(own_line, "_SYSTEM_DIRECTORY", str(folder))

    def install_and_check(name, schedule):
        variables = f"HOME={machine.home}\nPATH={machine.home}/bin"
        (folder / name).write_text(f"{variables}\n{schedule} {user} gorilla cron a -c job\n")
        (folder / name).chmod(0o644)
        words = ("crontab", "check", str(folder / name), "--cron", "debian")
        return gorilla(*words, PATH=str(machine.home / "bin"))

    assert "cron ignores a file with such a name" in install_and_check("a.cron", "@daily").out
    only_findings = [] if user == "root" else [True]
    found = install_and_check("a", "@daily").out.splitlines()
    assert ["root does not own it" in line for line in found] == only_findings
    assert f"schedule from line 3 of {folder}/a," in install_and_check("a.cron", "@hourly").out
    assert "have the same job name" in install_and_check("b", "@hourly").out


def test_a_file_that_cron_would_misread_is_a_problem(machine):
    ran = machine.check("@daily gorilla cron a -c job\r")

    assert ran.code == ExitCode.CONFLICT
    assert "CRLF" in ran.out


@pytest.mark.parametrize(
    ("line", "code", "text"),
    [
        (". ./env && gorilla cron a -c job", ExitCode.UNKNOWN, "unchecked: what follows `.`"),
        ("gorilla cron a-$(job) -c job", ExitCode.UNKNOWN, "unchecked: a-$(job)"),
        ("job gorilla cron a -c other", ExitCode.UNKNOWN, "unchecked: the environment that job"),
        ("job -lc 'gorilla cron a -c other'", ExitCode.UNKNOWN, "unchecked: the environment"),
        ("$(job gorilla) cron a -c job", ExitCode.UNKNOWN, "unchecked: it seems"),
        ("gorilla cron a -c '$(job) x'", ExitCode.OK, "note: the command $(job) was not looked up"),
        ("gorilla cron a -c \"job '$(job)'\"", ExitCode.OK, "note: a command substitution"),
        ("gorilla run a -- job `job`", ExitCode.OK, "note: a command substitution"),
        ("PYTHONPATH=/srv gorilla cron a -c job", ExitCode.OK, "note: PYTHONPATH"),
        ("job", ExitCode.NOT_FOUND, "note: it runs on every machine"),
    ],
)
def test_what_could_not_be_checked_is_said(machine, line, code, text):
    ran = machine.check(f"@daily {line}")

    assert ran.code == code
    assert ran.out.startswith(f"line 2: {text}")


def test_only_the_context_and_the_crontabs_variables_reach_the_cluster(machine, served):
    machine.connect(DEAD)
    lines = "@daily gorilla cron a -c job\n@daily gorilla cron b -c job"
    connected, quick = f"GORILLA_ENDPOINTS={served.url}\n{lines}", ("--deadline", "0.2")

    ran = machine.check(lines, *quick, GORILLA_ENDPOINTS=served.url)

    assert ran.code == ExitCode.CONFLICT
    assert "Cron has none of your variables" in ran.out
    assert "line 3: problem: it can't use the cluster either" in ran.out
    assert machine.check(connected).code == 0
    assert machine.check(connected, *quick, cron="busybox").code == ExitCode.CONFLICT
    assert machine.check(lines, "--endpoint", served.url).code == ExitCode.USAGE


def test_a_line_of_another_user_is_not_checked_with_our_files(machine):
    own, nobody = pwd.getpwuid(os.geteuid()).pw_name, pwd.getpwnam("nobody")
    machine.home.chmod(0o700)
    lines = [f"@daily {user} gorilla cron {user} -c job" for user in (own, "nobody", "no-such")]

    ran = machine.check("\n".join([f"HOME={machine.home}", *lines]), "--system")

    grade = "problem: gorilla is not in cron's PATH" if own == "root" else "unchecked"
    assert "line 3" not in ran.out
    assert f"line 4: {grade}" in ran.out
    assert "line 5: problem: this machine has no user no-such" in ran.out
    assert os.geteuid() != nobody.pw_uid


async def test_each_lock_needs_the_right_lock_and_registering_needs_no_more(tmp_path):
    async with guarded_api() as api:
        await api.allow("cron", grant(Right.LOCK, prefixes=("cron/",)))
        machine = Machine(tmp_path, api.api.base_url)
        machine.connect(api.api.base_url, api.tokens["cron"])
        lines = (
            "@daily gorilla cron cron/a -c job\n"
            "@daily gorilla cron cron/b --and db -c job\n"
            "* * * * * gorilla job notify --prefix cron/ -c job\n"
            "* * * * * gorilla job notify -c job\n"
            "@daily gorilla cron db/c -c job"
        )

        ran = await asyncio.to_thread(machine.check, lines, "--register")

    assert ran.out.splitlines() == [
        f"line {number}: problem: in cron's environment, 'cron' lacks the right lock for {lock}"
        for number, lock in ((3, "db"), (5, ".notify/"), (6, "db/c"))
    ]
    assert "Registered 1 new schedule." in ran.err


def test_the_clusters_schedules_and_jobs_are_compared_with_the_crontab(machine, shell):
    before = "0 3 * * 1-5 gorilla cron cron/a -c job\n@daily gorilla cron cron/b -c job"
    assert machine.check(before, "--register").code == 0
    assert [job["state"] for job in shell.json("job", "list")] == ["pending", "pending"]

    respelled = machine.check("0 03 * * mon-thu,fri gorilla cron cron/a -c job", "--register")
    moved = machine.check("0 4 * * 1-5 gorilla cron cron/a -c job", "--register")

    assert respelled.out == (
        "note: the cluster has the job cron/b, which this crontab lacks. If this machine no longer "
        "starts it: gorilla job leave cron/b\n"
    )
    assert (respelled.code, moved.code) == (0, ExitCode.CONFLICT)
    assert "gorilla job leave cron/a --schedule '0 3 * * 1-5'" in moved.out
    assert len(shell.json("job", "show", "cron/a")["schedules"]) == 1


def test_another_machines_schedule_is_not_for_this_machine_to_leave(machine):
    machine.check("GORILLA_MACHINE=web-2\n@daily gorilla cron a -c job", "--register")

    ran = machine.check("@hourly gorilla cron a -c job")

    assert ran.code == ExitCode.CONFLICT
    assert "gorilla job dismiss web-2 a --reason" in ran.out
    assert "job leave" not in ran.out


@pytest.mark.parametrize(
    ("cron", "lines"),
    [
        ("debian", "@daily if job | job; then gorilla cron a -c job; fi"),
        ("debian", "@daily job && gorilla cron a -c job # gorilla: accept"),
        ("debian", "@daily job || exit 0; gorilla cron a -c job"),
        ("debian", "@daily is-primary && gorilla cron a -c job"),
        ("debian", "SHELL=/bin/bash\n@daily gorilla cron a -c '[[ -d a && -d b ]] && a=(x y) job'"),
        ("debian", "@daily gorilla cron a -c 'job && cd /none && job > /none/log'"),
        ("debian", "@daily gorilla cron a -c 'cd /none || cd bin'"),
        ("debian", "@daily gorilla cron a -c 'job > /var/$$/log 2> /dev/null'"),
        ("debian", "SHELL=/bin/bash\n@daily gorilla cron a -c 'declare A; typeset B; job'"),
        ("cronie", "@daily -n gorilla cron a -c job"),
    ],
)
def test_a_guard_a_directory_that_may_appear_and_a_daemons_own_forms_pass(machine, cron, lines):
    ran = machine.check(lines, cron=cron)

    assert ran.code == ExitCode.OK
    assert [line for line in ran.out.splitlines() if ": doubt: " not in line] == []


@pytest.mark.parametrize("guard", ["job &&", "job | job ||"])
def test_a_command_that_decides_before_gorilla_is_taken_for_a_guard(machine, guard):
    ran = machine.check(f"@daily {guard} gorilla cron a -c job")

    assert ran.code == ExitCode.OK
    assert "is taken for a guard, and runs on every machine" in ran.out


@pytest.mark.parametrize(("shell", "code"), [("dash", ExitCode.CONFLICT), ("bash", ExitCode.OK)])
def test_the_syntax_of_bash_is_a_problem_only_if_the_shell_is_dash(machine, shell, code):
    (machine.home / "sh").symlink_to(shell)
    refused = {
        "source": "source env && job",
        "==": "[ a == a ] && job",
        "|&": "job |& job",
        "<(": "job <(job)",
        "<<<": "job <<< a",
        ">&": "job >& /dev/null",
        "time": "time job",
    }
    works = [*refused.values(), 'job == "<(" >&2 2>&- && (job) | { job; } && >out']
    lines = [f"@daily gorilla cron a{at} -c '{work}'" for at, work in enumerate(works)]

    ran = machine.check("\n".join([f"SHELL={machine.home}/sh", *lines]))

    named = [line.split("`")[1] for line in ran.out.splitlines() if ": problem: " in line]
    assert (ran.code, named) == (code, list(refused) if shell == "dash" else [])


def test_a_path_or_settings_that_cron_may_have_from_elsewhere_are_named(machine, monkeypatch):
    monkeypatch.delenv("TZ")  # otherwise the zone of busybox would be in doubt too
    line = "PATH=/usr/bin:/bin\n@daily ~/bin/gorilla cron a -c job"
    assert machine.check(line).code == ExitCode.CONFLICT

    under_busybox = machine.check(line, cron="busybox")
    (machine.home / "environment").write_text(f'PATH="{machine.home}/bin"\nGORILLA_CONTEXT=b\n')
    with_pam = machine.check(line)

    assert (under_busybox.code, with_pam.code) == (ExitCode.UNKNOWN, ExitCode.UNKNOWN)
    assert "the PATH with which busybox's crond was started" in under_busybox.out
    assert f"finds it with the PATH of {machine.home}/environment" in with_pam.out
    assert "sets GORILLA_CONTEXT, which cron may pass on" in with_pam.out


NOTIFY = "* * * * * gorilla job notify --prefix cron/"


@pytest.mark.parametrize(
    ("lines", "finding"),
    [
        (f"PATH=/none\n{NOTIFY} --webhook-file url", "problem: gorilla is not in cron's PATH"),
        (f"{NOTIFY} --webhook-file none", "problem: none can't be read"),
        (f"{NOTIFY} --webhook hooks.example/t0ken", "problem: The webhook must be"),
        (f"{NOTIFY} -c job --heartbeat-file none", "problem: none can't be read"),
        (f"{NOTIFY} -c job --heartbeat monitor.example/t0ken", "problem: The heartbeat must be"),
        (f"{NOTIFY} -c job --page-url locks", "problem: --page-url must be"),
        (f"{NOTIFY} --prefx cron/", "--prefx"),
        (f"{NOTIFY} -c mail ops", "takes no arguments"),
        (f"{NOTIFY} -c 'mailer ops'", "problem: mailer is not in cron's PATH"),
        (f"{NOTIFY} -c job --every 30s", "problem: with --every"),
        (f"{NOTIFY} -c job --test", "problem: with --test"),
        ("@reboot gorilla job notify -c job", "problem: the notifier looks only once"),
        (f"{NOTIFY}x/ -c job", "problem: its --prefix cron/x/ covers no job"),
        (f'MAILTO=""\n{NOTIFY}', "but MAILTO is empty"),
        (NOTIFY, "but this machine has no"),
        (f"{NOTIFY} >/dev/null 2>&1", "problem: the notifier's output is discarded"),
        (f"{NOTIFY} 2>/dev/null >&2", "problem: the notifier's output is discarded"),
        (f"{NOTIFY} >> log", "note: the notifier's messages only go to log"),
        ("* * * * * gorilla cron cron/n -c 'gorilla job notify'", "problem: under gorilla cron"),
        ("* * * * * gorilla run n -- gorilla job notify", "problem: under gorilla run"),
        (f"{NOTIFY} --webhook $URL", "unchecked: $URL is only known"),
        ("* * * * * job -c 'gorilla job notify'", "unchecked: it seems"),
    ],
)
def test_a_notifier_that_may_tell_nobody_is_reported(machine, lines, finding):
    ran = machine.check(f"@daily gorilla cron cron/a -c job\n{lines}")

    [found] = ran.out.splitlines()
    assert found.startswith(f"line {3 + lines.count(chr(10))}: ")
    assert finding in found
    assert "t0ken" not in found


def test_working_notifiers_pass_and_send_nothing(machine, shell):
    (machine.home / "sendmail").touch(0o755)
    (machine.home / "bin" / "job").write_text(f"#!/bin/sh\n: > {machine.home}/sent\n")

    ran = machine.check(
        f"{NOTIFY} 2>/dev/null\n"
        f"G={machine.home}/bin/gorilla\n"
        'MAILTO=""\n'
        "* * * * * $G job notify --webhook-file url --heartbeat-file url > /dev/null\n"
        "@reboot gorilla job notify --every 30s -c 'job \"$GORILLA_SUBJECT\"'"
    )

    assert (ran.code, ran.out, ran.sentence) == (0, "", "Found no problem in 3 notifiers.")
    assert not (machine.home / "sent").exists()
    assert shell.json("lock", "list") == []


def test_a_notifier_may_watch_the_jobs_of_another_crontab(machine):
    machine.check("@daily gorilla cron db/a -c job", "--register")

    ran = machine.check(
        "@daily gorilla cron a -c job\n@hourly gorilla job notify --prefix db/ -c job"
    )

    assert (ran.code, ran.out) == (
        0,
        "line 3: note: its --prefix db/ covers no job of this crontab\n",
    )


def test_cronies_option_for_less_mail_mutes_a_notifier(machine):
    assert "remove -n" in machine.check("@hourly -n gorilla job notify", cron="cronie").out


def test_a_doubt_keeps_the_exit_code_and_its_better_line_passes(machine):
    doubtful = machine.check("@daily gorilla cron a -c 'if job; then job 2; fi'")

    better = machine.check(doubtful.out.partition("Write: ")[2])

    assert doubtful.out.startswith("line 2: doubt: its guard may differ")
    assert (doubtful.code, doubtful.sentence) == (0, "Checked 1 job, and found 1 doubtful line.")
    assert (better.code, better.out, better.sentence) == (0, "", "Found no problem in 1 job.")


def test_a_new_name_that_differs_only_in_its_digest_is_a_doubt_with_both_names(machine):
    old, new = (f"@daily gorilla cron cron/job-{one} -c 'job 2'" for one in ("aaaaaa", "bbbbbb"))
    machine.check(old, "--register")

    edited = machine.check(new)
    [*_, found] = json.loads(machine.check(new, "-o", "json").out)["findings"]

    assert (edited.code, edited.sentence) == (0, "Checked 1 job, and found 1 doubtful line.")
    assert (
        "line 2: doubt: cron/job-bbbbbb is new, and the cluster has cron/job-aaaaaa" in edited.out
    )
    assert edited.out.endswith(f"Write: {old}\n")
    assert (found["grade"], found["kind"]) == ("note", "doubt")
    for settled in (f"{old}\n{new}", f"# gorilla: accept\n{new}", new.replace("/job", "/other")):
        assert "doubt" not in machine.check(settled).out


def test_registering_names_each_machine_its_user_and_the_description(machine, shell):
    line = "@daily gorilla cron a --description 'The shop' -c job"

    said = [machine.check(f"GORILLA_MACHINE=web-{n}\n{line}", "--register").err for n in (1, 2)]

    job, user = shell.json("job", "show", "a"), pwd.getpwuid(os.geteuid()).pw_name
    assert [text.splitlines()[0][:12] for text in said] == ["Registered 1", "Registered 0"]
    assert job["description"] == "The shop"
    assert job["schedules"][0]["machines"] == [
        {"name": name, "state": "registered", "users": [user], "crontab": True}
        for name in ("web-1", "web-2")
    ]


def test_another_user_of_this_machine_with_the_same_job_is_named(machine, served, monkeypatch):
    with monkeypatch.context() as patch, Client(served.url) as client:
        patch.setenv("GORILLA_MACHINE", "web-1")
        patch.setattr(os, "geteuid", lambda: pwd.getpwnam("daemon").pw_uid)
        client.jobs.register("a", "@daily", owner="x")

    here, there = (
        machine.check(f"GORILLA_MACHINE={name}\n@daily gorilla cron a -c job")
        for name in ("web-1", "web-2")
    )

    assert "line 3: note: on this machine, a is also started by daemon" in here.out
    assert (here.code, there.out) == (0, "")


def test_a_crontab_can_be_checked_and_registered_before_it_is_installed(
    machine, monkeypatch, capsys
):
    machine.check("@hourly gorilla cron cron/a -c job", "--register")
    monkeypatch.setenv("HOME", str(machine.home))
    monkeypatch.setenv("PATH", str(machine.home / "bin"))
    monkeypatch.setattr(own_line, "_SYSTEM_DIRECTORY", str(machine.home / "cron.d"))
    (machine.home / "cron.d").mkdir()
    text = f"PATH={machine.home}/bin\n@daily gorilla cron cron/a --and 'b, c' -c job\n"

    def check(place):
        return check_crontab(
            parse_crontab(text.encode()), Daemon(Cron.DEBIAN), prefix="cron/", place=place
        )

    with check(Place.INSTALLED) as report:
        assert any("would run nothing" in one.text for one in report.findings)
    with check(Place.NEXT_USER_CRONTAB) as report:
        [problem] = [one for one in report.findings if one.grade != "note"]
        assert problem.kind is FindingKind.OTHER_SCHEDULE
        assert any("b, c" in one.text for one in report.findings)
        assert register_jobs(report) == (0, [])
        assert register_jobs(report, despite_findings=True) == (1, [])
    assert capsys.readouterr() == ("", "")


def test_registering_stops_when_the_cluster_is_gone(machine, monkeypatch):
    monkeypatch.setenv("HOME", str(machine.home))
    monkeypatch.setenv("PATH", str(machine.home / "bin"))
    lines = "@daily gorilla cron a -c job\n@daily gorilla cron b -c job"
    parsed = parse_crontab(f"PATH={machine.home}/bin\n{lines}\n".encode())

    with (
        check_crontab(parsed, Daemon(Cron.DEBIAN), prefix="", place=Place.DRAFT) as report,
        Client(DEAD, deadline_s=0.1) as client,
    ):
        gone = [report.connections[0]._replace(client=client)]
        new_schedules, (first, second) = register_jobs(report._replace(connections=gone))

    assert (new_schedules, first.line, second.line) == (0, 2, 3)
    assert second.text == "it was not registered either; see line 2"


def test_the_work_grows_linearly_and_requests_and_open_files_do_not_grow(machine):
    file = machine.home / "crontab"

    def measure(count):
        lines = (
            f"{n} 3 * * * gorilla cron {'cron' if n % 2 else 'db'}/{n} -c 'cd $HOME && job {n}'\n"
            for n in range(count)
        )
        file.write_text(f"PATH={machine.home}/bin\nGORILLA_CRONTAB={file}\n{''.join(lines)}")
        parsed, profile = parse_crontab(file.read_bytes()), cProfile.Profile()
        with ExitStack() as stack:
            with profile:
                report = stack.enter_context(
                    check_crontab(parsed, Daemon(Cron.DEBIAN), prefix="cron/", place=Place.DRAFT)
                )
            assert (len(report.jobs), len(report.connections)) == (count, 1)
            assert {one.grade for one in report.findings} <= {"note"}
        counts = [(getattr(one.code, "co_name", ""), one.callcount) for one in profile.getstats()]
        return sum(n for _, n in counts), sum(n for name, n in counts if name == "_send_call")

    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("HOME", str(machine.home))
        patch.setenv("PATH", str(machine.home / "bin"))
        _, (few, few_requests), (more, _), (most, most_requests) = map(measure, (4, 4, 24, 44))

    assert most - more < 1.1 * (more - few)
    assert most_requests == few_requests > 0
