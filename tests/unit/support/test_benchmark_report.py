"""What ``make bench-peers`` prints for its raw results."""

import pytest

from benchmarks.peers.report import Report
from benchmarks.peers.results import Load, Note, Results, Run

ALONE, CONTENDED = Load("own", 1), Load("one-lock", 16)


def run(service, count, load=ALONE, *, pace=0.0, errors=0, p99_ms=9.0, **more):
    return Run(service, load, pace, 10.0, count, count + 100, errors, 5.0, p99_ms, 20.0, **more)


def lines(*records):
    return Report(records).markdown().splitlines()


def test_the_reported_ratio_is_computed_from_the_printed_medians():
    own = [run("gorilla", count) for count in (100, 204, 900)]
    other = [run("etcd", count) for count in (400, 50, 96)]

    assert "| 1 | 20 (10 to 90) | 10 (5 to 40) | 2.00 |" in lines(*own, *other)


def test_rates_come_from_unpaced_runs_and_percentiles_from_paced_runs():
    found = lines(run("gorilla", 3000), run("gorilla", 500, pace=50.0, p99_ms=4.0))

    assert [line for line in found if line.startswith("| 1 ")] == ["| 1 | 300 |", "| 1 | 4.0 |"]


def test_log_entries_per_lock_cycle_are_averaged_over_all_cycles_including_the_warm_up():
    assert "| 16 on one lock | 1.20 |" in lines(run("gorilla", 900, CONTENDED, entries=1200))


def test_results_of_another_checkout_get_a_separate_table_and_are_not_plotted():
    records = [run("gorilla", 3000), run("before", 2000)]

    headings = [line for line in lines(*records) if line.startswith("| clients")]

    assert headings == [
        "| clients | Gorilla |",
        "| clients | Gorilla | before | Gorilla ÷ before |",
    ]
    assert Report(records).rates() == {"Clients: 1": {"Gorilla": 300}}


def test_the_report_of_an_interrupted_benchmark_shows_missing_results_and_errors(tmp_path):
    results = Results(tmp_path / "raw")
    results.add(Note("Two cores."))
    for record in (run("etcd", 1000), run("gorilla", 3000), run("etcd", 500, CONTENDED, errors=3)):
        results.add(record)

    found = lines(*results.read())

    assert {"| 16 on one lock | - | 50 | - |", "- Two cores."} <= set(found)
    assert "- Failed cycles: etcd 3." in found


def test_a_file_that_is_not_raw_results_is_refused(tmp_path):
    (tmp_path / "raw").write_text("| clients |\n")

    with pytest.raises(SystemExit, match="can't read raw results"):
        Results(tmp_path / "raw").read()
