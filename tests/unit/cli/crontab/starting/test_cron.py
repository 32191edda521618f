"""What ``gorilla cron`` tells the cluster about the provenance of a start."""

import pytest

from gorilla.cli.crontab.reading.daemon import Daemon
from gorilla.cli.crontab.reading.lines import Cron
from gorilla.cli.crontab.reading.own_line import find_stated_line
from gorilla.cli.crontab.starting.cron import build_cron_job, cron
from gorilla.cli.invocation import CliState
from gorilla.cli.run.commands import RunArguments


@pytest.mark.parametrize("is_by_hand", [False, True])
@pytest.mark.parametrize(("schedule", "has_line"), [("@daily", True), ("@hourly", False)])
def test_a_start_says_whether_it_has_a_line_and_whether_it_was_typed(
    schedule, has_line, is_by_hand, tmp_path, monkeypatch
):
    (tmp_path / "crontab").write_text("@daily gorilla cron job --schedule @daily work\n")
    monkeypatch.setenv("GORILLA_CRONTAB", str(tmp_path / "crontab"))
    monkeypatch.setenv("TERM", "xterm")
    cli, daemon = CliState(), Daemon(Cron.DEBIAN, is_ancestor=not is_by_hand)
    given = cron.make_context("cron", ["job", "--schedule", schedule, "work"], obj=cli).params
    own = find_stated_line("job", ["work"], schedule, daemon.cron)

    start = build_cron_job(cli, RunArguments(**given), own, daemon).options.scheduled_start

    assert (start.provenance.is_crontab, start.is_explicit) == (has_line, is_by_hand)
