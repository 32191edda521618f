"""Checks of the current client against a cluster below version 3."""

from datetime import UTC, datetime

import pytest

from gorilla.client import Client, Conflict


def refuses_what_is_new(url: str, words: str) -> None:
    """Check that each new feature is refused with ``words``, and that plain locks still work."""
    daily = {"schedule": "@daily", "started_at": datetime(2020, 5, 4, tzinfo=UTC)}
    with Client(url) as client:
        with client.lock("a", timeout=60, reason="two\nlines") as held:
            for use in (
                lambda: held.save_checkpoint(1),
                client.lock("b", timeout=60, once_per="1d").acquire,
                client.locks(["b", "c"], timeout=60, once_for="night").acquire,
                client.lock_any(["b", "c"], timeout=60, wait=None).acquire,
                client.lock("b", timeout=60, **daily).acquire,
                client.locks(["b", "c"], timeout=60, **daily, grace=5).acquire,
                client.lock("b", timeout=60, **daily, skip_overdue=True, attempts=1).acquire,
                lambda: client.jobs.register("a", "@daily", owner="cron"),
                lambda: client.jobs.pause("a", 60),
                lambda: client.jobs.resume("a"),
                lambda: client.jobs.retire("a"),
                lambda: client.checkpoints.delete("a"),
                lambda: client.runs.forget("a", None),
                lambda: held.check() or held.release(checkpoint=1, outcome="succeeded"),
            ):
                with pytest.raises(Conflict, match=f"(?i){words}") as refused:
                    use()
                assert refused.value.code == "upgrade_unfinished"
        for code in (0, 3, -9):
            client.lock("a", timeout=60).acquire().release(exit_code=code)
        assert list(client.list_locks()) == []
