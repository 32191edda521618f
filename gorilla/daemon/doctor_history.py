"""Examines a member's history for ``gorillad doctor``: its database and how far behind it is.

It reads one row of the database and asks the node if it is running. It changes and starts nothing.
"""

import asyncio
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Final

import msgspec

from gorilla.config import ClusterConfig, MemberConfig
from gorilla.consensus.examination import Finding, Grade
from gorilla.consensus.identity import IDENTITY_FILE, IdentityError, load
from gorilla.consensus.ports import Readable
from gorilla.daemon.database import embedded_directory
from gorilla.daemon.local_client import LocalClient
from gorilla.service.event_log import EVENTS_KEPT_MAX
from gorilla.service.history.queries import NOT_CONFIGURED, SWITCHED_OFF
from gorilla.service.history.records import HistoryState
from gorilla.service.snapshots.keeper import ArchiveError, SchemaOutdatedError

PLACE: Final = "history"

LOOK_S_MAX: Final = 15.0
"""Time that the database may take: about as much as a node allows itself (seconds)."""

NODE_S_MAX: Final = 7.0
"""Time that the node may take: slightly more than it allows itself for an answer (seconds)."""

BEHIND_MAX: Final = EVENTS_KEPT_MAX // 8
"""More missing events than this are trouble: events that a node has forgotten leave a gap."""

_REACH: Final = (
    "Check that the database runs and can be reached from this machine, with the URL, user and "
    "password of database.url (GORILLA_DATABASE_URL). Locks keep working, and the history catches "
    "up by itself if the failure does not last too long (docs/operations/history.md)"
)
_MIGRATE: Final = "Run gorillad migrate from the release that the nodes run"
_CATCH_UP: Final = (
    "Check the logs of the nodes, gorilla_history_failing and the load of the database. If the "
    f"history falls more than {EVENTS_KEPT_MAX} events behind, it gets a gap "
    "(docs/operations/history.md)"
)


class _CompleteUpTo(msgspec.Struct, frozen=True):
    behind: int


class _HistoryAnswer(msgspec.Struct, frozen=True):
    """The fields that are read from ``GET /api/v1/history``."""

    gaps: list[msgspec.Raw]
    completeUpTo: _CompleteUpTo | None = None  # noqa: N815 - as it is spelled in the answer


def examine_history(
    config: ClusterConfig, member: MemberConfig, directory: Readable
) -> list[Finding]:
    """Return the findings about the history of a member's cluster.

    Args:
        config: Names the database.
        member: The node to ask, if it is running.
        directory: The node's data directory, which contains the cluster's id.

    """
    return list(_examine(config, member, directory))


def _examine(config: ClusterConfig, member: MemberConfig, directory: Readable) -> Iterator[Finding]:
    if not config.history.enabled:
        yield Finding(Grade.NOTE, PLACE, SWITCHED_OFF)
        return
    url, why_none = _url(config)
    if url is None:
        yield Finding(Grade.NOTE, PLACE, why_none)
        return
    try:
        cluster_id = _cluster_id(directory)
        state = asyncio.run(_state(url, cluster_id))
    except SchemaOutdatedError as error:
        yield Finding(Grade.TROUBLE, PLACE, str(error), _MIGRATE)
    except (ArchiveError, TimeoutError) as error:
        text = str(error) or f"the database did not answer within {LOOK_S_MAX:.0f} s"
        yield Finding(Grade.TROUBLE, PLACE, text, _REACH)
    else:
        asked = LocalClient(config, member).look(
            "/api/v1/history?limit=1", _HistoryAnswer, NODE_S_MAX
        )
        yield from _judged(cluster_id, state, asyncio.run(asked))


def _url(config: ClusterConfig) -> tuple[str | None, str]:
    """Return the database's URL, or None and the reason why there is none to examine."""
    if config.database.url:
        return config.database.url.reveal(), ""
    directory = embedded_directory(config)
    if not (directory / "data").exists():
        return None, NOT_CONFIGURED
    from gorilla.storage.embedded import running_url  # noqa: PLC0415 - psycopg

    return running_url(directory), "the embedded PostgreSQL is not running: gorillad up starts it"


def _cluster_id(directory: Readable) -> str:
    """Return the cluster's id; empty if there is none yet, or if the identity is damaged."""
    try:
        return (load(directory).cluster_id or "") if IDENTITY_FILE in directory.names() else ""
    except (IdentityError, OSError):
        return ""  # the examination of the directory reports what is wrong with the file


async def _state(url: str, cluster_id: str) -> HistoryState | None:
    from gorilla.storage.history import PostgresHistory  # noqa: PLC0415 - SQLAlchemy

    history = PostgresHistory(url)
    try:
        async with asyncio.timeout(LOOK_S_MAX):
            return await history.state(cluster_id)
    finally:
        await history.close()


def _judged(
    cluster_id: str, state: HistoryState | None, told: _HistoryAnswer | None
) -> Iterator[Finding]:
    if state is None:
        which = f"cluster {cluster_id}" if cluster_id else "this node: it belongs to no cluster yet"
        yield Finding(
            Grade.NOTE, PLACE, f"the database can be reached, but has no history of {which}"
        )
        return
    at = datetime.fromtimestamp(state.at_ms / 1_000, UTC)
    text = (
        f"the database can be reached; event {state.number} of {at:%Y-%m-%d %H:%M:%S} UTC is the "
        "last one in it"
    )
    behind = told.completeUpTo.behind if told is not None and told.completeUpTo else None
    if behind is None:
        unsaid = "only a running node can say how many events are missing"
        yield Finding(Grade.NOTE, PLACE, f"{text}; {unsaid}")
    else:
        much = behind > BEHIND_MAX
        grade = Grade.TROUBLE if much else Grade.OK
        yield Finding(grade, PLACE, f"{text}; events behind: {behind}", _CATCH_UP if much else "")
    if state.unsettled_ms is not None:
        yield Finding(Grade.NOTE, PLACE, "current holds are being checked after a gap")
    if told is not None and told.gaps:
        yield Finding(Grade.NOTE, PLACE, f"number of gaps with missing events: {len(told.gaps)}")
