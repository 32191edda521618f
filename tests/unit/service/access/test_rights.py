"""What grants allow, and which rights a caller may delegate."""

import pytest

from gorilla.domain.access import Right
from gorilla.service.access.rights import NO_PERMISSIONS, Permissions, intersect_prefixes
from tests.support.api.access import ALL, grant

LOOK, LOCK, BREAK, OPERATE = Right


def test_every_right_implies_the_read_only_look_right():
    for right in Right:
        permissions = Permissions([grant(right, prefixes=("a/",))])
        assert {one for one in Right if permissions.may(one, "a/1")} == {LOOK, right}
        assert not any(permissions.may(one, "b") for one in Right)
    assert not any(NO_PERMISSIONS.has(right) for right in Right)


def test_a_right_covers_a_prefix_only_if_it_covers_every_lock_under_that_prefix():
    permissions = Permissions([grant(OPERATE, prefixes=("a/",))])

    assert permissions.may(OPERATE, "a/b")
    assert not permissions.may(OPERATE, "a")
    assert not permissions.may(OPERATE, "")


def test_rights_ignore_the_unicode_normalisation_of_a_name():
    composed, decomposed = "b\u00fcro/", "bu\u0308ro/"

    assert Permissions([grant(LOCK, prefixes=(composed,))]).may(LOCK, f"{decomposed}1")
    assert Permissions([grant(LOCK, prefixes=(decomposed,))]).may(LOCK, f"{composed}1")


@pytest.mark.parametrize(
    ("mine", "given", "expected"),
    [
        ([grant(ALL)], grant(LOCK, prefixes=("a/",), owners=("x",)), True),
        ([grant(LOCK)], grant(LOOK), True),
        ([grant(LOCK)], grant(BREAK), False),
        ([grant(LOCK, prefixes=("a/",))], grant(LOCK, prefixes=("a/b",)), True),
        ([grant(LOCK, prefixes=("a/",))], grant(LOCK, prefixes=("a/b", "b")), False),
        ([grant(LOCK, prefixes=("a/",))], grant(LOCK), False),
        ([grant(LOCK, owners=("ci-*",))], grant(LOCK), False),
        ([grant(LOCK, owners=("ci-*",))], grant(LOCK, owners=("ci-7", "ci-a*", "ci-*")), True),
        ([grant(LOCK, owners=("ci-*",))], grant(LOCK, owners=("ci*",)), False),
        ([grant(LOCK, owners=("ci-7",))], grant(LOCK, owners=("ci-7*",)), False),
        ([grant(LOOK), grant(BREAK)], grant(LOOK, BREAK), True),
    ],
)
def test_caller_cannot_delegate_more_rights_than_it_has(mine, given, expected):
    assert Permissions(mine).includes_grants([given]) is expected


@pytest.mark.parametrize(
    ("asked", "seen", "expected"),
    [
        ([""], None, [""]),
        ([""], ("a/", "b"), ["a/", "b"]),
        (["a/x"], ("a/", "b"), ["a/x"]),
        (["a"], ("a/", "ab", "b"), ["a/", "ab"]),
        (["c"], ("a/", "b"), []),
    ],
)
def test_requested_prefixes_are_intersected_with_the_visible_ones(asked, seen, expected):
    assert intersect_prefixes(asked, seen) == expected
