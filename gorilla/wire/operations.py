"""Batches: many operations in one request, and their results."""

from typing import Annotated, Final, Literal

import msgspec
from msgspec import UNSET, Meta, UnsetType
from typing_extensions import override

from gorilla import keep_old_names
from gorilla.wire.bodies import NO_CONTROL_CHARACTERS, WireBody
from gorilla.wire.fields import (
    FieldRuleError,
    JsonBodyParser,
    ParsedBy,
    ValidationErrors,
    one_of,
    parse_json_string,
    validate_printable,
)
from gorilla.wire.idempotency import KEY_CHARS_MAX, KEY_PATTERN, validate_idempotency_key
from gorilla.wire.problems import ProblemError

OPERATIONS_MAX: Final = 256
"""Maximum number of operations per batch; this many block the event loop for some milliseconds."""

METHODS: Final = ("DELETE", "GET", "POST", "PUT")

_decode_list: Final = msgspec.json.Decoder(tuple[msgspec.Raw, ...]).decode


def split_operations(raw: bytes) -> tuple[msgspec.Raw, ...]:
    """Split a JSON list into raw operations, which :func:`read_operation` then parses."""
    try:
        given = _decode_list(raw)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise FieldRuleError("must be a list of operations") from error
    if not 1 <= len(given) <= OPERATIONS_MAX:
        raise FieldRuleError(
            f"must be 1 to {OPERATIONS_MAX} operations; send the others in further requests"
        )
    return given


class OperationBody(WireBody, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One operation of a batch; it behaves like the same request sent on its own."""

    method: Literal["DELETE", "GET", "POST", "PUT"]
    path: Annotated[
        str,
        Meta(min_length=1, pattern=NO_CONTROL_CHARACTERS, examples=["/api/v1/locks/orders%2F42"]),
    ]
    """The path of the equivalent single request, with percent-encoded names and any query."""
    body: (
        Annotated[
            msgspec.Raw,
            Meta(
                extra_json_schema={"type": "object", "description": "The body of the single call."}
            ),
        ]
        | UnsetType
    ) = UNSET
    idempotency_key: (
        Annotated[str, Meta(min_length=1, max_length=KEY_CHARS_MAX, pattern=KEY_PATTERN)]
        | UnsetType
    ) = UNSET
    """The operation's own Idempotency-Key, which has the same meaning as in a single request."""


class BatchBody(WireBody, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A batch of operations that do not depend on each other."""

    operations: Annotated[
        tuple[OperationBody, ...],
        Meta(min_length=1, max_length=OPERATIONS_MAX),
        ParsedBy(split_operations),
    ]
    """The operations, which run concurrently and in any order."""


class ResultBody(WireBody, frozen=True, kw_only=True):
    """The result of one operation: the response that the single call would return."""

    status: Annotated[int, Meta(ge=200, le=599)]
    """The HTTP status."""
    body: (
        Annotated[
            msgspec.Raw,
            Meta(
                extra_json_schema={
                    "type": "object",
                    "description": "The single call's response body; a ProblemBody from "
                    "status 400 on; absent with 204.",
                }
            ),
        ]
        | UnsetType
    ) = UNSET
    retry_after: Annotated[int, Meta(ge=1)] | UnsetType = UNSET
    """Seconds to wait before you repeat the operation, if the status is 429 or 503."""
    replayed: bool | UnsetType = UNSET
    """Whether this is a replay of the first response for this idempotencyKey, so that nothing was
    done now."""


class ResultsBody(WireBody, frozen=True, kw_only=True):
    """The results of all operations."""

    results: tuple[ResultBody, ...]
    """One result for each operation, in the order of the request."""


class Operation(msgspec.Struct, frozen=True):
    """One parsed operation of a batch.

    Attributes:
        body: The raw body; empty if there is none.

    """

    method: str
    path: str
    body: bytes
    key: str | None


class _TypedOperation(msgspec.Struct, forbid_unknown_fields=True, gc=False):
    method: Literal["DELETE", "GET", "POST", "PUT"]
    path: Annotated[str, Meta(min_length=1)]
    body: msgspec.Raw = msgspec.Raw()
    key: str | None = msgspec.field(default=None, name="idempotencyKey")


_decode_operation: Final = msgspec.json.Decoder(_TypedOperation).decode


class _OperationErrors(ValidationErrors):
    """Adds one operation's validation errors to those of the batch, under a field prefix."""

    __slots__ = ("_all", "_name")

    def __init__(self, errors: ValidationErrors, name: str) -> None:
        super().__init__()
        self._all = errors
        self._name = name

    @override
    def add(self, field: str, message: str) -> None:
        self._all.add(f"{self._name}.{field}", message)


_validate_method: Final = one_of(*METHODS)


def _parse_path(raw: bytes) -> str:
    path = validate_printable(parse_json_string(raw))
    if not path:
        raise FieldRuleError("must not be empty")
    return path


def _require_json_object(raw: bytes) -> bytes:
    """Check that ``raw`` is a JSON object; the operation's route parses its fields."""
    if not raw.startswith(b"{"):
        raise FieldRuleError("must be an object")
    return raw


def read_operation(index: int, raw: msgspec.Raw, errors: ValidationErrors) -> Operation | None:
    """Parse one operation; if it is invalid, record its errors and return None.

    Args:
        index: Its index in the batch.
        raw: Its raw JSON.
        errors: Collects the validation errors of the whole batch.

    """
    try:
        one = _decode_operation(raw)
        return Operation(
            one.method,
            validate_printable(one.path),
            _require_json_object(bytes(one.body)) if one.body else b"",
            None if one.key is None else validate_idempotency_key(one.key),
        )
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError, FieldRuleError):
        return _read_field_by_field(index, raw, errors)


def _read_field_by_field(
    index: int, raw: msgspec.Raw, errors: ValidationErrors
) -> Operation | None:
    """Parse an operation at several times the cost, to find all errors and the words for them."""
    name = f"operations[{index}]"
    try:
        body = JsonBodyParser(bytes(raw), _OperationErrors(errors, name))
    except ProblemError:
        errors.add(name, "must be an object with a method and a path")
        return None
    method = body.required("method", lambda given: _validate_method(parse_json_string(given)))
    path = body.required("path", _parse_path)
    key = body.optional(
        "idempotencyKey", lambda given: validate_idempotency_key(parse_json_string(given)), None
    )
    content = body.optional("body", _require_json_object, b"")
    body.finish()
    return None if method is None or path is None else Operation(method, path, content, key)


keep_old_names(__name__)
