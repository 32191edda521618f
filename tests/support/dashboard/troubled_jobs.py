"""Jobs with one problem or warning each, made by setting the clock of an in-memory node."""

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any, NamedTuple

from gorilla.wire.job_provenance import JobProvenance, encode_provenance_headers
from tests.support.api.jobs import JobApi
from tests.support.dashboard.cases import HOSTILE_NAME

DESCRIPTION = f"Dump of {HOSTILE_NAME}"
LOST_MACHINE = "<i>web/3</i>"
PAIR = "web-1 web-2"


class _Start(NamedTuple):
    """The starts for one due time; without an ``end``, the run goes on."""

    hour: float
    job: str
    callers: str = PAIR
    end: str | None = "exitCode=0"
    fields: dict[str, Any] | None = None


def _list_starts(last: datetime) -> Iterator[_Start]:
    """Yield the starts of all jobs; ``last`` is their latest due time, and hour 0."""
    for hour in range(-8, 1):
        yield _Start(hour, "shared", "ann@web-1 bob@web-1")
        yield _Start(hour, "standby", f"{PAIR} {LOST_MACHINE}" if hour < -3 else PAIR)
        yield _Start(hour, "hangs", *((PAIR, None, {"timeout": 3600}) if hour >= -2 else ()))
        yield _Start(hour, "dead", *((PAIR, None, {"timeout": 300}) if hour >= -2 else ()))
    yield _Start(-2, "unstarted")
    yield _Start(0, "expired", PAIR, None, {"timeout": 100})
    yield _Start(-1, "stopped")
    yield _Start(0, "stopped", "web-1", "", {"attempts": 1})
    for hour in (-2, -1):
        yield _Start(hour, "edited", "web-2")
    for hour in (-1.5, -0.5, 0.5):
        schedule = f"{(last.minute + 30) % 60} * * * *"
        yield _Start(hour, "edited", "web-1", fields={"schedule": schedule})
    for step, code in enumerate((1, 0, 1, 0)):
        often = {"schedule": f"{last.minute % 10}-59/10 * * * *"}
        yield _Start((step + 1) / 6, "unstable", "web-1", f"exitCode={code}", often)


async def _send_starts(jobs: JobApi, start: _Start, last: datetime) -> Any:
    """Start a job on each machine, with owners that show no machine; return the grant, if any."""
    jobs.set_time((last + timedelta(hours=start.hour)).isoformat())
    fields = {"timeout": 60, "reuse": False, "schedule": f"{last.minute} * * * *"}
    grant = None
    for caller in start.callers.split():
        user, _, machine = caller.rpartition("@")
        provenance = JobProvenance(
            machine=machine, user=user or "root", description=DESCRIPTION, is_crontab=True
        )
        body = fields | {"owner": caller.encode().hex(), **(start.fields or {})}
        path, headers = f"locks/{start.job}", encode_provenance_headers(provenance)
        if "token" in (response := await jobs.send("POST", path, body, **headers)):
            grant = response
    if grant and start.end is not None:
        await jobs.finish(grant, start.end)
    return grant


async def make_troubled_jobs(jobs: JobApi) -> None:
    """Leave the jobs 40 minutes after their due time, with a clock that stands still."""
    jobs.node.clock.stop()
    now = datetime.now(UTC)
    last = now.replace(second=0, microsecond=0) - timedelta(minutes=40)
    starts = sorted(_list_starts(last), key=lambda one: one.hour)
    grants = {x.job: grant for x in starts if (grant := await _send_starts(jobs, x, last))}
    # This is more than half of the timeout of "dead", and more than the whole of "expired".
    jobs.node.clock.skew_s += 160
    jobs.set_time(now.isoformat())
    await jobs.send("PUT", f"locks/hangs/{grants['hangs']['token']}", {"timeout": 3600})
