"""Options before a command's first word are ours, those after it are the command's."""

import re

import click
import pytest
from click.shell_completion import ShellComplete

from gorilla.cli.app import root
from gorilla.cli.run.commands import elect, run
from tests.support.cli.invoking import gorilla


def parse_params(command, *args):
    return command.make_context(command.name, list(args)).params


@pytest.mark.parametrize(
    ("args", "words"),
    [
        (["a", "pg_dump", "-h", "db1", "shop"], ["pg_dump", "-h", "db1", "shop"]),
        (["a", "./job", "--timeout", "5", "--help"], ["./job", "--timeout", "5", "--help"]),
        (["a", "--", "./job", "--timeout", "5"], ["./job", "--timeout", "5"]),
        (["--", "a", "./job", "--timeout", "5"], ["./job", "--timeout", "5"]),
        (["a", "git", "checkout", "--", "file"], ["git", "checkout", "--", "file"]),
        (["a", "--", "npm", "x", "--", "-v"], ["npm", "x", "--", "-v"]),
        (["a", "-"], ["-"]),
        (["a", "--", "-odd-", "-x"], ["-odd-", "-x"]),
    ],
)
@pytest.mark.parametrize("command", [run, elect])
def test_all_arguments_from_the_commands_first_word_belong_to_the_command(command, args, words):
    assert parse_params(command, *args)["command"] == tuple(words)


@pytest.mark.parametrize(
    "args",
    [
        ["--timeout", "30", "--reason", "--", "a", "sh", "-c"],
        ["a", "--timeout", "30", "--reason", "--", "--", "sh", "-c"],
        ["--timeout=30", "a", "-ojson", "--reason=--", "sh", "-c"],
        ["-o", "json", "--reason", "--", "a", "--timeout", "30s", "sh", "-c"],
    ],
)
@pytest.mark.parametrize("command", [run, elect])
def test_options_before_and_after_the_lock_name_belong_to_gorilla(command, args):
    found = parse_params(command, *args)

    assert found["command"] == ("sh", "-c")
    assert found["resource" if command is run else "name"] == "a"
    assert (found["timeout"], found["reason"]) == (30, "--")


@pytest.mark.parametrize(
    "args", [["--strange", "a", "x"], ["a", "--strange", "x"], ["a", "--wait"]]
)
def test_unknown_or_incomplete_option_before_the_command_is_rejected(args):
    with pytest.raises(click.UsageError, match=r"--strange|--wait"):
        parse_params(run, *args)


@pytest.mark.parametrize(
    ("words", "named"),
    [
        (["./backup.sh", "--no-wait"], "--no-wait is passed to ./backup.sh"),
        (["x", "a", "--timeout", "30s", "--no-wait"], "--timeout, --no-wait are passed to x"),
        (["x", "--owner=a", "--pass-token", "--", "-v"], "--owner, --pass-token are passed to x"),
        (["./job", "--max-runtime", "1s"], "--max-runtime is passed to ./job"),
        (["./job", "-v", "--max-runtime=1s"], "--max-runtime is passed to ./job"),
        # No working script contains these lines, or the options may be the command's own.
        (["az", "vm", "create", "--name", "a", "--no-wait"], None),
        (["az", "-h", "--no-wait"], None),
        (["sh", "-c", "x", "--no-wait"], None),
        (["x", "--timeout", "soon", "--no-wait"], None),
        (["x", "--timeout", "30s", "--token", "secret"], None),
        (["--", "./backup.sh", "--no-wait"], None),
        (["x", "--", "--no-wait"], None),
    ],
)
def test_gorilla_option_placed_after_the_command_gives_a_warning(words, named):
    # The lease is too short, so that no request is sent.
    err = gorilla("run", "a", "--timeout", "0.1", *words).err

    assert "too short to extend the lock" in err
    assert ("warning" in err) is (named is not None)
    assert named is None or named in " ".join(err.split())


@pytest.mark.parametrize(
    ("line", "code", "told"),
    [
        ("-- ./backup.sh", 2, "name before -- is missing; write: gorilla run NAME -- ./backup.sh"),
        ("--no-wait -- ./x", 2, "write: gorilla run NAME -- ./x"),
        ("-- python no-such.py", 127, "write: gorilla run NAME -- python no-such.py"),
        ("x --wait -- true", 2, "--wait needs a value before --"),
        ("x \u2014no-wait -- true", 127, "\u2014no-wait has a long dash; write: --no-wait"),
        ("\u2013no-wait no-such -- true", 2, "write --no-wait"),
        ("x \u2014 true", 127, "\u2014 has a long dash; write: --"),
    ],
)
def test_mistyped_command_line_gets_a_suggested_correction(line, code, told):
    ran = gorilla("run", *line.split())

    assert ran.code == code
    assert told in ran.err


def test_command_that_is_not_found_gets_a_plain_error_without_a_suggestion():
    ran = gorilla("run", "a", "--", "no-such", "--", "\u2014")

    assert ran.sentence == "no-such: No such file or directory."


def test_gorilla_options_are_not_completed_after_the_wrapped_command():
    def offered(*args):
        return {one.value for one in ShellComplete(root, {}, "", "").get_completions([*args], "--")}

    assert "--no-wait" in offered("run", "a")
    assert offered("run", "a", "pg_dump") == set()


def test_help_lists_each_option_once_in_the_section_of_its_purpose():
    text = gorilla("run", "--help").out
    listed = re.findall(r"(?m)^  (?:-\w, )?(--[\w-]+)", text.partition("The command:\n")[2])

    own = [one.opts[-1] for one in run.params if isinstance(one, click.Option)]
    assert listed[: len(own) + 1] == [*own, "--help"]
    assert text.index("Running once:") < text.index("  --attempts") < text.index("Waiting:")


def test_an_option_typed_with_an_em_dash_is_not_parsed_as_a_lock_name():
    ran = gorilla("lock", "acquire", "x", "\u2014shared")

    assert (ran.code, "write --shared" in ran.err) == (2, True)
