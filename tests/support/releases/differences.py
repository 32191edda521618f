"""Says which rule of compatibility a difference from a release breaks, and where it begins.

The rules are those of "Changing replicated state" in gorilla/DESIGN.md.
"""

import os
import subprocess
import sys
from pathlib import Path
from typing import Any, NamedTuple, get_args

import msgspec
from msgspec.structs import replace

from gorilla.domain import codec
from gorilla.domain.events import Event
from gorilla.domain.limits import Bounds
from gorilla.domain.outcomes import Outcome
from gorilla.domain.state.snapshot_format import decode_snapshot
from gorilla.domain.table import LockTable
from tests.support.releases import released_table

APPLY_AS_BEFORE = "Apply whatever an older release could have written exactly as before."
NO_NEW_FIELD = "Never add a field to a command, outcome or event; add a kind with a new tag."
SNAPSHOT_AS_BEFORE = "Write new parts of a snapshot only in the new level's format."
LEVEL_OF_NEW_COMMAND = "Give a new command a feature_level above the released ones."


class Difference(NamedTuple):
    rule: str
    where: str

    def __str__(self) -> str:
        return (
            f"Broken rule: {self.rule}\nFirst difference: {self.where}\n"
            'See "Changing replicated state" in gorilla/DESIGN.md.'
        )

    def within(self, place: str) -> "Difference":
        return Difference(self.rule, f"{place}: {self.where}")


def as_stored(value: object) -> Any:
    """Return a value as the plain lists and scalars that its encoding has."""
    return msgspec.msgpack.decode(msgspec.msgpack.encode(value))


def compare_value(path: str, ours: Any, released: Any) -> Difference | None:
    """Find the innermost difference between our value and a release's, which is ``as_stored``."""
    if as_stored(ours) == released:
        return None
    if isinstance(ours, msgspec.Struct) and isinstance(released, list | dict):
        return _compare_struct(path, ours, released)
    if isinstance(ours, list | tuple) and isinstance(released, list):
        for index, (item, released_item) in enumerate(zip(ours, released, strict=False)):
            if difference := compare_value(f"{path}[{index}]", item, released_item):
                return difference
        return Difference(APPLY_AS_BEFORE, f"{path} has {len(ours)} items, not {len(released)}")
    return Difference(APPLY_AS_BEFORE, f"{path} is {ours!r}, not {released!r}")


def _compare_struct(path: str, ours: msgspec.Struct, released: Any) -> Difference | None:
    kind, fields, tag = type(ours).__name__, ours.__struct_fields__, ours.__struct_config__.tag
    values = list(released.values() if isinstance(released, dict) else released)
    if tag is not None and (released_tag := values.pop(0)) != tag:
        other = _name_kind_with_tag(ours, released_tag)
        return Difference(APPLY_AS_BEFORE, f"{path} is {ours!r}, not {other} {values}")
    if len(fields) != len(values):
        counts = f"{len(fields)} fields, not {len(values)}"
        return Difference(
            NO_NEW_FIELD, f"{path} is a {kind} with {counts}; the last is {fields[-1]}"
        )
    for name, value in zip(fields, values, strict=True):
        if difference := compare_value(f"{path} > {kind}.{name}", getattr(ours, name), value):
            return difference
    return None


def _name_kind_with_tag(ours: msgspec.Struct, tag: object) -> str:
    """Name the outcome with ``tag`` if ``ours`` is an outcome, or the event if it is an event."""
    for family in (get_args(Outcome), get_args(Event)):
        names = {kind.__struct_config__.tag: kind.__name__ for kind in family}
        if type(ours) in family and tag in names:
            return names[tag]
    return f"the kind with tag {tag}"


def compare_snapshot(ours: bytes, released: bytes) -> Difference | None:
    """Find the first difference between two snapshots: in their states, or else in the format."""
    if ours == released:
        return None
    state, released_state = decode_snapshot([ours]), decode_snapshot([released])
    # The running digest differs after any difference, so it says the least.
    comparable = replace(state, marks=replace(state.marks, chain=released_state.marks.chain))
    if difference := compare_value("the state", comparable, as_stored(released_state)):
        return difference
    if state.marks.chain != released_state.marks.chain:
        return Difference(APPLY_AS_BEFORE, "the running digest of the outcomes and events")
    difference = compare_value("frames", _decode_frames(ours), _decode_frames(released))
    where = "the same values have other bytes" if difference is None else difference.where
    return Difference(SNAPSHOT_AS_BEFORE, f"the snapshot of the same state: {where}")


def _decode_frames(snapshot: bytes) -> list[object]:
    frames = []
    while snapshot:
        end = 4 + int.from_bytes(snapshot[:4], "big")
        frames.append(msgspec.msgpack.decode(snapshot[4:end]))
        snapshot = snapshot[end:]
    return frames


def compare_replay(release: Path, bounds: Bounds, entries: list[bytes]) -> Difference | None:
    """Apply a log here and with the code of a release; find the first entry with other effects."""
    table = LockTable(bounds=bounds)
    released_effects = _replay_in_release(release, bounds, entries)
    for number, (data, effects) in enumerate(zip(entries, released_effects, strict=True)):
        _, released_applied, _, released_snapshot = effects
        entry = codec.decode_entry(data)
        applied = table.apply(entry)
        snapshot = b"".join(table.freeze().chunks())
        difference = compare_value("the effects", applied, released_applied)
        if difference := difference or compare_snapshot(snapshot, released_snapshot):
            commands = [
                f"\n  {batch.origin} #{command_number}: {command!r}"
                for batch in entry.batches
                for command_number, command in batch.commands
            ]
            where = f"{difference.where}\nThe entry's commands:{''.join(commands) or ' none'}"
            place = f"entry {number}, at cluster version {table.cluster_version}"
            return Difference(difference.rule, where).within(place)
    return None


def _replay_in_release(release: Path, bounds: Bounds, entries: list[bytes]) -> list[Any]:
    log = released_table.Log(msgspec.structs.asdict(bounds), [(data, False) for data in entries])
    done = subprocess.run(
        [sys.executable, "-P", released_table.__file__],
        env={**os.environ, "PYTHONPATH": str(release)},
        input=msgspec.msgpack.encode(log).hex(),
        stdout=subprocess.PIPE,
        text=True,
        check=True,
    )
    return msgspec.msgpack.decode(bytes.fromhex(done.stdout.splitlines()[1]), type=list)
