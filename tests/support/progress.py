"""``pytest --progress``: a line of progress instead of dots, and each failure when it happens.

It also hands the outcomes to ``tools/parts.py``, for the table at the end of ``make ci``.
"""

import json
import os
import time
from pathlib import Path

import pytest

from tools.parts import OUTCOMES_VARIABLE, format_counts, format_duration

INTERVAL_S = 15.0


def register(config: pytest.Config) -> None:
    """Report from this process, unless it is a worker."""
    # Tests that run pytest or make themselves must not write to the file.
    outcomes_file = os.environ.pop(OUTCOMES_VARIABLE, None)
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(Progress(config, outcomes_file))


class Progress:
    def __init__(self, config: pytest.Config, outcomes_file: str | None) -> None:
        self._config = config
        self._outcomes_file = outcomes_file
        self._outcomes: dict[str, str] = {}
        self._total = 0
        self._began_s = self._printed_s = time.monotonic()

    @property
    def _terminal(self) -> pytest.TerminalReporter:
        return self._config.pluginmanager.get_plugin("terminalreporter")

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        self._total = len(session.items)

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_node_collection_finished(self, ids: list[str]) -> None:
        self._total = len(ids)

    @pytest.hookimpl(wrapper=True)
    def pytest_report_teststatus(self):
        category, _letter, word = yield
        return category, "", word

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.failed:
            self._record_failure(report)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            self._record_failure(report)
        elif report.skipped or report.when == "call":
            is_expected_failure = hasattr(report, "wasxfail")
            self._outcomes[report.nodeid] = "passed" if is_expected_failure else report.outcome
        if self._outcomes and time.monotonic() - self._printed_s >= INTERVAL_S:
            self._print_progress(report.fspath)

    def pytest_sessionfinish(self) -> None:
        self._config.option.tbstyle = "no"  # the summary would repeat every failure
        if self._outcomes_file:
            with Path(self._outcomes_file).open("a", encoding="utf-8") as file:
                file.write(json.dumps(self._outcomes) + "\n")

    def _record_failure(self, report: pytest.CollectReport | pytest.TestReport) -> None:
        self._outcomes[report.nodeid] = "failed"
        self._terminal.write_sep("_", f"FAILED {report.nodeid}", red=True, bold=True)
        report.toterminal(self._config.get_terminal_writer())
        for title, text in report.sections:
            self._terminal.write_sep("-", title)
            self._terminal.write_line(text.rstrip("\n"))
        self._terminal.flush()

    def _print_progress(self, file: str) -> None:
        self._printed_s = time.monotonic()
        took = format_duration(self._printed_s - self._began_s)
        done = f"{len(self._outcomes):,} of {self._total:,} tests"
        self._terminal.write_line(f"{took}  {done} ({format_counts(self._outcomes)}), at {file}")
        self._terminal.flush()
