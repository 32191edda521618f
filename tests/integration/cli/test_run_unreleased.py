"""What `gorilla run` reports if it can't end the session of its lock."""

import io

import pytest

from gorilla.cli.run.lock import CommandResult, JobLockAcquirer, JobOptions
from gorilla.cli.terminal.output import Output
from gorilla.client import Client, HeldLock, HeldSession, Lock, OutcomeUnknown

OPTIONS = JobOptions(
    resource="report", timeout=60.0, wait=0.0, owner="ann", session=True, once={"once_for": "v1"}
)


def gets_no_response(*_args, **_options):
    raise OutcomeUnknown("no response")


@pytest.fixture
def stderr():
    return io.StringIO()


@pytest.fixture
def acquirer(served, stderr):
    with Client(served.url) as client:
        yield JobLockAcquirer(client, OPTIONS, lambda _: None, Output(stderr=stderr))


def test_unconfirmed_end_of_the_session_casts_no_doubt_on_the_label(acquirer, monkeypatch):
    lock = acquirer.acquire()
    monkeypatch.setattr(HeldSession, "end", gets_no_response)

    unconfirmed = lock.release(CommandResult(exit_code=0))

    assert (unconfirmed.name, unconfirmed.label) == (f"session {lock.session.number}", None)


def test_unconfirmed_release_is_reported_although_the_session_has_ended(acquirer, monkeypatch):
    lock = acquirer.acquire()
    monkeypatch.setattr(HeldLock, "release", gets_no_response)

    unconfirmed = lock.release(CommandResult(exit_code=0))

    assert (unconfirmed.name, unconfirmed.label) == ("report", "v1")


@pytest.mark.parametrize("is_ended", [True, False])
def test_unknown_grant_is_reported_unless_its_session_has_ended(
    acquirer, stderr, monkeypatch, is_ended
):
    monkeypatch.setattr(Lock, "acquire", gets_no_response)
    if not is_ended:
        monkeypatch.setattr(HeldSession, "end", gets_no_response)

    with pytest.raises(OutcomeUnknown):
        acquirer.acquire()

    assert ("nobody else can get it for up to 1m 00s" in stderr.getvalue()) is not is_ended
