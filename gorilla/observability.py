"""The log lines and the metrics of a node."""

import logging
import sys
from collections.abc import Callable
from contextvars import ContextVar
from datetime import UTC, datetime
from typing import Any, Final, Literal, TextIO

import msgspec
from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram, ProcessCollector
from typing_extensions import override

from gorilla.text import visible, visible_json, visible_lines

_log = logging.getLogger(__name__)

LEVELS: Final = {
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warning": logging.WARNING,
    "error": logging.ERROR,
}
_QUIET: Final = ("aiohttp", "asyncio", "alembic", "sqlalchemy")
"""Libraries that log from ``warning`` on, whatever our own level is."""

SYNC_SECONDS: Final = (0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.05, 0.1, 0.5, 1)


request_in_log: Final[ContextVar[str]] = ContextVar("request_in_log", default="")
"""Id of the request that causes the log lines of this context. Calls that log nothing leave it."""


class NodeLog:
    """What the log lines of a node say of it, and from which level on they are written.

    Attributes:
        node: Name of the node.
        term: The present term; 0 while it is unknown.

    """

    def __init__(self, node: str, level: str) -> None:
        """Take the name of the node, and the level of its settings: a key of ``LEVELS``."""
        self.node = node
        self.term = 0
        self._level = level
        self._is_full = False

    def switch(self) -> None:
        """Log everything from now on, or again from the level of the settings on."""
        self._is_full = not self._is_full
        if self._is_full:
            set_level("debug")
            _log.info("log.level is debug until the next SIGUSR1")
        else:
            _log.info("log.level is %s again", self._level)
            set_level(self._level)


def set_level(level: str) -> None:
    """Write log lines from ``level`` on: a key of ``LEVELS``."""
    logging.getLogger().setLevel(LEVELS[level])
    for name in _QUIET:
        logging.getLogger(name).setLevel(max(LEVELS[level], logging.WARNING))


def set_up_logging(
    level: str, style: Literal["text", "json"], node: str, stream: TextIO | None = None
) -> NodeLog:
    """Send every log line to ``stream`` (standard error), replacing earlier handlers.

    Args:
        level: A key of ``LEVELS``.
        style: ``text`` for people, ``json`` (one object a line) for machines.
        node: Name of the node, part of every line.
        stream: The destination; standard error by default.

    """
    handler = logging.StreamHandler(stream or sys.stderr)
    log = NodeLog(node, level)
    handler.setFormatter(_JsonLines(log) if style == "json" else _TextLines(log))
    logging.getLogger().handlers[:] = [handler]
    set_level(level)
    return log


def is_json() -> bool:
    """Return whether the log lines of this process are JSON."""
    return any(isinstance(one.formatter, _JsonLines) for one in logging.getLogger().handlers)


class _Lines(logging.Formatter):
    """Base of the formatters: the fields of a log line, with the node, its term and the request."""

    def __init__(self, log: NodeLog) -> None:
        super().__init__()
        self._log = log

    def _fields(self, record: logging.LogRecord) -> dict[str, Any]:
        at = datetime.fromtimestamp(record.created, UTC)
        fields = {
            "at": f"{at:%Y-%m-%dT%H:%M:%S}.{at.microsecond // 1000:03d}Z",
            "level": record.levelname.lower(),
            "node": self._log.node,
            "term": self._log.term,
            "logger": record.name,
            "message": record.getMessage(),
        }
        request_id = getattr(record, "request_id", "") or request_in_log.get()
        if request_id:
            fields["requestId"] = request_id
        fields |= getattr(record, "fields", {})
        if record.exc_info:
            fields["exception"] = self.formatException(record.exc_info)
        return fields


class _JsonLines(_Lines):
    @override
    def format(self, record: logging.LogRecord) -> str:
        return visible_json(msgspec.json.encode(self._fields(record)).decode())


class _TextLines(_Lines):
    @override
    def format(self, record: logging.LogRecord) -> str:
        fields = self._fields(record)
        # One event is one line, so a client can't forge a log line with a line break.
        message = visible(fields["message"])
        request = f" [{fields['requestId']}]" if "requestId" in fields else ""
        known = not fields["term"] or f"term {fields['term']}" in message
        term = "" if known else f" (term {fields['term']})"
        line = f"{fields['at']} {fields['level']:<7} {self._log.node} {message}{request}{term}"
        return f"{line}\n{visible_lines(fields['exception'])}" if "exception" in fields else line


class Metrics:
    """The metrics of a node, in its own registry. Names are a contract and are never renamed.

    The API adds its two metrics of requests to the same registry (``gorilla.api.http.metrics``).
    """

    def __init__(self, node: str = "", version: str = "") -> None:
        """Create the metrics of one node. Several nodes in one process do not share any."""
        self.registry = CollectorRegistry()
        ProcessCollector(registry=self.registry)
        self._requests()
        self._tls()
        self._consensus()
        self._journal()
        self._clocks()
        self._locks()
        self._events()
        self._snapshots()
        self._history()
        self._access()
        self._background()
        self.node_info = self._gauge(
            "node_info",
            "Always 1; the labels are the name of the node and its version.",
            "node",
            "version",
        )
        self.node_info.labels(node, version).set(1)

    def _requests(self) -> None:
        self.connections = self._gauge("http_connections", "Open connections of clients.")
        self.proposals_pending = self._gauge(
            "proposals_pending", "Commands from this node that have no outcome yet."
        )

    def _tls(self) -> None:
        self.certificate_end = self._gauge(
            "tls_certificate_end_seconds",
            "End of this node's certificate, in seconds since 1970; NaN without TLS.",
        )
        self.certificate_end.set(float("nan"))
        self.certificate_refused = self._gauge(
            "tls_certificate_refused",
            "1 while the present certificate files can't be used (the alarm), else 0.",
        )
        self.plain_connections = self._counter(
            "http_plain_connections", "Connections without TLS, counted where there is TLS."
        )
        self.handshake_failures = self._counter(
            "tls_handshake_failures", "Handshakes with clients that failed."
        )

    def _consensus(self) -> None:
        self.term = self._gauge("raft_term", "Current term.")
        self.commit_index = self._gauge(
            "raft_commit_index", "Last committed entry that this node knows."
        )
        self.applied_index = self._gauge(
            "raft_applied_index", "Last entry that this node has applied."
        )
        self.is_leader = self._gauge("raft_is_leader", "1 on the leader, 0 on the other nodes.")
        self.has_leader = self._gauge(
            "raft_has_leader", "1 while this node knows a leader, otherwise 0."
        )
        self.peers_connected = self._gauge(
            "raft_peers_connected", "Other members that this node is connected to."
        )
        self.members = self._gauge(
            "raft_members", "Members of the cluster, this one included, as far as it knows."
        )
        self.elections = self._counter(
            "raft_elections", "Elections in which this node was a candidate."
        )

    def _journal(self) -> None:
        self.journal_syncs = self._counter(
            "journal_syncs", "How often the journal was synced to disk."
        )
        self.journal_sync_seconds = self._histogram(
            "journal_sync_seconds", "Duration of one fdatasync.", SYNC_SECONDS
        )
        self.journal_bytes = self._gauge("journal_bytes", "Size of the journal on disk.")
        self.disk_losses = self._gauge(
            "disk_losses",
            "How often the disk lost data that it had confirmed. If this is not 0, check the disk.",
        )
        self.data_free_bytes = self._gauge(
            "data_free_bytes",
            "Free space on the file system of the data directory; NaN while it is unknown.",
        )
        self.data_free_bytes.set(float("nan"))

    def _clocks(self) -> None:
        self.wall_clock = self._gauge(
            "clock_wall_seconds", "This machine's time of day, in seconds since 1970."
        )
        self.steady_clock = self._gauge(
            "clock_steady_seconds",
            "The clock by which leases end. In a second, it must advance by a second, to within a "
            "thousandth.",
        )

    def show_clocks(self, wall_s: Callable[[], float], steady_s: Callable[[], float]) -> None:
        """Show these clocks as they are whenever the metrics are read."""
        self.wall_clock.set_function(wall_s)
        self.steady_clock.set_function(steady_s)

    def observe_sync(self, seconds: float) -> None:
        """Count one sync of the journal."""
        self.journal_syncs.inc()
        self.journal_sync_seconds.observe(seconds)

    def _locks(self) -> None:
        self.locks_held = self._gauge(
            "locks_held", "Locks that are held, in this node's copy of the lock table."
        )
        self.waiters = self._gauge(
            "waiters", "Requests that wait for locks, in this node's copy of the lock table."
        )
        self.waiting_here = self._gauge(
            "waiting_here", "Requests that wait for locks on this node."
        )
        self.sessions = self._gauge("sessions", "Sessions in this node's copy of the lock table.")
        self.gaps = self._gauge(
            "running_gaps", "Running gaps between grants, in this node's copy of the lock table."
        )
        self.idempotency_keys = self._gauge(
            "idempotency_keys", "Idempotency keys in this node's copy of the lock table."
        )

    def _events(self) -> None:
        self.event_number = self._gauge(
            "event_number", "Number of the last event that this node has applied."
        )
        self.events_kept = self._gauge(
            "events_kept", "Events that this node keeps for clients that resume."
        )
        self.event_streams = self._gauge("event_streams", "Clients that watch events on this node.")
        self.event_streams_ended = self._counter(
            "event_streams_ended",
            "Event streams that ended, by reason: gone (the client left), slow or behind (the "
            "node cut it off), stopped (the node stopped).",
            "reason",
        )

    def _snapshots(self) -> None:
        self.snapshot_age_seconds = self._gauge(
            "snapshot_age_seconds",
            "Age of the newest snapshot in PostgreSQL; it grows while nothing changes. NaN while "
            "none is known.",
        )
        self.snapshot_age_seconds.set(float("nan"))
        self.snapshot_failing = self._gauge(
            "snapshot_failing", "1 while snapshots can't be stored (alarm), otherwise 0."
        )
        self.snapshots_stored = self._counter(
            "snapshots_stored", "Snapshots that this node stored."
        )
        self.snapshot_failures = self._counter(
            "snapshot_failures", "Failed attempts to store a snapshot."
        )

    def _history(self) -> None:
        self.history_behind = self._gauge(
            "history_behind",
            "Events that are not in the history yet, as far as this node knows; NaN while it does "
            "not know.",
        )
        self.history_behind.set(float("nan"))
        self.history_failing = self._gauge(
            "history_failing", "1 while this node can't write the history (alarm), otherwise 0."
        )
        self.history_events_written = self._counter(
            "history_events_written", "Events that this node wrote to the history."
        )
        self.history_failures = self._counter(
            "history_failures", "Failed attempts to write the history."
        )
        self.history_gaps = self._counter(
            "history_gaps", "Gaps that this node had to leave in the history."
        )

    def _access(self) -> None:
        self.access_exposed = self._gauge(
            "access_exposed",
            "1 while other machines can reach the API and nobody is asked who they are (the "
            "alarm), else 0.",
        )
        self.access_tokens_expiring = self._gauge(
            "access_tokens_expiring",
            "Access tokens in their last 7 days and in the last quarter of their lifetime.",
        )
        self.access_refusals = self._counter(
            "access_refusals",
            "Requests without the right to what they asked for: refused, or served all the same "
            "(warned).",
            "operation",
            "kind",
        )
        self.access_acts = self._counter(
            "access_acts",
            "Uses of the rights break and operate: done, or failed.",
            "operation",
            "outcome",
        )
        self.audit_records_lost = self._counter(
            "audit_records_lost",
            "Records of the audit trail that were dropped: the database was down for too long, or "
            "there is none.",
        )

    def _background(self) -> None:
        self.background_errors = self._counter(
            "background_errors",
            "Unexpected errors outside of requests, by the work that failed; recurring work is "
            "tried again.",
            "work",
        )
        self.background_failing = self._gauge(
            "background_failing",
            "Kinds of recurring work that failed in the last ten minutes (the alarm).",
        )

    def _counter(self, name: str, meaning: str, *labels: str) -> Counter:
        return Counter(name, meaning, labels, namespace="gorilla", registry=self.registry)

    def _gauge(self, name: str, meaning: str, *labels: str) -> Gauge:
        return Gauge(name, meaning, labels, namespace="gorilla", registry=self.registry)

    def _histogram(
        self, name: str, meaning: str, buckets: tuple[float, ...], *labels: str
    ) -> Histogram:
        return Histogram(
            name, meaning, labels, namespace="gorilla", registry=self.registry, buckets=buckets
        )
