"""The clients under test, and the processes of their drivers."""

import asyncio
import contextlib
import json
import os
import re
import signal
import sys
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from tests.support import go
from tests.support.conformance.table import Scenario
from tests.support.tree import ROOT

DRIVERS = Path(__file__).parent / "drivers"


@dataclass(frozen=True)
class Client:
    name: str
    command: tuple[str, ...]
    """Starts its driver; ``{python}``, ``{tree}``, ``{drivers}`` and ``{built}`` are filled in."""
    lacks: Mapping[str, str] = field(default_factory=dict)
    """For each of ``Scenario.features`` that the client does not have, the reason."""
    programs: tuple[str, ...] = ()
    """The programs of ``tools/programs.py`` that the driver needs."""
    build: Callable[[Path, Path], object] | None = None
    """Compiles the driver with a tree's client, into the program that is given second."""
    isolates: bool = False
    """Whether the driver gives each hold a process anyway."""
    turn: int | None = None
    """0 or 1 for the two clients that share a core, and alternate in ``make ci``'s scenarios."""
    can_be_cloned: bool = False
    """Whether the driver can copy its process. Node.js and Go don't survive a fork."""
    trials: tuple[str, ...] = ()
    """Those of ``lives/trials.py`` that apply to it."""
    source: Path | None = None
    """A directory whose ``gorilla`` and ``clients`` replace the tree's, for this client only."""

    def reason_to_skip(self, scenario: Scenario) -> str | None:
        return next((why for what, why in self.lacks.items() if what in scenario.features), None)

    @property
    def batches(self) -> bool:
        """Whether it sends the calls of one turn of its event loop as a batch."""
        return "batches" not in self.lacks

    def built_driver(self, directory: Path) -> Path:
        return directory / f"driver of {self.name}"


_PYTHON_DRIVER = ("{python}", "{drivers}/python_client.py")
_PYTHON = {"date": "Python has no invalid date"}
_UNBATCHED = {"batches": "only an event loop's calls are combined"}
_ONLY_TEXT = "the command line takes only text"
_RUN = dict.fromkeys(("nan", "infinity", "set", "date", "bytes"), _ONLY_TEXT) | {
    "client object": "each run is a process",
    "lifetime": "--max-runtime ends the command, not the hold",
    "release call": "a run releases its lock only by ending",
    "reuse": "a run with an owner has its own session, so it takes over no hold",
    "shared session": "a run's session is its own until the command starts, and ends with the run",
    "second hold": "a run holds once; after exit code 75, the lock may stay held until its timeout",
}
_JAVASCRIPT = dict.fromkeys(("lifetime", "period"), "there is no such option") | {
    "bytes": "JavaScript has no literal for bytes"
}
_GO = {
    "period": "there is no such option",
    "set": "Go has no sets",
    "bytes": "encoding/json restores bytes from their base64",
    "shared session": "reuse is always off, so programs in one session share no grant",
    "reuse": "reuse is always off, so no hold is taken over",
}
_COMMON_TRIALS = ("stall", "failing DNS", "hanging DNS")
_PYTHON_TRIALS = (*_COMMON_TRIALS, "hanging address", "ending session")


def _build_go_driver(tree: Path, program: Path) -> None:
    go.build(DRIVERS / "go_client.go", program, tree, others=[DRIVERS / "surroundings.go"])


CLIENTS = (
    Client(
        "Client",
        _PYTHON_DRIVER,
        _PYTHON | _UNBATCHED,
        turn=0,
        can_be_cloned=True,
        trials=_PYTHON_TRIALS,
    ),
    Client(
        "AsyncClient",
        (*_PYTHON_DRIVER, "async"),
        _PYTHON,
        turn=1,
        can_be_cloned=True,
        trials=(*_PYTHON_TRIALS, "busy pool"),
    ),
    Client(
        "gorilla run", ("{python}", "{drivers}/gorilla_run.py"), _RUN | _UNBATCHED, isolates=True
    ),
    Client(
        "JavaScript",
        ("node", "{drivers}/javascript.mjs", "{tree}/clients/javascript/gorilla.mjs"),
        _JAVASCRIPT,
        programs=("node",),
        trials=(*_COMMON_TRIALS, "busy pool"),  # fetch chooses among a name's addresses itself
    ),
    Client(
        "Go",
        ("{built}",),
        _GO | _UNBATCHED,
        programs=("go",),
        build=_build_go_driver,
        trials=(*_COMMON_TRIALS, "hanging address"),
    ),
)


def select(pattern: str) -> list[Client]:
    """Return the clients whose names begin with a regular expression."""
    # A whole name selects only its client: "go" also begins "gorilla run".
    named = [one for one in CLIENTS if one.name.lower() == pattern.lower()]
    return named or [one for one in CLIENTS if re.match(pattern, one.name, re.IGNORECASE)]


def build_drivers(clients: Iterable[Client], tree: Path, directory: Path) -> None:
    for client in {one.name: one for one in clients}.values():
        if client.build:
            client.build(client.source or tree, client.built_driver(directory))


def find_python(tree: Path) -> str:
    return sys.executable if tree == ROOT else str(tree / ".venv" / "bin" / "python")


class Driver:
    """A driver's process, which passes each observation to the listener of its program."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self.listeners: dict[str, Callable[[dict], None]] = {}
        self.stderr: list[str] = []
        self._process = process
        self._reading = asyncio.gather(self._read_observations(), self._read_stderr())

    @classmethod
    async def start(
        cls, client: Client, tree: Path, directory: Path, variables: Mapping[str, str] | None = None
    ) -> "Driver":
        places = {"python": find_python(tree), "tree": client.source or tree, "drivers": DRIVERS}
        places["built"] = client.built_driver(directory)
        environment = {k: v for k, v in os.environ.items() if not k.startswith("GORILLA_")}
        environment |= {"PYTHONPATH": str(client.source)} if client.source else {}
        environment |= {"NO_PROXY": "*", **(variables or {})}  # Go would use one for a host name
        process = await asyncio.create_subprocess_exec(
            *(word.format(**places) for word in client.command),
            cwd=directory,
            env=environment | go.RACE_SETTINGS | {"XDG_CONFIG_HOME": str(directory)},
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            start_new_session=True,  # gorilla run behaves differently at a terminal
        )
        return cls(process)

    def send(self, command: dict) -> None:
        self._process.stdin.write(json.dumps(command).encode() + b"\n")

    async def stop(self) -> None:
        self._process.stdin.close()
        try:
            await asyncio.wait_for(asyncio.shield(self._reading), 10)
        except TimeoutError:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)  # with its clones
        await self._process.wait()
        await self._reading

    async def _read_observations(self) -> None:
        async for line in self._process.stdout:
            observation = json.loads(line)
            if listener := self.listeners.get(observation.pop("program")):
                listener(observation)

    async def _read_stderr(self) -> None:
        async for line in self._process.stderr:
            self.stderr.append(line.decode(errors="replace"))
