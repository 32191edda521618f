"""The report of a restore drill, as text or JSON."""

import textwrap
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from typing import Final, Literal

import msgspec

from gorilla.service.snapshots.archive import format_cluster_name
from gorilla.text.quantities import format_duration
from gorilla.text.unicode import escape_invisible, escape_invisible_in_json

LINE_WIDTH: Final = 98
TEXT_LOCKS_MAX: Final = 10
"""Maximum number of missing locks in the text report; JSON has up to ``JSON_LOCKS_MAX``."""

JSON_LOCKS_MAX: Final = 1_000


class SnapshotSummary(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    id: int
    cluster_id: str
    cluster_name: str | None = None
    """The cluster's name, or None if the database has no record of it."""
    node: str
    taken_at: datetime
    age_seconds: float
    locks: int
    size_bytes: int


class RestoreSummary(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """What the drill restored and compared, and how long a real restore would take."""

    nodes: int
    compared_locks: int
    compared_sessions: int
    compared_policies: int
    compared_access_tokens: int
    read_seconds: float
    prepare_seconds: float
    start_seconds: float
    total_seconds: float
    hold_seconds: float
    """How long the restored cluster would grant no new locks."""


class MissingLock(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """A lock that is held, but not in the snapshot."""

    resource: str
    owner: str
    granted_at: datetime
    fencing_token: int


class MissingLocksSummary(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    """The locks that a restore would lose, as far as they are known."""

    known_from: Literal["history", "cluster"] | None
    """The source of this information, or None if neither the history nor the cluster was available,
    so that only the snapshot's age is known."""
    until: datetime | None = None
    """The time up to which this information is current."""
    held_locks: int | None = None
    """Number of locks granted since the snapshot and still held, or None if unknown."""
    is_complete: bool = False
    """Whether ``held_locks`` is exact, rather than a lower bound."""
    grants: int | None = None
    """Number of all grants since the snapshot, or None if the cluster did not respond."""
    locks: Sequence[MissingLock] = ()


class DrillReport(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    ok: Literal[True] = True
    snapshot: SnapshotSummary
    restore: RestoreSummary
    missing: MissingLocksSummary


class FailedDrillReport(msgspec.Struct, frozen=True, kw_only=True, rename="camel"):
    ok: Literal[False] = False
    exit_code: int
    reason: str
    """The name of the exit code, in lower case."""
    detail: str


def format_json(report: DrillReport | FailedDrillReport) -> str:
    return (
        escape_invisible_in_json(
            msgspec.json.format(msgspec.json.encode(report), indent=2).decode()
        )
        + "\n"
    )


def format_text(report: DrillReport) -> str:
    """Format the report as paragraphs for a terminal."""
    return (
        "\n\n".join(
            textwrap.fill(block, LINE_WIDTH) if isinstance(block, str) else "\n".join(block)
            for block in _report_paragraphs(report)
        )
        + "\n"
    )


def _report_paragraphs(report: DrillReport) -> Iterator[str | list[str]]:
    snapshot, restore, missing = report.snapshot, report.restore, report.missing
    yield (
        f"Snapshot {snapshot.id} can be restored. It belongs to cluster "
        f"{format_cluster_name(snapshot.cluster_id, snapshot.cluster_name)}. "
        f"It was taken at {_format_time(snapshot.taken_at)}, "
        f"{format_duration(snapshot.age_seconds)} ago. "
        f"{_format_count(restore.nodes, 'scratch node')} started from it, "
        f"and {_describe_compared_items(restore)} came back unchanged."
    )
    yield (
        f"A real restore would take about {format_duration(restore.total_seconds)} on this "
        f"machine: {format_duration(restore.read_seconds)} to read the snapshot, "
        f"{format_duration(restore.prepare_seconds)} to prepare the first node, "
        f"{format_duration(restore.start_seconds)} to start the nodes. Then the restored locks can "
        "be extended and released. New locks would be granted after another "
        f"{format_duration(restore.hold_seconds)}, or earlier with --hold."
    )
    yield _describe_missing_locks(snapshot, missing)
    if missing.locks:
        shown = missing.locks[:TEXT_LOCKS_MAX]
        lines = [
            f"  {escape_invisible(one.resource)}  {escape_invisible(one.owner)} "
            f" {_format_time(one.granted_at)}"
            for one in shown
        ]
        more = (missing.held_locks or 0) - len(shown)
        yield lines + ([f"  and {more} more"] if more > 0 else [])
    yield (
        "Sessions, policies and access tokens would be as they were then, except for tokens that "
        "the audit trail shows as revoked or rotated since. Runs that the history shows as done "
        "since would be carried over. Snapshots do not include waiting requests: their clients "
        "must retry."
    )


def _describe_compared_items(restore: RestoreSummary) -> str:
    """Describe what was compared: the locks, and any sessions, policies and access tokens."""
    rest = (
        (restore.compared_sessions, "session", "sessions"),
        (restore.compared_policies, "policy", "policies"),
        (restore.compared_access_tokens, "access token", "access tokens"),
    )
    *first, last = [
        _format_count(restore.compared_locks, "lock"),
        *(f"{count:,} {one if count == 1 else many}" for count, one, many in rest if count),
    ]
    return f"{', '.join(first)} and {last}" if first else last


def _describe_missing_locks(snapshot: SnapshotSummary, missing: MissingLocksSummary) -> str:
    if missing.known_from is None:
        return (
            f"What happened in the last {format_duration(snapshot.age_seconds)} would be missing. "
            "Neither the history nor the cluster was available to say what that includes."
        )
    until = "" if missing.until is None else f" (as of {_format_time(missing.until)})"
    if missing.held_locks is None:
        return (
            f"The cluster has granted {_format_count(missing.grants or 0, 'lock')} since{until}; "
            "a restore would lose those still held."
        )
    if missing.held_locks == 0 and missing.is_complete:
        return f"No lock would be missing{until}."
    least = "" if missing.is_complete else "at least "
    return (
        f"A restore would lose {least}{_format_count(missing.held_locks, 'lock')} granted since "
        f"and still held{until}{':' if missing.locks else '.'}"
    )


def _format_time(at: datetime) -> str:
    return f"{at.astimezone(UTC):%Y-%m-%d %H:%M:%S} UTC"


def _format_count(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'' if count == 1 else 's'}"
