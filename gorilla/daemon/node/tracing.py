"""Enables OpenTelemetry tracing if the standard ``OTEL_`` variables request it."""

import importlib.util
import logging
import os
import re
from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Final

from gorilla.text.extras import install_command
from gorilla.values.lists import split_items

if TYPE_CHECKING:
    from gorilla.daemon.node.spans import NodeTracer

log = logging.getLogger("gorilla.daemon.tracing")

_ENDPOINT_VARIABLES: Final = ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "OTEL_EXPORTER_OTLP_ENDPOINT")
_PROTOCOL_VARIABLES: Final = ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "OTEL_EXPORTER_OTLP_PROTOCOL")
_HEADER_VARIABLES: Final = ("OTEL_EXPORTER_OTLP_TRACES_HEADERS", "OTEL_EXPORTER_OTLP_HEADERS")
_SAMPLERS: Final = ("always_on", "always_off", "traceidratio")
_PACKAGES: Final = ("opentelemetry.sdk", "opentelemetry.exporter.otlp.proto.http")


def is_tracing_requested(environment: Mapping[str, str]) -> bool:
    """Return whether the variables enable tracing: by an endpoint, or by the OTLP exporter."""
    exporters = split_items(_first_set_variable(environment, "OTEL_TRACES_EXPORTER").lower())
    if _first_set_variable(environment, "OTEL_SDK_DISABLED").lower() == "true":
        return False
    return "otlp" in exporters or (
        not exporters and bool(_first_set_variable(environment, *_ENDPOINT_VARIABLES))
    )


def find_tracing_warnings(environment: Mapping[str, str]) -> Iterator[str]:
    """Yield warnings about tracing settings that won't work as intended."""
    if not is_tracing_requested(environment):
        return
    if not _is_opentelemetry_installed():
        yield (
            "the variables OTEL_... ask for traces, and the packages for them are missing, so none "
            f"are sent: {install_command('tracing')}"
        )
    endpoint = _first_set_variable(environment, *_ENDPOINT_VARIABLES)
    if endpoint and not endpoint.lower().startswith(("http://", "https://")):
        yield "traces can't be sent: OTEL_EXPORTER_OTLP_ENDPOINT must begin with http:// or https://"
    if _first_set_variable(environment, *_PROTOCOL_VARIABLES).lower() == "grpc":
        yield "traces are sent over HTTP, not gRPC: collectors usually take them on port 4318"
    if "tracecontext" not in (
        _first_set_variable(environment, "OTEL_PROPAGATORS").lower() or "tracecontext"
    ):
        yield "OTEL_PROPAGATORS is ignored: a request joins a trace only by its header traceparent"
    yield from _find_invalid_otel_settings(environment)


def _find_invalid_otel_settings(environment: Mapping[str, str]) -> Iterator[str]:
    """Yield warnings about values that OpenTelemetry would ignore or misread.

    Its own warnings are muted, because they show secrets.
    """
    of_traces, general = (_first_set_variable(environment, name) for name in _ENDPOINT_VARIABLES)
    if not of_traces and general.rstrip("/").endswith("/v1/traces"):
        yield f"traces can't be sent: leave /v1/traces out of {_ENDPOINT_VARIABLES[1]}; it is added"
    if re.fullmatch(r"https?://[^/]+/?", of_traces):
        yield (
            f"{_ENDPOINT_VARIABLES[0]} is used as it is: collectors usually need /v1/traces at "
            "its end"
        )
    headers = filter(str.strip, _first_set_variable(environment, *_HEADER_VARIABLES).split(","))
    if not all(re.fullmatch(r"\s*[\w!#$%&'*+.^`|~-]+\s*=[^\";\\]*", one) for one in headers):
        yield (
            f"a header in {_HEADER_VARIABLES[1]} is left out: write name=value, with commas between"
        )
    sampler = environment.get("OTEL_TRACES_SAMPLER", "").lower().removeprefix("parentbased_")
    if sampler and sampler not in _SAMPLERS:
        yield (
            f"OTEL_TRACES_SAMPLER is ignored, so every request is sent: write one of "
            f"{', '.join(_SAMPLERS)}, alone or after parentbased_"
        )
    share = _first_set_variable(environment, "OTEL_TRACES_SAMPLER_ARG")
    if sampler == "traceidratio" and not _is_valid_ratio(share):
        yield "every request is sent: OTEL_TRACES_SAMPLER_ARG must be from 0 to 1, like 0.1"
    if share and not sampler:
        yield "OTEL_TRACES_SAMPLER_ARG is ignored: set OTEL_TRACES_SAMPLER=parentbased_traceidratio"


def _is_valid_ratio(text: str) -> bool:
    try:
        return 0 <= float(text) <= 1
    except ValueError:
        return False


def export_otel_variables(environment: Mapping[str, str]) -> None:
    """Copy the ``OTEL_`` variables, including the env file's, into ``os.environ``."""
    os.environ.update({k: v for k, v in environment.items() if k.startswith("OTEL_")})


def start_tracing(node: str, version: str, term: Callable[[], int]) -> "NodeTracer | None":
    """Start exporting spans; return None if tracing is disabled or unavailable.

    Args:
        node: Name of the node.
        version: The release that the node runs.
        term: Returns the current Raft term.

    """
    if not (is_tracing_requested(os.environ) and _is_opentelemetry_installed()):
        return None
    from gorilla.daemon.node.spans import NodeTracer  # noqa: PLC0415 - the packages of an extra

    try:
        return NodeTracer(node, version, term)
    except ValueError as error:
        log.warning("no traces are sent: %s", error)
        return None


def _first_set_variable(environment: Mapping[str, str], *names: str) -> str:
    """Return the value of the first variable that is set, or an empty string."""
    return next((text for name in names if (text := environment.get(name, "").strip())), "")


def _is_opentelemetry_installed() -> bool:
    try:
        return all(importlib.util.find_spec(name) is not None for name in _PACKAGES)
    except ModuleNotFoundError:
        return False
