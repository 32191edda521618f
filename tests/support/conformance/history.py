"""What is recorded of one scenario with one client.

Times are of the monotonic clock, except due times and ``started_at``, which are Unix times.
"""

import re
from dataclasses import dataclass, field
from typing import Any, NamedTuple
from urllib.parse import unquote

NUMBERED_KEY = re.compile(r".*;slot=([A-Za-z0-9_-]{16,64});seq=([0-9]{1,15})")


@dataclass
class Call:
    """A save or an explicit release, from the driver's command to its result."""

    phase: str
    began: float
    value: Any = None
    is_json: bool = True
    ended: float | None = None
    error: str | None = None
    message: str = ""

    @property
    def is_acknowledged(self) -> bool:
        return self.ended is not None and self.error is None


@dataclass(frozen=True)
class Schedule:
    """Evenly spaced due times, so that the oracle needs no calendar code, least of all the
    node's."""

    interval_s: int
    some_due_time: int

    @property
    def grace_s(self) -> float:
        return min(3600, self.interval_s / 2)

    def due_time_of(self, start: float) -> int:
        """Return the due time that a start counts for; it may be a little early."""
        elapsed = start + min(30, self.interval_s / 10) - self.some_due_time
        return self.some_due_time + int(elapsed // self.interval_s) * self.interval_s


@dataclass
class Block:
    """One attempt to hold locks while work runs."""

    began: float
    label: str | None = None
    """With a schedule or a period, the label that the work received."""
    wanted: tuple[str, ...] = ()
    """The locks that it must have, all of them."""
    schedule: Schedule | None = None
    started_at: float | None = None
    """The start time that the client was given; None if it had to read its clock."""
    started: float | None = None
    due_at: float | None = None
    """The due time that the work was told."""
    checkpoint: Any = None
    """The checkpoint with which the work started."""
    checkpoint_is_current: bool = False
    samples: list[tuple[float, float | None]] = field(default_factory=list)
    """A time, and ``remaining()`` just after it; None for a command that was merely alive."""
    releasing: list[float] = field(default_factory=list)
    """When the work called for a release."""
    stopped: float | None = None
    """When a stop signal cut the work short; however it then ends, it has not succeeded."""
    finished: float | None = None
    has_failed: bool = False
    ended: float | None = None
    error: str | None = None
    message: str = ""
    calls: list[Call] = field(default_factory=list)
    name: str = "the block"

    @property
    def is_success(self) -> bool:
        return self.ended is not None and self.error is None

    def observe(self, seen: dict[str, Any]) -> None:
        """Record what a driver has reported of this block."""
        at = seen["at"]
        match seen["event"]:
            case "started":
                self.started, self.checkpoint, self.due_at = at, seen["checkpoint"], seen["due_at"]
                self.label = self.label or seen["label"]
                self.checkpoint_is_current = seen["checkpoint_is_current"]
                self.samples.append((at, seen["remaining"]))
            case "stopping":
                self.stopped = at
            case "sample":
                self.samples.append((at, seen["remaining"]))
            case "saved" | "released":
                call = next(one for one in self.calls if one.ended is None)
                call.ended, call.error, call.message = at, seen["error"], seen.get("message", "")
            case "releasing":
                self.releasing.append(at)
            case "finished":
                self.finished, self.has_failed = at, seen["failed"]
            case "ended":
                self.ended, self.error, self.message = at, seen["error"], seen.get("message", "")


class NumberedCall(NamedTuple):
    slot: str
    number: int
    request: tuple[str, str, str, Any]
    """Its key, method, path and body."""


@dataclass(eq=False)
class Exchange:
    """A request of the client, or one operation of a batch, as the proxy saw it."""

    at: float
    phase: str
    method: str
    path: str
    body: Any = None
    status: int | None = None
    """The node's status, whether or not the client got it; None if no node responded."""
    response: Any = None
    delivered: float | None = None
    """When the node's response was passed on; None if the client had hung up by then."""
    fault: str | None = None
    is_on_used_connection: bool = False
    key: str | None = None
    responded: float | None = None
    batch: "tuple[Exchange, ...]" = field(default=(), repr=False)
    """All operations of its batch, which share their times and their fault."""

    @property
    def took_effect(self) -> bool:
        return self.status is not None and self.status < 300

    @property
    def resource(self) -> str | None:
        """The lock that its path names."""
        found = re.match(r"/api/v1/locks/([^/?]+)", self.path)
        return found and unquote(found[1])

    @property
    def numbered_call(self) -> NumberedCall | None:
        """The call, if its key has a slot and a number."""
        found = NUMBERED_KEY.fullmatch(self.key or "")
        # A wait may be shortened for an attempt that follows a definite failure.
        request = (self.key, self.method, self.path, (self.body or {}) | {"wait": 0})
        return found and NumberedCall(found[1], int(found[2]), request)

    @property
    def found_key_table_full(self) -> bool:
        return ((self.response or {}).get("bound") or "").startswith("idempotency_keys")

    @property
    def grants(self) -> dict[str, int]:
        """The fencing token of each lock that the node granted."""
        if self.phase != "acquire" or not self.took_effect:
            return {}
        locks = self.response.get("locks", [self.response])
        return {lock["resource"]: lock["fencingToken"] for lock in locks}


@dataclass
class Grant:
    """A hold of another program, which was surely granted by ``at``, and lasted to ``until``."""

    resource: str
    fencing_token: int
    at: float
    until: float
    is_neighbour: bool = False
    """Whether it has the client's owner or session, and so may share the hold."""
    holder: str = "a rival"


@dataclass
class History:
    resources: tuple[str, ...]
    lease_s: float
    """The longest that one grant or extension lasts."""
    blocks: list[Block] = field(default_factory=list)
    exchanges: list[Exchange] = field(default_factory=list)
    rivals: list[Grant] = field(default_factory=list)
    twin: Block | None = None
    """The block of a second copy of the client, whose grants are among the rivals'."""
    companions: list[Block] = field(default_factory=list)
    """The blocks of other users of the client object, with a lock each. They fill its batches."""
    forced: dict[tuple[str, int], float] = field(default_factory=dict)
    """By when the release of a grant, a lock and its fencing token, was forced."""
    forces_sent: dict[tuple[str, int], float] = field(default_factory=dict)
    """When the request for each of the ``forced`` releases was about to be sent."""
    rolled_back: tuple[float, float] | None = None
    """The interval whose changes a restore may have lost."""
    warnings: list[str] = field(default_factory=list)
    location: str = ""
    """Where a redirect pointed."""
    first_checkpoint: Any = None
    inherited_s: dict[str, float] = field(default_factory=dict)
    """The time left of each lock that an earlier process of the client's owner has left behind."""
    unix_offset: float = 0
    """Unix time, less the time of the monotonic clock."""

    # The cluster's state in the end, before the client is closed.
    holders: dict[str, set[int]] = field(default_factory=dict)
    holders_read: tuple[float, float] = (0, 0)
    """The start and end of reading ``holders``."""
    timeouts_s: dict[str, float] = field(default_factory=dict)
    """The longest time left of each lock's holders."""
    labels_done: set[str] = field(default_factory=set)
    jobs: dict[str, str] = field(default_factory=dict)
    """The state of each lock that is a job."""
    overruns: set[str] = field(default_factory=set)
    """The jobs that have the flag overrun."""
    checkpoint: Any = None

    def exchanges_of(self, block: Block) -> list[Exchange]:
        """Return the requests that may be a block's: all since its beginning but a companion's."""
        others = {one.wanted[0] for one in self.companions}
        return [
            one for one in self.exchanges if one.at >= block.began and one.resource not in others
        ]

    def batches(self) -> list[tuple[Exchange, ...]]:
        """Return the batches that have several operations."""
        return list(dict.fromkeys(one.batch for one in self.exchanges if len(one.batch) > 1))

    def acquires_of(self, block: Block) -> list[Exchange]:
        return [one for one in self.exchanges_of(block) if one.phase == "acquire"]

    def rivals_of(self, block: Block) -> list[Grant]:
        """Return the grants that must not overlap with a block's work."""
        resources = self.grants_of(block) or self.resources
        return [one for one in self.rivals if one.resource in resources and not one.is_neighbour]

    def grants_of(self, block: Block) -> dict[str, int]:
        """Return the last grant that the node made for a block before its work started."""
        before = block.started or block.ended or float("inf")
        found = [one.grants for one in self.acquires_of(block) if one.at <= before]
        # The undo of an earlier block may have been granted other locks meanwhile.
        fitting = [grants for grants in found if grants.keys() & block.wanted]
        return next(filter(None, reversed(fitting or found)), {})
