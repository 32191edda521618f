"""The raw results of a benchmark: one JSON object a line, written as soon as it is known."""

from dataclasses import dataclass
from pathlib import Path
from typing import Literal, NamedTuple

import msgspec

Kind = Literal["own", "waiting", "one-lock", "zones"]
WAIT_S = 60


class Load(NamedTuple):
    """How many clients there are, which locks they want, and the delay between the nodes."""

    kind: Kind
    clients: int
    delay_ms: float = 0.0

    @property
    def label(self) -> str:
        if self.kind == "waiting":
            return f"{self.clients}, wait={WAIT_S}"
        if self.kind == "zones":
            return f"{self.clients}, nodes {self.delay_ms:g} ms apart"
        return f"{self.clients} on one lock" if self.kind == "one-lock" else str(self.clients)


class Run(msgspec.Struct, tag="run", omit_defaults=True):
    """One service under one load."""

    service: str
    load: Load
    pace: float
    """Cycles due per second; 0: each client began its next cycle at once."""
    seconds: float
    count: int
    """Cycles that began within ``seconds``."""
    total: int
    """All cycles, including those before the count began."""
    errors: int
    p50_ms: float
    p99_ms: float
    max_ms: float
    refusals: dict[str, int] = {}
    """Gorilla's failed cycles, by problem code."""
    others_cpu: float = 0.0
    """The share of one processor that the idle services took."""
    entries: int | None = None
    """Log entries that Gorilla committed for all cycles."""
    relayed_chunks: int = 0
    relayed_ms: float = 0.0
    """The mean time for which the relay held a chunk."""

    @property
    def rate(self) -> float:
        return self.count / self.seconds


class Note(msgspec.Struct, tag="note"):
    """A fact about the machine or the method."""

    text: str


Record = Run | Note


@dataclass(frozen=True)
class Results:
    """A file of raw results."""

    path: Path

    def add(self, record: Record) -> None:
        with self.path.open("ab") as file:
            file.write(msgspec.json.encode(record) + b"\n")

    def read(self) -> list[Record]:
        try:
            return msgspec.json.Decoder(Record).decode_lines(self.path.read_bytes())
        except (OSError, msgspec.DecodeError) as error:
            raise SystemExit(f"can't read raw results from {self.path}: {error}") from error
