"""Decoding and trimming text, in the encodings that editors produce, and common prefixes."""

import pytest

from gorilla.text.prefixes import find_common_prefix
from gorilla.text.unicode import TextError, decode_text, trim_whitespace

TEXT = "größe = 5\nname = 'x'\n"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
def test_text_decodes_identically_in_any_supported_encoding_and_line_ending(encoding, line_end):
    assert decode_text(TEXT.replace("\n", line_end).encode(encoding)) == TEXT


def test_byte_order_marks_inside_concatenated_files_are_removed():
    assert decode_text(f"\ufeff\ufeff{TEXT}\ufeff{TEXT}".encode()) == TEXT + TEXT


@pytest.mark.parametrize("around", ["\ufeff", " \r\n", "\u00a0", "\u200b\n", "\ufeff "])
def test_trimming_removes_surrounding_invisible_characters(around):
    assert trim_whitespace(f"{around}a b{around}") == "a b"


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be"])
def test_utf_16_with_a_byte_order_mark_is_decoded_in_either_byte_order(encoding):
    assert decode_text(f"\ufeff{TEXT}".encode(encoding)) == TEXT


@pytest.mark.parametrize(
    ("data", "told"),
    [
        ("a = 5\n".encode("utf-16-le"), "UTF-16 without a byte-order mark"),
        ("a = 5\nb = 'größe'\n".encode("latin-1"), r"not UTF-8 \(line 2\); save it as UTF-8"),
        ("\ufeffab".encode("utf-16-le")[:-1], "not UTF-16; save it as UTF-8"),
    ],
)
def test_undecodable_bytes_are_rejected_with_their_likely_encoding(data, told):
    with pytest.raises(TextError, match=told):
        decode_text(data)


@pytest.mark.parametrize(
    ("names", "prefix"),
    [
        ([], ""),
        (["jobs/a"], "jobs/a"),
        (["jobs/backup", "jobs/b", "jobs/bills"], "jobs/b"),
        (["jobs/backup", "jobs/export", "jobs/bills"], "jobs/"),
        (["jobs/a", "mail"], ""),
    ],
)
def test_the_common_prefix_of_names_may_end_at_any_character(names, prefix):
    assert find_common_prefix(names) == prefix
