"""The Python client: locks, sessions, elections and everything else that the API serves.

``Client`` blocks, ``AsyncClient`` is for asyncio; they are two faces of one logic.
``AsyncClient`` needs aiohttp (the extra ``async``); it and its types are loaded on first use.

What can be imported from here is public, with every type that a client returns. The modules below
this package are not.
"""

import importlib
from typing import TYPE_CHECKING

from gorilla import keep_old_names
from gorilla.client._sync.areas import Cluster, Policies, Sessions, Snapshots, Tokens
from gorilla.client._sync.calls import Events
from gorilla.client._sync.client import Client
from gorilla.client._sync.factory import HeldSession, Session as Session
from gorilla.client._sync.locks import HeldGroup, HeldLock, Lock as Lock
from gorilla.client.calls.options import AcquireOptions, ChangeOptions, Grant, HistoryQuery, Rules
from gorilla.client.core.lock import AsyncLockOptions, LockOptions
from gorilla.client.errors import (
    AlreadyHeld,
    ChangeRefused,
    ClosedError,
    Conflict,
    CoolingDown,
    Deadlock,
    Forbidden,
    ForkedError,
    GorillaError,
    IdempotencyConflict,
    InvalidRequest,
    LockHeld,
    LockLost,
    LockNotFound,
    LossReason,
    MemberNotFound,
    ModeConflict,
    NotFound,
    NotOwner,
    OutcomeUnknown,
    PolicyRefused,
    QuotaExceeded,
    RateLimited,
    Refusal,
    RequestRefused,
    ServerError,
    SessionLost,
    SessionNotFound,
    TimeoutTooShort,
    Unauthenticated,
    Unavailable,
    UnexpectedAnswer,
    WaitReplaced,
    WaitTimeout,
)
from gorilla.client.fencing import Admission, FencingGuard, OlderHolderActing, StaleFencingToken
from gorilla.client.settings import ClientSettings
from gorilla.wire.access import CallerBody, ConfiguredRuleBody, GrantBody, TokenBody, TokenListBody
from gorilla.wire.bodies import (
    HeldLockBody,
    HolderBody,
    LockBody,
    LockStateBody,
    ReleaseRequestBody,
    WaiterBody,
)
from gorilla.wire.cluster import (
    CertificateHealthBody,
    CheckBody,
    ClusterBody,
    HealthBody,
    HistoryHealthBody,
    LeaderBody,
    MemberBody,
    ReadyBody,
    SnapshotBody,
    SnapshotHealthBody,
    SnapshotListBody,
)
from gorilla.wire.events import (
    AcquiredEventBody,
    EventBody,
    ExpiredEventBody,
    ExtendedEventBody,
    ForcedEventBody,
    GapEventBody,
    GapLiftedEventBody,
    HeldBody,
    LeftEventBody,
    MemberEventBody,
    PositionEventBody,
    QueuedEventBody,
    ReleasedEventBody,
    ReleaseRequestedEventBody,
    StreamBody,
)
from gorilla.wire.exposure import AccessHealthBody
from gorilla.wire.findings import FindingBody, FindingsBody
from gorilla.wire.history import (
    CompleteUpToBody,
    EntryBody,
    HistoryBody,
    HistoryGapBody,
    HoldEntryBody,
    WaitEntryBody,
)
from gorilla.wire.incidents import IncidentBody, IncidentsBody
from gorilla.wire.lock_requests import AskedHoldersBody, GroupBody
from gorilla.wire.lock_views import (
    ExplainedHolderBody,
    ExplanationBody,
    FencingBody,
    ForcedBody,
    LinkBody,
    ReleasedHoldBody,
)
from gorilla.wire.membership import ChangeReportBody, RosterMemberBody
from gorilla.wire.overviews import OverviewBody, PrefixCountBody, SearchBody
from gorilla.wire.policies import PolicyBody, PolicyListBody
from gorilla.wire.problem_body import BrokenRuleBody, ConflictBody, PlaceBody, ProblemBody
from gorilla.wire.problems import FieldError, ProblemCode
from gorilla.wire.sessions import (
    ListedSessionBody,
    SessionBody,
    SessionListBody,
    SessionStateBody,
    SessionWaitBody,
)

if TYPE_CHECKING:
    from gorilla.client._async.areas import (
        AsyncCluster,
        AsyncPolicies,
        AsyncSessions,
        AsyncSnapshots,
        AsyncTokens,
    )
    from gorilla.client._async.calls import AsyncEvents
    from gorilla.client._async.client import AsyncClient
    from gorilla.client._async.factory import AsyncHeldSession, AsyncSession
    from gorilla.client._async.locks import AsyncHeldGroup, AsyncHeldLock, AsyncLock

# `Lock` and `Session` are public too, but `import *` must not replace those of threading or
# SQLAlchemy in a program.
__all__ = [
    "AccessHealthBody",
    "AcquireOptions",
    "AcquiredEventBody",
    "Admission",
    "AlreadyHeld",
    "AskedHoldersBody",
    "AsyncClient",
    "AsyncCluster",
    "AsyncEvents",
    "AsyncHeldGroup",
    "AsyncHeldLock",
    "AsyncHeldSession",
    "AsyncLock",
    "AsyncLockOptions",
    "AsyncPolicies",
    "AsyncSession",
    "AsyncSessions",
    "AsyncSnapshots",
    "AsyncTokens",
    "BrokenRuleBody",
    "CallerBody",
    "CertificateHealthBody",
    "ChangeOptions",
    "ChangeRefused",
    "ChangeReportBody",
    "CheckBody",
    "Client",
    "ClientSettings",
    "ClosedError",
    "Cluster",
    "ClusterBody",
    "CompleteUpToBody",
    "ConfiguredRuleBody",
    "Conflict",
    "ConflictBody",
    "CoolingDown",
    "Deadlock",
    "EntryBody",
    "EventBody",
    "Events",
    "ExpiredEventBody",
    "ExplainedHolderBody",
    "ExplanationBody",
    "ExtendedEventBody",
    "FencingBody",
    "FencingGuard",
    "FieldError",
    "FindingBody",
    "FindingsBody",
    "Forbidden",
    "ForcedBody",
    "ForcedEventBody",
    "ForkedError",
    "GapEventBody",
    "GapLiftedEventBody",
    "GorillaError",
    "Grant",
    "GrantBody",
    "GroupBody",
    "HealthBody",
    "HeldBody",
    "HeldGroup",
    "HeldLock",
    "HeldLockBody",
    "HeldSession",
    "HistoryBody",
    "HistoryGapBody",
    "HistoryHealthBody",
    "HistoryQuery",
    "HoldEntryBody",
    "HolderBody",
    "IdempotencyConflict",
    "IncidentBody",
    "IncidentsBody",
    "InvalidRequest",
    "LeaderBody",
    "LeftEventBody",
    "LinkBody",
    "ListedSessionBody",
    "LockBody",
    "LockHeld",
    "LockLost",
    "LockNotFound",
    "LockOptions",
    "LockStateBody",
    "LossReason",
    "MemberBody",
    "MemberEventBody",
    "MemberNotFound",
    "ModeConflict",
    "NotFound",
    "NotOwner",
    "OlderHolderActing",
    "OutcomeUnknown",
    "OverviewBody",
    "PlaceBody",
    "Policies",
    "PolicyBody",
    "PolicyListBody",
    "PolicyRefused",
    "PositionEventBody",
    "PrefixCountBody",
    "ProblemBody",
    "ProblemCode",
    "QueuedEventBody",
    "QuotaExceeded",
    "RateLimited",
    "ReadyBody",
    "Refusal",
    "ReleaseRequestBody",
    "ReleaseRequestedEventBody",
    "ReleasedEventBody",
    "ReleasedHoldBody",
    "RequestRefused",
    "RosterMemberBody",
    "Rules",
    "SearchBody",
    "ServerError",
    "SessionBody",
    "SessionListBody",
    "SessionLost",
    "SessionNotFound",
    "SessionStateBody",
    "SessionWaitBody",
    "Sessions",
    "SnapshotBody",
    "SnapshotHealthBody",
    "SnapshotListBody",
    "Snapshots",
    "StaleFencingToken",
    "StreamBody",
    "TimeoutTooShort",
    "TokenBody",
    "TokenListBody",
    "Tokens",
    "Unauthenticated",
    "Unavailable",
    "UnexpectedAnswer",
    "WaitEntryBody",
    "WaitReplaced",
    "WaitTimeout",
    "WaiterBody",
]

_ASYNC_MODULES = {
    "AsyncClient": "client",
    "AsyncCluster": "areas",
    "AsyncEvents": "calls",
    "AsyncHeldGroup": "locks",
    "AsyncHeldLock": "locks",
    "AsyncHeldSession": "factory",
    "AsyncLock": "locks",
    "AsyncPolicies": "areas",
    "AsyncSession": "factory",
    "AsyncSessions": "areas",
    "AsyncSnapshots": "areas",
    "AsyncTokens": "areas",
}


def __getattr__(name: str) -> object:
    """Load ``AsyncClient`` or one of its types, whose packages not every program has."""
    if name not in _ASYNC_MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    try:
        module = importlib.import_module(f"{__name__}._async.{_ASYNC_MODULES[name]}")
    except ModuleNotFoundError as error:
        if error.name not in {"aiohttp", "yarl"}:
            raise
        from gorilla.extras import install_command  # noqa: PLC0415  not a name of this package

        raise ModuleNotFoundError(
            f"AsyncClient needs {error.name}: {install_command('async')}",
            name=error.name,
        ) from error
    return getattr(module, name)


keep_old_names(__name__)
