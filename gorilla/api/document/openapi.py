"""The API document (OpenAPI 3.1). It is generated from the routes and bodies, so it can't drift."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from typing import Any, Final

import msgspec

from gorilla.api.declaration import RequiredPermission, Route, SuccessSpec
from gorilla.api.document.descriptions import read_field_descriptions
from gorilla.api.document.examples import problem_example, response_example
from gorilla.api.document.schemas import (
    REFERENCE_TEMPLATE,
    Schema,
    extract_shared_schemas,
    simplify_schema,
)
from gorilla.api.parameters import (
    AGE_HEADER,
    CONSISTENCY_PARAMETER,
    PATH_PARAMETERS,
    RequestParameter,
)
from gorilla.wire.bodies import WireBody
from gorilla.wire.idempotency import (
    IDEMPOTENCY_KEY_HEADER,
    KEY_CHARS_MAX,
    KEY_PATTERN,
    REPLAYED_HEADER,
)
from gorilla.wire.problem_body import ProblemBody
from gorilla.wire.problems import PROBLEMS, ProblemCode

_PROBLEM_MEDIA_TYPE: Final = "application/problem+json"
_STREAM_SCHEMA_NAME: Final = "StreamBody"

_TAG_DESCRIPTIONS: Final = (
    ("locks", "Acquire, extend, release and inspect locks."),
    ("sessions", "Keep any number of locks alive with one request; they end with the session."),
    ("batches", "Send many of these calls in one request."),
    ("policies", "Rules for all locks whose names begin with a prefix."),
    ("events", "What happens to locks, as it happens."),
    ("access", "Your identity and rights, and the access tokens that authenticate callers."),
    ("cluster", "The nodes and their snapshots."),
    ("machines", "For load balancers, monitoring and code generators."),
    ("people", "Web pages."),
)

_REPLAYED_HEADER_DOC: Final = (
    REPLAYED_HEADER,
    "true: this replays the first response for this Idempotency-Key; nothing was done now.",
)

_AGE_HEADER_DOC: Final = (
    AGE_HEADER,
    "With consistency=stale: the approximate age of the data (milliseconds).",
)

_IDEMPOTENCY_PROBLEMS: Final = (
    ProblemCode.IDEMPOTENCY_CONFLICT,
    ProblemCode.REQUEST_SUPERSEDED,
    ProblemCode.QUOTA_EXCEEDED,
)
"""Problem codes that any route with an idempotency key may return because of the key."""

_COMMON_PROBLEMS: Final = (ProblemCode.INVALID_REQUEST, ProblemCode.INTERNAL)
"""Problem codes that any route may return: the request is invalid, or the node has failed."""

_ACCESS_TOKEN_SCHEME: Final = {
    "type": "http",
    "scheme": "bearer",
    "description": "An access token, or a token of an identity provider that the cluster trusts. "
    "Where access is enforced, a call needs one, or a client certificate. This is not the token of "
    "a lock, which goes into the path.",
}

_API_DESCRIPTION: Final = (
    "Gorilla is a distributed lock service. A lock is a name that one owner holds at a time, for a "
    "timeout. You never create a lock: you acquire it, extend it while you work, and release it. "
    "If your program dies, the lock expires.\n\n"
    "Every node serves every call. A write is acknowledged once a majority of the nodes has it on "
    "disk. 503 means that nothing was done. After 504 (outcome_unknown), the outcome is unknown, "
    "and you can safely repeat the request.\n\n"
    "Problems are RFC 9457 documents whose code says what is wrong; x-problems lists all codes. A "
    "path that does not exist returns 404 not_found, and a method that a path does not "
    "serve returns 405 method_not_allowed with the Allow header.\n\n"
    "HEAD works wherever GET does. In a body, null for an optional field is the same as no field. "
    "Times are UTC. Each is also given in milliseconds since 1970, in a field of the same name "
    "with Ms at the end."
)

_IDEMPOTENCY_KEY_PARAMETER: Final[dict[str, object]] = {
    "name": IDEMPOTENCY_KEY_HEADER,
    "in": "header",
    "required": False,
    "description": "Makes the request safe to repeat: for ten minutes, the same request with the "
    "same key gets the first response, and nothing is done twice. A key that ends with "
    ";slot=SLOT;seq=N is numbered: only the response to the slot's highest number is retained, "
    "and a lower number is never executed.",
    "schema": {
        "type": "string",
        "minLength": 1,
        "maxLength": KEY_CHARS_MAX,
        "pattern": KEY_PATTERN,
    },
}

_COMMON_HEADERS: Final = {
    "X-Request-Id": "The request's id: the client's own, if it sent a usable one. Otherwise, a "
    "request with a traceparent has the id TRACE-SPAN.",
    "X-Gorilla-Node": "Name of the responding node.",
}


def build_openapi_document(routes: Sequence[Route], version: str) -> dict[str, Any]:
    """Build the OpenAPI document of these routes, ready to be encoded as JSON."""
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "Gorilla",
            "version": version,
            "description": _API_DESCRIPTION,
            "license": {"name": "MIT", "identifier": "MIT"},
        },
        "servers": [{"url": "/", "description": "Any node, or a load balancer in front of them."}],
        "tags": [{"name": name, "description": text} for name, text in _TAG_DESCRIPTIONS],
        "security": [{"accessToken": []}, {}],  # {}: access may be open
        "paths": _build_paths(routes),
        "components": {
            "schemas": _build_schemas(routes),
            "securitySchemes": {"accessToken": _ACCESS_TOKEN_SCHEME},
            "headers": {
                name: {"description": text, "required": True, "schema": {"type": "string"}}
                for name, text in _COMMON_HEADERS.items()
            },
        },
        "x-problems": [
            {"code": code.value, "status": kind.status, "title": kind.title, "detail": kind.detail}
            for code, kind in PROBLEMS.items()
        ],
    }


def _build_schemas(routes: Sequence[Route]) -> dict[str, Schema]:
    bodies: set[type[msgspec.Struct]] = {ProblemBody}
    for route in routes:
        bodies.update(body for body in (route.body, route.success.body) if body is not None)
        bodies.update(route.success.events)
    _, found = msgspec.json.schema_components(
        sorted(bodies, key=lambda body: body.__name__),
        ref_template=REFERENCE_TEMPLATE,
    )
    for body in _wire_subclasses(WireBody):
        if body.__name__ in found:
            _add_descriptions(found[body.__name__], body)
    for route in routes:
        if route.body is not None:
            found[route.body.__name__].update(route.body_schema)
        if route.success.events:
            found[_STREAM_SCHEMA_NAME] = _build_stream_schema(route.success.events)
    return extract_shared_schemas({name: simplify_schema(schema) for name, schema in found.items()})


def _wire_subclasses(base: type[WireBody]) -> Iterator[type[WireBody]]:
    """Yield the direct and indirect subclasses that ``gorilla.wire`` defines."""
    for subclass in base.__subclasses__():
        if subclass.__module__.startswith("gorilla.wire."):
            yield subclass
            yield from _wire_subclasses(subclass)


def _add_descriptions(schema: Schema, body: type[WireBody]) -> None:
    """Describe the properties of a body's schema; a field's description overrides its type's."""
    json_names = dict(zip(body.__struct_fields__, body.__struct_encode_fields__, strict=True))
    for name, text in read_field_descriptions(body).items():
        schema["properties"][json_names[name]]["description"] = text


def _build_stream_schema(event_types: tuple[type[msgspec.Struct], ...]) -> Schema:
    """Return the schema of the events in a stream, with ``type`` as the discriminator."""
    references = {part.__struct_config__.tag: _schema_reference(part) for part in event_types}
    return {
        "title": _STREAM_SCHEMA_NAME,
        "description": "The data of one event of the stream.",
        "oneOf": list(references.values()),
        "discriminator": {
            "propertyName": "type",
            "mapping": {tag: reference["$ref"] for tag, reference in references.items()},
        },
    }


def _build_paths(routes: Sequence[Route]) -> dict[str, Any]:
    paths: dict[str, Any] = {}
    in_batch = ", ".join(route.operation_id for route in routes if route.in_batch)
    for route in routes:
        paths.setdefault(route.template, {})[route.method.lower()] = _build_operation(
            route, in_batch
        )
    return paths


def _build_operation(route: Route, in_batch: str) -> dict[str, Any]:
    operation: dict[str, Any] = {
        "operationId": route.operation_id,
        "tags": [route.tag],
        "summary": route.summary,
        "description": route.description.replace("{in_batch}", in_batch),
        "responses": _build_responses(route),
    }
    if ProblemCode.UNAUTHENTICATED not in _possible_problems(route):
        operation["security"] = []
    parameters = [
        *map(_path_parameter, route.path_names),
        *map(_query_parameter, (*route.query.values(), *route.headers)),
    ]
    if route.takes_key:
        parameters.append(_IDEMPOTENCY_KEY_PARAMETER)
    if parameters:
        operation["parameters"] = parameters
    if route.body is not None:
        content = {"schema": _schema_reference(route.body), "example": route.example}
        operation["requestBody"] = {
            "required": route.body_required,
            "content": {"application/json": content},
        }
    return operation


def _path_parameter(name: str) -> dict[str, object]:
    parameter = PATH_PARAMETERS[name]
    return {
        "name": name,
        "in": "path",
        "required": True,
        "description": parameter.description,
        "schema": parameter.schema,
        "example": parameter.example,
    }


def _query_parameter(parameter: RequestParameter) -> dict[str, object]:
    return {
        "name": parameter.name,
        "in": parameter.place,
        "required": parameter.required,
        "description": parameter.description,
        "schema": simplify_schema(dict(parameter.schema)),
    }


def _build_responses(route: Route) -> dict[str, Any]:
    success = route.success
    replayed = (_REPLAYED_HEADER_DOC,) if route.takes_key else ()
    age = (_AGE_HEADER_DOC,) if CONSISTENCY_PARAMETER.name in route.query else ()
    responses: dict[str, Any] = {
        str(success.status): {
            "description": success.description,
            "headers": _build_headers((*age, *replayed)),
            **_build_content(success, response_example(route.operation_id)),
            **_build_links(success),
        }
    }
    codes = sorted(_possible_problems(route), key=_http_status)
    for status, of_status in groupby(codes, key=_http_status):
        responses[str(status)] = _problem_response(status, list(of_status))
    return responses


def _possible_problems(route: Route) -> set[ProblemCode]:
    keyed = _IDEMPOTENCY_PROBLEMS if route.takes_key else ()
    return {*_COMMON_PROBLEMS, *keyed, *_access_problems(route.permission), *route.problems}


def _access_problems(permission: RequiredPermission) -> Iterator[ProblemCode]:
    if permission.right is not None or permission.in_every_mode:
        yield ProblemCode.UNAUTHENTICATED
    if permission.right is not None:
        yield ProblemCode.FORBIDDEN
        if not permission.in_every_mode:
            yield ProblemCode.RATE_LIMITED


def _http_status(code: ProblemCode) -> int:
    return PROBLEMS[code].status


def _problem_response(status: int, codes: list[ProblemCode]) -> dict[str, Any]:
    retried = status in {429, 503}
    more = (("Retry-After", "Seconds to wait before you repeat the request."),) if retried else ()
    return {
        "description": " ".join(f"`{code}`: {PROBLEMS[code].detail}" for code in sorted(codes)),
        "headers": _build_headers(more, required=True),
        "content": {
            _PROBLEM_MEDIA_TYPE: {
                "schema": _schema_reference(ProblemBody),
                "examples": {
                    code.value: {"value": problem_example(code)} for code in sorted(codes)
                },
            }
        },
    }


def _build_headers(
    extra_headers: Iterable[tuple[str, str]], *, required: bool = False
) -> dict[str, Any]:
    common = {name: {"$ref": f"#/components/headers/{name}"} for name in _COMMON_HEADERS}
    own = {
        name: {"description": text, "required": required, "schema": {"type": "string"}}
        for name, text in extra_headers
    }
    return {**common, **own}


def _build_content(success: SuccessSpec, example: object) -> dict[str, Any]:
    media_type = success.media_type
    if success.body is not None:
        shown = {} if example is None else {"example": example}
        return {
            "content": {"application/json": {"schema": _schema_reference(success.body), **shown}}
        }
    if success.events:
        # OpenAPI 3.1 has no way to describe the parts of a stream.
        data = {"$ref": REFERENCE_TEMPLATE.format(name=_STREAM_SCHEMA_NAME)}
        return {"content": {media_type: {"schema": {"type": "string"}, "x-event-data": data}}}
    if media_type == "application/json":
        return {"content": {media_type: {"schema": {"type": "object"}}}}
    if media_type is not None:
        return {"content": {media_type.partition(";")[0]: {"schema": {"type": "string"}}}}
    return {}


def _build_links(success: SuccessSpec) -> dict[str, Any]:
    links = success.links
    if links is None:
        return {}
    return {
        "links": {
            name: {"operationId": name, "parameters": links.parameters}
            for name in links.operation_ids
        }
    }


def _schema_reference(body: type[msgspec.Struct]) -> dict[str, str]:
    return {"$ref": REFERENCE_TEMPLATE.format(name=body.__name__)}
