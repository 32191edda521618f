"""How the doctor reads what it is answered."""

import msgspec
import pytest

from gorilla.cli.cluster.doctor import (
    _description,
    _detail,
    _matching,
    _merged,
    _places,
    figures_of,
)
from gorilla.cli.cluster.probe import _date_s
from gorilla.cli.failures import code_of
from gorilla.client.core.ports import HttpAnswer
from gorilla.client.errors import OutcomeUnknown, Refusal, RequestRefused, Unavailable
from gorilla.diagnosis.findings import Check, ok, warning
from tests.support.daemon.parts import NodeParts


async def test_metrics_without_labels_are_read_and_others_left_out():
    async with NodeParts(free_bytes=lambda: 5 * 10**9) as node:
        node.raft.syncs.observe(0.25)
        found = figures_of(node.scrape())

    assert found["gorilla_data_free_bytes"] == 5e9
    assert found["gorilla_journal_sync_seconds_sum"] == 0.25
    assert found["process_open_fds"] > 0
    assert not any("{" in name for name in found)
    assert figures_of("garbage\n# HELP x\nx y\n\n") == {}


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("Sun, 04 May 2025 10:11:12 GMT", 1746353472.0),
        ("yesterday", None),
        ("", None),
        (None, None),
    ],
)
def test_a_date_is_read_or_left_out(text, seconds):
    assert _date_s(text) == seconds


def test_what_a_node_says_of_a_failure_is_passed_on():
    said = HttpAnswer(503, {}, msgspec.json.encode({"detail": "Not ready: no leader."}))
    strange = HttpAnswer(502, {}, b"<html>")

    assert _detail(said) == "Not ready: no leader."
    assert _description(said) == ": Not ready: no leader"
    assert _detail(strange) == "it answers 502"
    assert _description(strange) == ""


def test_names_of_one_host_are_one_place():
    members = {_places("http://127.0.0.1:4000"): "n1"}

    assert _matching(_places("http://localhost:4000"), members) == "n1"
    assert _matching(_places("http://localhost:4001"), members) is None
    assert _matching(_places("http://no.such.host.invalid:4000"), members) is None


def test_a_failure_has_a_code_whatever_kind_it_is():
    refused = RequestRefused(Refusal(code="forbidden", status=403, detail="No."))

    assert code_of(refused) == "forbidden"
    assert code_of(OutcomeUnknown("?")) == "outcome_unknown"
    assert code_of(Unavailable("nobody")) == "unavailable"
    told = Refusal(code="no_quorum", status=503, detail="No leader.")
    assert code_of(Unavailable("nobody", told)) == "no_quorum"


def test_what_is_said_of_several_in_the_same_words_is_one_line():
    findings = [
        ok(Check.READY, "n1", "It is ready."),
        ok(Check.READY, "n2", "It is ready."),
        warning(Check.READY, "n3", "It is drained.", "Undrain it."),
        ok(Check.DISK, "n1", "It is ready."),
    ]

    assert [(one.check.value, about) for one, about in _merged(findings)] == [
        ("ready", "n1, n2"),
        ("ready", "n3"),
        ("disk", "n1"),
    ]
