"""The commands say what the history of a real node lacks."""

import pytest

from gorilla.storage import migrating
from tests.support.cli.invoking import gorilla
from tests.support.cluster.real_cluster import acquire, call, running_nodes
from tests.support.storage.postgres import execute
from tests.support.waiting import until

pytestmark = pytest.mark.e2e


def test_commands_warn_about_pruned_history_and_missing_migrations(tmp_path, database):
    migrating.downgrade(database, "0003")
    with running_nodes(tmp_path, count=1, GORILLA_DATABASE_URL=database) as nodes:
        url = nodes.url("n1")

        def run(*arguments):
            ran = gorilla(*arguments, GORILLA_ENDPOINTS=url, COLUMNS="400")
            return ran.out + ran.err

        acquire(url, "deploy")
        call(url, "DELETE", "/api/v1/locks/deploy?reason=stuck&by=bert")
        until(lambda: "by bert" in run("history"), "the hold is in the history")
        doctor = ("doctor", "--seconds", "0.5", "--no-lock")
        assert "were not migrated, so outcomes, labels" in run(*doctor)
        assert "Run `gorillad migrate`" in run("history", "--outcome", "failed")
        assert "run `gorillad migrate`" in nodes.log("n1")

        migrating.upgrade(database)
        assert "migrate" not in run(*doctor) + run("history")

        execute(database, "DELETE FROM history_holds; DELETE FROM history_audit")
        pruned = run("history", "deploy", "--since", "1h")
        assert "Nothing that is left in the history matches." in pruned
        assert "the history may be incomplete" in pruned
        assert "incidents may be incomplete" in run("history", "--cluster", "--since", "1h")
        assert "incomplete" not in run("history", "--since", "2999-01-01")

        migrating.downgrade(database, "base")
        assert "lacks this release's tables" in run(*doctor)
