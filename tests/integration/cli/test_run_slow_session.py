"""A session that opens slowly, as at the end of an outage, still has its whole timeout."""

import io
import time

from gorilla.cli.run.lock import JobLockAcquirer, JobOptions
from gorilla.cli.terminal.output import Output
from gorilla.client import Client


def test_late_response_is_not_taken_for_a_lowered_timeout(served, monkeypatch):
    options = JobOptions(resource="report", timeout=20.0, wait=0.0, owner="ann", session=True)
    stderr = io.StringIO()
    with Client(served.url) as client:
        transport = type(client._requester.io)
        send = transport.send

        async def respond_late_once(*arguments):
            monkeypatch.setattr(transport, "send", send)
            response = await send(*arguments)
            time.sleep(2.5)  # noqa: ASYNC251  the blocking client has no event loop
            return response

        monkeypatch.setattr(transport, "send", respond_late_once)
        lock = JobLockAcquirer(client, options, lambda _: None, Output(stderr=stderr)).acquire()

    assert (lock.timeout_s, stderr.getvalue()) == (20.0, "")
