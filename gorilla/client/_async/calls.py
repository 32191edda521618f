"""Low-level API calls, one method each; nothing is extended or released automatically."""

# ruff: noqa: PLC0415  what a lock does not need is loaded when it is used

from __future__ import annotations

from datetime import timedelta  # noqa: TC003  programs may resolve the annotations
from functools import partial
from typing import TYPE_CHECKING, NoReturn, Self, TypeVar

from typing_extensions import Unpack, override

from gorilla.client.calls import Call, groups, locks
from gorilla.client.calls.call import new_instance_id
from gorilla.client.calls.options import (
    AcquireOptions,
    HistoryQuery,
    ReleaseOptions,
    TimeArgument,
    build_acquire_fields,
    build_release_query,
    validate_resources,
)
from gorilla.client.core.grant_warnings import warn_if_already_held
from gorilla.client.core.pages import CursorPaginator, iterate_items
from gorilla.client.core.wait import acquire_by_long_polls
from gorilla.text.quantities import convert_timedelta
from gorilla.wire.lock_requests import (
    AcquireAllBody,
    AcquireAnyBody,
    AcquireBody,
    AskedHoldersBody,
    GroupBody,
)

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Sequence
    from types import TracebackType

    from gorilla.client.core.events import EventWatch
    from gorilla.client.core.hold import HoldRegistry
    from gorilla.client.core.retry import Requester
    from gorilla.client.core.wait import B, G
    from gorilla.client.recurrence import Recurrence
    from gorilla.wire.bodies import HeldLockBody, LockBody, LockStateBody
    from gorilla.wire.cluster import HealthBody, ReadyBody
    from gorilla.wire.events import StreamBody
    from gorilla.wire.history import HistoryBody, HoldEntryBody, WaitEntryBody
    from gorilla.wire.incidents import IncidentsBody
    from gorilla.wire.lock_views import ExplanationBody, FencingBody, ForcedBody
    from gorilla.wire.overviews import FreeLocksBody, OverviewBody, PrefixListBody, SearchBody


class AsyncEvents:
    """An endless iterator over events.

    When its connection breaks, the iterator reconnects to any node, and resumes after the last
    event. If events were missed, it yields a :class:`GapEventBody`. Use the iterator in one
    task only; other tasks may only call :meth:`close`.
    """

    def __init__(self, following: EventWatch) -> None:
        self._event_watch = following

    @property
    def last_id(self) -> int | None:
        """The number of the last event that the iterator returned, or that its filters skipped.

        To resume from there later, pass this number to ``client.events`` as ``after``.
        """
        return self._event_watch.last_id

    def __aiter__(self) -> Self:
        """Return the iterator itself."""
        return self

    async def __anext__(self) -> StreamBody:
        """Return the next event.

        Raises:
            RequestRefused: The request was refused.
            Unavailable: No node could serve the stream before the deadline. The next call retries.

        """
        event = await self._event_watch.next_event()
        if event is None:
            raise StopAsyncIteration
        return event

    async def close(self) -> None:
        """Close the stream and end the iteration. Safe to call repeatedly."""
        await self._event_watch.close()

    async def __aenter__(self) -> Self:
        """Return the iterator itself; it is closed at the end of the block.

        Without ``after``, this connects, so that no event in the block is missed. If connecting
        fails, the first request for an event raises the error.
        """
        await self._event_watch.start()
        return self

    async def __aexit__(
        self,
        _kind: type[BaseException] | None,
        _error: BaseException | None,
        _trace: TracebackType | None,
    ) -> None:
        """Close the stream."""
        await self.close()

    @override
    def __reduce__(self) -> NoReturn:
        """Raise ``TypeError``: a watch can't be pickled or copied."""
        raise TypeError("a watch can't be pickled or copied: pass its last_id instead")


T = TypeVar("T")


class AsyncPlainCalls:
    """Low-level lock operations, and queries to nodes.

    Each method may raise :class:`RequestRefused` or :class:`Unavailable`. A method that changes
    something may also raise :class:`OutcomeUnknown`. If you pass ``endpoint``, the request is sent
    only to that node, and is not retried.

    All retries of a change carry the same idempotency key, so the change takes effect only once.
    The client generates that key, unless you pass ``idempotency_key``.
    """

    _requester: Requester
    _registry: HoldRegistry

    async def _send_call(self, call: Call[T], endpoint: str | None = None) -> T:
        return await self._requester.value(call, endpoint)

    async def _send_acquire(
        self,
        build_call: Callable[[B, str | None], Call[G]],
        body: B,
        key: str | None,
        resources: Sequence[str],
        options: AcquireOptions,
        start: Recurrence | None = None,
    ) -> G:
        grant = await acquire_by_long_polls(
            self._requester, build_call, body, key, resources, start, self._registry.cleanup
        )
        if options.get("reuse") is None:
            warn_if_already_held(grant)
        return grant

    async def acquire(
        self,
        resource: str,
        *,
        idempotency_key: str | None = None,
        **options: Unpack[AcquireOptions],
    ) -> LockBody:
        """Acquire a lock; it is held until it is released or its timeout expires."""
        fields, start = build_acquire_fields(options, idempotency_key)
        body = AcquireBody(**fields)
        make = partial(locks.acquire, resource, instance=new_instance_id(), start=start)
        return await self._send_acquire(make, body, idempotency_key, (resource,), options, start)

    async def release(
        self,
        resource: str,
        token: str,
        *,
        idempotency_key: str | None = None,
        **options: Unpack[ReleaseOptions],
    ) -> None:
        """Release the lock that is held with ``token``; ``options`` report the work's outcome."""
        outcome = build_release_query(options)
        await self._send_call(locks.release(resource, token, idempotency_key, outcome=outcome))

    async def extend(
        self,
        resource: str,
        token: str,
        timeout: float | timedelta,  # noqa: ASYNC109  the lease's, not the call's
        owner: str | None = None,
        *,
        idempotency_key: str | None = None,
    ) -> LockBody:
        """Extend a lock to ``timeout`` seconds from now; the response has the new token."""
        call = locks.extend(resource, token, convert_timedelta(timeout), owner, idempotency_key)
        return await self._send_call(call)

    async def status(self, resource: str, token: str) -> LockBody:
        """Return the state and remaining time of the lock that is held with ``token``."""
        return await self._send_call(locks.status(resource, token))

    async def acquire_all(
        self,
        resources: Sequence[str],
        *,
        idempotency_key: str | None = None,
        **options: Unpack[AcquireOptions],
    ) -> GroupBody:
        """Acquire several locks atomically: all of them, or none."""
        fields, start = build_acquire_fields(options, idempotency_key)
        body = AcquireAllBody(resources=validate_resources(resources), **fields)
        make = partial(groups.acquire, instance=new_instance_id(), start=start)
        return await self._send_acquire(make, body, idempotency_key, body.resources, options, start)

    async def acquire_any(
        self,
        resources: Sequence[str],
        *,
        idempotency_key: str | None = None,
        **options: Unpack[AcquireOptions],
    ) -> LockBody:
        """Acquire the first free lock among ``resources``.

        The ``resource`` of the response is the name of the lock that was acquired.
        """
        for name in ("schedule", "once_per", "once_for"):
            if options.get(name) is not None:
                raise ValueError(f"{name}: needs one lock or a group, not any one of several")
        fields, _ = build_acquire_fields(options, idempotency_key)
        body = AcquireAnyBody(resources=validate_resources(resources), **fields)
        make = partial(locks.acquire_any, instance=new_instance_id())
        return await self._send_acquire(make, body, idempotency_key, body.resources, options)

    async def extend_group(
        self,
        group: str,
        timeout: float | timedelta,  # noqa: ASYNC109  the lease's, not the call's
        owner: str | None = None,
        *,
        idempotency_key: str | None = None,
    ) -> GroupBody:
        """Extend those locks of a group that are still held, to ``timeout`` seconds from now.

        ``group`` is the secret from the response of :meth:`acquire_all`, or of the previous
        extension. The response has the new secret, and a new token for each lock.
        """
        call = groups.extend(group, convert_timedelta(timeout), owner, idempotency_key)
        return await self._send_call(call)

    async def release_group(
        self, group: str, *, idempotency_key: str | None = None, **options: Unpack[ReleaseOptions]
    ) -> None:
        """Release those locks of a group that are still held.

        ``options`` report the outcome of the work.
        """
        await self._send_call(
            groups.release(group, idempotency_key, outcome=build_release_query(options))
        )

    def list_locks(
        self,
        prefix: str | None = None,
        owner: str | None = None,
        *,
        page: int | None = None,
        stale: bool = False,
    ) -> AsyncIterator[HeldLockBody]:
        """Yield the held locks, ordered by name, without their tokens.

        Args:
            prefix: Only locks whose names begin with this prefix.
            owner: Only locks that this owner holds.
            page: The number of locks to fetch per request; by default 100.
            stale: Allow any node to respond from its local state, which may be stale.

        """
        return iterate_items(
            CursorPaginator(
                self._requester,
                locks.make_page_call_builder(prefix, owner, page, stale=stale),
                locks.split_items_and_cursor,
            )
        )

    async def overview(
        self, prefix: str | None = None, *, limit: int | None = None, endpoint: str | None = None
    ) -> OverviewBody:
        """Return the number of held locks, the most contended locks, and the oldest holds.

        Args:
            prefix: Only locks whose names begin with this prefix.
            limit: The maximum length of each list; by default 20.
            endpoint: The node to query, or None for any node.

        """
        from gorilla.client.calls import overviews

        return await self._send_call(overviews.overview(prefix, limit), endpoint)

    async def prefixes(
        self,
        prefix: str | None = None,
        *,
        limit: int | None = None,
        cursor: str | None = None,
        endpoint: str | None = None,
    ) -> PrefixListBody:
        """Group the held locks by the next part of their names, and count the locks in each group.

        A part usually ends at ``/`` or ``:``, so this is like listing subdirectories. With the
        prefix ``deploy/``, the lock ``deploy/shop/db`` is counted under ``deploy/shop/``.

        Args:
            prefix: Only locks whose names begin with this prefix.
            limit: The maximum number of prefixes; by default 20.
            cursor: To get the next page, the ``cursor`` from the previous response.
            endpoint: The node to query, or None for any node.

        """
        from gorilla.client.calls import overviews

        return await self._send_call(overviews.list_prefixes(prefix, limit, cursor), endpoint)

    async def free_locks(
        self, prefix: str | None = None, *, limit: int | None = None, endpoint: str | None = None
    ) -> FreeLocksBody:
        """Return the recently used locks that are free now, and the number of held locks.

        This call does not reserve any of them. To acquire whichever lock is free, use ``lock_any``.

        Args:
            prefix: Only locks whose names begin with this prefix.
            limit: The maximum number of names; by default 20.
            endpoint: The node to query, or None for any node.

        Raises:
            NotFound: The node's version does not support this call.

        """
        from gorilla.client.calls import overviews

        return await self._send_call(overviews.list_free_locks(prefix, limit), endpoint)

    async def search(
        self, text: str, *, limit: int | None = None, endpoint: str | None = None
    ) -> SearchBody:
        """Return the held locks whose name, owner or reason contains ``text``, ignoring case.

        The owners and reasons of a lock's waiters are searched too.

        Args:
            text: The text to search for.
            limit: The maximum number of locks; by default 100.
            endpoint: The node to query, or None for any node.

        """
        from gorilla.client.calls import overviews

        return await self._send_call(overviews.search(text, limit), endpoint)

    async def show(
        self, resource: str, *, stale: bool = False, endpoint: str | None = None
    ) -> LockStateBody:
        """Return the holders and waiters of a lock."""
        return await self._send_call(locks.show(resource, stale=stale), endpoint)

    async def explain(
        self, resource: str, owner: str | None = None, *, stale: bool = False
    ) -> ExplanationBody:
        """Explain why ``owner`` can't acquire a lock now.

        Without ``owner``, the explanation is for a new owner that has not requested the lock yet.
        """
        return await self._send_call(locks.explain(resource, owner, stale=stale))

    async def force_release(
        self,
        resource: str,
        reason: str,
        by: str | None = None,
        *,
        fencing_token: int | None = None,
        idempotency_key: str | None = None,
    ) -> ForcedBody:
        """Take a lock away from all its holders, and record who did it (``by``) and why.

        With ``fencing_token``, only the hold with that fencing token is released. If that hold has
        already ended, nothing is released. The call then raises :class:`LockHeld` if the lock has a
        new holder, or :class:`LockNotFound` if the lock is free.
        """
        call = locks.force_release(
            resource, reason, by, idempotency_key, fencing_token=fencing_token
        )
        return await self._send_call(call)

    async def lift_gap(
        self, resource: str, owner: str, reason: str, *, idempotency_key: str | None = None
    ) -> None:
        """Allow a lock to be granted again before the ``min_gap`` of its policy has elapsed.

        ``owner`` is your own name, which the cluster records together with the ``reason``. The
        policy is unchanged.
        """
        await self._send_call(locks.lift_min_gap(resource, owner, reason, idempotency_key))

    async def request_release(
        self,
        resource: str,
        owner: str,
        reason: str | None = None,
        *,
        idempotency_key: str | None = None,
    ) -> AskedHoldersBody:
        """Ask the holders of a lock to release it voluntarily; ``owner`` is your own name."""
        return await self._send_call(
            locks.request_release(resource, owner, reason, idempotency_key)
        )

    async def check_fencing(
        self, resource: str, fencing_token: int, *, stale: bool = False
    ) -> FencingBody:
        """Return whether a fencing token belongs to a current holder."""
        return await self._send_call(locks.check_fencing(resource, fencing_token, stale=stale))

    def history(
        self, *, page: int | None = None, **query: Unpack[HistoryQuery]
    ) -> AsyncIterator[HoldEntryBody | WaitEntryBody]:
        """Yield the past and current holds of locks, newest first.

        With ``kind="wait"``, yield the waits that ended without getting the lock instead.

        Args:
            page: The number of entries to fetch per request; by default 100.
            query: See :class:`HistoryQuery`.

        """
        from gorilla.client.calls import history

        return iterate_items(
            CursorPaginator(
                self._requester,
                history.make_page_call_builder(query, page),
                history.split_items_and_cursor,
            )
        )

    async def history_page(
        self,
        *,
        limit: int | None = None,
        cursor: str | None = None,
        **query: Unpack[HistoryQuery],
    ) -> HistoryBody:
        """Return one page of the history.

        The response also says which period the history covers, and in which parts of that period
        events are missing (``gaps``).
        """
        from gorilla.client.calls import history

        return await self._send_call(history.list_page(query, limit, cursor))

    async def incidents(
        self,
        *,
        kind: str | None = None,
        prefix: str | None = None,
        since: TimeArgument | None = None,
        until: TimeArgument | None = None,
        limit: int | None = None,
        cursor: str | None = None,
    ) -> IncidentsBody:
        """Return one page of the cluster's incidents, newest first.

        An incident is an election of the cluster's leader, a member that was lost or came back, or
        a request that was refused because it would have caused a deadlock.

        Args:
            kind: ``election``, ``member_lost``, ``member_back`` or ``deadlock``; None selects all
                kinds.
            prefix: Only deadlocks of locks with this prefix; other kinds of incident are not
                filtered.
            since: Only incidents at or after this time; see :class:`HistoryQuery` for the format.
            until: Only incidents that had begun by this time.
            limit: The maximum number of incidents; by default 100.
            cursor: To get the next page, the ``cursor`` from the previous response.

        """
        from gorilla.client.calls import incidents

        return await self._send_call(incidents.list_page(kind, prefix, since, until, limit, cursor))

    def events(
        self,
        prefix: str | None = None,
        owner: str | None = None,
        types: Sequence[str] | None = None,
        after: int | None = None,
        *,
        positions: bool = False,
    ) -> AsyncEvents:
        """Return an iterator that watches the cluster's events.

        Args:
            prefix: Only events of locks whose names begin with this prefix.
            owner: Only events of this owner's holds and waits.
            types: Only events of these types, such as ``acquired``; a :class:`GapEventBody`, which
                reports missed events, is never filtered out.
            after: The number of the event to resume after, or None to start now: when the
                ``async with`` block is entered, or else at the first request for an event.
            positions: Whether to yield a :class:`PositionEventBody` with the current event number
                when the stream has skipped events that don't match the filters. This is for
                programs that store that number to resume later. The iterator's ``last_id`` is
                updated either way.

        """
        from gorilla.client._async._watches import AsyncEventWatch

        return AsyncEvents(
            AsyncEventWatch(self._requester, prefix, owner, types, after, positions=positions)
        )

    async def ready(self, endpoint: str | None = None, *, leader: bool = False) -> ReadyBody:
        """Check that a node is ready to serve requests, and return its readiness checks.

        Args:
            endpoint: The node to query, or None for any node.
            leader: Whether the node must also be the leader.

        Raises:
            Unavailable: The node is not ready; ``problem.checks`` has its readiness checks.

        """
        from gorilla.client.calls import cluster

        return await self._send_call(cluster.ready(verbose=True, leader=leader), endpoint)

    async def health(self, endpoint: str | None = None) -> HealthBody:
        """Check that the process of a node is alive."""
        from gorilla.client.calls import cluster

        return await self._send_call(cluster.health(), endpoint)

    async def metrics(self, endpoint: str | None = None) -> str:
        """Return the metrics of a node, in the Prometheus text format."""
        from gorilla.client.calls import cluster

        return await self._send_call(cluster.metrics(), endpoint)
