# Written by `make generate` from gorilla/client/_async/areas.py: change it there.
"""The API namespaces of a client: ``client.sessions``, ``client.policies`` and others."""

from collections.abc import Iterator, Sequence
from datetime import timedelta
from functools import partial
from typing import Any, TypeVar

from msgspec import UNSET
from msgspec.structs import replace
from typing_extensions import Unpack

from gorilla.client.calls import Call, access, cluster, jobs, policies, results, sessions
from gorilla.client.calls.options import (
    ChangeOptions,
    Grant,
    ReleaseOptions,
    Rules,
    build_release_query,
)
from gorilla.client.core.pages import CursorPaginator, iterate_items_blocking
from gorilla.client.core.ports import run_now
from gorilla.client.core.retry import Requester
from gorilla.client.core.runtime import RuntimeProvider
from gorilla.client.settings import default_client_name
from gorilla.text.quantities import convert_timedelta
from gorilla.wire.access import CallerBody, TokenBody, TokenListBody
from gorilla.wire.bodies import CheckpointBody
from gorilla.wire.cluster import ClusterBody, SnapshotBody, SnapshotListBody
from gorilla.wire.findings import FindingsBody
from gorilla.wire.hold_off import HoldOffReportBody
from gorilla.wire.job_pauses import PauseBody
from gorilla.wire.job_requests import DepartureBody
from gorilla.wire.jobs import JobBody, JobListBody
from gorilla.wire.membership import ChangeReportBody
from gorilla.wire.policies import PolicyBody, PolicyListBody
from gorilla.wire.results import RunsBody
from gorilla.wire.sessions import SessionBody, SessionListBody, SessionStateBody

T = TypeVar("T")


class _Namespace:
    """Base class of an API namespace, such as ``client.sessions``."""

    def __init__(self, requester: Requester | RuntimeProvider[Any]) -> None:
        self._requester = requester

    def _send_call(self, call: Call[T], endpoint: str | None = None) -> T:
        return run_now(self._requester.value(call, endpoint))


class Sessions(_Namespace):
    """Low-level session operations.

    With these methods, you send the heartbeats yourself. To have the client send them in the
    background, use ``client.session`` instead.
    """

    def open(
        self,
        ttl: float | timedelta,
        owner: str,
        *,
        metadata: object = None,
        idempotency_key: str | None = None,
    ) -> SessionBody:
        """Open a session that expires ``ttl`` seconds after its last heartbeat."""
        attached = UNSET if metadata is None else metadata
        return self._send_call(
            sessions.open(owner, convert_timedelta(ttl), attached, idempotency_key)
        )

    def keep(self, session: str, *, idempotency_key: str | None = None) -> SessionBody:
        """Send a heartbeat for a session."""
        return self._send_call(sessions.send_heartbeat(session, idempotency_key))

    def show(self, session: str) -> SessionStateBody:
        """Return the remaining time of a session, and the locks that are held in it."""
        return self._send_call(sessions.show(session))

    def list(self, limit: int | None = None) -> SessionListBody:
        """Return up to ``limit`` open sessions, oldest first, without their secret ids.

        This requires the ``operate`` permission.
        """
        return self._send_call(sessions.list_sessions(limit))

    def end(self, session: str, *, idempotency_key: str | None = None) -> None:
        """End a session, and release all of its locks."""
        self._send_call(sessions.end(session, idempotency_key))


class Checkpoints(_Namespace):
    """Checkpoint operations. A holder reads its lock's checkpoint as ``held.checkpoint``."""

    def get(self, resource: str) -> CheckpointBody:
        """Return the checkpoint of a lock; the response's ``value`` is the saved value.

        Raises:
            NotFound: The lock has no checkpoint.

        """
        return self._send_call(results.get_checkpoint(resource))

    def list(
        self, prefix: str | None = None, *, page: int | None = None
    ) -> Iterator[CheckpointBody]:
        """Yield the checkpoints, ordered by lock name; ``page`` is the page size."""
        pages = partial(results.list_checkpoints, prefix, page)
        return iterate_items_blocking(
            CursorPaginator(self._requester, pages, lambda body: (body.checkpoints, body.cursor))
        )

    def save(
        self,
        resource: str,
        token: str,
        value: object,
        *,
        sequence: int | None = None,
        release: bool = False,
        idempotency_key: str | None = None,
        **options: Unpack[ReleaseOptions],
    ) -> CheckpointBody:
        """Save the checkpoint of the lock held with ``token``; a ``value`` of None removes it.

        Args:
            sequence: A number that you increase with each save while you hold the lock, so that a
                delayed request can't overwrite a newer checkpoint.
            release: Whether to release the lock atomically with the save.
            options: The outcome of the work; allowed only with ``release=True``.

        """
        raw, key = results.encode_checkpoint(value), idempotency_key
        if release:
            call = results.save_and_release(
                resource, token, raw, build_release_query(options), key, sequence
            )
        elif options:
            raise ValueError(f"{', '.join(options)}: requires release=True")
        else:
            call = results.save_checkpoint(resource, token, raw, sequence, key)
        return self._send_call(call)

    def delete(
        self,
        resource: str,
        *,
        by: str | None = None,
        reason: str | None = None,
        idempotency_key: str | None = None,
    ) -> None:
        """Delete the checkpoint of a lock, and record who did it (``by``) and why."""
        self._send_call(results.delete_checkpoint(resource, by, reason, idempotency_key))


class Runs(_Namespace):
    """Operations on runs: the recorded executions of run-once work (``once_for``, ``once_per``)."""

    def show(self, resource: str) -> RunsBody:
        """Return the labels whose work has succeeded, and the outcome of the lock's last run.

        Raises:
            NotFound: The lock has no recorded label.

        """
        return self._send_call(results.get_runs(resource))

    def list(
        self, prefix: str | None = None, *, failed: bool = False, page: int | None = None
    ) -> Iterator[RunsBody]:
        """Yield the last run of each lock; with ``failed``, only runs that did not succeed."""
        pages = partial(results.list_runs, prefix, page, failed=failed)
        return iterate_items_blocking(
            CursorPaginator(self._requester, pages, lambda body: (body.locks, body.cursor))
        )

    def forget(
        self,
        resource: str,
        label: str | None,
        *,
        by: str | None = None,
        reason: str | None = None,
        idempotency_key: str | None = None,
    ) -> None:
        """Make the cluster forget that the work for ``label`` is done, so that it can run again.

        If ``label`` is None, the cluster forgets all labels of the lock.

        The cluster records who made the call (``by``) and why (``reason``).
        """
        self._send_call(results.forget_runs(resource, label, by, reason, idempotency_key))


class Jobs(_Namespace):
    """Operations on jobs: locks that were requested with a schedule or a run-once label."""

    def list(
        self,
        prefix: str | None = None,
        *,
        state: str | None = None,
        page: int | None = None,
        stale: bool = False,
    ) -> Iterator[JobBody]:
        """Yield the jobs, ordered by state with the most severe first.

        Args:
            prefix: Only jobs whose names begin with this prefix.
            state: ``missed``, ``failed``, ``running``, ``pending``, ``ok`` or ``unscheduled``; or
                ``problem`` for every job that needs attention.
            page: The number of jobs to fetch per request.
            stale: Allow any node to respond from its local state, which may be stale.

        """
        pages = partial(jobs.list_page, prefix, state, page, stale=stale)
        return iterate_items_blocking(
            CursorPaginator(self._requester, pages, lambda body: (body.jobs, body.cursor))
        )

    def page(
        self,
        prefix: str | None = None,
        *,
        state: str | None = None,
        limit: int | None = None,
        cursor: str | None = None,
        stale: bool = False,
        endpoint: str | None = None,
    ) -> JobListBody:
        """Return one page of the jobs that :meth:`list` yields.

        The response's ``counts`` cover all jobs with the prefix, not only those on this page.
        """
        return self._send_call(jobs.list_page(prefix, state, limit, cursor, stale=stale), endpoint)

    def show(self, resource: str) -> JobBody:
        """Return the state of a job, its schedules and its recent runs.

        Raises:
            NotFound: The lock is not a job.

        """
        return self._send_call(jobs.show(resource))

    def register(
        self,
        resource: str,
        schedule: str,
        *,
        owner: str,
        time_zone: str | None = None,
        grace: float | str | timedelta | None = None,
        description: str | None = None,
        idempotency_key: str | None = None,
    ) -> None:
        """Register a job in advance, so that it is reported as missed even if it never starts.

        Pass the same options that the job passes to ``client.lock``. If the job already has this
        schedule, the call only records the description, and that this machine starts the job.
        """
        options = {
            "schedule": schedule,
            "time_zone": time_zone,
            "grace": grace,
            "description": description,
        }
        self._send_call(jobs.register(resource, owner, options, idempotency_key))

    def pause(
        self,
        resource: str,
        duration: float | str | timedelta,
        *,
        by: str | None = None,
        reason: str | None = None,
        idempotency_key: str | None = None,
    ) -> PauseBody:
        """Pause a job for ``duration``, such as 7200 (seconds) or ``"2h"``.

        During the pause, every start of the job raises ``JobPaused``, and the skipped due times are
        not reported as missed. A run that is already in progress continues. A pause lasts at most
        30 days, and replaces any earlier pause. The call needs the ``break`` permission.

        Raises:
            NotFound: The lock is not a job.

        """
        return self._send_call(jobs.pause(resource, duration, by, reason, idempotency_key))

    def resume(
        self,
        resource: str,
        *,
        by: str | None = None,
        reason: str | None = None,
        idempotency_key: str | None = None,
    ) -> None:
        """End a job's pause, if it has one.

        The runs that were skipped during the pause are not made up for.

        Raises:
            NotFound: The lock is not a job.

        """
        self._send_call(jobs.resume(resource, by, reason, idempotency_key))

    def leave(
        self,
        resource: str,
        schedule: str | None = None,
        *,
        owner: str | None = None,
        idempotency_key: str | None = None,
    ) -> DepartureBody:
        """Report that the current user on this machine no longer starts a job.

        With ``schedule``, this applies only to that schedule of the job. The cluster then does not
        warn that this machine has stopped starting the job (a "lost standby"). When the last
        machine has left a schedule, the cluster stops expecting runs for that schedule. The job's
        runs, labels and pauses are kept. If this machine starts or registers the job again, it
        counts as one of the job's machines again.

        You must authenticate as the same identity that started the job. If a policy or your access
        token allows only certain owner names, pass the job's ``owner``.

        Raises:
            NotFound: The lock is not a job.

        """
        owner = owner or default_client_name()
        return self._send_call(jobs.leave(resource, schedule, owner, idempotency_key))

    def dismiss(
        self,
        resource: str,
        machine: str,
        *,
        schedule: str | None = None,
        by: str | None = None,
        reason: str | None = None,
        idempotency_key: str | None = None,
    ) -> DepartureBody:
        """Like :meth:`leave`, but on behalf of another machine, such as one that no longer exists.

        ``machine`` is one of the names that :meth:`show` returns in the ``machines`` of a schedule.
        The call needs the ``break`` permission. The cluster records who made the call (``by``) and
        why (``reason``).

        Raises:
            NotFound: The lock is not a job.

        """
        return self._send_call(
            jobs.dismiss(resource, machine, schedule, by, reason, idempotency_key)
        )

    def retire(
        self,
        resource: str,
        *,
        schedule: str | None = None,
        by: str | None = None,
        reason: str | None = None,
        idempotency_key: str | None = None,
    ) -> None:
        """Make the cluster forget a job, with its schedules, runs and labels.

        With ``schedule``, only that schedule is forgotten. If the job starts again, it is
        registered again. The cluster records who made the call (``by``) and why (``reason``).

        Raises:
            NotFound: There is no such job or schedule.

        """
        self._send_call(jobs.retire(resource, schedule, by, reason, idempotency_key))


class Policies(_Namespace):
    """Policies: rules for all locks whose names have the same prefix."""

    def list(self, resource: str | None = None, *, stale: bool = False) -> PolicyListBody:
        """Return all policies, or only the policy that applies to ``resource``."""
        return self._send_call(policies.list_policies(resource, stale=stale))

    def set(
        self, prefix: str, *, idempotency_key: str | None = None, **rules: Unpack[Rules]
    ) -> PolicyBody:
        """Set the policy for all locks whose names begin with ``prefix``.

        A lock that is already held keeps its current lease. But the new ``max_timeout`` and
        ``max_lifetime`` limit its extensions, so a running job can lose its lock.
        ``list_locks(prefix=…)`` shows which held locks would be affected.
        """
        return self._send_call(policies.set_policy(prefix, rules, idempotency_key))

    def drop(self, prefix: str, *, idempotency_key: str | None = None) -> None:
        """Remove the policy for this exact prefix."""
        self._send_call(policies.delete_policy(prefix, idempotency_key))


class Cluster(_Namespace):
    """Operations on the cluster's membership and leadership.

    Changes of membership or leadership have no idempotency key. If one raises
    :class:`OutcomeUnknown`, call :meth:`status` to see whether it took effect.
    """

    def status(self, endpoint: str | None = None) -> ClusterBody:
        """Return the status of the cluster, as one node sees it."""
        return self._send_call(cluster.status(), endpoint)

    def findings(self, endpoint: str | None = None) -> FindingsBody:
        """Return the problems that a node diagnoses in itself and in the cluster."""
        return self._send_call(cluster.diagnose(), endpoint)

    def add(
        self,
        name: str,
        peer: str,
        http: str,
        replaces: str | None = None,
        **options: Unpack[ChangeOptions],
    ) -> ChangeReportBody:
        """Add a member; the new node must be running and waiting to join.

        Args:
            name: Name of the new member.
            peer: The address at which other members reach the node, ``host:port``.
            http: The address at which clients reach the node, ``host:port``.
            replaces: Id or name of the member that the node replaces.
            options: See :class:`ChangeOptions`.

        """
        return self._send_call(cluster.add_member(name, peer, http, replaces, options))

    def remove(self, member: str, **options: Unpack[ChangeOptions]) -> ChangeReportBody:
        """Remove a member; ``member`` is its id or name."""
        return self._send_call(cluster.remove_member(member, options))

    def move(
        self,
        member: str,
        peer: str | None = None,
        http: str | None = None,
        **options: Unpack[ChangeOptions],
    ) -> ChangeReportBody:
        """Change a member's addresses; an address that is None is left unchanged."""
        return self._send_call(cluster.change_member_address(member, peer, http, options))

    def transfer(self, to: str | None = None, **options: Unpack[ChangeOptions]) -> ChangeReportBody:
        """Transfer leadership to the member ``to``; None selects the best candidate."""
        return self._send_call(cluster.transfer_leadership(to, options))

    def drain(self, member: str, **options: Unpack[ChangeOptions]) -> ChangeReportBody:
        """Make a member report that it is not ready, so that load balancers stop using it.

        A drained member still votes, and still serves the lock requests that reach it.
        """
        return self._send_call(cluster.drain(member, options, draining=True))

    def undrain(self, member: str, **options: Unpack[ChangeOptions]) -> ChangeReportBody:
        """Undo :meth:`drain`, so that load balancers send requests to the member again."""
        return self._send_call(cluster.drain(member, options, draining=False))

    def finalise(
        self,
        *,
        dry_run: bool = False,
        timeout: float | timedelta | None = None,
    ) -> ChangeReportBody:
        """Finalise an upgrade by raising the cluster version. This is irreversible.

        If the upgrade was already finalised, the ``steps`` of the response are empty. The options
        are as in :class:`ChangeOptions`.

        Raises:
            ChangeRefused: A member is down, or runs an older release.

        """
        return self._send_call(cluster.finalise_upgrade({"dry_run": dry_run, "timeout": timeout}))

    def end_hold_off(
        self, owner: str, reason: str, *, idempotency_key: str | None = None
    ) -> HoldOffReportBody:
        """End the hold-off (the pause in granting locks after a restore) early.

        This is risky: the restored cluster may not know of locks that were granted after its
        snapshot was taken. It can then grant one of those locks again while its first holder is
        still working. ``owner`` is your own name, which the cluster records together with the
        ``reason``.
        """
        return self._send_call(cluster.end_hold_off(owner, reason, idempotency_key))


class Snapshots(_Namespace):
    """Operations on the snapshots that are stored in the database."""

    def list(self, limit: int | None = None) -> SnapshotListBody:
        """Return the latest snapshots, newest first; ``limit`` defaults to 100."""
        return self._send_call(cluster.list_snapshots(limit))

    def take(self, endpoint: str | None = None) -> SnapshotBody:
        """Store a snapshot of a node's state now."""
        return self._send_call(cluster.take_snapshot(), endpoint)


class Tokens(_Namespace):
    """Operations on access tokens, which authenticate callers."""

    def whoami(self) -> CallerBody:
        """Return the caller's identity and permissions."""
        return self._send_call(access.whoami())

    def list(self) -> TokenListBody:
        """Return the tokens that the caller may manage."""
        page = self._send_call(access.list_tokens(access.TOKEN_PAGE_SIZE))
        tokens = list(page.tokens)
        while page.cursor is not UNSET:
            page = self._send_call(access.list_tokens(access.TOKEN_PAGE_SIZE, page.cursor))
            tokens += page.tokens
        return replace(page, tokens=tuple(tokens))

    def show(self, name: str) -> TokenBody:
        """Return the permissions of a token, and when it was last used."""
        return self._send_call(access.show_token(name))

    def create(
        self, name: str, grants: Sequence[Grant], *, ttl: float | timedelta | None = None
    ) -> TokenBody:
        """Create an access token; the response's ``token`` is the secret, which is shown only once.

        Args:
            name: The token's name, which is also the identity of callers that use it.
            grants: The token's permissions. You can only give permissions that you have yourself.
                See :class:`Grant`.
            ttl: How many seconds the token is valid, or None if it never expires.

        """
        return self._send_call(access.create_token(name, grants, ttl))

    def rotate(self, name: str, *, overlap: float | timedelta | None = None) -> TokenBody:
        """Give an access token a new secret.

        The old secret stays valid for ``overlap`` seconds, by default 3600.
        """
        return self._send_call(access.rotate_token(name, overlap))

    def revoke(self, name: str) -> None:
        """Revoke a token; every node rejects it immediately."""
        self._send_call(access.revoke_token(name))
