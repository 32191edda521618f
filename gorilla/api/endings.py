"""The parameters with which a release says how the work under the lock ended."""

from typing import Final

from gorilla.api.calls import Call
from gorilla.api.parameters import Parameter, choice_parameter, flag_parameter
from gorilla.domain.commands import Ending
from gorilla.wire.results import (
    EXIT_CODE_MAX,
    FAILED,
    SIGNAL_PATTERN,
    SUCCEEDED,
    exit_code_of,
    signal_of,
)

FAILED_FLAG: Final = flag_parameter(
    "failed", "true: the outcome is failed, whatever else is given."
)

ENDING: Final = (
    choice_parameter(
        "outcome",
        "How the work under the lock ended. Only succeeded makes the label of the hold (onceFor) "
        "done. After failed, the hold does not count for the minGap of a policy with "
        "failedRunsCount false. It is recorded from cluster version 3 on.",
        (SUCCEEDED, FAILED),
    ),
    Parameter(
        "exitCode",
        "The exit code of the work. Without outcome, 0 means succeeded, and any other failed.",
        exit_code_of,
        {"type": "integer", "minimum": 0, "maximum": EXIT_CODE_MAX},
    ),
    Parameter(
        "signal",
        "The signal that ended the work, such as SIGTERM. Without outcome, it means failed.",
        signal_of,
        {"type": "string", "pattern": SIGNAL_PATTERN},
        "",
    ),
    FAILED_FLAG,
)


async def ending_of(call: Call) -> Ending | None:
    """Read how the work ended; None if the request does not say."""
    if not call.query_text:
        return None
    outcome, exit_code, signal, failed = (call.parameter(one.name) for one in ENDING)
    if failed or outcome is not None:
        return Ending(not failed and outcome == SUCCEEDED, exit_code, signal)
    if signal or exit_code is not None:
        return Ending(not signal and exit_code == 0, exit_code, signal)
    return None
