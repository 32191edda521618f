"""The presentation of errors as problems of the contract, with their status."""

import logging
from typing import Final

from gorilla.service.access.quotas import LimitReachedError, RateExceededError
from gorilla.service.access.rights import ForbiddenError
from gorilla.service.errors import (
    AccessError,
    ArchiveError,
    ChangeRefusedError,
    DrainingError,
    MemberNotFoundError,
    NoLeaderError,
    NotServedError,
    OutcomeUnknownError,
    OverloadedError,
    StartingError,
    UpgradeUnfinishedError,
)
from gorilla.service.snapshots.archive import MaybeStoredError
from gorilla.wire.problems import ProblemCode, ProblemError

log = logging.getLogger(__name__)

CHALLENGE: Final = (("WWW-Authenticate", 'Bearer realm="gorilla"'),)

_CODES: Final[tuple[tuple[type[NotServedError], ProblemCode], ...]] = (
    (NoLeaderError, ProblemCode.NO_QUORUM),
    (StartingError, ProblemCode.STARTING),
    (DrainingError, ProblemCode.DRAINING),
    (OverloadedError, ProblemCode.OVERLOADED),
    (NotServedError, ProblemCode.OVERLOADED),
)


def problem_of(error: Exception, request_id: str) -> ProblemError:
    """Return the problem with which an error is answered.

    An unexpected error is logged here with the request id, and the caller is told only that id.
    """
    match error:
        case ProblemError():
            return error
        case NotServedError():
            code = next(code for kind, code in _CODES if isinstance(error, kind))
            return ProblemError(code, str(error), retry_after_s=error.retry_after_s)
        case AccessError() | LimitReachedError():
            return _access_problem(error)
        case MemberNotFoundError() | ChangeRefusedError() | UpgradeUnfinishedError():
            return _change_problem(error)
        case OutcomeUnknownError() | ArchiveError():
            return _uncertain_problem(error)
        case _:
            said = {"request_id": request_id}
            log.error("request %s failed", request_id, exc_info=error, extra=said)
            return ProblemError(ProblemCode.INTERNAL)


def _access_problem(error: AccessError | LimitReachedError) -> ProblemError:
    if isinstance(error, LimitReachedError):
        is_rate = isinstance(error, RateExceededError)
        code = ProblemCode.RATE_LIMITED if is_rate else ProblemCode.QUOTA_EXCEEDED
        extra: dict[str, object] = {"bound": error.setting} if error.setting else {}
        return ProblemError(code, str(error), extra=extra, retry_after_s=error.retry_after_s)
    if not isinstance(error, ForbiddenError):
        return ProblemError(ProblemCode.UNAUTHENTICATED, str(error), headers=CHALLENGE)
    missing = {"right": error.right, "resource": error.lock, "owner": error.owner}
    given = {name: value for name, value in missing.items() if value is not None}
    return ProblemError(ProblemCode.FORBIDDEN, str(error), extra={"missing": given})


def _change_problem(
    error: MemberNotFoundError | ChangeRefusedError | UpgradeUnfinishedError,
) -> ProblemError:
    if isinstance(error, MemberNotFoundError):
        return ProblemError(ProblemCode.MEMBER_NOT_FOUND, str(error))
    if isinstance(error, UpgradeUnfinishedError):
        return ProblemError(ProblemCode.UPGRADE_UNFINISHED, str(error))
    return ProblemError(ProblemCode.CHANGE_REFUSED, str(error), extra={"reason": error.reason})


def _uncertain_problem(error: OutcomeUnknownError | ArchiveError) -> ProblemError:
    if isinstance(error, OutcomeUnknownError):
        return ProblemError(ProblemCode.OUTCOME_UNKNOWN, str(error))
    why = str(error)
    why = why if why.endswith("?") else f"{why}."  # it may ask whether the server runs
    if isinstance(error, MaybeStoredError):
        detail = f"The snapshot may or may not have been stored: {why}"
        return ProblemError(ProblemCode.OUTCOME_UNKNOWN, detail)
    return ProblemError(ProblemCode.ARCHIVE_UNAVAILABLE, f"Nothing was done: {why}")
