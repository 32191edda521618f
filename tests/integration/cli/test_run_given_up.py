"""A `gorilla run` that is terminated just as its lock is granted."""

import io
from concurrent.futures import ThreadPoolExecutor

import pytest

from gorilla.cli.run.lock import JobLockAcquirer, JobOptions
from gorilla.cli.terminal.output import Output
from gorilla.client import Client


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
