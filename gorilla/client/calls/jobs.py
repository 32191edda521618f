"""Builds the API calls for jobs: locks requested with a schedule or a run-once label."""

from datetime import timedelta
from typing import Any, Final

from msgspec import UNSET
from msgspec.structs import replace

from gorilla.client.calls.call import (
    Call,
    build_read_call,
    build_write_call,
    decode_empty,
    decoder,
    mark_required_feature,
    mark_unsafe_without_key,
    quote_segment,
)
from gorilla.client.calls.locks import consistency_parameter
from gorilla.client.calls.options import normalise_reason
from gorilla.wire.job_pauses import PAUSE_S_MAX, PauseBody, PauseJobBody
from gorilla.wire.job_requests import DepartureBody, LeaveJobBody, RegisterJobBody
from gorilla.wire.jobs import JobBody, JobListBody

_JOBS_PATH: Final = "/api/v1/jobs"
_FEATURE_NAME: Final = "the states of jobs"
_DEPARTURE_FEATURE_NAME: Final = "how a machine leaves a job"
_PAUSE_FEATURE_NAME: Final = "the pausing of jobs"


def list_page(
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
        "consistency": consistency_parameter(stale=stale),
    }
    return mark_required_feature(_FEATURE_NAME, build_read_call(_JOBS_PATH, JobListBody, query))


def show(resource: str) -> Call[JobBody]:
    return mark_required_feature(_FEATURE_NAME, build_read_call(_job_path(resource), JobBody))


def register(resource: str, owner: str, options: dict[str, Any], key: str | None) -> Call[None]:
    from gorilla.client.provenance import build_provenance_headers  # noqa: PLC0415  slow to load
    from gorilla.client.recurrence import pop_and_parse_recurrence  # noqa: PLC0415  slow to load

    recurrence = pop_and_parse_recurrence(options)
    fields = recurrence.schedule_fields
    known = {name: fields[name] for name in RegisterJobBody.__struct_fields__ if name in fields}
    body = RegisterJobBody(owner=owner, **known)
    call = build_write_call("PUT", _job_path(resource), decode_empty, body, key=key)
    call = replace(call, headers=build_provenance_headers(recurrence.provenance))
    return mark_required_feature("the registration of jobs", call)


def leave(
    resource: str, schedule: str | None, owner: str, key: str | None = None
) -> Call[DepartureBody]:
    from gorilla.client.provenance import build_provenance_headers, read_machine_name  # noqa: PLC0415  slow to load
    from gorilla.wire.job_provenance import JobProvenance, repair_machine_name  # noqa: PLC0415  slow to load

    machine = repair_machine_name(read_machine_name())
    headers = build_provenance_headers(JobProvenance(machine=machine))
    body = LeaveJobBody(
        owner=owner, machine=machine, schedule=UNSET if schedule is None else schedule
    )
    path = f"{_job_path(resource)}/leave"
    call = replace(
        build_write_call("POST", path, decoder(DepartureBody), body, key=key), headers=headers
    )
    # A retry without the idempotency key might undo a start or registration that came meanwhile.
    return mark_required_feature(_DEPARTURE_FEATURE_NAME, mark_unsafe_without_key(call))


def dismiss(
    resource: str,
    machine: str,
    schedule: str | None,
    by: str | None,
    reason: str | None,
    key: str | None = None,
) -> Call[DepartureBody]:
    path = f"{_job_path(resource)}/machines/{quote_segment(machine, 'machine')}"
    if not machine:  # the path would be unknown, which reads as an outdated node
        raise ValueError("machine: must not be empty")
    query = {"schedule": schedule, "by": by, "reason": normalise_reason(reason)}
    call = build_write_call("DELETE", path, decoder(DepartureBody), key=key, query=query)
    return mark_required_feature(_DEPARTURE_FEATURE_NAME, mark_unsafe_without_key(call))


def retire(
    resource: str, schedule: str | None, by: str | None, reason: str | None, key: str | None = None
) -> Call[None]:
    query = {"schedule": schedule, "by": by, "reason": normalise_reason(reason)}
    call = build_write_call("DELETE", _job_path(resource), decode_empty, key=key, query=query)
    # A retry without the idempotency key might erase a run that has succeeded in the meantime.
    return mark_required_feature(_FEATURE_NAME, mark_unsafe_without_key(call))


def pause(
    resource: str,
    duration: float | str | timedelta,
    by: str | None,
    reason: str | None,
    key: str | None = None,
) -> Call[PauseBody]:
    from gorilla.client.periods import to_seconds  # noqa: PLC0415  slow to load

    seconds = to_seconds(duration)
    if not 0 < seconds <= PAUSE_S_MAX:
        raise ValueError("duration: must be more than 0 seconds, and at most 30 days")
    body = PauseJobBody(
        duration=int(seconds) if seconds == int(seconds) else seconds,
        by=by or UNSET,
        reason=normalise_reason(reason) or UNSET,
    )
    path = f"{_job_path(resource)}/pause"
    call = build_write_call("PUT", path, decoder(PauseBody), body, key=key)
    # A retry without the idempotency key might undo a pause or resume that was made meanwhile.
    return mark_required_feature(_PAUSE_FEATURE_NAME, mark_unsafe_without_key(call))


def resume(resource: str, by: str | None, reason: str | None, key: str | None = None) -> Call[None]:
    path, query = f"{_job_path(resource)}/pause", {"by": by, "reason": normalise_reason(reason)}
    call = build_write_call("DELETE", path, decode_empty, key=key, query=query)
    return mark_required_feature(_PAUSE_FEATURE_NAME, mark_unsafe_without_key(call))


def _job_path(resource: str) -> str:
    return f"{_JOBS_PATH}/{quote_segment(resource, 'resource')}"
