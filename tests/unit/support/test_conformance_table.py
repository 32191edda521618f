"""The table of the conformance suite covers what it claims to cover."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from itertools import combinations, product

import msgspec
import pytest
from msgspec.structs import fields

from gorilla.client.periods import label_of
from gorilla.wire.bodies import LockBody
from gorilla.wire.policies import SetPolicyBody
from tests.support.conformance import calendars, oracle, planted
from tests.support.conformance.cell import Cell
from tests.support.conformance.clients import CLIENTS
from tests.support.conformance.runner import is_in_subset
from tests.support.conformance.table import (
    ANOTHER_GRANT,
    BASIC_KINDS,
    FAULTS,
    KINDS,
    PAIRS,
    POLICIES,
    TABLE,
)
from tests.support.tree import ROOT

VALUES = {"kind": KINDS, "policy": POLICIES, "fault": FAULTS}
SUBSET = [row for row in TABLE if row.is_in_subset]

KNOWN_FAULTS = (
    "a lifetime ends a hold with an owner",
    "a lifetime ends a hold in a session",
    "its own lifetime ends a hold in a session",
    "a group's extension gets timeout_too_short",
    "a lock of a group is forced just before the end",
    "a grant arrives after its lease",
    "a slow acquire counts from its request",
    "the work blocks its thread past the lease",
    "a redirect leads to the real holder",
    "an empty 200 to an acquire",
    "the grant of another lock to an acquire",
    "an empty 200 to a release",
    "an empty 200 to a finish",
    "a failed release is repeated, single",
    "a failed release is repeated, label",
    "a label without options",
    "an interrupted acquire spares its owner's grant",
    "an interrupted acquire spares its session's grant",
    "an interrupted acquire leaves nothing, counted",
    "a late grant spares its session's other program",
    "a mode conflict spares its session's grant",
    "an unheard grant causes no deadlock",
    "the certificate is not trusted",
    "a wait outlasts an outage",
    "a label outlasts an outage",
    "a wait with an owner outlasts an outage",
    "a wait for the lock of GORILLA_LOCK_TOKEN",
    "a balancer keeps the acquire at a node without quorum",
    "a balancer keeps the extension at a node without quorum",
    "a full key table ends no hold",
    "a block ends during an extension without a key",
    *(f"{name} is refused as a checkpoint" for name in ("nan", "infinity", "set", "date", "bytes")),
    "a checkpoint begins with a dash",
    "a delayed save arrives after a later one, by lock token",
    "the old owner acquires again after a restore",
    "a session survives a restore without its lock",
    "a takeover prolongs no other lock of the group",
    "a group is taken over lock by lock",
    "a group's late release spares a lock that had been extended alone",
)
"""Scenarios that a client of 0.3.0 or 0.6.0 fails."""


def test_scenario_table_covers_every_policy_field():
    rules = {field.encode_name for field in fields(SetPolicyBody)}

    assert set(POLICIES) == {"none", *rules}
    assert all(rule in POLICIES[rule] for rule in rules)


@pytest.mark.parametrize(("one", "other"), list(combinations(VALUES, 2)))
def test_scenario_table_covers_every_pair_of_dimension_values(one, other):
    pairs = {(getattr(row, one), getattr(row, other)) for row in PAIRS}

    assert pairs == set(product(VALUES[one], VALUES[other]))


def test_every_pair_of_policy_and_hold_kind_has_a_scenario_in_which_the_job_starts():
    working = [row for row in PAIRS if {"runs", "succeeds", "fails", "loses"} & set(row.expects)]

    assert {(row.kind, row.policy) for row in working} == set(product(KINDS, POLICIES))


def test_scenario_table_injects_every_fault_in_every_phase():
    phases = ("acquire", "extension", "save", "release")

    assert {(row.fault, row.phase) for row in PAIRS if row.phase} == set(
        product(set(FAULTS) - {"none"}, phases)
    )


@pytest.mark.parametrize("dimension", VALUES)
def test_scenario_subset_covers_every_value_of_each_dimension(dimension):
    assert {getattr(row, dimension) for row in SUBSET if row in PAIRS} == set(VALUES[dimension])


def test_scenario_subset_includes_every_scenario_that_found_a_bug():
    assert set(KNOWN_FAULTS) <= {row.name for row in SUBSET}


@pytest.mark.parametrize("fault", planted.FAULTS, ids=lambda fault: fault.name)
def test_each_planted_fault_fits_the_source_and_has_a_cell_in_the_subset(fault):
    source = (ROOT / fault.path).read_text()

    assert all(source.count(correct) == 1 for correct, _ in fault.edits)
    assert is_in_subset(fault.scenario, fault.client)


def test_every_scenario_has_a_unique_name_known_steps_and_a_client_that_runs_it():
    assert len({row.name for row in TABLE}) == len(TABLE)
    for row in TABLE:
        assert all(callable(getattr(Cell, verb)) for verb in row.verbs), row.name
        assert set(row.expects) <= set(oracle.EXPECTATIONS), row.name
        assert not all(client.reason_to_skip(row) for client in CLIENTS), row.name


def test_clients_lack_only_features_that_some_scenario_has():
    features = {feature for row in TABLE for feature in row.features}

    assert {feature for client in CLIENTS for feature in client.lacks} <= features


@pytest.mark.parametrize(
    ("kind", "played", "skipped"),
    [
        ("group", "any, ", ("group, ", "half-ruled group, ", "a mode conflict spares its owner")),
        ("any", "group, ", ("any, ",)),
        ("shared", "counted, ", ("shared, ",)),
        ("counted", "shared, ", ("counted, ", "a policy refuses the limit")),
        ("session", "group, ", ("session, ", "a mode conflict spares its session")),
        ("label", "schedule, ", ("label, ", "a lock of a group is forced")),
        ("schedule", "label, ", ("schedule, ", "scheduled group, ", "scheduled checkpoint, ")),
        ("checkpoint", "single, ", ("checkpoint, ", "scheduled checkpoint, ", "the work knows")),
    ],
)
def test_a_client_that_lacks_a_kind_of_hold_skips_the_scenarios_that_use_it(kind, played, skipped):
    client = replace(CLIENTS[0], lacks={kind: "not yet"})

    def reasons(prefix):
        return {client.reason_to_skip(row) for row in TABLE if row.name.startswith(prefix)}

    assert reasons(played) == {None}
    assert [reasons(prefix) for prefix in skipped] == [{"not yet"}] * len(skipped)


def test_a_client_with_only_single_locks_still_meets_every_fault_and_policy():
    client = replace(CLIENTS[0], lacks=dict.fromkeys(BASIC_KINDS, "not yet"))

    played = [row for row in PAIRS if not client.reason_to_skip(row)]

    assert {row.kind for row in played} == {"single"}
    assert {row.fault for row in played} == set(FAULTS)
    assert {row.policy for row in played} == set(POLICIES)


def test_every_scenario_that_injects_a_fault_checks_that_the_fault_occurred():
    for row in TABLE:
        if "arm" in row.verbs:
            assert "struck" in row.verbs, row.name


def test_the_fake_response_that_grants_the_wrong_lock_is_a_valid_lock_body():
    """A client that can't decode the grant would pass without comparing the names."""
    assert msgspec.json.decode(ANOTHER_GRANT, type=LockBody).resource == "another"


def test_the_test_time_zone_gives_one_day_and_two_day_periods_equal_labels_at_any_hour():
    """With different labels, both would run even on a node that knows nothing of periods."""
    for hour in range(48):
        now = datetime(2025, 5, 4, 0, 59, 59, tzinfo=UTC) + timedelta(hours=hour)
        zone = calendars.zone_with_equal_labels(now.timestamp())
        moments = (now, now + timedelta(hours=1))

        assert len({label_of(period, at, zone) for period in ("1d", "2d") for at in moments}) == 1
