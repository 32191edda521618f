"""Three real nodes to measure, on the disk where ``make run`` keeps its data."""

import argparse
import asyncio
import contextlib
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

from tests.support.cluster.local_cluster import ROOT
from tests.support.cluster.nodes import QUICK_ELECTIONS, Nodes


@contextlib.contextmanager
def working_directory(parent: Path | None = None) -> Iterator[Path]:
    """A directory in ``parent``, or where ``make run`` keeps its data; gone afterwards."""
    parent = parent or ROOT / ".gorilla"
    parent.mkdir(exist_ok=True)
    made = Path(tempfile.mkdtemp(prefix=f"bench-{os.getpid()}-", dir=parent))
    made.chmod(0o755)  # for root, PostgreSQL runs under another account
    try:
        yield made
    finally:
        shutil.rmtree(made)


def add_directory_option(parser: argparse.ArgumentParser) -> None:
    """Add ``--directory``, which chooses the disk that is measured."""

    def directory(text: str) -> Path:
        if not Path(text).is_dir():
            raise argparse.ArgumentTypeError(f"there is no directory {text}")
        return Path(text).resolve()

    parser.add_argument("--directory", type=directory, help="for all data (default .gorilla/)")


def run_in_directory(measure: Callable[[Path], None], parent: Path | None = None) -> int:
    """Measure in a working directory; returns the exit code, also after Ctrl-C or SIGTERM."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # or the nodes would run on
    try:
        with working_directory(parent) as directory:
            measure(directory)
    except KeyboardInterrupt:
        say("interrupted")
        return 130
    return 0


@contextlib.contextmanager
def defer_interrupts() -> Iterator[None]:
    """Defer Ctrl-C, so that a process being started is registered before the cleanup runs.

    Processes started meanwhile never receive the signal; the benchmark stops them.
    """
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})


@contextlib.contextmanager
def started_nodes(
    directory: Path,
    count: int = 3,
    tree: Path | None = None,
    prepare: Callable[[Nodes], None] = lambda _nodes: None,
    **settings: str,
) -> Iterator[Nodes]:
    """Nodes of this tree, or of another one; ``prepare`` may give them data before they start.

    They have no database, and so no history, unless ``settings`` name one.
    """
    nodes = Nodes(directory, count, **(QUICK_ELECTIONS | settings))
    nodes.builds = dict.fromkeys(nodes.names, tree or ROOT)
    try:
        prepare(nodes)
        say(f"{count} nodes start")
        with defer_interrupts():
            nodes.start()
        asyncio.run(nodes.until_ready())
        yield nodes
    finally:
        nodes.close()


def say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)
