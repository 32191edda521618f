"""When a node sends spans, and what it says if it can't."""

import logging
import os
import sys

import pytest

from gorilla.daemon.node.tracing import (
    export_otel_variables,
    find_tracing_warnings,
    is_tracing_requested,
    start_tracing,
)
from gorilla.text.extras import install_command

ENDPOINT = {"OTEL_EXPORTER_OTLP_ENDPOINT": "http://127.0.0.1:4318"}


@pytest.fixture
def _levels_restored():
    """Restore the log levels of the libraries that tracing mutes."""
    loggers = [logging.getLogger(name) for name in ("opentelemetry", "urllib3")]
    before = [logger.level for logger in loggers]
    yield
    for logger, level in zip(loggers, before, strict=True):
        logger.setLevel(level)


@pytest.mark.parametrize(
    ("environment", "expected"),
    [
        ({}, False),
        ({"OTEL_SERVICE_NAME": "locks"}, False),
        (ENDPOINT, True),
        ({"OTEL_EXPORTER_OTLP_TRACES_ENDPOINT": "http://127.0.0.1:4318/v1/traces"}, True),
        ({"OTEL_EXPORTER_OTLP_ENDPOINT": " "}, False),
        ({"OTEL_TRACES_EXPORTER": "otlp"}, True),
        ({"OTEL_TRACES_EXPORTER": "console, otlp"}, True),
        ({**ENDPOINT, "OTEL_TRACES_EXPORTER": "none"}, False),
        ({**ENDPOINT, "OTEL_SDK_DISABLED": "true"}, False),
    ],
)
def test_otel_variables_decide_whether_tracing_is_enabled(environment, expected):
    assert is_tracing_requested(environment) is expected


def test_valid_tracing_settings_produce_no_warnings():
    assert list(find_tracing_warnings(ENDPOINT)) == []


def test_without_the_packages_a_node_says_what_to_install_and_sends_nothing(monkeypatch):
    monkeypatch.setitem(os.environ, *next(iter(ENDPOINT.items())))
    monkeypatch.setitem(sys.modules, "opentelemetry.sdk", None)

    (note,) = find_tracing_warnings(ENDPOINT)

    assert note.endswith(install_command("tracing"))
    assert list(find_tracing_warnings({})) == []
    assert start_tracing("n1", "1.0.0", int) is None


def test_grpc_protocol_or_an_endpoint_without_a_scheme_produces_a_warning():
    without_scheme = {"OTEL_EXPORTER_OTLP_ENDPOINT": "collector:4318"}
    grpc = {**ENDPOINT, "OTEL_EXPORTER_OTLP_PROTOCOL": "grpc"}

    assert [
        "must begin with http://" in note for note in find_tracing_warnings(without_scheme)
    ] == [True]
    assert ["port 4318" in note for note in find_tracing_warnings(grpc)] == [True]


@pytest.mark.parametrize(("propagators", "expected"), [("b3", [True]), ("b3,tracecontext", [])])
def test_propagators_without_tracecontext_produce_a_warning(propagators, expected):
    notes = find_tracing_warnings({**ENDPOINT, "OTEL_PROPAGATORS": propagators})

    assert ["traceparent" in note for note in notes] == expected


@pytest.mark.parametrize(
    ("variables", "expected"),
    [
        *(
            ({"TRACES_SAMPLER": "traceidratio", "TRACES_SAMPLER_ARG": share}, "like 0.1")
            for share in ("10%", "10", "0,1", "")
        ),
        ({"TRACES_SAMPLER": "parentbased_traceidratio", "TRACES_SAMPLER_ARG": "0.1"}, None),
        ({"TRACES_SAMPLER": "always"}, "write one of always_on"),
        ({"TRACES_SAMPLER_ARG": "0.1"}, "is ignored"),
        ({"EXPORTER_OTLP_HEADERS": "Authorization: Bearer hush=="}, "write name=value"),
        ({"EXPORTER_OTLP_HEADERS": "Authorization=Bearer hush==, x-team=a"}, None),
        ({"EXPORTER_OTLP_ENDPOINT": "http://127.0.0.1:4318/v1/traces"}, "leave /v1/traces out"),
        ({"EXPORTER_OTLP_TRACES_ENDPOINT": "http://127.0.0.1:4318"}, "need /v1/traces"),
    ],
)
def test_values_that_opentelemetry_would_ignore_produce_a_warning(variables, expected):
    notes = list(find_tracing_warnings(ENDPOINT | {f"OTEL_{k}": v for k, v in variables.items()}))

    assert [expected in note for note in notes] == [True] * (expected is not None)
    assert "hush" not in str(notes)


@pytest.mark.usefixtures("_levels_restored")
def test_invalid_otel_variable_disables_tracing_with_a_warning(monkeypatch, caplog):
    for name, value in {**ENDPOINT, "OTEL_BSP_MAX_QUEUE_SIZE": "8"}.items():
        monkeypatch.setenv(name, value)

    assert start_tracing("n1", "1.0.0", int) is None

    (told,) = caplog.messages
    assert told.startswith("no traces are sent: max_export_batch_size must be less")


def test_otel_variables_are_exported_to_the_process_environment(monkeypatch):
    monkeypatch.setattr(os, "environ", {"PATH": "/bin"})

    export_otel_variables({**ENDPOINT, "GORILLA_NODE": "n1"})

    assert os.environ == {"PATH": "/bin", **ENDPOINT}
