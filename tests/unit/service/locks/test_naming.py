"""Which names a new lock may have, and what is said of the others."""

import re
import sys
from unicodedata import category, normalize

import pytest
from hypothesis import given, strategies as st

from gorilla.service.locks.names import fault_of, prefix_fault_of

SAID = re.compile(r"character (\d+) of (\d+) is U\+([0-9A-F]{4,6})( [A-Z0-9 ()-]+)?; (.+)$")

SHOWN_FORMATS = {
    *map(chr, range(0x600, 0x606)), "\u06dd", "\u070f", "\u0890", "\u0891", "\u08e2",
    "\U000110bd", "\U000110cd",
}  # fmt: skip
"""Signs around numbers, which are seen although Unicode lists them with what is not."""

PERSIAN = "\u0645\u06cc\u200c\u062e\u0648\u0627\u0647\u0645"
BENGALI = "\u09b0\u200d\u09cd\u09af\u09be\u09ac"
SINHALA = "\u0dc1\u0dca\u200d\u0dbb\u0dd3"
RIGHT_JOINING = "\u06a9\u0627\u0631\u200c\u0647\u0627"
"""Where a letter is not joined to the next one anyway, nobody sees that it must not be."""

ALPHABET = st.sampled_from(
    [*"aü-/ \u00a0\u200b\u200c\u200d\ufe0f\u202e\u0308", "u", "क", "\u094d", "م", "ر", "👩", "💻"]
)


@pytest.mark.parametrize(
    "name",
    [
        "nightly-backup", "deploy/shop 2", "büro", normalize("NFD", "büro"), "東京 支店", "a" * 255,
        PERSIAN, BENGALI, SINHALA, "क्\u200dष", "क्\u200cष", "👩\u200d💻", "👩🏽\u200d💻",
        "❤\ufe0f\u200d🔥",
        "⚙\ufe0f build", "1\ufe0f\u20e3", "\u2139\ufe0f", "🙂\u200d↔\ufe0f", "\ufdd0", "",
    ],
)  # fmt: skip
def test_what_people_can_read_is_a_name(name: str):
    assert fault_of(name) is None


@pytest.mark.parametrize(
    ("name", "fault"),
    [
        (
            "nightly-backup ",
            "must not begin or end with white space: "
            "character 15 of 15 is U+0020 SPACE; leave it out",
        ),
        (
            "nightly\u200b-backup",
            "must not contain invisible characters: "
            "character 8 of 15 is U+200B ZERO WIDTH SPACE; leave it out",
        ),
        (
            "nightly\u00a0backup",
            "must not contain white space other than ordinary spaces: "
            "character 8 of 14 is U+00A0 NO-BREAK SPACE; type a space instead",
        ),
        (
            "x\ufff0",
            "must not contain invisible characters: character 2 of 2 is U+FFF0; leave it out",
        ),
        ("\ufb2c" * 250, "must have at most 255 characters in NFC"),
    ],
)
def test_a_fault_names_the_character_its_place_and_the_remedy(name: str, fault: str):
    assert fault_of(name) == fault


@pytest.mark.parametrize(
    "name",
    [
        RIGHT_JOINING, "a\u200cb", "a\u200db", "a\ufe0f", "★\u200dx", "x\u200d★", "❤\ufe0e",
        "葛\U000e0100", "\u200c", "\u200d", "\ufe0f", " ", "\u0378\u200cx",
        "🏴\U000e0067\U000e007f", "+\ufe0f", "\u2800",
    ],
)  # fmt: skip
def test_a_character_that_joins_is_refused_where_it_changes_nothing(name: str):
    assert SAID.search(fault_of(name) or "")


def test_all_that_unicode_calls_white_space_or_a_format_is_refused_among_letters():
    taken = {
        character
        for character in map(chr, range(sys.maxunicode + 1))
        if category(character) in {"Cf", "Zs", "Zl", "Zp"} and fault_of(f"a{character}b") is None
    }

    # Hieroglyphs are put together by characters of their own, which are seen by what they do.
    assert {one for one in taken if not "\U00013430" <= one <= "\U0001345f"} == {
        " ",
        *SHOWN_FORMATS,
    }


@given(st.text(ALPHABET, max_size=8))
def test_whoever_does_as_the_fault_says_comes_to_a_name(name: str):
    # A white space may be replaced first, and then left out.
    for _ in range(2 * len(name) + 1):
        name = normalize("NFC", name)
        fault = fault_of(name)
        if fault is None:
            return
        said = SAID.search(fault)
        assert said is not None
        at = int(said[1]) - 1
        assert (len(name), ord(name[at])) == (int(said[2]), int(said[3], 16))
        name = name[:at] + " " * ("type a space" in said[5]) + name[at + 1 :]
    pytest.fail("it is refused again and again")


@given(st.text(ALPHABET, max_size=8))
def test_all_spellings_of_a_name_are_taken_or_none(name: str):
    verdicts = {fault_of(normalize(form, name)) is None for form in ("NFC", "NFD")}

    assert verdicts == {fault_of(name) is None}


@pytest.mark.parametrize(("prefix", "is_good"), [
    ("", True), ("nightly ", True), ("a/", True), (" ", False), (" a", False), ("a\u00a0", False),
    ("a\u200b", False),
])  # fmt: skip
def test_a_prefix_may_end_where_a_name_goes_on(prefix: str, is_good: bool):
    assert (prefix_fault_of(prefix) is None) is is_good
