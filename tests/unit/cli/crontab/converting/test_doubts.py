"""Doubtful lines are found before and after their conversion, and their better lines work."""

import subprocess

import pytest

from gorilla.cli.crontab.converting.conversion import Decisions, convert_crontab
from gorilla.cli.crontab.converting.doubts import advise_once, differ_only_in_digest, find_doubts
from gorilla.cli.crontab.reading.lines import Cron, parse_crontab
from gorilla.cli.crontab.reading.shell_words import parse_shell_line
from gorilla.cli.terminal.tables import render_view
from tests.support.cli.cron_model import read_command
from tests.support.needs import case_for, program

DAILY = "@daily "

# Stands in for gorilla: it records that it took the run, and starts the job as gorilla does.
GORILLA = """#!/bin/sh
echo taken > run; shift 2
while :; do case $1 in
    --log) exec >> "$2" 2>&1; shift;;
    -c) exec "$SHELL" -c "$2";;
    --) shift; exec "$@";;
esac; shift; done
"""
PROGRAMS = {
    "gorilla": GORILLA,
    "dump": '#!/bin/sh\necho "rows $*"; echo noise >&2; exit "$CODE"\n',
    "tell": '#!/bin/sh\necho "$*" >> told\n',
    "curl": '#!/bin/sh\necho "$*" >> pinged; exit 7\n',  # the monitor is down
    "is-primary": '#!/bin/sh\nexit "$CODE"\n',
}


def convert(text, cron=Cron.DEBIAN, *, bash="bash", texts=(), **decisions):
    return convert_crontab(
        parse_crontab(f"{text}\n".encode()),
        prefix="cron/",
        crons=[cron] if cron else list(Cron),
        local=texts,
        find_gorilla=lambda _: "gorilla",
        find_bash=lambda _: bash,
        decisions=Decisions(**decisions),
    )


def list_kinds(text, cron=Cron.DEBIAN):
    doubts = find_doubts(parse_crontab(f"{text}\n".encode()), cron, lambda _: "bash")
    return [(doubt.line, doubt.kind) for doubt in doubts]


@pytest.fixture(params=["sh", case_for("bash")])
def shell(request):
    return "/bin/sh" if request.param == "sh" else str(program("bash"))


@pytest.fixture
def run(shell, tmp_path_factory):
    """Run a crontab's last line in a new home; return its exit code, output and files."""
    programs = tmp_path_factory.mktemp("bin")
    for name, text in PROGRAMS.items():
        (programs / name).write_text(text)
        (programs / name).chmod(0o755)

    def run_line(crontab, code=0):
        home = tmp_path_factory.mktemp("my home")
        (home / "app").mkdir()
        text, given = read_command(crontab.splitlines()[-1].removeprefix(DAILY), "debian")
        path = f"{programs}:/usr/bin:/bin"
        variables = {"HOME": str(home), "PATH": path, "SHELL": shell, "CODE": str(code)}
        done = subprocess.run(
            [shell, "-c", text],
            input=given,
            cwd=home,
            env=variables,
            text=True,
            capture_output=True,
            check=False,
        )
        files = (one for one in home.rglob("*") if one.is_file())
        written = {str(one.relative_to(home)): one.read_text() for one in files}
        was_taken = written.pop("run", None) or written.pop("app/run", None)
        return done.returncode, (done.stdout, done.stderr, written), bool(was_taken)

    return run_line


@pytest.mark.parametrize(
    ("command", "kind"),
    [
        ("dump | gzip > /b/a.gz", "pipeline"),
        ("{ a && b; } 2>&1 | logger", "pipeline"),
        ("bash -l -c 'cd /a && dump | gzip'", "pipeline"),
        ("dump | grep -v noise", "filter"),
        ("dump | head -1", "filter"),
        ("diff a b | mail ops", "filter"),
        ("diff a b;", "filter"),
        ("sudo grep a /b | mail ops", "filter"),
        ("find /a | xargs grep b | mail ops", "filter"),
        ("dump | nice head -1", "filter"),
        ("dump; [ $? -ne 0 ] && tell", "lastCommand"),
        ("dump; if [ $? -eq 0 ]; then tell; fi", "lastCommand"),
        ("[ $(date +\\%d) -le 7 ] && dump;", "falseTest"),
        ("mkdir -p a && is-primary && dump", "guard"),
        ("if [ -f a ]; then . ./a; fi; is-primary && dump", "guard"),
        ("[ -f a ] && { cd b; dump; }", "guard"),
        ("set -o pipefail; yes | dump", "filter"),
        ("dump; tell $?", "lastCommand"),
        ("dump || true", "lastCommand"),
        ("dump && tell good || echo bad | mail ops", "lastCommand"),
        ("for a in 1 2; do dump $a; done", "lastCommand"),
        ("flock /a -c 'dump; tell'", "lastCommand"),
        ("dump &", "background"),
        ("dump &> /dev/null", "background"),
        ("[ $(date +\\%d) -le 7 ] && dump", "falseTest"),
        ("if replica-lags; then dump; fi", "guard"),
        ("role || exit 0; dump", "guard"),
        ("cd /a && [ -f flag ] && dump", "guard"),
        ("[[ -f a && $(date +\\%d) = 1 ]] && dump", "guard"),
        ("ip addr | grep -q 10.0.0.1 && dump", "guard"),
        ("ps ax | grep -q dump || dump", "guard"),
        ("case $(hostname) in a) dump;; esac", "guard"),
        ("cd /a && php artisan schedule:run >> /dev/null 2>&1", "dispatcher"),
        ("logrotate /etc/a.conf", "machineWork"),
    ],
)
def test_a_doubt_is_the_same_before_and_after_the_conversion_until_accepted(command, kind):
    result = convert(DAILY + command)

    assert [doubt.kind for doubt in result.doubts] == [kind]
    assert list_kinds(DAILY + command) == list_kinds(result.text) == [(1, kind)]
    assert convert(result.text.rstrip()).text == result.text
    assert not list_kinds(f"# gorilla: accept\n{result.text}")
    assert not list_kinds(f"{DAILY}{command} # gorilla: accept")
    assert not list_kinds(f"# gorilla: local\n{DAILY}{command}")


@pytest.mark.parametrize(
    "command",
    [
        "cd /a; . ./env; mkdir -p b; rm -f c; dump && tell",
        "{ . /a && dump; } >> /b 2>&1",
        "echo hello | mail ops",
        "if [ -f env ]; then . ./env; fi && dump",
        "[ -f env ] && . ./env; [ -d a ] || mkdir a; dump",
        "dump; [ $? -eq 0 ] && tell",
        "dump; if [ $? -ne 0 ]; then tell; exit 1; fi",
        "yes | dump",
        "dump || { echo bad | mail ops; tell; exit 1; }",
        "dump || exit 1; tell",
        "dump || (sleep 5; dump)",
        "dump && test -s /a",
        "dump && { curl -fsS https://a.test/1 || true; }",
        "dump; code=$?; curl -fsS https://a.test/$code; exit $code",
        "set -e; dump; tell",
        "set -o pipefail; dump | gzip",
        "sh -ec 'dump; tell'",
        "dump 'a | b; c' $(ls | head -1)",
        '[ "$(date +\\%u)" = 1 ] || exit 0; dump',
        "gorilla run a -c 'dump | gzip'",
        "gorilla job notify | logger",
        "gorilla cron a -c 'echo \"unclosed'",
    ],
)
def test_a_sound_line_is_not_doubtful(command):
    assert list_kinds(DAILY + command) == []


@pytest.mark.parametrize(
    "command",
    [
        "dump 'it'\\''s' \"$CODE\" | tr a-z A-Z > \"out-$(date +\\%Y)\"  # it's 100% safe",
        "cd app && dump '{a,b}' 'a\\\\b' 2>&1 | cat >> log",
        'dump "$(cat)" | cat%one%two',
        "dump; tell $?",
        "dump; echo done",
        "dump; [ $? -ne 0 ] && tell failed",
        "dump; if [ $? -ne 0 ]; then tell failed; fi",
        "[ $(date +\\%Y) -gt 2000 ] && dump ;",
        "dump || tell failed",
        "(dump || tell failed) > out",
        "dump || true",
        "dump | grep -v rows",
        "dump && grep -c x /dev/null || true",
        "dump; curl -fsS https://a.test/1",
        "dump && curl -fsS https://a.test/1 || true",
        "curl https://hc-ping.test/1/start; dump; curl https://hc-ping.test/1/$?",
        "tell a; dump; curl -o /dev/null https://a.test/1",
        "[ $(date +\\%Y) -gt 2000 ] && dump",
    ],
)
def test_a_better_line_does_the_same_work_and_has_the_exit_code_of_the_job(command, shell, run):
    original = f"SHELL={shell}\n{DAILY}{command}"

    (doubt,) = convert(original).doubts

    assert list_kinds(doubt.better) == []
    for code in (0, 3):
        exit_code, work, _ = run(doubt.better, code)
        assert (bool(exit_code), work) == (bool(code), run(original, code)[1])


def test_a_false_test_of_the_date_is_no_failure_in_the_better_line(run):
    line = f"{DAILY}[ $(date +\\%Y) = 1999 ] && dump"

    assert run(convert(line).text)[0] == 1
    assert run(convert(line, writes_certain=True).text) == (0, ("", "", {}), True)


@pytest.mark.parametrize(
    "test", ["[ $(date +\\%d) == 1 ]", "[[ $(date +\\%d) = 1 ]]", "(( $(date +\\%d) < 8 ))"]
)
def test_a_test_that_dash_refuses_is_not_turned_into_a_success(test):
    result = convert(f"{DAILY}{test} && dump", writes_certain=True)

    assert [(doubt.kind, doubt.better) for doubt in result.doubts] == [("falseTest", "")]
    assert convert(f"SHELL=/bin/bash\n{DAILY}{test} && dump", writes_certain=True).settled


@pytest.mark.parametrize(
    "command",
    [
        "[ $(date +\\%Y) != 1999 ] && tell a\\ ",
        "test $(date +\\%Y) != a\\  && tell a",
        "tell a\\  ; echo b\\ ",
        "tell a\\  || true",
        "dump || tell a\\ ",
    ],
)
def test_a_better_line_keeps_an_escaped_blank_at_the_end_of_a_command(command, run):
    (doubt,) = convert(DAILY + command).doubts

    assert run(doubt.better, 3)[1] == run(DAILY + command, 3)[1]


def test_nothing_is_written_behind_a_comment_inside_the_quotes():
    line = f"{DAILY}gorilla cron a --log b -c '[ $(date +\\%d) = 1 ] && dump # monthly'"

    assert convert(line, writes_certain=True, local={1}).text == f"{line}\n"


@pytest.mark.parametrize(
    ("command", "is_unwrapped"),
    [
        ("(cd app; dump) >> log 2>&1", True),
        ("cd app && dump 'a\\\\b' \\% >> log 2>&1", True),
        ("dump | cat > out%input", True),
        ("gorilla cron a -- dump 'a b' \"$CODE\"", True),
        ("gorilla cron a --log log -c dump >> other 2>&1", False),
        ("gorilla cron a -c \"dump '$CODE'\"", False),
    ],
)
def test_a_line_that_is_made_local_does_the_same_work_or_stays(command, is_unwrapped, run):
    converted = convert(DAILY + command, writes_certain=True).text

    local = convert(converted.rstrip(), local={1}).text

    assert run(local, 3) == (*run(converted, 3)[:2], not is_unwrapped)


@pytest.mark.parametrize(
    "command",
    [
        "if is-primary; then tell a; fi",
        "is-primary || exit 0; tell a && tell b",
        "cd app && is-primary && [ -d . ] && tell 'a'",
        '[ "$CODE" != 0 ] || tell a > out',
    ],
)
def test_a_machine_whose_guard_is_false_takes_no_run_with_the_better_line(command, run):
    (doubt,) = convert(DAILY + command).doubts

    assert not doubt.is_certain
    assert list_kinds(doubt.better) == []
    assert run(doubt.better, 0)[1:] == (run(DAILY + command, 0)[1], True)
    assert run(doubt.better, 1)[1:] == (("", "", {}), False)


@pytest.mark.parametrize(
    "command",
    [
        "A=1; is-primary && dump $A",
        "if is-primary; then dump; else tell; fi",
        "if is-primary; then dump; fi > /out",
        "is-primary && [ $(date +\\%d) = 1 ] && dump",
        "ps ax | grep -q dump || dump",
    ],
)
def test_a_guard_that_cannot_simply_move_gets_no_better_line(command):
    assert [(doubt.kind, doubt.better) for doubt in convert(DAILY + command).doubts] == [
        ("guard", "")
    ]


@pytest.mark.parametrize(
    "command",
    [
        "echo 'a\\tb' | dump | cat",
        "echo -e a | dump | cat",
        "dump {a,b} | cat",
        "dump $'a' | cat",
        "dump $RANDOM | cat",
        "dump | cat &> out",
        ". ./env && dump | cat",
    ],
)
def test_pipefail_is_certain_for_bashs_own_syntax_only_under_bash(command):
    def is_certain(shell):
        doubts = convert(f"SHELL={shell}\n{DAILY}{command}").doubts
        return next(doubt.is_certain for doubt in doubts if doubt.kind == "pipeline")

    assert (is_certain("/bin/sh"), is_certain("/bin/bash")) == (False, True)


@pytest.mark.parametrize(
    ("text", "options"),
    [
        ("@daily dump | cat", {"bash": ""}),
        ("@daily yes | tell && dump | cat", {}),
        ("@daily a=$(ls | head -1) && dump | cat", {}),
        ("@daily dump 'a\\\\b' | cat", {"cron": None}),
        ('@daily gorilla cron a -c "dump $A | cat"', {}),
        ("BASH_ENV=/a\n@daily dump | cat", {}),
        ("@daily dump | cat && tell", {}),
        ("@daily ! dump | cat", {}),
        ("@daily dump | cat; code=$?; tell $code; exit $code", {}),
        ("SHELL=/bin/bash\n@daily set -e; dump | cat; tell", {}),
        ("#Ansible: a\n@daily gorilla cron a -c 'dump | cat'", {}),
    ],
)
def test_pipefail_is_not_written_unasked_where_it_may_change_the_work(text, options):
    result = convert(text, writes_certain=True, **options)

    assert "pipefail" not in result.text
    assert [doubt.kind for doubt in result.doubts] == ["pipeline"]


@pytest.mark.parametrize(
    ("command", "has_log"),
    [
        ("dump a >> log 2>&1 # note", True),
        ("A=1 dump 2>/dev/null 1>/dev/null", True),
        ("dump >$HOME/x 2>&1", False),
        ('dump >>"$HOME/log" 2>&1', True),
        ("cd ~/app && dump 2>>./log >&2", True),
        ("cd app; dump >> ~/log 2>&1", True),
        ("cd app && cat >> log 2>&1%input", True),
        ("{ cd app; dump; } >> log 2>&1", True),
        ("cd none; dump >> log 2>&1", False),
        ("dump && dump >> log 2>&1", False),
        ("dump | cat >> log 2>&1", False),
        ("dump 2>&1 >> log", False),
        ("dump >> log 2>&1 a", False),
        ("dump >> '~' 2>&1", False),
        ("dump >> log-$(date +\\%Y) 2>&1", False),
        ("dump >> 100\\% 2>&1", False),
        ("dump >> log$CODE 2>&1", False),
        ("dump >> /dev/stdout 2>&1", False),
    ],
)
def test_log_replaces_a_redirection_only_with_the_same_result(command, has_log, run):
    converted = convert(DAILY + command).text

    assert (" --log " in converted) == has_log
    assert not has_log or run(converted, 3)[:2] == run(DAILY + command, 3)[:2]


def test_log_is_not_written_where_the_directory_is_empty_or_the_line_gets_too_long():
    long = convert(f"{DAILY}cd /{'a' * 500} && dump >> log 2>&1")

    assert (long.converted, long.logging) == (1, 0)
    assert "--log" not in convert('APP=""\n@daily cd $APP && dump >> log 2>&1').text


def test_only_bash_has_a_redirection_of_both_streams():
    assert "--log /a -c 'a'" in convert("SHELL=/bin/bash\n@daily a &>> /a").text
    assert "--log" not in convert("@daily a &>> /a").text


@pytest.mark.parametrize(
    "text",
    [
        "# gorilla: local\n# cleans the cache\n@daily a",
        "# gorilla: local\n\nA=1\n@daily a",
        "## Gorilla : lokal\n@daily a",
        "# cache (gorilla local)\n@daily a",
        "@daily a # cache, gorilla: local",
        "# gorila: acept\n@daily a",
        "# gorilla: local\n@daily gorilla cron a -c a",
    ],
)
def test_a_mark_without_effect_is_doubtful_and_its_better_line_settles_it(text):
    (doubt,) = convert(text).doubts
    lines = text.split("\n")
    lines[doubt.line - 1] = doubt.better
    rewritten = convert("\n".join(lines))

    assert doubt.kind == "mark"
    assert rewritten.doubts == list_kinds(rewritten.text) == []
    assert ("gorilla cron" in rewritten.text) == ("acept" in text)


def test_a_mark_belongs_only_to_its_own_line():
    assert not list_kinds("# gorilla: local\n#0 3 * * * a\n@daily b")
    assert not list_kinds("# gorilla: local\n@reboot a\n# in /srv/gorilla/local\n@daily b")


def test_lines_with_one_lock_file_get_a_common_lock():
    text = "@daily flock -w 5 ~/repo.lock a\n@daily cd ~ && flock repo.lock b\n@daily flock /c c"

    first, second = convert(text).doubts

    assert " --and cron/repo-lock -c " in first.better
    assert not list_kinds(f"{first.better}\n{second.better}")
    assert list_kinds(f"{first.better}\n{text.splitlines()[1]}") == [(2, "sharedLock")]


@pytest.mark.parametrize(
    ("first", "second", "is_doubtful"),
    [
        ("dump > $HOME/a.sql", "upload ~/a.sql", True),
        ("cd /b && dump -o a-$(date +\\%F).sql", "rsync -a /b/ host:/b", True),
        ("dump /b/a.sql", "upload < /b/a.sql", True),
        ("dump > /b/a.sql", "upload /b/*.sql", True),
        ("dump >> ~/log 2>&1", "mail ops < $HOME/log", True),
        ("a >> /b/log", "b >> /b/log", False),
        ("a --config /b/c /etc/d /b/e.yml", "b --config /b/c /etc/d /b/e.yml", False),
        ("cd /b && php /b/run a", "cd /b && php /b/run b", False),
        ("a > /dev/null", "b -o /dev/null < /dev/null", False),
    ],
)
def test_a_line_that_reads_another_lines_file_is_doubtful(first, second, is_doubtful):
    assert list_kinds(f"{DAILY}{first}\n{DAILY}{second}") == [(2, "sharedPath")] * is_doubtful


def test_a_random_delay_above_the_grace_is_doubtful_only_under_cronie():
    text = "RANDOM_DELAY=45\n*/30 * * * * a\n@hourly b\n@daily c"

    frequent, hourly = convert(text, Cron.CRONIE).doubts

    assert (frequent.line, frequent.better) == (2, "")
    assert " --grace 50m " in hourly.better
    assert not list_kinds(f"RANDOM_DELAY=45\n{hourly.better}", Cron.CRONIE)
    assert not list_kinds(text, Cron.DEBIAN)


@pytest.mark.parametrize(
    ("text", "tool"),
    [
        ("#Ansible: a\n@daily a", "Ansible"),
        ("# Puppet Name: a\nA=1\n@daily a", "Puppet"),
        ("# Begin Whenever generated tasks\n@daily a\n# End Whenever generated tasks", "whenever"),
        ("@daily a # django-cronjobs for shop", "django-crontab"),
    ],
)
def test_a_tools_line_is_doubtful_until_the_tool_writes_it_converted(text, tool):
    result = convert(f"{text}\n@daily b", accepted=range(9))

    (doubt,) = result.doubts
    assert doubt.text.startswith(tool)
    assert not doubt.can_be_accepted
    assert not list_kinds(result.text)


def test_nothing_comes_between_a_tools_comment_and_its_line():
    result = convert("#Ansible: a\n@daily mail%hello", texts=["mail"])

    assert result.text == "#Ansible: a\n@daily mail # gorilla: local%hello\n"
    assert convert(result.text.rstrip()).text == result.text


def test_a_new_line_that_resembles_a_disabled_one_may_be_an_edit():
    old = convert("@daily report sales").text

    (doubt,) = convert(f"# {old}@daily report boss").doubts

    assert doubt.better == old.replace("sales", "boss").rstrip()
    assert not convert(f"{old}@daily report boss").doubts
    assert differ_only_in_digest("a/b-0123ab", "a/b-456def-2")
    assert not differ_only_in_digest("a/b-0123ab", "a/b-0123ab-2")
    assert not differ_only_in_digest("a/b-0123ab", "c/b-456def")
    assert not differ_only_in_digest("a/b", "a/c")


def test_decisions_change_the_lines_that_they_name_and_a_repeat_changes_nothing():
    settings = {
        "writes_certain": True,
        "choose_options": lambda job: [] if job.has_line_guard else ["--attempts", "1"],
    }
    text = (
        "@daily a | b\n@daily is-primary && c | d\n@daily e &\n@daily logrotate f >> g 2>&1\n"
        "@daily gorilla cron h -c 'h | i' --timeout 9\n@daily gorilla cron j --log k -c 'j; l'\n"
        "@daily m || true"
    )

    result = convert(text, accepted={3}, local={4, 6}, **settings)

    names = [word for word in result.text.split() if word.startswith("cron/")]
    assert result.text == (
        "@daily gorilla cron {} --attempts 1 -- bash -o pipefail -c 'a | b'\n"
        "@daily gorilla cron {} -- bash -o pipefail -c 'is-primary && c | d'\n"
        "# gorilla: accept\n@daily gorilla cron {} --wait-all --attempts 1 -c 'e &'\n"
        "# gorilla: local\n@daily logrotate f >> g 2>&1\n"
        "@daily gorilla cron h --timeout 9 -- bash -o pipefail -c 'h | i'\n"
        "# gorilla: local\n@daily ( j; l ) >> k 2>&1\n"
        "@daily gorilla cron {} --attempts 1 -c 'm || true'\n"
    ).format(*names)
    assert [doubt.line for doubt in result.doubts] == [2, 7]
    assert [doubt.line for doubt in result.settled] == [1, 2, 5]
    assert convert(result.text.rstrip(), **settings).text == result.text


def test_a_terminal_shows_a_better_line_in_one_piece():
    (doubt,) = convert("0 3 * * * dump | gzip").doubts

    assert render_view(doubt.full_text, 30)[-1] == doubt.better


@pytest.mark.parametrize(
    ("text", "programs"),
    [
        ("[[ a < b && ( -d c ) ]] && d", ["[[", "d"]),
        ("a=(x y); b", ["", "b"]),
        ("echo $'a\\'; b'; c", ["echo", "c"]),
        ("((a > 1 && b)) && c", ["((a > 1 && b))", "c"]),
    ],
)
def test_bashs_own_syntax_is_not_taken_for_commands(text, programs):
    assert [command.program for command in parse_shell_line(text, {}).commands] == programs


@pytest.mark.parametrize(
    "command",
    [
        "su - app -c dump > /dev/null 2>&1",
        "cd /a && sudo -u app dump >> log 2>&1",
        "flock /a -c '/usr/sbin/runuser -u app dump' >> log 2>&1",
    ],
)
def test_a_line_that_changes_the_user_keeps_its_redirections_without_advice(command):
    result = convert(DAILY + command)

    assert (result.converted, result.logging, result.notes) == (1, 0, [])
    assert result.text.endswith(" 2>&1'\n")


def test_a_long_line_is_converted_unless_debians_cron_may_read_it():
    line = f"{DAILY}dump {'a' * 1000}"

    assert [convert(line, cron).converted for cron in (Cron.CRONIE, Cron.DEBIAN, None)] == [1, 0, 0]


@pytest.mark.parametrize(
    ("command", "kinds", "remedy"),
    [
        ("apt-get update; apt-get upgrade", ["machineWork", "lastCommand"], "# gorilla: local"),
        ("pgrep a || systemctl start a", ["machineWork", "guard"], "# gorilla: local"),
        ("systemctl is-active a && dump", ["guard"], "a && gorilla cron"),
        ("ps ax | grep -q dump || dump &", ["guard", "background"], "mark a watchdog as local"),
        ("dump | grep -v a || true", ["filter", "lastCommand"], "[ $? = 1 ]"),
        ("dump &> log", ["background"], "> log 2>&1"),
    ],
)
def test_a_line_gets_all_its_reasons_but_only_one_remedy(command, kinds, remedy):
    result = convert(DAILY + command)

    first, *others = advise_once(result.doubts)

    assert [doubt.kind for doubt in (first, *others)] == kinds
    assert remedy in first.full_text
    assert not [doubt for doubt in others if ". " in doubt.full_text or "; " in doubt.full_text]
    assert result.notes == []


def test_an_upload_with_curl_is_a_step_whose_failure_counts():
    (doubt,) = convert(f"{DAILY}dump; curl -fT rows https://a.test/").doubts

    assert doubt.better.endswith("'dump && curl -fT rows https://a.test/'")


@pytest.mark.parametrize(
    ("command", "is_noted"),
    [
        ("curl -s https://a.test/ > /dev/null 2>&1", True),
        ("cd /a && timeout 9 /usr/bin/curl -sofile --fail-early https://a.test/", True),
        ("flock /a -c 'curl https://a.test/monitor'", True),
        ("dump && curl -T rows https://a.test/", True),
        ("curl -sSfL https://a.test/", False),
        ("curl --fail-with-body https://a.test/", False),
        ("curl -K /etc/a.curl", False),
        ("curl ftp://a.test/", False),
        ("dump && curl -s https://a.test/", False),
        ("echo curl https://a.test/", False),
        ("curl https://a.test/ # gorilla: accept", False),
        ("curl https://a.test/ # gorilla: local", False),
    ],
)
def test_a_curl_whose_work_may_fail_unnoticed_is_noted_and_never_rewritten(command, is_noted):
    result = convert(DAILY + command, writes_certain=True)

    assert any("curl -fsS" in note.text for note in result.notes) == is_noted
    assert (result.doubts, result.settled) == ([], [])
