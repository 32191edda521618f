"""The metrics of a node: each is declared once, and read at scrape time.

Their names are a contract and never change. The API adds its two request metrics to the same
registry. ``make docs`` writes the reference page from :data:`METRICS`.
"""

import asyncio
import logging
import math
import os
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Mapping
from functools import partial
from itertools import accumulate
from typing import Any, Final, NamedTuple, TypeAlias

import msgspec
from prometheus_client import CollectorRegistry, Metric, ProcessCollector
from prometheus_client.registry import Collector
from typing_extensions import override

from gorilla.api.http.capacity import count_files_needed
from gorilla.api.http.streams import StreamEndReason
from gorilla.api.http.tls import TlsCounts
from gorilla.api.key_shares import find_fullest_shares, name_identity
from gorilla.daemon.node.services import NodeServices
from gorilla.domain.table import LockTable
from gorilla.service.background import TASK_NAME_KEY
from gorilla.service.cluster import CertificateHealth
from gorilla.service.history.writer import HistoryHealth
from gorilla.service.hold_off import describe_hold_off
from gorilla.service.jobs.states import JobState, JobStatus
from gorilla.service.ports import Clock, Consensus, ConsensusView, LeaderSlowness, Role
from gorilla.service.snapshots.writer import SnapshotHealth
from gorilla.wire.access import is_expiring

log = logging.getLogger("gorilla.daemon.background_errors")

TASK_FAILURE_WINDOW_S: Final = 600.0
"""How long a background task counts as failing after an error."""

TASK_ERROR_LOG_INTERVAL_S: Final = 60.0
"""Minimum interval between two log lines about the same failing task."""

OTHER_TASK_LABEL: Final = "other"
"""The label for errors outside recurring tasks, such as in a connection's callbacks. A client may
cause these, so they raise no alarm."""

SYNC_BUCKETS_S: Final = (0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.05, 0.1, 0.5, 1.0)


# -- counters that no other component maintains


class BackgroundErrorHandler:
    """The event loop's exception handler: logs and counts errors that reach no caller."""

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self.counts: Final = Counter({OTHER_TASK_LABEL: 0})
        self._monotonic = monotonic
        self._failed_s: dict[str, float] = {}
        self._logged_s: dict[str, float] = {}

    def __call__(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        work = context.get(TASK_NAME_KEY, OTHER_TASK_LABEL)
        self.counts[work] += 1
        if work == OTHER_TASK_LABEL:
            loop.default_exception_handler(context)
            return
        self._failed_s[work] = now_s = self._monotonic()
        if now_s - self._logged_s.get(work, float("-inf")) >= TASK_ERROR_LOG_INTERVAL_S:
            self._logged_s[work] = now_s
            error = context["exception"]
            log.error("background work failed and is tried again: %s", work, exc_info=error)

    def count_failing_tasks(self) -> int:
        now_s = self._monotonic()
        return sum(now_s - failed_s < TASK_FAILURE_WINDOW_S for failed_s in self._failed_s.values())


class Histogram:
    """A histogram of durations for the write path; unlike Prometheus's, it takes no lock."""

    def __init__(self, bounds_s: tuple[float, ...]) -> None:
        self.bounds_s: Final = bounds_s
        self.counts: Final = [0] * (len(bounds_s) + 1)
        self.sum_s = 0.0

    def observe(self, seconds: float) -> None:
        self.counts[bisect_left(self.bounds_s, seconds)] += 1
        self.sum_s += seconds


class RaftMetrics:
    """Counts a node's candidacies in elections, and the durations of its journal syncs."""

    def __init__(self) -> None:
        self.elections = 0
        self.syncs: Final = Histogram(SYNC_BUCKETS_S)


# -- the declarations


class MetricSources(msgspec.Struct, frozen=True, kw_only=True):
    """The parts of a node that its metrics are read from."""

    name: str
    version: str
    clock: Clock
    consensus: Consensus
    services: NodeServices
    raft: RaftMetrics
    errors: BackgroundErrorHandler
    connections: Callable[[], int]
    journal_bytes: Callable[[], int]
    free_bytes: Callable[[], int]
    denied_paths: Callable[[], int]
    named_jobs_max: int = 0
    named_identities_max: int = 0

    @property
    def view(self) -> ConsensusView:
        return self.consensus.view()

    @property
    def table(self) -> LockTable:
        return self.services.replica.table

    @property
    def snapshots(self) -> SnapshotHealth:
        return self.services.snapshot_writer.health()

    @property
    def history(self) -> HistoryHealth:
        return self.services.history_writer.health()

    @property
    def certificate(self) -> CertificateHealth | None:
        certificate = self.services.certificate
        return None if certificate is None else certificate.health()

    @property
    def tls_counts(self) -> TlsCounts:
        return TlsCounts() if self.services.tls is None else self.services.tls.counts


MetricValue: TypeAlias = float | Mapping[tuple[str, ...], float | None] | Histogram | None
"""A metric's value: a number, a number per label combination, a histogram, or None for NaN."""


class MetricDeclaration(NamedTuple):
    kind: str
    name: str
    """The metric's name, without the prefix ``gorilla_`` and the suffix ``_total``."""
    help: str
    read: Callable[[MetricSources], MetricValue]
    labels: tuple[str, ...] = ()


def _ask_disk(measure: Callable[[], int]) -> int | None:
    try:
        return measure()
    except OSError:
        return None  # a failing disk stops the node at the journal, not here


def _count_expiring_tokens(node: MetricSources) -> int:
    now_ms = node.clock.wall_ms()
    return sum(
        is_expiring((token.ends_wall_ms - now_ms) / 1e3, token.ttl_ms / 1e3)
        for token in node.table.access
    )


def _label_by_outcome(
    counts: Counter[tuple[str, bool]], true_label: str, false_label: str
) -> MetricValue:
    return {
        (operation, true_label if flag else false_label): count
        for (operation, flag), count in counts.items()
    }


def _count_jobs(node: MetricSources, is_counted: Callable[[JobStatus], bool]) -> int | None:
    statuses = node.services.overviews.jobs.statuses()
    return None if statuses is None else sum(map(is_counted, statuses.values()))


def _jobs_by_state(node: MetricSources) -> MetricValue:
    statuses = node.services.overviews.jobs.statuses()
    counts = Counter(status.state for status in (statuses or {}).values())
    return {(state.value,): None if statuses is None else counts[state] for state in JobState}


def _named_jobs(node: MetricSources) -> list[JobStatus]:
    return node.services.overviews.jobs.choose_named_jobs(node.named_jobs_max)


_JOB_PROBLEMS: Final[dict[str, tuple[str, Callable[[JobStatus], bool]]]] = {
    "missed": (
        "Jobs in the state missed: a due time and its grace period have passed without a run",
        lambda job: job.state is JobState.MISSED,
    ),
    "failed": (
        "Jobs that have had a failed run and no success since. This includes jobs that are now "
        "running again, or are in the state missed",
        lambda job: job.is_failing,
    ),
    "overrun": (
        "Jobs whose run is still in progress at the next due time, or whose latest successful run "
        "took longer than the time between two due times",
        lambda job: job.is_overrun,
    ),
    "off_schedule": (
        "Jobs that are repeatedly started far from their due times",
        lambda job: bool(job.off_schedule),
    ),
    "future_run": (
        "Jobs that ran for a due time that had not come yet, because a clock is or was wrong",
        lambda job: bool(job.future_run),
    ),
}
"""For each problem of a job: the help of the metric that counts such jobs, and its condition."""


def _fullest_key_shares(node: MetricSources) -> MetricValue:
    _, shares = find_fullest_shares(node.table, node.named_identities_max or 1)
    # /metrics needs no token, and even a digest would confirm a guessed name.
    return {
        (name_identity(node.table, digest) if node.named_identities_max else "",): fraction
        for digest, fraction in shares
    } or {("",): 0}


METRICS: Final = (
    MetricDeclaration(
        "gauge", "http_connections", "Open connections of clients.", lambda node: node.connections()
    ),
    MetricDeclaration(
        "gauge",
        "http_max_connections",
        "How many waits and event streams this node takes: the setting http.max_connections, or "
        "less if the limit of open files lowers it.",
        lambda node: node.services.http_limits.waits_max,
    ),
    MetricDeclaration(
        "gauge",
        "http_files_needed",
        "The limit of open files that the setting http.max_connections needs, with all the room "
        "that the node keeps on top of it.",
        lambda node: count_files_needed(node.services.max_connections),
    ),
    MetricDeclaration(
        "gauge",
        "http_max_connections_configured",
        "The setting http.max_connections.",
        lambda node: node.services.max_connections,
    ),
    MetricDeclaration(
        "gauge",
        "proposals_pending",
        "Writes that this node has submitted for replication, and whose outcome it does not know "
        "yet.",
        lambda node: node.services.proposals.pending,
    ),
    MetricDeclaration(
        "gauge",
        "tls_certificate_end_seconds",
        "Expiry of this node's certificate, or of a CA above it if that is earlier, in seconds "
        "since 1970; NaN without TLS.",
        lambda node: node.certificate.ends_at.timestamp() if node.certificate else None,
    ),
    MetricDeclaration(
        "gauge",
        "tls_certificate_refused",
        "1 while the node can't use the certificate files that are now on disk, otherwise 0.",
        lambda node: bool(node.certificate and node.certificate.refused_since),
    ),
    MetricDeclaration(
        "counter",
        "tls_file_checks",
        "How often the node has checked its certificate files for changes. It checks every five "
        "seconds.",
        lambda node: node.tls_counts.file_checks,
    ),
    MetricDeclaration(
        "counter",
        "http_plain_connections",
        "Connections that clients opened without TLS. They are counted only on a node that has TLS "
        "enabled.",
        lambda node: node.tls_counts.plain,
    ),
    MetricDeclaration(
        "counter",
        "tls_handshake_failures",
        "TLS handshakes with clients that failed.",
        lambda node: node.tls_counts.failed,
    ),
    MetricDeclaration(
        "gauge",
        "hold_off_remaining_seconds",
        "After a restore, the time until the cluster grants locks again. 0 at all other times.",
        lambda node: found.remaining if (found := describe_hold_off(node.services.replica)) else 0,
    ),
    MetricDeclaration("gauge", "raft_term", "The current Raft term.", lambda node: node.view.term),
    MetricDeclaration(
        "gauge",
        "raft_commit_index",
        "Index of the last log entry that this node knows to be committed.",
        lambda node: node.view.commit_index,
    ),
    MetricDeclaration(
        "gauge",
        "raft_applied_index",
        "Index of the last log entry that this node has applied.",
        lambda node: node.view.applied_index,
    ),
    MetricDeclaration(
        "gauge",
        "raft_is_leader",
        "1 on the leader, 0 on the other nodes.",
        lambda node: node.view.role is Role.LEADER,
    ),
    MetricDeclaration(
        "gauge",
        "raft_has_leader",
        "1 while this node knows a leader, otherwise 0.",
        lambda node: node.view.leader is not None,
    ),
    MetricDeclaration(
        "gauge",
        "raft_peers_connected",
        "Other members that this node is connected to.",
        lambda node: sum(peer.connected for peer in node.view.progress),
    ),
    MetricDeclaration(
        "gauge",
        "raft_members",
        "Members of the cluster, including this node, according to this node.",
        lambda node: len(node.view.progress) + 1,
    ),
    MetricDeclaration(
        "counter",
        "raft_elections",
        "Elections in which this node was a candidate.",
        lambda node: node.raft.elections,
    ),
    MetricDeclaration(
        "gauge",
        "raft_lag_seconds",
        "How far this node's state is behind the leader's. 0 on the leader; NaN while it is "
        "unknown.",
        lambda node: node.view.pace.lag_s,
    ),
    MetricDeclaration(
        "gauge",
        "raft_is_lagging",
        "1 while this node lags far behind the majority, and so is not ready; otherwise 0.",
        lambda node: node.view.pace.is_lagging,
    ),
    MetricDeclaration(
        "counter",
        "raft_slow_leader_handovers",
        "How often this node gave up its leadership because it was far slower than the majority. "
        "The reason is slow_disk, or late_messages for a slow uplink or a starved processor.",
        lambda node: {
            (slowness.value,): node.view.pace.handover_counts.get(slowness, 0)
            for slowness in LeaderSlowness
        },
        ("reason",),
    ),
    MetricDeclaration(
        "gauge",
        "journal_recent_sync_seconds",
        "Mean duration of the latest syncs, over about ten seconds; NaN before the first.",
        lambda node: node.view.pace.sync_s,
    ),
    MetricDeclaration(
        "counter",
        "journal_syncs",
        "How often the journal was synced to disk.",
        lambda node: sum(node.raft.syncs.counts),
    ),
    MetricDeclaration(
        "histogram",
        "journal_sync_seconds",
        "Duration of one fdatasync.",
        lambda node: node.raft.syncs,
    ),
    MetricDeclaration(
        "gauge", "journal_bytes", "Size of the journal on disk.", lambda node: node.journal_bytes()
    ),
    MetricDeclaration(
        "gauge",
        "disk_losses",
        "How often the disk lost data that it had confirmed. If this is not 0, check the disk.",
        lambda node: node.view.disk_losses,
    ),
    MetricDeclaration(
        "gauge",
        "data_free_bytes",
        "Free space on the file system of the data directory; NaN while it is unknown.",
        lambda node: _ask_disk(node.free_bytes),
    ),
    MetricDeclaration(
        "gauge",
        "data_denied_paths",
        "Number of paths that the node's user lacks permission to read and write, among the data "
        "directory and the files in it. NaN while that is unknown. If this is not 0, the node may "
        "exit at its next snapshot.",
        lambda node: _ask_disk(node.denied_paths),
    ),
    MetricDeclaration(
        "gauge",
        "clock_wall_seconds",
        "This machine's time of day, in seconds since 1970.",
        lambda node: node.clock.wall_ms() / 1_000,
    ),
    MetricDeclaration(
        "gauge",
        "clock_steady_seconds",
        "Reading of the monotonic clock by which leases expire. Its rate must be within 0.1 % of "
        "real time.",
        lambda node: node.clock.monotonic(),
    ),
    MetricDeclaration(
        "gauge",
        "locks_held",
        "Locks that are held, in this node's copy of the lock table.",
        lambda node: node.table.lease_count,
    ),
    MetricDeclaration(
        "gauge",
        "waiters",
        "Requests that wait for locks, in this node's copy of the lock table.",
        lambda node: len(node.table.waiters),
    ),
    MetricDeclaration(
        "gauge",
        "lock_concerns",
        "Locks that need attention, by kind. silent: others wait, and the holder has not extended "
        "the lock for a long time. overdue: others wait, and the lock has been held far longer "
        "than usual. failed: the last run for a label failed or lost its lock. All are 0 while "
        "this node has no leader.",
        lambda node: {
            (kind.value,): count
            for kind, count in node.services.overviews.concerns.counts().items()
        },
        labels=("kind",),
    ),
    MetricDeclaration(
        "gauge",
        "waiting_here",
        "Requests that were sent to this node and are waiting for a lock.",
        lambda node: len(node.services.locks.waits),
    ),
    MetricDeclaration(
        "gauge",
        "sessions",
        "Sessions in this node's copy of the lock table.",
        lambda node: node.table.session_count,
    ),
    MetricDeclaration(
        "gauge",
        "running_gaps",
        "Locks that are within the minimum gap between grants (a policy's minGap), in this node's "
        "copy of the lock table.",
        lambda node: node.table.gap_count,
    ),
    MetricDeclaration(
        "gauge",
        "lock_delays",
        "Locks that are not granted yet because their last hold was lost (a policy's lockDelay), "
        "in this node's copy of the lock table.",
        lambda node: node.table.lock_delay_count,
    ),
    MetricDeclaration(
        "gauge",
        "idempotency_keys",
        "Idempotency keys in this node's copy of the lock table.",
        lambda node: node.table.idempotency_key_count,
    ),
    MetricDeclaration(
        "gauge",
        "idempotency_table_usage",
        "How full the table of idempotency keys is, from 0 to 1. The table limits both the number "
        "of keys and their bytes; this is the higher of the two fractions.",
        lambda node: node.table.idempotency_key_shares()[b""],
    ),
    MetricDeclaration(
        "gauge",
        "idempotency_share_usage",
        "How much of its share of the table of idempotency keys an identity has used, from 0 to 1. "
        "By default, only the highest value is reported, without the identity's name. The setting "
        "http.metrics_named_identities reports that many of the highest values, with names.",
        _fullest_key_shares,
        labels=("identity",),
    ),
    MetricDeclaration(
        "gauge",
        "checkpoints",
        "Checkpoints in this node's copy of the lock table.",
        lambda node: len(node.table.results.checkpoints.items),
    ),
    MetricDeclaration(
        "gauge",
        "checkpoint_bytes",
        "Size of the values of all checkpoints.",
        lambda node: node.table.results.checkpoint_bytes,
    ),
    MetricDeclaration(
        "gauge",
        "labelled_locks",
        "Locks for which the cluster remembers run-once labels (onceFor).",
        lambda node: len(node.table.results.runs.items),
    ),
    MetricDeclaration(
        "gauge",
        "failed_runs",
        "Locks whose last run for a run-once label failed, or lost the lock.",
        lambda node: node.table.results.failed.count(""),
    ),
    MetricDeclaration(
        "gauge",
        "jobs",
        "Jobs by state: missed, failed, running, pending, ok or unscheduled. A missed or failed "
        "job keeps that state while a new run is in progress. NaN while this node has no leader or "
        "has not caught up.",
        _jobs_by_state,
        labels=("state",),
    ),
    *(
        MetricDeclaration(
            "gauge",
            f"jobs_{problem}",
            f"{meaning}. NaN while this node has no leader or has not caught up.",
            partial(_count_jobs, is_counted=has_problem),
        )
        for problem, (meaning, has_problem) in _JOB_PROBLEMS.items()
    ),
    MetricDeclaration(
        "gauge",
        "jobs_paused",
        "Jobs that are paused. NaN while this node has no leader or has not caught up.",
        partial(_count_jobs, is_counted=lambda job: job.pause is not None),
    ),
    MetricDeclaration(
        "gauge",
        "jobs_lost_standby",
        "Jobs that are no longer started by one of the machines that usually start them, or that "
        "only some machines have moved to another schedule. NaN while this node has no leader or "
        "has not caught up.",
        partial(_count_jobs, is_counted=lambda job: bool(job.lost_standby)),
    ),
    MetricDeclaration(
        "gauge",
        "job_state",
        "Always 1; the labels give a job's name and state. The setting http.metrics_named_jobs "
        "says how many jobs are reported, by default none. Each identity's jobs in the worst state "
        "are chosen first.",
        lambda node: {
            (job.runs.lock, job.state.value, str(job.is_overrun).lower()): 1
            for job in _named_jobs(node)
        },
        labels=("resource", "state", "overrun"),
    ),
    MetricDeclaration(
        "gauge",
        "job_problem",
        f"1 for each problem that a job currently has: {', '.join(_JOB_PROBLEMS)}. Reported for "
        "the same jobs as gorilla_job_state.",
        lambda node: {
            (job.runs.lock, problem): 1
            for job in _named_jobs(node)
            for problem, (_, has_problem) in _JOB_PROBLEMS.items()
            if has_problem(job)
        },
        labels=("resource", "problem"),
    ),
    MetricDeclaration(
        "gauge",
        "job_last_success_seconds",
        "When the job's last successful run ended, in seconds since 1970, or 0 if the cluster "
        "remembers no success. Reported for the same jobs as gorilla_job_state.",
        lambda node: {
            (job.runs.lock,): job.last_success.wall_ms / 1_000 if job.last_success else 0
            for job in _named_jobs(node)
        },
        labels=("resource",),
    ),
    MetricDeclaration(
        "gauge",
        "event_number",
        "Number of the last event that this node has applied.",
        lambda node: node.services.events.last_number,
    ),
    MetricDeclaration(
        "gauge",
        "events_kept",
        "Events that this node retains, so that a client can resume an interrupted event stream.",
        lambda node: node.services.events.last_number + 1 - node.services.events.first_number,
    ),
    MetricDeclaration(
        "gauge",
        "event_streams",
        "Clients that watch events on this node.",
        lambda node: node.services.feed.watcher_count,
    ),
    MetricDeclaration(
        "counter",
        "event_streams_ended",
        "Event streams that ended, by reason. gone: the client closed the stream. slow: the client "
        "left too much data unread for too long. behind: the node no longer had the events that "
        "the client needed next. stopped: the node stopped serving the stream.",
        lambda node: {
            (why.value,): node.services.feed.counts.ended[why] for why in StreamEndReason
        },
        labels=("reason",),
    ),
    MetricDeclaration(
        "gauge",
        "snapshot_age_seconds",
        "Age of the newest snapshot in PostgreSQL, or NaN while this node knows of none. The age "
        "also grows in an idle cluster, because a snapshot is stored only after a change.",
        lambda node: node.snapshots.age_s,
    ),
    MetricDeclaration(
        "gauge",
        "snapshot_failing",
        "1 while snapshots can't be stored, otherwise 0.",
        lambda node: node.snapshots.failing_since is not None,
    ),
    MetricDeclaration(
        "counter",
        "snapshots_stored",
        "Snapshots that this node stored.",
        lambda node: node.snapshots.stored_total,
    ),
    MetricDeclaration(
        "counter",
        "snapshot_failures",
        "How often storing a snapshot failed.",
        lambda node: node.snapshots.failed_total,
    ),
    MetricDeclaration(
        "gauge",
        "history_behind",
        "Events that have not been written to the history yet, as far as this node knows. NaN "
        "while the node does not know that number.",
        lambda node: node.history.behind,
    ),
    MetricDeclaration(
        "gauge",
        "history_failing",
        "1 while this node can't write the history, otherwise 0.",
        lambda node: node.history.failing_since is not None,
    ),
    MetricDeclaration(
        "counter",
        "history_events_written",
        "Events that this node wrote to the history.",
        lambda node: node.history.written_total,
    ),
    MetricDeclaration(
        "counter",
        "history_failures",
        "How often writing to the history failed.",
        lambda node: node.history.failed_total,
    ),
    MetricDeclaration(
        "counter",
        "history_gaps",
        "Gaps (periods with missing events) that this node had to leave in the history.",
        lambda node: node.history.gaps_total,
    ),
    MetricDeclaration(
        "gauge",
        "access_exposed",
        "1 while other machines can reach the API and callers are not authenticated, otherwise 0.",
        lambda node: node.services.access.is_public_without_auth,
    ),
    MetricDeclaration(
        "gauge",
        "access_tokens_expiring",
        "Access tokens that expire soon: they have at most 7 days left, and also at most a quarter "
        "of their lifetime.",
        _count_expiring_tokens,
    ),
    MetricDeclaration(
        "counter",
        "access_refusals",
        "Requests without the required permission, by kind: refused, or warned (served anyway, "
        "because access.mode is warn).",
        lambda node: _label_by_outcome(node.services.access.refusals.total, "refused", "warned"),
        labels=("operation", "kind"),
    ),
    MetricDeclaration(
        "counter",
        "access_acts",
        "Audited actions, which are those that need the break or operate permission, by outcome: "
        "done or failed.",
        lambda node: _label_by_outcome(node.services.audit.trail.acts, "done", "failed"),
        labels=("operation", "outcome"),
    ),
    MetricDeclaration(
        "counter",
        "audit_records_lost",
        "Records of the audit trail that were dropped, because the database was down for too long "
        "or no database is configured.",
        lambda node: node.services.audit.trail.lost,
    ),
    MetricDeclaration(
        "counter",
        "background_errors",
        "Unexpected errors outside of requests. The label work is the background task that failed. "
        "A recurring task is retried after an error.",
        lambda node: {(work,): count for work, count in node.errors.counts.items()},
        labels=("work",),
    ),
    MetricDeclaration(
        "gauge",
        "background_failing",
        "Number of recurring background tasks that had an error in the last ten minutes.",
        lambda node: node.errors.count_failing_tasks(),
    ),
    MetricDeclaration(
        "gauge",
        "node_info",
        "Always 1; the labels are the name of the node and its version.",
        lambda node: {(node.name, node.version): 1},
        labels=("node", "version"),
    ),
)


# -- collection


def register_metrics(registry: CollectorRegistry, node: MetricSources) -> None:
    """Add the metrics of ``node`` and of its process to ``registry``."""
    ProcessCollector(registry=registry)
    # prometheus_client honours this variable only for its own metric classes.
    is_off = os.environ.get("PROMETHEUS_DISABLE_CREATED_SERIES", "").lower() in {"true", "1", "t"}
    created_s = None if is_off else node.clock.wall_ms() / 1_000
    for declared in METRICS:
        # One collector per metric, so that a filtered scrape computes only the requested metrics.
        registry.register(_Collector(declared, node, created_s))


class _Collector(Collector):
    def __init__(
        self, declared: MetricDeclaration, node: MetricSources, created_s: float | None
    ) -> None:
        self._declared = declared
        self._node = node
        self._created_s = None if declared.kind == "gauge" else created_s

    def describe(self) -> list[Metric]:
        return [Metric(f"gorilla_{self._declared.name}", self._declared.help, self._declared.kind)]

    @override
    def collect(self) -> list[Metric]:
        (metric,) = self.describe()
        value = self._declared.read(self._node)
        series = value.items() if isinstance(value, Mapping) else [((), value)]
        for label_values, sample in series:
            labels = dict(zip(self._declared.labels, label_values, strict=True))
            if isinstance(sample, Histogram):
                bounds = (*map(str, sample.bounds_s), "+Inf")
                for bound, count in zip(bounds, accumulate(sample.counts), strict=True):
                    metric.add_sample(f"{metric.name}_bucket", labels | {"le": bound}, count)
                metric.add_sample(f"{metric.name}_count", labels, sum(sample.counts))
                metric.add_sample(f"{metric.name}_sum", labels, sample.sum_s)
            else:
                name = f"{metric.name}_total" if metric.type == "counter" else metric.name
                metric.add_sample(name, labels, math.nan if sample is None else float(sample))
            if self._created_s is not None:
                metric.add_sample(f"{metric.name}_created", labels, self._created_s)
        return [metric]
