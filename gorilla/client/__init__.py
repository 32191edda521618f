"""The Python client: locks, sessions, elections and everything else that the API serves.

``Client`` blocks and ``AsyncClient`` is for asyncio; both run the same logic. ``AsyncClient`` needs
aiohttp (the extra ``async``). Every name is imported on first use, so that programs start quickly.

Every name that can be imported from here is public, including every type that a client returns. The
modules below this package are internal.
"""

import importlib
import sys

from gorilla import WINDOWS_UNSUPPORTED_MESSAGE, keep_old_names

if sys.platform == "win32":
    raise ImportError(WINDOWS_UNSUPPORTED_MESSAGE, name=__name__)

# Type checkers and editors read __init__.pyi, which `make generate` writes from this table.
_NAMES_BY_MODULE = {
    "client._async.areas": (
        "AsyncCheckpoints AsyncCluster AsyncPolicies AsyncRuns AsyncSessions AsyncSnapshots "
        "AsyncJobs AsyncTokens"
    ),
    "client._async.calls": "AsyncEvents",
    "client._async.client": "AsyncClient",
    "client._async.factory": "AsyncHeldSession AsyncSession",
    "client._async.locks": "AsyncHeldGroup AsyncHeldLock AsyncLock",
    "client._sync.areas": "Checkpoints Cluster Jobs Policies Runs Sessions Snapshots Tokens",
    "client._sync.calls": "Events",
    "client._sync.client": "Client",
    "client._sync.factory": "HeldSession Session",
    "client._sync.locks": "HeldGroup HeldLock Lock",
    "client.calls.options": "AcquireOptions ChangeOptions Grant HistoryQuery ReleaseOptions Rules",
    "client.core.lock": "AsyncLockOptions LockOptions",
    "client.errors": (
        "AlreadyDone AlreadyHeld AttemptsExhausted ChangeRefused ClosedError Conflict CoolingDown "
        "Deadlock JobPaused Overdue "
        "Forbidden ForkedError GorillaError IdempotencyConflict InvalidRequest LockHeld LockLost "
        "LockNotFound LossReason MemberNotFound ModeConflict NotFound NotOwner OutcomeUnknown "
        "PolicyRefused QuotaExceeded RateLimited Refusal RequestRefused ServerError SessionLost "
        "SessionNotFound Silence TimeoutTooShort Unauthenticated Unavailable UnexpectedAnswer "
        "WaitReplaced WaitTimeout"
    ),
    "client.fencing": "Admission FencingGuard OlderHolderActing StaleFencingToken",
    "client.periods": "label_of",
    "client.settings": "ClientSettings",
    "text.extras": "install_command",
    "wire.access": "CallerBody ConfiguredRuleBody GrantBody TokenBody TokenListBody",
    "wire.bodies": (
        "CheckpointBody ConcernBody HeldLockBody HolderBody LimitInForceBody LockBody "
        "LockStateBody QueueBody ReleaseRequestBody RunBody WaiterBody"
    ),
    "wire.cluster": (
        "AccessHealthBody CertificateHealthBody ChainLinkBody CheckBody ClusterBody HandoverBody "
        "HealthBody HistoryHealthBody LeaderBody MemberBody PaceBody ReadyBody SnapshotBody "
        "SnapshotHealthBody SnapshotListBody"
    ),
    "wire.events": (
        "AcquiredEventBody CheckpointDeletedEventBody CheckpointSavedEventBody EventBody "
        "ExpiredEventBody ExtendedEventBody ForcedEventBody GapEventBody GapLiftedEventBody "
        "HeldBody LabelForgottenEventBody LeftEventBody MemberEventBody PositionEventBody "
        "QueuedEventBody ReleaseRequestedEventBody ReleasedEventBody StreamBody"
    ),
    "wire.findings": "FindingBody FindingsBody",
    "wire.history": (
        "CompleteUpToBody EntryBody HistoryBody HistoryGapBody HoldEntryBody WaitEntryBody"
    ),
    "wire.hold_off": "HoldOffBody HoldOffReportBody",
    "wire.incidents": "IncidentBody IncidentsBody",
    "wire.job_pauses": "PauseBody",
    "wire.job_requests": "DepartureBody",
    "wire.jobs": (
        "JobBody JobCountsBody JobFindingBody JobListBody JobRunBody JobSummaryBody ScheduleBody "
        "ScheduleMachineBody EndedScheduleBody"
    ),
    "wire.lock_requests": "AskedHoldersBody GroupBody",
    "wire.lock_views": (
        "ExplainedHolderBody ExplanationBody FencingBody ForcedBody LinkBody LockDelayBody "
        "ReleasedHoldBody"
    ),
    "wire.membership": "ChangeReportBody RosterMemberBody",
    "wire.overviews": (
        "FreeLocksBody OverviewBody PrefixCountBody PrefixListBody PrefixUseBody SearchBody"
    ),
    "wire.policies": "PolicyBody PolicyListBody",
    "wire.problem_body": "BrokenRuleBody ConflictBody PlaceBody ProblemBody",
    "wire.problems": "FieldError ProblemCode",
    "wire.results": "RunsBody",
    "wire.sessions": (
        "ListedSessionBody SessionBody SessionListBody SessionStateBody SessionWaitBody"
    ),
}
_MODULE_BY_NAME = {
    name: module for module, names in _NAMES_BY_MODULE.items() for name in names.split()
}

# `Lock` and `Session` are public too, but `import *` must not shadow `threading.Lock` or
# SQLAlchemy's `Session` in the importing program.
__all__ = sorted(_MODULE_BY_NAME.keys() - {"Lock", "Session"})  # noqa: PLE0605  a list of strings


def __dir__() -> list[str]:
    """List all exports, including those not imported yet, except those that need an extra."""
    return sorted(
        {*globals(), *(name for name in _MODULE_BY_NAME if "._async" not in _MODULE_BY_NAME[name])}
    )


def __getattr__(name: str) -> object:
    """Import an exported name on first use."""
    if name not in _MODULE_BY_NAME:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    try:
        module = importlib.import_module(f"gorilla.{_MODULE_BY_NAME[name]}")
    except ModuleNotFoundError as error:
        if error.name not in {"aiohttp", "yarl"}:
            raise
        from gorilla.text.extras import install_command  # noqa: PLC0415  not a name of this package

        raise ModuleNotFoundError(
            f"AsyncClient needs {error.name}: {install_command('async')}",
            name=error.name,
        ) from error
    found = globals()[name] = getattr(module, name)
    return found


keep_old_names(__name__)
