"""Routes for data that outlives a hold: checkpoints, and records of run-once work."""

from functools import partial
from itertools import chain, islice
from typing import Annotated, Final

import msgspec
from msgspec import UNSET

from gorilla.api.calls import ApiCall
from gorilla.api.declaration import (
    READ_NAMED_LOCK_PERMISSION,
    READ_PROBLEMS,
    READ_SOME_LOCKS_PERMISSION,
    WRITE_PROBLEMS,
    ArgumentReader,
    PermissionScope,
    RequiredPermission,
    RouteGroup,
    route,
)
from gorilla.api.dependencies import ApiDependencies
from gorilla.api.parameters import (
    CONSISTENCY_PARAMETER,
    PREFIX_PARAMETER,
    flag_parameter,
    name_parameter,
    page_size_parameter,
    text_parameter,
)
from gorilla.api.presentation import checkpoint_body, run_body
from gorilla.api.problems import token_refusal_problem
from gorilla.api.run_outcomes import FAILURE_HEADER_PARAMETER, OUTCOME_PARAMETERS, parse_outcome
from gorilla.domain.access import Right
from gorilla.domain.commands import DeleteCheckpoint, ForgetRuns, SaveCheckpoint, WorkOutcome
from gorilla.domain.outcomes import CheckpointStored, Done, HoldMismatch, NotFound
from gorilla.domain.state.leases import SortedNames
from gorilla.domain.state.results import Checkpoint, RunHistory
from gorilla.domain.state.working_state import UsageKind
from gorilla.service.access.rights import intersect_prefixes
from gorilla.service.locks.names import stored_name
from gorilla.service.replication.submission import IdempotencyKey
from gorilla.wire.bodies import CheckpointBody
from gorilla.wire.lock_requests import validate_label
from gorilla.wire.names import unicode_spellings
from gorilla.wire.problems import ProblemCode as Code, ProblemError
from gorilla.wire.results import CheckpointListBody, RunsBody, RunsListBody, SaveCheckpointBody
from gorilla.wire.times import LAST_WALL_MS, format_timestamp

_CHECKPOINTS_PATH: Final = "/api/v1/checkpoints"
_RUNS_PATH: Final = "/api/v1/runs"

_BREAK_LOCK_PERMISSION: Final = RequiredPermission(Right.BREAK, PermissionScope.LOCK)

_CURSOR_PARAMETER: Final = name_parameter("cursor", "The cursor of the previous page, unchanged.")
AUDIT_PARAMETERS: Final = (
    text_parameter("by", "Who makes the request, for the record."),
    text_parameter("reason", "The reason, for the record."),
)
_LABEL_PARAMETER: Final = msgspec.structs.replace(
    text_parameter("label", "The label to forget; default: all labels of the lock."),
    rule=validate_label,
)

_JSON_NULL: Final = b"null"


class ResultRoutes(RouteGroup):
    tag = "locks"

    def __init__(self, deps: ApiDependencies) -> None:
        self._commands = deps.commands
        self._reads = deps.reads
        self._locks = deps.locks
        self._replica = deps.commands.replica

    @route(
        "PUT",
        "/api/v1/locks/{resource}/{token}/checkpoint",
        "saveCheckpoint",
        # Unlike an extension, a save is not needed to keep a hold alive, so it is rate-limited.
        RequiredPermission(Right.LOCK, PermissionScope.LOCK, in_grace=True),
        query=OUTCOME_PARAMETERS,
        headers=(FAILURE_HEADER_PARAMETER,),
        body=SaveCheckpointBody,
        example={"checkpoint": {"lastId": 4711}, "sequence": 1},
        in_batch=True,
        problems=(
            Code.LOCK_NOT_FOUND,
            Code.MODE_CONFLICT,
            Code.CHECKPOINT_OUTDATED,
            Code.QUOTA_EXCEEDED,
            Code.UPGRADE_UNFINISHED,
            *WRITE_PROBLEMS,
        ),
    )
    async def save_checkpoint(
        self,
        call: ApiCall,
        resource: str,
        token: str,
        work_outcome: Annotated[WorkOutcome | None, ArgumentReader(parse_outcome)],
        checkpoint: bytes,
        sequence: int = 0,
        release: bool = False,
        key: IdempotencyKey | None = None,
    ) -> CheckpointBody:
        """Save a checkpoint.

        Stores a small value with a lock that you hold exclusively. Every later grant of the lock
        includes it, until it is replaced or deleted. The token stays valid. With release, the lock
        is released in the same step, and the query reports the outcome of the work. If the save is
        refused, the lock is not released.

        Returns:
            The checkpoint is saved.
        """
        if work_outcome is not None and not release:
            call.errors.add("release", "must be true if the query says how the work ended")
            call.errors.raise_if_any()
        value = b"" if checkpoint == _JSON_NULL else checkpoint
        lock = self._resolve_stored_lock_name(resource)

        def count_new_checkpoints() -> int:
            return int(bool(value) and lock not in self._replica.table.results.checkpoints.items)

        command = SaveCheckpoint(resource, token, value, sequence, release, work_outcome)
        saving = self._locks.save_checkpoint(command, key)
        is_repeat = partial(self._locks.is_repeated_request, key)
        outcome = call.unwrap_replayed(
            await call.caller.run_within_quota(
                UsageKind.CHECKPOINTS, count_new_checkpoints, saving, is_repeat
            )
        )
        if isinstance(outcome, HoldMismatch):
            detail = (
                f"Others may hold {lock!r} at the same time, so this hold can't save a checkpoint: "
                "acquire the lock with mode exclusive and limit 1."
            )
            raise ProblemError(
                Code.MODE_CONFLICT, detail, extra=token_refusal_problem(outcome, "").extra
            )
        if not isinstance(outcome, CheckpointStored):
            raise token_refusal_problem(outcome, token)
        return checkpoint_body(
            Checkpoint(lock, checkpoint, outcome.holder, outcome.fencing_token, outcome.wall_ms)
        )

    @route(
        "GET",
        _CHECKPOINTS_PATH,
        "listCheckpoints",
        READ_SOME_LOCKS_PERMISSION,
        query=(
            PREFIX_PARAMETER,
            page_size_parameter("checkpoints"),
            _CURSOR_PARAMETER,
            CONSISTENCY_PARAMETER,
        ),
        problems=READ_PROBLEMS,
    )
    async def list_checkpoints(
        self, call: ApiCall, prefix: str, limit: int, cursor: str | None, stale: bool
    ) -> CheckpointListBody:
        """List checkpoints.

        Checkpoints in the order of their locks, whether those are held or not.

        Returns:
            A page of checkpoints.
        """
        await self._await_read_barrier(call, stale=stale)
        checkpoints = self._replica.table.results.checkpoints
        locks, cursor = _page_visible_names(call, checkpoints.names, prefix, limit, cursor)
        bodies = tuple(checkpoint_body(checkpoints.items[lock]) for lock in locks)
        return CheckpointListBody(checkpoints=bodies, cursor=cursor)

    @route(
        "GET",
        f"{_CHECKPOINTS_PATH}/{{resource}}",
        "showCheckpoint",
        READ_NAMED_LOCK_PERMISSION,
        query=(CONSISTENCY_PARAMETER,),
        problems=(Code.CHECKPOINT_NOT_FOUND, *READ_PROBLEMS),
    )
    async def show_checkpoint(self, call: ApiCall, resource: str, stale: bool) -> CheckpointBody:
        """Get the checkpoint of a lock.

        Shows the latest saved value, who saved it, and when.

        Returns:
            The checkpoint.
        """
        await self._await_read_barrier(call, stale=stale)
        found = self._replica.table.results.checkpoints.items.get(
            self._resolve_stored_lock_name(resource)
        )
        if found is None:
            raise ProblemError(Code.CHECKPOINT_NOT_FOUND)
        return checkpoint_body(found)

    @route(
        "DELETE",
        f"{_CHECKPOINTS_PATH}/{{resource}}",
        "deleteCheckpoint",
        _BREAK_LOCK_PERMISSION,
        query=AUDIT_PARAMETERS,
        problems=(Code.CHECKPOINT_NOT_FOUND, Code.UPGRADE_UNFINISHED, *WRITE_PROBLEMS),
    )
    async def delete_checkpoint(
        self, call: ApiCall, resource: str, by: str, reason: str, key: IdempotencyKey | None
    ) -> None:
        """Delete the checkpoint of a lock.

        The next holder starts without a checkpoint. A current holder is not affected, and may save
        again. An event records who deleted it and why.

        Returns:
            The checkpoint is deleted.
        """
        command = DeleteCheckpoint(
            self._resolve_stored_lock_name(resource), call.caller.format_actor(by), reason
        )
        outcome = call.unwrap_replayed(await self._commands.submit_if_supported(command, key))
        if isinstance(outcome, NotFound):
            raise ProblemError(Code.CHECKPOINT_NOT_FOUND)
        call.expect_outcome(outcome, Done)

    @route(
        "GET",
        _RUNS_PATH,
        "listRuns",
        READ_SOME_LOCKS_PERMISSION,
        query=(
            PREFIX_PARAMETER,
            flag_parameter("failed", "true: only locks whose last run failed or was lost."),
            page_size_parameter("locks"),
            _CURSOR_PARAMETER,
            CONSISTENCY_PARAMETER,
        ),
        problems=READ_PROBLEMS,
    )
    async def list_runs(
        self, call: ApiCall, prefix: str, failed: bool, limit: int, cursor: str | None, stale: bool
    ) -> RunsListBody:
        """List the locks that have run-once labels.

        Locks that were granted with onceFor, in the order of their names, each with its last run.

        Returns:
            A page of locks.
        """
        await self._await_read_barrier(call, stale=stale)
        results = self._replica.table.results
        names = results.failed if failed else results.runs.names
        locks, cursor = _page_visible_names(call, names, prefix, limit, cursor)
        bodies = tuple(self._runs_body(results.runs.items[lock]) for lock in locks)
        return RunsListBody(locks=bodies, cursor=cursor)

    @route(
        "GET",
        f"{_RUNS_PATH}/{{resource}}",
        "showRuns",
        READ_NAMED_LOCK_PERMISSION,
        query=(CONSISTENCY_PARAMETER,),
        problems=(Code.NOT_FOUND, *READ_PROBLEMS),
    )
    async def show_runs(self, call: ApiCall, resource: str, stale: bool) -> RunsBody:
        """Get the run-once labels of a lock.

        Shows which labels (onceFor) are done, by whom and when, and how the last run ended.

        Returns:
            The recorded runs of the lock.
        """
        await self._await_read_barrier(call, stale=stale)
        runs = self._replica.table.results.runs.items.get(self._resolve_stored_lock_name(resource))
        if runs is None:
            raise ProblemError(Code.NOT_FOUND, f"{resource!r} remembers no label.")
        done = tuple(map(run_body, reversed(runs.done)))
        return msgspec.structs.replace(self._runs_body(runs), done=done)

    @route(
        "DELETE",
        f"{_RUNS_PATH}/{{resource}}",
        "forgetRuns",
        _BREAK_LOCK_PERMISSION,
        query=(_LABEL_PARAMETER, *AUDIT_PARAMETERS),
        problems=(Code.NOT_FOUND, Code.UPGRADE_UNFINISHED, *WRITE_PROBLEMS),
    )
    async def forget_runs(
        self,
        call: ApiCall,
        resource: str,
        label: str,
        by: str,
        reason: str,
        key: IdempotencyKey | None,
    ) -> None:
        """Forget one or all labels of a lock.

        The lock can then be granted for the label again, and a failed run for that label is no
        longer shown. The lock's schedule, if any, stays. An event records who did it and why.

        Returns:
            The labels are forgotten.
        """
        command = ForgetRuns(
            self._resolve_stored_lock_name(resource), label, call.caller.format_actor(by), reason
        )
        outcome = call.unwrap_replayed(await self._commands.submit_if_supported(command, key))
        if isinstance(outcome, NotFound):
            which = f" for {label!r}" if label else ""
            raise ProblemError(Code.NOT_FOUND, f"{resource!r} remembers no run{which}.")
        call.expect_outcome(outcome, Done)

    async def _await_read_barrier(self, call: ApiCall, *, stale: bool) -> None:
        _, age_ms = await self._reads.read_time(stale=stale)
        call.set_age_header(age_ms, stale=stale)

    def _resolve_stored_lock_name(self, resource: str) -> str:
        return stored_name(self._replica.table, resource)

    def _runs_body(self, runs: RunHistory) -> RunsBody:
        table = self._replica.table
        until_ms = LAST_WALL_MS if runs.schedules else runs.until_ms + table.wall_offset_ms
        return RunsBody(
            resource=runs.lock,
            last=UNSET if runs.last is None else run_body(runs.last),
            running=table.results.label_of(runs.lock) or UNSET,
            kept_until=format_timestamp(until_ms),
            kept_until_ms=until_ms,
        )


def _page_visible_names(
    call: ApiCall, names: SortedNames, prefix: str, limit: int, cursor: str | None
) -> tuple[list[str], str | None]:
    """Return a page of the lock names that the caller may see, and the next page's cursor."""
    beginnings = intersect_prefixes(sorted(unicode_spellings(prefix)), call.caller.visible_prefixes)
    found = chain.from_iterable(names.starting_with(one, cursor or "") for one in beginnings)
    page = list(islice(found, limit + 1))
    return page[:limit], page[limit - 1] if len(page) > limit else None
