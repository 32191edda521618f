"""Uninstalling gives back lines that do what the wrapped commands did, or refuses with a reason."""

import random
import re
import subprocess

import pytest

from gorilla.cli.crontab.converting.conversion import Decisions, convert_crontab
from gorilla.cli.crontab.reading.invocations import find_invocations
from gorilla.cli.crontab.reading.lines import Cron, parse_crontab
from gorilla.cli.crontab.reading.marks import LOCAL_MARK, append_mark
from gorilla.cli.crontab.uninstalling.draft import PlainDraft
from tests.support.cli.cron_model import read_command
from tests.support.selection import sized

NIGHTLY = "0 3 * * * "
PIECES = [
    *("a", "b=1", "é", "\udce9", "$x", "${x:-a #b}", "~", "*", "!", "{}", "\\;", "'q  q'"),
    *('"d $x"', '"it\'s"', "''", "$(a 'b)' \"c\")", "`a b`", "\\%", "\\\\", "\\\\\\%", "\\ a"),
    *("\\'", '\\"', "\\n", "'\\'", "'\\\\'", '"\\\\"', "' #'", "a#b", "%in 'put%\\%\\\\"),
    *(" | a ", " && a", " || a", "; a", " >f", " 2>&1", "; (a)", "; { a; }", "; exit 3"),
    *[" "] * 12,
]
BEGINNINGS = ["a ", "a ", "cd sub && a ", "[ $(date +\\%Y) -gt 7 ] && a ", "x=1; a "]
LOGS = ["", "", " >> log 2>&1", ">>./log 2>&1", ' >> "$HOME/log" 2>&1', " >/dev/null 2>&1"]
ENDINGS = ["", "", "", " # it's", "  # 5% off", "%input"]

JOB_PROGRAM = """#!/bin/sh
echo error >&2; printf '[%s]' "$@" "${PWD##*/}" "${y-}"; cat; echo
"""
"""The error comes first, because SIGPIPE may end the job once it writes to a pipe."""
GORILLA_PROGRAM = """#!/bin/sh
shift 2
while :; do case $1 in
    --log) exec >> "$2" 2>&1; shift 2;;
    --wait-all) shift;;
    -c) exec /bin/sh -c "$2";;
    --) shift; exec "$@";;
    *) shift 2;;
esac; done
"""
"""What ``gorilla cron`` does on the machine that gets the lock."""


def parse(text):
    return parse_crontab(text.encode(errors="surrogateescape"))


def install(text, cron):
    return convert_crontab(
        parse(text),
        prefix="cron/",
        crons=[cron],
        local=(),
        find_gorilla=lambda _: "gorilla",
        decisions=Decisions(writes_certain=True, choose_options=lambda _: ["--attempts", "1"]),
    ).text


def unwrap(command, cron=Cron.DEBIAN):
    draft = PlainDraft(parse(f"{NIGHTLY}{command}\n"), cron)
    assert draft.refusals == {}, command
    return "".join(draft.crontab.lines).removeprefix(NIGHTLY)


def generate_commands(seed, count):
    chance = random.Random(seed)
    for _ in range(count):
        middle = "".join(chance.choices(PIECES, k=chance.randint(0, 5)))
        yield chance.choice(BEGINNINGS) + middle + chance.choice(LOGS) + chance.choice(ENDINGS)


@pytest.fixture
def observe(tmp_path):
    """Return a function that runs a command in a real shell, and returns all that it did."""
    programs, home = tmp_path / "bin", tmp_path / "home"
    programs.mkdir()
    (home / "sub/sub").mkdir(parents=True)  # both an edit and its command may change into sub
    for name, text in {"a": JOB_PROGRAM, "gorilla": GORILLA_PROGRAM}.items():
        (programs / name).write_text(text)
        (programs / name).chmod(0o755)

    def run(command, cron=Cron.DEBIAN):
        # As after a first run: a pattern then finds the log, whenever the log is opened.
        for directory in ("", "sub", "sub/sub"):
            (home / directory / "log").touch()
        text, given = read_command(command, cron)
        ended = subprocess.run(
            ["/bin/sh", "-c", text],
            input=given.encode(errors="surrogateescape"),
            env={"PATH": f"{programs}:/usr/bin:/bin", "HOME": str(home)},
            cwd=home,
            capture_output=True,
            check=False,
        )
        files = {}
        for path in filter(lambda path: path.is_file(), list(home.rglob("*"))):
            files[path] = path.read_bytes()
            path.unlink()
        # The commands of a pipeline write their errors in any order.
        return ended.returncode, ended.stdout, sorted(ended.stderr.splitlines()), files

    return run


@pytest.mark.parametrize("cron", list(Cron))
def test_an_unedited_crontab_gets_its_identical_text_back(cron, observe):
    commands = list(generate_commands(f"text {cron}", sized(80, 800)))
    lines = ["# caf\udce9", "MAILTO = ops", "", *(NIGHTLY + command for command in commands)]

    converted = install("".join(f"{line}\n" for line in lines), cron)
    draft = PlainDraft(parse(converted), cron)

    assert draft.refusals == {}
    assert len(draft.unwrapped) > len(commands) / 2
    for line, plain in zip(lines, draft.crontab.lines, strict=True):
        # The conversion adds a blank before a comment that had none.
        if plain.replace(" #", "#") == line.replace(" #", "#"):
            continue
        # A rewritten line has lost how it spelled a backslash. Cron ignores the exit code.
        assert "\\\\" in line
        effects = [observe(text.removeprefix(NIGHTLY), cron)[1:] for text in (line, plain)]
        assert effects[0] == effects[1], (line, plain)


@pytest.mark.parametrize("cron", [Cron.DEBIAN, Cron.CRONIE, Cron.BUSYBOX])
def test_an_edited_line_does_without_gorilla_what_it_did_under_the_lock(cron, observe):
    chance, compared = random.Random(f"edits {cron}"), 0
    for command in generate_commands(f"effects {cron}", sized(30, 500)):
        converted = install(f"{NIGHTLY}{command}\n", cron).removeprefix(NIGHTLY)[:-1]
        if converted == command or subprocess.call(["sh", "-nc", read_command(command, cron)[0]]):
            continue
        before = chance.choice(["", "", "true && ", "cd sub; ", "x=2; ", "y=3 ", "nice "])
        edited = before + re.sub(r"cron/\S+", "renamed", converted, count=1)
        compared += 1

        plain = unwrap(edited, cron)

        assert "gorilla" not in plain
        assert observe(plain, cron) == observe(edited, cron), (edited, plain)
    assert compared > 10


def test_a_command_that_ends_with_a_backslash_still_runs_under_the_lock(observe):
    command = "[ $(date +\\%Y) -gt 7 ] && a \\\\%input"

    converted = install(f"{NIGHTLY}{command}\n", Cron.DEBIAN).removeprefix(NIGHTLY)[:-1]

    assert converted.startswith("gorilla cron ")
    assert observe(converted) == observe(command)


def test_a_last_backslash_escapes_neither_an_appended_log_nor_a_mark(observe):
    logged, command = r"gorilla cron x --log log -- a \\%input", r"a \\%input"

    marked = append_mark(parse(f"{NIGHTLY}{command}\n").jobs[0], LOCAL_MARK, Cron.DEBIAN)

    assert observe(unwrap(logged)) == observe(logged)
    assert observe(marked.removeprefix(NIGHTLY)) == observe(command)


@pytest.mark.parametrize("command", [r"-c 'a \'; a 2", r"-c 'a 1; a \' && a 2"])
def test_a_last_backslash_does_not_escape_what_a_correction_moves_under_the_lock(command, observe):
    line = parse(f"{NIGHTLY}gorilla cron x {command}\n").jobs[0]

    [invocation] = find_invocations(line)

    corrected = invocation.corrected.removeprefix(NIGHTLY)
    assert observe(corrected) == observe(line.command)


@pytest.mark.parametrize(
    ("command", "plain"),
    [
        ("/usr/bin/gorilla cron x -c 'a >> /l 2>&1'", "a >> /l 2>&1"),
        ("gorilla --context b cron x --log=l --command='a 1' # c", "a 1 >> l 2>&1 # c"),
        ("gorilla cron x -c 'a; a' --log /dev/null", "( a; a ) > /dev/null 2>&1"),
        ("gorilla cron x --log l -c 'cd sub && a'%in", "( cd sub && a ) >> l 2>&1%in"),
        ("gorilla cron x --log l -- a '1 2' 2>/dev/null", "a '1 2' 2>/dev/null >> l 2>&1"),
        ("gorilla cron x a --all $(date +\\%F)", "a --all $(date +\\%F)"),
        ("gorilla cron x -- echo 'a\\n'", "env echo 'a\\n'"),
        ("gorilla cron x -- bash -o pipefail -c 'a | a'", "bash -o pipefail -c 'a | a'"),
        ("gorilla run x --schedule '0 3 * * *' -q -- a", "a"),
        ("primary && gorilla cron x -c 'a 1'", "primary && a 1"),
        ("primary && gorilla cron x -c 'a; a'", "primary && ( a; a )"),
        ("if primary; then gorilla cron x -c 'a &'; fi", "if primary; then ( a & ); fi"),
        ("gorilla cron x -c 'exit 1' || a", "( exit 1 ) || a"),
        ("gorilla cron x -c 'a # c' || a", "/bin/sh -c 'a # c' || a"),
        ('gorilla cron x -c "a $y"', '/bin/sh -c "a $y"'),
        ('gorilla cron x -c "a \\"1\\""', 'a "1"'),
        (". ./env && gorilla cron x -c 'a $x'", ". ./env && /bin/sh -c 'a $x'"),
        ("flock -n /l gorilla cron x -c 'a; a'", "flock -n /l /bin/sh -c 'a; a'"),
        ("gorilla cron x -- gorilla run lock -- a", "gorilla run lock -- a"),
        ("gorilla cron x -c a; gorilla cron y -c 'a 2'", "a; a 2"),
    ],
)
def test_a_hand_written_line_is_unwrapped(command, plain):
    assert unwrap(command) == plain


@pytest.mark.parametrize(
    ("old", "new", "plain"),
    [
        ("--attempts 1", "--attempts 3 --grace 1h", "a 1 | a >>l 2>&1"),
        ("a 1", "a 2", "bash -o pipefail -c 'a 2 | a >>l 2>&1'"),
        ("pipefail", "errexit", "bash -o errexit -c 'a 1 | a >>l 2>&1'"),
        (" -- ", " --log m -- ", "bash -o pipefail -c 'a 1 | a >>l 2>&1' >> m 2>&1"),
    ],
)
def test_the_original_text_never_replaces_an_edit_of_the_work(old, new, plain):
    converted = install(f"{NIGHTLY}a 1 | a >>l 2>&1\n", Cron.DEBIAN).removeprefix(NIGHTLY)[:-1]

    assert unwrap(converted.replace(old, new)) == plain


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        ("su app -c 'gorilla cron x -c a'", "inside an argument"),
        ("docker exec app gorilla cron x -c a", "started by docker"),
        ("python3 -m gorilla.cli cron x -c a", "started by python3"),
        ("$(which gorilla) cron x -c a", "can't be separated"),
        ("gorilla run lock -- gorilla cron x -c a", "can't be separated"),
        ("gorilla cron x -c 'a", "can't be separated"),
        ("backup; gorilla job notify", "can't be separated"),
        ("gorilla job notify; backup", "can't be separated"),
        ("gorilla cron x $OPTIONS -c a", "a variable hides"),
        ("gorilla cron x -qc a", "not a single option"),
        ("gorilla cron x", "no single command"),
        ("gorilla cron x 2>l -c a", "redirected"),
        ("gorilla cron x --schedule @weekly -c a", "cron would run it at each"),
        ("gorilla cron x -c 'a $GORILLA_DUE_AT'", "GORILLA_DUE_AT"),
        ("sudo -u app gorilla cron x --log l -- a", "another user"),
        ("gorilla cron x --log=~/l -c a", "not a plain option"),
        ("SHELL=/bin/bash gorilla run x --schedule '0 3 * * *' -c a", "sets SHELL"),
    ],
)
def test_a_line_that_would_change_is_refused(command, reason):
    assert reason in PlainDraft(parse(f"{NIGHTLY}{command}\n"), Cron.DEBIAN).refusals[1]


def test_an_unknown_daemon_gets_only_lines_that_all_daemons_read_alike():
    lines = "@daily gorilla cron x -c 'a \\%'\n@daily gorilla cron y -c 'a %'\n"

    draft = PlainDraft(parse(lines), None)

    assert (draft.crontab.lines[0], list(draft.refusals)) == ("@daily a \\%", [2])


def test_cronies_option_stays_before_the_command():
    assert unwrap("-n gorilla cron x -c 'a; a'", Cron.CRONIE) == "-n a; a"


def test_only_notifiers_and_accept_marks_go_and_other_uses_of_gorilla_are_named():
    kept = [
        "# gorilla: local",
        "@daily echo gorilla cron is fine",
        "#@daily gorilla cron off -c a",
        "@hourly gorilla run once --once-per 1d -- a",
        "#Ansible: report",
    ]
    others = [
        "@daily gorilla cron report --and db --max-runtime 1h -c a",
        "# gorilla: accept",
        "@daily gorilla cron x --max-runtime 2h -c 'a || true'",
        "* * * * * . ./env && gorilla job notify 2>&1 | logger",
    ]

    draft = PlainDraft(parse("\n".join([*kept, *others, ""])), Cron.DEBIAN)

    assert list(draft.crontab.lines) == [*kept, "@daily a", "@daily a || true"]
    assert (draft.refusals, draft.dropped_options) == ({}, {"--and": [6], "--max-runtime": [6, 8]})
    assert [" ".join(text.split()[:4]) for text in draft.warnings] == [
        "line 2 still uses",
        "line 4 still uses",
        "Ansible writes line 6,",
        "line 3 is a",
    ]


@pytest.mark.parametrize("label", ["#Ansible: notifier", "# gorilla: local"])
def test_the_label_of_a_notifier_does_not_pass_to_the_next_job(label):
    draft = PlainDraft(parse(f"{label}\n* * * * * gorilla job notify\n@daily a\n"), Cron.DEBIAN)

    assert draft.crontab.lines == ("@daily a",)
