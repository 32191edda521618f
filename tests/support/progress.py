"""``pytest --progress``: a line of progress instead of dots, and each failure when it happens.

It also hands the outcomes to ``tools/parts.py``, for the table at the end of ``make ci``.
"""

import json
import os
import threading
import time
from pathlib import Path

import pytest

from tools.parts import NOT_RUN, OUTCOMES_VARIABLE, format_counts, format_duration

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
        self._collected: list[str] = []
        self._outcomes: dict[str, str] = {}
        self._running: list[str] = []
        self._began_s = self._printed_s = time.monotonic()
        self._printing = threading.Lock()
        self._has_finished = threading.Event()

    @property
    def _terminal(self) -> pytest.TerminalReporter:
        return self._config.pluginmanager.get_plugin("terminalreporter")

    def pytest_sessionstart(self) -> None:
        # A thread also reports while a test hangs, but would disturb tests in this process.
        if self._config.pluginmanager.has_plugin("dsession"):
            threading.Thread(target=self._print_progress_until_finished, daemon=True).start()

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        self._collected = [item.nodeid for item in session.items]

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_node_collection_finished(self, ids: list[str]) -> None:
        self._collected = ids

    @pytest.hookimpl(wrapper=True)
    def pytest_report_teststatus(self):
        category, _letter, word = yield
        return category, "", word

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.failed:
            self._record_failure(report)

    def pytest_runtest_logstart(self, nodeid: str) -> None:
        self._running = [*self._running, nodeid]

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            self._record_failure(report)
        elif report.skipped or report.when == "call":
            # A test that has crashed its worker stays failed, even if xdist's repetition passes.
            outcome = "passed" if hasattr(report, "wasxfail") else report.outcome
            self._outcomes.setdefault(report.nodeid, outcome)
        self._print_progress_if_due()
        if report.failed or report.when == "teardown":
            self._running = [test for test in self._running if test != report.nodeid]

    def pytest_sessionfinish(self) -> None:
        self._has_finished.set()
        self._config.option.tbstyle = "no"  # the summary would repeat every failure
        if self._outcomes_file and Path(self._outcomes_file).exists():
            with Path(self._outcomes_file).open("a", encoding="utf-8") as file:
                outcomes = dict.fromkeys(self._collected, NOT_RUN) | self._outcomes
                file.write(json.dumps(outcomes) + "\n")

    def _record_failure(self, report: pytest.CollectReport | pytest.TestReport) -> None:
        self._outcomes[report.nodeid] = "failed"
        with self._printing:
            self._terminal.write_sep("_", f"FAILED {report.nodeid}", red=True, bold=True)
            report.toterminal(self._config.get_terminal_writer())
            for title, text in report.sections:
                self._terminal.write_sep("-", title)
                self._terminal.write_line(text.rstrip("\n"))
            self._terminal.flush()

    def _print_progress_until_finished(self) -> None:
        while not self._has_finished.wait(1):
            self._print_progress_if_due()

    def _print_progress_if_due(self) -> None:
        with self._printing:
            outcomes, running = dict(self._outcomes), self._running
            if not running or time.monotonic() - self._printed_s < INTERVAL_S:
                return
            self._printed_s = time.monotonic()
            took = format_duration(self._printed_s - self._began_s)
            done = f"{len(outcomes):,} of {len(self._collected):,} tests"
            counts = f" ({format_counts(outcomes)})" if outcomes else ""
            oldest_file = running[0].partition("::")[0]
            self._terminal.write_line(f"{took}  {done}{counts}, at {oldest_file}")
            self._terminal.flush()
