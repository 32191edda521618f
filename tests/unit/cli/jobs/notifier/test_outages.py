"""What a notifier says while it can't use the cluster."""

from types import SimpleNamespace

from gorilla.cli.jobs.notifier.outages import OutageReporter
from gorilla.client.errors import Refusal, Unauthenticated, Unavailable


def test_errors_that_alternate_in_one_outage_are_reported_once_each(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    sent, refusal = [], Unauthenticated(Refusal(code="any", status=401, detail="refused"))

    def start():
        return OutageReporter(SimpleNamespace(deliver=sent.append), "db/", ["key"], 0)

    for error in [Unavailable("away"), refusal] * 3:
        start().report_failure(error, str(error))
    start().report_success()

    assert [one.event for one in sent] == ["unavailable", "refused", "available"]
