"""``gorilla crontab convert`` keeps the meaning of each line, or leaves the line with a reason."""

import os
import random
import re
import sys

import pytest
from click.testing import CliRunner

from gorilla.cli.app import root
from tests.support.cli.cron_model import CRONS, assert_same_meaning, is_valid_shell, read_command
from tests.support.cli.invoking import CommandResult, clean
from tests.support.selection import sized

NIGHTLY = "0 3 * * * "
PIECES = [
    *("a", "b=1", "é", "\udce9", "$x", "${#x}", "${x:-a #b}", "~", "*", "!", "{}", "=", "\\;"),
    *("'q  q'", '"d $x"', '"it\'s"', "'say \"a\"'", "''", "$(a 'b)' \"c\")", "`a \\`b\\``"),
    *("\\%", "\\\\", "\\\\\\%", "\\ ", "\\'", '\\"', "\\n", "\\#", "'\\'", "'\\\\'", '"\\\\"'),
    *("' #'", '" # "', '"$(a " #")"', "$((1\\%2))", "a#b", "'%'", "%", "%in 'put%\\%\\\\"),
    *(" | a", " && a", " || a", "; a", " & a", " >f", " 2>&1", " <f", "; (a)", "; { a; }"),
    *(" # it's", " #", " # 5% off", ";#"),
    *[" "] * 12,
    "\t",
    *"'\"\\`(",
]


def convert(content, *arguments, gorilla=("--gorilla", "gorilla"), **environment):
    data = content if isinstance(content, bytes) else content.encode(errors="surrogateescape")
    wanted = clean({"PATH": "/nonexistent", **environment})
    absent = {name: None for name in os.environ if name not in wanted}
    words = ["crontab", "convert", "--cron", "any", *gorilla, *arguments]
    source = [] if any(word.startswith("/") for word in arguments) else ["-"]
    ran = CliRunner().invoke(root, [*words, *source], input=data, env={**absent, **wanted})
    out = ran.stdout_bytes.decode(errors="surrogateescape")
    return CommandResult(ran.exit_code, out, ran.stderr)


def names_in(text):
    return re.findall(r"gorilla cron (\S+)", text)


def without_digests(text):
    return re.sub(r"-[0-9a-f]{6}\b", "", text)


@pytest.mark.parametrize("cron", [*CRONS, "any"])
def test_a_converted_line_gives_the_shell_the_same_text_and_input(cron, tmp_path):
    chance = random.Random(f"{cron}")
    commands = [
        "a " + "".join(chance.choices(PIECES, k=chance.randint(1, 7)))
        for _ in range(sized(80, 2_000))
    ]
    options = ["--cron", cron]

    first = convert("".join(f"{NIGHTLY}{command}\n" for command in commands), *options)

    lines = [line.removeprefix(NIGHTLY) for line in first.out.splitlines()]
    for number, (command, line) in enumerate(zip(commands, lines, strict=True), start=1):
        if line != command:
            for reader in CRONS if cron == "any" else [cron]:
                assert_same_meaning(command, line, reader, tmp_path)
            continue
        assert f"line {number} is left alone" in first.err
        if cron != "any" and not command.endswith("\\") and not re.search(r"[`(]|\$'", command):
            assert not is_valid_shell(read_command(command, cron)[0])
    assert len(names_in(first.out)) > len(commands) / 3
    assert convert(first.out, *options).out == first.out


def test_comments_variables_blanks_and_order_stay():
    ran = convert(
        "# caf\udce9\nMAILTO = ops\n\n"
        "  0  3\t* * mon-fri\tpg_dump shop | gzip > /b/shop.gz  # it's 100% nightly\n"
        "@daily cd /srv && echo 'a' >/dev/null 2>&1\n",
        *("--prefix", "shop/"),
    )

    assert ran.code == 0
    assert without_digests(ran.out) == (
        "# caf\udce9\nMAILTO = ops\n\n"
        "  0  3\t* * mon-fri\tgorilla cron shop/pg-dump -c 'pg_dump shop | gzip > /b/shop.gz'"
        "  # it's 100% nightly\n"
        "@daily gorilla cron shop/echo --log /dev/null -c 'cd /srv && echo '\\''a'\\'''\n"
    )
    assert "outage" in ran.err
    assert "--max-runtime" in ran.err


@pytest.mark.parametrize(
    ("command", "name"),
    [
        ("/srv/bin/Backup_DB.sh --all", "backup-db"),
        ("cd /srv && nice -n 5 flock -w 9 /run/s3cret php -q cron.php s3cret", "cron"),
        ("PGPASSWORD=s3cret timeout 1h env A=s3cret pg_dump s3cret", "pg-dump"),
        ("mysqldump -ps3cret s3cret.sh", "mysqldump"),
        ("curl https://s3cret@example.org/s3cret.php", "curl"),
        ("php -r s3cret", "php"),
        ("sudo --user s3cret true", "sudo"),
        ("bash -c '. ./env; python3 manage.py clearsessions'", "clearsessions"),
        ("[ -x /a ] && $(cat /s3cret)", "job"),
    ],
)
def test_a_name_says_what_runs_and_has_no_argument(command, name):
    assert names_in(without_digests(convert(f"{NIGHTLY}{command}\n").out)) == [f"cron/{name}"]


@pytest.mark.parametrize(
    ("command", "name"),
    [
        ("a >> /b 2>&1", "cron/a-1f82ca"),
        ("[[ -f a && -d b ]] && c", "cron/d-5e7b11"),
        ("a=(x y); b", "cron/x-1c0d0d"),
    ],
)
def test_a_name_is_that_of_release_0_5_0(command, name):
    assert names_in(convert(f"{NIGHTLY}{command}\n").out) == [name]


def test_the_notifier_gets_the_path_of_gorilla_once():
    program = ("--gorilla", "/srv/gorilla")
    ran = convert("* * * * * cd /a && gorilla --context b job notify # c\n", gorilla=program)

    assert ran.out == "* * * * * cd /a && /srv/gorilla --context b job notify # c\n"
    assert convert(ran.out, gorilla=program).out == ran.out


@pytest.mark.parametrize("starter", ["docker exec tools", "ssh admin", "uv run"])
def test_a_notifier_that_another_program_looks_up_keeps_its_name(starter):
    line = f"* * * * * {starter} gorilla job notify\n"

    assert convert(line, gorilla=("--gorilla", "/srv/gorilla")).out == line


def test_the_consequences_of_log_are_stated_once_and_only_for_new_lines():
    ran = convert("@daily a >> /a 2>&1\n@daily b >> /b 2>&1\n")
    old = "@daily gorilla cron a -c 'a >> /a 2>&1'\n"

    assert ran.err.count("leaves the machine") == ran.err.count("this release") == 1
    assert "--log" not in convert(ran.out).err
    assert convert(old).out == old


def test_names_are_distinct_and_survive_other_edits():
    before = names_in(convert("0 3 * * * sync a\n0 3 * * * sync b\n0 4 * * * sync b\n").out)
    after = names_in(convert("A=1\n@daily sync c\n5 3 * * * sync b # moved\n@hourly sync a\n").out)
    added = convert(f"@daily gorilla cron {before[0]} -c 'sync a'\n@hourly sync a\n")

    assert len(set(before)) == 3
    assert after[1:] == [before[1], before[0]]
    assert names_in(added.out) == [before[0], f"{before[0]}-2"]


@pytest.mark.parametrize(
    ("text", "options", "reason"),
    [
        ("@reboot a", (), "@reboot belongs to each machine"),
        ("* * * * * /srv/gorilla job notify --prefix db/", (), "a notifier"),
        ("G=/srv/gorilla\n* * * * * $G job notify", (), "a notifier"),
        ('* * * * * "/srv/gorilla" --context job job -q notify', (), "a notifier"),
        ("* * * * * $(cat /where) job notify", (), "a notifier"),
        ("* * * * * flock /a -c 'gorilla job notify'", (), "a notifier"),
        ("# gorilla: local\n@daily a", (), "marked"),
        ("@daily a # Gorilla: local", (), "marked"),
        ("@daily cd /x && /srv/gorilla run a -- b", (), "already uses gorilla"),
        ("@daily $(which gorilla) cron a -- b", (), "already uses gorilla"),
        ("0 3 * * a", (), "neither a job"),
        ("0 24 * * * a", (), "the hour '24'"),
        ("0 22-2 * * * a", (), "rising"),
        ("0~30 3 * * * a", (), "the minute '0~30'"),
        ("0 0 31 2 * a", (), "never due"),
        ("*/5 * * * * * * a", (), "more than five"),
        ("0 3 */2 * * a", ("--cron", "busybox"), "step of days"),
        ("@daily -n a", (), "option of cron"),
        ("@daily a \\", (), "backslash"),
        ("@daily # a", (), "no command"),
        ("@daily echo 'a", (), "unclosed '"),
        ("SHELL=/bin/tcsh\n@daily a", (), "SHELL=/bin/tcsh"),
        ("PYTHONHOME=/srv/py27\n@daily a", (), "PYTHONHOME"),
        ("@daily mail joe%Hello", (), "--cron"),
        ("@daily curl a#b", (), "--cron"),
        ("@daily tar cf $(date +%F) .", ("--cron", "debian"), "unclosed $(; write \\%"),
        (f"@daily echo {'é' * 480}", (), "cron accepts 998"),
    ],
    ids=lambda value: str(value)[:30],
)
def test_a_line_is_left_with_its_reason(text, options, reason):
    ran = convert(f"{text}\n", *options)

    assert (ran.code, ran.out) == (0, f"{text}\n")
    assert reason in ran.err


def test_a_selected_line_is_marked_so_that_the_next_conversion_leaves_it_too():
    ran = convert("@daily rotate a\n@daily b\n", "--local", "rotate")

    assert ran.out.startswith("# gorilla: local\n@daily rotate a\n@daily gorilla cron")
    assert convert(ran.out).out == convert(ran.out, "--local", "rotate").out == ran.out
    mistyped = convert("@daily rotate a\n", "--local", "rotor")
    assert (mistyped.code, mistyped.out) == (2, "")


@pytest.mark.parametrize(
    ("command", "remark"),
    [
        ("/usr/sbin/logrotate /etc/a.conf", "`logrotate` probably belongs to each machine"),
        ("cd / && run-parts /etc/cron.daily", "`run-parts` probably"),
        ("find /tmp -mtime +7 -delete", "`find /tmp` probably"),
        ("date +%F", "input"),
        ("[ -f /a ] && b", "line 1 is doubtful: its guard may differ between machines"),
        ("a | b", "Write: 0 3 * * * gorilla cron cron/a-"),
        ("a > /b 2>&1", "no cause for its failures"),
        ("a 2>/dev/null", "no cause for its failures"),
        ("a >> /b 2>&1", ""),
        ("a # 100% sure", ""),
        ("a &", "background"),
        ("a &>/dev/null", "dash reads &>"),
        ("/srv/service/report > /tmp/log", ""),
    ],
)
def test_a_line_that_may_surprise_is_converted_and_pointed_out(command, remark):
    ran = convert(f"{NIGHTLY}{command}\n", "--cron", "debian")

    assert names_in(ran.out)
    assert (remark in ran.err) if remark else ("line 1" not in ran.err)
    assert ("--wait-all" in ran.out) == command.endswith(("&", "&>/dev/null"))


def test_the_user_column_stays_and_is_never_guessed(tmp_path):
    text = "17 * * * *\troot  mail joe%Hi\n@daily www-data mail joe%Hi\n"
    (tmp_path / "cron.d").mkdir()
    (tmp_path / "cron.d" / "shop").write_text(text)

    ran, unsure = convert("", str(tmp_path / "cron.d" / "shop")), convert(text)

    assert without_digests(ran.out) == (
        "17 * * * *\troot  gorilla cron cron/shop/mail -c 'mail joe'%Hi\n"
        "@daily www-data gorilla cron cron/shop/mail -c 'mail joe'%Hi\n"
    )
    assert convert(text, "--system", "--prefix", "cron/shop/").out == ran.out
    assert (unsure.code, unsure.out) == (2, "")
    assert "--system" in unsure.err
    assert convert("@daily deploy cd /srv && make\n").code == 2
    assert convert("@daily php /srv/bin/console a\n").code == 0


def test_gorilla_gets_its_full_path_where_crons_path_lacks_it(tmp_path, monkeypatch):
    program = tmp_path / "my bin" / "gorilla"
    program.parent.mkdir()
    program.touch(0o755)
    monkeypatch.setattr(sys, "argv", [str(program)])

    ran = convert(f"PATH=/nonexistent\n@daily a\nPATH={program.parent}\n@daily b\n", gorilla=())

    _, full, _, short = ran.out.splitlines()
    assert full.startswith(f"@daily '{program}' cron ")
    assert short.startswith("@daily gorilla cron ")


@pytest.mark.parametrize(
    ("content", "flaw"),
    [
        (b"A=1\r\n@daily a\r\n", "CRLF"),
        (b"A=1\r@daily a\r", "CR line"),
        (b"\xef\xbb\xbfA=1\n@daily a\n", "byte-order mark"),
        (b"A=1\n@daily a", "no newline"),
    ],
)
def test_a_file_that_cron_would_misread_is_repaired_with_a_message(content, flaw):
    ran = convert(content)

    assert ran.out == convert(b"A=1\n@daily a\n").out
    assert flaw in ran.err


@pytest.mark.parametrize(
    ("content", "options", "message"),
    [
        ("@daily a\n".encode("utf-16"), (), "UTF-16"),
        (b"\n" * 10_001, (), "more than 10000 lines"),
        (b"", ("/nonexistent/crontab",), "/nonexistent/crontab"),
        (b"@daily a\n", ("--prefix", "my jobs/"), "--prefix"),
        (b"@daily a\n", ("--gorilla", "gorilla-1%"), "--gorilla"),
    ],
    ids=["UTF-16", "too long", "missing", "prefix", "program"],
)
def test_bad_input_prints_no_crontab(content, options, message):
    ran = convert(content, *options)

    assert ran.code != 0
    assert ran.out == ""
    assert message in ran.err
