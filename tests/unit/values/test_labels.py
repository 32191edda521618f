"""Warnings about labels and lock names that are probably mistakes."""

import pytest

from gorilla.values.labels import find_label_warning, find_lock_name_warning, is_glob


@pytest.mark.parametrize(
    ("label", "cause"),
    [
        *((one, "period") for one in ("1d", "24h", "2 weeks", "daily", "@daily", "0 22 * * 1-5")),
        *(
            (one, "expanded")
            for one in ("$(date +%F)", "`date`", "v${X}", "day-$X", "{{ ds }}", "%Y-%m", "%DATE%")
        ),
        *((one, "invisible") for one in ("v1 ", " v1", "\ufeffv1", "v\u200b1", "v1\xa0")),
    ],
)
def test_a_probably_mistaken_label_gets_a_warning(label, cause):
    assert cause in find_label_warning(label)


@pytest.mark.parametrize(
    "label",
    [
        *("2026-12-26", "2026-12-26T06:15Z", "2026-12-26T22:00 [0 22 * * *]", "v1.2", "4711"),
        *("123456d", "release 4.2", "US$ 5", "Outer$Inner", "a%2Fb%F0", "می\u200cروم", "1 2 3 4 5"),
    ],
)
def test_an_ordinary_label_gets_no_warning(label):
    assert find_label_warning(label) is None


@pytest.mark.parametrize("name", ["gpu/*", "gpu*", "*/0", "g/{1..3}", "g/{a,b}", "g/[0-3]"])
def test_a_shell_pattern_as_a_lock_name_gets_a_warning(name):
    assert is_glob(name)
    assert "not a pattern" in find_lock_name_warning(name)


@pytest.mark.parametrize(
    ("name", "cause"),
    [("a,b", "list"), ("a b", "list"), ("g/0; g/1", "list"), ("g/${N}", "expanded")],
)
def test_a_list_or_a_variable_as_a_lock_name_gets_a_warning(name, cause):
    assert not is_glob(name)
    assert cause in find_lock_name_warning(name)


@pytest.mark.parametrize("name", ["gpu/0", "cn=a,dc=b", "{user1}:cart", "rows[3]", "a*b"])
def test_an_ordinary_lock_name_gets_no_warning(name):
    assert find_lock_name_warning(name) is None
