"""Every ``gorilla`` command line in the manual uses commands and options that exist."""

import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from gorilla.cli.app import root
from gorilla.cli.invocation import PROGRAM
from gorilla.cli.options import GLOBAL_OPTIONS
from gorilla.cli.run.commands import CommandWithProgram
from tests.support.tree import ROOT

PAGES = [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]
INLINE = re.compile(r"`(gorilla [^`]+)`")
LINE = re.compile(r"(?m)^(?:\$ |.*\$\(| *)(gorilla [a-z][^\n]*?)(?:\)|$)")
BLOCK = re.compile(r"(?ms)^```(?:console|sh)\n(.*?)^```")


def find_command_lines(page: Path) -> Iterator[str]:
    text = page.read_text(encoding="utf-8")
    yield from (" ".join(found.split()) for found in INLINE.findall(text))
    for block in BLOCK.findall(text):
        yield from LINE.findall(block.replace("\\\n", " "))


def split_arguments(line: str) -> list[str]:
    """Return the arguments of ``gorilla``, up to ``--`` or a shell operator."""
    lexer = shlex.shlex(line, posix=True, punctuation_chars="|&;<>")
    lexer.whitespace_split = True
    lexer.commenters = "#"
    words = list(lexer)
    ends = [number for number, word in enumerate(words) if word == "--" or word[:1] in {*"|&;<>"}]
    return words[1 : ends[0] if ends else None]


def find_mistake(line: str) -> str | None:
    """Return a description of the unknown command or options in a command line, or None."""
    command: click.Command = root
    words = split_arguments(line)
    context = click.Context(root, info_name=PROGRAM)
    while words and isinstance(command, click.Group) and not words[0].startswith("-"):
        name = words.pop(0)
        if name[0] in "…|[" or name.isupper():
            return None
        found = command.get_command(context, name)
        if found is None:
            return f"there is no {name}"
        command = found
    if isinstance(command, CommandWithProgram):
        words = words[: command.find_program_index(context, words)]
    known = {
        name
        for option in [*command.params, *GLOBAL_OPTIONS]
        for name in (*option.opts, *option.secondary_opts)
    } | {"--help", "--version"}
    strange = [word for word in words if word.startswith("-") and word.split("=")[0] not in known]
    return f"there is no {', '.join(strange)}" if strange else None


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_a_page_uses_only_existing_commands_and_options(page: Path):
    mistakes = {
        line: mistake for line in find_command_lines(page) if (mistake := find_mistake(line))
    }

    assert mistakes == {}


def test_the_checker_finds_command_lines_and_detects_mistakes():
    found = [line for page in PAGES for line in find_command_lines(page)]

    assert len(found) > 100
    assert find_mistake("gorilla run x --no-wait -- ./a --strange") is None
    assert find_mistake("gorilla run x ./a --strange") is None
    assert find_mistake("gorilla run x --strange ./a") == "there is no --strange"
    assert find_mistake("gorilla lock list --prefix a | grep --color b") is None
    assert find_mistake("gorilla history --resource x") == "there is no --resource"
    assert find_mistake("gorilla lock lust") == "there is no lust"
