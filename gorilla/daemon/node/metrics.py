"""Copies the state of a node's parts into its metrics once a second."""

import asyncio
import logging
import math
from collections import Counter
from collections.abc import Callable
from typing import Any, Final

import msgspec

from gorilla.api.http.streams import Ended
from gorilla.api.http.tls import TlsCounts
from gorilla.consensus.journal import Journal
from gorilla.daemon.node.services import Services
from gorilla.observability import Metrics
from gorilla.service.background import WORK, Recurring
from gorilla.service.history.writer import HistoryHealth
from gorilla.service.ports import Consensus, Role
from gorilla.service.time import SystemClock
from gorilla.wire.access import is_expiring

PERIOD_S = 1.0


class Gauges:
    """The metrics that are copied every second, rather than counted at each request."""

    def __init__(
        self,
        metrics: Metrics,
        consensus: Consensus,
        services: Services,
        connections: Callable[[], int],
        free_bytes: Callable[[], int],
    ) -> None:
        """Read from these parts."""
        self._metrics = metrics
        self._consensus = consensus
        self._services = services
        self._connections = connections
        self._free_bytes = free_bytes
        self._journal: Journal | None = None
        self._stored = 0
        self._failed = 0
        self._written = HistoryHealth(configured=False)
        self._tls = TlsCounts()
        self._streams_ended: dict[Ended, int] = dict.fromkeys(Ended, 0)
        self._refused: Counter[tuple[str, bool]] = Counter()
        self._acts: Counter[tuple[str, bool]] = Counter()
        self._audit_lost = 0
        self._copying = Recurring(asyncio.get_running_loop(), "metrics", self._copy, PERIOD_S)
        # There may be thousands of tokens: they are counted only when somebody asks.
        metrics.access_tokens_expiring.set_function(self._expiring_tokens)

    def watch_journal(self, journal: Journal) -> None:
        """Also report the size of the journal."""
        self._journal = journal

    def start(self) -> None:
        """Copy now, and again every second."""
        self._copying.start_now()

    def stop(self) -> None:
        """Stop copying."""
        self._copying.stop()

    def count_candidacy(self, role: Role, _term: int) -> None:
        """Count an election in which this node is a candidate."""
        if role is Role.CANDIDATE:
            self._metrics.elections.inc()

    def _copy(self) -> None:
        metrics, view = self._metrics, self._consensus.view()
        metrics.term.set(view.term)
        metrics.commit_index.set(view.commit_index)
        metrics.applied_index.set(view.applied_index)
        metrics.is_leader.set(view.role is Role.LEADER)
        metrics.has_leader.set(view.leader is not None)
        metrics.disk_losses.set(view.disk_losses)
        metrics.members.set(len(view.progress) + 1)
        metrics.peers_connected.set(sum(one.connected for one in view.progress))
        metrics.proposals_pending.set(self._services.proposals.pending)
        table = self._services.replica.table
        metrics.locks_held.set(table.held)
        metrics.waiters.set(len(table.waiters))
        metrics.waiting_here.set(len(self._services.locks.waits))
        metrics.sessions.set(table.session_count)
        metrics.gaps.set(table.gap_count)
        metrics.idempotency_keys.set(table.key_count)
        metrics.connections.set(self._connections())
        if self._journal is not None:
            metrics.journal_bytes.set(self._journal.bytes_on_disk)
        self._copy_free_bytes()
        self._copy_certificate()
        self._copy_events()
        self._copy_snapshots()
        self._copy_history()
        self._copy_access()

    def _copy_free_bytes(self) -> None:
        try:
            free = float(self._free_bytes())
        except OSError:
            free = math.nan  # a failing disk stops the node at the journal, not here
        self._metrics.data_free_bytes.set(free)

    def _copy_certificate(self) -> None:
        certificate, metrics, before = self._services.certificate, self._metrics, self._tls
        if certificate is None:
            return
        health = certificate.health()
        metrics.certificate_end.set(health.ends_at.timestamp())
        metrics.certificate_refused.set(health.refused_since is not None)
        self._tls = now = msgspec.structs.replace(certificate.tls.counts)
        metrics.plain_connections.inc(now.plain - before.plain)
        metrics.handshake_failures.inc(now.failed - before.failed)

    def _copy_events(self) -> None:
        events, feed = self._services.events, self._services.feed
        self._metrics.event_number.set(events.last_number)
        self._metrics.events_kept.set(events.last_number + 1 - events.first_number)
        self._metrics.event_streams.set(feed.watching)
        for why, before in self._streams_ended.items():
            ended = self._streams_ended[why] = feed.counts.ended[why]
            self._metrics.event_streams_ended.labels(why.value).inc(ended - before)

    def _copy_snapshots(self) -> None:
        health, metrics = self._services.keeper.health(), self._metrics
        if health.age_s is not None:
            metrics.snapshot_age_seconds.set(health.age_s)
        metrics.snapshot_failing.set(health.failing_since is not None)
        metrics.snapshots_stored.inc(health.stored_total - self._stored)
        metrics.snapshot_failures.inc(health.failed_total - self._failed)
        self._stored, self._failed = health.stored_total, health.failed_total

    def _copy_access(self) -> None:
        metrics, trail = self._metrics, self._services.history.audit.trail
        metrics.access_exposed.set(self._services.access.is_exposed)
        refused, acts = self._services.access.refusals.total.copy(), trail.acts.copy()
        for (operation, is_enforced), count in (refused - self._refused).items():
            kind = "refused" if is_enforced else "warned"
            metrics.access_refusals.labels(operation, kind).inc(count)
        for (operation, is_done), count in (acts - self._acts).items():
            metrics.access_acts.labels(operation, "done" if is_done else "failed").inc(count)
        metrics.audit_records_lost.inc(trail.lost - self._audit_lost)
        self._refused, self._acts, self._audit_lost = refused, acts, trail.lost

    def _expiring_tokens(self) -> int:
        now_ms = SystemClock().wall_ms()
        return sum(
            is_expiring((token.ends_wall_ms - now_ms) / 1e3, token.ttl_ms / 1e3)
            for token in self._services.replica.table.access
        )

    def _copy_history(self) -> None:
        health, metrics, before = (
            self._services.history.writer.health(),
            self._metrics,
            self._written,
        )
        metrics.history_behind.set(math.nan if health.behind is None else health.behind)
        metrics.history_failing.set(health.failing_since is not None)
        metrics.history_events_written.inc(health.written_total - before.written_total)
        metrics.history_failures.inc(health.failed_total - before.failed_total)
        metrics.history_gaps.inc(health.gaps_total - before.gaps_total)
        self._written = health


log = logging.getLogger(__name__)

FAILING_S: Final = 600.0
"""Time after an error for which its work counts as failing (seconds)."""

LOG_EVERY_S: Final = 60.0
"""Work that keeps failing is logged once in this time (seconds)."""

OTHER: Final = "other"
"""Stands for what does not recur, such as the callbacks of one connection. A client may cause
these, so they raise no alarm."""


class BackgroundErrors:
    """The exception handler of a node's event loop."""

    def __init__(self, metrics: Metrics, monotonic: Callable[[], float]) -> None:
        """Count in ``metrics``."""
        self._metrics = metrics
        self._monotonic = monotonic
        self._failed_s: dict[str, float] = {}
        self._logged_s: dict[str, float] = {}
        metrics.background_errors.labels(OTHER)
        # Asked for when it is read: the task that copies the other gauges may be the failing one.
        metrics.background_failing.set_function(self._count_failing)

    def __call__(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        """Log and count an error."""
        work = context.get(WORK, OTHER)
        self._metrics.background_errors.labels(work).inc()
        if work == OTHER:
            loop.default_exception_handler(context)
            return
        self._failed_s[work] = now_s = self._monotonic()
        if now_s - self._logged_s.get(work, float("-inf")) >= LOG_EVERY_S:
            self._logged_s[work] = now_s
            error = context["exception"]
            log.error("background work failed and is tried again: %s", work, exc_info=error)

    def _count_failing(self) -> int:
        now_s = self._monotonic()
        return sum(now_s - failed_s < FAILING_S for failed_s in self._failed_s.values())
