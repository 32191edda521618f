"""Parsing of acquire and policy fields: waits, modes, limits, resource lists and owners."""

import json

import pytest
from hypothesis import given, strategies as st

from gorilla.domain import limits
from gorilla.domain.commands import SHARED
from gorilla.wire import bodies, fields, lock_requests as asking, policies
from gorilla.wire.fields import (
    FieldRuleError,
    ValidationErrors,
    parse_free_text,
    parse_keep_place_ms,
    parse_wait_ms,
)
from gorilla.wire.lock_requests import (
    compute_slots,
    parse_fencing_token,
    parse_holder_limit,
    parse_lock_mode,
    parse_resources,
    parse_session_id,
)
from gorilla.wire.policies import parse_policy_owners
from gorilla.wire.problems import InvalidFieldsError


def test_the_wire_limits_equal_those_of_the_lock_table():
    assert bodies.HOLDERS_MAX == limits.SLOTS_MAX
    assert asking.RESOURCES_MAX == limits.LOCKS_PER_COMMAND_MAX
    assert fields.WAIT_MS_MAX == limits.WAIT_MS_MAX
    assert fields.KEPT_PLACE_S_MAX * 1_000 == limits.QUEUE_RESERVATION_MS_MAX
    assert fields.NAME_CHARS_MAX == limits.REASON_CHARS_MAX
    assert policies.OWNERS_MAX == limits.POLICY_OWNERS_MAX
    assert parse_fencing_token(str(limits.FENCING_TOKEN_MAX).encode()) == limits.FENCING_TOKEN_MAX


@pytest.mark.parametrize(
    ("raw", "expected_ms"),
    [
        (b"0", 0),
        (b"-0", 0),
        (b'"0"', 0),
        (b"0.0", 0),
        (b"0e99", 0),
        (b"1e-400", 0),
        (b"0.0001", 1),
        (b"10", 10_000),
        (b'"2.5"', 2_500),
        (b"86400", limits.WAIT_MS_MAX),
        (b"1e300", limits.WAIT_MS_MAX),
    ],
)
def test_a_wait_may_be_zero_and_is_capped_at_a_day(raw: bytes, expected_ms: int):
    assert parse_wait_ms(raw) == expected_ms


@pytest.mark.parametrize("raw", [b"-1", b"1e400", b"null", b"true", b'""', b'"x"', b"[]", b'"-1"'])
def test_bad_waits_are_refused(raw: bytes):
    with pytest.raises(FieldRuleError):
        parse_wait_ms(raw)


@pytest.mark.parametrize(
    ("raw", "expected_ms"), [(b"0", 0), (b"5", 5_000), (b"5.0", 5_000), (b'"4.9"', 4_900)]
)
def test_a_queue_position_can_be_reserved_for_up_to_five_seconds(raw: bytes, expected_ms: int):
    assert parse_keep_place_ms(raw) == expected_ms


@pytest.mark.parametrize("raw", [b"5.001", b"6", b"1e300", b'"10"', b"-1", b"null", b"true"])
def test_an_invalid_or_too_long_queue_position_reservation_is_rejected(raw: bytes):
    with pytest.raises(FieldRuleError):
        parse_keep_place_ms(raw)


def test_the_mode_is_shared_or_exclusive():
    assert parse_lock_mode(b'"shared"') == "shared"
    assert parse_lock_mode(b'"exclusive"') == "exclusive"
    for bad in (b'"SHARED"', b'""', b"null", b"1"):
        with pytest.raises(FieldRuleError):
            parse_lock_mode(bad)


@pytest.mark.parametrize(
    "raw", [b"0", b"-1", b"1025", b"1.5", b'"1"', b"null", b"1e4", b"1e999999999", b"\xff"]
)
def test_a_holder_limit_is_an_integer_from_1_to_1024(raw: bytes):
    assert (
        parse_holder_limit(b"1"),
        parse_holder_limit(b"1024"),
        parse_holder_limit(b"7.0"),
        parse_holder_limit(b"1e1"),
    ) == (
        1,
        1024,
        7,
        10,
    )
    with pytest.raises(FieldRuleError):
        parse_holder_limit(raw)


def test_mode_shared_rejects_a_limit_above_one():
    errors = ValidationErrors()

    assert compute_slots("exclusive", 1, errors) == 1
    assert compute_slots("exclusive", 7, errors) == 7
    assert compute_slots("shared", 1, errors) == SHARED
    errors.raise_if_any()
    assert compute_slots("shared", 2, errors) == SHARED
    with pytest.raises(InvalidFieldsError) as caught:
        errors.raise_if_any()
    assert [error.field for error in caught.value.errors] == ["limit"]


@given(st.lists(st.text("abcü/ ", min_size=1, max_size=5), min_size=1, max_size=64, unique=True))
def test_resources_are_parsed_in_their_order(names: list[str]):
    assert parse_resources(json.dumps(names).encode()) == tuple(names)


@pytest.mark.parametrize(
    "value",
    [[], ["a", "a"], [""], ["a", 1], "a", {}, None, [str(n) for n in range(65)], ["a\n"],
     ["x" * 256]],
)  # fmt: skip
def test_bad_lists_of_names_are_refused(value: object):
    with pytest.raises(FieldRuleError):
        parse_resources(json.dumps(value).encode())


@pytest.mark.parametrize("raw", [b"[" * 3_000 + b"]" * 3_000, b'["\\ud800"]'])
def test_deeply_nested_or_invalid_unicode_lists_are_rejected(raw: bytes):
    for rule in (parse_resources, parse_policy_owners):
        with pytest.raises(FieldRuleError):
            rule(raw)


def test_a_session_id_has_1_to_64_printable_characters():
    assert parse_session_id(b'"' + b"x" * 64 + b'"') == "x" * 64
    for bad in (b'""', b'"' + b"x" * 65 + b'"', b"1", b'"\\n"', b"null"):
        with pytest.raises(FieldRuleError):
            parse_session_id(bad)


def test_free_text_has_1_to_255_printable_characters():
    assert parse_free_text(b'"nightly run"') == "nightly run"
    for bad in (b'""', b'"' + b"x" * 256 + b'"', b"7", b'"\\u0000"'):
        with pytest.raises(FieldRuleError):
            parse_free_text(bad)


@pytest.mark.parametrize("value", [[], "anna", [""], ["a"] * 65, [None]])
def test_a_policy_lists_1_to_64_owners(value: object):
    assert parse_policy_owners(b'["deploy-*","anna"]') == ("deploy-*", "anna")
    with pytest.raises(FieldRuleError):
        parse_policy_owners(json.dumps(value).encode())
