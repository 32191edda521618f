"""Every duration setting works at its minimum and maximum, on whole nodes in virtual time."""

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import msgspec
import pytest

from gorilla.config import ClusterConfig, load_config
from gorilla.config.sections import SECTIONS
from gorilla.daemon.node import services
from gorilla.domain.limits import IDEMPOTENCY_KEY_RETENTION_MS
from tests.support.service.archive import MemoryArchive
from tests.support.sim.patching import replaced
from tests.support.virtual.callers import Caller, Reply
from tests.support.virtual.nodes import VirtualCluster

NAMES = ("n1", "n2", "n3")
ALONE = ("n1",)
ONE_WAY_S = 0.00005
SMALLEST_S = 0.0001
"""Stands for the lower end of a range that only has to exceed 0."""
TOO_SHORT = ("locks.request_deadline_s", SMALLEST_S)
"""The only bound at which no lock can be acquired: it is shorter than a round trip."""
WAIT_S = 7
"""Longer than the table waits for a silent node."""


def setting_bounds() -> Iterator[tuple[str, float]]:
    for section, kind in SECTIONS.items():
        for field in msgspec.inspect.type_info(kind).fields:
            if re.search(r"(?<!_per)_(s|ms)(_min|_max)?$", field.name):
                number = getattr(field.type, "type", field.type)
                yield f"{section}.{field.name}", SMALLEST_S if number.gt == 0 else number.ge
                yield f"{section}.{field.name}", number.le


def elections(heartbeat: int, least: int, most: int, fallback: int) -> dict[str, float]:
    return {
        "consensus.heartbeat_interval_ms": heartbeat,
        "consensus.election_timeout_ms_min": least,
        "consensus.election_timeout_ms_max": most,
        "consensus.leader_fallback_ms": fallback,
    }


FASTEST = elections(10, 50, 70, 50)
SLOWEST = elections(10_000, 60_000, 120_000, 120_000)
COMPANION_SETTINGS: dict[tuple[str, float], dict[str, float]] = {
    ("consensus.heartbeat_interval_ms", 10_000): elections(10_000, 30_001, 50_001, 30_001),
    ("consensus.election_timeout_ms_min", 50): elections(10, 50, 1_200, 1_000),
    ("consensus.election_timeout_ms_min", 60_000): SLOWEST,
    # No other settings fit 60; this is the nearest value that a node accepts.
    ("consensus.election_timeout_ms_max", 60): FASTEST,
    ("consensus.leader_fallback_ms", 50): elections(10, 50, 1_200, 50),
    ("consensus.leader_fallback_ms", 120_000): elections(100, 700, 60_000, 120_000),
    ("locks.leader_grace_s", 60): {"locks.request_deadline_s": 61},
}
"""The other settings that a bound needs in order to be valid."""


class Archive(MemoryArchive):
    async def close(self) -> None:
        """Nothing is open."""


class Trial:
    """A cluster with the settings under test, and helpers that send requests to it."""

    def __init__(self, cluster: VirtualCluster, config: ClusterConfig, archive: Archive) -> None:
        self.cluster, self.config, self.archive = cluster, config, archive
        self.time = cluster.scheduler
        self.election_s = 5 + 3 * config.consensus.election_timeout_ms_max / 1_000
        self._machine = cluster.machine("client")

    def within(self, seconds: float, holds: Callable[[], bool]) -> float:
        """Advance time until the condition holds, and return how long that took."""
        began_s = self.time.now
        self.time.run(began_s + seconds, holds)
        assert holds(), f"not within {seconds} s"
        return self.time.now - began_s

    def connected(self, node: str) -> Caller:
        caller = Caller(self._machine, "")
        self.cluster.result(self._machine, caller.connect(node))
        return caller

    def ask(self, node: str, seconds: float, method: str, path: str, **body: object) -> Reply:
        caller = self.connected(node)
        asking = self._machine.begin(caller.ask(method, path, body or None))
        self.within(seconds + 0.5, asking.done)
        return asking.result()

    def acquire(self, node: str, owner: str, lock: str, wait: float = 0) -> Reply:
        seconds = wait + self.config.locks.request_deadline_s
        wish = {"owner": owner, "timeout": 10**9, "wait": wait}
        return self.ask(node, seconds, "POST", f"/api/v1/locks/{lock}", **wish)

    def leader_of(self, *nodes: str) -> str:
        """Wait until these nodes are ready and agree on a leader among them; return its name."""
        began_s = self.time.now
        while self.time.now < began_s + self.election_s:
            if all(self.ask(node, 0, "GET", "/_ready")[0] == 200 for node in nodes):
                views = [self.ask(node, 0, "GET", "/api/v1/cluster")[1] for node in nodes]
                leaders = {(view["leader"] or {}).get("name") for view in views}
                if len(leaders) == 1 and leaders <= set(nodes):
                    return leaders.pop()
            self.time.run(self.time.now + self.election_s / 50)
        raise AssertionError(f"{nodes} have no leader after {self.election_s} s")


@contextmanager
def running_trial(settings: dict[str, float], names: tuple[str, ...] = NAMES) -> Iterator[Trial]:
    variables = {f"GORILLA_{k.replace('.', '_').upper()}": str(v) for k, v in settings.items()}
    config = load_config(None, {"GORILLA_MEMBERS": "n1=127.0.0.1:1/127.0.0.1:2", **variables})
    sections = {name: getattr(config, name) for name in {key.split(".")[0] for key in settings}}
    archive = Archive()
    with (
        replaced(services, _make_snapshot_archive=lambda _config: archive),
        VirtualCluster(names, lambda *_: ONE_WAY_S, sync_s=0, **sections) as cluster,
    ):
        yield Trial(cluster, config, archive)


def waits(trial: Trial, node: str, wait_s: float) -> None:
    """Check that a wait lasts until its timeout, or until the lock has expired."""
    locks, began_s = trial.config.locks, trial.time.now
    status, held = trial.acquire(node, "ann", "db")
    assert status == 200, held
    assert held["timeout"] == pytest.approx(locks.max_timeout_s, abs=0.001)

    status, body = trial.acquire(node, "bob", "db", wait_s)

    took_s, may_s = trial.time.now - began_s, min(wait_s, locks.max_wait_s)
    if locks.max_timeout_s < may_s:
        assert status == 200, body
        assert took_s >= locks.max_timeout_s
    else:
        assert body["code"] == ("wait_timeout" if may_s else "lock_held"), body
        assert took_s == pytest.approx(may_s, rel=0.002, abs=0.1)


def fails_over(trial: Trial, leader: str, others: list[str]) -> None:
    """Cut off the leader, and check that the next leader knows who holds the lock."""
    trial.cluster.net.cut_off.add(leader)
    trial.leader_of(*others)
    status, _ = trial.acquire(others[0], "cay", "db")
    assert status == (409 if trial.config.locks.max_timeout_s > 3_600 else 200)
    trial.cluster.net.cut_off.clear()
    trial.leader_of(*NAMES)


def works(settings: dict[str, float]) -> None:
    with running_trial(settings) as trial:
        leader = trial.leader_of(*NAMES)
        others = [node for node in NAMES if node != leader]

        waits(trial, others[0], WAIT_S)
        fails_over(trial, leader, others)


@pytest.mark.long  # repeats one trial for each bound of each setting
@pytest.mark.parametrize(("name", "end"), [one for one in setting_bounds() if one != TOO_SHORT])
def test_locks_waits_and_a_failover_work_at_each_bound_of_a_setting(name, end):
    works({name: end, **COMPANION_SETTINGS.get((name, end), {})})


def test_locks_waits_and_a_failover_work_with_all_settings_at_their_minimum():
    lowest = dict(reversed([one for one in setting_bounds() if one != TOO_SHORT]))

    works(lowest | FASTEST | {"locks.request_deadline_s": 0.01})


def test_locks_waits_and_a_failover_work_with_all_settings_at_their_maximum():
    works(dict(setting_bounds()))


@pytest.mark.parametrize(
    "wait_s",
    [IDEMPOTENCY_KEY_RETENTION_MS / 1_000 + 10, pytest.param(86_400, marks=pytest.mark.long)],
)
def test_a_wait_may_last_longer_than_idempotency_keys_are_retained(wait_s):
    with running_trial({"locks.max_wait_s": 86_400, "locks.max_timeout_s": 10**6}, ALONE) as trial:
        waits(trial, "n1", wait_s)


def test_a_wait_with_the_maximum_settings_is_still_granted_after_five_minutes():
    with running_trial({"locks.max_wait_s": 86_400, "locks.max_timeout_s": 310}, ALONE) as trial:
        trial.acquire("n1", "ann", "db")
        wish = {"owner": "bob", "timeout": 1, "wait": 86_400, "keepPlace": 5}

        status, body = trial.ask("n1", 311, "POST", "/api/v1/locks/db", **wish)

        assert status == 200, body


def test_a_request_with_too_short_a_deadline_returns_outcome_unknown():
    with running_trial(dict([TOO_SHORT]) | {"locks.leader_grace_s": 0}) as trial:
        assert trial.acquire("n1", "ann", "db")[1]["code"] == "outcome_unknown"


@pytest.mark.parametrize(("grace_s", "deadline_s"), [(0, 0.01), (60, 300)])
def test_without_a_majority_a_request_is_refused_after_the_leader_grace_period(grace_s, deadline_s):
    with running_trial(
        {"locks.leader_grace_s": grace_s, "locks.request_deadline_s": deadline_s}
    ) as trial:
        trial.cluster.net.cut_off.update(NAMES[1:])
        trial.time.run(trial.time.now + 5)
        began_s = trial.time.now

        status, _ = trial.acquire("n1", "ann", "db")

        assert status == 503
        assert trial.time.now - began_s == pytest.approx(grace_s, abs=0.1)


def bound_cases(name: str) -> list[object]:
    """Return a setting's minimum and maximum; the test of the maximum is marked as long."""
    low, high = (end for other, end in setting_bounds() if other == name)
    return [low, pytest.param(high, marks=pytest.mark.long)]


@pytest.mark.parametrize("end", bound_cases("http.keepalive_s"))
def test_an_idle_connection_is_closed_after_the_keepalive_timeout(end):
    with running_trial({"http.keepalive_s": end}, ALONE) as trial:
        caller = trial.connected("n1")
        trial.cluster.result(caller.machine, caller.ask("GET", "/_health"))

        assert trial.within(end + 2, lambda: not caller.is_connected) >= end - 0.1


@pytest.mark.parametrize("end", bound_cases("http.slow_client_s"))
def test_a_client_that_sends_nothing_is_disconnected_after_the_slow_client_timeout(end):
    with running_trial({"http.slow_client_s": end, "http.keepalive_s": 3_600}, ALONE) as trial:
        caller = trial.connected("n1")

        assert trial.within(end + 2, lambda: not caller.is_connected) >= end - 0.1


@pytest.mark.parametrize(("end", "stored"), [(1, 1), (86_400, 0)])
def test_a_change_is_snapshotted_only_after_the_snapshot_interval(end, stored):
    with running_trial({"snapshots.interval_s": end}, ALONE) as trial:
        before = len(trial.archive.kept)
        trial.acquire("n1", "ann", "db")

        trial.time.run(trial.time.now + min(end + 0.5, 100))

        assert len(trial.archive.kept) - before == stored


@pytest.mark.parametrize(
    "end", [end for name, end in setting_bounds() if name == "node.stop_deadline_s"]
)
def test_a_stopping_leader_answers_its_waiters_with_draining_at_once(end):
    with running_trial({"node.stop_deadline_s": end}) as trial:
        leader = trial.leader_of(*NAMES)
        trial.acquire(leader, "ann", "db")
        caller = trial.connected(leader)
        caller.owner = "bob"
        waiting = caller.machine.begin(caller.acquire("db", wait=60))
        trial.time.run(trial.time.now + 1)

        trial.cluster.nodes[leader].machine.post(0, trial.cluster.nodes[leader]._stop.set)

        trial.within(2, waiting.done)
        assert waiting.result()[1]["code"] == "draining"
        trial.leader_of(*(node for node in NAMES if node != leader))
