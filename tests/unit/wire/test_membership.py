"""Parsing of the fields of membership requests."""

import json
import re

import msgspec
import pytest
from hypothesis import given, strategies as st

from gorilla.api.routes.membership import parse_member_address
from gorilla.config.sections import NAME_PATTERN
from gorilla.values.addresses import parse_address
from gorilla.wire.fields import FieldRuleError
from gorilla.wire.membership import (
    MEMBER_NAME_PATTERN,
    AddMemberBody,
    ChangeReportBody,
    HostPort,
    MoveMemberBody,
    TransferBody,
    parse_member_key,
    parse_member_name,
    parse_query_flag,
    seconds_rule,
)

PUBLISHED = msgspec.json.schema(HostPort)


def test_the_api_and_the_configuration_allow_the_same_member_names():
    assert MEMBER_NAME_PATTERN == NAME_PATTERN


@pytest.mark.parametrize("text", ["a", "n-1_b", "N1", "a" * 63])
def test_valid_member_names_are_accepted(text: str):
    assert parse_member_name(json.dumps(text).encode()) == text


@pytest.mark.parametrize("text", ["", "-a", "a-", "a b", "a/b", "ä", "a\n", "a" * 64])
def test_invalid_member_names_are_rejected(text: str):
    with pytest.raises(FieldRuleError):
        parse_member_name(json.dumps(text).encode())


@pytest.mark.parametrize(
    "text",
    ["a:1", "10.0.0.7:4100", "node-4.example.org:65535", "[::1]:4100", "[fd00::7:a]:80",
     "3f2a9c:1", "a" * 63 + ":1", "a_b.example:1", "büro.example:1", "127.1:1"],
)  # fmt: skip
def test_accepted_addresses_round_trip_through_the_address_parser(text: str):
    assert str(parse_address(parse_member_address(json.dumps(text).encode()))) == text


@pytest.mark.parametrize(
    ("text", "told"),
    [
        ("10.0.0.011:4100", "a number with a leading zero is read as octal; write 10.0.0.11"),
        ("http://10.0.0.11:4000", "leave out http://; write host:port"),
        ("10.0.0.11:4000/", "leave out the / and everything after it"),
        ("fd00::7:4100", "write an IPv6 address in brackets"),
        ("[a::g]:80", "the brackets must contain an IPv6 address"),
        ("[10.0.0.011]:80", "is read as octal; write 10.0.0.11"),
        ("10.0.0.256:1", "four numbers from 0 to 255"),
        ("a", "expected host:port"),
        (":1", "expected host:port"),
        ("", "expected host:port"),
        ("a:", "the port must be a number from 1 to 65535"),
        ("a:0", "the port must be a number from 1 to 65535"),
        ("a:-1", "the port must be a number from 1 to 65535"),
        ("a:65536", "the port must be a number from 1 to 65535"),
        ("0.0.0.0:1", "stands for every address of a machine"),
        ("*:1", "stands for every address of a machine"),
        ("[::]:1", "stands for every address of a machine"),
        ("a" * 64 + ":1", "this is not a valid host name"),
        ("a." * 127 + ":1", "this is not a valid host name"),
        ("a..b:1", "this is not a valid host name"),
        ("a\x00b:1", "this is not a valid host name"),
    ],
)
def test_an_invalid_address_is_rejected_with_the_same_advice_as_in_the_configuration(
    text: str, told: str
):
    with pytest.raises(FieldRuleError) as refused:
        parse_member_address(json.dumps(text).encode())

    assert told in str(refused.value)


@pytest.mark.parametrize(
    ("text", "kept"),
    [
        (" a:1", "a:1"),
        ("a:1\n", "a:1"),
        ("a:04000", "a:4000"),
        ("[10.0.0.7]:4000", "10.0.0.7:4000"),
    ],
)
def test_an_address_is_normalised(text: str, kept: str):
    assert parse_member_address(json.dumps(text).encode()) == kept


@given(st.from_regex(PUBLISHED["pattern"], fullmatch=True))
def test_every_address_that_the_openapi_schema_allows_is_accepted(text: str):
    text = text.removesuffix("\n")  # only Python's $ matches before a final newline
    if len(text) <= PUBLISHED["maxLength"]:
        assert parse_member_address(json.dumps(text).encode()) == text


@pytest.mark.parametrize("raw", [b"1", b"null", b"true", b"[]", b"{}", b'"\\ud800"'])
def test_addresses_and_member_names_must_be_strings(raw: bytes):
    for rule in (parse_member_address, parse_member_name):
        with pytest.raises(FieldRuleError):
            rule(raw)


def test_a_member_reference_is_a_short_printable_string_or_null():
    assert parse_member_key(b'"n1"') == "n1"
    assert parse_member_key(b"null") is None
    for raw in (b'""', b"1", b'"a\\u0000"', json.dumps("a" * 256).encode()):
        with pytest.raises(FieldRuleError):
            parse_member_key(raw)


def test_a_query_flag_accepts_only_true_or_false():
    assert (parse_query_flag("true"), parse_query_flag("false")) == (True, False)
    for text in ("", "1", "0", "yes", "True", "TRUE"):
        with pytest.raises(FieldRuleError):
            parse_query_flag(text)


@pytest.mark.parametrize(("text", "value"), [("1", 1), ("300", 300), ("2.5", 2.5), ("030", 30)])
def test_seconds_within_the_bounds_are_accepted(text: str, value: float):
    assert seconds_rule(1, 300)(text) == value


@pytest.mark.parametrize("text", ["", "0", "0.99", "300.1", "301", "-1", "1e2", "nan", "inf", "٣"])
def test_malformed_or_out_of_range_seconds_are_rejected(text: str):
    with pytest.raises(FieldRuleError):
        seconds_rule(1, 300)(text)


def test_membership_request_bodies_omit_unset_fields():
    asked = [
        AddMemberBody(name="n4", peer="a:1", http="a:2"),
        MoveMemberBody(http="a:2"),
        TransferBody(),
    ]
    assert [json.loads(msgspec.json.encode(body)) for body in asked] == [
        {"name": "n4", "peer": "a:1", "http": "a:2"},
        {"http": "a:2"},
        {},
    ]


def test_a_change_report_has_the_published_fields():
    assert [field.encode_name for field in msgspec.structs.fields(ChangeReportBody)] == [
        "done", "steps", "members", "quorum", "tolerates",
    ]  # fmt: skip


def test_the_member_name_pattern_accepts_a_name_and_rejects_a_dash():
    assert re.fullmatch(MEMBER_NAME_PATTERN, "n1")
    assert not re.fullmatch(MEMBER_NAME_PATTERN, "-")
