"""Runs the shell and Python blocks of a page of ``docs`` in order, as a reader would.

All ``sh`` blocks of a page go to one shell, and all ``python`` blocks to one interpreter; both work
in one directory, and write to a terminal. Blocks that begin with ``# as an operator`` have a shell
of their own. What a block writes, to stdout or stderr, must be the ``text`` block below it: lengths
of spaces do not count, and ``…`` stands for anything.
"""

import contextlib
import fcntl
import os
import pty
import re
import select
import shutil
import signal
import struct
import subprocess
import sys
import termios
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

from tests.support.docs.pages import Block
from tests.support.tree import ROOT

DEADLINE_S = 180.0
COLUMNS = 400
"""So wide that no line is folded, wherever a page folds it."""
PROGRAMS = Path(sys.executable).parent

_MARK = "=== end of a block ==="
_END = f"\r\n{_MARK}\r\n".encode()
_SHELL = f"""
while read -r block <&3; do . "$block"; echo; echo '{_MARK}'; done 3<&0 </dev/null
"""
_PYTHON = f"""
import sys
names = {{"__name__": "__main__"}}
for path in map(str.strip, sys.stdin):
    with open(path, encoding="utf-8") as file:
        exec(compile(file.read(), path, "exec"), names)
    print("\\n{_MARK}", flush=True)
"""
_COMMANDS = {"sh": ["/bin/sh", "-eu", "-c", _SHELL], "python": [sys.executable, "-c", _PYTHON]}
_AS_OPERATOR = "# as an operator\n"


class _Interpreter:
    """A process that runs one block after the other, at a terminal."""

    def __init__(
        self, command: Sequence[str], environment: Mapping[str, str], directory: Path
    ) -> None:
        self._terminal, theirs = pty.openpty()
        fcntl.ioctl(theirs, termios.TIOCSWINSZ, struct.pack("HHHH", 50, COLUMNS, 0, 0))
        self._process = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=theirs,
            stderr=theirs,
            env=environment,
            cwd=directory,
            start_new_session=True,
        )
        os.close(theirs)

    def run(self, path: Path) -> str:
        """Run a file, and return what was written until its end."""
        assert self._process.stdin is not None
        self._process.stdin.write(f"{path}\n".encode())
        self._process.stdin.flush()
        output, deadline_s = b"", time.monotonic() + DEADLINE_S
        while not output.endswith(_END):
            data = self._read(deadline_s)
            assert data, f"{path.name} did not come to its end, and wrote:\n{output.decode()}"
            output += data
        return output.removesuffix(_END).decode().replace("\r\n", "\n")

    def _read(self, deadline_s: float) -> bytes:
        left_s = max(0.0, deadline_s - time.monotonic())
        ready, _, _ = select.select([self._terminal], [], [], left_s)
        try:
            return os.read(self._terminal, 65_536) if ready else b""
        except OSError:  # EIO: the process has closed the terminal
            return b""

    def close(self) -> None:
        """Stop the interpreter and its background processes."""
        assert self._process.stdin is not None
        self._process.stdin.close()
        try:
            self._process.wait(DEADLINE_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        with contextlib.suppress(ProcessLookupError):
            # A failed page may have left background processes.
            os.killpg(self._process.pid, signal.SIGTERM)
        os.close(self._terminal)


def follow(
    blocks: Sequence[Block],
    settings: Mapping[str, str],
    directory: Path,
    operator: Mapping[str, str] | None = None,
) -> None:
    """Run the blocks of a page; each must print the output shown below it.

    ``settings`` are the reader's variables, and ``operator`` those that differ for an operator.
    """
    assert any(block.output for block in blocks)
    environment = {
        "PATH": f"{PROGRAMS}:{os.environ['PATH']}",
        "HOME": str(directory),
        "USER": "anna",
        "LOGNAME": "anna",
        "TERM": "xterm",
        "NO_COLOR": "1",
        **settings,
    }
    directory.mkdir(parents=True, exist_ok=True)
    shutil.copy(ROOT / "clients" / "javascript" / "gorilla.mjs", directory)
    interpreters: dict[tuple[str, bool], _Interpreter] = {}
    try:
        for number, block in enumerate(blocks):
            path = directory / (block.file or f".block-{number}")
            path.write_text(block.code, encoding="utf-8")
            if block.file:
                continue
            as_operator = block.code.startswith(_AS_OPERATOR)
            key = block.language, as_operator
            if key not in interpreters:
                variables = {**environment, **(operator or {})} if as_operator else environment
                interpreters[key] = _Interpreter(_COMMANDS[block.language], variables, directory)
            check(block, interpreters[key].run(path))
    finally:
        for interpreter in interpreters.values():
            interpreter.close()


def check(block: Block, written: str) -> None:
    """Compare a block's output with the output shown below it."""
    assert matches_output(block.output, written), (
        f"under {block.heading!r}:\n{block.code}\nwrote:\n{written}\ninstead of:\n{block.output}"
    )


def matches_output(told: str, written: str) -> bool:
    """Return whether a block's output matches the page, where ``…`` matches anything."""
    pattern = r"\n".join(
        ".*".join(re.escape(part) for part in line.split("…")) for line in _lines(told)
    )
    return re.fullmatch(pattern, "\n".join(_lines(written))) is not None


def _lines(text: str) -> list[str]:
    return [" ".join(line.split()) for line in text.strip().splitlines()]
