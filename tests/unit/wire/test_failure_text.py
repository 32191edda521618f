"""A failure text is short, printable and free of the secrets that Gorilla can recognise."""

import pytest
from hypothesis import given, strategies as st

from gorilla.wire.failure_text import (
    FAILURE_BYTES_MAX,
    clean_failure_text,
    decode_failure_header,
    encode_failure_header,
)
from tests.support.failure_texts import FAILURE_TEXTS


@pytest.mark.parametrize(("output", "expected"), FAILURE_TEXTS)
def test_output_is_cleaned(output, expected):
    assert clean_failure_text(output) == expected
    assert clean_failure_text(expected) == expected


@pytest.mark.parametrize("secret", ["x://u:" + "Z" * 40 + "@h", "gorilla_" + "Z" * 24])
def test_no_part_of_a_secret_survives_the_cut(secret):
    for after in range(FAILURE_BYTES_MAX - len(secret) - 2, FAILURE_BYTES_MAX):
        assert "Z" not in clean_failure_text(f"{secret} {'.' * after}")


def test_the_end_is_retained_in_whole_characters():
    assert clean_failure_text("€" * 1_000 + "end") == "€" * 340 + "end"


@pytest.mark.parametrize(
    "unit", ["://a:", "\x1b]", "\x1b ", "\x1b[0", "?a", "a", "gorilla_ ", "/api/v1/", "\r", " "]
)
def test_a_megabyte_of_near_matches_is_cleaned(unit):
    """With a quadratic pattern, this would run into the timeout of the test."""
    text = "?" + unit * (1_000_000 // len(unit)) + "\n\nend"
    assert clean_failure_text(text).endswith("end")


@pytest.mark.parametrize("name", ["GORILLA_SESSION", "Authorization"])
def test_long_runs_of_quotes_and_spaces_after_a_name_are_cleaned(name):
    quotes, spaces = "'" * 200_000, " " * 200_000
    assert clean_failure_text(f"{name}{quotes}{spaces}:{spaces}{quotes}\nend").endswith("end")


@given(st.binary(max_size=2_000) | st.text(max_size=1_500))
def test_any_output_becomes_a_valid_header(output):
    text = clean_failure_text(output)
    header = encode_failure_header(text)
    assert len(text.encode()) <= FAILURE_BYTES_MAX
    assert header.isascii()
    assert header.isprintable()
    assert decode_failure_header(header) == text


def test_a_malformed_header_is_repaired():
    assert decode_failure_header(b"100% %zz %ff\xc3\xa9%0Aa+b") == "100% %zz \ufffdé\na+b"
