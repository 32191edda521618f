"""A scheduled job keeps to its attempts, skips what is overdue, and runs oldest first.

The machines begin the work of a due time no more often than its limit allows. A start is refused
for its attempts only if the log has that many grants that were not released as unstarted. A start
that skips overdue due times is never granted at or after the next one. A waiter whose wait is not
over is not granted while an earlier due time is queued, and gives up its place only for one.
"""

from collections import Counter
from collections.abc import Iterator

from gorilla.domain.commands import ReleaseUnstarted, ReleaseWithFailure
from gorilla.domain.events import AcquiredJob, LeftEvent, ReleasedWithOutcome, WaitEndReason
from gorilla.domain.outcomes import AttemptsExhausted
from tests.support.sim.record.history import History
from tests.support.sim.record.jobs import ATTEMPTS, ScheduledStart
from tests.support.sim.record.lock_log import Scene, Wait, scenes


def check(history: History) -> Iterator[str]:
    """Yield every attempt too many or too few, and every grant that is overdue or out of order."""
    starts, counted = history.jobs.starts, Counter[str]()
    for scene in scenes(history) if starts else ():
        event = scene.event
        if isinstance(event, AcquiredJob):
            counted[event.label] += 1
            yield from _check_grant(scene, event, starts)
        elif isinstance(event, ReleasedWithOutcome) and scene.step is not None:
            command = scene.step.command
            counted[event.label] -= isinstance(command, ReleaseUnstarted) or (
                isinstance(command, ReleaseWithFailure) and not command.has_started
            )
        elif isinstance(event, LeftEvent) and event.why is WaitEndReason.REPLACED:
            earlier = _earlier_waits(scene, event, starts)
            yield from () if earlier else (f"lost its place for no earlier due time: {event}",)
    begun = Counter(start.label for start in starts.values() if start.has_begun)
    yield from (f"{label} was begun {n} times" for label, n in begun.items() if n > ATTEMPTS)
    for start in starts.values():
        # A due time whose runs may have been dropped counts one attempt more.
        is_refused = isinstance(start.outcome, AttemptsExhausted)
        if is_refused and counted[start.label] + (start.outcome.last is None) < ATTEMPTS:
            yield f"refused after {counted[start.label]} attempts: {start}"


def _check_grant(
    scene: Scene, event: AcquiredJob, starts: dict[str, ScheduledStart]
) -> Iterator[str]:
    if 0 < starts[event.holder].overdue_wall_ms <= event.wall_ms:
        yield f"granted although overdue: {event}"
    wait = scene.granted
    if wait is None or scene.entry.now_ms < wait.until_ms:
        yield from (f"granted before {x}: {event}" for x in _earlier_waits(scene, event, starts))


def _earlier_waits(
    scene: Scene, event: AcquiredJob | LeftEvent, starts: dict[str, ScheduledStart]
) -> list[Wait]:
    due_ms = starts[event.holder].due_wall_ms
    return [one for one in scene.state.ahead(event.lock) if starts[one.holder].due_wall_ms < due_ms]
