"""A lease that is confirmed slowly, as at the end of an outage, still has its whole timeout."""

import io

import pytest

from gorilla.cli.run.lock import JobLockAcquirer, JobOptions
from gorilla.cli.terminal.output import Output
from gorilla.client import Client
from gorilla.client.core.clock import now_s

TIMEOUT_S = 6000.0


class SlowRun:
    """Acquires a run's lock with a client whose clock jumps instead of waiting."""

    def __init__(self, url: str, monkeypatch) -> None:
        self.url, self.monkeypatch, self.skipped_s = url, monkeypatch, 0.0
        with Client(url) as client:
            self.transport = type(client._requester.io)
        monkeypatch.setattr(self.transport, "now_s", lambda _: now_s() + self.skipped_s)

    def delay_next_response(self, seconds: float) -> None:
        send = self.transport.send

        async def respond_late(*arguments):
            self.monkeypatch.setattr(self.transport, "send", send)
            response = await send(*arguments)
            self.skipped_s += seconds
            return response

        self.monkeypatch.setattr(self.transport, "send", respond_late)

    def acquire(self, *, session: bool, after_grant=lambda _held: None) -> tuple[float, str]:
        """Return the length of the lease as the run sees it, and the run's warnings."""

        class Acquirer(JobLockAcquirer):
            def _wait_for_lock(self):
                after_grant(held := super()._wait_for_lock())
                return held

        options = JobOptions(resource="a", timeout=TIMEOUT_S, wait=0, owner="ann", session=session)
        stderr = io.StringIO()
        with Client(self.url) as client:
            lock = Acquirer(client, options, lambda _: None, Output(stderr=stderr)).acquire()
            assert lock.timing.sigterm_time_s(lock.held.remaining()) > 0, "too late to start"
        return lock.timeout_s, stderr.getvalue()


@pytest.fixture
def run(served, monkeypatch):
    return SlowRun(served.url, monkeypatch)


def test_slow_opening_of_a_session_is_not_taken_for_a_lowered_timeout(run):
    run.delay_next_response(100)

    assert run.acquire(session=True) == (TIMEOUT_S, "")


def test_slow_first_extension_is_not_taken_for_a_lowered_timeout(run):
    def delay_extension(_held):
        run.skipped_s += 20  # the lease is no longer fresh
        run.delay_next_response(TIMEOUT_S - 100)

    assert run.acquire(session=False, after_grant=delay_extension) == (TIMEOUT_S, "")


def test_heartbeat_just_after_the_grant_is_not_taken_for_a_lowered_timeout(run):
    def lag_behind_session(held):
        held._hold.expires_s -= TIMEOUT_S / 3  # as until the read that follows each heartbeat

    assert run.acquire(session=True, after_grant=lag_behind_session) == (TIMEOUT_S, "")


def test_policy_that_ends_a_lock_before_its_session_is_reported(run):
    with Client(run.url) as client:
        client.policies.set("a", max_lifetime=600)

    timeout_s, warning = run.acquire(session=True)

    assert timeout_s <= 600
    assert "after each extension, not 1h 40m" in warning
