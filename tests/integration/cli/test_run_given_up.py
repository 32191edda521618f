"""A `gorilla run` that is terminated while it waits, or just as its lock is granted."""

import io
from concurrent.futures import ThreadPoolExecutor

import pytest

from gorilla.cli.run.lock import JobLockAcquirer, JobOptions
from gorilla.cli.terminal.output import Output
from gorilla.client import Client
from gorilla.client.errors import Refusal, Unauthenticated, WaitTimeout


@pytest.mark.parametrize(
    ("mode", "rules"),
    [
        ("exclusive", {}),
        ("exclusive", {"reuse": False}),
        ("exclusive", {"reuse": False, "min_gap": 60}),
        ("shared", {"reuse": False}),
    ],
)
def test_aborted_acquisition_releases_the_lock_under_any_policy(served, mode, rules):
    options = JobOptions(resource="report", timeout=60.0, wait=0.0, owner="ann", mode=mode)
    with Client(served.url) as own, Client(served.url) as other, ThreadPoolExecutor(1) as thread:
        other.policies.set("report", max_timeout=60, **rules)
        acquirer = JobLockAcquirer(own, options, lambda _: None, Output(stderr=io.StringIO()))
        taken = thread.submit(acquirer.acquire).result()

        assert acquirer.abort_wait(lambda: other)

        assert not other.show("report").held
    del taken  # its client has ended it by now


def test_acquisition_aborted_between_two_polls_leaves_the_queue(served):
    options = JobOptions(resource="report", timeout=60.0, owner="ann")
    with Client(served.url) as own, Client(served.url) as other:
        other.acquire("report", owner="bob", timeout=60)
        acquirer = JobLockAcquirer(own, options, lambda _: None, Output(stderr=io.StringIO()))
        with pytest.raises(WaitTimeout):  # a poll ends, and the node reserves its place
            own.acquire("report", owner="ann", timeout=60, wait=0.01, keep_place=5)

        assert acquirer.abort_wait(lambda: other)

        assert not other.show("report").waiters


def test_aborted_acquisition_reports_a_release_that_was_refused(served, monkeypatch):
    def refuse(*_args, **_options):
        raise Unauthenticated(Refusal(code="unauthenticated", status=401, detail="It expired."))

    options = JobOptions(resource="report", timeout=60.0, owner="ann")
    with Client(served.url) as own, Client(served.url) as other:
        acquirer = JobLockAcquirer(own, options, lambda _: None, Output(stderr=io.StringIO()))
        monkeypatch.setattr(other, "release", refuse)

        assert not acquirer.abort_wait(lambda: other)
