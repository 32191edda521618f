"""Faults on real processes: ``python -m tests.support.chaos --minutes 10 --nodes 3``.

It re-executes itself in its own namespaces (mounts, processes, and users unless it is root), so
that no process or mount is left behind, however it ends.
"""

import argparse
import asyncio
import logging
import math
import os
import random
import resource
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.support.chaos.catalogue import chosen
from tests.support.chaos.environment import Environment
from tests.support.chaos.nemesis import Nemesis
from tests.support.chaos.planted import BUGS
from tests.support.chaos.report import Report, format_verdict
from tests.support.chaos.round import Round
from tests.support.releases.builds import RELEASES, unpacked
from tests.support.tree import ROOT

INSIDE = "GORILLA_CHAOS_INSIDE"
THREADS_MAX = 32


def main() -> int:
    """Run the fault tests given on the command line; return 1 if there was a violation."""
    arguments = _arguments()
    if INSIDE not in os.environ:
        _enter_namespaces()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    logging.getLogger("gorilla").setLevel(logging.CRITICAL)  # the report has the holders' losses
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))  # for the crowds
    directory = Path(tempfile.mkdtemp(prefix="gorilla-chaos-"))
    try:
        return asyncio.run(_run(arguments, directory))
    except KeyboardInterrupt:
        print("chaos: stopped", file=sys.stderr)
        return 130
    finally:
        for disk in directory.glob("data/*"):
            subprocess.run(["umount", "--lazy", str(disk)], check=True)
        shutil.rmtree(directory)


def _enter_namespaces() -> None:
    command = ["unshare", "--mount", "--propagation", "private", "--pid", "--fork", "--kill-child"]
    command += ["--mount-proc"] + (["--user", "--map-root-user"] if os.getuid() else [])
    command += ["--", sys.executable, "-m", "tests.support.chaos", *sys.argv[1:]]
    os.execvpe(command[0], command, {**os.environ, INSIDE: "1"})


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="chaos", description=__doc__)
    parser.add_argument("--minutes", type=float, default=10.0, help="in total, over all faults")
    parser.add_argument(
        "--once", action="store_true", help="each fault once, however long it takes"
    )
    parser.add_argument("--nodes", type=int, default=3, choices=[3, 5])
    parser.add_argument("--nemeses", default="all", help="comma-separated fault names, or a group")
    parser.add_argument("--seed", default=secrets.token_hex(4), help="chooses faults and victims")
    parser.add_argument("--report", type=Path, default=Path("chaos-report"), help="a directory")
    parser.add_argument("--plant", choices=BUGS, help="switch one safeguard of the nodes off")
    parser.add_argument("--mixed", choices=RELEASES, help="let n2 run this release")
    parser.add_argument("--tree", type=_checkout, default=ROOT, help="run another checkout's nodes")
    return parser.parse_args()


def _checkout(text: str) -> Path:
    tree = Path(text).resolve()
    if not (tree / "gorilla" / "daemon").is_dir():
        raise argparse.ArgumentTypeError(f"{text} is not a checkout of Gorilla")
    return tree


def _schedule_faults(
    kinds: list[type[Nemesis]], arguments: argparse.Namespace, rng: random.Random
) -> Iterator[type[Nemesis]]:
    """Yield all faults in a random order, once or until the time is up."""
    deadline = math.inf if arguments.once else time.monotonic() + 60 * arguments.minutes
    while True:
        for kind in reversed(rng.sample(kinds, len(kinds))):
            if time.monotonic() >= deadline:
                return
            yield kind
        if arguments.once:
            return


async def _run(arguments: argparse.Namespace, directory: Path) -> int:
    # Blocked holders must not delay the faults, which also use threads.
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(THREADS_MAX))
    kinds = chosen(arguments.nemeses, arguments.nodes)
    about = {"seed": arguments.seed, "nodes": arguments.nodes, "load": os.getloadavg()[0]}
    arguments.report.mkdir(parents=True, exist_ok=True)
    report = Report(arguments.report, about)
    rng = random.Random(arguments.seed)
    with_database = any(kind.needs_database for kind in kinds)
    environment = Environment(
        directory, arguments.nodes, with_database=with_database, tree=arguments.tree
    )
    if arguments.plant:
        environment.nodes.program = ["tests.support.chaos.planted", arguments.plant]
    if arguments.mixed:
        environment.nodes.builds["n2"] = unpacked(arguments.mixed, directory)
    kinds = [kind for kind in kinds if environment.has_database or not kind.needs_database]
    try:
        await environment.start()
        for number, kind in enumerate(_schedule_faults(kinds, arguments, rng), start=1):
            nemesis = kind(environment, rng)
            await nemesis.prepare()
            verdict = await Round(environment, nemesis, number, f"{arguments.seed}-{number}").run()
            report.add(verdict)
            print(format_verdict(verdict), flush=True)
            if verdict.violations or verdict.late or verdict.undecided:
                _keep_logs(directory, arguments.report / f"round-{number}")
            if report.is_unsafe:
                break
            await nemesis.restore()
        if report.is_unsafe:
            environment.nodes.close()
            shutil.copytree(directory / "data", arguments.report / "data", dirs_exist_ok=True)
    finally:
        environment.close()
        if sys.exc_info()[0] is not None:
            _keep_logs(directory, arguments.report / "logs")
    print(f"\nseed {arguments.seed}, {arguments.nodes} nodes\n{report.table()}")
    return int(report.has_failed)


def _keep_logs(directory: Path, target: Path) -> None:
    target.mkdir(parents=True, exist_ok=True)
    for path in directory.glob("*.log"):
        shutil.copy(path, target)


if __name__ == "__main__":
    sys.exit(main())
