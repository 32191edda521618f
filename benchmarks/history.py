"""The PostgreSQL that ``make run`` gives its nodes, and what they have written to it."""

import contextlib
import json
import shutil
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.request import Request, urlopen

from benchmarks.started import say, started_nodes
from gorilla.storage import migrating
from gorilla.storage.embedded import EmbeddedPostgres
from tests.support.cluster.nodes import Nodes
from tests.support.storage.postgres import execute
from tests.support.waiting import until

CATCH_UP_S_MAX = 120.0
ANSWER_S_MAX = 30.0


class History:
    """Follows the history of a cluster from one load to the next."""

    def __init__(self, nodes: Nodes, token: str = "") -> None:
        self.nodes = nodes
        self.headers = {"Authorization": f"Bearer {token}"} if token else {}
        self.url = nodes.environment["GORILLA_DATABASE_URL"]
        self._has_begun = False
        self.behind_max = 0
        self.catch_up_s_max = 0.0

    def behind(self) -> int:
        """Return how many events the database lacks; only this route asks the database itself."""
        until(
            lambda: self._has_begun or self._read_position(), "the history begins", CATCH_UP_S_MAX
        )
        self._has_begun = True
        return int(self._read_position()["behind"])

    def _read_position(self) -> Any:
        url = f"{self.nodes.url('n1')}/api/v1/history?limit=1"
        try:
            with urlopen(Request(url, headers=self.headers), timeout=ANSWER_S_MAX) as answer:
                return json.load(answer)["completeUpTo"]
        except OSError as error:
            log = self.nodes.log("n1")[-2000:]
            raise SystemExit(f"the history can't be read: {error}\n{log}") from error

    def catch_up(self) -> None:
        """Record the history's backlog after a load, and wait until all of it is written."""
        began_s = time.monotonic()
        self.behind_max = max(self.behind_max, self.behind())
        until(lambda: self.behind() == 0, "the history catches up", CATCH_UP_S_MAX)
        self.catch_up_s_max = max(self.catch_up_s_max, time.monotonic() - began_s)

    def summary(self) -> str:
        """Summarise the database's contents; exit if it has no history."""
        [(holds, missing, version, fsync, commit)] = execute(
            self.url,
            "SELECT (SELECT count(*) FROM history_holds),"
            " (SELECT coalesce(sum(last_number - first_number + 1), 0) FROM history_gaps),"
            " split_part(current_setting('server_version'), ' ', 1),"
            " current_setting('fsync'), current_setting('synchronous_commit')",
        )
        if not holds:
            raise SystemExit("the nodes wrote no history, so these are not the default's figures")
        return (
            f"history in PostgreSQL {version} (fsync {fsync}, synchronous_commit {commit}): "
            f"{holds:,} holds written, {missing:,} events missing; at most {self.behind_max:,} "
            f"events behind after a load, caught up within {self.catch_up_s_max:.1f} s"
        )


@contextlib.contextmanager
def default_cluster(
    directory: Path, tree: Path | None = None, **settings: str
) -> Iterator[tuple[Nodes, EmbeddedPostgres]]:
    """Run three nodes and a durable PostgreSQL on one disk; ``settings`` override defaults."""
    server = EmbeddedPostgres(directory / "postgres")
    try:
        say("PostgreSQL starts")
        url = server.start()
        migrating.upgrade(url)
        with started_nodes(directory, tree=tree, GORILLA_DATABASE_URL=url, **settings) as nodes:
            yield nodes, server
    finally:
        server.stop()
        # It is elsewhere if the server's account can't enter the tree.
        shutil.rmtree(server.directory, ignore_errors=True)
