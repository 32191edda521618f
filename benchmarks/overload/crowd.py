"""Clients that hang up when a cycle (acquire, then release) takes too long: a small C program."""

import json
import os
import subprocess
from collections.abc import Sequence
from pathlib import Path

from benchmarks.programs import compiled
from tests.support.costs.requests import Keys, Templates

HERE = Path(__file__).parent
SOURCES = (HERE / "crowd.c", HERE.parent / "peers" / "gorilla.c")


class Crowd:
    """The compiled load program, and the ports of the nodes that it loads."""

    def __init__(
        self, directory: Path, ports: Sequence[int], seconds: float, keys: Keys = "numbered"
    ) -> None:
        """Compile the program into ``directory``; each run lasts ``seconds``."""
        self.program = compiled(directory / "crowd", SOURCES)
        self.environment = os.environ | Templates(keys).environment()
        self.ports = ports
        self.seconds = seconds

    def ask(self, clients: int, rate: float, patience_s: float) -> dict[str, float]:
        """Run the clients, and return the counters that the program prints.

        Args:
            clients: The number of clients.
            rate: Total cycles per second; with 0, each client starts its next cycle at once.
            patience_s: How long a cycle may take.

        """
        told = subprocess.run(
            [self.program, str(clients), str(rate), str(patience_s), str(self.seconds)]
            + [str(port) for port in self.ports],
            env=self.environment,
            check=True,
            capture_output=True,
            text=True,
        )
        found: dict[str, float] = json.loads(told.stdout)
        return found
