"""Generates the files of the blocking client that differ from their async twins only in words.

``make generate`` runs it, and a test fails if a generated file is out of date::

    python -m tools.faces

The translation works on tokens, with one table for identifiers and another for docstrings and
messages. An awaited call becomes a plain call, or is wrapped in ``run_now`` if both clients share
the coroutine. Code that differs in more than this is written by hand for each client, in
``bases.py`` and ``keeper.py``, or only for asyncio, in ``_watches.py``.
"""

import io
import re
import subprocess
import sys
import tokenize
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

CLIENT: Final = Path(__file__).parents[1] / "gorilla" / "client"
GENERATED: Final = ("areas", "calls", "client", "factory", "locks")
HEAD: Final = "# Written by `make generate` from gorilla/client/_async/{}.py: change it there.\n"

NAMES: Final = {
    "__aenter__": "__enter__",
    "__aexit__": "__exit__",
    "__aiter__": "__iter__",
    "__anext__": "__next__",
    "_async": "_sync",
    "batching": "blocking",
    "BatchingIo": "BlockingIo",
    "CancellingHold": "HoldBase",
    "finish_async_work": "finish_work",
    "iterate_items": "iterate_items_blocking",
    "TaskCleanupRunner": "CleanupRunner",
    "TaskLeaseKeeper": "ThreadLeaseKeeper",
    "TaskLockBase": "LockBase",
    "TaskOwnerNameGenerator": "OwnerNameGenerator",
}
"""Identifiers that differ in the blocking client. All others only lose the word ``Async``."""

IMPORTS: Final = {
    "from gorilla.client._async._watches import": "from gorilla.client.core.events import",
    "import AsyncExitBase, CancellingHold, TaskLockBase, check_decorated\n": (
        "import ExitBase, check_decorated\nfrom gorilla.client.core.lock import LockBase\n"
    ),
    "from gorilla.client._async.tasks import TaskCleanupRunner, TaskOwnerNameGenerator\n": (
        "from gorilla.client.core.cleanup import CleanupRunner\n"
        "from gorilla.client.core.owners import OwnerNameGenerator\n"
    ),
}
"""Import lines to replace, because the blocking equivalents are in other modules."""

PHRASES: Final = {
    "client for asyncio": "client that blocks",
    "object for one event loop at a time": "object for a whole program, whatever its threads",
    ", for one event loop at a time": "; any number of threads may use one",
    ", and once its event loop is closed,": ",",
    "cancelled or interrupted": "interrupted",
    "Return a coroutine function": "Return a function",
    "not a coroutine function; use a lock of a ``Client``.": (
        "a coroutine function, which needs an asynchronous lock; or a\n"
        "                generator function, whose body would run after the release."
    ),
    "async with": "with",
    "task": "thread",
}
"""Replacements in docstrings and messages, applied in this order."""

SHARED_COROUTINES: Final = (
    "self._requester.",
    "self._event_watch.",
    "self._registry.",
    "self._acquire_and_register",
    "self._extend_now",
    "self._release_hold",
    "self._fetch_status",
    "self._save_checkpoint",
    "acquire_by_long_polls",
    "release_all",
)
"""Prefixes of the coroutine calls that both clients share; they are wrapped in ``run_now``."""

AWAITABLE: Final = re.compile(r"(?:Awaitable\[|Coroutine\[Any, Any, )([\w |]+)\]")
"""The annotation of an awaitable; the blocking client has the type of its result instead."""

RUN: Final = "run_now"
RUN_IMPORT: Final = f"from gorilla.client.core.ports import {RUN}\n"

RUFF_IMPORTS: Final = (
    "check", "--fix-only", "--select=I,F401", "--config=lint.isort.split-on-trailing-comma=false",
)  # fmt: skip
RUFF_FORMAT: Final = ("format",)


class Edit(NamedTuple):
    """Replacement text for the source between two positions (line and column)."""

    start: tuple[int, int]
    end: tuple[int, int]
    text: str


def generate_blocking_file(name: str) -> str:
    """Return the source of ``_sync/NAME.py``, generated from ``_async/NAME.py``."""
    source = (CLIENT / "_async" / f"{name}.py").read_text(encoding="utf-8")
    return format_source(
        HEAD.format(name) + translate_source(source), CLIENT / "_sync" / f"{name}.py"
    )


def translate_source(source: str) -> str:
    """Translate asynchronous source code to blocking code; the result is not formatted."""
    for line, other in IMPORTS.items():
        source = source.replace(line, other)
    source = AWAITABLE.sub(r"\1", source)
    tokens = list(tokenize.generate_tokens(io.StringIO(source).readline))
    lines = source.splitlines(keepends=True)
    for edit in sorted(_edits(tokens), reverse=True):  # backwards, so that positions stay valid
        (row, start), (last, end) = edit.start, edit.end
        lines[row - 1 : last] = [lines[row - 1][:start] + edit.text + lines[last - 1][end:]]
    text = "".join(lines)
    imported = RUN_IMPORT if RUN in text else ""
    return text.replace("\nfrom gorilla.", f"\n{imported}from gorilla.", 1)


def translate_text(text: str) -> str:
    """Translate a docstring or message of the asynchronous client for the blocking client."""
    for phrase, other in PHRASES.items():
        text = text.replace(phrase, other)
    return _without_async(text)


def _without_async(text: str) -> str:
    return re.sub("Async(?=[A-Z])", "", text)


def _edits(tokens: Sequence[tokenize.TokenInfo]) -> Iterator[Edit]:
    for place, token in enumerate(tokens):
        following = tokens[place + 1 :]
        if token.string == "async":
            yield Edit(token.start, following[0].start, "")
        elif token.string == "await":
            called, end = _parse_awaited_call(following)
            is_shared = called.startswith(SHARED_COROUTINES)
            yield Edit(token.start, following[0].start, f"{RUN}(" if is_shared else "")
            if is_shared:
                yield Edit(end, end, ")")
        elif token.type == tokenize.NAME:
            name = NAMES.get(token.string) or _without_async(token.string)
            yield Edit(token.start, token.end, name)
        elif token.type == tokenize.STRING:
            yield Edit(token.start, token.end, translate_text(token.string))
        elif token.type == tokenize.COMMENT and token.string.startswith("# noqa: ASYNC"):
            yield Edit(token.start, token.end, "")


def _parse_awaited_call(tokens: Sequence[tokenize.TokenInfo]) -> tuple[str, tuple[int, int]]:
    """Return the callee of the call that starts at ``tokens``, and the call's end position."""
    called, depth = "", 0
    for token in tokens:
        if token.type == tokenize.NEWLINE:
            break
        if not depth and token.string != "(":
            called += token.string
        depth += {"(": 1, ")": -1}.get(token.string, 0)
        if token.string == ")" and not depth:
            return called, token.end
    raise ValueError(f"only calls are awaited here, not {called}")


def format_source(code: str, path: Path) -> str:
    """Sort the imports of ``code``, remove unused imports, and format it with ruff."""
    for command in (RUFF_IMPORTS, RUFF_FORMAT):
        done = subprocess.run(  # noqa: S603 - words of this file
            [sys.executable, "-m", "ruff", *command, "--quiet", f"--stdin-filename={path}", "-"],
            input=code, capture_output=True, encoding="utf-8", check=True,
        )  # fmt: skip
        code = done.stdout
    return code


if __name__ == "__main__":
    for one in GENERATED:
        (CLIENT / "_sync" / f"{one}.py").write_text(generate_blocking_file(one), encoding="utf-8")
