"""When a finding about the cluster gives a message, and where the notifier's token may go."""

import json

import msgspec
import pytest

from gorilla.cli.jobs.notifier.cluster.survey import (
    Report,
    Survey,
    choose_member_url,
    read_node_report,
)
from gorilla.cli.jobs.notifier.cluster.tracking import read_tracked, track_findings
from gorilla.cli.jobs.notifier.cluster.wording import describe_news
from gorilla.cli.jobs.notifier.rendering import TEXT_BYTES_MAX, render_json
from gorilla.wire.findings import FindingBody, FindingsBody
from tests.support.cli.notifier import SCOPE

DAY_S = 86_400
MEMBERS = ("n1", "n2", "n3")


def finding(check, about, grade="bad", text="It is wrong."):
    return FindingBody(check=check, about=about, grade=grade, text=text, remedy="Repair it.")


def node(name, *findings, ready="ok"):
    body = FindingsBody(verdict="bad", findings=(finding("ready", name, ready), *findings))
    return read_node_report(body)


FULL, DOWN = finding("disk", "n1"), finding("reachable", "n3")


class Watcher:
    def __init__(self):
        self.now_s, self.checkpoint, self.message = 1_800_000_000, b"null", {}

    def see(self, *reports, after_s=600, members=MEMBERS):
        """Return the title of the message that a survey gives, if any."""
        self.now_s += after_s
        survey = Survey("shop", members, reports)
        before = read_tracked(json.loads(self.checkpoint))
        tracked, news = track_findings(before, survey, self.now_s)
        self.checkpoint = msgspec.json.encode(tracked)
        if not news:
            return None
        remaining = sum(one.is_reported for one in tracked)
        self.message = json.loads(render_json(describe_news(news, survey, SCOPE, remaining)))
        return self.message["title"].removeprefix("[Gorilla] Cluster shop: ")


def told_of(*reports):
    watcher = Watcher()
    assert watcher.see(*reports) is None
    assert watcher.see(*reports)
    return watcher


def test_a_finding_of_two_nodes_gives_one_message_a_weekly_reminder_and_one_end():
    watcher, reports = Watcher(), (node("n1", DOWN), node("n2", DOWN))
    assert watcher.see(*reports) is watcher.see(*reports, after_s=60) is None
    assert watcher.see(*reports) == "needs attention: n3 (reachable)"
    fortnight = [watcher.see(*reports, after_s=DAY_S) for _ in range(14)]
    assert fortnight == [*[None] * 6, "still needs attention: n3 (reachable)"] * 2
    assert watcher.see(node("n1")) is None
    assert watcher.see(node("n2")) == "no longer reported: n3 (reachable)"
    assert watcher.checkpoint == b"[]"


def test_a_rolling_upgrade_without_a_database_is_quiet():
    watcher = Watcher()
    usual = [finding(check, "shop", "warning") for check in ("versions", "database", "quorum")]
    for down in MEMBERS * 2:
        found = (*usual, finding("reachable", down))
        assert watcher.see(*(node(name, *found) for name in MEMBERS if name != down)) is None


def test_a_silent_or_starting_node_keeps_its_finding_until_it_is_no_member():
    watcher = told_of(node("n1", FULL))
    assert watcher.see(node("n2"), node("n3")) is watcher.see(node("n1", ready="bad")) is None
    assert watcher.see(node("n2"), after_s=7 * DAY_S) == "still needs attention: n1 (disk)"
    assert "its end is not confirmed for n1" in watcher.message["text"]
    assert watcher.see(node("n1", FULL), members=["n2"]) == "no longer reported: n1 (disk)"
    assert "n1 is no longer a member" in watcher.message["text"]


def test_a_sighting_waits_for_the_second_while_a_balancer_chooses_other_nodes():
    watcher = Watcher()
    assert watcher.see(node("n1", FULL)) is watcher.see(node("n2")) is None
    assert watcher.see(node("n1", FULL)) == "needs attention: n1 (disk)"


def test_a_warning_is_repeated_when_it_becomes_bad_but_not_when_its_text_changes():
    watcher = told_of(*(node(name, finding("tls", name, "warning")) for name in MEMBERS))
    assert watcher.message["text"].count("Why:") == 1
    later = finding("tls", "n1", "warning", "It ends in 28 days.")
    assert watcher.see(node("n1", later)) is None
    refused = node("n1", later, finding("tls", "n1", text="It refuses the renewal."))
    assert watcher.see(refused) == "needs attention: n1 (tls)"
    assert "It refuses the renewal." in watcher.message["text"]
    assert watcher.see(node("n2", finding("tls", "n2", "warning"))) is watcher.see(refused) is None


def test_the_incident_is_resolved_only_with_the_last_finding():
    watcher = told_of(node("n1", FULL, DOWN))
    messages = [watcher.message]
    for report in (node("n1", FULL), node("n1")):
        watcher.see(report)
        messages.append(watcher.message)

    incident = {"key": "Cluster shop, seen by the notifier of db/", "severity": "warning"}
    assert [(one["ok"], one["incidents"]) for one in messages] == [
        (False, [incident | {"action": "trigger"}]),
        (False, []),
        (True, [incident | {"action": "resolve"}]),
    ]
    assert "\n• needs attention: n3 (reachable)\nWhy:" in messages[0]["text"]


def test_a_machines_new_token_does_not_end_the_finding_of_another_machine():
    expiring, end_s = [finding("access", "cron", "warning")], Watcher().now_s + DAY_S
    watcher = told_of(*(Report(f"the token of {user}", expiring, end_s) for user in "ab"))
    assert watcher.see(Report("the token of a", [], 0)) is None
    assert watcher.see(after_s=DAY_S) == "no longer reported: cron (access)"
    assert "the token of b has expired" in watcher.message["text"]


def test_a_clock_that_was_set_back_postpones_no_reminder_for_long():
    assert told_of(node("n1", FULL)).see(node("n1", FULL), after_s=-365 * DAY_S)


def test_many_findings_fit_into_the_checkpoint_and_the_message_and_are_not_repeated():
    found = [finding("limits", f"<!here> {at}", text=f"{at} " * 500) for at in range(60)]
    watcher = told_of(node("n1", *found))
    assert 3_800 < len(watcher.checkpoint) <= 4_096
    assert len(watcher.message["text"].encode()) < TEXT_BYTES_MAX
    assert "<!here>" not in watcher.message["text"]
    assert [watcher.see(node("n1", *found)) for _ in range(3)] == [None] * 3
    watcher.see(node("n1", found[-1]))
    assert watcher.see(node("n1", found[-1])) == "needs attention: <!here> 59 (limits)"


@pytest.mark.parametrize("checkpoint", [None, "text", {"since": 1}, [{"check": 1}]])
def test_an_unusable_checkpoint_has_no_findings(checkpoint):
    assert read_tracked(checkpoint) == []


@pytest.mark.parametrize(
    ("endpoints", "member", "has_tls", "scheme"),
    [
        ("https://locks.example", "n1.example:4000", True, "https"),
        ("https://locks.example", "n1.example:4000", False, None),
        ("http://a.example https://b.example", "n1.example:4000", False, None),
        ("http://locks.example", "n1.example:4000", False, "http"),
        ("http://locks.example", "n1.example:4000", True, "https"),
        ("http://localhost:4080", "n1.example:4000", False, None),
        ("http://localhost:4080", "[::1]:4000", False, "http"),
        ("http://locks.example", "127.0.0.1:4000", False, None),
    ],
)
def test_a_members_url_protects_the_token_like_the_endpoints(endpoints, member, has_tls, scheme):
    url = choose_member_url(member, endpoints.split(), has_tls=has_tls)
    assert url == (scheme and f"{scheme}://{member}")
