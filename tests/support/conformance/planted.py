"""Faults to plant in copies of the clients, each with the row and the rule that must catch it."""

import shutil
from dataclasses import dataclass, replace
from pathlib import Path

from tests.support.conformance.clients import CLIENTS, Client
from tests.support.conformance.table import TABLE, Scenario
from tests.support.tree import ROOT

JAVASCRIPT = "clients/javascript/gorilla.mjs"


@dataclass(frozen=True)
class PlantedFault:
    name: str
    client_name: str
    row: str
    rule: str
    """A safety rule or an expectation of the oracle."""
    path: str
    correct: str
    faulty: str

    @property
    def client(self) -> Client:
        return next(one for one in CLIENTS if one.name == self.client_name)

    @property
    def scenario(self) -> Scenario:
        return next(one for one in TABLE if one.name == self.row)

    def plant(self, directory: Path) -> Client:
        """Return the client with this fault, whose source is a copy in ``directory``."""
        for top in ("gorilla", "clients"):
            shutil.copytree(ROOT / top, directory / top)
        source = (directory / self.path).read_text()
        assert source.count(self.correct) == 1, f"{self.name} no longer fits {self.path}"
        (directory / self.path).write_text(source.replace(self.correct, self.faulty))
        return replace(self.client, name=self.name, source=directory)


FAULTS = (
    PlantedFault(
        "an extension counts from its response",
        "JavaScript",
        "a slow extension counts from its request",
        "1 overlap",
        JAVASCRIPT,
        "shortestMs(leases), sent];",
        "shortestMs(leases), new Moment()];",
    ),
    PlantedFault(
        "a 504 means that nothing was done",
        "JavaScript",
        "every grant ends in a 504",
        "6 error",
        JAVASCRIPT,
        "isUncertain: status >= 500 && status !== 503",
        "isUncertain: false",
    ),
    PlantedFault(
        "a process has one owner",
        "JavaScript",
        "a twin waits for its turn, single",
        "1 overlap",
        JAVASCRIPT,
        '.join("")}/${newId()}`;',
        '.join("")}`;',
    ),
    PlantedFault(
        "a stopped command has succeeded",
        "gorilla run",
        "stopped work leaves its label open",
        "4 label",
        "gorilla/cli/run/job.py",
        "if code == ExitCode.OK and self.wrapper.termination_signal is not None:",
        "if False:",
    ),
    PlantedFault(
        "an exit from a signal handler has succeeded",
        "Client",
        "stopped work leaves its label open",
        "4 label",
        "gorilla/client/core/exits.py",
        "if _is_signal_handler(trace.tb_frame, trace.tb_next.tb_frame):",
        "if False:",
    ),
    PlantedFault(
        "a used connection that breaks has sent nothing",
        "Client",
        "a lost grant on a used connection, then an outage",
        "6 error",
        "gorilla/client/transports/blocking.py",
        "attempt.is_sent = True",
        "attempt.is_sent = not connection._idle_since_s",
    ),
    PlantedFault(
        "the number of a slot does not rise",
        "JavaScript",
        "a lost grant is the one that is held",
        "10 numbering",
        JAVASCRIPT,
        "seq=${++this.#slot.number}",
        "seq=1",
    ),
    PlantedFault(
        "a waiter trusts a silent node for long",
        "JavaScript",
        "a waiter collects a grant that a silent node swallowed, single",
        "recovers soon",
        JAVASCRIPT,
        "const SHORT_SLICE_S = 4;",
        "const SHORT_SLICE_S = 30;",
    ),
    PlantedFault(
        "a request that net/http repeats was sent once",
        "Go",
        "a lost grant on a used connection, then an outage",
        "6 error",
        "clients/go/connections.go",
        "t.connections.Load() > 1 || ",
        "",
    ),
    PlantedFault(
        "work that returns nil after its context has succeeded",
        "Go",
        "stopped work leaves its label open",
        "4 label",
        "clients/go/hold.go",
        "case ctx.Err() != nil && ",
        "case false && ",
    ),
)
