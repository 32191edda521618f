"""What the options of ``gorilla token create`` mean."""

import click
import pytest

from gorilla.cli.token import grants_of


def test_a_right_applies_to_its_own_prefix_or_to_those_for_all():
    grants = grants_of(("lock:deploy/", "look", "break"), ("cron/", "db"), ("ci-*",))

    assert grants == [
        {"may": ("lock",), "prefixes": ("deploy/",), "owners": ("ci-*",)},
        {"may": ("look", "break"), "prefixes": ("cron/", "db"), "owners": ("ci-*",)},
    ]


@pytest.mark.parametrize("given", [(("lock:deploy/*",), ()), (("lock",), ("deploy/*",))])
def test_a_prefix_that_is_written_like_a_pattern_is_refused(given):
    with pytest.raises(click.UsageError, match=r"deploy/\*: leave out the \*"):
        grants_of(*given, ())
