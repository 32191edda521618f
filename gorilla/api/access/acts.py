"""The record of every act: a change that needs the right ``break`` or ``operate``.

The handlers of these calls are wrapped, so that other requests have no more work.
"""

import asyncio
from collections.abc import Callable, Iterable
from typing import Final, TypeVar

import msgspec
from msgspec.structs import replace
from typing_extensions import override

from gorilla.api.access.check import NEEDS
from gorilla.api.http.answers import Answer
from gorilla.api.inner_calls import InnerCall
from gorilla.api.problems import problem_of
from gorilla.api.requests import Call
from gorilla.api.router import Handler, Route, decode_percent, parse_query
from gorilla.domain.access import Right
from gorilla.logs import request_in_log
from gorilla.service.access.rights import ANYBODY
from gorilla.service.audit.trail import DONE, AuditTrail
from gorilla.service.errors import AccessError
from gorilla.service.replication.keys import Key
from gorilla.wire.fields import Body, FieldRuleError
from gorilla.wire.problems import ProblemError

T = TypeVar("T")

_TARGETS: Final = ("prefix", "name", "to")
"""Members of the query or the body that name the target of a call whose path does not."""

_CALLERS: Final = ("by", "owner")
"""Members with the name that the caller gives itself."""


class _ActCall(InnerCall):
    """A call as its handler sees it; it remembers the body that the handler read."""

    __slots__ = ("content",)

    def __init__(self, outer: Call) -> None:
        """Stand between a call and its handler."""
        super().__init__(outer, outer._parameters, outer._query)  # noqa: SLF001  its kind
        self.errors = outer.errors
        self.content = b""

    def parameters(self) -> dict[str, str]:
        """Return the texts of the query and of the body, as they were sent."""
        given: dict[str, str] = {}
        try:
            body = msgspec.json.decode(self.content or b"{}")
            given = {name: text for name, text in body.items() if isinstance(text, str)}
            given |= {name: texts[0] for name, texts in parse_query(self._query).items()}
        except (ValueError, AttributeError, RecursionError, ProblemError):
            pass  # the handler refused it
        return given

    def target(self, given: dict[str, str]) -> str | None:
        """Return the name of what the call is about, or None."""
        for parameter in self._parameters[:1]:
            try:
                return decode_percent(parameter)
            except FieldRuleError:
                return parameter
        return next((given[name] for name in _TARGETS if name in given), None)

    @override
    def transport(self) -> asyncio.Transport | None:
        return self._outer.transport()

    @override
    def header(self, name: str, rule: Callable[[str], T], default: T) -> T:
        return self._outer.header(name, rule, default)

    @override
    def key(self, body: Body | None = None) -> Key | None:
        return self._outer.key(body)

    @override
    async def _content(self) -> bytes:
        self.content = await self._outer._content()  # noqa: SLF001  its kind
        return self.content


def is_act(route: Route) -> bool:
    """Return whether calls of a route are recorded."""
    need = NEEDS[route.operation_id]
    # Calls on tokens have no need there: they check their callers themselves.
    return route.writes and (need is None or need.right in {Right.BREAK, Right.OPERATE})


def recorded(routes: Iterable[Route], trail: AuditTrail | None) -> tuple[Route, ...]:
    """Return the routes, with handlers of acts that record them in ``trail``."""
    if trail is None:
        return tuple(routes)
    return tuple(
        replace(route, handler=_recording(route, trail)) if is_act(route) else route
        for route in routes
    )


def _recording(route: Route, trail: AuditTrail) -> Handler:
    async def handle(call: Call) -> Answer:
        seen = _ActCall(call)
        before = request_in_log.set(call.request_id)
        try:
            answer = await route.handler(seen)
        except AccessError:
            raise  # it is a refusal; many of them have one record
        except Exception as error:
            problem = problem_of(error, call.request_id)
            if NEEDS[route.operation_id] is not None or seen.caller is not ANYBODY:
                # Otherwise it failed before its sender was known, and strangers do nothing.
                _record(trail, route, seen, problem.code.value)
            if problem is error:
                raise
            raise problem from error
        finally:
            request_in_log.reset(before)
        _record(trail, route, seen, DONE)
        return answer

    return handle


def _record(trail: AuditTrail, route: Route, call: _ActCall, outcome: str) -> None:
    given = call.parameters()
    if given.get("dry_run") == "true":
        return
    trail.add(
        route.operation_id,
        target=call.target(given),
        identity=call.caller.identity.name,
        address=call.address(),
        by=next((given[name] for name in _CALLERS if name in given), ""),
        reason=given.get("reason", ""),
        outcome=outcome,
        request_id=call.request_id,
    )
