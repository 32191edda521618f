"""Simulated clusters violate no invariant in some dozens of seeds over all profiles.

``python -m tests.support.sim --profile P --seed N`` replays one seed with its trace; ``--count``
runs many seeds, for example overnight.
"""

import logging
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import replace

import pytest

from gorilla.domain.table import LockTable
from tests.support.selection import long, sized
from tests.support.sim.__main__ import main
from tests.support.sim.clients.nightly import NIGHT_S
from tests.support.sim.mutants import MUTANTS, plan_runs, read_recorded_runs, search_for_mutant
from tests.support.sim.nodes.observed_table import ObservedTable
from tests.support.sim.profiles import PROFILES
from tests.support.sim.world import World

SEEDS = {
    "calm": 2,
    "crash": 4,
    "crash5": 2,
    "partition": 3,
    "partition5": 2,
    "links": 3,
    "links5": 2,
    "limping": 4,
    "limping5": 2,
    "lying": 4,
    "lying5": 2,
    "power": 4,
    "snapshots": 4,
    "snapshots5": 1,
    "members": 5,
    "members5": 3,
    "member_storm": 4,
    "member_storm5": 2,
    "versions": 4,
    "versions_recorded": 2,
    "backlog": 2,
    "waiting": 3,
    "short_holds": 3,
    "short_holds5": 1,
    "short_queueing": 2,
    "vouching": 4,
    "vouching_far": 2,
    "vouching_pair": 2,
    "vouching_forgetting": 2,
    "queueing": 8,
    "queueing5": 3,
    "queueing_churn": 4,
    "limits": 6,
    "hang_ups": 3,
    "numbered": 4,
    "numbered5": 1,
    "numbered_full": 2,
    "numbered_expiry": 2,
    "numbered_upgrade": 4,
    "nightly": 4,
    "nightly5": 2,
    "mailing": 4,
    "watching": 3,
    "watching5": 1,
    "recording": 4,
    "recording5": 1,
    "late_writes": 1,
    "elections": 3,
    "reads": 2,
    "drift": 1,
    "slewed": 2,
    "handover": 2,
    "disks": 2,
    "forgetting": 4,
    "forgetting5": 2,
    "late_acks": 1,
    "everything": 4,
    "everything5": 2,
}
# Seeds that once failed: a checker was too strict, or the network stayed slow after the faults.
ONCE_BROKEN = [("everything", 100_019), ("backlog5", 100_040), ("backlog", 100_530), ("lying", 11)]
RUNS = [(profile, seed) for profile, count in SEEDS.items() for seed in range(1, count + 1)]
RUNS += ONCE_BROKEN
# A hold begins in one gap of the history and ends in the next.
FOUND_A_BUG = [("late_writes", 49)]
RUNS += FOUND_A_BUG
# These take seconds, so only a long run plays their second half.
COSTLY_PROFILES = {"late_writes", "limits", "lying", "queueing_churn", "recording", "watching"}


def is_short(profile: str, seed: int) -> bool:
    """Return whether ``make ci`` runs this seed: seed 1 of most profiles, one with five nodes."""
    if (profile, seed) in FOUND_A_BUG:
        return True
    # These repeat another profile with more nodes or other numbers.
    is_long = profile.endswith("5") or profile in {
        "short_queueing",
        "hang_ups",
        "numbered",
        "numbered_full",
    }
    return seed == 1 and (not is_long or profile == "everything5")


@pytest.fixture(autouse=True)
def _quiet() -> Iterator[None]:
    logging.disable(logging.CRITICAL)
    yield
    logging.disable(logging.NOTSET)


def test_every_simulation_profile_is_run_with_three_or_five_nodes():
    assert len(RUNS) >= 50
    assert {name.removesuffix("5") for name in SEEDS} == {
        name.removesuffix("5") for name in PROFILES
    }


@pytest.mark.parametrize(
    ("profile", "seed"),
    [run if is_short(*run) else long(*run) for run in RUNS],
)
def test_a_simulated_run_violates_no_invariant(profile: str, seed: int):
    settings = PROFILES[profile]
    if profile in COSTLY_PROFILES and (profile, seed) not in FOUND_A_BUG:
        settings = replace(settings, duration_s=settings.duration_s / sized(2, 1))

    outcome = World(settings, seed).run()

    replay = f"python -m tests.support.sim --profile {profile} --seed {seed}"
    if settings != PROFILES[profile]:
        replay += f"  # but this run's faults ended after {settings.duration_s} s"
    assert not outcome.violations, [replay, *map(str, outcome.violations)]
    assert outcome.counts["operation: acquire granted"] > 0
    assert outcome.counts["leaderships"] > 0


@pytest.mark.long  # the profile "nightly" again, for 200 nights
def test_a_nightly_job_succeeds_once_per_night_despite_holder_and_leader_crashes():
    world = World(replace(PROFILES["nightly"], duration_s=200 * NIGHT_S), 1)

    outcome = world.run()

    assert not outcome.violations
    assert len(world.history.jobs.labels) == 200
    for what in (
        "fault: crash_leader",
        "nightly: a holder dies",
        "nightly: resumed from a checkpoint",
    ):
        assert outcome.counts[what] > 50


def test_a_seed_gives_the_same_run_whatever_the_hash_seed_is():
    digests = {
        _trace_digest(hash_seed) for hash_seed in sized(("1", "random"), ("1", "2", "random"))
    }

    assert len(digests) == 1


def _trace_digest(hash_seed: str) -> str:
    command = [sys.executable, "-m", "tests.support.sim", "--profile", "everything", "--seed", "3"]
    done = subprocess.run(
        command,
        env=os.environ | {"PYTHONHASHSEED": hash_seed},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    return done.stdout.splitlines()[-1]


def test_a_run_of_several_seeds_prints_a_summary(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
):
    asked = ["--profile", "partition", "--seed", "1", "--count", "2"]
    monkeypatch.setattr(sys, "argv", ["sim", *asked])

    broken = main()

    told = capsys.readouterr().out
    assert broken == 0
    assert re.search(r"2 seeds of 1 profiles: [1-9][\d,]* operations of clients, [1-9]", told)
    assert re.search(r"fault:\n +[1-9]\d*  \w+", told)
    assert "2 runs in" in told


PLANTED = ["any-token-works", "early-expiry", "overtaking-in-the-queue", "lost-run-is-no-attempt"]


@pytest.mark.parametrize("name", [name if name in PLANTED else long(name) for name in MUTANTS])
def test_a_planted_bug_is_found(name: str):
    assert search_for_mutant(name).caught is not None


def test_the_recorded_run_of_a_planted_bug_is_tried_first():
    recorded = read_recorded_runs()

    assert recorded
    for name, (profile, seed) in recorded.items():
        assert profile in MUTANTS[name].profiles
        assert plan_runs(name)[0] == (profile, seed)


def test_a_planted_bug_is_removed_when_its_patch_ends():
    with MUTANTS["fencing-lost-at-snapshot"].patch():
        pass

    assert isinstance(ObservedTable.load(LockTable().freeze().chunks()), ObservedTable)


@pytest.mark.parametrize("name", MUTANTS)
def test_every_bug_can_still_be_planted(name):
    with MUTANTS[name].patch():
        pass
