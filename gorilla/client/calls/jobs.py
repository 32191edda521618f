"""Builds the API calls for jobs: locks requested with a schedule or a run-once label."""

from typing import Final

from gorilla.client.calls.call import (
    Call,
    decode_empty,
    quote_segment,
    read,
    requiring_feature,
    unsafe_without_key,
    write,
)
from gorilla.client.calls.locks import consistency
from gorilla.client.calls.options import tidy_reason
from gorilla.wire.jobs import JobBody, JobListBody

_JOBS: Final = "/api/v1/jobs"
_FEATURE: Final = "the states of jobs"


def page(
    prefix: str | None,
    state: str | None,
    limit: int | None,
    cursor: str | None,
    *,
    stale: bool = False,
) -> Call[JobListBody]:
    query = {
        "prefix": prefix,
        "state": state,
        "limit": limit,
        "cursor": cursor,
        "consistency": consistency(stale=stale),
    }
    return requiring_feature(_FEATURE, read(_JOBS, JobListBody, query))


def show(resource: str) -> Call[JobBody]:
    return requiring_feature(_FEATURE, read(_job_path(resource), JobBody))


def retire(
    resource: str, schedule: str | None, by: str | None, reason: str | None, key: str | None = None
) -> Call[None]:
    query = {"schedule": schedule, "by": by, "reason": tidy_reason(reason)}
    call = write("DELETE", _job_path(resource), decode_empty, key=key, query=query)
    # A retry without the idempotency key might erase a run that has succeeded in the meantime.
    return requiring_feature(_FEATURE, unsafe_without_key(call))


def _job_path(resource: str) -> str:
    return f"{_JOBS}/{quote_segment(resource, 'resource')}"
