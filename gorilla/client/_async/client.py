"""The client for asyncio: one object for one event loop at a time."""

# ruff: noqa: PLC0415  what a lock does not need is loaded when it is used

from collections.abc import Sequence
from datetime import timedelta
from functools import cached_property
from types import TracebackType
from typing import TYPE_CHECKING, Self

from gorilla.client._async.calls import AsyncPlainCalls
from gorilla.client._async.factory import AsyncHoldFactory
from gorilla.client._async.keeper import TaskLeaseKeeper
from gorilla.client._async.tasks import TaskCleanupRunner, TaskOwnerNameGenerator
from gorilla.client.calls.options import flatten_endpoints
from gorilla.client.core.runtime import CallWrapper, ClientBase, ClientRuntime
from gorilla.client.core.shutdown import defer_cancellation_of_caller, release_all
from gorilla.client.settings import ClientSettings, build_settings
from gorilla.client.transports.batching import BatchingIo
from gorilla.client.transports.tokens import wrap_io_with_tokens

if TYPE_CHECKING:
    from gorilla.client._async import areas


class AsyncClient(AsyncHoldFactory, AsyncPlainCalls, ClientBase[BatchingIo]):
    """A client of a cluster, for one event loop at a time.

    After a fork, and once its event loop is closed, it starts over with new connections and no
    holds.
    """

    def __init__(
        self,
        *endpoints: str | Sequence[str],
        token: str | None = None,
        token_file: str | None = None,
        token_audience: str | None = None,
        ca_file: str | None = None,
        cert_file: str | None = None,
        key_file: str | None = None,
        name: str | None = None,
        deadline_s: float | timedelta | None = None,
        attempt_s: float | timedelta | None = None,
        wait_slice_s: float | timedelta | None = None,
        settings: ClientSettings | None = None,
    ) -> None:
        """Configure the client; it does not connect yet.

        Settings that are not given come from the environment: see
        :meth:`~gorilla.client.settings.ClientSettings.from_environment`.

        Args:
            endpoints: URLs of nodes, or of a proxy or load balancer in front of them; or a list.
            token: Bearer token, where one is required.
            token_file: File that contains the token; it is reread, so the token can be replaced.
            token_audience: Audience of the tokens that the client gets from a CI system.
            ca_file: CA certificates for verifying the nodes (PEM); by default the system's.
            cert_file: The client's own certificate (PEM).
            key_file: The certificate's private key (PEM), if ``cert_file`` does not contain it.
            name: Human-readable name of the client; by default ``host:pid``.
            deadline_s: Time limit of a call, including all attempts; the wait for a lock is added.
            attempt_s: Time limit of one attempt; the wait for a lock is added.
            wait_slice_s: Maximum wait of one request. A longer wait is split into several long
                polls, which keep the waiter's place in the queue.
            settings: Complete settings, such as another client's; all other arguments are then
                ignored.

        Raises:
            ValueError: A value is invalid; the message begins with its name.

        """
        settings = settings or build_settings(
            flatten_endpoints(endpoints),
            token=token,
            token_file=token_file,
            token_audience=token_audience,
            ca_file=ca_file,
            cert_file=cert_file,
            key_file=key_file,
            name=name,
            deadline_s=deadline_s,
            attempt_s=attempt_s,
            wait_slice_s=wait_slice_s,
        )
        super().__init__(settings, _make_runtime)

    @cached_property
    def sessions(self) -> "areas.AsyncSessions":
        """Session operations."""
        from gorilla.client._async import areas

        return areas.AsyncSessions(self._runtimes)

    @cached_property
    def checkpoints(self) -> "areas.AsyncCheckpoints":
        """Checkpoint operations."""
        from gorilla.client._async import areas

        return areas.AsyncCheckpoints(self._runtimes)

    @cached_property
    def runs(self) -> "areas.AsyncRuns":
        """Operations on runs: the recorded executions of run-once work."""
        from gorilla.client._async import areas

        return areas.AsyncRuns(self._runtimes)

    @cached_property
    def jobs(self) -> "areas.AsyncJobs":
        """Job operations."""
        from gorilla.client._async import areas

        return areas.AsyncJobs(self._runtimes)

    @cached_property
    def policies(self) -> "areas.AsyncPolicies":
        """Policy operations."""
        from gorilla.client._async import areas

        return areas.AsyncPolicies(self._runtimes)

    @cached_property
    def cluster(self) -> "areas.AsyncCluster":
        """Operations on the cluster's membership and leadership."""
        from gorilla.client._async import areas

        return areas.AsyncCluster(self._runtimes)

    @cached_property
    def snapshots(self) -> "areas.AsyncSnapshots":
        """Snapshot operations."""
        from gorilla.client._async import areas

        return areas.AsyncSnapshots(self._runtimes)

    @cached_property
    def tokens(self) -> "areas.AsyncTokens":
        """Access token operations."""
        from gorilla.client._async import areas

        return areas.AsyncTokens(self._runtimes)

    async def close(self) -> None:
        """Release all locks and sessions that are still held, and close all connections.

        A lock or session whose block is still open is lost instead: the block fails, and releases
        it at its end. Calls in flight raise :class:`ClosedError`. Safe to call repeatedly.
        """
        self._io.abort_waits()
        with defer_cancellation_of_caller(self._registry):
            await release_all(self._requester, self._registry, self._runtimes.reconnect)
            await self._io.close()
            await self._registry.keeper.close()

    async def hang_up(self) -> None:
        """Abort the calls of other tasks and close all connections, but release nothing.

        Locks stay held until they expire, possibly including locks that were just being granted.
        """
        await self._io.close()

    async def __aenter__(self) -> Self:
        """Return the client itself; it is closed at the end of the block."""
        return self

    async def __aexit__(
        self,
        _kind: type[BaseException] | None,
        _error: BaseException | None,
        _trace: TracebackType | None,
    ) -> None:
        """Close the client."""
        await self.close()


def _make_runtime(
    settings: ClientSettings, name: str, watch: CallWrapper
) -> ClientRuntime[BatchingIo]:
    transport = BatchingIo(settings)
    io = wrap_io_with_tokens(transport, settings)
    return ClientRuntime(
        settings,
        transport,
        io,
        watch,
        TaskOwnerNameGenerator(name),
        TaskLeaseKeeper,
        TaskCleanupRunner(),
    )
