"""Records audited actions: changes that need ``break`` or ``operate``, and leaving a job."""

from typing import Final

import msgspec

from gorilla.api.calls import ApiCall, decode_segment_if_valid
from gorilla.api.http.responses import Response
from gorilla.api.problems import problem_for_error
from gorilla.api.router import parse_query
from gorilla.domain.access import Right
from gorilla.logs import log_request_id
from gorilla.service.audit.trail import OUTCOME_DONE, AuditTrail
from gorilla.service.errors import AccessError
from gorilla.wire.problems import ProblemError

_TARGET_FIELDS: Final = ("prefix", "name", "to")
"""Query or body fields that name an action's target when the path does not."""

_CALLER_NAME_FIELDS: Final = ("by", "owner")
"""Fields in which the caller states its own name."""

_SUBTARGET_PARAMETERS: Final = ("label", "schedule")
"""Query parameters that narrow an action, such as to one label of a lock. The audit record stores
them with the reason."""


async def run_audited(call: ApiCall, trail: AuditTrail) -> Response:
    """Run an authorised call of an audited action, and record its outcome in the audit trail."""
    request_id = call.request.request_id
    call.audit_note = ""
    before = log_request_id.set(request_id)
    try:
        response = await call.respond()
    except AccessError:
        raise  # access refusals are aggregated and recorded elsewhere
    except Exception as error:
        problem = problem_for_error(error, request_id)
        _record_action(trail, call, problem.code.value)
        if problem is error:
            raise
        raise problem from error
    finally:
        log_request_id.reset(before)
    _record_action(trail, call, OUTCOME_DONE)
    return response


def _record_action(trail: AuditTrail, call: ApiCall, outcome: str) -> None:
    if call.route.permission.right is Right.LOCK and not call.audit_note:
        return
    body, query = _extract_string_fields(call)
    given = body | query
    # A route that has no such parameter ignores it, and acts.
    if "dry_run" in call.route.query and query.get("dry_run") == "true":
        return
    target = next((given[name] for name in _TARGET_FIELDS if name in given), None)
    parts = call.audit_note
    parts += "".join(f"[{name} {query[name]}] " for name in _SUBTARGET_PARAMETERS if name in query)
    parts += f"[for {body['for']}] " if "for" in body else ""  # a restore repeats the pause
    trail.add(
        call.route.operation_id,
        target=decode_segment_if_valid(call.segments[0]) if call.segments else target,
        identity=call.caller.identity.name,
        address=call.request.address(),
        by=next((given[name] for name in _CALLER_NAME_FIELDS if name in given), ""),
        reason=parts + given["reason"] if "reason" in given else parts.rstrip(),
        outcome=outcome,
        request_id=call.request.request_id,
    )


def _extract_string_fields(call: ApiCall) -> tuple[dict[str, str], dict[str, str]]:
    """Return the string fields of the body and of the query, without validating them."""
    body: dict[str, str] = {}
    query: dict[str, str] = {}
    try:
        fields = msgspec.json.decode(call.content or b"{}")
        body = {name: str(x) for name, x in fields.items() if isinstance(x, str) or name == "for"}
        query = {name: texts[0] for name, texts in parse_query(call.query_text).items()}
    except (ValueError, AttributeError, RecursionError, ProblemError):
        pass  # the request was already rejected as malformed
    return body, query
