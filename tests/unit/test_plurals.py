"""Numbers with their nouns."""

import pytest

from gorilla.text.quantities import format_count


@pytest.mark.parametrize(("count", "said"), [(0, "0 locks"), (1, "1 lock"), (3, "3 locks")])
def test_a_count_agrees_with_its_noun(count, said):
    assert format_count(count, "lock") == said
