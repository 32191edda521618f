"""The command line's framework: global options, help, lazy imports and exit codes."""

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import click
import pytest
from click.shell_completion import ShellComplete

from gorilla.cli.app import TOP_LEVEL_COMMANDS, root
from gorilla.cli.failures import ExitCode
from gorilla.cli.options import GLOBAL_OPTIONS, CommandGroup, LeafCommand
from tests.support.cli.commands import COMMANDS, VERBS
from tests.support.cli.invoking import DEAD, PROGRAM, Terminal, at_terminal, clean, gorilla, process
from tools.docs import command_line, manual


def test_global_options_work_before_or_after_the_command_and_the_last_wins(tmp_path):
    before = gorilla("--deadline", "5", "context", "show", "-o", "yaml", home=tmp_path)
    between = gorilla("-o", "json", "context", "--deadline", "5", "show", "-o", "yaml")
    twice = gorilla("--deadline", "9", "context", "show", "--deadline", "5", "-o", "yaml")

    assert before.out == between.out.replace("/nonexistent", str(tmp_path))
    assert "value: 5\n    source: option --deadline" in twice.out


@pytest.mark.parametrize(
    "line",
    [
        "checkpoint delete --yes --prefix a/ --prefix b/",
        "label list --failed --prefix a/ --prefix b/",
        "job list --state missed --state failed",
        "job retire a --reason r --yes --schedule @daily --schedule @weekly",
        "lock list --owner anna --owner ben",
        "lock force-release a --reason r --yes --fencing-token 1 --fencing-token 2",
        "history --ended forced --ended expired",
        "token audit --identity a --identity b",
    ],
)
def test_a_second_value_of_an_option_that_selects_overrides_the_first_with_a_warning(line):
    ran = gorilla(*line.split(), GORILLA_ENDPOINTS=DEAD, GORILLA_DEADLINE="0.1")

    assert ran.code == ExitCode.UNAVAILABLE
    assert f"{line.split()[-2]} is given more than once" in ran.err


@pytest.mark.parametrize(("command", "context"), VERBS)
def test_every_command_has_help_with_an_example_that_can_be_run(command, context):
    assert isinstance(command, LeafCommand)
    assert command.help, "say what it does"
    assert command.examples, "show it"
    assert all(option.help for option in command.params if isinstance(option, click.Option))
    name = context.command_path.split()[-1]
    assert any(name in line.split() for line in command.examples)


@pytest.mark.parametrize(("command", "context"), VERBS)
def test_every_help_example_parses(command, context):
    for line in command.examples:
        if "gorilla " not in line:
            continue
        words = shlex.split(line.partition("gorilla ")[2].rstrip(")"), comments=True)
        words = words[: words.index(">")] if ">" in words else words
        parent = click.Context(root, info_name="gorilla")
        found: click.Command = root
        while isinstance(found, click.Group):
            # Global options may stand before the noun.
            found = found.get_command(parent, words.pop(0))
            assert found is not None, line
        with found.make_context(context.info_name, words, parent=parent) as made:
            assert made.command is found, line


@pytest.mark.parametrize(("command", "context"), VERBS)
def test_no_command_has_duplicate_parameter_or_option_names(command, context):
    names = [one.name for one in command.get_params(context)]
    options = [name for one in command.get_params(context) for name in one.opts]

    assert len(set(names)) == len(names)
    assert len(set(options)) == len(options)


@pytest.mark.parametrize(("command", "context"), VERBS)
def test_help_fits_eighty_columns_and_shows_the_examples(command, context):
    shown = gorilla(*context.command_path.split()[1:], "--help")

    assert (shown.code, shown.err) == (0, "")
    assert "Examples:" in shown.out
    body = shown.out.partition("Examples:")[0]
    assert max(map(len, body.splitlines())) <= 80
    assert not re.search(r"\w-\n|\u2011", body), "an option is split or can't be copied"


def test_every_top_level_command_loads_and_has_a_summary():
    for name, place in TOP_LEVEL_COMMANDS.items():
        found = root.get_command(click.Context(root), name)

        assert isinstance(found, CommandGroup | LeafCommand), name
        assert place.text.endswith("."), name


def test_help_lists_every_command_in_one_group_before_the_options():
    parts = re.split(r"(?m)^(\w[\w ]*):$", gorilla("--help").out)
    sections = dict(zip(parts[1::2], parts[2::2], strict=True))
    groups = ["Commands for jobs", "Commands for locks", "Commands for operation"]
    listed = re.findall(r"(?m)^  (\w+)", "".join(sections[title] for title in groups))

    assert list(sections) == [*groups, "Options", "Global options"]
    assert listed == root.list_commands(click.Context(root))
    assert re.findall(r"(?m)^## (Commands .*)", command_line.page()) == groups
    assert re.findall(r'(?m)^\.SH "(COMMANDS.*)"', manual.gorilla()) == [*map(str.upper, groups)]


def test_help_of_a_group_has_each_whole_summary_before_the_options():
    text = " ".join(gorilla("crontab", "--help").out.partition("Options:")[0].split())

    assert "or register your edits with the cluster. convert " in text
    assert "probe" not in text


def test_cron_help_omits_rare_options_that_are_still_completed_and_in_the_reference():
    text = gorilla("cron", "--help").out
    listed = set(re.findall(r"(?m)^  (?:-\w, )?(--[\w-]+)", text))
    cron = root.get_command(click.Context(root), "cron")
    every = {one.opts[-1] for one in cron.params if isinstance(one, click.Option)}
    completed = ShellComplete(root, {}, "", "").get_completions(["cron", "a"], "--")
    reference = command_line.page().partition("# gorilla cron\n")[2].partition("\n#")[0]
    man_page = manual.gorilla().partition('.SS "gorilla cron"')[2].partition(".SS")[0]

    assert "0 3 * * * /usr/local/bin/gorilla cron " in text
    assert {"--command", "--max-runtime", "--attempts"} <= listed
    assert {"--session", "--kill-after", "--wait"} <= every - listed
    assert every <= {one.value for one in completed}
    assert every <= set(re.findall(r"(?m)^\| `(?:-\w, )?(--[\w-]+)", reference))
    assert every <= set(re.findall(r"--[\w-]+", man_page.replace("\\-", "-")))


def test_missing_subcommand_shows_the_help_and_is_a_usage_error():
    nothing, noun = gorilla(), gorilla("lock")

    assert (nothing.code, noun.code, nothing.out, noun.out) == (
        ExitCode.USAGE,
        ExitCode.USAGE,
        "",
        "",
    )
    assert nothing.err.startswith("Usage: gorilla")
    assert "acquire" in noun.err


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (("nonsense",), "No such command 'nonsense'. See: gorilla --help"),
        (("lock", "lst"), "No such command 'lst'. Did you mean 'list'? See: gorilla lock --help"),
        (("lock", "show"), "Missing argument 'RESOURCE'. See: gorilla lock show --help"),
        (
            ("lock", "list", "--limit", "0"),
            "Invalid value for '--limit': 0 is not in the range x>=1. See: gorilla lock list",
        ),
        (("--deadline", "0", "lock", "list"), "must be more than 0 seconds."),
        (("lock", "acquire", "a", "--timeout", "soon"), "'soon' is not a length of time"),
        (("history", "--at", "noon"), "'noon' is not a time; use 2025-05-04T03:12:00"),
        (("-o", "xml", "lock", "list"), "'xml' is not one of 'table', 'json', 'yaml'."),
    ],
)
def test_usage_error_is_one_line_that_points_to_the_help(arguments, said):
    ran = gorilla(*arguments)

    assert (ran.code, ran.out) == (ExitCode.USAGE, "")
    assert said in ran.err
    assert ran.err.count("\n") == 1


@pytest.mark.parametrize(
    "command",
    [
        ("lock", "release", "a", "{}"),
        ("lock", "extend", "a", "{}", "--timeout", "5"),
        ("lock", "extend", "--timeout", "5", "--group", "{}"),
        ("lock", "status", "a", "{}", "-o", "json"),
        ("session", "end", "{}"),
        ("lock", "acquire", "a", "--session", "{}"),
    ],
    ids=" ".join,
)
@pytest.mark.parametrize("secret", ["-qoh8lM90p1Wf3RUUpmQxv", "--8lM90p1Wf3RUUpmQxv_-.1"])
def test_secret_that_begins_with_a_dash_is_not_parsed_as_an_option(command, secret):
    arguments = [part.format(secret) for part in command]

    ran = gorilla(*arguments, "--endpoint", DEAD, "--deadline", "1")

    assert ran.code == ExitCode.UNAVAILABLE, ran


def test_version_option_prints_the_version():
    assert gorilla("--version").out.startswith("gorilla 0.")


def test_help_does_not_import_unneeded_modules():
    script = (
        "import sys\nfrom gorilla.cli.app import root\n"
        "try:\n    root.main(['lock', '--help'])\n"
        "finally:\n    print(*sys.modules, file=sys.stderr)"
    )
    done = subprocess.run(
        [sys.executable, "-c", script], capture_output=True, text=True, env=clean({}), check=True
    )
    loaded = set(done.stderr.split())

    assert loaded.isdisjoint({"yaml", "aiohttp", "wcwidth"})
    assert "gorilla.cli.cluster.commands" not in loaded


def test_root_help_imports_no_command():
    script = (
        "import sys\nfrom gorilla.cli.app import root\n"
        "try:\n    root.main(['--help'])\n"
        "finally:\n    print(*sys.modules, file=sys.stderr)"
    )

    loaded = set(process(python=("-c", script)).err.split())

    assert "gorilla.cli.app" in loaded
    assert loaded.isdisjoint(f"gorilla.cli.{one.module}" for one in TOP_LEVEL_COMMANDS.values())


def test_internal_error_is_reported_as_a_bug_with_a_traceback_only_in_debug_mode():
    script = (
        "import click, sys\nfrom gorilla.cli.app import root\n"
        "@root.command()\ndef broken():\n    raise ZeroDivisionError('oops')\n"
        "root.main(['broken'])"
    )

    plain = process(python=("-c", script))
    traced = process(python=("-c", script), GORILLA_DEBUG="1")

    assert (plain.code, traced.code) == (ExitCode.SOFTWARE, ExitCode.SOFTWARE)
    assert plain.err == (
        "gorilla: This is a bug: ZeroDivisionError: oops. Set GORILLA_DEBUG=1 to see where.\n"
    )
    assert "Traceback" in traced.err


def test_confirmation_without_a_terminal_fails_before_any_request():
    ran = gorilla("lock", "force-release", "a", "--reason", "r", "--endpoint", DEAD)

    assert ran.code == ExitCode.USAGE
    assert ran.sentence == "Confirmation is needed, but there is no terminal: add --yes."


def test_failure_is_red_on_a_terminal_unless_colour_is_disabled():
    command = ("lock", "list", "--endpoint", DEAD, "--deadline", "1")
    red, plain = Terminal(*command), Terminal(*command, "--no-color")
    by_name = Terminal(*command, NO_COLOR="1")

    codes = [terminal.end() for terminal in (red, plain, by_name)]

    assert codes == [ExitCode.UNAVAILABLE] * 3
    assert "\x1b[31mgorilla: No node" in red.raw
    assert "\x1b" not in plain.raw + by_name.raw
    assert max(map(len, red.text.splitlines())) <= 80


@pytest.mark.parametrize("columns", [60, 80, 120, 200])
def test_help_fits_the_terminal(columns):
    shown = at_terminal("--help", columns=columns)

    assert "Show who held a lock, when" in " ".join(shown.split())
    assert max(map(len, shown.splitlines())) <= min(columns, 100)


def test_the_reference_page_has_every_command_option_and_exit_code():
    page = command_line.page()

    for command, context in COMMANDS[1:]:
        if not context.command_path.startswith("gorilla cluster policy "):  # an alias
            assert f"# {context.command_path}\n" in page
        for option in command.params:
            if isinstance(option, click.Option):
                assert f"`{option.opts[0]}" in page
    for option in GLOBAL_OPTIONS:
        assert option.opts[0] in page
    for code in ExitCode:
        assert f"| {int(code)} | `{code.name}` |" in page


def test_console_script_and_python_m_run_the_same_program():
    name = Path(sys.executable).with_name("gorilla")
    done = subprocess.run(
        [name, "--version"], capture_output=True, text=True, env=clean({}), check=False
    )

    assert (done.returncode, done.stdout) == (0, process("--version").out)
    assert PROGRAM[0] == sys.executable
    assert os.access(name, os.X_OK)
