"""The message of `gorilla run` if it is unknown whether its lock was granted."""

import io
from types import SimpleNamespace

import pytest

from gorilla.cli.run.lock import JobLockAcquirer, JobOptions
from gorilla.cli.terminal.output import Output
from gorilla.client.core.owners import OwnerNameGenerator
from gorilla.client.errors import LockHeld, OutcomeUnknown, Refusal, Unavailable


class FailingClient:
    """A fake client whose every acquisition raises the given error."""

    def __init__(self, error: Exception) -> None:
        self.error = error
        self._registry = SimpleNamespace(owners=OwnerNameGenerator("test"))

    def lock(self, *_args, **_options):
        return self

    def acquire(self):
        raise self.error


@pytest.mark.parametrize(
    ("error", "is_told"),
    [
        (OutcomeUnknown("no response"), True),
        (Unavailable("nobody is there"), False),
        (LockHeld(Refusal(code="lock_held", status=409, detail="ann has it")), False),
    ],
)
def test_acquire_with_an_unknown_outcome_reports_how_long_the_lock_may_stay_held(
    error, is_told: bool
):
    stderr = io.StringIO()
    options = JobOptions(resource="report", timeout=60.0, wait=0.0, owner="ann", mode="exclusive")
    acquirer = JobLockAcquirer(
        FailingClient(error), options, lambda _lost: None, Output(stderr=stderr)
    )

    with pytest.raises(type(error)):
        acquirer.acquire()

    assert ("for up to 1m 00s" in stderr.getvalue()) is is_told
