"""A real node for the tests of programs that use locks; ``gorilla.pytest_plugin`` has fixtures."""

import gc
import os
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final, Self

from gorilla.client import (
    Client,
    ClientSettings,
    ExpiredEventBody,
    ForcedEventBody,
    GorillaError,
    NotFound,
    QueuedEventBody,
)
from gorilla.client.core.hold import HoldBase

__all__ = ["ThrowawayNode"]

_HOST: Final = "127.0.0.1"
_START_TIMEOUT_S: Final = 120.0
_START_ATTEMPTS_MAX: Final = 3
_RESET_TIMEOUT_S: Final = 30.0
_START_POLL_INTERVAL_S: Final = 0.05
_LOG_TAIL_CHARS: Final = 2_000
_REQUESTER_NAME: Final = "gorilla.testing"
_RESET_REASON: Final = "the test is over"


class ThrowawayNode:
    """A single-node cluster on a free port, without a database, for the duration of a block.

    It needs the extra ``server``. The node's process exits with the current process, even if that
    is killed.

    Attributes:
        url: The URL of the node's API.

    """

    url: str

    def __enter__(self) -> Self:
        """Start the node, and wait until it serves requests.

        Raises:
            RuntimeError: The node did not start; the message has the end of its log.

        """
        with ExitStack() as stack:
            directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="gorilla-"))
            self._directory = Path(directory)
            # Retry, because another process may bind a chosen port before the node does.
            if not any(self._start(stack) for _ in range(_START_ATTEMPTS_MAX)):
                raise RuntimeError(f"Gorilla's node for tests ended:\n{self._read_log_tail()}")
            self._client = stack.enter_context(self.client())
            self._last_event = 0
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_error: object) -> None:
        """Kill the node, and delete its data."""
        self._stack.close()

    @property
    def environment(self) -> dict[str, str]:
        """Environment variables that point clients and the command line at this node only."""
        return {
            "GORILLA_ENDPOINTS": self.url,
            "GORILLA_CONFIG_FILE": str(self._directory / "config.toml"),
        }

    def client(self) -> Client:
        """Return a new client of this node, as for a competing owner; the caller must close it."""
        return Client(settings=ClientSettings(endpoints=(self.url,)))

    def lose(self, resource: str, *, noticed: bool = True) -> None:
        """Take a lock away from its holders, as if they had been cut off for too long.

        Args:
            resource: The name of the lock.
            noticed: Whether holders in this process learn of the loss at once, so that their next
                ``check()`` raises ``LockLost``. Otherwise, and in other processes, they learn of it
                with their next request; until then they are stale holders, which fencing must stop.

        Raises:
            ValueError: Nobody holds the lock.

        """
        if not self._client.show(resource).held:
            raise ValueError(f"resource: nobody holds {resource!r}, so nobody can lose it")
        forced = self._client.force_release(resource, "a test made it get lost", _REQUESTER_NAME)
        if noticed:
            ended = {hold.fencing_token for hold in forced.released}
            # Search all live objects: the code under test may have created clients of its own, and
            # there is no registry of clients.
            for found in gc.get_objects():
                if issubclass(type(found), HoldBase):
                    found._mark_lost_if_revoked(self.url, ended)  # noqa: SLF001  not for programs

    def reset(self) -> None:
        """Remove all locks, waiters, policies, delays, checkpoints, labels and jobs.

        A waiter gets its lock and loses it at once. Fencing tokens keep rising. Idempotency keys,
        events, incidents and sessions without locks stay: the API can't remove them.

        Raises:
            RuntimeError: A program that is still running keeps acquiring a lock.

        """
        client = self._client
        for policy in client.policies.list().policies:
            client.policies.drop(policy.prefix)  # this also lifts its ``min_gap`` delays
        contended = self._contended_locks()
        for resource in contended:
            with suppress(NotFound):
                client.lift_gap(resource, _REQUESTER_NAME, _RESET_REASON)
        until_s = time.monotonic() + _RESET_TIMEOUT_S
        busy = contended | {held.resource for held in client.list_locks()}
        while busy := {resource for resource in busy if self._force_release(resource)}:
            if time.monotonic() > until_s:
                raise RuntimeError(
                    f"{min(busy)!r} is still acquired or waited for after the test: stop the "
                    "threads and processes that the test has started"
                )
        for checkpoint in list(client.checkpoints.list()):
            client.checkpoints.delete(checkpoint.resource)
        for job in list(client.jobs.list()):
            client.jobs.retire(job.resource)

    def _contended_locks(self) -> set[str]:
        """Return the locks whose recent events suggest a lock delay or waiters, even if free."""
        with self._client.events(positions=True) as events:
            next(events)
            newest = events.last_id or 0
        found = set()
        with self._client.events(after=self._last_event, positions=True) as events:
            while (events.last_id or 0) < newest:
                event = next(events)
                if isinstance(event, ExpiredEventBody | ForcedEventBody | QueuedEventBody):
                    found.add(event.resource)
        self._last_event = newest
        return found

    def _force_release(self, resource: str) -> bool:
        """Force-release a lock; return whether it had holders or waiters."""
        state = self._client.show(resource)
        if state.held:
            with suppress(NotFound):
                self._client.force_release(resource, _RESET_REASON, _REQUESTER_NAME)
        return state.held or bool(state.waiters)

    def _start(self, stack: ExitStack) -> bool:
        """Start the node; return True once it serves, or False if its process has exited."""
        with socket.create_server((_HOST, 0)) as http, socket.create_server((_HOST, 0)) as peer:
            http_port, peer_port = http.getsockname()[1], peer.getsockname()[1]
        self.url = f"http://{_HOST}:{http_port}"
        name = f"test-{os.urandom(8).hex()}"  # to detect another node that took the port
        environment = {
            **{k: v for k, v in os.environ.items() if not k.startswith(("GORILLA_", "OTEL_"))},
            "GORILLA_CLUSTER_NAME": name,
            "GORILLA_MEMBERS": f"n1={_HOST}:{http_port}/{_HOST}:{peer_port}",
            "GORILLA_NODE_DATA_DIR": str(self._directory / str(http_port)),
        }
        with (self._directory / "log").open("wb") as log:
            process = subprocess.Popen(
                [
                    sys.executable,
                    "-m",
                    "gorilla.daemon",
                    "run",
                    "--node",
                    "n1",
                    "--stop-with-stdin",
                ],
                cwd=self._directory,
                env=environment,
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                start_new_session=True,  # so that Ctrl-C spares the node during cleanup
            )
        stack.enter_context(process)
        stack.callback(process.kill)
        until_s = time.monotonic() + _START_TIMEOUT_S
        with Client(settings=ClientSettings(endpoints=(self.url,), deadline_s=1)) as client:
            while process.poll() is None:
                with suppress(GorillaError):
                    view = client.cluster.status()
                    if view.name == name and view.cluster_version > 1:
                        return True
                if time.monotonic() > until_s:
                    raise RuntimeError(
                        f"Gorilla's node for tests does not serve:\n{self._read_log_tail()}"
                    )
                time.sleep(_START_POLL_INTERVAL_S)
        return False

    def _read_log_tail(self) -> str:
        return (self._directory / "log").read_text(errors="replace")[-_LOG_TAIL_CHARS:]
