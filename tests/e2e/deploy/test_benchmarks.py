"""Smoke tests of ``python -m benchmarks``: the output is checked, not the figures.

``make ci`` runs ``make bench``. The others are long: each repeats such a run with another load.
"""

import itertools
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from benchmarks.languages.running import LANGUAGES
from benchmarks.peers.clusters import ZOOKEEPER, find_etcd
from tests.support import needs
from tests.support.tree import ROOT
from tools import programs

pytestmark = pytest.mark.e2e

COMMAND = [sys.executable, "-m", "benchmarks", "--connections", "2", "--seconds", "0.5"]
RUN_S_MAX = 240
HISTORY = r"\(fsync on, synchronous_commit on\): [1-9][\d,]* holds written, 0 events missing"


def leftovers(process):
    return list((ROOT / ".gorilla").glob(f"bench-{process.pid}-*"))


def run_benchmark(*arguments, seconds_max=RUN_S_MAX):
    """Run a benchmark to its end, and return the lines that it prints; it leaves no files."""
    with subprocess.Popen(
        [sys.executable, "-m", *arguments], cwd=ROOT, stdout=subprocess.PIPE, text=True
    ) as running:
        try:
            output, _ = running.communicate(timeout=seconds_max)
        finally:
            running.send_signal(signal.SIGINT)  # after a timeout: it ends what it has started
    assert running.returncode == 0
    assert leftovers(running) == []
    return output.splitlines()


def test_short_benchmark_prints_a_row_per_load_and_leaves_no_files():
    machine, blank, headings, *rows, _, history = run_benchmark(*COMMAND[2:])

    assert re.search(r"cores of .+Python 3\.\S+ \((no )?PGO, (no )?LTO\); fdatasync", machine)
    assert re.search(HISTORY, history)
    assert blank == ""
    assert headings.split()[:5] == ["connections", "/s", "p50", "p99", "max"]
    cells = [row.split() for row in rows]
    assert [(cell[0], cell[1], cell[6]) for cell in cells] == [
        ("acquire", "2", "0"),
        ("pair", "2", "0"),
    ]
    assert all(float(cell[2].replace(",", "")) > 0 for cell in cells)
    assert sum(value.endswith("*") for value in cells[0]) == 1


def markdown_tables(lines):
    """Return each table as a list of rows, and each row as a mapping from headings to cells."""
    blocks = [block for block in "\n".join(lines).split("\n\n") if block.startswith("|")]
    tables = [[line[2:-2].split(" | ") for line in block.splitlines()] for block in blocks]
    return [[dict(zip(rows[0], row, strict=True)) for row in rows[2:]] for rows in tables]


@pytest.mark.long
@pytest.mark.needs("etcd-3.5", "go", "node", "npm")
def test_programs_benchmark_compares_each_language_with_etcd_and_another_tree():
    few = ["--waiters=2", "--callers=2", "--rivals=2"]
    short = ["--rounds=1", "--seconds=2", *few, f"--before={ROOT}"]

    lines = run_benchmark("benchmarks.languages", *short, seconds_max=4 * RUN_S_MAX)

    rates, p99s, costs = markdown_tables(lines)
    assert [(row["program"], row["callers"]) for row in rates] == [
        *itertools.product(LANGUAGES.values(), ["2, wait=60"]),
        *itertools.product(LANGUAGES.values(), ["2", "2 on one lock"]),
    ]
    assert all(float(row[f"÷ {name}"]) > 0 for row in p99s + costs for name in ("etcd", "before"))
    assert any(line.endswith("holds of one lock: none.") for line in lines)
    assert "- Failed cycles: none." in lines


@pytest.mark.long
def test_peers_benchmark_compares_gorilla_with_warmed_up_etcd_and_zookeeper(tmp_path):
    needs.program("cc")
    needs.program("etcd-3.5")
    if not ZOOKEEPER.exists():
        needs.lacks("ZooKeeper", "install it (Debian: apt-get install zookeeper)")
    short = ["--rounds=1", "--seconds=2", "--warm-up-max=2", "--clients=2", "--contenders=2"]

    lines = run_benchmark("benchmarks.peers", *short, f"--raw={tmp_path / 'raw'}")

    rates, p99s, entries = markdown_tables(lines)
    assert [row["clients"] for row in rates] == ["2", "2 on one lock", "1, nodes 1 ms apart"]
    for name in ("Gorilla", "without keys", "etcd", "ZooKeeper"):
        assert 0 < int(rates[2][name]) <= 250  # two round trips of 2 ms
        assert float(p99s[2][name]) >= 4
    assert 2 <= float(entries[2]["Gorilla"]) < 2.5
    notes = "\n".join(lines)
    assert len(re.findall(r"ZooKeeper.*warmed up for 2 s, NOT steady", notes)) == 2
    assert re.search(r"messages in a run: Gorilla [1-9].*, etcd [1-9].*, ZooKeeper [1-9]", notes)
    assert "- Failed cycles: none." in lines
    assert re.search(HISTORY, notes)
    assert run_benchmark("benchmarks.peers", f"--report={tmp_path / 'raw'}") == lines


def test_an_old_etcd_is_refused_with_the_remedy(tmp_path, monkeypatch):
    (tmp_path / "etcd").write_text("#!/bin/sh\necho etcd Version: 3.4.23\n")
    (tmp_path / "etcd").chmod(0o755)
    monkeypatch.setattr(programs, "search_path", lambda: str(tmp_path))

    with pytest.raises(
        SystemExit, match=r"3\.5 or later .+ is 3\.4\.23.+install\.programs etcd-3\.5"
    ):
        find_etcd()


@pytest.mark.long
def test_lasting_benchmark_prints_each_minute_and_finds_the_history_complete():
    needs.program("cc")
    short = ["--minutes=2", "--minute-s=2", "--clients=4"]

    _, _, headings, *rows, _, ratio, refusals, _, _, history = run_benchmark(
        "benchmarks.lasting", *short
    )

    assert headings.split()[:2] == ["minute", "cycles/s"]
    first, last = (row.split() for row in rows)
    assert (first[0], last[0]) == ("1", "2")
    assert first[11] == last[11] == "4"  # a slot for each client
    assert re.fullmatch(r"minute 2 ÷ minute 1: \d+\.\d\d", ratio)
    assert refusals == "refusals: none"
    assert re.match(r"history complete: .+ clients' [1-9]", history)


@pytest.mark.long
def test_held_locks_benchmark_keeps_its_locks_beyond_their_timeout():
    short = ["--minutes=2", "--minute-s=6", "--locks=50", "--timeout=10"]

    lines = run_benchmark("benchmarks.held", *short)

    assert [row.split()[:3] for row in lines[3:6]] == [[minute, "50", "0"] for minute in "012"]
    assert {"lost locks: 0", "held after the client has closed: 0"} <= set(lines)
    assert re.match(r"history complete: .+ clients' 50 holds", lines[-1])


@pytest.mark.long
def test_failover_benchmark_measures_etcd_in_the_same_rounds():
    needs.program("etcd-3.5")

    lines = run_benchmark("benchmarks.failover", "--rounds=1", "--beside=etcd")

    assert [line.partition(": kill")[0] for line in lines[-2:]] == ["etcd", "gorilla"]


@pytest.mark.long
def test_benchmark_compares_and_plots_a_cluster_with_and_without_tls_and_tokens(tmp_path):
    if not Path("/usr/include/openssl/ssl.h").exists():
        needs.lacks("OpenSSL's headers", "install them (Debian: apt-get install libssl-dev)")
    short = ["--rounds=1", "--seconds=1", "--warm-up-max=1", "--clients=2", "--contenders=2"]
    chosen = ["--services=gorilla,plain,secured", "--loads=own,one-lock", "--p99-services=gorilla"]
    files = [f"--plot={tmp_path / 'rates.svg'}", f"--raw={tmp_path / 'raw'}"]

    lines = run_benchmark("benchmarks.peers", *short, *chosen, *files)

    rates, p99s, _ = markdown_tables(lines)
    assert [row["clients"] for row in rates] == ["2", "2 on one lock"]
    assert list(p99s[0]) == ["clients", "Gorilla"]
    assert "- Failed cycles: none." in lines
    drawn = (tmp_path / "rates.svg").read_text()
    assert drawn.count("<rect") == 6
    assert all(f">{row['with TLS and tokens']}</text>" in drawn for row in rates)


@pytest.mark.long
def test_client_latency_benchmark_compares_results_with_another_checkout():
    _, _, headings, *rows = run_benchmark("benchmarks.caller", "--rounds=1", f"--before={ROOT}")

    assert headings.split() == ["milliseconds", "now", "before", "ratio"]
    assert [len(re.findall(r"(\d+\.\d\d) \(\1 to \1\)", row)) for row in rows] == [3, 3, 3]


@pytest.mark.long
@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_failover_benchmark_measures_a_short_outage(fault):
    lines = run_benchmark("benchmarks.failover", "--rounds", "1", "--fault", fault)

    told = lines[-1]
    found = re.fullmatch(
        rf"{fault} of the leader, 1 rounds: gap p50 (\S+) s  p99 (\S+) s  max (\S+) s", told
    )
    assert found, lines
    assert 0 < float(found[3]) < 3.0


@pytest.mark.long
def test_batches_benchmark_compares_single_and_batched_requests_for_each_workload():
    lines = run_benchmark("benchmarks.batches", "--rounds", "1", "--locks", "20")

    machine, *rows = lines
    assert "fdatasync" in machine
    assert len(rows) == 4
    assert all(re.search(r"single +\S+  batch +\S+  ratio \S+$", row) for row in rows), rows


@pytest.mark.long
def test_pause_benchmark_prints_a_result_row_without_elections_or_failures():
    lines = run_benchmark("benchmarks.calm", "--locks", "1000", "--loads", "restart")

    _, _, headings, row, _, remark = lines
    assert headings.split()[:3] == ["pause", "own", "elections"]
    name, _, _, elections, *acquires, refused, failed = row.split()
    assert (name, elections, refused, failed) == ("restart", "0", "0", "0")
    assert all(float(ms.replace(",", "")) > 0 for ms in acquires)
    assert remark.endswith("with 1,000 locks")


@pytest.mark.long
def test_dashboard_benchmark_measures_more_load_with_more_open_pages():
    needs.program("chromium")

    lines = run_benchmark("benchmarks.pages", "--locks=1000", "--pages=3")

    none, one, three, closed = (float(line.split()[-1]) for line in lines[-4:])
    assert max(none, closed) < one < three


@pytest.mark.long
@pytest.mark.parametrize(
    ("arguments", "last"),
    [
        ("access --tls --rounds=1 --revocations=3", r"revoked token after \d"),
        ("checkpoints --thousands=2", r"a scheduled run: \d+ bytes"),
        ("encrypted --connections=2 --seconds=0.5 --rounds=1", r"2 +TLS +[1-9]"),
        ("memory --thousands=2", r"its lock +[\d,]+ bytes"),
        ("overload --rate=2 --crowd=50 --seconds=1", r"terms at the end: \[\d"),
        ("overviews --locks=1000", r"finds nothing +CPU +\d"),
        ("people --locks=1000 --people=3 --rates=5 --seconds=1", r"3 people: CPU +\d"),
        ("regions", r"elections: 0"),
        ("restart --locks=1000", r"snapshot listens \d"),
        ("watchers --watchers=5 --rounds=1 --seconds=0.5", r"5 watch own: \d"),
    ],
)
def test_each_remaining_benchmark_runs_to_completion_and_prints_its_result(arguments, last):
    lines = run_benchmark(*f"benchmarks.{arguments}".split())

    assert re.search(last, lines[-1]), lines


@pytest.mark.long
def test_benchmark_exits_at_ctrl_c_without_a_traceback_or_leftover_files():
    running = subprocess.Popen(
        COMMAND,
        cwd=ROOT,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    )
    assert running.stderr is not None
    with running:
        for line in running.stderr:
            if line.startswith("three nodes: acquire"):
                break
        assert leftovers(running)
        running.send_signal(signal.SIGINT)
        rest = running.stderr.read()
        code = running.wait(RUN_S_MAX)

    assert code == 130, rest
    assert "Traceback" not in rest
    assert rest.splitlines()[-1] == "interrupted"
    assert leftovers(running) == []
