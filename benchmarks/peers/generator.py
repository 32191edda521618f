"""Compiles and starts the load generator in C."""

import os
from collections.abc import Sequence
from pathlib import Path

from benchmarks.peers.results import Load
from benchmarks.programs import compiled
from tests.support.costs.requests import Keys, Templates

SOURCES = [
    Path(__file__).with_name(f"{name}.c") for name in ("load", "gorilla", "etcd", "zookeeper")
]


def compile_generator(directory: Path, *, with_tls: bool = False) -> Path:
    """Compile the generator into a directory, and return the program."""
    return compiled(directory / "load", SOURCES, with_tls=with_tls)


def generator_command(
    program: Path, protocol: str, load: Load, ports: Sequence[int], seconds: float, pace: float = 0
) -> list[str]:
    """Return the command of a run; its clients take the ports in turn."""
    lock = "ONE" if load.kind == "one-lock" else "OWN"
    return [*map(str, (program, protocol, load.clients, seconds, f"{pace:.3f}", lock, *ports))]


def generator_environment(load: Load, keys: Keys = "numbered", token: str = "") -> dict[str, str]:
    """Return the environment of a run; with an access token, the clients use TLS."""
    templates = Templates(keys, token).environment(is_contended=load.kind == "one-lock")
    return {**os.environ, **templates, **({"LOAD_TLS": "1"} if token else {})}
