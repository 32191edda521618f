"""Compares the lock table with each release's: in a mixed cluster they must never differ.

Each log comes from one seed, which a failure names. ``GORILLA_TEST_EXAMPLES=5000`` tries more.
"""

import os
import random
import subprocess
import sys
from collections import Counter
from itertools import islice

import msgspec
import pytest

from gorilla.domain import codec
from gorilla.domain.restore import build_restored_table
from gorilla.domain.table import LockTable
from gorilla.domain.versions import FEATURE_LEVEL
from tests.support.domain.builders import over_the_wire, reloaded
from tests.support.domain.queue_commands import SLOTS
from tests.support.domain.table_streams import bounds_of, stream
from tests.support.releases import released_table
from tests.support.releases.builds import NEWEST, OLDER, RELEASES, released_build
from tests.support.releases.released_table import Log, effects
from tests.support.selection import long, sized

EXAMPLES = int(os.environ.get("GORILLA_TEST_EXAMPLES", sized(25, 200)))
ENTRIES = 80


def generate_log(seed: int, level: int, seen: Counter[str]) -> Log:
    bounds, reloads = bounds_of(seed), random.Random(seed)
    entries = [
        (
            codec.encode_entry(
                one.stamp, list(map(codec.encode_batch, one.batches)), one.raises_to
            ),
            reloads.random() < 1 / 10,
        )
        for one in islice(stream(seed, LockTable(bounds=bounds), level, seen), ENTRIES)
    ]
    return Log(msgspec.structs.asdict(bounds), entries)


# The logs for the newest release pass through the earlier cluster versions too.
@pytest.mark.parametrize("version", [*map(long, OLDER), NEWEST])
def test_every_log_entry_has_the_same_effects_as_in_each_published_version(
    version, tmp_path_factory
):
    place, level = released_build(version, tmp_path_factory), RELEASES[version].level
    seen: Counter[str] = Counter()

    with subprocess.Popen(
        [sys.executable, "-P", released_table.__file__],
        env={**os.environ, "PYTHONPATH": str(place)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as release:
        assert release.stdout.readline().startswith(str(place))
        for seed in range(EXAMPLES):
            log = generate_log(seed, level, seen)
            print(msgspec.msgpack.encode(log).hex(), file=release.stdin, flush=True)
            here = effects(log)
            there = msgspec.msgpack.decode(bytes.fromhex(release.stdout.readline()))
            for number, (ours, theirs) in enumerate(zip(here, there, strict=True)):
                assert ours == theirs, f"seed {seed}, entry {number}"

    wanted = {"tie", "CoolingDown", "Replayed", "KeyConflict", "DropPolicy"}
    if level > 1:
        wanted |= {"overdue", "RotateAccessToken", "LiftGap"}
    if level > 2:
        wanted |= {"AcquiredWithLabel", "InLockDelay", "CheckpointSaved", "ReleasedWithOutcome"}
    if level > 3:
        wanted |= {"AcquireV4", "RetireJob", "EndHoldOff"}
    if level > 4:
        wanted |= {"AcquireV5", "Superseded", "RenewedAll", "Paused", "ReleasedWithFailure"}
    if level > 5:
        wanted |= {"AcquireV6", "RegisterJobV6", "Departed"}
    if level > 6:
        wanted |= {"SetPolicyV7", "RenewAndLeaveGroup"}
    assert wanted <= set(+seen)


def test_table_reloaded_from_a_snapshot_stays_identical_to_the_original():
    seen: Counter[str] = Counter()

    for seed in range(EXAMPLES):
        table, reloads = LockTable(bounds=bounds_of(seed)), random.Random(seed)
        restarting = reloaded(table)
        for entry in islice(stream(seed, table, FEATURE_LEVEL, seen), ENTRIES):
            if reloads.random() < 1 / 3:
                restarting = reloaded(restarting)
            restarting.apply(over_the_wire(entry))
            assert restarting.digest() == table.digest(), f"seed {seed}"
            if table.freeze().gap_changes:
                anew = build_restored_table(restarting, 0, 0)
                assert reloaded(anew).digest() == build_restored_table(table, 0, 0).digest()
                assert all(anew.cooling_until_ms(x) == table.cooling_until_ms(x) for x in SLOTS)

    assert {"aside", "former", "overdue", "SetPolicyV3", "AcquireV4", "Overdue"} <= set(+seen)
    assert {"Paused", "ReleasedWithFailure", "SaveCheckpointWithFailure"} <= set(+seen)
    assert {"AcquireV6", "RegisterJobV6", "Departed", "RenewAndLeaveGroup"} <= set(+seen)
