"""Validation of idempotency keys, and request fingerprints."""

import json

import pytest
from hypothesis import given, strategies as st

from gorilla.api.fingerprints import CACHED_BODY_BYTES_MAX, fingerprint_request
from gorilla.domain import limits
from gorilla.wire import idempotency
from gorilla.wire.fields import FieldRuleError
from gorilla.wire.idempotency import validate_idempotency_key

PATH = ("", "api", "v1", "locks", "a/b")
NAMES = st.text(max_size=3)
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=4),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(NAMES, inner, max_size=3),
    max_leaves=6,
)
OBJECTS = st.dictionaries(NAMES, VALUES, max_size=4)


def fingerprint(body: bytes = b"", **changes: object) -> bytes:
    request = {"method": "POST", "path": PATH, "query": {}, **changes}
    return fingerprint_request(body=body, **request)  # type: ignore[arg-type]


def test_the_wire_limits_equal_those_of_the_lock_table():
    assert idempotency.KEY_CHARS_MAX == limits.KEY_CHARS_MAX
    assert 16 <= len(fingerprint()) <= limits.FINGERPRINT_BYTES_MAX


@pytest.mark.parametrize("key", ["a", " ", "x" * 255, "~!@ {}", "0"])
def test_keys_are_printable_ascii(key: str):
    assert validate_idempotency_key(key) == key


@pytest.mark.parametrize("key", ["", "x" * 256, "a\tb", "ü", "\x7f", "\udcff"])
def test_empty_overlong_or_non_ascii_keys_are_rejected(key: str):
    with pytest.raises(FieldRuleError):
        validate_idempotency_key(key)


@given(OBJECTS, st.randoms(use_true_random=False))
def test_white_space_and_member_order_do_not_change_the_fingerprint(value: dict, random):
    def shuffled(inner: object) -> object:
        if isinstance(inner, list):
            return [shuffled(each) for each in inner]
        if isinstance(inner, dict):
            members = list(inner.items())
            random.shuffle(members)
            return {name: shuffled(each) for name, each in members}
        return inner

    plain = json.dumps(value).encode()
    other = json.dumps(shuffled(value), indent=3, ensure_ascii=False).encode("utf-8", "replace")

    assert fingerprint(plain) == fingerprint(other)


@given(OBJECTS, OBJECTS)
def test_different_bodies_have_different_fingerprints(one: dict, other: dict):
    same = json.dumps(one, sort_keys=True) == json.dumps(other, sort_keys=True)

    assert (
        fingerprint(json.dumps(one).encode()) == fingerprint(json.dumps(other).encode())
    ) == same


def test_method_path_and_query_change_the_fingerprint():
    requests = [
        fingerprint(),
        fingerprint(method="DELETE"),
        fingerprint(path=("", "api", "v1", "locks", "a", "b")),
        fingerprint(path=(*PATH[:-1], "a%2Fb")),
        fingerprint(query={"reason": ["x"]}),
        fingerprint(query={"reason": ["x", "y"]}),
        fingerprint(query={"by": ["x"]}),
        fingerprint(b"{}"),
    ]

    assert len(set(requests)) == len(requests)
    assert fingerprint(query={"a": ["1"], "b": ["2"]}) == fingerprint(
        query={"b": ["2"], "a": ["1"]}
    )


def test_differently_written_numbers_have_different_fingerprints():
    written = [b'{"a":1}', b'{"a":1.0}', b'{"a":"1"}', b'{"a":9007199254740993}', b'{"a":1e400}']

    assert len(set(map(fingerprint, [*written, b'{"a":9007199254740992}']))) == 6


@pytest.mark.parametrize("body", [b'{"a":' + b"[" * 30_000, b"\xff", b'{"a":"\\ud800"}'])
def test_invalid_json_is_fingerprinted_by_its_raw_bytes(body: bytes):
    assert fingerprint(body) == fingerprint(body) != fingerprint()


def test_fingerprints_equal_those_of_released_nodes():
    # Otherwise a retry at an upgraded node would conflict with its first attempt.
    path, query = ["", "api", "v1", "locks", "a/é"], {"b": ["2"], "a": ["1"]}
    assert fingerprint_request("PUT", path, query, b'{"timeout": 1.0}', "ci").hex() == (
        "3b7f6bb8121af72fb0247aeda1e71fbd48531c69a108911dd6b7a190cb60975e"
    )
    assert (
        fingerprint_request("DELETE", ["", "x"], {}, b"").hex()
        == "7e15c0aba9fbb2da1a4696b2831e79d6"
    )


@pytest.mark.parametrize(
    "rest",
    [
        b',"timeout":60,"a":1.0}',
        b',"owner":"last"}',
        b',\n"\\u006fwner":"last"}',
        b',"metadata":{"owner":"inner"}}',
        b',"a":"\\n","z":"\\n"}',
        b',"a":"\xc3\xa9\xe2\x80\xa8\x7f"}',
    ],
)
def test_the_cache_of_bodies_without_their_owners_changes_no_fingerprint(rest: bytes):
    for owner in (b"a", b"b", b"<a/b> ~", b"\\u0061", b"a\\/", b'a\\"', b"\xc3\xa9", b"x" * 256):
        body = b'{"owner":"%b"%b' % (owner, rest)

        # White space makes no difference, but this much of it bypasses all caches.
        assert fingerprint(body) == fingerprint(body + b" " * CACHED_BODY_BYTES_MAX)


def test_fingerprints_of_acquires_equal_those_of_released_nodes():
    assert (
        fingerprint(b'{"owner":"a/1","timeout":60,"keepPlace":5}').hex()
        == "3eecad74c8c1367bcdf72b805937243c"
    )
    assert fingerprint(b'{"owner":"a/1",not JSON').hex() == "76a268aa5c33cc796865e895566a3bbd"
