"""Crontab lines are read as cron reads them, and ``gorilla`` is found in them as by a shell."""

import click
import pytest

from gorilla.cli.app import root
from gorilla.cli.crontab.reading.invocations import find_invocations
from gorilla.cli.crontab.reading.lines import Cron, parse_crontab
from tests.support.cli.cron_model import read_command


def line_of(command, variables=""):
    [line] = parse_crontab(f"{variables}\n@daily {command}\n".encode()).jobs
    return line


def test_each_job_has_its_schedule_user_and_the_variables_above_it():
    text = b"A = 'x '\n# B=1\n1  2\t3 4 5 root a=b c\nA=y # z\nB=\n-@daily\tnobody  d\n1 2 3 root\n"

    crontab = parse_crontab(text, has_user_column=True)

    assert [(x.number, x.schedule, x.user, x.command, x.variables) for x in crontab.jobs] == [
        (3, "1 2 3 4 5", "root", "a=b c", {"A": "x "}),
        (6, "@daily", "nobody", "d", {"A": "y # z", "B": ""}),
    ]
    assert (crontab.malformed, crontab.flaws) == ((7,), ())


@pytest.mark.parametrize("cron", Cron)
@pytest.mark.parametrize("command", [r"a \% \\ \\\% \x # b", r"a \\%in%put", "a \\"])
def test_the_shells_text_is_that_of_each_cron_also_after_a_rewrite(cron, command):
    line = line_of(command)
    rewritten = line.with_shell_text(line.shell_text(cron), cron).removeprefix("@daily ")

    assert line.shell_text(cron) == read_command(command, cron)[0]
    assert read_command(rewritten, cron) == read_command(command, cron)


@pytest.mark.parametrize(
    "command",
    [
        "gorilla cron db/a -c 'x | y > z'",
        "A=1 nice -n 5 /srv/bin/gorilla --context prod cron -q --wait=1h 'db/a' -- x -c y",
        'cd /x && flock /run/l "$G" run --timeout 5 db/$N x --wait 1 # | y',
        "flock /run/l -c 'python3 -m gorilla.cli cron db/a -- x'",
        "gorilla cron db/a -c 'date +%F'",
        "gorilla cron db/a -c x >> log 2>&1 < in",
        "gorilla cron db/a -c x > /dev/null 2>/proc/1/fd/2;",
        "gorilla cron db/a -- x $(y | z) \\; %a | b",
        "gorilla cron db/a -c x || { echo failed | mail ops; y > z; }",
        "if [ -d /x ]; then gorilla cron db/a -c x; fi",
    ],
)
def test_a_safe_invocation_is_found(command):
    [found] = find_invocations(line_of(command, "G=/srv/gorilla\nN=a"))

    assert (found.name.text, found.outside) == ("db/a", "")


@pytest.mark.parametrize(
    "command", ["echo gorilla cron a", "gorilla job list", "a # gorilla cron a", "sh -c $LOOP"]
)
def test_other_lines_have_no_invocation(command):
    assert find_invocations(line_of(command, "LOOP=sh -c $LOOP gorilla")) == []


@pytest.mark.parametrize(
    ("command", "outside", "corrected"),
    [
        ("gorilla cron a -c x | gzip > f # z", "|", "gorilla cron a -c 'x | gzip > f' # z"),
        ("gorilla run a -- x 'y z' && b", "&&", "gorilla run a -c 'x '\\''y z'\\'' && b'"),
        ("cd /x; gorilla run a x \\%F; b%in", ";", "cd /x; gorilla run a -c 'x \\%F; b'%in"),
        ("gorilla cron a -c 'x; y' 2>f", "2> f", "gorilla cron a -c '(x; y) 2>f'"),
        ("gorilla cron a -c x &>f", "&> f", "gorilla cron a -c 'x &>f'"),
        ("gorilla cron a -c x || y && z", "&&", "gorilla cron a -c 'x || y && z'"),
        ("gorilla cron a -c x & y", "&", "gorilla cron a -c 'x & y'"),
        ("(gorilla cron a -c x) > f", "> f", ""),
        ("{ gorilla cron a -c x; } | y", "|", ""),
        ("gorilla cron a -c x && (y)", "&&", "gorilla cron a -c 'x && (y)'"),
        ("sh -c 'gorilla cron a -- x' | y", "|", ""),
        ("gorilla cron a -c x -q | y", "|", ""),
    ],
)
def test_what_follows_outside_the_quotes_is_named_and_moved_inside(command, outside, corrected):
    [found] = find_invocations(line_of(command))

    assert (found.outside, found.corrected.removeprefix("@daily ")) == (outside, corrected)


@pytest.mark.parametrize("subcommand", ["run", "cron"])
def test_the_name_is_found_after_every_option(subcommand):
    context = click.Context(root)
    parameters = root.get_command(context, subcommand).get_params(context)

    for option in (one for one in parameters if isinstance(one, click.Option)):
        for name in (*option.opts, *option.secondary_opts):
            words = name if option.is_flag else f"{name} value"
            [found] = find_invocations(line_of(f"gorilla {subcommand} {words} job x"))
            assert found.name.text == "job", name
