"""Every night has one recorded success, of a run that succeeded, and no two runs overlap.

After the success, the lock is never granted for that label again, and every "already done" response
names the run that succeeded.
"""

from collections.abc import Iterator
from itertools import pairwise

from gorilla.domain.events import AcquiredWithLabel, ReleasedWithOutcome
from tests.support.sim.record.expected_events import ExpectedEvents
from tests.support.sim.record.history import History


def check(history: History) -> Iterator[str]:
    """Yield every label that was done twice or never, and every pair of overlapping runs."""
    jobs, done = history.jobs, dict[str, int]()
    succeeded = {(run.label, run.fencing) for run in jobs.runs if run.has_succeeded}
    for event in ExpectedEvents(history).events if jobs.labels else ():
        if isinstance(event, AcquiredWithLabel) and event.label in done:
            yield f"granted after {done[event.label]} had done it: {event}"
        elif isinstance(event, ReleasedWithOutcome) and event.succeeded:
            done.setdefault(event.label, event.fencing_token)
            if (event.label, event.fencing_token) not in succeeded:
                yield f"a success that nobody reported: {event}"
    yield from (f"{label} has no success" for label in jobs.labels if label not in done)
    for label, fencing in jobs.skipped:
        if done.get(label) != fencing:
            yield f"{label} was said to be done by {fencing}, and was by {done.get(label)}"
    worked = sorted((run for run in jobs.runs if run.steps), key=lambda run: run.steps[0])
    for one, following in pairwise(worked):
        if following.steps[0][0] < one.steps[-1][1]:
            yield f"at work at the same time: {one} and {following}"
