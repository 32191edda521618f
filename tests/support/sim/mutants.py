"""Planted bugs that the simulation must find: ``python -m tests.support.sim.mutants [NAME...]``.

Each mutant disables one safeguard, and names the profiles that must detect it within a number of
seeds. The run that found it last is recorded in ``planted/seeds.txt``, and is tried first. A
surviving mutant means that a checker or a fault is missing, or that it needs more ``--seeds``.
"""

import argparse
import functools
import logging
import multiprocessing
import sys
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path

from typing_extensions import override

from tests.support.sim.planted import (
    consensus,
    deadlocks,
    events,
    history,
    locks,
    members,
    pace,
    policies,
    queues,
    results,
    slots,
    views,
)
from tests.support.sim.profiles import PROFILES
from tests.support.sim.record.history import Violation
from tests.support.sim.world import Outcome, World

Patch = Callable[[], AbstractContextManager[None]]
Run = tuple[str, int]
"""A profile and a seed."""

RECORDED_RUNS_FILE = Path(__file__).with_name("planted") / "seeds.txt"


@dataclass(frozen=True, slots=True)
class Mutant:
    """A planted bug, and where it must be found."""

    patch: Patch
    profiles: tuple[str, ...]
    seeds: int = 40
    """The number of seeds of each profile within which it must be found."""
    by: tuple[str, ...] = ()
    """The checkers of which one must find it; if empty, any checker will do."""

    @property
    def name(self) -> str:
        """The mutant's name on the command line."""
        return str(self.patch.__name__).replace("_", "-")


_CONSENSUS = (
    Mutant(consensus.no_sync_before_promises, ("power",)),
    Mutant(consensus.votes_after_a_loss, ("forgetting", "forgetting5")),
    Mutant(consensus.acks_of_any_term, ("late_acks",)),
    Mutant(consensus.truncate_on_redundant_append, ("backlog",)),
    Mutant(consensus.ack_more_than_proved, ("backlog", "backlog5", "member_storm")),
    Mutant(consensus.commit_more_than_proved, ("backlog",)),
    Mutant(consensus.commit_on_snapshot_message, ("snapshots",)),
    Mutant(consensus.vote_forgotten, ("elections", "elections5")),
    Mutant(consensus.vote_forgotten_at_rotation, ("elections", "elections5")),
    Mutant(consensus.commit_index_beyond_proof, ("crash", "everything")),
    Mutant(consensus.journal_cleared_at_start, ("power", "snapshots")),
    Mutant(consensus.snapshot_not_synced, ("power",)),
    Mutant(consensus.reads_without_majority, ("reads",), 300),
    Mutant(consensus.two_of_five_commit, ("short_holds5", "partition5")),
    Mutant(consensus.vouched_before_the_sync, ("vouching",), by=("vouching",)),
    Mutant(consensus.applied_before_the_sync, ("vouching",), by=("majority",)),
    Mutant(consensus.read_misses_a_vouched_entry, ("vouching_far",), by=("read index",)),
    Mutant(consensus.stale_reads, ("calm", "partition")),
    Mutant(consensus.spared_for_good, ("calm", "links")),
    Mutant(consensus.reset_ignored, ("crash", "links")),
    Mutant(pace.lag_judged_alone, ("limping",), by=("stepping aside",)),
)
_LOCKS = (
    Mutant(locks.double_apply, ("handover",)),
    Mutant(locks.fencing_lost_at_snapshot, ("snapshots",)),
    Mutant(locks.expiry_by_wall_clock, ("drift", "everything")),
    Mutant(locks.expiry_by_slewed_clock, ("slewed",)),
    Mutant(locks.lease_counted_on_slewed_clock, ("slewed",)),
    Mutant(locks.early_expiry, ("calm",)),
    Mutant(locks.any_token_works, ("calm",)),
    Mutant(locks.time_jumps_at_election, ("crash", "partition")),
    Mutant(locks.unknown_told_as_undone, ("crash", "partition")),
)
_MEMBERS = (
    Mutant(members.changes_at_once, ("member_storm", "member_storm5"), 80, by=("memberships",)),
    Mutant(members.old_membership_after_restart, ("members", "member_storm")),
    Mutant(members.membership_of_snapshot_too_new, ("members", "member_storm")),
    Mutant(members.learner_counted, ("members", "member_storm")),
    Mutant(members.removed_forgotten_at_snapshot, ("members",)),
    Mutant(members.removed_not_told, ("members",)),
    Mutant(members.newcomer_counts_itself, ("members", "member_storm")),
    Mutant(members.level_not_checked, ("versions",)),
    Mutant(members.version_raised_too_early, ("versions",)),
    Mutant(members.reads_before_applied, ("reads", "partition")),
    Mutant(members.torn_frames_taken, ("power",)),
)
_QUEUEING = ("queueing", "queueing5")
_QUEUES = (
    Mutant(queues.overtaking_in_the_queue, _QUEUEING, by=("queue order",)),
    Mutant(queues.sharer_beside_exclusive, _QUEUEING, by=("modes",)),
    Mutant(queues.holders_limits_ignored, ("limits",), by=("modes", "queue order")),
    Mutant(deadlocks.policy_leaves_deadlock, ("limits",), by=("deadlocks",)),
    Mutant(queues.claim_not_checked, _QUEUEING, by=("modes", "queue order")),
    Mutant(queues.claim_ahead_is_granted, ("short_holds",)),
    Mutant(queues.waiters_lost_at_snapshot, _QUEUEING),
    Mutant(queues.keys_lost_at_snapshot, _QUEUEING, by=("keys",)),
    Mutant(queues.session_end_forgets_waits, _QUEUEING, by=("sessions",)),
    Mutant(queues.several_in_part, _QUEUEING, by=("several",)),
    Mutant(queues.hang_up_forgotten, _QUEUEING, by=("claims",)),
    Mutant(queues.key_forgotten_at_take_over, _QUEUEING, by=("keys",)),
    Mutant(queues.place_lost_at_renewal, _QUEUEING, by=("places",)),
    Mutant(queues.place_given_up_at_once, _QUEUEING, by=("places",)),
    Mutant(queues.place_kept_for_nobody, _QUEUEING, by=("left behind",)),
    Mutant(queues.turn_not_told, _QUEUEING, by=("left behind",)),
    Mutant(queues.taken_back_from_its_owner, ("hang_ups",), by=("modes",)),
    Mutant(queues.time_promised_again, _QUEUEING, by=("modes",)),
)
_NUMBERED = ("numbered", "numbered5")
_SLOTS = (
    Mutant(slots.instance_from_the_slot, _NUMBERED, by=("modes",)),
    Mutant(slots.numbered_grant_undone, _NUMBERED, by=("keys",)),
    Mutant(slots.slot_evicted_for_room, ("numbered_full",), by=("slots",)),
    Mutant(slots.slot_expires_while_in_use, ("numbered_expiry",), by=("slots",)),
    Mutant(slots.numbers_lost_at_snapshot, _NUMBERED, by=("slots",)),
    Mutant(slots.late_wait_overwrites_number, _NUMBERED, by=("slots",)),
    Mutant(slots.failed_wait_forgets_number, _NUMBERED, by=("slots",)),
    Mutant(slots.skipped_number_refused, _NUMBERED, by=("slots",)),
    Mutant(slots.lower_number_executed, _NUMBERED, by=("slots",)),
    Mutant(slots.slot_shared_by_identities, _NUMBERED, by=("slots",)),
    Mutant(slots.key_lost_at_finalisation, ("numbered_upgrade",), by=("keys",)),
    Mutant(slots.kept_group_renumbered, _NUMBERED, by=("kept tokens",)),
    Mutant(slots.lock_stays_in_its_group, _NUMBERED, by=("left groups",)),
)
_POLICIES = (
    Mutant(policies.gap_lost_at_snapshot, _QUEUEING, by=("policies", "digests")),
    Mutant(policies.policies_lost_at_snapshot, _QUEUEING, by=("policies",)),
    Mutant(policies.extended_past_its_lifetime, _QUEUEING, by=("policies",)),
    Mutant(policies.policy_not_asked_at_claim, _QUEUEING, by=("policies",)),
    Mutant(policies.gap_outlives_its_policy, _QUEUEING, by=("policies",)),
    Mutant(policies.every_failure_excused, _QUEUEING, by=("policies",)),
    Mutant(policies.whoever_is_there_forced, _QUEUEING, by=("forcing",)),
)
_DEADLOCKS = (
    Mutant(deadlocks.deadlocks_not_looked_for, _QUEUEING, by=("deadlocks",)),
    Mutant(deadlocks.every_circle_refused, _QUEUEING, by=("deadlocks",)),
    Mutant(deadlocks.only_holders_looked_at, _QUEUEING, by=("deadlocks",)),
)
_NIGHTLY = ("nightly", "nightly5")
_RESULTS = (
    Mutant(results.lost_holder_saves, _NIGHTLY, by=("checkpoints",)),
    Mutant(results.delayed_save_undoes, _NIGHTLY, by=("checkpoints",)),
    Mutant(results.checkpoint_lost_at_snapshot, _NIGHTLY, by=("checkpoints",)),
    Mutant(results.labels_lost_at_snapshot, _NIGHTLY, by=("labels", "digests")),
    Mutant(results.label_not_looked_up, _NIGHTLY, by=("labels",)),
    Mutant(results.waiters_run_again, _NIGHTLY, by=("labels",)),
    Mutant(results.lost_run_counts_as_done, _NIGHTLY, by=("labels",)),
    Mutant(results.lost_run_is_no_attempt, ("mailing",), by=("starts",)),
    Mutant(results.unstarted_run_is_an_attempt, ("mailing",), by=("starts",)),
    Mutant(results.terms_not_checked_at_a_claim, ("mailing",), by=("starts",)),
    Mutant(results.due_times_in_order_of_arrival, ("mailing",), by=("starts",)),
)
_VIEWS = (
    Mutant(views.shown_without_the_last_waiter, _QUEUEING, by=("views",)),
    Mutant(views.wish_lost_at_extension, _QUEUEING, by=("views",)),
    Mutant(views.everybody_before_is_in_the_way, _QUEUEING, by=("views",)),
    Mutant(views.chain_not_followed, _QUEUEING, by=("views",)),
    Mutant(views.stale_told_as_latest, _QUEUEING, by=("views",)),
)
_WATCHING = ("watching", "watching5")
_STREAMS = ("event streams",)
_EVENTS = (
    Mutant(events.extension_not_told, _WATCHING, by=("event effects",)),
    Mutant(events.end_in_a_session_told_twice, _WATCHING, by=("event effects",)),
    Mutant(events.members_not_noted, _WATCHING, by=("event readers",)),
    Mutant(events.events_lost_at_snapshot, _WATCHING, by=("event logs",)),
    Mutant(events.state_not_taken_over, _WATCHING, by=("event logs",)),
    Mutant(events.events_numbered_by_node, _WATCHING, by=_STREAMS),
    Mutant(events.ring_off_by_one, _WATCHING, by=_STREAMS),
    Mutant(events.leader_not_asked, _WATCHING, by=_STREAMS),
    Mutant(events.gap_not_told, _WATCHING, by=_STREAMS),
    Mutant(events.unknown_not_told, _WATCHING, by=_STREAMS),
    Mutant(events.hole_in_a_stream, _WATCHING, by=_STREAMS),
    Mutant(events.rest_of_a_piece_lost, _WATCHING, by=_STREAMS),
    Mutant(events.slow_readers_passed_over, _WATCHING, by=_STREAMS),
    Mutant(events.news_not_told, _WATCHING, by=("event readers",)),
    Mutant(events.streams_kept_while_cut_off, _WATCHING, by=("event readers",)),
    Mutant(events.served_while_cut_off, _WATCHING, by=("event readers",)),
)
_RECORDING = ("recording", "recording5")
_WRITES = ("record writes",)
_SETTLED = ("record settled",)
_HISTORY = (
    Mutant(history.events_added_anywhere, _RECORDING, by=_WRITES),
    Mutant(history.terms_not_compared, ("late_writes",), by=_WRITES),
    Mutant(history.missing_events_not_told, _RECORDING, by=_WRITES),
    Mutant(history.gap_of_what_is_there, _RECORDING, by=_WRITES),
    Mutant(history.holds_looked_through_first, _RECORDING, by=_WRITES),
    Mutant(history.written_again_after_no_answer, _RECORDING, by=("record",)),
    Mutant(history.extensions_counted_behind_a_gap, _RECORDING, by=("record",)),
    Mutant(history.holds_not_looked_through, _RECORDING, by=_SETTLED),
    Mutant(history.only_the_first_holds_looked_through, _RECORDING, by=_SETTLED),
    Mutant(history.settled_whoever_wrote_meanwhile, _RECORDING, by=_WRITES),
    Mutant(history.complete_up_to_now, _RECORDING, by=("past",)),
    Mutant(history.releases_wait_for_the_database, _RECORDING, by=("prompt",)),
)
_ALL = (
    *_CONSENSUS,
    *_LOCKS,
    *_MEMBERS,
    *_QUEUES,
    *_SLOTS,
    *_POLICIES,
    *_DEADLOCKS,
    *_RESULTS,
    *_VIEWS,
    *_EVENTS,
    *_HISTORY,
)
MUTANTS: dict[str, Mutant] = {mutant.name: mutant for mutant in _ALL}
assert len(MUTANTS) == len(_ALL), "two planted bugs have the same name"


@dataclass(frozen=True, slots=True)
class SearchResult:
    """The result of searching for one mutant."""

    name: str
    runs: int
    """How many runs it took, or how many were not enough."""
    bound: int
    """The most runs that the search may take."""
    caught: Outcome | None

    @override
    def __str__(self) -> str:
        bound = f"{self.runs:4} of {self.bound:3} runs"
        if self.caught is None:
            return f"SURVIVES {self.name:30} {bound}"
        violation = _relevant_violations(self.name, self.caught)[0]
        found = f"{self.caught.profile} seed {self.caught.seed}: {violation}"
        return f"caught   {self.name:30} {bound}  {found:.110}"


def _relevant_violations(name: str, outcome: Outcome) -> list[Violation]:
    """Return a run's violations from the checkers that must find the mutant."""
    by = MUTANTS[name].by
    return [one for one in outcome.violations if not by or one.checker in by]


def _check_planting(name: str, outcome: Outcome) -> None:
    """Raise if a planted bug no longer fits the code, since its own crash proves nothing."""
    for violation in outcome.violations:
        if any(error in violation.text for error in ("TypeError", "AttributeError", "NameError")):
            raise RuntimeError(f"{name} is planted wrongly: {violation.text}")


def read_recorded_runs() -> dict[str, Run]:
    """Return the run that finds each mutant."""
    rows = map(str.split, RECORDED_RUNS_FILE.read_text().splitlines())
    return {name: (profile, int(seed)) for name, profile, seed in rows}


def _record_run(name: str, run: Run) -> None:
    runs = read_recorded_runs() | {name: run}
    rows = [(mutant, *runs[mutant]) for mutant in sorted(MUTANTS) if mutant in runs]
    # The workers read the file meanwhile.
    draft = RECORDED_RUNS_FILE.with_suffix(".new")
    draft.write_text("".join("{:40}{:20}{}\n".format(*row) for row in rows))
    draft.replace(RECORDED_RUNS_FILE)


def plan_runs(name: str, seeds: int | None = None) -> list[Run]:
    """Return the recorded run, and then the others, for when a change of the code has moved it."""
    mutant = MUTANTS[name]
    last_seed = seeds or mutant.seeds
    runs = [(profile, seed) for seed in range(1, last_seed + 1) for profile in mutant.profiles]
    recorded = read_recorded_runs().get(name)
    if recorded is None:
        return runs
    return [recorded, *(run for run in runs if run != recorded)]


def search_for_mutant(name: str, seeds: int | None = None) -> SearchResult:
    """Run a mutant's profiles until it is caught or its seeds are used up."""
    logging.disable(logging.CRITICAL)
    runs = plan_runs(name, seeds)
    with MUTANTS[name].patch():
        for number, (profile, seed) in enumerate(runs, 1):
            outcome = World(PROFILES[profile], seed).run()
            _check_planting(name, outcome)
            if _relevant_violations(name, outcome):
                return SearchResult(name, number, len(runs), outcome)
    return SearchResult(name, len(runs), len(runs), None)


def main() -> int:
    """Search for the mutants, and return how many survive."""
    parser = argparse.ArgumentParser(prog="python -m tests.support.sim.mutants")
    parser.add_argument("names", nargs="*", default=list(MUTANTS), metavar="NAME")
    parser.add_argument("--jobs", type=int, default=1, help="processes at a time")
    parser.add_argument("--seeds", type=int, help="how many seeds at most")
    parser.add_argument("--keep", action="store_true", help="record the runs that find them")
    arguments = parser.parse_args()
    started, hunts = time.monotonic(), list[SearchResult]()
    with multiprocessing.Pool(arguments.jobs) as pool:
        find = functools.partial(search_for_mutant, seeds=arguments.seeds)
        for done in pool.imap_unordered(find, arguments.names):
            hunts.append(done)
            print(f"[{len(hunts):2}/{len(arguments.names)}] {done}", flush=True)
            if arguments.keep and done.caught is not None:
                _record_run(done.name, (done.caught.profile, done.caught.seed))
    survivors = [one.name for one in hunts if one.caught is None]
    print(
        f"{len(hunts) - len(survivors)} of {len(hunts)} planted bugs caught in"
        f" {sum(one.runs for one in hunts)} runs, {time.monotonic() - started:.0f} s"
    )
    if not arguments.keep and any(hunt.caught and hunt.runs > 1 for hunt in hunts):
        print("Some bugs needed more than one run. To record their seeds: make sim-mutants KEEP=1")
    return len(survivors)


if __name__ == "__main__":
    sys.exit(min(main(), 1))
