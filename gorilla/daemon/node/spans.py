"""OpenTelemetry spans of requests and their commands; needs the ``tracing`` extra.

Everything is measured on the node that received the request, so peers send and store nothing for
tracing. A thread of the library exports the spans, from a buffer that drops the oldest when it is
full.
"""

import asyncio
import contextlib
import logging
import threading
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from functools import partial
from time import time_ns
from typing import TYPE_CHECKING, Any, Final

import msgspec
from opentelemetry.context import Context
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import OTELResourceDetector, Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from opentelemetry.trace import Span, SpanKind, StatusCode, set_span_in_context
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator
from typing_extensions import override

from gorilla.api.router import split_target
from gorilla.api.routes.batch import operation_tracer
from gorilla.domain.commands import Command
from gorilla.domain.outcomes import Outcome
from gorilla.service.errors import GorillaError
from gorilla.service.ports import Clock, Consensus
from gorilla.service.replication.proposals import (
    IsCallerGone,
    OnOutcome,
    Proposal,
    ProposalLimits,
    Proposals,
)
from gorilla.service.replication.replica import LockReplica
from gorilla.service.time import EventLoop
from gorilla.wire.problems import ProblemError

if TYPE_CHECKING:
    from gorilla.api.app import Api
    from gorilla.api.http.request import Handler, Request
    from gorilla.api.http.responses import Response

FLUSH_TIMEOUT_S: Final = 1.0
"""How long a stopping node waits for its remaining spans to be exported."""

_TRACED_PATH_PREFIX: Final = "/api/"
"""The path prefix of traced requests; health checks and metrics have no spans."""

_SERVER_ERROR: Final = 500

_propagator: Final = TraceContextTextMapPropagator()


class _CommandTimestamps(msgspec.Struct, frozen=True):
    """The timestamps of a finished command, in nanoseconds since 1970."""

    submitted: int
    committed: int
    """When this node learned that the command was committed, or 0 if it has no outcome."""
    ended: int


class _TracedRequest:
    """A request with a span, and the commands that it submitted."""

    __slots__ = ("commands", "is_over")

    def __init__(self) -> None:
        self.commands: list[_CommandTimestamps] = []
        self.is_over = False


_current_request: Final[ContextVar[_TracedRequest | None]] = ContextVar(
    "traced_request", default=None
)


class NodeTracer:
    """Creates and exports the spans of one node.

    Attributes:
        committed_ns: When the node began to apply the current entry.

    """

    def __init__(self, node: str, version: str, term: Callable[[], int]) -> None:
        """Set up the export of the spans of ``node``, as the ``OTEL_`` variables configure it.

        Raises:
            ValueError: A variable has an invalid value.

        """
        # An unreachable collector would cause repeated warnings, with a URL that may contain an API
        # key. Lost batches are still logged, as errors.
        for name in ("opentelemetry", "urllib3"):
            logging.getLogger(name).setLevel(logging.ERROR)
        self.committed_ns = 0
        self._node = node
        self._term = term
        named = {"service.name": "gorilla", "service.version": version, "service.instance.id": node}
        resource = Resource.create(named).merge(OTELResourceDetector().detect())
        self._provider = TracerProvider(resource=resource, shutdown_on_exit=False)
        self._provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter()))
        self._tracer = self._provider.get_tracer("gorilla", version)

    def make_traced_proposals(
        self, consensus: Consensus, loop: EventLoop, origin: str, bounds: ProposalLimits
    ) -> Proposals:
        """Return :class:`Proposals` that record the timing of commands for spans."""
        return _TracedProposals(self, consensus, loop, origin, bounds)

    def make_traced_replica(
        self,
        clock: Clock,
        resolve: Callable[[int, Outcome], None],
        refused: Callable[[int], None],
        origin: str,
        *,
        expects_identities: bool,
    ) -> LockReplica:
        """Return a :class:`LockReplica` that records when entries are committed."""
        return _TracedReplica(
            self, clock, resolve, refused, origin, expects_identities=expects_identities
        )

    def wrap_handler(self, api: "Api") -> "Handler":
        """Return the request handler of ``api``, wrapped to create a span per request."""
        return partial(self._handle, api)

    async def _handle(self, api: "Api", request: "Request") -> "Response":
        if not request.target.startswith(_TRACED_PATH_PREFIX):
            return await api.handle(request)
        parent = _propagator.extract(request.headers, Context())
        handle = partial(api.handle, request)
        return await self._run_in_span(
            api, parent, SpanKind.SERVER, request.method, request.target, handle
        )

    async def _run_in_span(
        self,
        api: "Api",
        parent: Context,
        kind: SpanKind,
        method: str,
        target: str,
        handle: "Callable[[], Awaitable[Response]]",
    ) -> "Response":
        """Handle a request, or an operation of a batch, whose span is a child of the batch's."""
        template = _find_route_template(api, method, target)
        span = self._tracer.start_span(
            f"{method} {template}".rstrip(),
            parent,
            kind,
            {"http.request.method": method} | ({"http.route": template} if template else {}),
        )
        if not span.is_recording():
            return await handle()
        traced, within = _TracedRequest(), set_span_in_context(span, Context())
        before = _current_request.set(traced)
        tracer_before = operation_tracer.set(
            partial(self._run_in_span, api, within, SpanKind.INTERNAL)
        )
        try:
            response = await handle()
            self._set_response_attributes(span, response.status)
        finally:
            operation_tracer.reset(tracer_before)
            _current_request.reset(before)
            traced.is_over = True
            self._add_command_spans(span, traced.commands)
            span.end()
        return response

    def _set_response_attributes(self, span: Span, status: int) -> None:
        span.set_attribute("http.response.status_code", status)
        span.set_attribute("gorilla.node", self._node)
        span.set_attribute("gorilla.term", self._term())
        if status >= _SERVER_ERROR:
            span.set_status(StatusCode.ERROR)

    def _add_command_spans(self, request: Span, commands: list[_CommandTimestamps]) -> None:
        """Add two child spans per command: ``commit`` and ``apply``."""
        parent = set_span_in_context(request, Context())
        for times in commands:
            commit = self._tracer.start_span("commit", parent, start_time=times.submitted)
            if not times.committed:
                commit.set_status(StatusCode.ERROR)
                commit.end(times.ended)
                continue
            commit.end(times.committed)
            self._tracer.start_span("apply", parent, start_time=times.committed).end(times.ended)

    async def close(self) -> None:
        """Flush the remaining spans, waiting only briefly for an unreachable collector."""
        loop, ended = asyncio.get_running_loop(), asyncio.Event()

        def end() -> None:
            self._provider.shutdown()
            with contextlib.suppress(RuntimeError):  # the loop may be closed by now
                loop.call_soon_threadsafe(ended.set)

        threading.Thread(target=end, name="last spans", daemon=True).start()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(FLUSH_TIMEOUT_S):
                await ended.wait()


def _find_route_template(api: "Api", method: str, target: str) -> str:
    """Return the request's route template, as in the metrics; the path may contain a token."""
    try:
        return api.router.find(method, split_target(target)[0])[0].template
    except ProblemError:
        return ""


class _TracedProposals(Proposals):
    """Proposals that record the timestamps of commands for their requests' spans."""

    def __init__(self, spans: NodeTracer, *parts: Any) -> None:  # noqa: ANN401  as Proposals takes them
        super().__init__(*parts)
        self._spans = spans

    @override
    def propose(
        self,
        command: Command,
        deadline_s: float,
        done: OnOutcome,
        is_gone: IsCallerGone | None = None,
    ) -> Proposal:
        request = _current_request.get()
        if request is None or request.is_over:
            return super().propose(command, deadline_s, done, is_gone)
        submitted = time_ns()

        def end(outcome: Outcome | GorillaError) -> None:
            if not request.is_over:
                committed = 0 if isinstance(outcome, GorillaError) else self._spans.committed_ns
                request.commands.append(_CommandTimestamps(submitted, committed, time_ns()))
            done(outcome)

        return super().propose(command, deadline_s, end, is_gone)


class _TracedReplica(LockReplica):
    """A replica that records when it begins to apply each entry."""

    def __init__(self, spans: NodeTracer, *parts: Any, **more: Any) -> None:  # noqa: ANN401
        super().__init__(*parts, **more)
        self._spans = spans

    @override
    def apply(self, index: int, payload: bytes) -> int:
        self._spans.committed_ns = time_ns()
        return super().apply(index, payload)
