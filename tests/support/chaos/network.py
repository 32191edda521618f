"""Network namespaces joined by a switch, with a fault rule for every ordered pair."""

import ctypes
import itertools
import os
import subprocess
from collections.abc import Iterable
from pathlib import Path

from tests.support.chaos.native import SharedFile, compiled

PLACES_MAX = 16
RULE_BYTES = 48
CLONE_NEWNET = 0x40000000
CLIENTS = "clients"


class Network:
    """One network namespace for every node and one for the clients; they end with the switch."""

    def __init__(self, directory: Path, nodes: list[str], versions: str = "4") -> None:
        """Start the switch with these versions of IP; RuntimeError if the machine forbids it."""
        self.versions = versions
        self.places = {name: at for at, name in enumerate([*nodes, CLIENTS])}
        self._rules = SharedFile(directory / "rules", RULE_BYTES * PLACES_MAX * PLACES_MAX)
        command = [str(compiled("switch", directory)), str(self._rules.path), str(len(self.places))]
        self._process = subprocess.Popen([*command, versions], stdout=subprocess.PIPE, text=True)
        assert self._process.stdout is not None
        told = self._process.stdout.readline().split()
        if told[:1] != ["ready"]:
            raise RuntimeError("this machine allows no network namespaces with tun devices")
        spaces = zip(self.places, told[2:], strict=True)
        self.spaces = {name: f"/proc/{told[1]}/fd/{number}" for name, number in spaces}

    def address(self, place: str, family: int = 0) -> str:
        """Return the address of a place; ``family`` is an index into the versions of IP."""
        number = self.places[place] + 1
        return f"10.99.0.{number}" if self.versions[family] == "4" else f"fd99::{number:x}"

    def enter_clients(self) -> None:
        """Move this thread, and all that it starts, to where the clients are."""
        libc = ctypes.CDLL(None, use_errno=True)
        space = os.open(self.spaces[CLIENTS], os.O_RDONLY)
        try:
            if libc.setns(space, CLONE_NEWNET) != 0:
                raise OSError(ctypes.get_errno(), "setns")
        finally:
            os.close(space)

    def close(self) -> None:
        self._process.kill()
        self._process.wait()
        self._process.stdout.close()

    # -- rules

    def set(
        self,
        pairs: Iterable[tuple[str, str]],
        *,
        drop: float = 0.0,
        delay_s: float = 0.0,
        jitter_s: float = 0.0,
        bytes_per_s: int = 0,
    ) -> None:
        """Set the rule of each (sender, receiver) pair.

        Jitter reorders packets. ``bytes_per_s`` limits the bandwidth, unless it is 0.
        """
        for one, two in pairs:
            values = (int(drop * 1e6), int(delay_s * 1e6), int(jitter_s * 1e6), bytes_per_s)
            self._rules.put("IIII", self._at(one, two), *values)

    def heal(self) -> None:
        self.set(itertools.permutations(self.places, 2))

    def counters(self, pairs: Iterable[tuple[str, str]]) -> dict[str, int]:
        """Sum over ``pairs``: packets passed, dropped, delayed and overtaken by later ones."""
        rows = [self._rules.get("QQQQ", self._at(one, two) + 16) for one, two in pairs]
        names = ("passed", "dropped", "delayed", "overtaken")
        return dict(zip(names, map(sum, zip(*rows, strict=True)), strict=True))

    def _at(self, one: str, two: str) -> int:
        return RULE_BYTES * (PLACES_MAX * self.places[one] + self.places[two])
