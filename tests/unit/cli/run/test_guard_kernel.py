"""Kernel facilities: the lease clock's timer, signals with their origin, and process lists."""

import os
import signal
import subprocess
import threading
from math import inf

import pytest

from gorilla.cli.run import kernel, processes as process_tree
from gorilla.cli.run.kernel import DeadlineSelector, SignalReader
from gorilla.cli.run.processes import iter_descendants, list_children, parent_pid
from gorilla.client.core.clock import now_s
from tests.support.cli.guarded import beating, beats
from tests.support.waiting import until


@pytest.fixture(params=["Linux", "any POSIX"])
def system(request, monkeypatch):
    """Run the test with all Linux features, and with POSIX features only."""
    if request.param != "Linux":
        monkeypatch.setattr(kernel, "_libc", None)
    return request.param


@pytest.fixture
def watch(system):
    watch = DeadlineSelector()
    yield watch
    watch.close()


def test_selector_returns_at_its_deadline_and_not_before(watch):
    def returns_in_time():
        at_s = now_s() + 0.12
        assert watch.wait_until(at_s) == set()
        late_s = now_s() - at_s
        assert late_s >= 0
        return late_s < 0.1

    until(returns_in_time, "a wait without a stall ends at its deadline")


def test_selector_returns_at_once_for_a_past_deadline_and_can_wait_again(watch):
    began_s = now_s()
    assert watch.wait_until(began_s - 5) == set()
    assert watch.wait_until(0.0) == set()
    assert watch.wait_until(now_s() + 0.05) == set()
    assert now_s() >= began_s + 0.05


def test_readable_or_broken_descriptor_ends_a_wait_without_a_deadline(watch):
    reading, writing = os.pipe()
    watch.add(reading)

    os.write(writing, b"x")
    assert watch.wait_until(inf) == {reading}
    os.read(reading, 1)
    assert watch.wait_until(now_s() + 0.01) == set()
    os.close(writing)
    assert watch.wait_until(inf) == {reading}

    watch.remove(reading)
    assert watch.wait_until(now_s() + 0.01) == set()
    os.close(reading)


def test_signal_reader_captures_signals_and_restores_handlers_on_close(system):
    before = signal.pthread_sigmask(signal.SIG_BLOCK, ())
    handler = signal.signal(signal.SIGUSR1, lambda *_: got.append("handled"))
    got = []
    signals = SignalReader({signal.SIGUSR1, signal.SIGUSR2})
    try:
        send_signal(signal.SIGUSR1)
        send_signal(signal.SIGUSR2)
        found = signals.read()
        assert sorted(one.number for one in found) == [signal.SIGUSR1, signal.SIGUSR2]
        assert not any(one.from_terminal for one in found)
        assert signals.read() == []
        assert got == []
    finally:
        signals.close()

    send_signal(signal.SIGUSR1)
    signal.signal(signal.SIGUSR1, handler)
    assert got == ["handled"]
    assert signal.pthread_sigmask(signal.SIG_BLOCK, ()) == before


def send_signal(number):
    """Send a signal to this thread only: the test runner's other threads do not block it."""
    signal.pthread_kill(threading.get_ident(), number)


@pytest.mark.parametrize("has_lists", [True, False])
def test_all_descendants_are_found_with_or_without_proc_children_files(
    has_lists, monkeypatch, tmp_path
):
    if not has_lists:
        monkeypatch.setattr(process_tree, "list_children", process_tree._scan_proc_for_children)
    process = subprocess.Popen(beating(tmp_path, "nest", "daemon"))
    until(lambda: len(beats(tmp_path)) == 6, "all its processes beat")

    found = list(iter_descendants(process.pid))
    everybody = set(beats(tmp_path))

    # The daemon is an orphan, so it is no longer a descendant.
    assert set(found) == everybody - {process.pid} - {find_daemon(everybody)}
    assert [parent_pid(pid) for pid in found] == [process.pid, *found[:-1]]
    assert process.pid in list_children(os.getpid())
    assert list_children(found[-1]) == []

    for pid in everybody:
        os.kill(pid, signal.SIGKILL)
    process.wait()
    assert list_children(process.pid) == []


def find_daemon(pids):
    (daemon,) = [pid for pid in pids if parent_pid(pid) not in {*pids, os.getpid()}]
    return daemon
