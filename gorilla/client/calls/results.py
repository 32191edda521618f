"""Builds the API calls for results that outlast a hold: checkpoints and run-once records."""

from typing import Final

import msgspec
from msgspec import UNSET
from msgspec.structs import replace

from gorilla.client.calls.call import (
    Call,
    Query,
    build_read_call,
    build_write_call,
    convert_date_subclass,
    decode_empty,
    mark_required_feature,
    mark_unsafe_without_key,
    quote_segment,
    require_json,
)
from gorilla.client.calls.locks import decoder_for_lock, lease_path
from gorilla.client.calls.options import normalise_reason
from gorilla.wire.bodies import CheckpointBody
from gorilla.wire.fields import FieldRuleError, parse_compact_json
from gorilla.wire.results import CheckpointListBody, RunsBody, RunsListBody, SaveCheckpointBody

_CHECKPOINTS_PATH: Final = "/api/v1/checkpoints"
_RUNS_PATH: Final = "/api/v1/runs"


def encode_checkpoint(value: object) -> msgspec.Raw:
    """Validate a checkpoint value, and encode it as JSON.

    Raises:
        TypeError: The value is not a JSON value.
        ValueError: The value is too large or too deeply nested, or contains NaN or an infinity.

    """
    require_json("checkpoint", value)
    try:
        text = parse_compact_json(msgspec.json.encode(value, enc_hook=convert_date_subclass))
    except TypeError as error:
        raise TypeError(f"checkpoint: must be a JSON value ({error})") from None
    except (FieldRuleError, UnicodeError, RecursionError) as error:
        raise ValueError(f"checkpoint: {error}") from None
    return msgspec.Raw(text)


def save_checkpoint(
    resource: str,
    token: str,
    checkpoint: msgspec.Raw,
    sequence: int | None = None,
    key: str | None = None,
) -> Call[CheckpointBody]:
    """Save a lock's checkpoint; among the saves of one hold, the highest ``sequence`` wins."""
    body = SaveCheckpointBody(checkpoint=checkpoint, sequence=sequence or UNSET)
    call = _build_save_call(resource, token, body, key, None)
    # The sequence number already makes retries safe, so the cluster need not store an idempotency
    # key for each save.
    if sequence and key is None:
        return replace(call, key=None, numbered=None, retryable_without_key=None)
    return call


def save_and_release(
    resource: str,
    token: str,
    checkpoint: msgspec.Raw,
    outcome: Query | None,
    key: str | None = None,
    sequence: int | None = None,
) -> Call[CheckpointBody]:
    """Atomically save the checkpoint of a lock and release the lock."""
    body = SaveCheckpointBody(checkpoint=checkpoint, sequence=sequence or UNSET, release=True)
    return replace(_build_save_call(resource, token, body, key, outcome), is_for_hold=True)


def _build_save_call(
    resource: str, token: str, body: SaveCheckpointBody, key: str | None, query: Query | None
) -> Call[CheckpointBody]:
    path = f"{lease_path(resource, token)}/checkpoint"
    call = build_write_call(
        "PUT", path, decoder_for_lock(resource, CheckpointBody), body, key=key, query=query
    )
    return mark_required_feature("checkpoints", call)


def get_checkpoint(resource: str) -> Call[CheckpointBody]:
    return mark_required_feature(
        "checkpoints", build_read_call(_resource_path(_CHECKPOINTS_PATH, resource), CheckpointBody)
    )


def list_checkpoints(
    prefix: str | None, limit: int | None, cursor: str | None
) -> Call[CheckpointListBody]:
    query = {"prefix": prefix, "limit": limit, "cursor": cursor}
    return mark_required_feature(
        "checkpoints", build_read_call(_CHECKPOINTS_PATH, CheckpointListBody, query)
    )


def delete_checkpoint(
    resource: str, by: str | None, reason: str | None, key: str | None
) -> Call[None]:
    query = {"by": by, "reason": normalise_reason(reason)}
    call = build_write_call(
        "DELETE", _resource_path(_CHECKPOINTS_PATH, resource), decode_empty, key=key, query=query
    )
    # A retry without the idempotency key might delete a checkpoint saved in the meantime.
    return mark_required_feature("checkpoints", mark_unsafe_without_key(call))


def get_runs(resource: str) -> Call[RunsBody]:
    return mark_required_feature(
        "labels", build_read_call(_resource_path(_RUNS_PATH, resource), RunsBody)
    )


def list_runs(
    prefix: str | None, limit: int | None, cursor: str | None, *, failed: bool
) -> Call[RunsListBody]:
    query = {"prefix": prefix, "failed": failed or None, "limit": limit, "cursor": cursor}
    return mark_required_feature("labels", build_read_call(_RUNS_PATH, RunsListBody, query))


def forget_runs(
    resource: str, label: str | None, by: str | None, reason: str | None, key: str | None
) -> Call[None]:
    query = {"label": label, "by": by, "reason": normalise_reason(reason)}
    call = build_write_call(
        "DELETE", _resource_path(_RUNS_PATH, resource), decode_empty, key=key, query=query
    )
    # A retry without the idempotency key might erase the new run that this call has made possible.
    return mark_required_feature("labels", mark_unsafe_without_key(call))


def _resource_path(root: str, resource: str) -> str:
    return f"{root}/{quote_segment(resource, 'resource')}"
