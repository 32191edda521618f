"""The programs of ``make bench-programs`` on a real node, and the figures made of their reports."""

import pytest

from benchmarks.languages import etcd_clients, running
from benchmarks.languages.__main__ import Bench, parse
from benchmarks.languages.report import Run, markdown
from benchmarks.languages.running import Printed, gorilla_command, started
from benchmarks.peers.results import Load
from tests.support.cluster.real_cluster import running_nodes
from tests.support.tree import ROOT
from tests.support.waiting import until
from tools.install import InstallError, debian

pytestmark = pytest.mark.e2e

RUN_S = 0.1
DEADLINE_S = 120


@pytest.fixture(scope="module")
def ports(tmp_path_factory):
    with running_nodes(tmp_path_factory.mktemp("cluster"), count=1) as nodes:
        yield list(nodes.http.values())


@pytest.fixture(
    scope="module",
    params=[
        "threads",
        "asyncio",
        pytest.param("javascript", marks=pytest.mark.needs("node")),
        pytest.param("go", marks=pytest.mark.needs("go")),
    ],
)
def command(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("program")
    return gorilla_command(request.param, ROOT, directory, is_optimised=False)


def run_until(program, is_enough):
    """Return the first report that is enough; on a busy machine, a short run may do nothing."""
    reports = []

    def run():
        reports.append(program.run(RUN_S, is_exclusive=True))
        return is_enough(reports[-1])

    until(run, "the program reports it", DEADLINE_S)
    return reports[-1]


def test_callers_of_one_lock_complete_cycles_without_failures_or_overlaps(command, ports):
    with started(command, 4, "one", ports, wait_s=60) as program:
        printed = run_until(program, lambda one: len(one.cycles) >= 4 or one.failures)

    assert (printed.failures, printed.failure, printed.overlaps) == (0, "", 0)
    assert all(0 <= began < ended for began, ended in printed.cycles)
    assert printed.processor_s > 0


def test_program_notices_holders_that_do_not_exclude_each_other(command, ports):
    with started(command, 16, "own-#", ports) as program:
        printed = run_until(program, lambda one: one.overlaps or one.failures)

    assert (printed.failures, printed.failure) == (0, "")


def test_program_counts_failed_cycles_and_names_the_failure(command, ports):
    with started(command, 1, "x" * 5000, ports) as program:
        printed = run_until(program, lambda one: one.failures or one.cycles)

    assert printed.cycles == []
    assert "resource" in printed.failure


def make_run(contender, count, *, failures=0, overlaps=0):
    """A run of 1 s with ``count`` cycles of 10 ms, one before it, and one of 2 s that ends late."""
    cycles = [(0.0, 0.1), *[(0.5, 0.51)] * count, (1.0, 3.0)]
    printed = Printed(cycles, failures, "refused", overlaps, processor_s=len(cycles) * 100e-6)
    return Run("go", Load("one-lock", 16), contender, 1.0, printed, len(cycles) * 300e-6, 0.5)


def test_tables_have_medians_and_the_ratios_within_each_round():
    runs = [make_run("gorilla", count) for count in (200, 300, 800)]
    runs += [make_run("etcd", 50), make_run("etcd", 300), make_run("etcd", 400, failures=3)]

    lines = markdown(runs, []).splitlines()

    assert lines[2] == "| program | callers | Gorilla | etcd | ÷ etcd |"
    rates, p99s, costs = (line[2:-2].split(" | ")[2:] for line in lines if line.startswith("| Go "))
    assert rates == ["300 (200 to 800)", "300 (50 to 400)", "2.00 (1.00 to 4.00)"]
    assert p99s[:2] == ["10.0 (10.0 to 10.0)", "10.0 (10.0 to 2,000.0)"]
    assert (costs[0], costs[-1]) == ("400 (400 to 400)", "100 + 300")
    assert "- Failed cycles: 3 of etcd (Go, 16 on one lock; the last: refused)." in lines
    assert lines[-1].endswith("(busy: the figures say less).")


def test_rows_with_calls_that_may_wait_come_first(monkeypatch):
    monkeypatch.setattr("sys.argv", ["languages", "--loads", "own,waiting", "--callers", "64"])

    rows = [(language, load.label) for language, load in Bench(parse()).list_rows()]

    assert rows == [(name, label) for label in ("64, wait=60", "64") for name in running.LANGUAGES]


def test_an_overlap_ends_the_benchmark_even_during_the_warm_up():
    with pytest.raises(SystemExit, match="Go, 16 on one lock, etcd: 2 holds of one lock overlap"):
        Bench(None).record(make_run("etcd", 5, overlaps=2), is_warm_up=True)


def test_the_report_of_a_failed_benchmark_says_so_and_does_not_deny_the_overlap(capsys):
    bench = Bench(None)
    bench.record(make_run("etcd", 5), is_warm_up=False)
    with pytest.raises(SystemExit):
        bench.record(make_run("gorilla", 5, overlaps=2), is_warm_up=False)

    bench.publish()

    report = capsys.readouterr().out
    assert "did not finish" in report
    assert "overlap" not in report.lower()


def test_a_missing_program_is_named_with_the_remedy(tmp_path, monkeypatch):
    monkeypatch.setattr("tools.programs.search_path", lambda: str(tmp_path))

    with pytest.raises(SystemExit, match=r"node is missing.+make programs"):
        running.etcd_command("javascript", tmp_path)


def test_clients_are_installed_again_only_after_a_failure_or_a_new_lock(tmp_path, monkeypatch):
    monkeypatch.setattr(etcd_clients, "CACHE", tmp_path)
    lock, installed = tmp_path / "lock", []

    def install(lock, _target):
        installed.append(lock.read_text())
        if len(installed) == 1:
            raise InstallError("no registry")

    lock.write_text("1")
    with pytest.raises(SystemExit, match=r"could not be installed.+no registry"):
        etcd_clients.cached("go", lock, install)
    for version in "112":
        lock.write_text(version)
        etcd_clients.cached("go", lock, install)

    assert installed == ["1", "1", "2"]


def test_lock_files_of_etcds_clients_have_hashes_and_no_addresses():
    for name in ("python.txt", "package-lock.json", "go.txt"):
        text = (etcd_clients.LOCKS / name).read_text()
        assert "://" not in text
        assert "sha256" in text.lower() or '"integrity"' in text


def test_a_debian_package_with_another_hash_is_not_unpacked(tmp_path, monkeypatch):
    (tmp_path / "apt-get").write_text("#!/bin/sh\necho other > client_1_all.deb\n")
    (tmp_path / "apt-get").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))

    with pytest.raises(InstallError, match=r"client_1_all\.deb does not have its pinned hash"):
        debian.unpack_pinned({"client=1": "0" * 64}, tmp_path / "target", "trixie")
