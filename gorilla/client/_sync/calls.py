# Written by `make generate` from gorilla/client/_async/calls.py: change it there.
"""The calls of the API, one method each; nothing is extended or released automatically."""

# ruff: noqa: PLC0415  what a lock does not need is loaded when it is used

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, NoReturn, Self, TypeVar

from typing_extensions import Unpack, override

from gorilla.client.calls import Call, groups, locks
from gorilla.client.calls.call import new_instance
from gorilla.client.calls.options import (
    AcquireOptions,
    HistoryQuery,
    Moment,
    ReleaseOptions,
    names_of,
    outcome_of,
    request_of,
)
from gorilla.client.core.grant_warnings import warn_if_repeated
from gorilla.client.core.pages import Cursor, each_now
from gorilla.client.core.ports import run_now
from gorilla.client.core.wait import acquire_in_slices
from gorilla.wire.lock_requests import (
    AcquireAllBody,
    AcquireAnyBody,
    AcquireBody,
    AskedHoldersBody,
    GroupBody,
)

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from types import TracebackType

    from gorilla.client.core.events import EventWatch
    from gorilla.client.core.retry import Requester
    from gorilla.wire.bodies import HeldLockBody, LockBody, LockStateBody
    from gorilla.wire.cluster import HealthBody, ReadyBody
    from gorilla.wire.events import StreamBody
    from gorilla.wire.history import HistoryBody, HoldEntryBody, WaitEntryBody
    from gorilla.wire.incidents import IncidentsBody
    from gorilla.wire.lock_views import ExplanationBody, FencingBody, ForcedBody
    from gorilla.wire.overviews import FreeLocksBody, OverviewBody, PrefixListBody, SearchBody


class Events:
    """An endless iterator over events.

    When a connection breaks, it resumes after the last event, at any node. If events are missing,
    it returns a :class:`GapEventBody`. Only :meth:`close` may be called by another thread.
    """

    def __init__(self, following: EventWatch) -> None:
        self._following = following

    @property
    def last_id(self) -> int | None:
        """Number of the last event that was returned or passed over: resume ``after`` this one."""
        return self._following.last_id

    def __iter__(self) -> Self:
        """Return itself."""
        return self

    def __next__(self) -> StreamBody:
        """Return the next event.

        Raises:
            RequestRefused: The request was refused.
            Unavailable: No node could serve it before the deadline. The next call tries again.

        """
        event = run_now(self._following.next_event())
        if event is None:
            raise StopIteration
        return event

    def close(self) -> None:
        """Hang up: there are no more events. May be called again."""
        run_now(self._following.close())

    def __enter__(self) -> Self:
        """Return itself; it is closed at the end of the block."""
        return self

    def __exit__(
        self,
        _kind: type[BaseException] | None,
        _error: BaseException | None,
        _trace: TracebackType | None,
    ) -> None:
        """Hang up."""
        self.close()

    @override
    def __reduce__(self) -> NoReturn:
        """Refuse to be copied."""
        raise TypeError("a watch can't be pickled or copied: pass its last_id instead")


T = TypeVar("T")


class PlainCalls:
    """Calls on locks, and questions to nodes.

    Each may raise :class:`RequestRefused`, :class:`Unavailable` or :class:`OutcomeUnknown` (writes
    only). With ``endpoint``, only that node is asked, once. Writes are repeated under one
    idempotency key: ``idempotency_key``, or else a new one.
    """

    _requester: Requester

    def _value(self, call: Call[T], endpoint: str | None = None) -> T:
        return run_now(self._requester.value(call, endpoint))

    def acquire(
        self,
        resource: str,
        *,
        idempotency_key: str | None = None,
        **options: Unpack[AcquireOptions],
    ) -> LockBody:
        """Acquire a lock; it is held until it is released, or its timeout is over."""
        fields, period_s = request_of(options, idempotency_key)
        body = AcquireBody(**fields)
        make = partial(locks.acquire, resource, instance=new_instance(), period_s=period_s)
        lock = run_now(acquire_in_slices(self._requester, make, body, idempotency_key))
        if options.get("reuse") is None:
            warn_if_repeated(lock)
        return lock

    def release(
        self,
        resource: str,
        token: str,
        *,
        idempotency_key: str | None = None,
        **options: Unpack[ReleaseOptions],
    ) -> None:
        """Release the lock that ``token`` proves; ``options`` say how the work under it ended."""
        outcome = outcome_of(options)
        self._value(locks.release(resource, token, idempotency_key, outcome=outcome))

    def extend(
        self,
        resource: str,
        token: str,
        timeout: float,
        owner: str | None = None,
        *,
        idempotency_key: str | None = None,
    ) -> LockBody:
        """Extend a lock to ``timeout`` seconds from now on; the answer has its new token."""
        return self._value(locks.extend(resource, token, timeout, owner, idempotency_key))

    def status(self, resource: str, token: str) -> LockBody:
        """Return how long the hold that ``token`` proves still lasts."""
        return self._value(locks.status(resource, token))

    def acquire_all(
        self,
        resources: Sequence[str],
        *,
        idempotency_key: str | None = None,
        **options: Unpack[AcquireOptions],
    ) -> GroupBody:
        """Acquire several locks at once: all of them, or none."""
        fields, period_s = request_of(options, idempotency_key)
        body = AcquireAllBody(resources=names_of(resources), **fields)
        make = partial(groups.acquire, instance=new_instance(), period_s=period_s)
        group = run_now(acquire_in_slices(self._requester, make, body, idempotency_key))
        if options.get("reuse") is None:
            warn_if_repeated(group)
        return group

    def acquire_any(
        self,
        resources: Sequence[str],
        *,
        idempotency_key: str | None = None,
        **options: Unpack[AcquireOptions],
    ) -> LockBody:
        """Acquire the first free one of several locks; ``resource`` of the answer says which."""
        for name in ("schedule", "once_per", "once_for"):
            if options.get(name) is not None:
                raise ValueError(f"{name}: needs one lock or a group, not any one of several")
        fields, _ = request_of(options, idempotency_key)
        body = AcquireAnyBody(resources=names_of(resources), **fields)
        make = partial(locks.acquire_any, instance=new_instance())
        lock = run_now(acquire_in_slices(self._requester, make, body, idempotency_key))
        if options.get("reuse") is None:
            warn_if_repeated(lock)
        return lock

    def extend_group(
        self,
        group: str,
        timeout: float,
        owner: str | None = None,
        *,
        idempotency_key: str | None = None,
    ) -> GroupBody:
        """Extend what is left of a group to ``timeout`` seconds from now on, under new tokens."""
        return self._value(groups.extend(group, timeout, owner, idempotency_key))

    def release_group(
        self, group: str, *, idempotency_key: str | None = None, **options: Unpack[ReleaseOptions]
    ) -> None:
        """Release what is left of a group; ``options`` say how the work under it ended."""
        self._value(groups.release(group, idempotency_key, outcome=outcome_of(options)))

    def list_locks(
        self,
        prefix: str | None = None,
        owner: str | None = None,
        *,
        page: int | None = None,
        stale: bool = False,
    ) -> Iterator[HeldLockBody]:
        """Yield the held locks in the order of their names, without tokens.

        Args:
            prefix: Prefix of their names.
            owner: Their owner.
            page: How many to ask for at a time; by default 100.
            stale: Let each node answer at once from its own copy.

        """
        return each_now(
            Cursor(self._requester, locks.pages(prefix, owner, page, stale=stale), locks.on_page)
        )

    def overview(
        self, prefix: str | None = None, *, limit: int | None = None, endpoint: str | None = None
    ) -> OverviewBody:
        """Return how many locks are held, and which are waited for most and held longest.

        Args:
            prefix: Prefix of their names.
            limit: The largest length of each list; by default 20.
            endpoint: The node to ask; None: any.

        """
        from gorilla.client.calls import overviews

        return self._value(overviews.overview(prefix, limit), endpoint)

    def prefixes(
        self,
        prefix: str | None = None,
        *,
        limit: int | None = None,
        cursor: str | None = None,
        endpoint: str | None = None,
    ) -> PrefixListBody:
        """Return how the names of held locks go on, up to the next ``/`` or ``:``, with counts.

        Args:
            prefix: Prefix of their names.
            limit: The most prefixes to return; by default 20.
            cursor: The cursor of the previous page.
            endpoint: The node to ask; None: any.

        """
        from gorilla.client.calls import overviews

        return self._value(overviews.prefixes(prefix, limit, cursor), endpoint)

    def free_locks(
        self, prefix: str | None = None, *, limit: int | None = None, endpoint: str | None = None
    ) -> FreeLocksBody:
        """Return the recently used locks that are free now, and how many are held.

        This reserves nothing; ``lock_any`` acquires a free lock.

        Args:
            prefix: Prefix of their names.
            limit: The most names to return; by default 20.
            endpoint: The node to send the request to; None: any.

        Raises:
            NotFound: The node runs 0.3.0 or an earlier release.

        """
        from gorilla.client.calls import overviews

        return self._value(overviews.free_locks(prefix, limit), endpoint)

    def search(
        self, text: str, *, limit: int | None = None, endpoint: str | None = None
    ) -> SearchBody:
        """Return the held locks whose name, owner or reason contains ``text``, in whatever case.

        A lock is found by the owners and reasons of those who wait for it, too.

        Args:
            text: The text.
            limit: The most locks to return; by default 100.
            endpoint: The node to ask; None: any.

        """
        from gorilla.client.calls import overviews

        return self._value(overviews.search(text, limit), endpoint)

    def show(
        self, resource: str, *, stale: bool = False, endpoint: str | None = None
    ) -> LockStateBody:
        """Return who holds a lock and who queues for it."""
        return self._value(locks.show(resource, stale=stale), endpoint)

    def explain(
        self, resource: str, owner: str | None = None, *, stale: bool = False
    ) -> ExplanationBody:
        """Return why ``owner``, or a new owner, can't have a lock now."""
        return self._value(locks.explain(resource, owner, stale=stale))

    def force_release(
        self,
        resource: str,
        reason: str,
        by: str | None = None,
        *,
        fencing_token: int | None = None,
        idempotency_key: str | None = None,
    ) -> ForcedBody:
        """End all holds of a lock by force; ``reason`` and ``by`` stay on record.

        With ``fencing_token``, only that hold is ended. If it is already over, nothing is done:
        :class:`LockHeld` names the present holder, or :class:`LockNotFound` says there is none.
        """
        call = locks.force(resource, reason, by, idempotency_key, fencing_token=fencing_token)
        return self._value(call)

    def lift_gap(
        self, resource: str, owner: str, reason: str, *, idempotency_key: str | None = None
    ) -> None:
        """Let a lock be granted again before the ``min_gap`` of its policy is over.

        ``owner`` says who does it; that and the ``reason`` stay on record. The policy is unchanged.
        """
        self._value(locks.lift_gap(resource, owner, reason, idempotency_key))

    def request_release(
        self,
        resource: str,
        owner: str,
        reason: str | None = None,
        *,
        idempotency_key: str | None = None,
    ) -> AskedHoldersBody:
        """Ask the holders of a lock to release it; ``owner`` says who asks. No hold is ended."""
        return self._value(locks.request_release(resource, owner, reason, idempotency_key))

    def check_fencing(
        self, resource: str, fencing_token: int, *, stale: bool = False
    ) -> FencingBody:
        """Return whether a fencing token belongs to a present holder."""
        return self._value(locks.check_fencing(resource, fencing_token, stale=stale))

    def history(
        self, *, page: int | None = None, **query: Unpack[HistoryQuery]
    ) -> Iterator[HoldEntryBody | WaitEntryBody]:
        """Yield past and present holds, or waits that ended without the lock, the latest first.

        Args:
            page: How many to ask for at a time; by default 100.
            query: See :class:`HistoryQuery`.

        """
        from gorilla.client.calls import history

        return each_now(Cursor(self._requester, history.pages(query, page), history.on_page))

    def history_page(
        self,
        *,
        limit: int | None = None,
        cursor: str | None = None,
        **query: Unpack[HistoryQuery],
    ) -> HistoryBody:
        """Return one page of the history, with how far the history reaches and what it lacks."""
        from gorilla.client.calls import history

        return self._value(history.page(query, limit, cursor))

    def incidents(
        self,
        *,
        kind: str | None = None,
        prefix: str | None = None,
        since: Moment | None = None,
        until: Moment | None = None,
        limit: int | None = None,
        cursor: str | None = None,
    ) -> IncidentsBody:
        """Return a page of elections, lost members and refused deadlocks, the latest first.

        Args:
            kind: ``election``, ``member_lost``, ``member_back`` or ``deadlock``; None: all.
            prefix: Prefix of the locks' names; other incidents than deadlocks are not left out.
            since: Only what happened at this moment or later; see :class:`HistoryQuery`.
            until: Only what had begun by this moment.
            limit: The largest number of incidents; by default 100.
            cursor: The cursor of the page before.

        """
        from gorilla.client.calls import incidents

        return self._value(incidents.page(kind, prefix, since, until, limit, cursor))

    def events(
        self,
        prefix: str | None = None,
        owner: str | None = None,
        types: Sequence[str] | None = None,
        after: int | None = None,
        *,
        positions: bool = False,
    ) -> Events:
        """Watch events.

        Args:
            prefix: Prefix of the locks' names.
            owner: Owner of the holds and waits.
            types: Types of events, like ``acquired``; gaps are always reported.
            after: Number of the last event that is known; None: from now on.
            positions: Whether to return a :class:`PositionEventBody` when no such event happened up
                to a number, for programs that store their position. ``last_id`` advances anyway.

        """
        from gorilla.client.core.events import EventWatch

        return Events(EventWatch(self._requester, prefix, owner, types, after, positions=positions))

    def ready(self, endpoint: str | None = None, *, leader: bool = False) -> ReadyBody:
        """Check that a node serves requests, and return the checks that it made.

        Args:
            endpoint: The node to ask; None: any.
            leader: Whether it must also lead.

        Raises:
            Unavailable: It does not serve; ``problem.checks`` has the checks that it made.

        """
        from gorilla.client.calls import cluster

        return self._value(cluster.ready(verbose=True, leader=leader), endpoint)

    def health(self, endpoint: str | None = None) -> HealthBody:
        """Check that the process of a node is alive."""
        from gorilla.client.calls import cluster

        return self._value(cluster.health(), endpoint)

    def metrics(self, endpoint: str | None = None) -> str:
        """Return the metrics of a node, in the text format of Prometheus."""
        from gorilla.client.calls import cluster

        return self._value(cluster.metrics(), endpoint)
