"""Commands and offers without an outcome, as the proposals keep them."""

import asyncio
from collections.abc import Callable, Sequence
from hashlib import blake2b
from typing import Final

import msgspec

from gorilla.domain import codec, limits
from gorilla.domain.commands import Batch, Command
from gorilla.domain.outcomes import Outcome
from gorilla.service.errors import (
    GorillaError,
    NoLeaderError,
    NotServedError,
    OverloadedError,
)
from gorilla.service.ports import ConsensusView

REOPEN_AFTER_S: Final = limits.ORIGIN_IDLE_MS_MAX / 2_000
"""Seconds without an outcome after which the table may soon forget the origin. It is half of the
time that the table waits, since the two count on different clocks."""

Done = Callable[[Outcome | GorillaError], None]
"""Callback for the end of a command, called once with its outcome, or with the error instead of
one."""

IsGone = Callable[[], bool]
"""Callback that tells whether the caller of a command has hung up."""

LeaderKey = tuple[int, str]
"""A leadership: its term and the leader's member id."""


class ProposalLimits(msgspec.Struct, frozen=True, kw_only=True):
    """The time limits and bounds of proposals."""

    pending_max: int = 10_000
    """Commands without an outcome; one more is refused at once."""
    ahead_max: int = limits.OUTCOMES_PER_ORIGIN_MAX
    """Most numbers ahead of the smallest one without an outcome: the table remembers so many
    outcomes."""
    leader_grace_s: float = 2.0
    """Time for which a command waits for a leader before it is given up, undone."""
    retry_s: float = 0.05
    """Interval at which commands that could not be handed over are tried again."""
    resend_after_s: float = 1.0
    """Silence after which a command is offered again; doubled each time."""
    resend_after_s_max: float = 4.0
    copies_max: int = 16
    """Copies of one command that may be under way at once; after that it only waits for its
    deadline."""


class ProposalCounts(msgspec.Struct):
    """Counters since the process started, for metrics."""

    submitted: int = 0
    resolved: int = 0
    offers: int = 0
    """Batches handed to consensus."""
    offered_again: int = 0
    """Commands in them that an earlier batch had carried too."""
    refused: int = 0
    """Batches that the leader refused as a whole."""
    undone: int = 0
    """Commands given up as not done (definite)."""
    unknown: int = 0
    """Commands given up with an unknown outcome (indefinite)."""
    forgotten: int = 0
    """Commands that the table did not apply because it no longer knew this origin."""


class Pending:
    """A command without an outcome."""

    __slots__ = (
        "command",
        "deadline_s",
        "done",
        "grace_ends_s",
        "is_gone",
        "number",
        "offers",
        "sent_to",
        "submitted_s",
    )

    def __init__(
        self,
        number: int,
        command: Command,
        submitted_s: float,
        deadline_s: float,
        done: Done,
        is_gone: IsGone | None,
    ) -> None:
        """Wait for the outcome of ``command`` until ``deadline_s`` (loop time, seconds)."""
        self.number = number
        self.command = command
        self.submitted_s = submitted_s
        self.deadline_s = deadline_s
        self.done = done
        self.is_gone = is_gone
        self.grace_ends_s = submitted_s
        self.offers: list[int] = []
        """Offers that carried it and were not refused. While there is one, it may be applied."""
        self.sent_to: LeaderKey | None = None

    @property
    def is_exposed(self) -> bool:
        """Whether a copy of it may be under way."""
        return bool(self.offers)

    def is_unwanted(self) -> bool:
        """Return whether its caller hung up before any copy of it was sent."""
        return self.is_gone is not None and not self.offers and self.is_gone()

    @property
    def give_up_s(self) -> float:
        """Loop time (seconds) at which it fails if nothing happens before."""
        return self.deadline_s if self.offers else min(self.deadline_s, self.grace_ends_s)


class Offer:
    """The commands of one offer, kept until the last of them is resolved."""

    __slots__ = ("commands", "unresolved")

    def __init__(self, commands: Sequence[Pending]) -> None:
        """Keep ``commands``, none of them resolved yet."""
        self.commands = commands
        self.unresolved = len(commands)


def first_offer_of(origin: str) -> int:
    """Return the first offer number of a process, far from the numbers of any other process.

    The leader may still answer an offer of the process that ran here before.
    """
    return int.from_bytes(blake2b(origin.encode(), digest_size=6).digest(), "big")


def require_valid(origin: str, command: Command) -> None:
    """Refuse an invalid command, since it would make its whole batch invalid.

    Raises:
        ValueError: The command is not within ``limits``.

    """
    fault = codec.validate_batch(Batch(origin, 0, opens=False, commands=((1, command),)))
    if fault is not None:
        raise ValueError(fault)


def why_undone(view: ConsensusView) -> NotServedError:
    """Return the (definite) error of a command that no leader took in time."""
    if view.leader is None:
        return NoLeaderError("no leader took the command in time; nothing was done")
    return OverloadedError("the leader accepted no more commands in time; nothing was done")


def pass_on(future: asyncio.Future[Outcome], what: Outcome | GorillaError) -> None:
    """Set the outcome or the error of a command in ``future``, unless its caller hung up."""
    if future.done():
        return
    if isinstance(what, GorillaError):
        future.set_exception(what)
    else:
        future.set_result(what)
