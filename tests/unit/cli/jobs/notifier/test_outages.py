"""What a notifier says while it can't use the cluster."""

from datetime import UTC, datetime, timedelta

import pytest

from gorilla.cli.failures import CommandError
from gorilla.cli.jobs.notifier import outages
from gorilla.cli.jobs.notifier.outages import OutageReporter
from gorilla.cli.jobs.notifier.progress import RecentOutage
from gorilla.client.errors import Refusal, Unauthenticated, Unavailable

AWAY = Unavailable("away")
REFUSAL = Unauthenticated(Refusal(code="any", status=401, detail="refused"))
BAD_SETTING = CommandError("no token file")


class Machine:
    """Starts a new reporter each time, as cron does, and is its destination."""

    def __init__(self, monkeypatch):
        self._monkeypatch, self.sent = monkeypatch, []

    def deliver(self, message):
        self.sent.append(message)

    def start(self, minute):
        now = datetime(2027, 3, 1, 10, tzinfo=UTC) + timedelta(minutes=minute)
        self._monkeypatch.setattr(outages, "wall_clock_now", lambda: now)
        return OutageReporter(self, "db/", ["key"], delay_s=180)

    def fail(self, error, *minutes):
        for minute in minutes:
            self.start(minute).report_failure(error, "The cause.")

    @property
    def events(self):
        return [message.event for message in self.sent]


@pytest.fixture
def machine(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setenv("GORILLA_MACHINE", "web-1")
    return Machine(monkeypatch)


def test_an_outage_that_ends_within_the_delay_gets_no_message(machine):
    machine.fail(AWAY, 0, 1, 2)
    machine.start(3).report_success()

    assert machine.events == []


def test_errors_that_alternate_in_one_outage_are_reported_once_each(machine):
    for minute in range(8):
        machine.fail(REFUSAL if minute % 2 == 0 else AWAY, minute)
    machine.start(8).report_success()
    machine.start(9).report_success()

    assert machine.events == ["unavailable", "refused", "available"]


def test_a_clock_that_is_set_back_does_not_mute_an_outage(machine):
    machine.fail(AWAY, 60, 0)

    assert machine.events == ["unavailable"]


@pytest.mark.parametrize(
    ("error", "title", "end"),
    [
        (AWAY, "web-1 can't reach the cluster, so no job can start there", "web-1 can reach"),
        (
            REFUSAL,
            "The notifier on web-1 is refused by the cluster",
            "The notifier on web-1 can use",
        ),
        (
            BAD_SETTING,
            "The notifier on web-1 can't use the cluster",
            "The notifier on web-1 can use",
        ),
    ],
)
def test_only_an_unreachable_cluster_is_said_to_stop_the_jobs(machine, error, title, end):
    machine.fail(error, 0, 3)
    machine.start(4).report_success()

    first, last = machine.sent
    assert (first.title, last.title) == (title, f"{end} the cluster again")
    assert ("run gorilla doctor" in first.note) == (error is AWAY)


def test_a_refusal_of_the_notifier_explains_no_miss(machine):
    assert machine.start(0).find_recent_outage() is None
    machine.fail(REFUSAL, 0, 1)

    assert machine.start(2).find_recent_outage() is None


@pytest.mark.parametrize(
    ("minutes", "began"),
    [((0, 10, 20), 0), ((0, 9, 20), 20), ((25, 20), 20)],
    ids=["consecutive checks", "a gap between checks", "the clock was set back"],
)
def test_an_outage_that_may_explain_misses_reaches_back_only_over_consecutive_checks(
    machine, minutes, began
):
    machine.fail(AWAY, *minutes)

    outage = machine.start(30).find_recent_outage()

    assert outage == RecentOutage("web-1", (30 - began) * 60, 600)


def test_a_state_directory_that_cannot_be_written_is_warned_of_once_in_each_check(
    machine, monkeypatch, capsys
):
    monkeypatch.setenv("XDG_STATE_HOME", "/dev/null")
    reporter = machine.start(0)
    reporter.report_failure(AWAY, "")
    capsys.readouterr()
    machine.start(3)

    reporter.report_failure(AWAY, "")

    assert machine.events == ["unavailable"]
    assert capsys.readouterr().err.count("can't be written") == 1
