"""The client's requests propagate the program's trace context."""

import subprocess
import sys

from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.trace import NonRecordingSpan, SpanContext, TraceFlags, TraceState, use_span

from gorilla.client.calls.cluster import health
from gorilla.client.settings import ClientSettings
from gorilla.client.transports.common import build_headers

TRACE, SPAN = 0x4BF92F3577B34DA6A3CE929D0E0E4736, 0x00F067AA0BA902B7
SENT = f"00-{TRACE:032x}-{SPAN:016x}"


def sent() -> dict[str, str]:
    headers = build_headers(ClientSettings(endpoints=("http://127.0.0.1:4000",)), health())
    return {name: value for name, value in headers.items() if name.startswith("trace")}


def make_span(flags: int, **state: str) -> NonRecordingSpan:
    given = TraceState(list(state.items()))
    context = SpanContext(
        TRACE, SPAN, is_remote=False, trace_flags=TraceFlags(flags), trace_state=given
    )
    return NonRecordingSpan(context)


def test_request_in_a_span_sends_traceparent_with_the_sampled_flag():
    with use_span(make_span(1)):
        sampled = sent()
    with use_span(make_span(0, vendor="a")):
        unsampled = sent()

    assert sampled == {"traceparent": f"{SENT}-01"}
    assert unsampled == {"traceparent": f"{SENT}-00", "tracestate": "vendor=a"}


def test_request_outside_of_a_span_sends_no_trace_headers():
    assert trace.get_current_span() is trace.INVALID_SPAN
    assert sent() == {}


def test_request_after_its_span_has_ended_sends_no_trace_headers():
    span = TracerProvider(shutdown_on_exit=False).get_tracer("test").start_span("over")
    with use_span(span):
        during = sent()
        span.end()
        after = sent()

    assert (len(during), after) == (1, {})


def test_the_client_does_not_import_opentelemetry():
    asked = (
        "import sys, gorilla.client.transports.blocking, gorilla.client.transports.aiohttp\n"
        "from gorilla.client.transports.common import add_trace_headers\n"
        "add_trace_headers({})\n"
        "sys.exit(any(name.startswith('opentelemetry') for name in sys.modules))"
    )
    assert subprocess.run([sys.executable, "-c", asked], check=False).returncode == 0
