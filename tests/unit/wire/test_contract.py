"""The API contract: problem codes, time formats, and bodies."""

import json
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import get_type_hints

import msgspec
import pytest
from hypothesis import given, strategies as st

from gorilla.wire.bodies import LockBody, Timestamp, WireBody
from gorilla.wire.lock_requests import AcquireBody, ExtendBody
from gorilla.wire.problem_body import ProblemBody
from gorilla.wire.problems import (
    PROBLEMS,
    FieldError,
    InvalidFieldsError,
    ProblemCode,
    ProblemError,
)
from gorilla.wire.times import (
    datetime_to_ms,
    datetime_to_timestamp,
    format_timestamp,
    ms_to_seconds,
)

TIME = str(Timestamp.__metadata__[0].pattern)

CODES_BY_STATUS = {
    400: "invalid_request invalid_json",
    401: "unauthenticated",
    403: "forbidden",
    404: "lock_not_found session_not_found checkpoint_not_found member_not_found not_found",
    405: "method_not_allowed",
    409: "lock_held not_owner timeout_too_short wait_timeout deadlock idempotency_conflict "
    "request_superseded mode_conflict wait_replaced cooling_down policy_refused change_refused "
    "holder_changed upgrade_unfinished token_exists already_done checkpoint_outdated "
    "overdue attempts_exhausted job_paused",
    413: "body_too_large",
    415: "unsupported_media_type",
    429: "rate_limited quota_exceeded",
    500: "internal",
    503: "no_quorum starting draining overloaded recovering not_leader archive_unavailable",
    504: "outcome_unknown",
}


def test_every_code_has_the_published_status():
    published = {
        code: status for status, codes in CODES_BY_STATUS.items() for code in codes.split()
    }
    assert {code.value: kind.status for code, kind in PROBLEMS.items()} == published
    assert set(PROBLEMS) == set(ProblemCode)


def test_every_problem_has_a_unique_title_and_detail():
    assert len({kind.title for kind in PROBLEMS.values()}) == len(PROBLEMS)
    assert len({kind.detail for kind in PROBLEMS.values()}) == len(PROBLEMS)
    assert all(kind.detail.endswith(".") for kind in PROBLEMS.values())


def test_the_detail_of_every_503_problem_says_that_nothing_was_done():
    promises = [kind.detail for kind in PROBLEMS.values() if kind.status == 503]
    assert all("nothing was done" in detail for detail in promises)


def test_a_problem_uses_the_default_detail_unless_one_is_given():
    assert str(ProblemError(ProblemCode.LOCK_HELD)) == PROBLEMS[ProblemCode.LOCK_HELD].detail
    assert str(ProblemError(ProblemCode.LOCK_HELD, "Anna has it.")) == "Anna has it."


def test_validation_errors_also_appear_in_the_detail():
    error = InvalidFieldsError([FieldError("a", "is bad"), FieldError("b", "is worse")])
    assert str(error) == "a: is bad; b: is worse"
    assert error.extra["errors"] == error.errors


# Times


@given(st.integers(0, 253_402_300_799_999))
def test_a_timestamp_is_utc_rounded_down_to_the_second(wall_ms: int):
    expected = datetime.fromtimestamp(wall_ms // 1_000, UTC)
    assert format_timestamp(wall_ms) == expected.strftime("%Y-%m-%dT%H:%M:%S").rjust(19, "0")


@pytest.mark.parametrize(
    ("wall_ms", "text"),
    [
        (0, "1970-01-01T00:00:00"),
        (-1, "1970-01-01T00:00:00"),
        (1_746_353_472_999, "2025-05-04T10:11:12"),
        (253_402_300_800_000, "9999-12-31T23:59:59"),
    ],
)
def test_timestamps_stay_within_four_digits_of_years(wall_ms: int, text: str):
    assert format_timestamp(wall_ms) == text


@given(st.integers(0, 10**12))
def test_seconds_are_exact_with_at_most_three_decimals(length_ms: int):
    encoded = msgspec.json.encode(ms_to_seconds(length_ms)).decode()
    assert "e" not in encoded
    whole, _, rest = encoded.partition(".")
    assert len(rest) <= 3
    assert int(whole) * 1_000 + int(rest.ljust(3, "0")) == length_ms
    assert isinstance(ms_to_seconds(length_ms), int) == (length_ms % 1_000 == 0)


@given(st.datetimes(timezones=st.just(UTC), min_value=datetime(1970, 1, 1)))  # noqa: DTZ001
def test_a_datetime_and_its_milliseconds_give_the_same_timestamp(moment: datetime):
    wall_ms = datetime_to_ms(moment)
    assert datetime_to_timestamp(moment) == format_timestamp(wall_ms)
    assert datetime.fromtimestamp(wall_ms // 1_000, UTC) == moment.replace(microsecond=0)


def all_subclasses(of: type[msgspec.Struct]) -> Iterator[type[msgspec.Struct]]:
    for shape in of.__subclasses__():
        yield shape
        yield from all_subclasses(shape)


def test_every_timestamp_field_has_a_matching_milliseconds_field():
    beside = {
        f"{shape.__name__}.{name}": f"{name.rstrip('_')}_ms" in hints
        for shape in all_subclasses(WireBody)
        if (hints := get_type_hints(shape, include_extras=True))
        for name, hint in hints.items()
        if TIME in str(hint)
    }

    assert len(beside) > 30
    assert [name for name, is_there in beside.items() if not is_there] == []


# Bodies


def test_a_lock_body_requires_exactly_the_published_fields():
    fields = msgspec.structs.fields(LockBody)
    assert [field.encode_name for field in fields if field.default is not msgspec.UNSET] == [
        "id", "owner", "resource", "token", "timeout", "metadata", "createdAt", "updatedAt",
        "expireAt", "fencingToken",
    ]  # fmt: skip


def test_request_bodies_omit_unset_fields():
    assert json.loads(msgspec.json.encode(AcquireBody(owner="a", timeout=1))) == {
        "owner": "a",
        "timeout": 1,
    }
    assert json.loads(msgspec.json.encode(ExtendBody(timeout=1.5))) == {"timeout": 1.5}


def test_unknown_request_fields_are_not_decoded():
    with pytest.raises(msgspec.ValidationError, match="unknown field `color`"):
        msgspec.json.decode(b'{"owner":"a","timeout":1,"color":2}', type=AcquireBody)


def test_a_problem_body_survives_a_json_round_trip():
    sent = {
        "type": "urn:gorilla:problem:lock_held",
        "title": "Lock held",
        "status": 409,
        "detail": "x",
        "code": "lock_held",
        "errorMessage": "x",
        "requestId": "1",
        "holder": {"owner": "a", "expireAt": "2025-05-04T10:11:12", "fencingToken": 4},
        "retryAfter": 1.5,
    }
    problem = msgspec.json.decode(json.dumps(sent), type=ProblemBody)
    assert json.loads(msgspec.json.encode(problem)) == sent
