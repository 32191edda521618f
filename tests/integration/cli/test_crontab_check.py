"""``gorilla crontab check`` on the real API, with the environment that cron would give."""

import asyncio
import json
import os
import pwd

import pytest

from gorilla.cli.crontab import own_line
from gorilla.cli.failures import ExitCode
from gorilla.domain.access import Right
from tests.support.api.access import grant, guarded_api
from tests.support.api.served import served_api
from tests.support.cli.invoking import DEAD, gorilla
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
        return gorilla(*words, text=text, HOME=str(self.home), **environment)


@pytest.fixture
def served():
    with served_api(has_access_routes=True) as made:
        yield made


@pytest.fixture
def machine(served, tmp_path):
    return Machine(tmp_path, served.url)


def test_correct_lines_pass_and_nothing_is_run_or_recorded(machine, shell):
    ran = machine.check(
        "0 3 * * * gorilla cron cron/a -c 'cd bin && A=1 nice -n 5 ./job | job > out' >> log 2>&1\n"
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
        ("@daily job && gorilla cron a -c job", "`job` runs before gorilla"),
        ("0 3 * * * gorilla run a --schedule '0 3 * * 0' job", "differs from the line's"),
        (f"0 3 * * * gorilla run a --schedule '0 3 * * *' --time-zone {OTHER_ZONE} job", "zone"),
        (f"TZ={OTHER_ZONE}\n@daily gorilla run a --schedule @daily job", f"in {OTHER_ZONE}"),
        ("0 25 * * * gorilla cron a -c job", "the hour '25'"),
        ("@reboot gorilla cron a -c job", "time fields"),
        ("PATH=$HOME/bin\n@daily gorilla cron a -c true", "gorilla is not in cron's PATH"),
        ("@daily /no/gorilla cron a -c job", "/no/gorilla does not exist"),
        ("@daily gorilla cron a -c 'job; nice -n 1 pg_dump'", "pg_dump is not in cron's PATH"),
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

    [found] = json.loads(ran.out)["findings"]
    assert ran.code == ExitCode.CONFLICT
    assert (found["line"], found["grade"]) == (2 + lines.count("\n"), "problem")
    assert problem in found["text"]
    assert len(shell.json("job", "list")) == lines.count("gorilla cron a -c job\n")


def test_an_installed_line_must_be_found_as_gorilla_cron_searches_for_it(machine, monkeypatch):
    folder, user = machine.home / "cron.d", pwd.getpwuid(os.geteuid()).pw_name
    folder.mkdir()
    monkeypatch.setattr(own_line, "_SYSTEM_DIRECTORY", str(folder))

    def install_and_check(name, schedule):
        variables = f"HOME={machine.home}\nPATH={machine.home}/bin"
        (folder / name).write_text(f"{variables}\n{schedule} {user} gorilla cron a -c job\n")
        return gorilla("crontab", "check", str(folder / name), "--cron", "debian")

    assert "cron ignores a file with such a name" in install_and_check("a.cron", "@daily").out
    assert install_and_check("a", "@daily").code == ExitCode.OK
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
        lines = "@daily gorilla cron cron/a -c job\n@daily gorilla cron cron/b --and db -c job"

        ran = await asyncio.to_thread(machine.check, lines, "--register")

    assert ran.out == "line 3: problem: in cron's environment, 'cron' lacks the right lock for db\n"
    assert "Registered 1 new schedule." in ran.err


def test_the_clusters_schedules_and_jobs_are_compared_with_the_crontab(machine, shell):
    before = "0 3 * * 1-5 gorilla cron cron/a -c job\n@daily gorilla cron cron/b -c job"
    assert machine.check(before, "--register").code == 0
    assert [job["state"] for job in shell.json("job", "list")] == ["pending", "pending"]

    respelled = machine.check("0 03 * * mon-thu,fri gorilla cron cron/a -c job", "--register")
    moved = machine.check("0 4 * * 1-5 gorilla cron cron/a -c job", "--register")

    assert respelled.out == "note: the cluster has the job cron/b, which this crontab lacks\n"
    assert (respelled.code, moved.code) == (0, ExitCode.CONFLICT)
    assert "gorilla job retire cron/a --schedule '0 3 * * 1-5'" in moved.out
    assert len(shell.json("job", "show", "cron/a")["schedules"]) == 1
