"""``gorilla cron`` finds its own line, or says where it looked."""

import os
import pwd
from pathlib import Path

import pytest

from gorilla.cli.crontab.reading import own_line
from gorilla.cli.crontab.reading.lines import Cron
from gorilla.cli.failures import CommandError

USER = pwd.getpwuid(os.getuid()).pw_name


class Machine:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        (directory / "cron.d").mkdir()
        self.install_crontab_program("echo 'no crontab for anna' >&2; exit 1")

    def install_crontab_program(self, script: str) -> None:
        self.write("crontab", f"#!/bin/sh\n{script}")
        (self.directory / "crontab").chmod(0o755)

    def write(self, name: str, *lines: str) -> None:
        (self.directory / name).write_text("".join(f"{line}\n" for line in lines))

    def set_user_crontab(self, *lines: str) -> None:
        self.write("user", *lines)
        self.install_crontab_program(f"cat '{self.directory}/user'")


@pytest.fixture
def machine(tmp_path, monkeypatch):
    monkeypatch.setattr(own_line, "_SYSTEM_CRONTAB", str(tmp_path / "system"))
    monkeypatch.setattr(own_line, "_SYSTEM_DIRECTORY", str(tmp_path / "cron.d"))
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.delenv("GORILLA_CRONTAB", raising=False)
    return Machine(tmp_path)


def find(command="work", cron=Cron.DEBIAN):
    return own_line.find_own_line("job", [command], cron)


def refusal(command="work", cron=Cron.DEBIAN):
    with pytest.raises(CommandError) as raised:
        find(command, cron)
    return str(raised.value)


@pytest.mark.parametrize(
    "command",
    [
        "gorilla cron job -c work",
        "nice /usr/bin/gorilla --context prod\tcron\t--max-runtime 1h 'job' -- work >> log 2>&1",
        "cd /srv && $G cron $NAME -c work%input",
    ],
)
def test_the_line_is_found_by_the_jobs_name_among_similar_lines(command, machine):
    machine.set_user_crontab(
        "G=/usr/bin/gorilla",
        "NAME=job",
        "#1 1 * * * gorilla cron job -c work",
        "2 2 * * * gorilla cron job/other --and job -c 'gorilla cron job'",
        "3 3 * * * gorilla run job -c work",
        "4 4 * * * gorilla cron job --schedule @daily -c work",
        f"5  5 * * mon {command}",
    )

    assert (find().place, find().line.schedule) == ("line 7 of crontab -l", "5 5 * * mon")


@pytest.mark.parametrize("file", ["system", "cron.d/shop"])
def test_a_system_crontab_counts_only_for_the_user_that_runs_the_line(file, machine):
    foreign = "1 1 * * * www-other gorilla cron job -c work"

    machine.write(file, foreign)
    assert f"line 1 of {machine.directory / file} doesn't count: it runs as www-other" in refusal()
    machine.write(file, foreign, f"2 2 * * * {USER} gorilla cron job -c work")
    assert find().line.schedule == "2 2 * * *"
    machine.write(file, foreign, f"3 3 * * * admin sudo -u {USER} gorilla cron job -c work")
    assert find().line.schedule == "3 3 * * *"


@pytest.mark.parametrize(
    ("file", "readers"),
    [
        ("shop_1-a", {Cron.DEBIAN, Cron.CRONIE}),
        ("shop.cron", {Cron.CRONIE}),
        ("shop~", set()),
        ("shop.rpmnew", set()),
        (".shop", set()),
    ],
)
@pytest.mark.parametrize("cron", [Cron.DEBIAN, Cron.CRONIE])
def test_files_that_the_daemon_ignores_do_not_count(file, readers, cron, machine):
    machine.write(f"cron.d/{file}", f"@daily {USER} gorilla cron job -c work")
    os.mkfifo(machine.directory / "cron.d" / "pipe")

    if cron in readers:
        assert find(cron=cron).line.schedule == "@daily"
    else:
        assert "cron ignores a file with such a name" in refusal(cron=cron)


def test_a_directory_that_cannot_be_listed_is_named_in_the_message(machine):
    def refuse(_path):
        raise PermissionError

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Path, "iterdir", refuse)  # file modes don't bind root

        assert f"{machine.directory}/cron.d can't be read" in refusal()


def test_a_named_file_replaces_the_search(machine, monkeypatch):
    machine.set_user_crontab("@hourly gorilla cron job -c work")
    monkeypatch.setenv("GORILLA_CRONTAB", str(machine.directory / "named"))

    assert "named can't be read: No such file" in refusal()
    machine.write("named", "@daily gorilla cron job -c 'date +%F'", "CRON_TZ=Asia/Tokyo")
    assert find(cron=Cron.SUPERCRONIC).line.variables == {"CRON_TZ": "Asia/Tokyo"}
    assert find(cron=Cron.BUSYBOX).line.variables == {}


@pytest.mark.parametrize(
    ("script", "cause"),
    [
        ("echo 'You (anna) are not allowed' >&2; exit 1", "failed: You (anna) are not allowed."),
        ("echo '@hourly gorilla cron job -c work'; kill $$", "failed: it gave no reason."),
        ("exec sleep 600", "did not end within"),
        ("exec sleep 600 >&- 2>&-", "did not end within"),
        ("yes | head -c 2000000", "has more than 10000 lines"),
        (r"printf 'a\0b'", "has NUL bytes"),
    ],
)
def test_a_failing_crontab_program_is_reported_and_hides_no_other_line(
    script, cause, machine, monkeypatch
):
    if "sleep" in script:
        monkeypatch.setattr(own_line, "LISTING_TIMEOUT_S", 0.05)
    machine.install_crontab_program(script)

    message = refusal()
    machine.write("system", f"@daily {USER} gorilla cron job -c work")

    assert message.startswith("No line with `gorilla cron job` was found in crontab -l, ")
    assert f"crontab -l {cause}" in message
    assert message.endswith("or give --schedule.")
    assert find().line.schedule == "@daily"


def test_lines_with_one_name_are_told_apart_by_their_commands(machine):
    machine.set_user_crontab(
        "0 3 * * 0 gorilla cron job -c full",
        "0 3 * * 1-6 gorilla cron job -- incremental",
        "0 3 * * 0 gorilla cron job -c full",
    )

    assert find("full").line.schedule == "0 3 * * 0"
    assert find("incremental").line.schedule == "0 3 * * 1-6"
    assert "none has exactly this command" in refusal("other")


@pytest.mark.parametrize(
    ("lines", "cause"),
    [
        (["@hourly gorilla cron job -c work"], "the same command"),
        (["CRON_TZ=Asia/Tokyo", "@daily gorilla cron job -c work"], "the same command"),
        (["0 0 * * * gorilla cron job -c other"], "the same schedule"),
        (["DB=b", "@daily gorilla cron job -c work"], "different variables"),
        (["@daily DB=b gorilla cron job -c work"], "different variables"),
    ],
)
def test_lines_with_one_name_are_refused_if_they_cannot_both_work(lines, cause, machine):
    machine.set_user_crontab("@daily gorilla cron job -c work", *lines)

    assert f"line 1 of crontab -l and line {len(lines) + 1} of crontab -l" in refusal()
    assert cause in refusal()


def test_another_users_line_with_the_same_name_and_schedule_is_refused(machine):
    machine.set_user_crontab("@daily gorilla cron job -c work")
    machine.write("cron.d/other", "0 0 * * * www-other gorilla cron job -c work")

    assert f"line 1 of {machine.directory}/cron.d/other have the same job name" in refusal()


def test_a_finder_reads_each_crontab_once_for_all_its_jobs(machine, monkeypatch):
    machine.write("user", *(f"{n} 3 * * * gorilla cron job{n} -c 'cd $HOME'" for n in range(9)))
    machine.install_crontab_program(f"cd '{machine.directory}'; echo read >> reads; cat user")
    machine.write("named", "@daily gorilla cron job1 -c work")
    finder = own_line.OwnLineFinder(Cron.DEBIAN)

    schedules = [finder.find(f"job{n}", ["cd $HOME"]).line.schedule for n in range(9)]
    with pytest.raises(CommandError, match="No line with `gorilla cron job9`"):
        finder.find("job9", ["work"])
    monkeypatch.setenv("GORILLA_CRONTAB", str(machine.directory / "named"))

    assert schedules == [f"{n} 3 * * *" for n in range(9)]
    assert (machine.directory / "reads").read_text() == "read\n"
    assert finder.find("job1", ["work"]).line.schedule == "@daily"
