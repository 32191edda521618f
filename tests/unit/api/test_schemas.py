"""The API document is equivalent to the bodies' schemas, in a form that suits code generators."""

import asyncio
import functools
from collections.abc import Iterator
from typing import Any

import jsonschema_rs
import msgspec
import pytest
from hypothesis import given, settings, strategies as st

from gorilla.api.app import Api
from gorilla.api.document.openapi import build_openapi_document
from gorilla.api.document.schemas import INT32_MAX, simplify_schema
from gorilla.service.membership import MembershipService
from gorilla.wire.bodies import LockBody, LockMode, Seconds
from gorilla.wire.cluster import MemberBody, ReadyBody
from gorilla.wire.history import HistoryBody
from gorilla.wire.lock_requests import (
    AcquireAllBody,
    AcquireBody,
    ExtendBody,
    RequestedSeconds,
    WaitSeconds,
)
from gorilla.wire.problem_body import ProblemBody
from tests.support.api.server import dependencies
from tests.support.selection import examples
from tests.support.service.membership import MemoryMembership
from tests.support.service.node import Node
from tests.support.tree import ROOT

Schema = dict[str, Any]

VALUES = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(-2, 1 << 60)
    | st.floats(-1, 5, width=16)
    | st.sampled_from(
        ["", "0", "1", "1.5", "exclusive", "shared", "hold", "leader", "a", "x" * 65]
    ),
    lambda inner: (
        st.lists(inner, max_size=2)
        | st.dictionaries(st.sampled_from(["kind", "mode", "ready", "timeout"]), inner, max_size=2)
    ),
    max_leaves=4,
)


@functools.cache
def document() -> Schema:
    """Return the API document of a node that supports membership changes."""

    async def made() -> Schema:
        membership = MembershipService(MemoryMembership(), asyncio.get_running_loop())
        app = Api(dependencies(Node(), membership=membership))
        return build_openapi_document(app.router.routes, "1.2.3")

    return asyncio.run(made())


def walk_schemas(schema: Any, where: str = "") -> Iterator[tuple[str, Schema]]:
    """Yield every schema nested in a document or schema, with its path."""
    if isinstance(schema, dict):
        yield where, schema
        for name, value in schema.items():
            if name not in {"example", "examples", "x-problems", "links"}:
                yield from walk_schemas(value, f"{where}/{name}")
    elif isinstance(schema, list):
        for number, value in enumerate(schema):
            yield from walk_schemas(value, f"{where}/{number}")


@given(value=VALUES)
@settings(max_examples=examples(500))
def test_a_simplified_schema_accepts_the_same_values_as_the_original(value: object):
    for shape in (
        RequestedSeconds,
        WaitSeconds,
        Seconds,
        LockMode,
        LockMode | None,
        tuple[LockMode, ...],
        ReadyBody,
    ):
        (schema,), named = msgspec.json.schema_components([shape], ref_template="#/$defs/{name}")
        before = {**schema, "$defs": named}
        after = {
            **simplify_schema(schema),
            "$defs": {name: simplify_schema(one) for name, one in named.items()},
        }

        assert jsonschema_rs.is_valid(before, value) == jsonschema_rs.is_valid(after, value), value


BODIES = [AcquireBody, AcquireAllBody, ExtendBody, HistoryBody, LockBody, MemberBody, ProblemBody]


@given(
    data=st.data(),
    body=st.sampled_from(BODIES),
)
@settings(max_examples=examples(300))
def test_a_simplified_body_schema_accepts_the_same_bodies_as_the_original(
    data: st.DataObject, body: type
):
    names = [field.encode_name for field in msgspec.structs.fields(body)]
    value = data.draw(st.dictionaries(st.sampled_from(names), VALUES, min_size=1, max_size=4))
    _, named = msgspec.json.schema_components([body], ref_template="#/$defs/{name}")
    reference = {"$ref": f"#/$defs/{body.__name__}"}
    # Few generated values have all members, so only the discriminator stays required.
    partly = {
        name: {
            **one,
            "required": [member for member in one.get("required", ()) if member == "kind"],
        }
        for name, one in named.items()
    }

    before = {**reference, "$defs": partly}
    after = {**reference, "$defs": {name: simplify_schema(one) for name, one in partly.items()}}

    assert jsonschema_rs.is_valid(before, value) == jsonschema_rs.is_valid(after, value), value


@pytest.mark.parametrize(
    ("asked", "is_good"),
    [
        ({"owner": "a", "timeout": 1}, True),
        ({"owner": "a", "timeout": "1.5"}, True),
        ({"owner": "a", "session": "s"}, True),
        ({"owner": "a"}, False),
        ({"owner": "a", "timeout": 1, "mode": "shared"}, True),
        ({"owner": "a", "timeout": 1, "mode": "shared", "limit": 1}, True),
        ({"owner": "a", "timeout": 1, "mode": "shared", "limit": 2}, False),
        ({"owner": "a", "timeout": 1, "mode": "exclusive", "limit": 2}, True),
        ({"owner": "a", "timeout": 1, "limit": 2}, True),
        ({"owner": "a", "timeout": 1, "limits": 2}, False),
    ],
)
def test_the_document_includes_the_constraints_between_acquire_fields(asked: Schema, is_good: bool):
    schema = {**document(), "$ref": "#/components/schemas/AcquireBody"}

    assert jsonschema_rs.is_valid(schema, asked) == is_good


def test_every_example_in_the_openapi_document_matches_its_schema():
    whole = document()
    parts, count = {"components": whole["components"]}, 0
    validator_for = functools.cache(lambda ref: jsonschema_rs.validator_for(parts | {"$ref": ref}))
    for methods in whole["paths"].values():
        for operation in methods.values():
            if "requestBody" in operation:
                content = operation["requestBody"]["content"]["application/json"]
                count += 1
                assert jsonschema_rs.is_valid(parts | content["schema"], content["example"])
            for answer in operation["responses"].values():
                problem = answer.get("content", {}).get("application/problem+json", {})
                for example in problem.get("examples", {}).values():
                    count += 1
                    (ref,) = problem["schema"].values()
                    assert validator_for(ref).is_valid(example["value"])

    assert count > 100


def test_the_document_avoids_constructs_that_break_code_generators():
    found = dict(walk_schemas(document()))

    assert len(found) > 1_000
    for where, schema in found.items():
        if schema.get("type") == "array":
            assert "items" in schema, where
        if "enum" in schema and where.rpartition("/")[2] != "properties":
            assert "type" in schema, where
            assert len(schema["enum"]) > 1, where
        if schema.get("type") == "integer":
            is_small = schema.get("maximum", INT32_MAX + 1) <= INT32_MAX
            assert is_small or schema["format"] == "int64", where
        if schema.get("type") == "number":
            assert schema["format"] == "double", where
        if "$ref" in schema:
            assert set(schema) <= {"$ref", "description", "examples", "default"}, where
        if "discriminator" in schema:
            assert "oneOf" in schema, where


def test_every_operation_has_a_unique_id_and_a_described_tag():
    whole = document()
    operations = [one for methods in whole["paths"].values() for one in methods.values()]
    described = {tag["name"] for tag in whole["tags"]}

    names = [one["operationId"] for one in operations]
    assert len(set(names)) == len(names)
    assert all(name.isalnum() and name[0].islower() for name in names)
    assert all(len(one["tags"]) == 1 and set(one["tags"]) <= described for one in operations)


def test_the_openapi_document_declares_bearer_authentication_and_its_error_responses():
    whole = document()
    operations = {
        one["operationId"]: one for methods in whole["paths"].values() for one in methods.values()
    }

    assert whole["security"] == [{"accessToken": []}, {}]
    assert whole["components"]["securitySchemes"]["accessToken"]["scheme"] == "bearer"
    assert {"401", "403", "429"} <= set(operations["acquireLock"]["responses"])
    for one in operations.values():
        assert ("security" in one) == (one["tags"][0] in {"machines", "people"}), one


def test_stream_events_form_one_schema_discriminated_by_type():
    schemas = document()["components"]["schemas"]

    stream = schemas["StreamBody"]
    assert stream["discriminator"]["propertyName"] == "type"
    for tag, reference in stream["discriminator"]["mapping"].items():
        assert schemas[reference.rpartition("/")[2]]["properties"]["type"] == {
            "type": "string",
            "const": tag,
        }
    assert {one["$ref"] for one in stream["oneOf"]} == set(
        stream["discriminator"]["mapping"].values()
    )


def generated_names(whole: Schema) -> set[str]:
    """Return the schemas' names, and each operation with the schemas of its body and result."""
    names = {f"schema {name}" for name in whole["components"]["schemas"]}
    for path in whole["paths"].values():
        for operation in path.values():
            names.add(f"operation {operation['operationId']}")
            for part, message in {
                "body": operation.get("requestBody", {}),
                **operation["responses"],
            }.items():
                schema = message.get("content", {}).get("application/json", {}).get("schema", {})
                if "$ref" in schema:
                    name = schema["$ref"].rpartition("/")[2]
                    names.add(f"operation {operation['operationId']} {part} {name}")
    return names


def test_a_regenerated_client_keeps_the_names_of_its_released_classes_and_methods():
    _comment, *released = (ROOT / "tests/released/openapi-names.txt").read_text().splitlines()

    assert set(released) - generated_names(document()) == set()
