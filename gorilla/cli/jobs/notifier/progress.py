"""How far a notifier has got: its checkpoint, and the point from which the next check continues."""

from typing import Annotated, Any, Final, NamedTuple

import msgspec

from gorilla.cli.jobs.notifier.messages import Outage

_OUTAGES_MAX: Final = 6
_MACHINE_CHARS_MAX: Final = 100
"""With this limit, a checkpoint stays below the cluster's 4 KiB."""

_Milliseconds = Annotated[int, msgspec.Meta(ge=0, le=2**48)]


class Progress(msgspec.Struct, frozen=True, rename="camel", omit_defaults=True):
    """A notifier's checkpoint. A notifier of 0.5.0 reads and saves only the first two fields.

    Attributes:
        since: Changes up to this time have been delivered; None before the first delivery.
        reminded_at: When the present problems or warnings began, or were last repeated; None
            without any.
        problems: How many jobs had a problem, not just a warning; None if that is unknown.
        alarms: The ids of a pager's open incidents.
        outages: The latest outages that any machine has seen, which may explain later misses.

    """

    since: _Milliseconds | None = None
    reminded_at: _Milliseconds | None = None
    problems: int | None = None
    alarms: tuple[str, ...] = ()
    outages: tuple[Outage, ...] = ()

    @property
    def since_ms(self) -> int:
        """The field ``since``; before the first delivery, the beginning of time."""
        return self.since or 0


class UnsavedProgress(msgspec.Struct, frozen=True):
    """Progress that only this machine knows, because it could not replace the checkpoint."""

    checkpoint: Any
    progress: Progress


class RecentOutage(msgspec.Struct, frozen=True):
    """This machine's outage before a check. It has ages, because the machine's clock may be off."""

    machine: str
    began_ago_s: float
    ended_ago_s: float


class StartingPoint(NamedTuple):
    """Where a check continues.

    Attributes:
        checkpoint: The value in the cluster, as it was read.
        saved: What the checkpoint says, and so what the other notifiers know.
        progress: What has really been delivered, as far as this machine knows.
        is_unsaved: Whether ``progress`` comes from this machine's file.
        is_starting_over: Whether the earlier progress was unusable.

    """

    checkpoint: object
    saved: Progress
    progress: Progress
    is_unsaved: bool = False
    is_starting_over: bool = False

    def start_over(self) -> "StartingPoint":
        """Forget everything but the open incidents, which must still be closed."""
        return self._replace(progress=Progress(alarms=self.progress.alarms), is_starting_over=True)


def choose_starting_point(checkpoint: object, unsaved: UnsavedProgress | None) -> StartingPoint:
    """Continue from the checkpoint, or from this machine's own progress if that is newer."""
    start = _read_checkpoint(checkpoint)
    if unsaved is not None and _is_newer(unsaved, start):
        return StartingPoint(checkpoint, start.saved, unsaved.progress, is_unsaved=True)
    return start


def _read_checkpoint(checkpoint: object) -> StartingPoint:
    if checkpoint is None:
        return StartingPoint(checkpoint, Progress(), Progress())
    try:
        saved = msgspec.convert(checkpoint, Progress)
    except msgspec.ValidationError:
        return StartingPoint(checkpoint, Progress(), Progress(), is_starting_over=True)
    return StartingPoint(checkpoint, saved, saved)


def _is_newer(unsaved: UnsavedProgress, start: StartingPoint) -> bool:
    # The checkpoint may say "tomorrow". If this machine has started over from it at 10:00 and
    # could not replace it, then 10:00 is the newer of the two.
    if unsaved.checkpoint == start.checkpoint:
        return True
    return unsaved.progress.since_ms > start.saved.since_ms


def add_outage(known: tuple[Outage, ...], recent: RecentOutage, now_ms: int) -> tuple[Outage, ...]:
    """Add an outage, unless another machine or an earlier check has recorded it."""
    from_ms = now_ms - int(recent.began_ago_s * 1_000)
    until_ms = now_ms - int(recent.ended_ago_s * 1_000)
    for outage in known:
        if outage.covers(from_ms) and outage.covers(until_ms):
            return known
    added = Outage(recent.machine[:_MACHINE_CHARS_MAX], from_ms, until_ms)
    return (*known, added)[-_OUTAGES_MAX:]
