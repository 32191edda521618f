"""How the limit of open files is shared among waits, other requests and the node itself."""

import pytest

from gorilla.api.http.capacity import (
    FILES_MAX,
    RESERVED_FILES,
    Capacity,
    count_files_needed,
    plan_capacity,
)

SETTINGS = [10, 100, 756, 4_096, 100_000]


def test_with_enough_files_the_room_is_on_top_of_the_setting():
    assert plan_capacity(4_096, 65_536) == Capacity(4_096, 6_144, 7_168, 65_408)


@pytest.mark.parametrize("setting", SETTINGS)
@pytest.mark.parametrize("files", [256, 1_024, 4_096, 20_000, FILES_MAX])
def test_each_limit_leaves_room_below_the_next(setting, files):
    waits, priority_waits, connections, descriptors = plan_capacity(setting, files)

    assert 0 < waits < priority_waits < connections < descriptors <= files - RESERVED_FILES
    assert waits <= setting


@pytest.mark.parametrize("setting", SETTINGS)
def test_the_advised_limit_of_files_lowers_nothing(setting):
    files = count_files_needed(setting)

    assert files <= FILES_MAX
    assert plan_capacity(setting, files)[:3] == plan_capacity(setting, 10**9)[:3]
