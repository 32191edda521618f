"""TAB completion in real shells, with the scripts installed as documented."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import needs
from tests.support.cli.invoking import DEAD, Terminal, clean, gorilla, process
from tests.support.cli.shell import Shell
from tests.support.cluster.real_cluster import running_nodes
from tests.support.selection import long

pytestmark = pytest.mark.e2e

PROGRAMS = Path(sys.executable).parent
SHELLS = ("zsh", "fish")
NAMES = (
    "orders/1", "orders/2", "reports/weekly", "a b", "db:main", "x*", "q'uote", "c,omma", "ü-name",
    "$HOME", "e=f:g h", r"back\slash", '"quoted"', "~tilde", "#hash",
)  # fmt: skip
COMMANDS = ("v $(touch ran) `touch ran` !!,", "w '$(touch ran)' \"$(touch ran)\\")
"""Names that would run something if they were inserted as they are."""

ZSHRC = """
fpath=({functions} $fpath)
autoload -Uz compinit
compinit -u -d {dump}
PS1='>> '
unset zle_bracketed_paste
bindkey -e
show() {{ print -r -- "<<$BUFFER>>" }}
zle -N show
bindkey '^P' show
"""
CONFIG_FISH = """
function fish_prompt; echo -n '>> '; end
function fish_greeting; end
function show; echo "<<"(commandline)">>"; end
bind \\cp show
"""
"""Ctrl-P prints the current line, independently of how the shell draws it."""


@pytest.fixture(scope="module")
def shell(tmp_path_factory):
    """A node with locks of all sorts of names."""
    with running_nodes(tmp_path_factory.mktemp("node"), count=1) as nodes:
        made = Shell(nodes.url("n1"))
        for name in NAMES:
            made.token(name, timeout="1h")
        yield made


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    """A home directory with the completion scripts installed as their instructions say."""
    made = tmp_path_factory.mktemp("home")
    for name in ("prod", "preview", "test"):
        gorilla("context", "add", name, "--endpoint", "http://a", home=made)
    functions = made / ".zfunc"
    functions.mkdir()
    (functions / "_gorilla").write_text(process("completion", "zsh").out)
    (made / ".zshrc").write_text(ZSHRC.format(functions=functions, dump=made / "dump"))
    completions = made / "fish" / "completions"
    completions.mkdir(parents=True)
    (completions / "gorilla.fish").write_text(process("completion", "fish").out)
    (made / "fish" / "config.fish").write_text(CONFIG_FISH)
    (made / ".bashrc").write_text(f"{process('completion', 'bash').out}PS1='>> '\n")
    return made


def settings(home: Path) -> dict[str, str]:
    return {
        "PATH": f"{PROGRAMS}:{os.environ['PATH']}",
        "HOME": str(home),
        "ZDOTDIR": str(home),
        "XDG_CONFIG_HOME": str(home),
        "XDG_DATA_HOME": str(home / "data"),
        "LC_ALL": "C.UTF-8",
    }


def check(name: str, home: Path, typed: str, whole: str, **environment: str) -> None:
    """Type, press TAB, and check that the line becomes ``whole``."""
    terminal = Terminal(needs.program(name), "-i", columns=120, **settings(home), **environment)
    terminal.wait_for(">> ")
    terminal.type(f"{typed}\t\x10")
    terminal.wait_for(re.escape(f"<<{whole}>>"))
    terminal.type("\x15exit\n")
    terminal.end()


@pytest.mark.parametrize("name", SHELLS)
@pytest.mark.parametrize(
    ("typed", "whole"),
    [
        ("gorilla lo", "gorilla lock "),
        long("gorilla hist", "gorilla history "),
        long("gorilla lock rel", "gorilla lock release "),
        ("gorilla lock acquire x --timeo", "gorilla lock acquire x --timeout "),
        long("gorilla --out", "gorilla --output "),
        long("gorilla -o ya", "gorilla -o yaml "),
        ("gorilla --output=ya", "gorilla --output=yaml "),
        ("gorilla context use te", "gorilla context use test "),
        long("gorilla --context pro", "gorilla --context prod "),
        ("true; gorilla lo", "true; gorilla lock "),
    ],
)
@pytest.mark.in_turn("name")
def test_commands_options_and_contexts_are_completed(name, home, typed, whole):
    check(name, home, typed, whole)


@pytest.mark.parametrize("name", SHELLS)
@pytest.mark.parametrize(
    ("typed", "whole"),
    [
        ("show rep", "show reports/weekly "),
        ("show db:", "show db:main "),
        long("show d", "show db:main "),
        long("show a", r"show a\ b "),
        ("show a\\ ", r"show a\ b "),
        ("show 'a ", "show 'a b' "),
        long('show "a ', 'show "a b" '),
        long("show x", r"show x\* "),
        long("show q", r"show q\'uote "),
        long("show c", "show c,omma "),
        long("show ü", "show ü-name "),
        ("show '$", "show '$HOME' "),
        long("show ba", r"show back\\slash "),
        ("list --prefix=rep", "list --prefix=reports/weekly "),
        long("list --prefix rep", "list --prefix reports/weekly "),
    ],
)
@pytest.mark.in_turn("name")
def test_names_of_locks_are_completed(name, home, shell, typed, whole):
    check(name, home, f"gorilla lock {typed}", f"gorilla lock {whole}", **shell.environment)


@pytest.mark.parametrize("name", SHELLS)
@pytest.mark.parametrize("name_of_lock", NAMES[2:])
@pytest.mark.in_turn("name")
def test_completed_lock_name_reaches_the_command_unchanged(
    name, home, shell, name_of_lock, tmp_path
):
    """However the name is quoted, the command that the shell runs receives it unchanged."""
    beginning = name_of_lock[:1] if name_of_lock.startswith(("ü", "a", "b")) else name_of_lock[:-1]
    terminal = Terminal(
        needs.program(name), "-i", columns=120, **settings(home), **shell.environment
    )
    terminal.wait_for(">> ")
    quoted = "'" + beginning.replace("\\", "\\\\" if name == "fish" else "\\")
    if "'" in beginning:
        quoted = f'"{beginning}'
    found = tmp_path / "found"
    terminal.type(f"gorilla lock show -o json {quoted}\t> {found}\n")
    terminal.type("exit\n")
    terminal.end()

    assert json.loads(found.read_text())["resource"] == name_of_lock


@pytest.mark.parametrize("name", ["bash", long("zsh"), long("fish")])
@pytest.mark.parametrize("quote", ["", "'", '"'])
def test_completed_name_is_never_executed_by_the_shell(name, home, quote, tmp_path):
    """Context names are completed like lock names, but need no timely response from a node."""
    config = tmp_path / "config.toml"
    config.write_text("".join(f"[contexts.{json.dumps(one)}]\n" for one in COMMANDS))
    terminal = Terminal(
        needs.program(name), "-i", columns=120, **settings(home), GORILLA_CONFIG_FILE=str(config)
    )
    terminal.wait_for(">> ")
    terminal.type(f"cd {tmp_path}\n")
    wanted = []
    for one in COMMANDS:
        is_left_out = name == "bash" and (quote == '"' or (quote == "'" and "'" in one))
        wanted.append(one[0] if is_left_out else one)
        # fish takes a name that ends with a comma for incomplete.
        closing = quote if is_left_out or (name == "fish" and one.endswith(",")) else ""
        terminal.type(f"gorilla context use {quote}{one[0]}\t{closing} >> found")
        # Ctrl-A goes to the beginning of the line, whose words are then only printed.
        terminal.type("\x01printf '%s\\n' \n")
    terminal.type("exit\n")
    terminal.end()

    assert not (tmp_path / "ran").exists()
    assert (tmp_path / "found").read_text().splitlines()[3::4] == wanted


def fish(home: Path, words: str, **environment: str) -> list[str]:
    """Ask fish what it would offer, without a terminal."""
    done = subprocess.run(
        [needs.program("fish"), "-c", "complete -C $argv[1]", words],
        capture_output=True,
        text=True,
        env=clean({**settings(home), **environment}, home),
        timeout=60,
        check=True,
    )
    return [line.partition("\t")[0] for line in done.stdout.splitlines()]


def test_fish_offers_all_matching_locks_contexts_commands_and_files(home, shell, tmp_path):
    assert fish(home, "gorilla lock release orders/", **shell.environment) == [
        "orders/1",
        "orders/2",
    ]
    assert fish(home, "gorilla context use p") == ["preview", "prod"]
    assert fish(home, "gorilla completion ") == ["bash", "zsh", "fish"]
    (tmp_path / "ca.pem").touch()
    assert fish(home, f"gorilla --ca-file {tmp_path}/ca") == [f"{tmp_path}/ca.pem"]


def test_zsh_lists_all_matching_completions_and_describes_commands(home, shell):
    for typed, listed in (
        ("gorilla lock release orders/", r"orders/1 +orders/2"),
        ("gorilla context use pr", r"preview +prod"),
        ("gorilla completion ", r"zsh +-- Print the script for zsh"),
    ):
        terminal = Terminal(
            needs.program("zsh"), "-i", columns=120, **settings(home), **shell.environment
        )
        terminal.wait_for(">> ")
        terminal.type(f"{typed}\t")
        terminal.wait_for(listed)
        terminal.type("\x15exit\n")
        terminal.end()


@pytest.mark.parametrize("name", SHELLS)
def test_completion_is_empty_and_silent_if_no_node_is_reachable(name, home):
    check(name, home, "gorilla lock show q", "gorilla lock show q", GORILLA_ENDPOINTS=DEAD)
