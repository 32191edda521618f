"""The ``@route`` decorator, which declares an API call at its handler.

Validation, the access check, batches, the audit trail, response filtering and the API document all
follow from the declaration::

    class RepairRoutes(RouteGroup):
        tag = "locks"

        @route(
            "POST",
            "/api/v1/locks/{resource}/lift-gap",
            "liftGap",
            RequiredPermission(Right.BREAK, PermissionScope.LOCK),
            body=LiftGapBody,
            example={"owner": "anna", "reason": "the run failed"},
            problems=(Code.NOT_FOUND, *WRITE_PROBLEMS),
        )
        async def lift_policy_min_gap(
            self, call: ApiCall, resource: str, owner: str, reason: str, key: Key | None
        ) -> None:
            ...

The handler's docstring is its documentation: the summary, the description, and under ``Returns``
the description of the response.

The arguments after ``call`` are parsed from the request in order, which is also the order in which
validation errors are reported. The handler runs only if there are none. An argument's name selects
a path or query parameter, a body field, or the idempotency ``key``; the name may end with a unit
(``ttl_ms``), or with ``_``. An omitted field gives the argument's default, or None; a parameter has
its own default. An argument that combines several fields has a :class:`ArgumentReader`.

The handler returns the response body, or None for 204, or a ``Response`` of another media type.
"""

import inspect
import re
from collections.abc import Awaitable, Callable, Mapping
from enum import Enum, StrEnum, auto
from types import MethodType
from typing import Any, ClassVar, Final, get_args

import msgspec
from msgspec.structs import FieldInfo, fields, replace

from gorilla.api.parameters import PATH_PARAMETERS, RequestParameter
from gorilla.domain.access import Right
from gorilla.wire.fields import ParsedBy
from gorilla.wire.problems import ProblemCode as Code

Handler = Callable[..., Awaitable[Any]]
FieldRule = Callable[[bytes], Any]

READ_PROBLEMS: Final = (Code.NO_QUORUM, Code.STARTING, Code.DRAINING, Code.OVERLOADED)
"""Problem codes that a read may return."""

WRITE_PROBLEMS: Final = (*READ_PROBLEMS, Code.OUTCOME_UNKNOWN)
"""Problem codes that a write may return."""

BODY_PROBLEMS: Final = (Code.INVALID_JSON, Code.BODY_TOO_LARGE, Code.UNSUPPORTED_MEDIA_TYPE)
"""Problem codes from reading a request body; a declared ``body`` implies them."""

_UNIT_SUFFIX_REGEX: Final = re.compile(r"_(ms|s|)$")


class PermissionScope(StrEnum):
    """The locks on which a caller must have a route's required right."""

    LOCK = "lock"
    """The right is required on the lock that the path names."""
    SOME = "some"
    """The right is required on at least one lock; the handler checks the specific locks."""
    ALL = "all"


class RequiredPermission(msgspec.Struct, frozen=True):
    """The right that a route requires, and how its caller is checked."""

    right: Right | None
    scope: PermissionScope = PermissionScope.SOME
    hint: str = ""
    """A hint that is prepended to the message of a 403 response, for callers who may have meant
    another route."""
    in_every_mode: bool = False
    """Whether a credential is required even while access control is not enforced. If ``right`` is
    None, the credential is optional in that case, but is checked if present."""
    rate_limited: bool = True
    """Whether the caller's rate limit applies. False for routes that extend or release a lock,
    which a holder must always be able to do."""
    in_grace: bool = False
    """Whether an expired access token is still accepted during its grace period. Only for routes
    that also require the secret of a held lock."""
    stores_identity: bool = False
    """Whether the route writes the caller's identity into the replicated state."""
    undoes_grant: bool = False
    """Whether the handler undoes a grant for a credential that has ended. It needs the outcome for
    that, so a command in flight is resent even then."""
    skips_revocation_check: bool = False
    """Whether a node may run this audited action without first confirming that the caller's token
    has not been revoked."""


PUBLIC_PERMISSION: Final = RequiredPermission(None)
"""The permission of routes that need no credential; they reveal no lock and change nothing."""
READ_SOME_LOCKS_PERMISSION: Final = RequiredPermission(Right.LOOK)
READ_NAMED_LOCK_PERMISSION: Final = RequiredPermission(Right.LOOK, PermissionScope.LOCK)
OPERATE_PERMISSION: Final = RequiredPermission(Right.OPERATE, PermissionScope.ALL)


class ArgumentReader(msgspec.Struct, frozen=True):
    """``Annotated`` marker for a handler argument that a custom function parses from the call.

    ``read`` is a coroutine function, or an async method of the handler's class, that takes the
    call. It adds its validation errors to ``call.errors``.
    """

    read: Handler


class ArgumentSource(Enum):
    PATH = auto()
    QUERY = auto()
    BODY = auto()
    KEY = auto()
    READER = auto()


class HandlerArgument(msgspec.Struct, frozen=True):
    """A handler argument, and the part of the request that it comes from."""

    source: ArgumentSource
    name: str = ""
    """The name of the parameter or field in the request."""
    is_required: bool = False
    default: object = None
    read: Handler | None = None


class OpenApiLinks(msgspec.Struct, frozen=True):
    """OpenAPI links: the operations that can follow a response, and their parameters."""

    operation_ids: tuple[str, ...]
    parameters: dict[str, str]
    """The linked operations' parameters, as OpenAPI runtime expressions like
    ``$response.body#/id``."""


class SuccessSpec(msgspec.Struct, frozen=True, kw_only=True):
    """The description of a route's successful response."""

    status: int
    description: str
    body: type[msgspec.Struct] | None
    media_type: str | None
    links: OpenApiLinks | None
    events: tuple[type[msgspec.Struct], ...]


class Route(msgspec.Struct, frozen=True, kw_only=True):
    """A declared API call; :func:`route` creates it, and documents its fields."""

    method: str
    template: str
    operation_id: str
    permission: RequiredPermission
    handler: Handler
    arguments: tuple[HandlerArgument, ...]
    path_names: tuple[str, ...]
    path_parameter_indexes: Mapping[str, int]
    """The index of each path parameter in ``path_names``, by name."""
    query: Mapping[str, RequestParameter]
    headers: tuple[RequestParameter, ...]
    strict_query: bool
    body: type[msgspec.Struct] | None
    body_required: bool
    body_schema: Mapping[str, object]
    rules: Mapping[str, FieldRule]
    """The function that parses and validates each body field, by the field's JSON name."""
    takes_key: bool
    instead_of_key: str
    writes: bool
    is_audited: bool
    """Whether the audit trail records the call. True for writes that require the ``break`` or
    ``operate`` right, and for routes that ask for it."""
    in_batch: bool
    while_starting: bool
    summary: str
    description: str
    success: SuccessSpec
    problems: tuple[Code, ...]
    example: dict[str, object] | None
    common_rank: int
    tag: str


class RouteGroup:
    """Base class for a group of related routes; the API document lists them under ``tag``."""

    tag: ClassVar[str]

    @classmethod
    def declared_routes(cls) -> tuple[Route, ...]:
        """Return the routes with unbound handlers, which is enough for the API document."""
        return tuple(
            replace(one, tag=one.tag or cls.tag)
            for one in vars(cls).values()
            if isinstance(one, Route)
        )

    def bound_routes(self) -> tuple[Route, ...]:
        """Return the routes with their handlers and readers bound to this instance."""
        return tuple(
            replace(
                one,
                handler=MethodType(one.handler, self),
                arguments=tuple(map(self._with_bound_reader, one.arguments)),
            )
            for one in self.declared_routes()
        )

    def _with_bound_reader(self, argument: HandlerArgument) -> HandlerArgument:
        if argument.read is None or argument.read not in vars(type(self)).values():
            return argument
        return replace(argument, read=MethodType(argument.read, self))


class RouteDeclarationError(TypeError):
    """A route's declaration is invalid."""


def route(
    method: str,
    template: str,
    operation_id: str,
    permission: RequiredPermission,
    *,
    query: tuple[RequestParameter, ...] = (),
    headers: tuple[RequestParameter, ...] = (),
    strict_query: bool = True,
    body: type[msgspec.Struct] | None = None,
    body_required: bool = True,
    body_schema: Mapping[str, object] | None = None,
    rules: Mapping[str, FieldRule] | None = None,
    example: dict[str, object] | None = None,
    takes_key: bool = False,
    instead_of_key: str = "check the outcome instead",
    only_reads: bool = False,
    is_audited: bool = False,
    in_batch: bool = False,
    while_starting: bool = False,
    status: int = 200,
    encoded: type[msgspec.Struct] | None = None,
    media_type: str | None = None,
    events: tuple[type[msgspec.Struct], ...] = (),
    links: OpenApiLinks | None = None,
    problems: tuple[Code, ...] = (),
    tag: str = "",
    common_rank: int = 0,
) -> Callable[[Handler], Route]:
    """Declare a method of a :class:`RouteGroup` subclass as an API endpoint.

    Args:
        method: The HTTP method.
        template: The path template; a segment in braces is one of ``PATH_PARAMETERS``.
        operation_id: The route's name in the API document and the audit trail.
        permission: The right that the caller must have.
        query: The query parameters. A route without any ignores the query.
        headers: The headers that the argument readers parse, for the API document.
        strict_query: Whether undeclared query parameters are rejected.
        body: The type of the request body; each field's type carries its parser (``ParsedBy``).
        body_required: Whether a body is required. If not, a missing body counts as an empty object.
        body_schema: Additions to the body's JSON schema that its type can't express.
        rules: Rules for body fields whose validation can't live in ``gorilla.wire``.
        example: An example of the body.
        takes_key: Whether a reader uses an idempotency key; an argument ``key`` implies it.
        instead_of_key: Advice for clients that send a key although the route accepts none.
        only_reads: Whether the route is read-only although its method is not GET.
        is_audited: Whether a call that needs only ``lock`` is audited if it has an ``audit_note``.
        in_batch: Whether the route is allowed in a batch; its response must be small and immediate.
        while_starting: Whether a starting node serves the route before it has applied its own log.
        status: The status of a successful response with a body.
        encoded: The body type of a pre-encoded ``Response``; the handler must filter that itself.
        media_type: The media type of any other ``Response``.
        events: The event types, if the response is a stream.
        links: The operations that can follow the response.
        problems: The problem codes, besides those implied by the permission, body and key.
        tag: The section in the API document, if it differs from the class's ``tag``.
        common_rank: The position, from 1, among the common calls that the ``/docs`` page shows
            first.

    Raises:
        RouteDeclarationError: The permission is missing, or the arguments are inconsistent.

    """

    def declare(handler: Handler) -> Route:
        if not isinstance(permission, RequiredPermission):
            raise RouteDeclarationError(f"{operation_id} must declare the right that it needs")
        signature = inspect.signature(handler)
        path_names = tuple(re.findall(r"{(\w+)}", template))
        arguments = tuple(
            _resolve_argument(given, path_names, query, body)
            for given in list(signature.parameters.values())[2:]
        )
        summary, description, returns = _split_docstring(handler)
        returned = signature.return_annotation
        is_body = isinstance(returned, type) and issubclass(returned, msgspec.Struct)
        writes = method != "GET" and not only_reads
        declared = Route(
            method=method,
            template=template,
            operation_id=operation_id,
            permission=permission,
            handler=handler,
            arguments=arguments,
            path_names=path_names,
            path_parameter_indexes={name: place for place, name in enumerate(path_names)},
            query={parameter.name: parameter for parameter in query},
            headers=headers,
            strict_query=strict_query,
            body=body,
            body_required=body_required,
            body_schema=body_schema or {},
            rules={} if body is None else _collect_field_rules(body, rules or {}),
            takes_key=takes_key or any(one.source is ArgumentSource.KEY for one in arguments),
            instead_of_key=instead_of_key,
            writes=writes,
            is_audited=is_audited or (writes and permission.right in {Right.BREAK, Right.OPERATE}),
            in_batch=in_batch,
            while_starting=while_starting,
            summary=summary,
            description=description,
            success=SuccessSpec(
                status=204 if returned is None else status,
                description=returns,
                body=returned if is_body else encoded,
                media_type=media_type,
                links=links,
                events=events,
            ),
            problems=problems if body is None else (*BODY_PROBLEMS, *problems),
            example=example,
            common_rank=common_rank,
            tag=tag,
        )
        if (error := _find_declaration_error(declared)) is not None:
            raise RouteDeclarationError(f"{operation_id} {error}")
        return declared

    return declare


def _find_declaration_error(declared_route: Route) -> str | None:
    permission = declared_route.permission
    if declared_route.writes and permission.right is None:
        return "changes something, so it needs a right"
    if permission.scope is PermissionScope.LOCK and declared_route.path_names[:1] != ("resource",):
        return "needs a right to the lock in its path, but has none there"
    if permission.scope is PermissionScope.SOME and "resource" in declared_route.path_names:
        return "is about the lock in its path, but a right to any other lock would do: scope LOCK"
    if declared_route.in_batch and (declared_route.is_audited or permission.in_every_mode):
        return "can't be in a batch, whose caller is checked less strictly"
    if unknown := set(declared_route.path_names) - PATH_PARAMETERS.keys():
        return f"has unknown parameters in its path: {sorted(unknown)}"
    if not any(one.source is ArgumentSource.READER for one in declared_route.arguments):
        given = {*declared_route.path_names, *declared_route.query, *declared_route.rules}
        if unread := given - {one.name for one in declared_route.arguments}:
            return f"does not read {sorted(unread)}"
    return None


def _resolve_argument(
    handler_parameter: inspect.Parameter,
    path_names: tuple[str, ...],
    query: tuple[RequestParameter, ...],
    body: type[msgspec.Struct] | None,
) -> HandlerArgument:
    for marker in get_args(handler_parameter.annotation):
        if isinstance(marker, ArgumentReader):
            return HandlerArgument(ArgumentSource.READER, read=marker.read)
    name = _UNIT_SUFFIX_REGEX.sub("", handler_parameter.name)
    if name == "key":
        return HandlerArgument(ArgumentSource.KEY)
    if name in path_names:
        return HandlerArgument(ArgumentSource.PATH, name)
    for parameter in query:
        if name == (parameter.argument or parameter.name):
            return _bind_query_parameter(handler_parameter, parameter)
    for field in () if body is None else fields(body):
        if name == field.name:
            return _bind_body_field(handler_parameter, field)
    raise RouteDeclarationError(f"the argument {handler_parameter.name} is not declared")


def _bind_query_parameter(
    handler_parameter: inspect.Parameter, parameter: RequestParameter
) -> HandlerArgument:
    if handler_parameter.default is not handler_parameter.empty:
        raise RouteDeclarationError(
            f"the default of {handler_parameter.name} belongs in its RequestParameter"
        )
    return HandlerArgument(ArgumentSource.QUERY, parameter.name)


def _bind_body_field(handler_parameter: inspect.Parameter, field: FieldInfo) -> HandlerArgument:
    if not field.required and field.default is not msgspec.UNSET:
        raise RouteDeclarationError(
            f"the default of {field.name} belongs at the handler's argument"
        )
    has_default = handler_parameter.default is not handler_parameter.empty
    default = handler_parameter.default if has_default else None
    return HandlerArgument(ArgumentSource.BODY, field.encode_name, field.required, default)


def _collect_field_rules(
    body: type[msgspec.Struct], overrides: Mapping[str, FieldRule]
) -> dict[str, FieldRule]:
    rules = {}
    for field in fields(body):
        rule = overrides.get(field.encode_name) or _find_field_rule(field.type)
        if rule is None:
            raise RouteDeclarationError(f"{body.__name__}.{field.name} has no rule")
        rules[field.encode_name] = rule
    return rules


def _find_field_rule(annotation: object) -> FieldRule | None:
    if isinstance(annotation, ParsedBy):
        return annotation.rule
    return next(filter(None, map(_find_field_rule, reversed(get_args(annotation)))), None)


def _split_docstring(handler: Handler) -> tuple[str, str, str]:
    """Split a handler's docstring into summary, description and ``Returns:``, one line each."""
    text, _, returns = (handler.__doc__ or "").partition("Returns:")
    summary, _, description = text.partition("\n")
    return summary.removesuffix("."), " ".join(description.split()), " ".join(returns.split())
