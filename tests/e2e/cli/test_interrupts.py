"""Ctrl-C ends a command at any moment: at once, and without a traceback or a bug report."""

import signal
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from gorilla.cli.failures import ExitCode
from tests.support.cli.invoking import Terminal
from tests.support.cli.shell import Shell
from tests.support.cluster.real_cluster import running_nodes
from tests.support.selection import sized

pytestmark = pytest.mark.e2e

MOMENTS_MS = range(0, 620, 30)
SAMPLING_STRIDE = sized(7, 1)
"""Each command is tried at every n-th moment, and the next command at other ones."""
CONCURRENCY = 2
STARTUP_S_MAX = 3.0
INTERRUPTED_CODES = {ExitCode.INTERRUPTED, -signal.SIGINT}
"""The command exits with 130 or dies of SIGINT: a shell shows both as 130."""

LONG_RUNNING_COMMANDS = {
    "top": ("lock", "top", "--interval", "0.2"),
    "watch": ("lock", "watch", "--since", "0"),
    "status": ("cluster", "status", "--watch", "--interval", "0.1"),
    "acquire": ("lock", "acquire", "held", "--wait", "60", "--timeout", "60"),
    "run": ("run", "held", "--", "true"),
    "running": ("run", "free-{moment}", "--", "sleep", "60"),
    "elect": ("elect", "held-{moment}", "--", "sleep", "60"),
    "session": ("session", "keep", "--watch"),
    "bench": ("bench", "--yes", "--seconds", "60", "--connections", "4"),
    "doctor": ("doctor", "--seconds", "60"),
}
SHORT_COMMANDS = {
    "list": ("lock", "list"),
    "look": ("cluster", "status"),
    "history": ("history", "held"),
}
"""Commands that may finish before Ctrl-C arrives."""


@pytest.fixture(scope="module")
def shell(tmp_path_factory):
    with running_nodes(tmp_path_factory.mktemp("node"), count=1) as nodes:
        made = Shell(nodes.url("n1"))
        for name in ("held", *(f"other/{number}" for number in range(20))):
            made.token(name, timeout="1h")
        made.environment["GORILLA_SESSION"] = made.json("session", "open", "--ttl", "1h")["id"]
        yield made


def handles_sigint(pid: int) -> bool | None:
    """Return whether a process handles SIGINT; None before it has exec'd gorilla."""
    if b"gorilla.cli" not in Path(f"/proc/{pid}/cmdline").read_bytes():
        return None
    status = Path(f"/proc/{pid}/status").read_text()
    caught = int(status.partition("SigCgt:")[2].split()[0], 16)
    return bool(caught >> (signal.SIGINT - 1) & 1)


def started(*arguments: str, **environment: str) -> Terminal:
    """Start a command; return once it has replaced the interpreter's own SIGINT handler."""
    terminal = Terminal(*arguments, **environment)
    deadline_s = time.monotonic() + 20
    while not handles_sigint(terminal._pid) and not terminal.text:
        assert time.monotonic() < deadline_s
        time.sleep(0.0005)
    # On a busy machine, polling may miss the gap between the handlers: a handler that lasts this
    # long is ours.
    deadline_s = time.monotonic() + STARTUP_S_MAX
    while handles_sigint(terminal._pid) and not terminal.text and time.monotonic() < deadline_s:
        time.sleep(0.0005)
    return terminal


def interrupt_after(
    arguments: tuple[str, ...], shell: Shell, moment_ms: int
) -> tuple[int, str, str]:
    words = [word.format(moment=moment_ms) for word in arguments]
    terminal = started(*words, **shell.environment)
    time.sleep(moment_ms / 1000)
    terminal.type("\x03")
    return terminal.end(), terminal.text, terminal.raw


def check_interrupts(arguments: tuple[str, ...], shell: Shell, allowed: set[int]) -> None:
    turn = [*LONG_RUNNING_COMMANDS.values(), *SHORT_COMMANDS.values()].index(arguments)
    moments_ms = MOMENTS_MS[turn % SAMPLING_STRIDE :: SAMPLING_STRIDE]
    with ThreadPoolExecutor(CONCURRENCY) as pool:
        ends = list(pool.map(lambda ms: interrupt_after(arguments, shell, ms), moments_ms))
    for moment_ms, (code, text, raw) in zip(moments_ms, ends, strict=True):
        said = f"{' '.join(arguments)} after {moment_ms} ms: {code}\n{text}"
        assert code in allowed, said
        assert "Traceback" not in text, said
        assert "ignored" not in text, said
        assert "bug" not in text, said
        # The terminal is restored: normal screen, visible cursor. An extra restore, if Ctrl-C came
        # just before the switch of screens, does no harm.
        assert raw.count("\x1b[?1049h") <= raw.count("\x1b[?1049l"), said
        assert raw.count("\x1b[?25l") <= raw.count("\x1b[?25h"), said


@pytest.mark.parametrize("name", LONG_RUNNING_COMMANDS)
def test_ctrl_c_at_any_moment_cleanly_ends_a_long_running_command(name, shell):
    check_interrupts(LONG_RUNNING_COMMANDS[name], shell, INTERRUPTED_CODES)


@pytest.mark.parametrize("name", SHORT_COMMANDS)
def test_ctrl_c_at_any_moment_cleanly_ends_a_short_command(name, shell):
    # Without a database, `history` exits as unavailable.
    check_interrupts(
        SHORT_COMMANDS[name], shell, {*INTERRUPTED_CODES, ExitCode.OK, ExitCode.UNAVAILABLE}
    )


def test_interrupted_waiters_leave_the_queue(shell):
    interrupt_after(LONG_RUNNING_COMMANDS["acquire"], shell, 600)
    interrupt_after(LONG_RUNNING_COMMANDS["run"], shell, 600)

    assert shell.json("lock", "show", "held")["waiters"] == []
