# Written by `make generate` from gorilla/client/_async/client.py: change it there.
"""The client that blocks: one object for a whole program, whatever its threads."""

# ruff: noqa: PLC0415  what a lock does not need is loaded when it is used

from collections.abc import Sequence
from datetime import timedelta
from functools import cached_property
from types import TracebackType
from typing import TYPE_CHECKING, Self

from gorilla.client._sync.calls import PlainCalls
from gorilla.client._sync.factory import HoldFactory
from gorilla.client._sync.keeper import ThreadLeaseKeeper
from gorilla.client.calls.options import flatten_endpoints
from gorilla.client.core.cleanup import CleanupRunner
from gorilla.client.core.owners import OwnerNameGenerator
from gorilla.client.core.ports import run_now
from gorilla.client.core.runtime import CallWrapper, ClientBase, ClientRuntime
from gorilla.client.core.shutdown import defer_cancellation_of_caller, release_all
from gorilla.client.settings import ClientSettings, build_settings
from gorilla.client.transports.blocking import BlockingIo
from gorilla.client.transports.tokens import wrap_io_with_tokens

if TYPE_CHECKING:
    from gorilla.client._sync import areas


class Client(HoldFactory, PlainCalls, ClientBase[BlockingIo]):
    """A client of a cluster; any number of threads may use one.

    After a fork, it starts over with new connections and no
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
    def sessions(self) -> "areas.Sessions":
        """Session operations."""
        from gorilla.client._sync import areas

        return areas.Sessions(self._runtimes)

    @cached_property
    def checkpoints(self) -> "areas.Checkpoints":
        """Checkpoint operations."""
        from gorilla.client._sync import areas

        return areas.Checkpoints(self._runtimes)

    @cached_property
    def runs(self) -> "areas.Runs":
        """Operations on runs: the recorded executions of run-once work."""
        from gorilla.client._sync import areas

        return areas.Runs(self._runtimes)

    @cached_property
    def jobs(self) -> "areas.Jobs":
        """Job operations."""
        from gorilla.client._sync import areas

        return areas.Jobs(self._runtimes)

    @cached_property
    def policies(self) -> "areas.Policies":
        """Policy operations."""
        from gorilla.client._sync import areas

        return areas.Policies(self._runtimes)

    @cached_property
    def cluster(self) -> "areas.Cluster":
        """Operations on the cluster's membership and leadership."""
        from gorilla.client._sync import areas

        return areas.Cluster(self._runtimes)

    @cached_property
    def snapshots(self) -> "areas.Snapshots":
        """Snapshot operations."""
        from gorilla.client._sync import areas

        return areas.Snapshots(self._runtimes)

    @cached_property
    def tokens(self) -> "areas.Tokens":
        """Access token operations."""
        from gorilla.client._sync import areas

        return areas.Tokens(self._runtimes)

    def close(self) -> None:
        """Release all locks and sessions that are still held, and close all connections.

        A lock or session whose block is still open is lost instead: the block fails, and releases
        it at its end. Calls in flight raise :class:`ClosedError`. Safe to call repeatedly.
        """
        self._io.abort_waits()
        with defer_cancellation_of_caller(self._registry):
            run_now(release_all(self._requester, self._registry, self._runtimes.reconnect))
            self._io.close()
            run_now(self._registry.keeper.close())

    def hang_up(self) -> None:
        """Abort the calls of other threads and close all connections, but release nothing.

        Locks stay held until they expire, possibly including locks that were just being granted.
        """
        self._io.close()

    def __enter__(self) -> Self:
        """Return the client itself; it is closed at the end of the block."""
        return self

    def __exit__(
        self,
        _kind: type[BaseException] | None,
        _error: BaseException | None,
        _trace: TracebackType | None,
    ) -> None:
        """Close the client."""
        self.close()


def _make_runtime(
    settings: ClientSettings, name: str, watch: CallWrapper
) -> ClientRuntime[BlockingIo]:
    transport = BlockingIo(settings)
    io = wrap_io_with_tokens(transport, settings)
    return ClientRuntime(
        settings,
        transport,
        io,
        watch,
        OwnerNameGenerator(name),
        ThreadLeaseKeeper,
        CleanupRunner(),
    )
