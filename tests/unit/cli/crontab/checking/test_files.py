"""A crontab that the daemon would refuse, ignore or misread has a problem."""

import os
import shutil
from pathlib import Path

import pytest

from gorilla.cli.crontab.checking import files as file_check
from gorilla.cli.crontab.checking.daemon_checker import ask_daemon_checker
from gorilla.cli.crontab.checking.files import check_syntax, check_system_file, describe_limits
from gorilla.cli.crontab.reading import own_line
from gorilla.cli.crontab.reading.daemon import Daemon
from gorilla.cli.crontab.reading.lines import Cron, parse_crontab
from tests.support.machine.cron_daemon import compile_cronie_checker

DEBIAN, CRONIE, BUSYBOX, SUPERCRONIC = Cron

DEBIAN_HELP = b"\t-n\t(dry run: checks the syntax, then bails out)\n"
CRONIE_HELP = b" -n <host>  set host in cluster\n -T <file>  test a crontab file syntax\n"


@pytest.fixture(autouse=True)
def programs(tmp_path, monkeypatch):
    """A directory whose programs hide the checkers of this machine's own daemons."""
    for name in ("crontab", "supercronic"):
        (tmp_path / name).touch(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    return tmp_path


def imitate_program(path, model, help_text):
    """Make a compiled program that behaves like ``model``, and contains another program's help."""
    path.write_bytes(Path(shutil.which(model)).read_bytes() + help_text)


def check(text, cron=DEBIAN, *, has_user_column=False):
    return check_syntax(parse_crontab(text.encode(), has_user_column=has_user_column), cron)


@pytest.mark.parametrize(
    ("line", "accepting"),
    [
        ("*/5 0-23/2 1,15 JAN-mar mon-fri x", {DEBIAN, CRONIE, BUSYBOX, SUPERCRONIC}),
        ("0 0 31 2 * x", {DEBIAN, CRONIE, BUSYBOX, SUPERCRONIC}),
        ("0 3 * * 7 x", {DEBIAN, CRONIE, SUPERCRONIC}),
        ("0 3 * * mon-sun x", {CRONIE, BUSYBOX, SUPERCRONIC}),
        ("0 22-3 * * * x", {BUSYBOX, SUPERCRONIC}),
        ("0~30 3 * * * x", {CRONIE, SUPERCRONIC}),
        ("@reboot x", {DEBIAN, CRONIE, BUSYBOX}),
        ("-0 3 * * * x", {CRONIE}),
        ("0 3 * * * -n x", {CRONIE}),
        ("0 3 ? * * x", {SUPERCRONIC}),
        ("0 3 L * * x", {SUPERCRONIC}),
        ("0 3 * * 5#2 x", {SUPERCRONIC}),
        ("5/15 * * * * x", {SUPERCRONIC}),
        ("0 3 * * monday x", {SUPERCRONIC}),
        ("* * * * * * x", {SUPERCRONIC}),
        ("0 24 * * * x", set()),
        ("@DAILY x", set()),
        ("MAILTO=", {CRONIE, BUSYBOX, SUPERCRONIC}),
        ('A="b" c', {CRONIE, BUSYBOX, SUPERCRONIC}),
        ("A = b'c", {DEBIAN, CRONIE, BUSYBOX, SUPERCRONIC}),
    ],
)
def test_every_line_is_judged_by_the_dialect_of_the_daemon(line, accepting):
    numbers = {cron: [one.line for one in check(f"# a\n{line}\n", cron)] for cron in Cron}

    assert numbers == {cron: [] if cron in accepting else [2] for cron in Cron}


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("0\xa03\xa0*\xa0*\xa0* date", "a no-break space"),
        ("\xa0", "a no-break space"),
        ("\ufeff0 3 * * * date", "a byte-order mark"),
        ("\u200b0 3 * * * date", "U+200B"),
        ("0 3 * * date", "five time fields"),
        ("export A=1", "cron knows no export"),
        ("  | gzip", "can't continue on another line"),
    ],
)
def test_a_malformed_line_has_its_cause(line, cause):
    [found] = check(f"A=1\n{line}\n")

    assert cause in found.text


def test_one_bad_line_of_a_system_crontab_is_said_to_stop_all():
    problem, note = check("@daily root x\n@daily no-such x\n", has_user_column=True)

    assert (problem.line, problem.text) == (2, "this machine has no user no-such")
    assert "ignores the whole file" in note.text


@pytest.mark.parametrize(
    ("name", "mode", "ignoring", "cause"),
    [
        ("a_b-1", 0o644, set(), ""),
        ("a", 0o664, {DEBIAN, CRONIE}, "mode 664"),
        ("a", 0o755, {CRONIE}, "mode 755"),
        ("a.cron", 0o600, {DEBIAN}, "its name"),
        ("a~", 0o644, {DEBIAN, CRONIE}, "its name"),
        ("linked", 0o644, {DEBIAN}, "hard link"),
    ],
)
def test_a_system_file_is_ignored_for_its_name_mode_or_links(
    tmp_path, monkeypatch, name, mode, ignoring, cause
):
    monkeypatch.setattr(own_line, "_SYSTEM_DIRECTORY", str(tmp_path))
    file = tmp_path / name
    file.touch()
    file.chmod(mode)
    if name == "linked":
        (tmp_path / "second").hardlink_to(file)

    for cron in (DEBIAN, CRONIE):
        texts = [one.text for one in check_system_file(str(file), cron) if "own" not in one.text]
        assert [cause in text for text in texts] == [True] * (cron in ignoring)


def test_a_system_file_is_ignored_unless_root_owns_it_and_always_by_busybox(tmp_path):
    file = tmp_path / "a"
    file.touch(0o644)
    os.chown(file, os.geteuid() or 1, -1)

    assert "root does not own it" in check_system_file(str(file), DEBIAN)[0].text
    assert "only the users' crontabs" in check_system_file(str(file), BUSYBOX)[0].text


def test_systemd_cron_and_a_missing_daemon_are_named_as_limits(tmp_path, monkeypatch):
    monkeypatch.setattr(file_check, "_SYSTEMD_CRON_GENERATOR", str(tmp_path / "generator"))

    assert "no cron daemon" in describe_limits(Daemon(), is_installed=True)[0].text
    (tmp_path / "generator").touch()
    assert "calendar" in describe_limits(Daemon(), is_installed=False)[0].text


def test_a_script_is_never_asked_even_if_it_quotes_the_help(programs):
    script = b'#!/bin/sh\n: > "$0.started"\nexit\n' + DEBIAN_HELP + CRONIE_HELP
    for name in ("crontab", "supercronic"):
        (programs / name).write_bytes(script)

    assert [ask_daemon_checker(cron, b"") for cron in Cron] == [None] * len(Cron)
    assert not list(programs.glob("*.started"))


@pytest.mark.parametrize(
    ("help_text", "checkers"),
    [(DEBIAN_HELP, {DEBIAN: "crontab -n"}), (CRONIE_HELP, {CRONIE: "crontab -T"}), (b"", {})],
    ids=["debian", "cronie", "unknown"],
)
def test_a_program_only_gets_the_flag_that_its_own_help_describes(programs, help_text, checkers):
    imitate_program(programs / "crontab", "true", help_text)

    verdicts = {cron: ask_daemon_checker(cron, b"") for cron in Cron}

    assert {cron: one.checker for cron, one in verdicts.items() if one} == checkers


def test_a_checker_that_accepts_overrules_the_variables_but_not_a_line_that_never_runs(programs):
    imitate_program(programs / "crontab", "true", DEBIAN_HELP)

    assert [one.line for one in check("MAILTO=\n0 3 * * mon-sun x\n")] == [2]


def test_a_checker_that_fails_without_a_verdict_is_no_problem(programs):
    imitate_program(programs / "crontab", "false", DEBIAN_HELP)

    [found] = check("@daily x\n")

    assert found.grade == "note"
    assert "crontab -n could not check the syntax" in found.text


@pytest.mark.needs("cc")
def test_cronies_checker_can_seek_in_its_input_and_its_refusal_counts(programs):
    compile_cronie_checker(programs / "crontab", refused="7 ")

    [refusal] = check("7 3 * * * x\n", CRONIE)

    assert check("5 3 * * * x\n", CRONIE) == []
    assert refusal.grade == "problem"
    assert "crontab -T refuses the crontab: bad minute" in refusal.text


@pytest.mark.needs("cc")
def test_a_checker_that_refuses_even_a_trivial_crontab_is_not_trusted(programs):
    compile_cronie_checker(programs / "crontab", refused="")

    [found] = check("5 3 * * * x\n", CRONIE)

    assert found.grade == "note"
    assert "does not even accept a trivial crontab" in found.text


def test_only_debians_cron_refuses_a_command_of_a_thousand_bytes():
    assert [cron for cron in Cron if check(f"@daily {'x' * 1000}\n", cron)] == [DEBIAN]
