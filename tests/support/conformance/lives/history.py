"""The history of a life, whose blocks overlap and are each other's rivals."""

import json
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from math import inf
from typing import Any

from tests.support.conformance.history import Block, Exchange, Grant, History


@dataclass
class LifeBlock(Block):
    fields: dict[str, Any] = field(default_factory=dict)
    """Those of its ``hold`` command. Its name is the ``reason``, and so marks its acquires."""
    client: str = ""
    trial: str = ""
    """What the block has to withstand, if it belongs to a trial."""
    interrupted: float | None = None
    session_ended: float | None = None
    """When another program was told to end the session under it."""
    is_told: bool = False
    """Whether its ``on_lost`` was called."""
    has_left_a_grant: bool = False
    """Whether its lock stayed held long after its end, although the node could be reached."""

    @property
    def lease_s(self) -> float:
        return self.fields.get("timeout") or self.fields.get("session", 0)

    @property
    def lost(self) -> float | None:
        """When it first showed a loss, unless the program had given up the lock by then."""
        signs = [at for at, remaining in self.samples if remaining == 0]
        signs += [self.ended] if self.started and self.error in {"LockLost", "SessionLost"} else []
        given_up = min(filter(None, [*self.releasing, self.interrupted, self.session_ended, inf]))
        return next((at for at in signs if at < given_up), None)

    def observe(self, seen: dict[str, Any]) -> None:
        self.is_told |= seen["event"] == "told"
        super().observe(seen)

    @property
    def room(self) -> str | int | None:
        """What the blocks that may hold one lock together have in common; None if exclusive."""
        return self.fields.get("mode") or self.fields.get("limit")

    def may_inherit_from(self, other: "LifeBlock") -> bool:
        """Return whether it may get what is left of the other's hold, with its fencing token."""
        owner = self.fields.get("reuse", True) and self.fields.get("owner")
        return bool(owner) and owner == other.fields.get("owner") and self.client != other.client


@dataclass
class LifeHistory(History):
    blocks: list[LifeBlock] = field(default_factory=list)
    checkpoints: dict[str, Any] = field(default_factory=dict)
    """The checkpoint of each lock in the end."""
    notes: list[tuple[float, str]] = field(default_factory=list)
    """The steps and observations, for people."""
    counts: Counter[str] = field(default_factory=Counter)
    """How often each step had its effect."""
    closed: dict[str, float] = field(default_factory=dict)
    """When each program was told to close."""
    clones: set[str] = field(default_factory=set)
    delays: list[tuple[float, float]] = field(default_factory=list)
    """When a timer of the proxy's process fired late, and by how much."""

    def acquires_of(self, block: LifeBlock) -> list[Exchange]:
        return [one for one in self.exchanges if one.body.get("reason") == block.name]

    def exchanges_of(self, block: LifeBlock) -> list[Exchange]:
        """Return the requests with a block's reason or secrets, and those that no block marks."""
        marks, found = {json.dumps(block.name)}, []
        for one in super().exchanges_of(block):
            request = f"{one.path} {json.dumps(one.body)}"
            if is_marked := any(mark in request for mark in marks):
                marks.update(_secrets_in(one.response or {}))
            if is_marked or one.phase == "other":
                found.append(one)
        return found

    def exchanges_for(self, resources: set[str]) -> set[Exchange]:
        """Return the requests of all blocks that wanted any of these locks."""
        blocks = (one for one in self.blocks if resources.intersection(one.fields["resources"]))
        return {one for block in blocks for one in self.exchanges_of(block)}

    def rivals_of(self, block: LifeBlock) -> list[Grant]:
        others = (one for one in self.blocks if one is not block and one.started is not None)
        return super().rivals_of(block) + [
            grant for other in others for grant in self._conflicts(block, other)
        ]

    def _conflicts(self, block: LifeBlock, other: LifeBlock) -> Iterator[Grant]:
        """Yield the locks of the block that the other surely had when its work started."""
        if other.samples[0][1] == 0 or block.may_inherit_from(other):
            return
        own, has_room = self.grants_of(block), block.room and block.room == other.room
        for resource, token in self.grants_of(other).items():
            is_conflict = resource in own and (not has_room or token == own[resource])
            if is_conflict and (resource, token) not in self.forced:
                yield Grant(resource, token, other.started, other.started, holder=other.name)

    def has_left_nothing(self, block: LifeBlock) -> bool:
        """Return whether the client knows that the cluster has nothing of a block any more."""
        sent = self.exchanges_of(block)
        if "session" in block.fields or any(one.fault or not one.delivered for one in sent):
            return False
        if block.started is None:
            return block.error in {"LockHeld", "WaitTimeout", "ModeConflict", "AlreadyDone"}
        is_released = any(one.phase == "release" and one.took_effect for one in sent)
        return is_released and block.error in {None, "WorkError"} and not block.releasing

    def timeline(self) -> Iterator[str]:
        lines = self.notes + [(one.at, f"    {_describe(one)}") for one in self.exchanges]
        lines.sort(key=lambda line: line[0])
        yield from (f"{at - lines[0][0]:7.3f}  {text}" for at, text in lines)
        yield from (f"warning: {one.rstrip()}" for one in self.warnings)


def _secrets_in(response: dict) -> Iterator[str]:
    for one in (response, *response.get("locks", ())):
        yield from (one[name] for name in ("token", "group") if isinstance(one.get(name), str))


def _describe(one: Exchange) -> str:
    response = one.response or {}
    lock = (response.get("locks") or [response])[0]
    words = [
        one.method,
        one.path.removeprefix("/api/v1/"),
        json.dumps(one.body) if one.body else "",
    ]
    words += [f"({one.batch.index(one) + 1} of {len(one.batch)} in a batch)" if one.batch else ""]
    words += [f"[{one.fault}]" if one.fault else "", "->", str(one.status or "nothing")]
    words += [f"after {one.responded - one.at:.2f} s" if one.responded else ""]
    shown = ("code", "fencingToken", "repeated", "token", "group")
    words += [f"{name}={(lock | response)[name]}" for name in shown if name in lock | response]
    words += ["(not delivered)" if one.status and not one.delivered else ""]
    return " ".join(filter(None, words))
