"""The fields of requests: durations, names, numbers and times, in bodies, queries and paths."""

import json
from urllib.parse import quote_from_bytes

from gorilla.api.access.check import parse_bearer_token
from gorilla.api.router import decode_percent, parse_query, split_target
from gorilla.api.routes.membership import parse_member_address
from gorilla.wire import (
    access,
    events,
    fields,
    history,
    idempotency,
    lock_requests,
    membership,
    operations,
    policies,
)
from gorilla.wire.problems import ProblemError
from tests.support.fuzz.http_requests import ODD_VALUES
from tests.support.fuzz.hunt import damaged

IN_BODIES = (
    fields.parse_timeout_ms,
    fields.parse_wait_ms,
    fields.parse_keep_place_ms,
    fields.parse_optional_owner,
    fields.parse_metadata,
    fields.parse_free_text,
    fields.json_int_rule(0, 1_000),
    fields.parse_json_bool,
    access.parse_token_name,
    access.parse_token_digest,
    access.parse_grants,
    operations.split_operations,
    lock_requests.parse_lock_mode,
    lock_requests.parse_session_id,
    lock_requests.parse_resources,
    parse_member_address,
    membership.parse_member_name,
    membership.parse_member_key,
    policies.parse_policy_owners,
)
IN_TEXTS = (
    fields.validate_name_text,
    fields.validate_prefix_text,
    fields.bounded_int(0, 2**63),
    history.parse_timestamp_ms,
    history.parse_history_cursor,
    idempotency.validate_idempotency_key,
    decode_percent,
    parse_query,
    split_target,
    parse_bearer_token,
    events.parse_event_types,
)
TEXTS = (
    b"2026-12-23T02:15:00.123Z",
    b"2026-12-23T02:15:00+14:00",
    b"2026-12-23",
    b"-1h",
    b"1h30m",
    b"1766456100000",
    b"12-34",
    b"%F0%9F%94%92",
    b"a=b&c=%C3%A9&a",
    b"http://a/b?c#d",
    b"Bearer x",
    b"team/deploy",
    b"1e-999999999",
    b"0.1e308",
    b"1" * 64,
    "e\u0301\u202e".encode(),
)


class Fields:
    """Fuzz target: every validator of a request field, with arbitrary values."""

    name, part = "fields", 1.0

    def __init__(self):
        self._samples = [json.dumps(value).encode() for value in ODD_VALUES]
        self._samples += [*TEXTS, *(b'"%b"' % text for text in TEXTS)]

    def make(self, rng):
        return damaged(rng.choice(self._samples), rng)

    def take(self, data):
        text = data.decode("utf-8", "surrogateescape")
        for rule in IN_TEXTS:
            apply_validator(rule, text)
        apply_validator(decode_percent, quote_from_bytes(data))
        try:
            body = fields.JsonBodyParser(b'{"field":%b}' % data, fields.ValidationErrors())
        except ProblemError:
            return
        raw = bytes(body.unconsumed["field"])
        for rule in IN_BODIES:
            apply_validator(rule, raw)


def apply_validator(rule, value):
    """Apply a validator, and check that a validation error has a short message."""
    try:
        rule(value)
    except (fields.FieldRuleError, ProblemError) as refused:
        message = str(refused)
    else:
        return
    assert len(message) <= 2_048
