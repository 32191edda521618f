"""The parameters with which a release reports the outcome of the work done under the lock."""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

import msgspec

from gorilla.api.calls import ApiCall
from gorilla.api.parameters import RequestParameter, choice_parameter
from gorilla.api.router import parse_query
from gorilla.domain.commands import ExplainedFailure, WorkOutcome
from gorilla.service.locks.service import UnstartedWork
from gorilla.wire.failure_text import FAILURE_HEADER, decode_failure_header
from gorilla.wire.fields import QueryParser, ValidationErrors
from gorilla.wire.membership import parse_query_flag
from gorilla.wire.problems import ProblemError
from gorilla.wire.results import (
    EXIT_CODE_MAX,
    FAILED,
    SIGNAL_PATTERN,
    SUCCEEDED,
    parse_exit_code,
    validate_signal_name,
)


def _normalise_flag(text: str) -> str:
    """Translate the booleans of languages such as C# and PHP; a refusal would keep the lock."""
    return {"1": "true", "0": "false"}.get(text, text.lower())


FAILED_FLAG_PARAMETER: Final = RequestParameter(
    "failed",
    "true: the outcome is failed, whatever else is given.",
    lambda text: text != "" and parse_query_flag(_normalise_flag(text)),  # PHP prints false as ""
    {"type": "boolean", "default": False},
    default=False,
)

OUTCOME_PARAMETERS: Final = (
    choice_parameter(
        "outcome",
        "How the work under the lock ended. Only succeeded makes the label of the hold (onceFor) "
        "done. After failed, the hold does not count for the minGap of a policy with "
        "failedRunsCount false.",
        (SUCCEEDED, FAILED),
    ),
    RequestParameter(
        "exitCode",
        "The exit code of the work. Without outcome, 0 means succeeded, and any other failed.",
        parse_exit_code,
        {"type": "integer", "minimum": 0, "maximum": EXIT_CODE_MAX},
    ),
    RequestParameter(
        "signal",
        "The signal that ended the work, such as SIGTERM. Without outcome, it means failed.",
        validate_signal_name,
        {"type": "string", "pattern": SIGNAL_PATTERN},
        "",
    ),
    FAILED_FLAG_PARAMETER,
)

_STARTED_PARAMETER: Final = RequestParameter(
    "started",
    "false: the work never began, so this run does not count for the attempts of its schedule.",
    # Earlier releases ignore this name, so no value may make a release fail.
    lambda text: _normalise_flag(text) != "false",
    {"type": "string", "examples": ["false"]},
    default=True,
)

RELEASE_PARAMETERS: Final = (*OUTCOME_PARAMETERS, _STARTED_PARAMETER)

FAILURE_HEADER_PARAMETER: Final = RequestParameter(
    FAILURE_HEADER,
    "With the outcome failed: why the work failed, as percent-encoded UTF-8. The last 1,024 bytes "
    "are recorded, without control characters, passwords in URLs and Gorilla's tokens. A malformed "
    "value is repaired.",
    decode_failure_header,
    {"type": "string", "examples": ["no%20space%20left%20on%20device"]},
    default="",
    place="header",
)

WorkReport = WorkOutcome | UnstartedWork | None
"""What a release says about the work under the lock."""

_NAMES_BY_LOWERCASE: Final = {one.name.lower(): one.name for one in OUTCOME_PARAMETERS}
_CANONICAL_NAMES: Final = frozenset(_NAMES_BY_LOWERCASE.values())


async def parse_outcome(call: ApiCall) -> WorkOutcome | None:
    """Parse the work's outcome from a strictly validated query; return None if there is none."""
    if not call.query_text:
        return None
    ending = _combine_outcome(*(call.parse_query_parameter(one.name) for one in OUTCOME_PARAMETERS))
    return _with_failure_text(call, ending)


async def parse_outcome_leniently(call: ApiCall) -> WorkReport:
    """Parse a release's reported outcome, also accepting it in the body or under alias names.

    Returns None if no outcome is reported. A release accepts unknown parameters and any body, so an
    outcome may be among them, such as ``exit_code``. Ignoring it would leave the run-once label not
    done, and refusing the release would leave the lock held.
    """
    if not call.query_text and call.buffered_body == b"":
        return None
    given = parse_query(call.query_text)
    has_started = all(map(_STARTED_PARAMETER.rule, given.pop(_STARTED_PARAMETER.name, ())))
    if call.buffered_body != b"" or not given.keys() <= _CANONICAL_NAMES:
        others = [*given.items(), *(await _read_body_as_query(call)).items()]
        given = _find_outcome_aliases(others, given) | given
    query = QueryParser(given, call.errors)
    ending = _combine_outcome(
        *[query.optional(one.name, one.rule, one.default) for one in OUTCOME_PARAMETERS]
    )
    ending = _with_failure_text(call, ending)
    return ending if has_started else UnstartedWork(ending)


def _with_failure_text(call: ApiCall, ending: WorkOutcome | None) -> WorkOutcome | None:
    if ending is None or ending.succeeded:
        return ending
    header = call.headers.get(FAILURE_HEADER, "").encode(errors="surrogateescape")
    text = decode_failure_header(header)
    return (
        ExplainedFailure(ending.succeeded, ending.exit_code, ending.signal, text)
        if text
        else ending
    )


def _find_outcome_aliases(
    candidates: list[tuple[str, list[str]]], query_parameters: Mapping[str, object]
) -> dict[str, list[str]]:
    """Return outcome parameters given under aliases, by canonical name; {} if any is invalid."""
    found = {
        exact: values
        for name, values in reversed(candidates)
        if (exact := _NAMES_BY_LOWERCASE.get(name.lower().replace("_", "").replace("-", "")))
        and exact not in query_parameters
    }
    errors = ValidationErrors()
    query = QueryParser(dict(found), errors)
    for one in OUTCOME_PARAMETERS:
        query.optional(one.name, one.rule, one.default)
    # A program's own report may have a number of failed items, which is no flag.
    is_count = any(map(str.isdigit, found.get(FAILED_FLAG_PARAMETER.name, ())))
    return {} if errors or is_count else found


async def _read_body_as_query(call: ApiCall) -> dict[str, list[str]]:
    """Return the fields of a JSON or form body as query parameters, or {} for other bodies."""
    with suppress(ProblemError, ValueError, RecursionError):
        body = (
            await call.request.read(allow_non_json=True)
            if call.buffered_body is None
            else call.buffered_body
        )
        if not body.lstrip().startswith(b"{"):
            return parse_query(body.decode())
        return {
            name: [value if isinstance(value, str) else msgspec.json.encode(value).decode()]
            for name, value in msgspec.json.decode(body, type=dict[str, Any]).items()
            if value is not None
        }
    return {}


def _combine_outcome(outcome: Any, exit_code: Any, signal: Any, failed: Any) -> WorkOutcome | None:  # noqa: ANN401  whatever their rules return
    if failed or outcome is not None:
        return WorkOutcome(not failed and outcome == SUCCEEDED, exit_code, signal)
    if signal or exit_code is not None:
        return WorkOutcome(not signal and exit_code == 0, exit_code, signal)
    return None
