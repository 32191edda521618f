"""Schemathesis hooks that adjust each generated request; Schemathesis loads this file by name.

Leases expire in real time. Schemathesis expects a lock that it just acquired to still exist (its
check ``ensure_resource_availability``), and yet requests leases of a microsecond. So a valid but
tiny timeout is raised here, on the request itself; invalid ones are unchanged. For the same reason
a valid idempotency key is made unique (a replayed response may be for a lock that has expired
since), and policies apply only to locks that are never requested.

Two valid history times in the wrong order are swapped, as no schema can require their order. Nor
can a schema require that a save with an outcome also releases, or that the header with the UTC
offset agrees with the time zone; that header is removed. Nor that a machine which leaves a job is
the one in the header; both are replaced. A node reads a job's headers only with a label or a
schedule, so a request with an invalid header gets one. The extensions of a lock and of a group
share their schema, but only a lock can leave its group. A policy's valid ``limit`` is lowered to
its ``maxHolders``.

The schema of a name covers what all names have in common. Invisible characters, which new locks
reject, are removed from valid names here. So is whatever makes a new prefix or owner look like a
pattern or a list. The format of outer holds is documented only in prose, so its example replaces
any generated text of a valid length. The same goes for schedules, time zones and start times.

Nodes treat null as an absent field, which the schemas do not say (gorilla/DESIGN.md), so null is
replaced by a value that they reject. So are the other spellings of a boolean in ``failed``.

Waits are shortened, because a wait for a generated lock would only time out. Membership changes
become dry runs, because the remaining requests need the cluster.
"""

import uuid
from urllib.parse import quote, unquote

import schemathesis

from gorilla.api.parameters import (
    OUTER_HOLDS_HEADER_PARAMETER,
    PERIOD_HEADER_PARAMETER,
    START_HEADER_PARAMETER,
    UTC_OFFSET_HEADER_PARAMETER,
)
from gorilla.service.locks.names import find_name_error, find_new_prefix_error
from gorilla.values.prefixes import find_owner_error
from gorilla.wire import outer_holds
from gorilla.wire.bodies import HOLDERS_MAX
from gorilla.wire.fields import NUMBER_STRING_CHARS_MAX, FieldRuleError, validate_name_text
from gorilla.wire.history import parse_timestamp_ms
from gorilla.wire.job_provenance import MACHINE_HEADER
from gorilla.wire.names import to_nfc
from gorilla.wire.policies import validate_owner_pattern
from gorilla.wire.schedules import UTC_OFFSET_HEADER

TIMEOUT_S_MIN = 60.0
WAIT_S_MAX = 0.02
KEY = "Idempotency-Key"
MEMBERSHIP_PATHS = ("/api/v1/cluster/members", "/api/v1/cluster/leader")
POLICIES = "/api/v1/policies"
GROUP = "/api/v1/groups/{group}"
JOB = "/api/v1/jobs/{resource}"
LEAVE = f"{JOB}/leave"
DISMISS = f"{JOB}/machines/{{machine}}"
HISTORY = "/api/v1/history"
NULLABLE = {"checkpoint", "metadata", "owner", "replaces", "to"}
PROSE_FORMAT_EXAMPLES = {
    "schedule": (200, "0 22 * * *"),
    "timeZone": (64, "Europe/Berlin"),
    "startedAt": (40, "2023-05-04T22:00:01+02:00"),
}
UNUSED_PREFIX = "\ufdd0"
"""A Unicode noncharacter, with which no generated name begins."""


@schemathesis.hook
def before_call(context, case, **kwargs):
    if isinstance(case.body, dict):
        case.body = replace_nulls(adjust_times_and_names(make_patterns_valid(case.body)))
    resource = unquote(str((case.path_parameters or {}).get("resource", "")))
    may_be_new = case.method == "POST" or (case.method, case.path) == ("PUT", JOB)
    if may_be_new and strip_invisible(resource) != to_nfc(resource):
        case.path_parameters["resource"] = quote(str(strip_invisible(resource)), safe="")
    if KEY in (case.headers or {}) and is_valid_key(case.headers[KEY]):
        case.headers[KEY] = uuid.uuid4().hex
    outer = (case.headers or {}).get(outer_holds.OUTER_HOLDS_HEADER)
    if isinstance(outer, str) and len(outer) <= outer_holds.HEADER_CHARS_MAX:
        case.headers[outer_holds.OUTER_HOLDS_HEADER] = OUTER_HOLDS_HEADER_PARAMETER.schema[
            "examples"
        ][0]
    adjust_job_headers(case)
    adjust_departure(case)
    adjust_group_extension(case)
    adjust_policy_limit(case)
    adjust_failed_flag(case)
    query = case.query or {}
    if case.path.startswith(MEMBERSHIP_PATHS) and query.get("dry_run", False) in (False, "false"):
        case.query = {**query, "dry_run": "true"}
    if case.path == HISTORY and is_backwards(query.get("from"), query.get("to")):
        case.query = {**query, "from": query["to"], "to": query["from"]}
    is_save = case.path.endswith("/checkpoint") and isinstance(case.body, dict)
    if is_save and query and case.body.get("release", False) is False:
        case.body = {**case.body, "release": True}
    prefix = query.get("prefix")
    if case.path == POLICIES and isinstance(prefix, str) and len(prefix) < 255:
        case.query = {
            **query,
            "prefix": replace_if_rejected(
                strip_invisible(UNUSED_PREFIX + prefix), find_new_prefix_error
            ),
        }


def adjust_job_headers(case) -> None:
    """Make the node read a job's header that is invalid, and remove a valid UTC offset."""
    headers, schedule = case.headers or {}, {"schedule": PROSE_FORMAT_EXAMPLES["schedule"][1]}
    # The coverage phase uses "0" as its valid offset, although the schema's pattern rejects it.
    if headers.get(UTC_OFFSET_HEADER) == "0":
        del headers[UTC_OFFSET_HEADER]
    for parameter, fields in (
        (START_HEADER_PARAMETER, schedule),
        (UTC_OFFSET_HEADER_PARAMETER, schedule),
        (PERIOD_HEADER_PARAMETER, {"onceFor": "v1"}),
    ):
        try:
            if parameter.name in headers:
                parameter.rule(str(headers[parameter.name]))
        except FieldRuleError:
            if isinstance(case.body, dict):
                others = {k: v for k, v in case.body.items() if k not in {"schedule", "onceFor"}}
                case.body = others | fields
            return
    headers.pop(UTC_OFFSET_HEADER, None)


def adjust_departure(case) -> None:
    """Give a valid request to leave a job its machine's header, and a dismissal a real schedule."""
    machine = case.body.get("machine") if isinstance(case.body, dict) else None
    if case.path == LEAVE and is_valid_name(machine):
        case.body = {**case.body, "machine": "web-1"}
        case.headers = {**(case.headers or {}), MACHINE_HEADER: "web-1"}
    if case.path == DISMISS and is_valid_name((case.query or {}).get("schedule")):
        case.query = {**case.query, "schedule": PROSE_FORMAT_EXAMPLES["schedule"][1]}


def adjust_group_extension(case) -> None:
    """Turn off leaveGroup in a group's extension, unless the schema forbids it already."""
    body = case.body if case.path == GROUP and isinstance(case.body, dict) else {}
    if body.get("leaveGroup") is True and body.get("keepToken") is not True:
        case.body = {**body, "leaveGroup": False}


def adjust_policy_limit(case) -> None:
    body = case.body if case.path == POLICIES and isinstance(case.body, dict) else {}
    limit, holders_max = body.get("limit"), body.get("maxHolders")
    if is_valid_limit(limit) and is_valid_limit(holders_max):
        case.body = {**body, "limit": min(limit, holders_max)}


def adjust_failed_flag(case) -> None:
    failed = (case.query or {}).get("failed", False)
    if not isinstance(failed, bool) and failed not in ("true", "false"):
        case.query = {**case.query, "failed": "maybe"}


def is_valid_limit(limit: object) -> bool:
    return type(limit) is int and 1 <= limit <= HOLDERS_MAX


def is_valid_name(text: object) -> bool:
    try:
        return isinstance(text, str) and bool(validate_name_text(text))
    except FieldRuleError:
        return False


def adjust_times_and_names(body: dict) -> dict:
    """Return a body with valid timeouts lengthened, valid waits shortened, and usable schedules."""
    changed = {name: TIMEOUT_S_MIN for name in ("timeout", "ttl") if is_between(body.get(name), 0)}
    if is_between(body.get("wait"), WAIT_S_MAX, float("inf")):
        changed["wait"] = WAIT_S_MAX
    for name, (chars_max, example) in PROSE_FORMAT_EXAMPLES.items():
        if isinstance(body.get(name), str) and 0 < len(body[name]) <= chars_max:
            changed[name] = example
    names = body.get("resources")
    if isinstance(names, list) and len(set(map(str, names))) == len(names):
        changed["resources"] = list({str(one): one for one in map(strip_invisible, names)}.values())
    return {**body, **changed}


def strip_invisible(name: object) -> object:
    """Remove invisible characters from a valid name; return an invalid name unchanged."""
    if not isinstance(name, str):
        return name
    try:
        name = to_nfc(validate_name_text(name))
    except FieldRuleError:
        return name
    seen = "".join(one for one in name if find_name_error(f"a{one}b") is None)[:255].strip()
    return seen or "x"


def make_patterns_valid(body: dict) -> dict:
    """Return a policy, token or grant whose valid prefixes and owners can match a name."""
    rules = {
        "grants": lambda one: make_patterns_valid(one) if isinstance(one, dict) else one,
        "prefixes": lambda one: replace_if_rejected(one, find_new_prefix_error),
        "owners": lambda one: replace_if_rejected(one, find_owner_error, validate_owner_pattern),
    }
    lists = (name for name in rules if isinstance(body.get(name), list))
    return {**body, **{name: list(map(rules[name], body[name])) for name in lists}}


def replace_if_rejected(text: object, fault, rule=validate_name_text) -> object:
    """Replace a text that the schema allows but the rule for new prefixes or owners rejects."""
    try:
        return UNUSED_PREFIX if isinstance(text, str) and fault(rule(text)) else text
    except FieldRuleError:
        return text


def replace_nulls(body: dict) -> dict:
    """Replace null by an empty list, except in fields where null is a real value."""
    changed = {name: [] for name in body if body[name] is None and name not in NULLABLE}
    operations = body.get("operations")
    if isinstance(operations, list):
        changed["operations"] = [
            replace_nulls(one) if isinstance(one, dict) else one for one in operations
        ]
    return {**body, **changed}


def is_backwards(start: object, end: object) -> bool:
    """Return whether both are valid times, in the wrong order."""
    if not isinstance(start, str) or not isinstance(end, str):
        return False
    try:
        return parse_timestamp_ms(start) > parse_timestamp_ms(end)
    except FieldRuleError:
        return False


def is_valid_key(key: object) -> bool:
    return isinstance(key, str) and 0 < len(key) <= 255 and key.isascii() and key.isprintable()


def is_between(seconds: object, low: float, high: float = TIMEOUT_S_MIN) -> bool:
    """Return whether ``seconds`` is a number or numeric string between ``low`` and ``high``."""
    if isinstance(seconds, bool) or not isinstance(seconds, int | float | str):
        return False
    if isinstance(seconds, str) and len(seconds) > NUMBER_STRING_CHARS_MAX:
        return False
    try:
        return low < float(seconds) < high
    except (ValueError, OverflowError):
        return False
